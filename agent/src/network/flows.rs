//! Clears the flows that depend on a translation or a route that has changed. Their next packet is
//! then translated as the first of a new flow.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use nube_types::net::{Ipv4Prefix, TRANSIT};
use serde_json::json;

use super::firewall::UPLINK_PREFIX;
use super::published::{self, ALIASES};
use super::rules;
use super::spec::outside::Nat;
use super::spec::{ElasticTarget, LoadBalancerSpec, NetworkSpec, Protocol};
use crate::host::conntrack::{self, Flow, TCP, UDP};
use crate::host::namespace::Namespace;

/// A protocol, an address and a port. `None` is the uplink, to which an exposed port leads.
type Listener = (u8, Option<Ipv4Addr>, u16);

/// What one network's NAT rules do on this host.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Translations {
    /// The guests that an open flow may go on reaching.
    listeners: BTreeMap<Listener, Vec<Ipv4Addr>>,
    /// For each elastic address: its guest, and whether this host announces it.
    elastic: BTreeMap<Ipv4Addr, (Ipv4Addr, bool)>,
    subnets: Vec<Ipv4Prefix>,
    nats: Vec<Nat>,
    /// This host's overlay address.
    own: Option<Ipv4Addr>,
    /// The guests reach the internet from other addresses than their own.
    translates_sources: bool,
    /// The guests of published names, by the lower half of their aliases.
    aliases: BTreeMap<u16, Ipv4Addr>,
}

/// Returns the targets that open flows may go on reaching. A draining target keeps its TCP
/// connections. A UDP flow has no end, so it goes to another target if there is one.
fn targets(spec: &NetworkSpec, balancer: &LoadBalancerSpec, protocol: u8) -> Vec<Ipv4Addr> {
    let has_healthy_target = balancer.targets.values().any(|takes_new| *takes_new);
    let keeps_draining = protocol == TCP || !has_healthy_target;
    let kept = balancer
        .targets
        .iter()
        .filter(|(_, takes_new)| keeps_draining || **takes_new);
    kept.filter_map(|(id, _)| spec.ports.get(id))
        .map(|port| port.address)
        .collect()
}

impl Translations {
    /// `own` is this host's overlay address.
    pub fn for_network(spec: &NetworkSpec, own: Option<Ipv4Addr>) -> Self {
        let mut translations = Self {
            subnets: spec.subnets.iter().map(|subnet| subnet.range).collect(),
            nats: spec.outside.nats.clone(),
            own,
            translates_sources: spec.internet_gateway && spec.outside.ways.lan.is_none(),
            ..Self::default()
        };
        if spec.outside.ways.proxy == own {
            translations.aliases.extend(
                published::aliases(spec)
                    .into_iter()
                    .map(|(guest, number)| (number, guest)),
            );
        }
        for balancer in spec.load_balancers.values() {
            translations.add_balancer(spec, balancer, balancer.address);
        }
        for (public, elastic) in spec.elastic.iter().filter(|_| spec.internet_gateway) {
            match elastic.target {
                ElasticTarget::Instance(id) => {
                    if let Some(port) = spec.ports.get(&id) {
                        translations
                            .elastic
                            .insert(*public, (port.address, elastic.announced));
                    }
                }
                ElasticTarget::LoadBalancer(id) => {
                    if let Some(balancer) = spec.load_balancers.get(&id) {
                        translations.add_balancer(spec, balancer, *public);
                    }
                }
            }
        }
        for port in spec
            .outside
            .ports
            .iter()
            .filter(|port| Some(port.edge) == own)
        {
            let protocol = if port.protocol == "udp" { UDP } else { TCP };
            let target = *port.target.ip();
            // An exposed port leads to a balancer's targets, or else to the one guest.
            let balanced =
                translations
                    .listeners
                    .get(&(protocol, Some(target), port.target.port()));
            let targets = balanced.cloned().unwrap_or_else(|| vec![target]);
            translations
                .listeners
                .insert((protocol, None, port.public.port()), targets);
        }
        translations
    }

    fn add_balancer(&mut self, spec: &NetworkSpec, balancer: &LoadBalancerSpec, address: Ipv4Addr) {
        for listener in &balancer.listeners {
            let protocol = if listener.protocol == Protocol::Udp {
                UDP
            } else {
                TCP
            };
            let targets = targets(spec, balancer, protocol);
            self.listeners
                .insert((protocol, Some(address), listener.port), targets);
        }
    }

    /// Removes the flows that these translations contradict. Call it after the rules have changed.
    pub async fn forget_stale_flows(self, namespace: &Namespace) -> io::Result<()> {
        namespace
            .run(move || conntrack::forget(|flow| self.is_stale(flow)))
            .await
    }

    /// Whether the current rules would translate this flow differently than conntrack has.
    fn is_stale(&self, flow: &Flow) -> bool {
        let [(source, _), (destination, destination_port)] = flow.original;
        // The reply direction has the translated addresses, in reverse.
        let [(new_destination, _), (new_source, _)] = flow.reply;
        let addresses = [source, destination, new_source, new_destination];
        // Only IPv4 is translated.
        let [
            IpAddr::V4(source),
            IpAddr::V4(destination),
            IpAddr::V4(new_source),
            IpAddr::V4(new_destination),
        ] = addresses
        else {
            return false;
        };
        let address = Some(destination).filter(|address| !UPLINK_PREFIX.has(*address));
        if let Some(targets) = self
            .listeners
            .get(&(flow.protocol, address, destination_port))
        {
            return !targets.contains(&new_destination);
        }
        if let Some((guest, _)) = self.elastic.get(&destination) {
            return new_destination != *guest;
        }
        if ALIASES.has(destination) && new_destination != destination {
            let lower_half = destination.to_bits() as u16;
            return self.aliases.get(&lower_half) != Some(&new_destination);
        }
        // No rule translates this destination any more.
        if new_destination != destination {
            return true;
        }
        self.is_outbound(source, destination)
            && !self.may_leave_as(flow.protocol, source, new_source)
    }

    /// Whether the flow goes from a guest to the internet, so that its source is translated.
    fn is_outbound(&self, source: Ipv4Addr, destination: Ipv4Addr) -> bool {
        let is_inside = |address| self.subnets.iter().any(|range| range.has(address));
        let stays_in_network = is_inside(destination)
            || TRANSIT.has(destination)
            || destination.is_link_local()
            || destination.is_multicast()
            || destination.is_broadcast();
        self.translates_sources && is_inside(source) && !stays_in_network
    }

    /// Returns whether a guest's flow may keep its translated source. A masqueraded TCP connection
    /// goes on when its guest gets a better address, because it would not survive the change.
    fn may_leave_as(&self, protocol: u8, guest: Ipv4Addr, new_source: Ipv4Addr) -> bool {
        let is_masqueraded = UPLINK_PREFIX.has(new_source);
        if let Some(nat) = self.nats.iter().find(|nat| nat.range.has(guest)) {
            return match Some(nat.edge) == self.own {
                true => new_source == nat.address || (is_masqueraded && protocol == TCP),
                // The gateway's edge translates the flow.
                false => new_source == guest,
            };
        }
        if is_masqueraded {
            let has_elastic = self.elastic.values().any(|holder| *holder == (guest, true));
            return protocol == TCP || !has_elastic;
        }
        // During a live move, the flows arrive before the announcement.
        self.elastic
            .get(&new_source)
            .is_some_and(|(holder, _)| *holder == guest)
    }
}

/// Returns the flows that follow a guest to its next host. It runs in the network's namespace.
pub fn following(guest_addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
    let mut flows = conntrack::read()?;
    flows.retain(|flow| flow.follows(guest_addresses));
    // A flow that the guest has opened is translated on the guest's own host, wherever that is.
    let is_inbound =
        |flow: &Flow| flow.is_redirected() && !guest_addresses.contains(&flow.original[0].0);
    if !flows.iter().any(is_inbound) {
        return Ok(flows);
    }
    let balancers = balancer_addresses()?;
    Ok(flows
        .into_iter()
        .map(|flow| {
            if is_inbound(&flow) {
                flow.past_its_edge(&balancers)
            } else {
                flow
            }
        })
        .collect())
}

/// Reads the addresses of all balancers from the current namespace's rules.
fn balancer_addresses() -> io::Result<Vec<IpAddr>> {
    let set = json!({ "family": "inet", "table": rules::TABLE, "name": "balancers" });
    let answer = crate::host::nft::query(&json!({ "nftables": [{ "list": { "set": set } }] }))?;
    let elements = answer
        .iter()
        .filter_map(|entry| entry["set"]["elem"].as_array())
        .flatten();
    Ok(elements
        .filter_map(|address| address.as_str()?.parse().ok())
        .collect())
}

#[cfg(test)]
mod test {
    use super::*;

    const EDGE: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);
    const SERVER: &str = "192.0.2.1:53";

    fn translations() -> Translations {
        Translations {
            subnets: vec!["10.0.0.0/24".parse().expect("a range")],
            own: Some(EDGE),
            translates_sources: true,
            ..Translations::default()
        }
    }

    #[test]
    fn an_outbound_flow_is_stale_unless_it_leaves_as_a_new_one_would() {
        let masqueraded = format!("{}:4000", UPLINK_PREFIX.address());
        let sources = ["10.0.0.5:4000", &masqueraded, "198.51.100.7:4000"];
        let stale = |translations: &Translations, protocol| {
            sources.map(|source| {
                translations.is_stale(&Flow::example(
                    protocol,
                    [sources[0], SERVER],
                    [SERVER, source],
                ))
            })
        };
        let public = Ipv4Addr::new(198, 51, 100, 7);
        assert_eq!(stale(&translations(), UDP), [true, false, true]);

        let mut with_elastic = translations();
        with_elastic
            .elastic
            .insert(public, ([10, 0, 0, 5].into(), true));
        assert_eq!(stale(&with_elastic, UDP), [true, true, false]);
        assert_eq!(stale(&with_elastic, TCP), [true, false, false]);

        let mut with_nat = translations();
        with_nat.nats.push(Nat {
            range: with_nat.subnets[0],
            address: public,
            edge: EDGE,
        });
        assert_eq!(stale(&with_nat, UDP), [true, true, false]);
        with_nat.own = Some([10, 9, 0, 2].into());
        assert_eq!(stale(&with_nat, TCP), [false, true, true]);
    }

    #[test]
    fn flows_without_a_translation_stay() {
        for [client, server] in [
            ["10.0.0.5:4000", "10.0.0.6:22"],
            ["10.0.0.5:4000", "169.254.169.254:80"],
            ["192.0.2.1:4000", "10.0.0.5:80"],
            ["[fd00::5]:4000", "[2001:db8::1]:80"],
        ] {
            let flow = Flow::example(TCP, [client, server], [server, client]);
            assert!(!translations().is_stale(&flow), "{flow:?}");
        }
    }
}
