//! The other hosts of the networks here: who they are, and that packets pass between them
//! and this one. The task owns it and says when to look.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use nube_proto::agent::v1::OverlayHost;
use tokio::sync::watch;

use super::kernel::Changes;
use super::keys::OwnKeys;
use super::spec;
use crate::network::port::Networks;
use crate::network::wireguard::key::{PublicKey, PublicKeys};

/// This host among the others.
#[derive(Debug)]
pub struct Hosts {
    own: Option<Ipv4Addr>,
    keys: OwnKeys,
    handshake: watch::Sender<Option<PublicKeys>>,
    /// As the newest list says, this one too.
    known: BTreeMap<Ipv4Addr, PublicKeys>,
    /// This host's key and the other hosts that the way to them was last made of.
    connected: Option<(PublicKey, BTreeMap<Ipv4Addr, PublicKeys>)>,
}

impl Hosts {
    /// A host that others reach at `own`. Controllers are greeted with what `greeting`
    /// holds.
    #[must_use]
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
            connected: None,
        };
        hosts.handshake();
        hosts
    }

    /// This host's address for the others.
    #[must_use]
    pub fn own(&self) -> Option<Ipv4Addr> {
        self.own
    }

    /// Takes a leader's list. With a host that makes no sense nothing is exchanged.
    pub fn learn(&mut self, hosts: &[OverlayHost]) {
        self.known.clear();
        for wire in hosts {
            match spec::host(wire) {
                Ok((address, keys)) => drop(self.known.insert(address, keys)),
                Err(reason) => tracing::error!(reason, "a host of the leader's makes no sense"),
            }
        }
    }

    /// Makes the way to the others, as far as it differs, and then tells the controllers of
    /// this host's keys: who hears of a key may expect it at once.
    pub async fn connect(&mut self, networks: &Networks) -> io::Result<Changes> {
        let changes = self.make(networks).await?;
        self.handshake();
        Ok(changes)
    }

    async fn make(&mut self, networks: &Networks) -> io::Result<Changes> {
        let Some(own) = self.own else {
            return Ok(Changes::new());
        };
        let key = self.keys.current().clone();
        let mut others = self.known.clone();
        others.remove(&own);
        let wanted = Some((key.public(), others.clone()));
        if self.connected == wanted {
            return Ok(Changes::new());
        }
        let changes = networks.connect(own, key, others).await?;
        self.connected = wanted;
        Ok(changes)
    }

    /// The next [`Hosts::connect`] looks at what is there: somebody may have changed it, and
    /// other hosts may have changed their keys.
    pub fn check_again(&mut self) {
        self.connected = None;
    }

    /// Whether the way to the others is gone: the process behind it may have died.
    pub async fn are_cut_off(&self, networks: &Networks) -> bool {
        let others = self.connected.as_ref().map(|(_, others)| others);
        others.is_some_and(|others| !others.is_empty())
            && matches!(networks.wireguard().is_up().await, Ok(false))
    }

    /// Whether another host may begin to use its next key at any moment. Usually the leader
    /// tells at once when it has; without a leader its packets are in vain until somebody
    /// looks.
    #[must_use]
    pub fn change_keys(&self) -> bool {
        let mut others = self
            .known
            .iter()
            .filter(|(host, _)| Some(**host) != self.own);
        others.any(|(_, keys)| keys.next.is_some())
    }

    /// Changes this host's key when it is time, for the next [`Hosts::connect`].
    pub fn renew_key(&mut self, now_s: u64) {
        let shown = self.own.and_then(|own| self.known.get(&own));
        if let Err(error) = self.keys.renew(now_s, shown) {
            // The ones before stay in use.
            tracing::error!(%error, "cannot change this host's key");
        }
    }

    fn handshake(&self) {
        let keys = Some(self.keys.public());
        let replace = |told: &mut Option<PublicKeys>| std::mem::replace(told, keys) != keys;
        self.handshake.send_if_modified(replace);
    }
}
