//! Creates and removes guests' ports: one network namespace per network on this host, with one
//! routed tap per guest.
//!
//! ```text
//!  guest ── tap t… ─┐ network namespace nb<node>-<number>
//!  guest ── tap t… ─┤ lo: gateway, 169.254.169.254; proxy ARP; routes per guest
//!                   └ up0 ══ veth ══ nl-<number> │ host namespace ── the world
//! ```
//!
//! There is no bridge and no MAC learning. A guest's frames end at its tap, so tenants share no
//! broadcast domain and networks may use the same addresses. All names derive from ids and numbers,
//! so every step can be repeated after a crash. The namespace is removed with its last tap, unless
//! this host is one of its edges.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use nube_types::net::IpPrefix;
use nube_types::{InstanceId, NodeId};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::sync::{Mutex, MutexGuard};

use super::edge::is_held;
use super::firewall::{Closed, HostPolicy};
use super::tenant::{
    ensure_host, ensure_host_rules, ensure_inside, ensure_ports, has_taps, host_table,
    namespace_name, namespace_prefix, own_addresses, remove_overlay, remove_tap, tap_name,
    uplink_address, uplink_name,
};
use super::veth::Unplugged;
use super::wireguard::Wireguard;
use crate::error::DriverError;
use crate::guest::PortSpec;
use crate::host::link::Links;
use crate::host::namespace::Namespace;
use crate::host::{namespace, tap};
use crate::network::guests::Guests;
use crate::network::meter::Meter;

/// Networks of one node.
#[derive(Debug)]
pub struct Networks {
    node: NodeId,
    host: Namespace,
    wireguard: Wireguard,
    /// Ranges that guests may not reach, besides the host's own subnets.
    closed: Vec<IpPrefix>,
    /// Read a last time before a port is removed.
    meter: Meter,
    /// The host's inbound policy, once known. Also the one lock for all changes to devices and
    /// rules: they are short, and uplink addresses are allocated from the kernel's state.
    host_policy: Mutex<Option<HostPolicy>>,
    /// Containers that wait for the lock to get a port.
    pub(super) unplugged: std::sync::Mutex<Vec<Unplugged>>,
}

impl Networks {
    /// Networks of a node whose host is a named namespace, or the agent's own.
    pub fn new(
        node: NodeId,
        host_namespace: Option<&str>,
        closed: Vec<IpPrefix>,
        meter: Meter,
    ) -> Self {
        let host = Namespace::named_or_own(host_namespace);
        Self {
            node,
            wireguard: Wireguard::new(node, host.clone()),
            host,
            closed,
            meter,
            host_policy: Mutex::default(),
            unplugged: std::sync::Mutex::default(),
        }
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    pub fn host(&self) -> &Namespace {
        &self.host
    }

    pub fn wireguard(&self) -> &Wireguard {
        &self.wireguard
    }

    /// Takes the lock for changing networks; see [`Networks::host_rules`].
    pub async fn turn(&self) -> MutexGuard<'_, Option<HostPolicy>> {
        self.host_policy.lock().await
    }

    /// Installs the host's rules. Without a `policy`, existing rules are kept.
    pub async fn host_rules(&self, policy: Option<HostPolicy>) -> io::Result<u64> {
        let closed = self.closed.clone();
        let table = host_table(self.node);
        self.host
            .run_async(move || ensure_host_rules(closed, table, policy))
            .await
    }

    /// The ranges that guests may not reach, as the host's addresses are now.
    pub async fn closed(&self, except: BTreeSet<Ipv4Addr>) -> io::Result<Closed> {
        let mut addresses = self.host.run_async(own_addresses).await?;
        let ranges = addresses
            .iter()
            .map(|(address, length)| IpPrefix::around(*address, *length))
            .collect();
        let outer = Namespace::outer();
        if outer != Namespace::named_or_own(None) {
            // This host is emulated, so close the outer host's addresses too.
            addresses.extend(outer.run_async(own_addresses).await?);
        }
        let always = addresses
            .iter()
            .map(|(address, _)| (*address).into())
            .chain(self.closed.clone())
            .collect();
        Ok(Closed {
            ranges,
            always,
            except,
        })
    }

    /// The host's address on its link into a network, if the network is here.
    pub async fn uplink(&self, number: u32) -> io::Result<Option<Ipv4Addr>> {
        self.host.run_async(move || uplink_address(number)).await
    }

    pub fn namespace(&self, network_number: u32) -> Namespace {
        Namespace::named(namespace_name(self.node, network_number))
    }

    /// Makes or repairs the ports of these guests, all of one network.
    pub async fn ensure(&self, ports: &[(InstanceId, PortSpec)]) -> Result<(), DriverError> {
        let Some((_, first)) = ports.first() else {
            return Ok(());
        };
        let policy = self.turn().await;
        self.make_home(first, &policy).await?;
        let ports = ports.to_vec();
        self.namespace(first.network_number)
            .run_async(move || ensure_ports(ports))
            .await
            .map_err(|error| DriverError::host("create port", error))
    }

    /// Whether the port's namespace exists. It may be incomplete until its first port.
    pub fn is_here(&self, port: &PortSpec) -> bool {
        self.namespace(port.network_number).exists()
    }

    /// Makes or repairs the network that a port will be in.
    pub async fn ensure_home(&self, port: &PortSpec) -> Result<(), DriverError> {
        let policy = self.turn().await;
        self.make_home(port, &policy).await
    }

    /// [`Networks::ensure_home`] for a caller that holds the lock, which guards `policy`.
    pub(super) async fn make_home(
        &self,
        port: &PortSpec,
        policy: &Option<HostPolicy>,
    ) -> Result<(), DriverError> {
        self.host_rules(policy.clone())
            .await
            .map_err(|error| DriverError::host("guard host", error))?;
        self.ensure_network(port.network_number, Some(port.gateway))
            .await
            .map_err(|error| DriverError::host("create network", error))
    }

    /// Namespace, the link to the host, gateway and routes.
    pub(super) async fn ensure_network(
        &self,
        number: u32,
        gateway: Option<Ipv4Addr>,
    ) -> io::Result<()> {
        let namespace = self.namespace(number);
        namespace.create()?;
        let inside = namespace.open()?;
        let host_end = self
            .host
            .run_async(move || ensure_host(number, inside))
            .await?;
        namespace
            .run_async(move || ensure_inside(gateway, host_end))
            .await
    }

    /// Removes a guest's port, and its network if that was the last. Stopped containers have no
    /// port, but are in `guests`. Idempotent.
    pub async fn remove(
        &self,
        instance: InstanceId,
        port: &PortSpec,
        guests: &Guests,
    ) -> Result<(), DriverError> {
        self.remove_from(instance, port.network_number, guests)
            .await
    }

    async fn remove_from(
        &self,
        instance: InstanceId,
        number: u32,
        guests: &Guests,
    ) -> Result<(), DriverError> {
        let _turn = self.turn().await;
        let namespace = self.namespace(number);
        if namespace.exists() {
            self.meter.read_last(&namespace, number, instance).await;
            let tap = tap_name(instance);
            let is_needed = namespace
                .run_async(move || async move { Ok(remove_tap(tap).await? || is_held()?) })
                .await
                .map_err(|error| DriverError::host("remove port", error))?;
            if is_needed || guests.are_in(number, instance) {
                return Ok(());
            }
        }
        self.remove_network(number)
            .await
            .map_err(|error| DriverError::host("remove network", error))
    }

    /// Removes a guest's port when its network is unknown.
    pub async fn remove_anywhere(
        &self,
        instance: InstanceId,
        guests: &Guests,
    ) -> Result<(), DriverError> {
        let fault = |error| DriverError::host("remove port", error);
        for number in self.numbers().map_err(fault)? {
            self.remove_from(instance, number, guests).await?;
        }
        Ok(())
    }

    /// The networks that have a namespace here.
    pub(super) fn numbers(&self) -> io::Result<BTreeSet<u32>> {
        let prefix = namespace_prefix(self.node);
        Ok(namespace::list(&prefix)?
            .iter()
            .filter_map(|name| name[prefix.len()..].parse().ok())
            .collect())
    }

    pub(super) async fn remove_network(&self, number: u32) -> io::Result<()> {
        self.remove_segments(number).await?;
        // The kernel would delete the veth with the namespace, but asynchronously. A network that
        // is recreated at once must not find the old one.
        self.host
            .run_async(move || async move { Links::open()?.delete(&uplink_name(number)).await })
            .await?;
        let namespace = self.namespace(number);
        if namespace.exists() {
            namespace.run_async(remove_overlay).await?;
        }
        namespace.delete()
    }

    /// Opens the guest's end of its tap, for one QEMU process.
    pub async fn open_tap(
        &self,
        instance: InstanceId,
        port: &PortSpec,
        queues: u32,
    ) -> io::Result<Vec<OwnedFd>> {
        let namespace = self.namespace(port.network_number);
        let open = move || tap::open_queues(&tap_name(instance), queues);
        match namespace.run(open).await {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            opened => return opened,
        }
        // Whether a tap can have several queues is fixed when it is made. This one does not fit, so
        // it is replaced.
        let _turn = self.turn().await;
        let port = port.clone();
        let replace = move || async move {
            super::tenant::unplug(&Links::open()?, &tap_name(instance)).await?;
            let opened = open()?;
            ensure_ports(vec![(instance, port)]).await?;
            Ok(opened)
        };
        namespace.run_async(replace).await
    }

    /// A TCP socket in the network's namespace, which connects from the gateway address.
    pub async fn socket(&self, port: &PortSpec) -> io::Result<OwnedFd> {
        let make = || {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let kind = SocketType::STREAM;
            Ok(rustix::net::socket_with(
                AddressFamily::INET,
                kind,
                flags,
                None,
            )?)
        };
        self.namespace(port.network_number).run(make).await
    }

    /// Removes namespaces of this node that are not `wanted` and have no tap, as left by a crash
    /// during removal. Returns descriptions of those that still have taps.
    pub async fn sweep(&self, wanted: &BTreeSet<u32>) -> io::Result<Vec<String>> {
        let mut unexplained = Vec::new();
        let prefix = namespace_prefix(self.node);
        for name in namespace::list(&prefix)? {
            let number = name[prefix.len()..].parse::<u32>();
            if number.as_ref().is_ok_and(|number| wanted.contains(number)) {
                continue;
            }
            let namespace = Namespace::named(name.clone());
            let is_wireguard = namespace == *self.wireguard.namespace();
            // Segments are removed with their network, and before it.
            let has_segments = name.ends_with(super::segment::NAMESPACE_SUFFIX);
            if is_wireguard
                || has_segments
                || (namespace.exists() && namespace.run(is_held).await?)
            {
                continue;
            }
            let taps_left = namespace.exists()
                && namespace
                    .run_async(|| async { has_taps(&Links::open()?).await })
                    .await?;
            match number {
                Ok(number) if !taps_left => self.remove_network(number).await?,
                _ => unexplained.push(format!("network namespace {name}")),
            }
        }
        Ok(unexplained)
    }
}

#[cfg(test)]
mod traffic;
