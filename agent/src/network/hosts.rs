//! Tracks the other hosts of the overlay and keeps WireGuard connected to them. Driven by the
//! network task.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use nube_os::problem::Effect;
use nube_proto::agent::v1::OverlayHost;
use tokio::sync::watch;

use super::kernel::Changes;
use super::keys::OwnKeys;
use super::spec;
use crate::failure::{self, Work};
use crate::network::port::Networks;
use crate::network::wireguard::key::{PublicKey, PublicKeys};

/// Looking up a controller's name must not hold up the network task for long.
const LOOKUP_MAX: Duration = Duration::from_secs(3);

const KEY_CHANGE: Work = Work {
    check: "overlay key",
    effect: Effect::Degraded,
    advice: "check the agent's data directory; the old key stays in use",
};

/// Returns the address from which this host reaches a controller.
pub async fn detect_address(controllers: &[String]) -> Option<Ipv4Addr> {
    for controller in controllers {
        // Connecting a datagram socket chooses a route and sends nothing.
        let Ok(socket) = tokio::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await else {
            continue;
        };
        if let Ok(Ok(())) = tokio::time::timeout(LOOKUP_MAX, socket.connect(controller)).await
            && let Ok(IpAddr::V4(address)) = socket.local_addr().map(|own| own.ip())
            && !address.is_loopback()
        {
            return Some(address);
        }
    }
    None
}

#[derive(Debug)]
pub struct Hosts {
    own: Option<Ipv4Addr>,
    keys: OwnKeys,
    handshake: watch::Sender<Option<PublicKeys>>,
    /// The hosts in the leader's latest list, including this one.
    known: BTreeMap<Ipv4Addr, PublicKeys>,
    guest_mtu: Option<u16>,
    /// The key and peers that WireGuard was last configured with.
    connected: Option<(PublicKey, BTreeMap<Ipv4Addr, PublicKeys>)>,
}

impl Hosts {
    /// `own` is this host's overlay address. Its public keys are published to `handshake`, from
    /// where they go to the controllers.
    pub fn new(
        own: Option<Ipv4Addr>,
        keys: OwnKeys,
        handshake: watch::Sender<Option<PublicKeys>>,
    ) -> Self {
        let hosts = Self {
            own,
            keys,
            handshake,
            known: BTreeMap::new(),
            guest_mtu: None,
            connected: None,
        };
        hosts.handshake();
        hosts
    }

    pub fn own(&self) -> Option<Ipv4Addr> {
        self.own
    }

    pub fn set_own(&mut self, address: Ipv4Addr) {
        self.own = Some(address);
    }

    /// Stores the leader's list. Invalid entries are skipped, so those hosts are not peers.
    pub fn learn(&mut self, hosts: &[OverlayHost]) {
        self.known.clear();
        for wire in hosts {
            match spec::host(wire) {
                Ok((address, keys)) => drop(self.known.insert(address, keys)),
                Err(reason) => {
                    tracing::error!(reason, "ignored an invalid host in the leader's list")
                }
            }
        }
    }

    pub fn set_guest_mtu(&mut self, mtu: Option<u16>) {
        if mtu.is_some() && std::mem::replace(&mut self.guest_mtu, mtu) != mtu {
            self.check_again();
        }
    }

    /// Updates WireGuard, then publishes this host's keys. In that order, because peers may expect
    /// a key as soon as they receive it.
    pub async fn connect(&mut self, networks: &Networks) -> io::Result<Changes> {
        let changes = self.update_wireguard(networks).await?;
        self.handshake();
        Ok(changes)
    }

    /// Gives WireGuard the current key and peers, unless it already has them.
    async fn update_wireguard(&mut self, networks: &Networks) -> io::Result<Changes> {
        let Some(own) = self.own else {
            return Ok(Changes::new());
        };
        let key = self.keys.current().clone();
        let mut others = self.known.clone();
        // After a change of the address, the leader's list still has this host under the old one.
        others.retain(|address, keys| *address != own && keys.current != key.public());
        let wanted = Some((key.public(), others.clone()));
        if self.connected == wanted {
            return Ok(Changes::new());
        }
        let changes = networks.connect(own, key, others, self.guest_mtu).await?;
        self.connected = wanted;
        Ok(changes)
    }

    /// Makes the next [`Hosts::connect`] inspect the device: it may have been changed externally,
    /// and peers may have rotated their keys.
    pub fn check_again(&mut self) {
        self.connected = None;
    }

    /// Whether the WireGuard device is gone, as happens when `wireguard-go` dies.
    pub async fn are_cut_off(&self, networks: &Networks) -> bool {
        let others = self.connected.as_ref().map(|(_, others)| others);
        others.is_some_and(|others| !others.is_empty())
            && matches!(networks.wireguard().is_up().await, Ok(false))
    }

    /// Whether a peer may switch to its next key at any time. The leader usually reports the switch
    /// at once; without a leader, the peer's packets are dropped until the next check.
    pub fn change_keys(&self) -> bool {
        let mut others = self
            .known
            .iter()
            .filter(|(host, _)| Some(**host) != self.own);
        others.any(|(_, keys)| keys.next.is_some())
    }

    /// Rotates this host's key if that is due. The next [`Hosts::connect`] applies it.
    pub fn renew_key(&mut self, now_s: u64) {
        let listed_keys = self.own.and_then(|own| self.known.get(&own));
        failure::track(KEY_CHANGE, &self.keys.renew(now_s, listed_keys));
    }

    /// Publishes this host's public keys, if they have changed.
    fn handshake(&self) {
        let keys = Some(self.keys.public());
        let replace = |current: &mut Option<PublicKeys>| std::mem::replace(current, keys) != keys;
        self.handshake.send_if_modified(replace);
    }
}
