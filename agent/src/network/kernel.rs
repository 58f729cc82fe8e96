//! Reads a network namespace over netlink and applies a [`Plan`] to it. Only differences are
//! changed, so applying the same plan again disturbs no flow. Runs inside the namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{IpVersion, NeighbourAddRequest, RouteMessageBuilder};

use super::plan::{Plan, Way};
use super::rules::{OVERLAY, UPLINK};
use crate::host::link::{Links, fault};
use crate::host::routing::address_in;

/// Number of changes by kind. The kind is a metric label.
pub type Changes = BTreeMap<&'static str, u64>;

/// The kernel's current state, with the messages needed to delete each entry.
#[derive(Default)]
struct KernelState {
    links: BTreeMap<String, u32>,
    addresses: BTreeMap<(String, IpAddr, u8), AddressMessage>,
    routes: BTreeMap<(IpAddr, u8), (Way, RouteMessage)>,
    neighbours: BTreeMap<(String, IpAddr), ([u8; 6], NeighbourMessage)>,
    forwards: BTreeMap<([u8; 6], Ipv4Addr), NeighbourMessage>,
}

/// Applies the plan to the calling thread's namespace.
pub async fn apply(plan: &Plan) -> io::Result<Changes> {
    let links = Links::open()?;
    let installed = KernelState::read(&links).await?;
    let mut changes = Changes::new();
    let mut count = |kind: &'static str| *changes.entry(kind).or_default() += 1;
    installed.add_addresses(plan, &links, &mut count).await?;
    installed.add_neighbours(plan, &links, &mut count).await?;
    installed.add_routes(plan, &links, &mut count).await?;
    installed.remove(plan, &links, &mut count).await?;
    Ok(changes)
}

/// Writes `added` and deletes what only `before` has, without reading the namespace.
pub async fn change(before: &Plan, after: &Plan, added: &Plan) -> io::Result<Changes> {
    let links = Links::open()?;
    let mut installed = KernelState::default();
    for device in BTreeSet::from_iter(before.devices().chain(added.devices())) {
        let index = links.index(device).await?;
        installed
            .links
            .extend(index.map(|index| (device.to_owned(), index)));
    }
    let mut changes = Changes::new();
    let mut count = |kind: &'static str| *changes.entry(kind).or_default() += 1;
    installed.add_addresses(added, &links, &mut count).await?;
    installed.add_neighbours(added, &links, &mut count).await?;
    installed.add_routes(added, &links, &mut count).await?;
    installed.assume(before, &links);
    installed.remove(after, &links, &mut count).await?;
    Ok(changes)
}

impl KernelState {
    /// Records a plan's entries as installed, without reading the kernel. Entries of a missing
    /// device are skipped, because they have gone with it.
    fn assume(&mut self, plan: &Plan, links: &Links) {
        let handle = links.handle();
        let index = |device: &str| self.links.get(device).copied();
        for key @ (device, address, length) in &plan.addresses {
            if let Some(index) = index(device) {
                let mut add = handle.address().add(index, *address, *length);
                self.addresses
                    .insert(key.clone(), add.message_mut().clone());
            }
        }
        for (range, way) in &plan.routes {
            // An unreachable route has no device, which is index 0.
            if let Some(index) = way.device().map_or(Some(0), index) {
                self.routes
                    .insert(*range, (way.clone(), route(*range, way, index)));
            }
        }
        for (key @ (device, address), mac) in &plan.neighbours {
            if let Some(index) = index(device) {
                let mut add = handle.neighbours().add(index, *address);
                self.neighbours
                    .insert(key.clone(), (*mac, add.message_mut().clone()));
            }
        }
        for key in &plan.forwards {
            if let Some(index) = index(OVERLAY) {
                self.forwards
                    .insert(*key, forward(links, index, *key).message_mut().clone());
            }
        }
    }

    async fn read(links: &Links) -> io::Result<Self> {
        let by_index = links.names().await?;
        let mut installed = Self {
            links: by_index
                .iter()
                .map(|(index, name)| (name.clone(), *index))
                .collect(),
            ..Self::default()
        };
        let handle = links.handle();
        let messages: Vec<_> = handle
            .address()
            .get()
            .execute()
            .try_collect()
            .await
            .map_err(fault)?;
        for message in messages {
            if let Some(key) = address_of(&message, &by_index) {
                installed.addresses.insert(key, message);
            }
        }
        for empty in [
            RouteMessageBuilder::<Ipv4Addr>::new().build(),
            RouteMessageBuilder::<Ipv6Addr>::new().build(),
        ] {
            let get = handle.route().get(empty).execute();
            let messages: Vec<_> = get.try_collect().await.map_err(fault)?;
            for message in messages {
                if let Some((range, way)) = route_of(&message, &by_index) {
                    installed.routes.insert(range, (way, message));
                }
            }
        }
        for version in [IpVersion::V4, IpVersion::V6] {
            let get = handle.neighbours().get().set_family(version).execute();
            let messages: Vec<_> = get.try_collect().await.map_err(fault)?;
            for message in messages {
                if let Some((key, mac)) = neighbour_of(&message, &by_index) {
                    installed.neighbours.insert(key, (mac, message));
                }
            }
        }
        let mut get = handle.neighbours().get();
        get.message_mut().header.family = AddressFamily::Bridge;
        let messages: Vec<_> = get.execute().try_collect().await.map_err(fault)?;
        let overlay = installed.links.get(OVERLAY).copied();
        for message in messages {
            if Some(message.header.ifindex) == overlay
                && let Some(key) = forward_of(&message)
            {
                installed.forwards.insert(key, message);
            }
        }
        Ok(installed)
    }

    fn index(&self, device: &str) -> io::Result<u32> {
        let missing = || io::Error::other(format!("link {device} is missing"));
        self.links.get(device).copied().ok_or_else(missing)
    }

    async fn add_addresses(
        &self,
        plan: &Plan,
        links: &Links,
        count: &mut impl FnMut(&'static str),
    ) -> io::Result<()> {
        for key in &plan.addresses {
            if self.addresses.contains_key(key) {
                continue;
            }
            let (device, address, length) = key;
            let index = self.index(device)?;
            match address {
                IpAddr::V4(address) => links.address(index, *address, *length).await?,
                IpAddr::V6(address) => links.address_v6(index, *address, *length).await?,
            }
            count("address");
        }
        Ok(())
    }

    async fn add_neighbours(
        &self,
        plan: &Plan,
        links: &Links,
        count: &mut impl FnMut(&'static str),
    ) -> io::Result<()> {
        for (key, mac) in &plan.neighbours {
            if self
                .neighbours
                .get(key)
                .is_some_and(|(installed_mac, _)| installed_mac == mac)
            {
                continue;
            }
            let (device, address) = key;
            links.neighbour(self.index(device)?, *address, *mac).await?;
            count("neighbour");
        }
        for (mac, host) in &plan.forwards {
            if self.forwards.contains_key(&(*mac, *host)) {
                continue;
            }
            let add = forward(links, self.index(OVERLAY)?, (*mac, *host));
            add.replace().execute().await.map_err(fault)?;
            count("forward");
        }
        Ok(())
    }

    async fn add_routes(
        &self,
        plan: &Plan,
        links: &Links,
        count: &mut impl FnMut(&'static str),
    ) -> io::Result<()> {
        for (range, way) in &plan.routes {
            if self
                .routes
                .get(range)
                .is_some_and(|(installed_way, _)| installed_way == way)
            {
                continue;
            }
            let index = way.device().map_or(Ok(0), |device| self.index(device))?;
            links.route_message(route(*range, way, index)).await?;
            count("route");
        }
        Ok(())
    }

    /// Deletes the entries that the plan lacks. It runs last, so that a replacement exists before
    /// the old entry goes.
    async fn remove(
        &self,
        plan: &Plan,
        links: &Links,
        count: &mut impl FnMut(&'static str),
    ) -> io::Result<()> {
        let handle = links.handle();
        for (range, (_, message)) in &self.routes {
            if !plan.routes.contains_key(range) {
                unless_absent(handle.route().del(message.clone()).execute().await)?;
                count("route");
            }
        }
        for (key, (_, message)) in &self.neighbours {
            if !plan.neighbours.contains_key(key) {
                unless_absent(handle.neighbours().del(message.clone()).execute().await)?;
                count("neighbour");
            }
        }
        for (key, message) in &self.forwards {
            if !plan.forwards.contains(key) {
                unless_absent(handle.neighbours().del(message.clone()).execute().await)?;
                count("forward");
            }
        }
        for (key, message) in &self.addresses {
            if !plan.addresses.contains(key) {
                unless_absent(handle.address().del(message.clone()).execute().await)?;
                count("address");
            }
        }
        Ok(())
    }
}

/// Returns the request for an FDB entry that sends a MAC's frames to an overlay host.
fn forward(links: &Links, index: u32, (mac, host): ([u8; 6], Ipv4Addr)) -> NeighbourAddRequest {
    let add = links.handle().neighbours().add_bridge(index, &mac);
    add.destination(IpAddr::V4(host)).flags(NeighbourFlags::Own)
}

/// Makes the VXLAN devices of the namespace send every frame to exactly these hosts. Each entry is a
/// device's index and a host.
pub(super) async fn set_flood_targets(
    links: &Links,
    wanted: &BTreeSet<(u32, Ipv4Addr)>,
) -> io::Result<()> {
    /// The entries with this address apply to all frames.
    const ANY_MAC: [u8; 6] = [0; 6];

    let mut get = links.handle().neighbours().get();
    get.message_mut().header.family = AddressFamily::Bridge;
    let messages: Vec<_> = get.execute().try_collect().await.map_err(fault)?;
    let mut missing = wanted.clone();
    for message in messages {
        if let Some((ANY_MAC, host)) = forward_of(&message)
            && !missing.remove(&(message.header.ifindex, host))
        {
            unless_absent(links.handle().neighbours().del(message).execute().await)?;
        }
    }
    for (index, host) in missing {
        let entry = forward(links, index, (ANY_MAC, host)).message_mut().clone();
        links.append_neighbour(entry).await?;
    }
    Ok(())
}

/// Returns the result of a deletion, for which an entry that is gone already is no error.
pub(super) fn unless_absent(deleted: Result<(), rtnetlink::Error>) -> io::Result<()> {
    match deleted.map_err(fault) {
        Err(error) if !is_absent(&error) => Err(error),
        _ => Ok(()),
    }
}

fn is_absent(error: &io::Error) -> bool {
    let absent = [libc::ENOENT, libc::ESRCH, libc::EADDRNOTAVAIL, libc::ENODEV];
    error
        .raw_os_error()
        .is_some_and(|code| absent.contains(&code))
}

/// Returns the device, address and prefix length in a message. Skips loopback addresses and the
/// uplink, which the plan does not manage.
fn address_of(
    message: &AddressMessage,
    names: &BTreeMap<u32, String>,
) -> Option<(String, IpAddr, u8)> {
    let device = names.get(&message.header.index)?;
    let find = |wanted: fn(&AddressAttribute) -> Option<IpAddr>| {
        message.attributes.iter().find_map(wanted)
    };
    let local = find(|attribute| match attribute {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    let address = local.or_else(|| {
        find(|attribute| match attribute {
            AddressAttribute::Address(address) => Some(*address),
            _ => None,
        })
    })?;
    let is_unmanaged = address.is_loopback() || device == UPLINK;
    (!is_unmanaged).then(|| (device.clone(), address, message.header.prefix_len))
}

/// Parses a static route of the main table. The plan manages no others.
fn route_of(message: &RouteMessage, names: &BTreeMap<u32, String>) -> Option<((IpAddr, u8), Way)> {
    let header = &message.header;
    if header.table != RouteHeader::RT_TABLE_MAIN || header.protocol != RouteProtocol::Static {
        return None;
    }
    let unspecified = match header.address_family {
        AddressFamily::Inet => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        AddressFamily::Inet6 => Ipv6Addr::UNSPECIFIED.into(),
        _ => return None,
    };
    let mut to = unspecified;
    let mut via = None;
    let mut device = None;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = address_in(address)?,
            RouteAttribute::Gateway(address) => via = address_in(address),
            RouteAttribute::Oif(index) => device = names.get(index).cloned(),
            _ => {}
        }
    }
    let way = match (header.kind, via, device) {
        (RouteType::Unreachable, ..) => Way::Unreachable,
        (_, Some(via), Some(device)) => Way::Via(via, device),
        (_, None, Some(device)) => Way::Link(device),
        _ => return None,
    };
    Some(((to, header.destination_prefix_length), way))
}

fn route((to, length): (IpAddr, u8), way: &Way, index: u32) -> RouteMessage {
    match to {
        IpAddr::V4(to) => {
            let route = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(to, length);
            match way {
                Way::Link(_) => route.output_interface(index).scope(RouteScope::Link),
                Way::Via(IpAddr::V4(via), _) => {
                    route.gateway(*via).output_interface(index).onlink()
                }
                Way::Via(IpAddr::V6(_), _) | Way::Unreachable => route.kind(RouteType::Unreachable),
            }
            .build()
        }
        IpAddr::V6(to) => {
            let route = RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(to, length);
            match way {
                Way::Link(_) => route.output_interface(index),
                Way::Via(IpAddr::V6(via), _) => route.gateway(*via).output_interface(index),
                Way::Via(IpAddr::V4(_), _) | Way::Unreachable => route.kind(RouteType::Unreachable),
            }
            .build()
        }
    }
}

/// Parses a permanent neighbour entry into its device, address and MAC.
fn neighbour_of(
    message: &NeighbourMessage,
    names: &BTreeMap<u32, String>,
) -> Option<((String, IpAddr), [u8; 6])> {
    if message.header.state != NeighbourState::Permanent {
        return None;
    }
    let device = names.get(&message.header.ifindex)?.clone();
    let mut address = None;
    let mut mac = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(to)) => {
                address = Some(IpAddr::from(*to));
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(to)) => {
                address = Some((*to).into());
            }
            NeighbourAttribute::LinkLocalAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            _ => {}
        }
    }
    Some(((device, address?), mac?))
}

/// Parses an FDB entry into its MAC and the overlay host that it leads to.
fn forward_of(message: &NeighbourMessage) -> Option<([u8; 6], Ipv4Addr)> {
    let mut host = None;
    let mut mac = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                host = <[u8; 4]>::try_from(bytes.as_slice())
                    .ok()
                    .map(Ipv4Addr::from);
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet(to)) => host = Some(*to),
            NeighbourAttribute::LinkLocalAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            _ => {}
        }
    }
    Some((mac?, host?))
}

/// Names of the devices in the current namespace.
pub async fn devices() -> io::Result<BTreeSet<String>> {
    Ok(Links::open()?.names().await?.into_values().collect())
}
