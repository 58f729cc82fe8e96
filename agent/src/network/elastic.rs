//! Announces public addresses on the host's links, with a proxy ARP or NDP entry for each, and
//! routes the IPv4 ones into their networks. The code runs in the host's namespace.
//!
//! Proxy entries cover single addresses. The `proxy_arp` sysctl would answer for every address that
//! this host can route.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use futures::TryStreamExt;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol};

use crate::host::link::{Device, Links, fault, set_sysctl};
use crate::host::routing::OWNER;
use crate::network::firewall::{UPLINK_PREFIX, is_uplink};
use crate::network::kernel::unless_absent;

#[derive(Debug, Default)]
pub struct Announced {
    /// The addresses to route, each with its uplink's name and inner address.
    pub routes: BTreeMap<Ipv4Addr, (String, Ipv4Addr)>,
    /// The addresses to answer for, each with its interface, or `None` for all with an address.
    pub proxies: BTreeMap<IpAddr, Option<String>>,
}

/// The agent's routes and proxy entries in the kernel.
struct KernelState {
    /// Each route has its device's index, its gateway, and the message that deletes it.
    routes: BTreeMap<Ipv4Addr, (u32, Ipv4Addr, RouteMessage)>,
    proxies: BTreeMap<(u32, IpAddr), NeighbourMessage>,
    uplinks: Vec<Device>,
    outside: Vec<Device>,
}

impl Announced {
    /// Returns the addresses that the host answers for on this device. One without a named
    /// interface belongs on each device that has a routable address, and an address of its family.
    fn proxies_on(&self, device: &Device) -> impl Iterator<Item = IpAddr> {
        let belongs = |(address, interface): &(&IpAddr, &Option<String>)| match interface {
            Some(name) => *name == device.name,
            None => {
                device.routable().next().is_some()
                    && device
                        .addresses
                        .iter()
                        .any(|(device_address, _)| device_address.is_ipv4() == address.is_ipv4())
            }
        };
        self.proxies
            .iter()
            .filter(belongs)
            .map(|(address, _)| *address)
    }
}

/// Removes routes and proxy entries that are no longer wanted. Call it first: the address may
/// already belong to another host.
pub async fn withdraw(wanted: &Announced) -> io::Result<u64> {
    let links = Links::open()?;
    let installed = KernelState::read(&links).await?;
    let mut changes = 0;
    for (address, (_, _, message)) in &installed.routes {
        if !wanted.routes.contains_key(address) {
            // The kernel removes a route by itself some time after its network's namespace is deleted.
            let del = links.handle().route().del(message.clone());
            unless_absent(del.execute().await)?;
            changes += 1;
        }
    }
    let kept = BTreeSet::from_iter(installed.outside.iter().flat_map(|device| {
        wanted
            .proxies_on(device)
            .map(|address| (device.index, address))
    }));
    for (_, message) in installed
        .proxies
        .iter()
        .filter(|(key, _)| !kept.contains(*key))
    {
        let del = links.handle().neighbours().del(message.clone());
        unless_absent(del.execute().await)?;
        changes += 1;
    }
    Ok(changes)
}

/// Adds routes and proxy entries, and tells the neighbours of new ones.
pub async fn announce(wanted: &Announced) -> io::Result<u64> {
    let links = Links::open()?;
    let installed = KernelState::read(&links).await?;
    // First the routes, so that no address is announced before it leads anywhere.
    let mut rerouted = BTreeSet::new();
    for (address, (uplink_name, inner_address)) in &wanted.routes {
        let Some(&Device { index, .. }) = installed
            .uplinks
            .iter()
            .find(|uplink| uplink.name == *uplink_name)
        else {
            continue;
        };
        let current = installed.routes.get(address);
        if current.is_none_or(|(device_index, gateway, _)| {
            (*device_index, *gateway) != (index, *inner_address)
        }) {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(*address, 32)
                .gateway(*inner_address)
                .output_interface(index);
            links.route_message(route.build()).await?;
            rerouted.insert(IpAddr::from(*address));
        }
    }
    let mut changes = rerouted.len();
    for device in &installed.outside {
        let Some(wire) = device.wire() else { continue };
        let mut addresses = Vec::from_iter(wanted.proxies_on(device));
        let name = &device.name;
        // No other host answers for these addresses, so there is no reason to delay.
        if addresses.iter().any(IpAddr::is_ipv4) {
            set_sysctl(&format!("ipv4/neigh/{name}/proxy_delay"), "0")?;
        }
        if addresses.iter().any(IpAddr::is_ipv6) {
            set_sysctl(&format!("ipv6/neigh/{name}/proxy_delay"), "0")?;
            set_sysctl("ipv6/conf/all/proxy_ndp", "1")?;
        }
        // Only new and rerouted addresses are added and announced.
        addresses.retain(|address| {
            rerouted.contains(address) || !installed.proxies.contains_key(&(wire.index, *address))
        });
        for address in &addresses {
            let mut add = links
                .handle()
                .neighbours()
                .add(wire.index, *address)
                .flags(NeighbourFlags::Proxy);
            add.message_mut()
                .attributes
                .push(NeighbourAttribute::Protocol(OWNER));
            add.replace().execute().await.map_err(fault)?;
        }
        if !addresses.is_empty() {
            wire.announce(&addresses)?;
        }
        changes += addresses.len();
    }
    Ok(changes as u64)
}

impl KernelState {
    async fn read(links: &Links) -> io::Result<Self> {
        let handle = links.handle();
        let (uplinks, outside) = links
            .devices()
            .await?
            .into_iter()
            .partition(|device| is_uplink(&device.name));
        let mut installed = Self {
            routes: BTreeMap::new(),
            proxies: BTreeMap::new(),
            uplinks,
            outside,
        };
        let mut routes = handle
            .route()
            .get(RouteMessageBuilder::<Ipv4Addr>::new().build())
            .execute();
        while let Some(message) = routes.try_next().await.map_err(fault)? {
            if let Some((address, index, via)) = route_of(&message)
                && installed.uplinks.iter().any(|uplink| uplink.index == index)
            {
                installed.routes.insert(address, (index, via, message));
            }
        }
        let mut proxies = handle.neighbours().get().proxies().execute();
        while let Some(message) = proxies.try_next().await.map_err(fault)? {
            if let Some(address) = proxy_of(&message) {
                installed
                    .proxies
                    .insert((message.header.ifindex, address), message);
            }
        }
        Ok(installed)
    }
}

/// Returns the destination, device index and gateway of a route to a public address.
fn route_of(message: &RouteMessage) -> Option<(Ipv4Addr, u32, Ipv4Addr)> {
    if message.header.protocol != RouteProtocol::Static
        || message.header.destination_prefix_length != 32
    {
        return None;
    }
    let mut to = None;
    let mut via = None;
    let mut index = None;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => to = Some(*address),
            RouteAttribute::Gateway(RouteAddress::Inet(address)) => via = Some(*address),
            RouteAttribute::Oif(device) => index = Some(*device),
            _ => {}
        }
    }
    Some((to.filter(|to| !UPLINK_PREFIX.has(*to))?, index?, via?))
}

/// Returns the address of a proxy entry that the agent has added.
fn proxy_of(message: &NeighbourMessage) -> Option<IpAddr> {
    if !message
        .attributes
        .contains(&NeighbourAttribute::Protocol(OWNER))
    {
        return None;
    }
    message
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => {
                Some((*address).into())
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => {
                Some((*address).into())
            }
            _ => None,
        })
}
