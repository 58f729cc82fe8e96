//! The way to other hosts: a WireGuard device in a network namespace that holds nothing
//! else. Packets of guest networks are sent and received there and nowhere else, so that
//! none leaves this host in clear, and none comes in but under the key of a known host.
//!
//! ```text
//!  network ─ vx0 ┐ namespace nb<node>-hosts          │ the host's namespace
//!  network ─ vx0 ┤ UDP 4789, the overlay address     │
//!                └ nw<node> (WireGuard) ─────────────┼─ UDP 61789 ═ other hosts
//! ```
//!
//! The kernel encrypts where it can, else `wireguard-go` does: a process that the agent
//! starts and does not watch. It lives exactly as long as its device. So the device is all
//! that anybody has to look for: the next agent finds it by its name and goes on with it;
//! who removes it, or its namespace, ends the process; and if the process dies, the device
//! is gone and the agent makes it anew.

pub mod key;
mod peers;

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nube_types::NodeId;
use nube_types::net::Ipv4Prefix;
use rtnetlink::LinkWireguard;

use self::key::{PrivateKey, PublicKeys};
use self::peers::Found;
use super::firewall;
use super::tenant::{namespace_prefix, short};
use crate::host::clock::unix_now_s;
use crate::host::link::{Links, fault, set_sysctl};
use crate::host::namespace::Namespace;
use crate::host::{nft, tool};

/// Where hosts send each other what is encrypted. Not WireGuard's usual port, which a
/// network of the operator's may have, and none of those that Linux gives to clients.
pub const PORT: u16 = 61_789;
/// The rest of the namespace's name.
const HOSTS: &str = "hosts";
const WG: &str = "/usr/bin/wg";
const WIREGUARD_GO: &str = "/usr/bin/wireguard-go";
/// In one call of the tool: arguments have an end.
const PEERS_AT_ONCE: usize = 1_000;
const EVERYWHERE: Ipv4Prefix = Ipv4Prefix::fixed([0, 0, 0, 0], 0);

/// One host's end.
#[derive(Debug, Clone)]
pub struct Wireguard {
    host: Namespace,
    inside: Namespace,
    device: String,
}

/// Name of a node's device. The sockets of all devices that userspace makes lie in one
/// directory of the machine, whatever namespaces they are in.
#[must_use]
pub fn device_name(node: NodeId) -> String {
    format!("nw{}", short(node))
}

impl Wireguard {
    /// That of a node whose encrypted packets leave from this namespace.
    #[must_use]
    pub fn new(node: NodeId, host: Namespace) -> Self {
        Self {
            host,
            inside: Namespace::named(format!("{}{HOSTS}", namespace_prefix(node))),
            device: device_name(node),
        }
    }

    /// Where packets of networks are sent and received.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        &self.inside
    }

    /// Whether the device is there.
    pub async fn is_up(&self) -> io::Result<bool> {
        if !self.inside.exists() {
            return Ok(false);
        }
        let device = self.device.clone();
        let look = move || async move { Ok(Links::open()?.index(&device).await?.is_some()) };
        self.inside.run_async(look).await
    }

    /// Lets this host, with this address and key, exchange packets with these hosts and no
    /// others. Returns the number of changes.
    pub async fn connect(
        &self,
        own: Ipv4Addr,
        key: PrivateKey,
        hosts: BTreeMap<Ipv4Addr, PublicKeys>,
    ) -> io::Result<u64> {
        self.inside.create()?;
        let known = hosts.keys().copied().collect();
        let guard = move || {
            // Hosts speak for themselves alone: nothing is passed on.
            set_sysctl("ipv4/ip_forward", "0")?;
            let rules = firewall::overlay_rules(&known);
            nft::replace(&nft::Standing::read()?, &[rules])
        };
        let mut changes = self.inside.run(guard).await?;
        changes += u64::from(self.ensure_device(own).await?);
        let device = self.device.clone();
        let configure = move || configure(&device, &key, &hosts);
        changes += self.inside.run(configure).await?;
        Ok(changes)
    }

    async fn ensure_device(&self, own: Ipv4Addr) -> io::Result<bool> {
        let device = self.device.clone();
        let look = move || async move { is_complete(&device, own).await };
        if self.inside.run_async(look).await? {
            return Ok(false);
        }
        let (device, inside) = (self.device.clone(), self.inside.open()?);
        let make = move || async move { make(&device, inside.as_fd()).await };
        self.host.run_async(make).await?;
        let device = self.device.clone();
        let switch_on = move || async move { switch_on(&device, own).await };
        self.inside.run_async(switch_on).await?;
        Ok(true)
    }

    /// Removes it with its namespace, and so ends the process behind it. Absent is fine.
    pub fn remove(&self) -> io::Result<()> {
        self.inside.delete()
    }
}

/// In the inner namespace. One that is not complete was left by an agent that died, or
/// belongs to an address that this host has no more.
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

/// In the host's namespace, where the socket for encrypted packets stays. The device
/// itself comes to be inside, or is moved there.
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
        made => return made,
    }
    // It returns as soon as the device is there, and goes on in the background.
    tool::run(WIREGUARD_GO, &[device], "")?;
    // Its answer tells that it needs nothing more of this namespace.
    tool::run(WG, &["show", device, "dump"], "")?;
    let index = links.require(device).await?;
    links.move_to(index, inside).await
}

/// In the inner namespace. The address comes last: what has it is complete.
async fn switch_on(device: &str, own: Ipv4Addr) -> io::Result<()> {
    let links = Links::open()?;
    let index = links.require(device).await?;
    links.up(index).await?;
    links.route_prefix_to_link(EVERYWHERE, index).await?;
    links.address(index, own, 32).await
}

/// In the inner namespace.
fn configure(
    device: &str,
    key: &PrivateKey,
    hosts: &BTreeMap<Ipv4Addr, PublicKeys>,
) -> io::Result<u64> {
    let found = Found::parse(&tool::run(WG, &["show", device, "dump"], "")?)?;
    let set = |words: &[String], input: &str| {
        let begin = ["set", device].map(str::to_owned);
        tool::run(WG, &[&begin[..], words].concat(), input)
    };
    let own = found.own(key);
    if !own.is_empty() {
        set(&own, &key.text())?;
    }
    let others = found.others(hosts, unix_now_s());
    for some in others.chunks(PEERS_AT_ONCE) {
        set(&some.concat(), "")?;
    }
    Ok(u64::from(!own.is_empty()) + others.len() as u64)
}
