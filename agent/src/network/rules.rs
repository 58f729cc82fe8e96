//! Builds a network's nftables tables from its validated spec. No I/O.
//!
//! ```text
//!  guest ─► tap ingress (spoof: own addresses only, per tap)
//!  host  ─► vx0 ingress (overlay: each source from its port's host only)
//!        ─► prerouting (nat: elastic addresses, load balancers)
//!        ─► forward (filter: groups; a flow is looked up once per generation)
//!        ─► forward (meter: bytes to and from the internet)
//!        ─► postrouting (nat: elastic addresses, transit, masquerade)
//! ```
//!
//! A network's whole policy is in one table, `inet nube`, which changes in one transaction.
//! Accepted flows carry the policy's generation as their conntrack mark, so with a new generation
//! every flow is evaluated again, in both directions. Rules only allow, so a new member of a group
//! needs no new generation.

mod acl;
pub mod balance;
mod client;
pub mod filter;
pub mod groups;
pub mod limit;
pub mod meter;
pub mod nat;
pub mod outside;
pub mod overlay;
mod proxy;
pub mod spoof;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use nube_types::InstanceId;
use nube_types::net::transit_address;

use super::spec::{ElasticTarget, NetworkPortSpec, NetworkSpec};
use crate::host::nft::{Rules, Table};
use crate::network::tenant::tap_name;

/// Name of a network's table of rules, in the family `inet`.
pub const TABLE: &str = "nube";
/// Matches the taps in a network's namespace.
pub const TAP_PATTERN: &str = "t*";
/// The veth to the host's namespace.
pub const UPLINK: &str = "up0";
/// The VXLAN device to other hosts.
pub const OVERLAY: &str = "vx0";

/// The inputs for one network's rules on one host.
#[derive(Debug, Clone, Copy)]
pub struct Policy<'a> {
    pub spec: &'a NetworkSpec,
    /// This host's overlay address; without it nothing crosses hosts.
    pub overlay: Option<Ipv4Addr>,
    /// Guests whose ports are on this host.
    pub guests: &'a BTreeSet<InstanceId>,
}

impl<'a> Policy<'a> {
    /// Ports on this host that the policy knows, by tap.
    pub(super) fn local(&self) -> BTreeMap<String, &'a NetworkPortSpec> {
        let ports = self
            .guests
            .iter()
            .filter_map(|id| self.spec.ports.get_key_value(id));
        ports
            .filter(|(_, port)| port.local)
            .map(|(instance, port)| (tap_name(*instance), port))
            .collect()
    }

    /// The subnets whose NAT gateway is on this host.
    pub(super) fn nats(&self) -> impl Iterator<Item = &super::spec::outside::Nat> {
        self.spec
            .outside
            .nats
            .iter()
            .filter(|nat| Some(nat.edge) == self.overlay)
    }

    /// This host's address inside networks.
    pub(super) fn transit(&self) -> Option<Ipv4Addr> {
        self.overlay.map(transit_address)
    }

    /// Elastic addresses of guests: public, private, announced here. Empty without an internet
    /// gateway.
    pub(super) fn elastic(&self) -> impl Iterator<Item = (Ipv4Addr, Ipv4Addr, bool)> + 'a {
        let spec = self.spec;
        let open = spec.internet_gateway;
        let addresses = spec.elastic.iter().filter(move |_| open);
        addresses.filter_map(|(public, elastic)| match elastic.target {
            ElasticTarget::Instance(instance) => {
                let port = spec.ports.get(&instance)?;
                Some((*public, port.address, elastic.announced))
            }
            ElasticTarget::LoadBalancer(_) => None,
        })
    }
}

/// The rules without the members of groups. `generation` must be new, and is no part of their hash.
pub fn table(policy: &Policy<'_>, generation: u32) -> Table {
    // Flows start with the mark 0.
    render(policy, generation.max(1)).finish_as(render(policy, 0).digest())
}

fn render(policy: &Policy<'_>, generation: u32) -> Rules {
    let mut rules = Rules::replacing("inet", TABLE);
    filter::counters(&mut rules);
    filter::input(&mut rules);
    filter::forward(&mut rules, policy, generation);
    nat::chains(&mut rules, policy);
    outside::translate(&mut rules, policy);
    proxy::translate(&mut rules, policy);
    outside::steer(&mut rules, policy);
    outside::clamp(&mut rules);
    acl::chain(&mut rules, policy);
    filter::metadata_hops(&mut rules, policy);
    rules
}

/// The rules until a network's policy arrives: guests and the host's services reach each other, and
/// nothing is forwarded.
pub fn closed() -> Table {
    let mut rules = Rules::replacing("inet", TABLE);
    filter::counters(&mut rules);
    filter::input(&mut rules);
    rules.base_chain("to_forward", "filter", "forward", 0, "drop");
    rules.finish()
}

#[cfg(test)]
mod test;
