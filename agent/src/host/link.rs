//! Idempotent rtnetlink operations on links, addresses, routes and neighbours. A [`Links`] works in
//! the namespace of the thread that opened it, so open it inside
//! [`super::namespace::Namespace::run_async`].

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, BorrowedFd};

use futures::TryStreamExt;
use nube_types::net::Ipv4Prefix;
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags};
use rtnetlink::packet_route::neighbour::NeighbourMessage;
use rtnetlink::packet_route::route::{RouteMessage, RouteScope};
use rtnetlink::{
    Handle, LinkBridge, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder,
};

use super::neighbours::Wire;

#[derive(Debug, Clone)]
pub struct Links {
    handle: Handle,
}

#[derive(Debug, Clone, Default)]
pub struct Device {
    pub index: u32,
    pub name: String,
    pub mtu: u32,
    pub is_up: bool,
    mac: Option<[u8; 6]>,
    /// The device's addresses, with their prefix lengths.
    pub addresses: Vec<(IpAddr, u8)>,
}

impl Device {
    /// Returns the device as an Ethernet interface, unless it has no MAC.
    pub fn wire(&self) -> Option<Wire> {
        self.mac.filter(|mac| *mac != [0; 6]).map(|mac| Wire {
            index: self.index,
            mac,
        })
    }

    /// Its addresses without IPv6's link-local ones.
    pub fn routable(&self) -> impl Iterator<Item = (IpAddr, u8)> {
        self.addresses
            .iter()
            .copied()
            .filter(|(address, _)| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()))
    }
}

/// Preserves the kernel's error number.
pub(crate) fn fault(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}

impl Links {
    /// The connection lasts as long as the current async runtime.
    pub fn open() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        tokio::spawn(connection);
        Ok(Self { handle })
    }

    /// Index of a link, if it exists.
    pub async fn index(&self, name: &str) -> io::Result<Option<u32>> {
        let request = self.handle.link().get().match_name(name.to_owned());
        match request.execute().try_next().await.map_err(fault) {
            Ok(link) => Ok(link.map(|link| link.header.index)),
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Index of a link that must exist.
    pub async fn require(&self, name: &str) -> io::Result<u32> {
        let index = self.index(name).await?;
        index.ok_or_else(|| io::Error::other(format!("link {name} is missing")))
    }

    /// Names of all links, by index.
    pub async fn names(&self) -> io::Result<BTreeMap<u32, String>> {
        let links: Vec<_> = self
            .handle
            .link()
            .get()
            .execute()
            .try_collect()
            .await
            .map_err(fault)?;
        let name = |attribute| match attribute {
            LinkAttribute::IfName(name) => Some(name),
            _ => None,
        };
        let named = links.into_iter().filter_map(|link| {
            let index = link.header.index;
            Some((index, link.attributes.into_iter().find_map(name)?))
        });
        Ok(named.collect())
    }

    pub async fn devices(&self) -> io::Result<Vec<Device>> {
        let mut devices = BTreeMap::<u32, Device>::new();
        let mut links = self.handle.link().get().execute();
        while let Some(link) = links.try_next().await.map_err(fault)? {
            let device = devices.entry(link.header.index).or_default();
            device.index = link.header.index;
            device.is_up = link.header.flags.contains(LinkFlags::Up);
            for attribute in link.attributes {
                match attribute {
                    LinkAttribute::IfName(name) => device.name = name,
                    LinkAttribute::Mtu(mtu) => device.mtu = mtu,
                    LinkAttribute::Address(bytes) => device.mac = bytes.try_into().ok(),
                    _ => {}
                }
            }
        }
        let mut addresses = self.handle.address().get().execute();
        while let Some(message) = addresses.try_next().await.map_err(fault)? {
            let local = message
                .attributes
                .iter()
                .find_map(|attribute| match attribute {
                    AddressAttribute::Local(address)
                    | AddressAttribute::Address(address @ IpAddr::V6(_)) => {
                        Some((*address, message.header.prefix_len))
                    }
                    _ => None,
                });
            devices
                .entry(message.header.index)
                .and_modify(|device| device.addresses.extend(local));
        }
        Ok(devices.into_values().collect())
    }

    /// Creates the peer directly in another namespace, so that a crash leaves both ends or none.
    pub async fn add_veth(
        &self,
        name: &str,
        peer: &str,
        peer_namespace: BorrowedFd<'_>,
    ) -> io::Result<()> {
        let peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(peer.to_owned())
            .setns_by_fd(peer_namespace.as_raw_fd())
            .build();
        let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(name.to_owned())
            .set_info_data(InfoData::Veth(InfoVeth::Peer(peer)))
            .build();
        self.handle.link().add(pair).execute().await.map_err(fault)
    }

    /// Creates a bridge unless it exists.
    pub async fn ensure_bridge(&self, name: &str) -> io::Result<u32> {
        if let Some(index) = self.index(name).await? {
            return Ok(index);
        }
        let bridge = LinkBridge::new(name).build();
        self.handle
            .link()
            .add(bridge)
            .execute()
            .await
            .map_err(fault)?;
        self.require(name).await
    }

    /// Succeeds if the link does not exist.
    pub async fn delete(&self, name: &str) -> io::Result<()> {
        let Some(index) = self.index(name).await? else {
            return Ok(());
        };
        match self.handle.link().del(index).execute().await.map_err(fault) {
            Err(error) if error.raw_os_error() != Some(libc::ENODEV) => Err(error),
            _ => Ok(()),
        }
    }

    async fn set(&self, builder: LinkMessageBuilder<LinkUnspec>) -> io::Result<()> {
        let message = builder.build();
        self.handle
            .link()
            .set(message)
            .execute()
            .await
            .map_err(fault)
    }

    fn change(index: u32) -> LinkMessageBuilder<LinkUnspec> {
        LinkUnspec::new_with_index(index)
    }

    pub async fn up(&self, index: u32) -> io::Result<()> {
        self.set(Self::change(index).up()).await
    }

    pub async fn down(&self, index: u32) -> io::Result<()> {
        self.set(Self::change(index).down()).await
    }

    /// Sets a link's MAC and MTU.
    pub async fn shape(&self, index: u32, mac: [u8; 6], mtu: u16) -> io::Result<()> {
        let change = Self::change(index).address(mac.to_vec()).mtu(mtu.into());
        self.set(change).await
    }

    pub async fn set_mtu(&self, index: u32, mtu: u32) -> io::Result<()> {
        self.set(Self::change(index).mtu(mtu)).await
    }

    /// Moves a link to another namespace, where it is down and has no addresses.
    pub async fn move_to(&self, index: u32, namespace: BorrowedFd<'_>) -> io::Result<()> {
        let change = Self::change(index).setns_by_fd(namespace.as_raw_fd());
        self.set(change).await
    }

    /// Plugs a link into a bridge.
    pub async fn plug(&self, index: u32, bridge: u32) -> io::Result<()> {
        self.set(Self::change(index).controller(bridge)).await
    }

    /// Adds or replaces an address.
    pub async fn address(&self, index: u32, address: Ipv4Addr, length: u8) -> io::Result<()> {
        let add = self
            .handle
            .address()
            .add(index, IpAddr::V4(address), length);
        add.replace().execute().await.map_err(fault)
    }

    /// All IPv4 addresses here: link index, address, prefix length.
    pub async fn addresses(&self) -> io::Result<Vec<(u32, Ipv4Addr, u8)>> {
        let messages: Vec<_> = self
            .handle
            .address()
            .get()
            .execute()
            .try_collect()
            .await
            .map_err(fault)?;
        let mut addresses = Vec::new();
        for message in messages {
            let index = message.header.index;
            let length = message.header.prefix_len;
            let local = message
                .attributes
                .iter()
                .find_map(|attribute| match attribute {
                    AddressAttribute::Local(IpAddr::V4(address)) => Some(*address),
                    _ => None,
                });
            addresses.extend(local.map(|address| (index, address, length)));
        }
        Ok(addresses)
    }

    /// Routes one address to a link.
    pub async fn route_to_link(&self, address: IpAddr, index: u32) -> io::Result<()> {
        let route = match address {
            IpAddr::V4(address) => RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(address, 32)
                .output_interface(index)
                .scope(RouteScope::Link)
                .build(),
            IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new()
                .destination_prefix(address, 128)
                .output_interface(index)
                .build(),
        };
        self.route_message(route).await
    }

    /// Adds a route, or replaces the one with the same prefix.
    pub async fn route_message(&self, route: RouteMessage) -> io::Result<()> {
        let add = self.handle.route().add(route);
        add.replace().execute().await.map_err(fault)
    }

    /// Routes a prefix to a link, where its addresses are resolved by ARP.
    pub async fn route_prefix_to_link(&self, prefix: Ipv4Prefix, index: u32) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(prefix.address(), prefix.length())
            .output_interface(index)
            .scope(RouteScope::Link);
        self.route_message(route.build()).await
    }

    pub async fn route_default(&self, gateway: Ipv4Addr) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(Ipv4Addr::UNSPECIFIED, 0)
            .gateway(gateway);
        self.route_message(route.build()).await
    }

    /// Adds or replaces an IPv6 address, without duplicate address detection.
    pub async fn address_v6(&self, index: u32, address: Ipv6Addr, length: u8) -> io::Result<()> {
        let mut add = self
            .handle
            .address()
            .add(index, IpAddr::V6(address), length);
        add.message_mut().header.flags |= AddressHeaderFlags::Nodad;
        add.replace().execute().await.map_err(fault)
    }

    /// Adds a permanent neighbour entry.
    pub async fn neighbour(&self, index: u32, address: IpAddr, mac: [u8; 6]) -> io::Result<()> {
        let add = self
            .handle
            .neighbours()
            .add(index, address)
            .link_local_address(&mac);
        add.replace().execute().await.map_err(fault)
    }

    /// Adds an entry beside those that have the same address, which `rtnetlink` has no call for.
    pub async fn append_neighbour(&self, entry: NeighbourMessage) -> io::Result<()> {
        let mut request = NetlinkMessage::from(RouteNetlinkMessage::NewNeighbour(entry));
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | NLM_F_APPEND;
        let mut answers = self.handle.clone().request(request).map_err(fault)?;
        while let Some(answer) = futures::StreamExt::next(&mut answers).await {
            if let NetlinkPayload::Error(error) = answer.payload
                && error.code.is_some()
            {
                return Err(error.to_io());
            }
        }
        Ok(())
    }

    /// For operations that have no method here.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// Writes a network setting of the namespace of the calling thread. Unchanged
/// values are not written again.
pub fn set_sysctl(name: &str, value: &str) -> io::Result<()> {
    let path = format!("/proc/sys/net/{name}");
    if get_sysctl(name)? == value {
        return Ok(());
    }
    std::fs::write(&path, value)
        .map_err(|error| io::Error::other(format!("write {value} to {path}: {error}")))
}

/// Reads a network setting of the namespace of the calling thread.
pub fn get_sysctl(name: &str) -> io::Result<String> {
    let path = format!("/proc/sys/net/{name}");
    let text = std::fs::read_to_string(&path)
        .map_err(|error| io::Error::other(format!("read {path}: {error}")))?;
    Ok(text.trim().to_owned())
}
