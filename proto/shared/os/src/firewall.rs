//! Finds other software's firewall rules that drop Nube's packets, and the commands that
//! allow them. In netfilter an accept in Nube's table does not bind other tables, and Nube
//! never edits those, so the operator has to.

use std::process::Command;

use anyhow::Result;

use crate::problem::{Effect, Problem};
use crate::{needs, process};

/// Name of the check for forwarded packets.
pub const FORWARDING: &str = "forwarding";
/// The links from a host into its tenants' networks begin with this.
pub const UPLINK_PREFIX: &str = "nl-";
/// UDP port of WireGuard between hosts.
pub const WIREGUARD_PORT: u16 = 61789;
/// TCP port on which a host receives the instances and volumes that move to it.
pub const MOVE_PORT: u16 = 61789;

/// The chains in this network namespace that drop what they do not accept.
#[derive(Debug, Default)]
pub struct Firewall {
    /// Those that see IPv4, or both families.
    filters: Vec<Filter>,
    /// Those that see only IPv6, if they drop public IPv6 that this host routes for guests.
    ipv6: Vec<Filter>,
}

#[derive(Debug)]
struct Filter {
    /// `input` or `forward`.
    hook: String,
    tool: Tool,
    /// The accept rules of the chain's whole table, in nft syntax.
    accepts: Vec<String>,
}

/// What the operator manages a chain with.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Tool {
    Ufw,
    Firewalld,
    /// With the name of the program.
    Iptables(&'static str),
    /// With family, table and chain.
    Nft(String),
}

/// Packets that have to pass.
#[derive(Debug, Clone, Copy)]
enum Traffic<'a> {
    /// Forwarded from links with this name prefix.
    From(&'a str),
    /// Forwarded to such links.
    To(&'a str),
    /// To a local port, by protocol.
    Port(&'a str, u16),
}

impl Firewall {
    /// Needs root.
    pub fn read() -> Result<Self> {
        let run = |program: &str, arguments: &[&str]| {
            let path = needs::find(program).unwrap_or_else(|| program.into());
            process::capture_text(Command::new(path).args(arguments))
        };
        let ruleset = run("nft", &["--terse", "list", "ruleset"])?;
        let mut filters = of_families(&ruleset, &["ip ", "inet "]);
        let mut ipv6 = of_families(&ruleset, &["ip6 "]);
        for (family_filters, program, tables) in [
            (&mut filters, "iptables-legacy", "ip_tables_names"),
            (&mut ipv6, "ip6tables-legacy", "ip6_tables_names"),
        ] {
            // Asking the program would load its modules, so only where it is in use.
            let is_used = proc_net(tables).lines().any(|name| name == "filter");
            if is_used && needs::find(program).is_some() {
                family_filters.extend(legacy_filters(program, &run(program, &["-w", "-S"])?));
            }
        }
        let directions = [Traffic::From(UPLINK_PREFIX), Traffic::To(UPLINK_PREFIX)];
        ipv6.retain(|filter| directions.iter().any(|direction| filter.blocks(*direction)));
        // The routes are read last, because a host with a routing daemon may have very many.
        if !ipv6.is_empty() && !routes_public_ipv6() {
            ipv6.clear();
        }
        Ok(Self { filters, ipv6 })
    }

    /// Returns the problem if a firewall drops forwarded packets of links that start with `links`.
    pub fn forwarding(&self, links: &str) -> Option<Problem> {
        let outbound = self.commands(Traffic::From(links));
        let inbound = self.commands(Traffic::To(links));
        let (effect, cause) = match (outbound.is_empty(), inbound.is_empty()) {
            (false, _) => (Effect::NoInternet, "guests have no internet access"),
            (true, false) => (Effect::Degraded, "elastic addresses may be unreachable"),
            (true, true) => (Effect::Degraded, "public IPv6 addresses may be unreachable"),
        };
        let mut commands = [outbound, inbound].concat();
        // Public IPv6 only passes through the uplinks.
        for filter in self.ipv6.iter().filter(|_| links == UPLINK_PREFIX) {
            for direction in [Traffic::From(links), Traffic::To(links)] {
                // One command of ufw covers both families.
                let command = filter
                    .tool
                    .allow(direction)
                    .filter(|command| !commands.contains(command));
                commands.extend(command.filter(|_| filter.blocks(direction)));
            }
        }
        let cause = format!("the host's firewall drops forwarded packets: {cause}");
        let advice = "allow Nube's links, which Nube filters itself, and make the rules permanent";
        (!commands.is_empty())
            .then(|| Problem::new(FORWARDING, effect, cause).advise(advice, commands))
    }

    /// Returns a problem if no rule opens a local port. A rule that allows it by its source alone
    /// is not recognized, so this is never more than a warning.
    pub fn port(&self, protocol: &str, port: u16) -> Option<Problem> {
        let commands = self.commands(Traffic::Port(protocol, port));
        let cause = format!("the host's firewall has no rule for {port}/{protocol}");
        let check = format!("port {port}");
        let problem = Problem::new(&check, Effect::Degraded, cause);
        (!commands.is_empty()).then(|| problem.advise("allow it for the other hosts", commands))
    }

    /// Returns the commands that let this traffic pass all IPv4 filters that block it.
    fn commands(&self, traffic: Traffic<'_>) -> Vec<String> {
        let blocking = self.filters.iter().filter(|filter| filter.blocks(traffic));
        let mut commands: Vec<String> = blocking
            .filter_map(|filter| filter.tool.allow(traffic))
            .collect();
        commands.dedup();
        commands
    }
}

/// Reads a file of `/proc/net`. The text is empty if the kernel lacks the file's module.
fn proc_net(name: &str) -> String {
    std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
}

/// Whether an IPv6 route leads into a tenant's network. A link's own routes have no next hop. The
/// forwarding sysctl would not tell, since Docker sets it too.
fn routes_public_ipv6() -> bool {
    const NEXT_HOP_FIELD: usize = 4;
    proc_net("ipv6_route").lines().any(|route| {
        let mut fields = route.split_whitespace();
        let has_next_hop = fields
            .nth(NEXT_HOP_FIELD)
            .is_some_and(|next_hop| next_hop.bytes().any(|digit| digit != b'0'));
        has_next_hop
            && fields
                .next_back()
                .is_some_and(|link| link.starts_with(UPLINK_PREFIX))
    })
}

/// Returns the filters in those tables of an `nft list ruleset` that have one of these families.
fn of_families(ruleset: &str, families: &[&str]) -> Vec<Filter> {
    let ruleset = format!("\n{ruleset}");
    let tables = ruleset.split("\ntable ").skip(1);
    let tables = tables.filter(|table| families.iter().any(|family| table.starts_with(*family)));
    let named = tables.filter_map(|table| table.split_once(" {"));
    named.flat_map(nft_filters).collect()
}

/// Returns the base chains of a table that drop by policy or by their last rule. `table` is the
/// table's text, as `nft list` prints it. Nube's own tables are skipped.
fn nft_filters((name, table): (&str, &str)) -> Vec<Filter> {
    if name.starts_with("inet nube") {
        return Vec::new();
    }
    let is_accept_rule = |rule: &&str| {
        // firewalld accepts by jumping to its zone `trusted`.
        let is_trusted_zone = name == "inet firewalld" && rule.ends_with("_trusted");
        // The `accept` in a chain's `type` line is its policy, not a rule.
        let accepts = !rule.starts_with("type ") && rule.split(' ').any(|word| word == "accept");
        is_trusted_zone || accepts
    };
    let accepts: Vec<String> = table
        .lines()
        .map(str::trim)
        .filter(is_accept_rule)
        .map(str::to_owned)
        .collect();
    let filter = |chain: &str| {
        let (chain, body) = chain.split_once(" {")?;
        let mut rules = body
            .lines()
            .map(str::trim)
            .filter(|line| !matches!(*line, "" | "}"));
        let head = rules.find(|line| line.starts_with("type filter hook "))?;
        let drops = head.contains("policy drop") || rules.next_back().is_some_and(drops_all);
        let tool = match name {
            _ if table.contains("chain ufw-user-forward") => Tool::Ufw,
            _ if table.contains("chain ufw6-user-forward") => Tool::Ufw,
            "inet firewalld" => Tool::Firewalld,
            "ip filter" if matches!(chain, "INPUT" | "FORWARD") => Tool::Iptables("iptables"),
            "ip6 filter" if chain == "FORWARD" => Tool::Iptables("ip6tables"),
            _ => Tool::Nft(format!("{name} {chain}")),
        };
        drops.then(|| Filter {
            // The hook's name is the fourth word of `type filter hook NAME`.
            hook: head.split(' ').nth(3).unwrap_or_default().to_owned(),
            tool,
            accepts: accepts.clone(),
        })
    };
    table
        .split("\n\tchain ")
        .skip(1)
        .filter_map(filter)
        .collect()
}

/// Whether a rule drops or rejects without a condition.
fn drops_all(rule: &str) -> bool {
    let is_counter = |word: &&str| {
        matches!(*word, "counter" | "packets" | "bytes") || word.parse::<u64>().is_ok()
    };
    matches!(
        rule.split(' ').find(|word| !is_counter(word)),
        Some("drop" | "reject")
    )
}

/// Returns the chains whose policy is to drop. `rules` is what `program -S` prints.
fn legacy_filters(program: &'static str, rules: &str) -> Vec<Filter> {
    let to_nft_syntax = |rule: &str| {
        let rule = rule
            .replace(" -i ", " iifname \"")
            .replace(" -o ", " oifname \"");
        rule.replace('+', "*\"").replace("--dport", "dport")
    };
    let accepts = rules.lines().filter(|rule| rule.ends_with("-j ACCEPT"));
    let accepts: Vec<String> = accepts.map(to_nft_syntax).collect();
    let is_ufw = rules.contains("-N ufw-user-forward") || rules.contains("-N ufw6-user-forward");
    let tool = match is_ufw {
        true => Tool::Ufw,
        false => Tool::Iptables(program),
    };
    let policies = rules
        .lines()
        .filter_map(|rule| rule.strip_prefix("-P ")?.strip_suffix(" DROP"));
    let filter = |chain: &str| Filter {
        hook: chain.to_lowercase(),
        tool: tool.clone(),
        accepts: accepts.clone(),
    };
    policies.map(filter).collect()
}

impl Filter {
    /// Returns whether the traffic passes this filter's hook, and no rule accepts it.
    fn blocks(&self, traffic: Traffic<'_>) -> bool {
        let hook = match traffic {
            Traffic::Port(..) => "input",
            _ => "forward",
        };
        let allows = |rule: &String| match traffic {
            Traffic::From(links) => rule.contains(&format!("iifname \"{links}*\"")),
            Traffic::To(links) => rule.contains(&format!("oifname \"{links}*\"")),
            Traffic::Port(_, port) => {
                let mut words = rule.split([' ', ',']);
                rule.contains("dport") && words.any(|word| word.parse() == Ok(port))
            }
        };
        self.hook == hook && !self.accepts.iter().any(allows)
    }
}

impl Tool {
    /// Returns the command that allows the traffic, or `None` if there is no general one.
    fn allow(&self, traffic: Traffic<'_>) -> Option<String> {
        use Traffic::{From, Port, To};
        Some(match (self, traffic) {
            (Self::Ufw, From(links)) => format!("ufw route allow in on {links}+"),
            (Self::Ufw, To(links)) => format!("ufw route allow out on {links}+"),
            (Self::Ufw, Port(protocol, port)) => format!("ufw allow {port}/{protocol}"),
            (Self::Firewalld, From(links)) => {
                format!("firewall-cmd --zone=trusted --add-interface={links}+")
            }
            // It takes a policy between zones, which depends on the operator's zones.
            (Self::Firewalld, To(_)) => return None,
            (Self::Firewalld, Port(protocol, port)) => {
                format!("firewall-cmd --add-port={port}/{protocol}")
            }
            (Self::Iptables(program), From(links)) => {
                format!("{program} -I FORWARD -i {links}+ -j ACCEPT")
            }
            (Self::Iptables(program), To(links)) => {
                format!("{program} -I FORWARD -o {links}+ -j ACCEPT")
            }
            (Self::Iptables(program), Port(protocol, port)) => {
                format!("{program} -I INPUT -p {protocol} --dport {port} -j ACCEPT")
            }
            (Self::Nft(chain), From(links)) => {
                format!("nft 'insert rule {chain} iifname \"{links}*\" accept'")
            }
            (Self::Nft(chain), To(links)) => {
                format!("nft 'insert rule {chain} oifname \"{links}*\" accept'")
            }
            (Self::Nft(chain), Port(protocol, port)) => {
                format!("nft 'insert rule {chain} {protocol} dport {port} accept'")
            }
        })
    }
}
