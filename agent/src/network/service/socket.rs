//! Socket constructors for the services. Call them inside the network's namespace. Addresses can be
//! bound before the namespace has them.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, UdpSocket};
use std::os::fd::AsRawFd;

use socket2::{Domain, Protocol, Socket, Type};

const BACKLOG: i32 = 32;
/// Reaches the guest, but not a container or router behind it.
const ONE_HOP: u32 = 1;

fn base(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, kind.cloexec().nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => {
            socket.set_freebind_v6(true)?;
            socket.set_only_v6(true)?;
        }
    }
    Ok(socket)
}

pub fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = base(address, Type::STREAM)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// A listener whose answers reach the guest and nothing behind it.
pub fn tcp_one_hop(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = base(address, Type::STREAM)?;
    match address {
        SocketAddr::V4(_) => socket.set_ttl_v4(ONE_HOP)?,
        SocketAddr::V6(_) => socket.set_unicast_hops_v6(ONE_HOP)?,
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

pub fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = base(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// A UDP socket bound to one device.
pub fn udp_on(device: &str, address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = base(address, Type::DGRAM)?;
    socket.bind_device(Some(device.as_bytes()))?;
    if address.is_ipv4() {
        socket.set_broadcast(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Sends IPv4 datagrams with the checksum 0, which means none. The kernel would leave it to the
/// device, vhost-net does not complete it, and DHCP clients that read raw frames drop those.
pub fn omit_checksums(socket: &UdpSocket) -> io::Result<()> {
    let on: libc::c_int = 1;
    let value = (&raw const on).cast();
    let bytes = size_of_val(&on) as libc::socklen_t;
    // SAFETY: reads one integer on this stack.
    match unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_NO_CHECK,
            value,
            bytes,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Like [`udp_on`], for IPv6, and joins a multicast group.
pub fn udp_on_group(device: &str, index: u32, port: u16, group: Ipv6Addr) -> io::Result<UdpSocket> {
    let any = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port);
    let socket = base(any, Type::DGRAM)?;
    socket.bind_device(Some(device.as_bytes()))?;
    socket.join_multicast_v6(&group, index)?;
    socket.bind(&any.into())?;
    Ok(socket.into())
}

/// A raw ICMPv6 socket that receives a multicast group on one device. It is wrapped as a
/// `UdpSocket`, which it behaves like.
pub fn icmp6_on(device: &str, index: u32, group: Ipv6Addr) -> io::Result<UdpSocket> {
    let socket = icmp6(device)?;
    socket.join_multicast_v6(&group, index)?;
    Ok(socket.into())
}

/// A raw ICMPv6 socket that sends from a link-local address. The kernel fills in the checksum.
pub fn icmp6_from(device: &str, index: u32, own: Ipv6Addr) -> io::Result<UdpSocket> {
    let socket = icmp6(device)?;
    // Neighbour discovery requires a hop limit of 255.
    socket.set_unicast_hops_v6(255)?;
    socket.set_multicast_hops_v6(255)?;
    socket.set_multicast_if_v6(index)?;
    socket.bind(&on_link(own, 0, index).into())?;
    Ok(socket.into())
}

fn icmp6(device: &str) -> io::Result<Socket> {
    let kind = Type::RAW.cloexec().nonblocking();
    let socket = Socket::new(Domain::IPV6, kind, Some(Protocol::ICMPV6))?;
    socket.bind_device(Some(device.as_bytes()))?;
    socket.set_freebind_v6(true)?;
    Ok(socket)
}

/// Bind to this to receive broadcasts.
pub const ANY_V4: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

/// A link-local address on a device.
pub fn on_link(address: Ipv6Addr, port: u16, index: u32) -> SocketAddr {
    SocketAddr::V6(SocketAddrV6::new(address, port, 0, index))
}
