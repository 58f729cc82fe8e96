//! Segments on this host: the devices of guests' further interfaces, and of the tunnels to other hosts.
//!
//! ```text
//!  guest ── tap s… ─┐ namespace nb<node>-<number>-segments
//!  guest ── veth s… ┤ no addresses and no bridge: `rules` copies each frame to the others
//!                   └ x<segment> ── VXLAN ── WireGuard namespace ═ other hosts
//! ```
//!
//! A guest's devices last for one run, and stay down until they have their rules. The namespace is
//! removed with its network.

pub mod plan;
pub mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nube_types::InstanceId;
use rtnetlink::LinkVxlan;

use self::plan::Plan;
use super::apply::counted;
use super::kernel::{self, Changes};
use super::port::Networks;
use super::tenant::namespace_name;
use crate::guest::GuestSpec;
use crate::host::link::{Device, Links, fault, set_sysctl};
use crate::host::namespace::{Namespace, block_on, run_in};
use crate::host::nft::{self, Standing};
use crate::host::{pcap, tap};

/// What the names of the namespaces end with.
pub const NAMESPACE_SUFFIX: &str = "-segments";
/// What the names of guests' devices begin with.
pub const GUEST_PREFIX: &str = "s";
const TUNNEL_PREFIX: &str = "x";
/// The port of VXLAN for segments, inside WireGuard. Routed traffic has another, with other rules.
pub const PORT: u16 = 8472;
/// A frame that does not fit the tunnel is sent in IP fragments.
pub const MTU: u16 = 1500;
/// Applying a plan is repeated, because it fails if a guest's devices vanish meanwhile.
const ATTEMPTS: usize = 3;

/// Returns the name of the host's end of a further interface. It fills the kernel's limit of 15
/// bytes.
pub fn device_name(instance: InstanceId, position: usize) -> String {
    format!("{GUEST_PREFIX}{position}{}", &instance.hex()[3..])
}

fn tunnel_name(segment: u32) -> String {
    format!("{TUNNEL_PREFIX}{segment:x}")
}

impl Networks {
    fn segments_namespace(&self, network_number: u32) -> Namespace {
        Namespace::named(namespace_name(self.node(), network_number) + NAMESPACE_SUFFIX)
    }

    /// Returns the namespace for the guest's further interfaces, which it creates if necessary.
    async fn ensure_segments_namespace(&self, guest: &GuestSpec) -> io::Result<Namespace> {
        let namespace = self.segments_namespace(guest.port.network_number);
        let _turn = self.turn().await;
        namespace.create()?;
        Ok(namespace)
    }

    /// Creates a tap for each further interface of a VM. Each ends with its descriptor.
    pub async fn open_segment_taps(&self, guest: &GuestSpec) -> io::Result<Vec<OwnedFd>> {
        let names = device_names(guest);
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let open = move || async move {
            disable_ipv6()?;
            let links = Links::open()?;
            let mut taps = Vec::new();
            for name in names {
                links.delete(&name).await?;
                taps.push(tap::open_transient(&name)?);
            }
            Ok(taps)
        };
        self.ensure_segments_namespace(guest)
            .await?
            .run_async(open)
            .await
    }

    /// Creates the further interfaces of a starting container in its network namespace `inside`.
    pub async fn plug_segments(&self, guest: &GuestSpec, inside: OwnedFd) -> io::Result<()> {
        let interfaces = guest.wiring.interfaces.clone();
        if interfaces.is_empty() {
            return Ok(());
        }
        let peers = interfaces.iter().map(|interface| interface.name.clone());
        let pairs = Vec::from_iter(device_names(guest).into_iter().zip(peers));
        let container = inside.try_clone()?;
        let create = move || async move {
            disable_ipv6()?;
            let links = Links::open()?;
            for (name, peer) in pairs {
                // The kernel removes the pair of the last run only some time after its end.
                links.delete(&name).await?;
                links.add_veth(&name, &peer, container.as_fd()).await?;
            }
            Ok(())
        };
        self.ensure_segments_namespace(guest)
            .await?
            .run_async(create)
            .await?;

        let configure = async move {
            // A new namespace inherits this from the host, which is a router.
            set_sysctl("ipv4/ip_forward", "0")?;
            let links = Links::open()?;
            for interface in interfaces {
                let index = links.require(&interface.name).await?;
                links.shape(index, interface.mac, MTU).await?;
                links.up(index).await?;
            }
            Ok(())
        };
        run_in(Some(inside), move || block_on(configure)).await
    }

    /// Starts to capture the frames of a further interface.
    pub async fn capture_segment(
        &self,
        guest: &GuestSpec,
        position: usize,
    ) -> io::Result<pcap::Tap> {
        let name = device_name(guest.instance, position);
        let namespace = self.segments_namespace(guest.port.network_number);
        pcap::Tap::new(namespace.run(move || pcap::open(&name)).await?)
    }

    /// Lets only these hosts send the frames of these segments.
    pub async fn admit_segments(
        &self,
        senders: BTreeMap<Ipv4Addr, BTreeSet<u32>>,
    ) -> io::Result<Changes> {
        let namespace = self.wireguard().namespace();
        if !namespace.exists() {
            return Ok(Changes::new());
        }
        let replace = move || {
            let standing = Standing::read()?;
            match senders.is_empty() && !standing.has("inet", rules::TABLE) {
                true => Ok(0),
                false => nft::replace(&standing, &[rules::senders(&senders)]),
            }
        };
        Ok(counted("rules", namespace.run(replace).await?))
    }

    /// Brings the devices and rules of a network's segments in line with the plan.
    pub async fn apply_segments(&self, network_number: u32, plan: &Plan) -> io::Result<Changes> {
        let namespace = self.segments_namespace(network_number);
        let mut result = Ok(Changes::new());
        for _ in 0..ATTEMPTS {
            if !namespace.exists() {
                return Ok(Changes::new());
            }
            result = self.try_segments(&namespace, plan).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn try_segments(&self, namespace: &Namespace, plan: &Plan) -> io::Result<Changes> {
        let mut missing = Vec::from_iter(plan.tunnels().map(|(segment, _)| segment));
        if !missing.is_empty() {
            let present = namespace.run_async(kernel::devices).await?;
            missing.retain(|segment| !present.contains(&tunnel_name(*segment)));
        }
        let mut changes = counted("device", missing.len() as u64);
        if !missing.is_empty() {
            let inside = namespace.open()?;
            let outside = self.wireguard().namespace();
            outside.create()?;
            outside
                .run_async(move || create_tunnels(missing, inside))
                .await?;
        }
        let plan = plan.clone();
        changes.extend(counted(
            "rules",
            namespace.run_async(move || configure(plan)).await?,
        ));
        Ok(changes)
    }

    /// Removes a network's segments. The tunnels go first, because the kernel would free their
    /// identifiers only some time after the namespace's end.
    pub(super) async fn remove_segments(&self, network_number: u32) -> io::Result<()> {
        let namespace = self.segments_namespace(network_number);
        if namespace.exists() {
            let delete_tunnels = || async {
                let links = Links::open()?;
                for name in links
                    .names()
                    .await?
                    .values()
                    .filter(|name| name.starts_with(TUNNEL_PREFIX))
                {
                    links.delete(name).await?;
                }
                Ok(())
            };
            namespace.run_async(delete_tunnels).await?;
        }
        namespace.delete()
    }
}

fn device_names(guest: &GuestSpec) -> Vec<String> {
    let positions = 0..guest.wiring.interfaces.len();
    positions
        .map(|position| device_name(guest.instance, position))
        .collect()
}

/// Keeps the namespace from sending IPv6 messages of its own. Without an address, it sends no IPv4.
fn disable_ipv6() -> io::Result<()> {
    set_sysctl("ipv6/conf/default/disable_ipv6", "1")
}

/// Runs in the WireGuard namespace, where the devices' socket stays.
async fn create_tunnels(segments: Vec<u32>, inside: OwnedFd) -> io::Result<()> {
    let links = Links::open()?;
    for segment in segments {
        let device = LinkVxlan::new(&tunnel_name(segment), segment)
            .port(PORT)
            .learning(false)
            // WireGuard protects the packet already. A checksum would leave a sum on the frame that
            // nftables' `fwd` does not update, and a container would then drop its UDP datagrams.
            .udp_csum(false)
            .mtu(MTU.into())
            .setns_by_fd(inside.as_raw_fd());
        links
            .handle()
            .link()
            .add(device.build())
            .execute()
            .await
            .map_err(fault)?;
    }
    Ok(())
}

/// Runs in the segments' namespace, and returns the number of tables that have changed.
async fn configure(plan: Plan) -> io::Result<u64> {
    let links = Links::open()?;
    let devices = links.devices().await?;
    let indexes = BTreeMap::from_iter(
        devices
            .iter()
            .map(|device| (device.name.clone(), device.index)),
    );
    let tunnels = BTreeMap::from_iter(
        plan.tunnels()
            .map(|(segment, hosts)| (tunnel_name(segment), hosts)),
    );

    let mut forwards = BTreeSet::new();
    for (name, hosts) in &tunnels {
        let index = links.require(name).await?;
        forwards.extend(hosts.iter().map(|host| (index, *host)));
    }
    kernel::set_flood_targets(&links, &forwards).await?;
    let changed = nft::replace(&Standing::read()?, &[rules::hub(&plan, &indexes)])?;

    for Device {
        name, index, is_up, ..
    } in &devices
    {
        let is_wanted = tunnels.contains_key(name) || plan.has_port(name);
        match (is_wanted, is_up) {
            (true, false) => links.up(*index).await?,
            (false, _) if name.starts_with(TUNNEL_PREFIX) => links.delete(name).await?,
            // A container then sees that its interface has no carrier.
            (false, true) => links.down(*index).await?,
            (true, true) | (false, false) => {}
        }
    }
    Ok(changed)
}
