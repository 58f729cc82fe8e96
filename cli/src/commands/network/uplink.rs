//! The `uplink` commands.

mod domain;

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::Result;
use nube_present::resource::network::uplink::settings;
use nube_proto::v1::change_uplink_request::Change;
use nube_proto::v1::{
    self, ChangeUplinkRequest, CheckUplinkRequest, ExternalGrant, ExternalNetwork,
    GetUplinkRequest, Ipv6Prefix, PortRange, UplinkCheck,
};
use nube_report::survey::LINKS_ATTEMPT_MAX;
use nube_types::text::escape;

use crate::commands::App;
use crate::complete;
use crate::output::table::{lines, list};

/// Connect guests to your networks. Requires the cluster operator role.
#[derive(Debug, Subcommand)]
pub enum Uplink {
    /// Show the MTU, domain, port ranges, IPv6 prefixes and external networks.
    Show,
    /// Print the commands that fit a host's addresses.
    Suggest,
    /// Offer TCP and UDP ports for `cloudctl expose`.
    #[command(after_help = "Example: cloudctl uplink add-ports 203.0.113.7 20000-29999")]
    AddPorts {
        /// A host's own IPv4 address, or a free one from an address pool.
        address: String,
        /// One port or range.
        ports: String,
        /// The host that announces a pool address. Default: any.
        #[arg(long, add = complete::names("node"))]
        node: Option<String>,
    },
    /// Stop offering ports. Fails while one of them is exposed.
    RemovePorts {
        /// As it was added.
        address: String,
        /// As they were added.
        ports: String,
    },
    /// Move port ranges and their exposed ports to their host's new IP address.
    MovePorts {
        /// The old address.
        from: String,
        /// The IP address that the host has now.
        to: String,
    },
    SetDomain(domain::Settings),
    /// Stop offering names. Fails while one is published.
    RemoveDomain {
        /// The domain that `uplink show` prints, such as apps.example.org.
        domain: String,
    },
    /// Add a public IPv6 prefix, for subnets that opt in.
    #[command(after_help = "Example: cloudctl uplink add-ipv6 2001:db8:1:2::/64 --node host-1")]
    AddIpv6 {
        /// A /64. The hosts may have addresses in it too.
        prefix: String,
        /// The host that it is routed to. Default: it is on the hosts' link.
        #[arg(long, add = complete::names("node"))]
        node: Option<String>,
    },
    /// Remove a prefix. Fails while an instance has an address in it.
    RemoveIpv6 {
        /// As it was added.
        prefix: String,
    },
    /// Add an external network: a range of a LAN or VLAN for guests.
    #[command(
        after_help = "Example: cloudctl uplink add-network lan 192.168.1.192/26 \\\n           --interface eno1 --router 192.168.1.1"
    )]
    AddNetwork {
        /// 1 to 63 of a-z, 0-9 and '-', starting with a letter.
        name: String,
        /// A part of the LAN that nothing else uses, /20 to /28.
        range: String,
        /// The interface of every host in the LAN, such as eno1.30 for a VLAN.
        #[arg(long, value_name = "NAME")]
        interface: String,
        /// With the LAN's prefix length, unless a host has an address there.
        #[arg(long, value_name = "ADDRESS")]
        router: String,
        /// Only the hosts of this zone are in the LAN.
        #[arg(long)]
        zone: Option<String>,
    },
    /// Remove an external network. Fails while a project has it.
    RemoveNetwork {
        /// Name of the external network.
        name: String,
    },
    /// Create an external network in a project, under its name.
    Grant(Grant),
    /// Delete an external network in a project, or cut it off if it is in use.
    Revoke(Grant),
    /// Let a project's guests connect to port 25 outside, to deliver mail.
    AllowMail(MailSender),
    /// Close port 25 again. A new cluster has it closed for all projects.
    BlockMail(MailSender),
    /// Set the MTU of the links between hosts. New guests get 130 bytes less.
    SetMtu {
        /// 1410 to 9000. `cloudctl doctor` measures it.
        bytes: u32,
    },
    /// Have hosts list the addresses that they announce in a kernel routing table.
    Export {
        /// Its number, 1 to 252; 0 turns this off.
        table: u32,
    },
}

#[derive(Debug, clap::Args)]
pub struct Grant {
    /// Name of the external network.
    network: String,
    /// Name or id of the project.
    #[arg(value_name = "PROJECT", add = complete::names("project"))]
    holder: String,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct MailSender {
    /// Name or id of the project.
    #[arg(value_name = "PROJECT", add = complete::names("project"))]
    sender: Option<String>,
    /// Change the rule for all projects, also for new ones.
    #[arg(long)]
    all: bool,
}

impl MailSender {
    /// Returns the project, or the `*` that means all projects in the API.
    fn text(self) -> String {
        self.sender.unwrap_or_else(|| "*".to_owned())
    }
}

pub async fn run(app: &App, verb: Uplink) -> Result<()> {
    let client = app.client()?;
    let grant = |args: Grant| ExternalGrant {
        network: args.network,
        project: args.holder,
    };
    let requested = match verb {
        Uplink::Show => return show(app, &client.call("show uplink", GetUplinkRequest {}).await?),
        Uplink::Suggest => {
            let report = check(&client).await?;
            return app
                .output
                .message(&report, |_| match report.suggestions.is_empty() {
                    true => "no host reports a usable address\n".to_owned(),
                    false => escape_lines(&report.suggestions.join("\n\n")) + "\n",
                });
        }
        Uplink::AddPorts {
            address,
            ports,
            node,
        } => Change::AddPortRange(range(address, ports, node)),
        Uplink::RemovePorts { address, ports } => {
            Change::RemovePortRange(range(address, ports, None))
        }
        Uplink::MovePorts { from, to } => Change::MovePorts(v1::PortMove { from, to }),
        Uplink::SetDomain(settings) => Change::SetDomain(settings.request()?),
        Uplink::RemoveDomain { domain } => Change::RemoveDomain(domain),
        Uplink::AddIpv6 { prefix, node } => Change::AddIpv6Prefix(Ipv6Prefix {
            cidr: prefix,
            node: node.unwrap_or_default(),
            instances: 0,
        }),
        Uplink::RemoveIpv6 { prefix } => Change::RemoveIpv6Prefix(prefix),
        Uplink::AddNetwork {
            name,
            range,
            interface,
            router,
            zone,
        } => Change::AddExternalNetwork(ExternalNetwork {
            name,
            cidr: range,
            interface,
            router,
            zone: zone.unwrap_or_default(),
            projects: Vec::new(),
        }),
        Uplink::RemoveNetwork { name } => Change::RemoveExternalNetwork(name),
        Uplink::Grant(args) => Change::Grant(grant(args)),
        Uplink::Revoke(args) => Change::Revoke(grant(args)),
        Uplink::AllowMail(sender) => Change::AllowMail(sender.text()),
        Uplink::BlockMail(sender) => Change::BlockMail(sender.text()),
        Uplink::SetMtu { bytes } => Change::LinkMtu(bytes),
        Uplink::Export { table } => Change::ExportTable(table),
    };
    show(app, &change(&client, requested).await?)
}

fn range(address: String, ports: String, node: Option<String>) -> PortRange {
    PortRange {
        address,
        ports,
        node: node.unwrap_or_default(),
        exposed: 0,
    }
}

async fn change(client: &Client, change: Change) -> Result<v1::Uplink> {
    let request = ChangeUplinkRequest {
        request_id: client.request_id(),
        change: Some(change),
    };
    client
        .slow(LINKS_ATTEMPT_MAX)
        .call("change uplink", request)
        .await
}

pub async fn check(client: &Client) -> Result<UplinkCheck> {
    client
        .slow(LINKS_ATTEMPT_MAX)
        .call("check uplink", CheckUplinkRequest {})
        .await
}

/// Suggestions quote what hosts report, so only their line breaks may control the terminal.
pub fn escape_lines(suggestions: &str) -> String {
    Vec::from_iter(suggestions.split('\n').map(escape)).join("\n")
}

/// Offers a range of ports on a trial cluster, unless the cluster offers ports already.
pub async fn offer_ports(client: &Client, address: String) -> Result<()> {
    let uplink = client.call("show uplink", GetUplinkRequest {}).await?;
    if uplink.port_ranges.is_empty() {
        let ports = range(address, "20000-29999".to_owned(), None);
        change(client, Change::AddPortRange(ports)).await?;
    }
    Ok(())
}

/// Offers names below `localhost` on a trial cluster, unless the cluster has a domain already.
pub async fn offer_local_names(client: &Client, http_port: u16) -> Result<()> {
    let uplink = client.call("show uplink", GetUplinkRequest {}).await?;
    if uplink.domain.is_none() {
        let domain = v1::SetDomain {
            name: "localhost".to_owned(),
            node: Some("node-1".to_owned()),
            listen: Some("127.0.0.1".to_owned()),
            http_port: Some(http_port.into()),
            acme: Some(String::new()),
            ..Default::default()
        };
        change(client, Change::SetDomain(domain)).await?;
    }
    Ok(())
}

fn show(app: &App, uplink: &v1::Uplink) -> Result<()> {
    app.output.message(uplink, |style| {
        [
            lines(settings(uplink)),
            list(style, uplink.domain.as_slice()),
            list(style, &uplink.port_ranges),
            list(style, &uplink.ipv6_prefixes),
            list(style, &uplink.external_networks),
        ]
        .join("\n")
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn suggestions_are_escaped_line_by_line() {
        let plain = "# This host's links.\ncloudctl uplink set-mtu 1450\n\n# Ports.\n";
        assert_eq!(escape_lines(plain), plain);
        assert_eq!(
            escape_lines("# a\u{1b}[2J\r\ncloudctl \u{202e}b"),
            "# a\\u{1b}[2J\\r\ncloudctl \\u{202e}b"
        );
    }
}
