//! Sends IPv6 router advertisements on each tap. They name this host as the router and refer the
//! guest to DHCPv6. They carry no prefix, because only the gateway is on the link.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use nube_types::net::GATEWAY_V6;
use tokio::net::UdpSocket;

use super::taps::Tap;
use super::{Context, socket};
use crate::network::tenant::GATEWAY_MAC;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
const SOLICITATION: u8 = 133;
const ADVERTISEMENT: u8 = 134;
const HOP_LIMIT: u8 = 64;
/// Addresses and all else by DHCP.
const MANAGED_AND_OTHER: u8 = 0xc0;
/// The maximum that RFC 4861 allows, so that the route survives an agent outage.
const LIFETIME_SECONDS: u16 = 9_000;
/// Interval of unsolicited advertisements.
const EVERY: Duration = Duration::from_secs(600);
/// Delay before a solicited advertisement, which also limits their rate.
const PAUSE: Duration = Duration::from_millis(200);
/// The shortest solicitation, which has no options.
const SOLICITATION_BYTES_MIN: usize = 8;

/// Body of the message; the kernel fills in the checksum.
pub fn advertisement(mtu: u16) -> Vec<u8> {
    let mut bytes = vec![ADVERTISEMENT, 0, 0, 0, HOP_LIMIT, MANAGED_AND_OTHER];
    bytes.extend(LIFETIME_SECONDS.to_be_bytes());
    // Reachable time and retransmission timer: unspecified.
    bytes.extend([0; 8]);
    // The option "source link-layer address" has type 1, and a length of one unit of 8 bytes.
    bytes.extend([1, 1]);
    bytes.extend(GATEWAY_MAC);
    // The option "MTU" has type 5, the same length, and two reserved bytes.
    bytes.extend([5, 1, 0, 0]);
    bytes.extend(u32::from(mtu).to_be_bytes());
    bytes
}

/// Whether the message asks for a router.
pub fn is_solicitation(message: &[u8], from: Ipv6Addr) -> bool {
    let is_on_link = from.is_unspecified() || from.is_unicast_link_local();
    message.len() >= SOLICITATION_BYTES_MIN && message[..2] == [SOLICITATION, 0] && is_on_link
}

/// Serves one tap until a socket fails.
pub(crate) async fn serve(context: Context, tap: Tap) -> io::Result<()> {
    let device = tap.name.clone();
    let index = tap.index;
    let (listener, sender) = context
        .make(move || {
            let listener = socket::icmp6_on(&device, index, ALL_ROUTERS)?;
            Ok((listener, socket::icmp6_from(&device, index, GATEWAY_V6)?))
        })
        .await?;
    let listener = UdpSocket::from_std(listener)?;
    let sender = UdpSocket::from_std(sender)?;
    let everybody = socket::on_link(ALL_NODES, 0, index);
    let mut buffer = [0; 1_500];
    let mut unsolicited = tokio::time::interval(EVERY);
    loop {
        tokio::select! {
            _ = unsolicited.tick() => {}
            read = listener.recv_from(&mut buffer) => {
                let (count, from) = read?;
                let IpAddr::V6(source) = SocketAddr::ip(&from) else { continue };
                if !is_solicitation(&buffer[..count], source) {
                    continue;
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        let current = context.now();
        let Some(local) = current.site.ports.get(&tap.instance) else {
            continue;
        };
        if local.guest.port.address_v6.is_none() {
            continue;
        }
        // A tap carries nothing while its guest is off.
        if let Err(error) = sender
            .send_to(&advertisement(local.guest.port.mtu), everybody)
            .await
        {
            tracing::debug!(instance = %tap.instance, %error, "router advertisement");
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_advertisement_has_the_bytes_of_its_standard() {
        let bytes = advertisement(1_450);
        assert_eq!(bytes.len(), 32);
        assert_eq!(bytes[..8], [134, 0, 0, 0, 64, 0xc0, 0x23, 0x28]);
        assert_eq!(bytes[16..24], [1, 1, 0xfe, 0, 0, 0, 0, 1]);
        assert_eq!(bytes[24..], [5, 1, 0, 0, 0, 0, 0x05, 0xaa]);
    }

    #[test]
    fn only_neighbours_solicit() {
        let link: Ipv6Addr = "fe80::5".parse().expect("address");
        let far: Ipv6Addr = "fd00::5".parse().expect("address");
        let question = [133, 0, 1, 2, 0, 0, 0, 0];
        assert!(is_solicitation(&question, link));
        assert!(is_solicitation(&question, Ipv6Addr::UNSPECIFIED));
        assert!(!is_solicitation(&question, far));
        assert!(!is_solicitation(&question[..7], link));
        assert!(!is_solicitation(&[134, 0, 1, 2, 0, 0, 0, 0], link));
        assert!(!is_solicitation(&[], link));
    }
}
