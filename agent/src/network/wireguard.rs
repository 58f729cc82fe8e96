//! The encrypted tunnel to other hosts: a WireGuard device in a dedicated network namespace. All
//! overlay traffic passes through it, so none leaves this host in clear text, and none is accepted
//! without the key of a known host.
//!
//! ```text
//!  network ─ vx0 ┐ namespace nb<node>-hosts          │ the host's namespace
//!  network ─ vx0 ┤ UDP 4789, the overlay address     │
//!                └ nw<node> (WireGuard) ─────────────┼─ UDP 61789 ═ other hosts
//! ```
//!
//! Without the kernel module, the agent starts `wireguard-go` and does not supervise it, because
//! the process and its device end together. A restarted agent finds the device by name. Deleting
//! the device or its namespace ends the process. If the process dies, the device disappears and the
//! agent creates it again.

pub mod key;
mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use nube_types::NodeId;
use nube_types::net::Ipv4Prefix;
use rtnetlink::LinkWireguard;

use self::key::{PrivateKey, PublicKeys};
use self::peers::DeviceState;
use super::firewall;
use super::tenant::{namespace_prefix, short};
use crate::host::clock::unix_now_s;
use crate::host::link::{Links, fault, set_sysctl};
use crate::host::namespace::Namespace;
use crate::host::{nft, tool};

/// Not WireGuard's usual port, which the operator may already use, and outside Linux's ephemeral
/// range.
pub const PORT: u16 = 61_789;
/// Suffix of the namespace's name.
const HOSTS: &str = "hosts";
const WG: &str = "/usr/bin/wg";
const WIREGUARD_GO: &str = "/usr/bin/wireguard-go";
/// Peers per `wg` call, to stay below the argument size limit.
const PEERS_AT_ONCE: usize = 1_000;
/// How much later one of two hosts adds the other. It must exceed a round trip in a local network.
const HANDSHAKE_STAGGER: Duration = Duration::from_millis(20);
const EVERYWHERE: Ipv4Prefix = Ipv4Prefix::fixed([0, 0, 0, 0], 0);

#[derive(Debug, Clone)]
pub struct Wireguard {
    host: Namespace,
    inside: Namespace,
    device: String,
}

/// Unique per node, because all `wireguard-go` control sockets share one directory across
/// namespaces.
pub fn device_name(node: NodeId) -> String {
    format!("nw{}", short(node))
}

impl Wireguard {
    /// `host` is the namespace that encrypted packets leave from.
    pub fn new(node: NodeId, host: Namespace) -> Self {
        Self {
            host,
            inside: Namespace::named(format!("{}{HOSTS}", namespace_prefix(node))),
            device: device_name(node),
        }
    }

    /// Where packets of networks are sent and received.
    pub fn namespace(&self) -> &Namespace {
        &self.inside
    }

    pub async fn is_up(&self) -> io::Result<bool> {
        if !self.inside.exists() {
            return Ok(false);
        }
        let device = self.device.clone();
        let look = move || async move { Ok(Links::open()?.index(&device).await?.is_some()) };
        self.inside.run_async(look).await
    }

    /// Configures the device with this address and key, and exactly these peers. Returns the number
    /// of changes.
    pub async fn connect(
        &self,
        own: Ipv4Addr,
        key: PrivateKey,
        hosts: BTreeMap<Ipv4Addr, PublicKeys>,
    ) -> io::Result<u64> {
        self.inside.create()?;
        let addresses = hosts.keys().copied().collect();
        let guard = move || {
            // Never forward for other hosts.
            set_sysctl("ipv4/ip_forward", "0")?;
            let rules = firewall::overlay_rules(&addresses);
            nft::replace(&nft::Standing::read()?, &[rules])
        };
        let mut changes = self.inside.run(guard).await?;
        changes += u64::from(self.ensure_device(own).await?);
        let device = self.device.clone();
        let configure = move || configure(&device, &key, &hosts);
        changes += self.inside.run(configure).await?;
        Ok(changes)
    }

    /// Returns the hosts with which no session exists.
    pub async fn silent_peers(&self) -> io::Result<BTreeSet<Ipv4Addr>> {
        if !self.inside.exists() {
            return Ok(BTreeSet::new());
        }
        let device = self.device.clone();
        let read = move || DeviceState::parse(&tool::run(WG, &["show", &device, "dump"], "")?);
        Ok(self.inside.run(read).await?.silent_hosts(unix_now_s()))
    }

    /// Makes the device carry guests' packets of this size.
    pub async fn fit(&self, guest_mtu: u16) -> io::Result<()> {
        const VXLAN_BYTES: u32 = 50;
        let device = self.device.clone();
        self.inside
            .run_async(move || async move {
                let links = Links::open()?;
                links
                    .set_mtu(
                        links.require(&device).await?,
                        u32::from(guest_mtu) + VXLAN_BYTES,
                    )
                    .await
            })
            .await
    }

    /// Creates and starts the device unless a complete one exists. Returns whether it did.
    async fn ensure_device(&self, own: Ipv4Addr) -> io::Result<bool> {
        let device = self.device.clone();
        let look = move || async move { is_complete(&device, own).await };
        if self.inside.run_async(look).await? {
            return Ok(false);
        }
        let device = self.device.clone();
        let inside = self.inside.open()?;
        let make = move || async move { make(&device, inside.as_fd()).await };
        self.host.run_async(make).await?;
        let device = self.device.clone();
        let switch_on = move || async move { switch_on(&device, own).await };
        self.inside.run_async(switch_on).await?;
        Ok(true)
    }

    /// Removes the device with its namespace, which also ends `wireguard-go`. Idempotent.
    pub fn remove(&self) -> io::Result<()> {
        self.inside.delete()
    }
}

/// Whether the device exists with the address `own`. Runs in the inner namespace. Deletes an
/// incomplete device: it was left by an agent that died, or has an address that is no longer used.
async fn is_complete(device: &str, own: Ipv4Addr) -> io::Result<bool> {
    let links = Links::open()?;
    let Some(index) = links.index(device).await? else {
        return Ok(false);
    };
    let addresses = links.addresses().await?;
    if addresses.contains(&(index, own, 32)) {
        return Ok(true);
    }
    links.delete(device).await?;
    Ok(false)
}

/// In the host's namespace, where the socket for encrypted packets stays. The device itself is
/// created in `inside`, or moved there.
async fn make(device: &str, inside: BorrowedFd<'_>) -> io::Result<()> {
    let links = Links::open()?;
    // An agent may have died before it could move it.
    links.delete(device).await?;
    let link = LinkWireguard::new(device);
    let link = link.setns_by_fd(inside.as_raw_fd()).build();
    match links
        .handle()
        .link()
        .add(link)
        .execute()
        .await
        .map_err(fault)
    {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {}
        result => return result,
    }
    // The kernel has no WireGuard module, so `wireguard-go` provides the device.
    // It daemonizes once the device exists.
    tool::run(WIREGUARD_GO, &[device], "")?;
    // A reply shows that it has finished setting up in this namespace.
    tool::run(WG, &["show", device, "dump"], "")?;
    let index = links.require(device).await?;
    links.move_to(index, inside).await
}

/// Runs in the inner namespace. The address is added last, and marks the device as complete.
async fn switch_on(device: &str, own: Ipv4Addr) -> io::Result<()> {
    let links = Links::open()?;
    let index = links.require(device).await?;
    links.up(index).await?;
    links.route_prefix_to_link(EVERYWHERE, index).await?;
    links.address(index, own, 32).await
}

/// Sets the device's key, port and peers where they differ, and returns the number of changes. Runs
/// in the inner namespace.
fn configure(
    device: &str,
    key: &PrivateKey,
    hosts: &BTreeMap<Ipv4Addr, PublicKeys>,
) -> io::Result<u64> {
    let read = || DeviceState::parse(&tool::run(WG, &["show", device, "dump"], "")?);
    let set = |arguments: &[String], input: &str| {
        let command = ["set", device].map(str::to_owned);
        tool::run(WG, &[&command[..], arguments].concat(), input)
    };
    let set_peers = |peer_changes: Vec<Vec<String>>| {
        for batch in peer_changes.chunks(PEERS_AT_ONCE) {
            set(&batch.concat(), "")?;
        }
        io::Result::Ok(peer_changes.len() as u64)
    };
    let installed = read()?;
    let device_arguments = installed.own(key);
    if !device_arguments.is_empty() {
        set(&device_arguments, &key.text())?;
    }
    let mut changes = u64::from(!device_arguments.is_empty());
    let first_hosts = installed.hosts_to_set_first(&key.public(), hosts);
    changes += set_peers(installed.others(&first_hosts, unix_now_s()))?;
    if first_hosts.len() < hosts.len() {
        std::thread::sleep(HANDSHAKE_STAGGER);
        changes += set_peers(read()?.others(hosts, unix_now_s()))?;
    }
    Ok(changes)
}
