//! Computes the addresses, routes, neighbours and forwarding entries of a network's namespace on
//! this host. No I/O; `kernel` applies the result.
//!
//! ```text
//!  lo   gateways, metadata, resolver, this host's transit address
//!  t…   <guest>/32 and /128 by link; fe80::1 is every guest's gateway
//!  vx0  <remote guest> via <its host's transit address>, whose MAC and
//!       overlay address are permanent entries: no ARP and no learning
//!  up0  default, where the network has an internet gateway
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nube_types::InstanceId;
use nube_types::net::{
    GATEWAY_V6, METADATA, METADATA_V6, RESOLVER, TRANSIT, network_prefix_v6, transit_address,
    transit_mac,
};

use super::rules::{OVERLAY, UPLINK};
use super::spec::{NetworkPortSpec, NetworkSpec};
use crate::guest::PortSpec;
use crate::network::tenant::tap_name;

/// Prefix length of a network's IPv6 range.
const NETWORK_V6_LENGTH: u8 = 48;

/// The next hop of a route.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// Directly out of a device.
    Link(String),
    /// Through an on-link gateway on a device.
    Via(IpAddr, String),
    /// Rejected with an ICMP error.
    Unreachable,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Device, address, prefix length.
    pub addresses: BTreeSet<(String, IpAddr, u8)>,
    /// The routes, by the first address and the length of their range.
    pub routes: BTreeMap<(IpAddr, u8), Way>,
    /// Device and address to MAC.
    pub neighbours: BTreeMap<(String, IpAddr), [u8; 6]>,
    /// MACs behind the overlay, and the host to send to.
    pub forwards: BTreeSet<([u8; 6], Ipv4Addr)>,
}

/// A host's link-local IPv6 address on the overlay.
pub fn transit_v6(overlay: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(0xfe80_u128 << 112 | u128::from(overlay.to_bits()))
}

/// `guests` are those with a tap in the namespace, whether or not `spec` lists them yet. Without
/// `spec`, only they are planned. `uplink` is the host's address on the veth.
pub fn plan(
    spec: Option<&NetworkSpec>,
    overlay: Option<Ipv4Addr>,
    guests: &BTreeMap<InstanceId, PortSpec>,
    uplink: Ipv4Addr,
) -> Plan {
    let mut plan = local(spec, overlay, guests, uplink);
    if let Some((spec, own)) = spec.zip(overlay) {
        for (instance, port) in &spec.ports {
            plan.add_port(own, port, guests.get_key_value(instance));
        }
        let hosts = spec.ports.values().filter_map(|port| port.remote_host(own));
        let hosts = BTreeSet::from_iter(hosts.chain(spec.outside.ways.remote_edges(overlay)));
        for host in hosts {
            plan.add_host(host);
        }
    }
    plan
}

/// The plan without other hosts and their ports.
pub fn local(
    spec: Option<&NetworkSpec>,
    overlay: Option<Ipv4Addr>,
    guests: &BTreeMap<InstanceId, PortSpec>,
    uplink: Ipv4Addr,
) -> Plan {
    let mut plan = Plan::default();
    plan.services();
    for (instance, port) in guests {
        plan.guest(*instance, port);
    }
    let Some(spec) = spec else {
        return plan;
    };
    for subnet in &spec.subnets {
        plan.add_local(subnet.gateway.into(), 32);
        let range = (subnet.range.address().into(), subnet.range.length());
        // Guests of other projects have addresses in a LAN's range too.
        if spec.outside.ways.lan.is_none() {
            plan.routes.insert(range, Way::Unreachable);
        }
    }
    // Transit addresses must not leak out of the default route.
    let hosts = (TRANSIT.address().into(), TRANSIT.length());
    plan.routes.insert(hosts, Way::Unreachable);
    // Local so that ARP is answered. Packets to it are translated or rejected before local
    // delivery.
    for balancer in spec.load_balancers.values() {
        plan.add_local(balancer.address.into(), 32);
    }
    let network_v6 = (network_prefix_v6(spec.id).into(), NETWORK_V6_LENGTH);
    plan.routes.insert(network_v6, Way::Unreachable);
    if spec.internet_gateway {
        let default_route = (Ipv4Addr::UNSPECIFIED.into(), 0);
        plan.routes
            .insert(default_route, Way::Via(uplink.into(), UPLINK.to_owned()));
    }
    if let Some(overlay) = overlay {
        plan.add_local(transit_address(overlay).into(), 32);
        let link_local = (OVERLAY.to_owned(), transit_v6(overlay).into(), 64);
        plan.addresses.insert(link_local);
    }
    plan
}

impl Plan {
    /// Makes an address local to the namespace.
    fn add_local(&mut self, address: IpAddr, length: u8) {
        self.addresses.insert(("lo".to_owned(), address, length));
    }

    fn services(&mut self) {
        self.add_local(METADATA.into(), 32);
        self.add_local(RESOLVER.into(), 32);
        self.add_local(METADATA_V6.into(), 128);
    }

    fn guest(&mut self, instance: InstanceId, port: &PortSpec) {
        let tap = tap_name(instance);
        self.add_local(port.gateway.into(), 32);
        self.addresses.insert((tap.clone(), GATEWAY_V6.into(), 64));
        let v4 = (IpAddr::from(port.address), 32);
        let v6 = port.address_v6.map(|address| (IpAddr::from(address), 128));
        for (address, length) in [Some(v4), v6].into_iter().flatten() {
            self.routes
                .insert((address, length), Way::Link(tap.clone()));
            self.neighbours.insert((tap.clone(), address), port.mac);
        }
    }

    /// Adds the routes to a port if it is on another host. `guest` is its tap here, if it has one.
    pub fn add_port(
        &mut self,
        own: Ipv4Addr,
        port: &NetworkPortSpec,
        guest: Option<(&InstanceId, &PortSpec)>,
    ) {
        let Some(host) = port.remote_host(own) else {
            return;
        };
        if let Some((instance, _)) = guest {
            // It has moved, and its tap here is about to be removed.
            let tap = Way::Link(tap_name(*instance));
            self.routes.retain(|_, way| *way != tap);
        }
        let via = |gateway| Way::Via(gateway, OVERLAY.to_owned());
        self.routes
            .insert((port.address.into(), 32), via(transit_address(host).into()));
        if let Some(address) = port.address_v6 {
            self.routes
                .insert((address.into(), 128), via(transit_v6(host).into()));
        }
    }

    /// Adds the way to another host that has ports of the network.
    pub fn add_host(&mut self, host: Ipv4Addr) {
        let v4 = transit_address(host).into();
        let v6 = transit_v6(host).into();
        let mac = transit_mac(host);
        // Load balancer targets reply to the translating host's transit address.
        self.routes
            .insert((v4, 32), Way::Via(v4, OVERLAY.to_owned()));
        for address in [v4, v6] {
            self.neighbours.insert((OVERLAY.to_owned(), address), mac);
        }
        self.forwards.insert((mac, host));
    }

    /// Leaves out the entries that `other` has too.
    pub fn without(mut self, other: &Self) -> Self {
        self.addresses
            .retain(|address| !other.addresses.contains(address));
        self.routes
            .retain(|key, way| other.routes.get(key) != Some(way));
        self.neighbours
            .retain(|key, mac| other.neighbours.get(key) != Some(mac));
        self.forwards
            .retain(|forward| !other.forwards.contains(forward));
        self
    }

    /// The devices that its entries name.
    pub fn devices(&self) -> impl Iterator<Item = &str> {
        let routes = self.routes.values().filter_map(Way::device);
        let addresses = self.addresses.iter().map(|(device, _, _)| device.as_str());
        let neighbours = self.neighbours.keys().map(|(device, _)| device.as_str());
        routes.chain(addresses).chain(neighbours)
    }
}

impl Way {
    pub fn device(&self) -> Option<&str> {
        match self {
            Self::Link(device) | Self::Via(_, device) => Some(device),
            Self::Unreachable => None,
        }
    }
}
