//! DHCPv4 server, one per tap. It always offers the port's address, so it stores no leases and is
//! unaffected by agent restarts.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dhcproto::v4::{DhcpOption, HType, Message, MessageType, Opcode, OptionCode};
use dhcproto::{Decodable, Decoder, Encodable};
use nube_types::net::{METADATA, RESOLVER};
use tokio::net::UdpSocket;

use super::taps::Tap;
use super::{Context, socket, subnet_of};
use crate::guest::{GuestSpec, PortSpec, domain_of};
use crate::network::guests::Asked;

const SERVER: u16 = 67;
const CLIENT: u16 = 68;
/// Long enough for a guest to keep its address through a long agent outage.
const LEASE_SECONDS: u32 = 86_400;
/// An Ethernet frame of a guest.
const DATAGRAM_BYTES_MAX: usize = 1_500;
/// The offset of `hlen` in a message, and its value for Ethernet.
const HARDWARE_LENGTH_AT: usize = 2;
const MAC_BYTES: u8 = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub bytes: Vec<u8>,
    /// The guest's address if it already has it, otherwise broadcast.
    pub to: Ipv4Addr,
}

/// The reply to one datagram from `guest`; `None` to ignore it.
pub fn reply(datagram: &[u8], guest: &GuestSpec, network_name: &str) -> Option<Reply> {
    // Check the hardware address length first, because `chaddr()` trusts it.
    if datagram.get(HARDWARE_LENGTH_AT) != Some(&MAC_BYTES) {
        return None;
    }
    let request = Message::decode(&mut Decoder::new(datagram)).ok()?;
    let port = &guest.port;
    let is_ethernet = request.htype() == HType::Eth;
    let is_from_port = is_ethernet && request.chaddr() == port.mac.as_slice();
    let is_unrelayed = request.giaddr().is_unspecified();
    if request.opcode() != Opcode::BootRequest || !is_from_port || !is_unrelayed {
        return None;
    }
    let kind = request.opts().msg_type()?;
    // Ignore replies to another server's offer. There should be none: the anti-spoofing rules drop
    // DHCP server traffic from guests.
    let server = option(&request, OptionCode::ServerIdentifier);
    if server.is_some_and(|server| server != port.gateway) {
        return None;
    }
    let client_address = request.ciaddr();
    match kind {
        MessageType::Discover => Some(respond(&request, MessageType::Offer, guest, network_name)),
        MessageType::Request => {
            let wanted = option(&request, OptionCode::RequestedIpAddress)
                .or((!client_address.is_unspecified()).then_some(client_address))?;
            if wanted != port.address {
                return Some(refused(&request, port));
            }
            Some(respond(&request, MessageType::Ack, guest, network_name))
        }
        MessageType::Inform if client_address == port.address => {
            Some(respond(&request, MessageType::Ack, guest, network_name))
        }
        _ => None,
    }
}

/// Returns the address in a server identifier or a requested address option.
fn option(request: &Message, code: OptionCode) -> Option<Ipv4Addr> {
    match request.opts().get(code)? {
        DhcpOption::ServerIdentifier(address) | DhcpOption::RequestedIpAddress(address) => {
            Some(*address)
        }
        _ => None,
    }
}

/// Returns a reply of this kind with only the fields that all replies have.
fn answer_to(request: &Message, kind: MessageType, port: &PortSpec) -> Message {
    let none = Ipv4Addr::UNSPECIFIED;
    let mut answer = Message::new_with_id(request.xid(), none, none, none, none, request.chaddr());
    answer.set_opcode(Opcode::BootReply);
    answer.set_flags(request.flags());
    let options = answer.opts_mut();
    options.insert(DhcpOption::MessageType(kind));
    options.insert(DhcpOption::ServerIdentifier(port.gateway));
    answer
}

/// Returns an offer or acknowledgement with the port's configuration. An inform gets no lease.
fn respond(request: &Message, kind: MessageType, guest: &GuestSpec, network_name: &str) -> Reply {
    let port = &guest.port;
    let is_inform = request.opts().msg_type() == Some(MessageType::Inform);
    let mut answer = answer_to(request, kind, port);
    answer.set_ciaddr(request.ciaddr());
    if !is_inform {
        answer.set_yiaddr(port.address);
        let lease = DhcpOption::AddressLeaseTime(LEASE_SECONDS);
        answer.opts_mut().insert(lease);
    }
    let options = answer.opts_mut();
    let mask = Ipv4Addr::from_bits(!u32::MAX.checked_shr(port.prefix_length.into()).unwrap_or(0));
    let via = |address| (host_route(address), port.gateway);
    let everywhere = ipnet::Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0);
    options.insert(DhcpOption::SubnetMask(mask));
    options.insert(DhcpOption::Router(vec![port.gateway]));
    options.insert(DhcpOption::DomainNameServer(vec![RESOLVER]));
    options.insert(DhcpOption::DomainName(domain_of(network_name)));
    options.insert(DhcpOption::Hostname(guest.hostname.clone()));
    options.insert(DhcpOption::InterfaceMtu(port.mtu));
    // Clients that support this option ignore the router option, so it has the default route too.
    options.insert(DhcpOption::ClasslessStaticRoute(vec![
        via(RESOLVER),
        via(METADATA),
        (everywhere, port.gateway),
    ]));
    let to = match request.ciaddr() {
        client_address if client_address == port.address => client_address,
        _ => Ipv4Addr::BROADCAST,
    };
    encoded(&answer, to)
}

fn host_route(address: Ipv4Addr) -> ipnet::Ipv4Net {
    ipnet::Ipv4Net::new_assert(address, 32)
}

fn refused(request: &Message, port: &PortSpec) -> Reply {
    let mut answer = answer_to(request, MessageType::Nak, port);
    let why = format!("the address of this port is {}", port.address);
    answer.opts_mut().insert(DhcpOption::Message(why));
    encoded(&answer, Ipv4Addr::BROADCAST)
}

fn encoded(answer: &Message, to: Ipv4Addr) -> Reply {
    // Lengths are bounded by what a host name and a network's name may be.
    let bytes = answer.to_vec().unwrap_or_default();
    Reply { bytes, to }
}

/// Serves one tap until a socket fails.
pub(crate) async fn serve(context: Context, tap: Tap) -> io::Result<()> {
    let Some(gateway) = gateway(&context, &tap) else {
        return Ok(());
    };
    let device = tap.name.clone();
    // Replies and renewals use the gateway's address. Guests without an address broadcast.
    let (wildcard, unicast) = context
        .make(move || {
            let wildcard = SocketAddr::new(IpAddr::V4(socket::ANY_V4), SERVER);
            let gateway_address = SocketAddr::new(gateway.into(), SERVER);
            let unicast = socket::udp_on(&device, gateway_address)?;
            socket::omit_checksums(&unicast)?;
            Ok((socket::udp_on(&device, wildcard)?, unicast))
        })
        .await?;
    let wildcard = UdpSocket::from_std(wildcard)?;
    let unicast = UdpSocket::from_std(unicast)?;
    let mut first = [0; DATAGRAM_BYTES_MAX];
    let mut second = [0; DATAGRAM_BYTES_MAX];
    loop {
        let datagram = tokio::select! {
            read = wildcard.recv(&mut first) => &first[..read?],
            read = unicast.recv(&mut second) => &second[..read?],
        };
        let current = context.now();
        let Some(local) = current.site.ports.get(&tap.instance) else {
            continue;
        };
        if local.guest.port.gateway != gateway {
            // The guest is in another subnet now. Return, to be restarted with new sockets.
            return Ok(());
        }
        let name = current.site.spec.name.as_str();
        if let Some(reply) = reply(datagram, &local.guest, name) {
            Asked::note(&local.asked.dhcp_ms);
            let to = SocketAddr::new(reply.to.into(), CLIENT);
            if let Err(error) = unicast.send_to(&reply.bytes, to).await {
                tracing::debug!(instance = %tap.instance, %error, "dhcp answer");
            }
        }
    }
}

fn gateway(context: &Context, tap: &Tap) -> Option<Ipv4Addr> {
    let current = context.now();
    let local = current.site.ports.get(&tap.instance)?;
    let port = &local.guest.port;
    subnet_of(port).has(port.gateway).then_some(port.gateway)
}

#[cfg(test)]
mod test;
