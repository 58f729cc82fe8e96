//! The `network` commands.

pub mod args;

use std::path::{Path, PathBuf};

use nube_client::Client;
use nube_client::error::{Context, Result};
use nube_present::network::ranges;
use nube_present::text::{escape, time};
use nube_proto::v1::{
    CreateNetworkRequest, DeleteNetworkRequest, GetNetworkMapRequest, GetNetworkRequest,
    ListNetworksRequest, Network, SetInternetGatewayRequest,
};

use self::args::Network as Verb;
use super::{App, subnet};
use crate::output::print;
use crate::output::table::{Fields, Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    match verb {
        Verb::Create {
            name,
            cidr,
            isolated,
            without_subnet,
        } => {
            let request = CreateNetworkRequest {
                request_id: client.request_id(),
                name,
                cidr: cidr.unwrap_or_default(),
                isolated: isolated || without_subnet,
                without_subnet,
                ..Default::default()
            };
            let made = client.call("create network", request).await?;
            app.output.message(&made, |style| details(style, &made))
        }
        Verb::List(filter) => {
            let request = ListNetworksRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let all = client.all("list networks", request).await?;
            app.output
                .message(&all, |style| table(style, &all.networks))
        }
        Verb::Show { network } => {
            let request = GetNetworkRequest { network };
            let one = client.call("show network", request).await?;
            app.output.message(&one, |style| details(style, &one))
        }
        Verb::AttachGateway { network } => gateway(app, &client, network, true).await,
        Verb::DetachGateway { network } => gateway(app, &client, network, false).await,
        Verb::Map { network, svg } => map(app, &client, network, svg).await,
        Verb::Delete { network } => {
            let request = DeleteNetworkRequest {
                request_id: client.request_id(),
                network: network.clone(),
            };
            let done = client.call("delete network", request).await?;
            let say = |_| format!("deleted network {}\n", escape(&network));
            app.output.message(&done, say)
        }
    }
}

async fn gateway(app: &App, client: &Client, network: String, attached: bool) -> Result<()> {
    let request = SetInternetGatewayRequest {
        request_id: client.request_id(),
        network,
        attached,
    };
    let now = client.call("change the gateway", request).await?;
    app.output.message(&now, |style| details(style, &now))
}

async fn map(
    app: &App,
    client: &Client,
    network: Option<String>,
    svg: Option<PathBuf>,
) -> Result<()> {
    let request = GetNetworkMapRequest {
        network: network.unwrap_or_default(),
    };
    let map = client.call("map networks", request).await?;
    match svg {
        None => app
            .output
            .message(&map, |_| nube_present::network_map::tree::text(&map)),
        Some(file) if file == Path::new("-") => {
            print(&nube_present::network_map::picture::svg(&map))
        }
        Some(file) => {
            let shown = escape(&file.display().to_string());
            std::fs::write(&file, nube_present::network_map::picture::svg(&map))
                .context(format!("`{shown}`"))?;
            app.output
                .message(&map, |_| format!("written to {shown}\n"))
        }
    }
}

fn way_out(network: &Network) -> &'static str {
    match network.internet_gateway {
        true => "attached",
        false => "none",
    }
}

fn table(style: Style, networks: &[Network]) -> String {
    let header = [
        "NAME",
        "RANGES",
        "GATEWAY",
        ">INSTANCES",
        ">NUMBER",
        "+ID",
        "+IPV6",
        "+CREATED",
    ];
    let mut table = Table::new(style, &header);
    for network in networks {
        table.row([
            network.name.as_str().into(),
            ranges(network).join(",").into(),
            way_out(network).into(),
            network.instances.to_string().into(),
            network.number.to_string().into(),
            network.id.as_str().into(),
            network.ipv6_cidr.as_str().into(),
            time(network.created_at_ms).into(),
        ]);
    }
    table.render_or("no networks")
}

fn details(style: Style, network: &Network) -> String {
    let mut fields = Fields::default();
    fields.add("name", &network.name);
    fields.add("id", &network.id);
    fields.add("range", &network.cidr);
    fields.add("gateway", way_out(network));
    fields.add("instances", network.instances.to_string());
    fields.add("ipv6", &network.ipv6_cidr);
    fields.add("number", network.number.to_string());
    fields.add("mtu", network.mtu.to_string());
    fields.add("labels", super::label::text(&network.labels));
    fields.add("created", time(network.created_at_ms));
    format!(
        "{}\n{}",
        fields.render(),
        subnet::table(style, &network.subnets)
    )
}

#[cfg(test)]
mod test;
