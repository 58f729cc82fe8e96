//! Applies a network's plan and policy on this host: the VXLAN device, routes and rules. It
//! compares all of them with the kernel's state, and changes the differences. `update` is the short
//! way.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use futures::TryStreamExt;
use nube_types::InstanceId;
use nube_types::net::transit_mac;
use rtnetlink::LinkVxlan;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo};

use super::edge;
use super::flows::Translations;
use super::kernel::{self, Changes};
use super::plan::{Plan, plan};
use super::rules::limit::Limits;
use super::rules::{self, OVERLAY, Policy};
use super::spec::NetworkSpec;
use super::spec::outside::Ways;
use super::update::Installed;
use crate::guest::PortSpec;
use crate::host::link::{Links, fault};
use crate::host::namespace::Namespace;
use crate::host::nft::{self, Standing, Table};
use crate::network::firewall::{Closed, OVERLAY_PORT, guard_rules};
use crate::network::port::Networks;
use crate::network::tenant::tap_name;
use crate::network::wireguard::key::{PrivateKey, PublicKeys};

/// Returns the guests whose device is in the namespace.
async fn plugged_guests(
    namespace: &Namespace,
    guests: &BTreeMap<InstanceId, PortSpec>,
) -> io::Result<BTreeMap<InstanceId, PortSpec>> {
    let devices = namespace.run_async(kernel::devices).await?;
    let mut guests = guests.clone();
    guests.retain(|instance, _| devices.contains(&tap_name(*instance)));
    Ok(guests)
}

/// Applies the plan, and then the routes to the network's edges.
async fn apply_routes(
    namespace: &Namespace,
    number: u32,
    plan: Plan,
    ways: Ways,
    overlay: Option<Ipv4Addr>,
) -> io::Result<Changes> {
    let applied = namespace.run_async(move || async move { kernel::apply(&plan).await });
    let mut changes = applied.await?;
    let routed = namespace.run_async(move || edge::route(number, ways, overlay));
    changes.extend(counted("routing", routed.await?));
    Ok(changes)
}

impl Networks {
    /// Configures a network according to `spec`; without one, nothing is forwarded. A missing
    /// network is not an error: its last guest has just left.
    pub async fn apply(
        &self,
        number: u32,
        spec: Option<&NetworkSpec>,
        overlay: Option<Ipv4Addr>,
        guests: &BTreeMap<InstanceId, PortSpec>,
        closed: &Closed,
    ) -> io::Result<(Changes, Option<Installed>)> {
        let turn = self.turn().await;
        let namespace = self.namespace(number);
        let uplink = self.uplink(number).await?;
        let Some(uplink) = uplink.filter(|_| namespace.exists()) else {
            return Ok((Changes::new(), None));
        };
        // Rules may name devices that do not exist yet, so they are ready when a container starts.
        // Routes need the device, and a container's veth disappears when it exits.
        let present: BTreeSet<InstanceId> = guests.keys().copied().collect();
        let guests = plugged_guests(&namespace, guests).await?;
        let plan = plan(spec, overlay, &guests, uplink);
        // Choose the tables and the device. Without a spec there are only the closed rules.
        let mut tables = vec![rules::closed()];
        let mut device = None;
        let mut installed = None;
        let mut limits = None;
        let ways = spec
            .map(|spec| spec.outside.ways.clone())
            .unwrap_or_default();
        if let Some(spec) = spec {
            let policy = Policy {
                spec,
                overlay,
                guests: &present,
            };
            let (record, policy_table, sources) = Installed::new(&policy, uplink);
            installed = Some(record);
            tables = vec![guard_rules(closed, &ways), policy_table];
            limits = Some(Limits::for_network(&policy));
            device = sources.zip(overlay).map(|(table, own)| Overlay {
                number,
                own,
                mtu: spec.mtu,
                table,
            });
        }
        // Set up the device and the routes. An error is returned later, because a revoked rule must
        // go even if a device or route fails.
        let configured = async {
            let mut changes = Changes::new();
            if let Some(device) = device {
                let table = device.table.clone();
                changes.extend(self.ensure_overlay(device).await?);
                tables.push(table);
            }
            changes.extend(apply_routes(&namespace, number, plan, ways, overlay).await?);
            io::Result::Ok(changes)
        };
        let configured = configured.await;
        // Replacing rules is the slowest part, and only this task changes those of an existing
        // network. Release the lock so that starting guests do not wait for it.
        drop(turn);
        let replaced = namespace.run(move || {
            let standing = Standing::read()?;
            tables.extend(limits.and_then(|limits| limits.table(&standing)));
            nft::replace(&standing, &tables)
        });
        let replaced = match replaced.await {
            // Its last guest has left meanwhile.
            Err(_) if self.uplink(number).await?.is_none() => 0,
            replaced => replaced?,
        };
        if let Some(spec) = spec.filter(|_| replaced > 0) {
            let translations = Translations::for_network(spec, overlay);
            translations.forget_stale_flows(&namespace).await?;
        }
        let mut changes = configured?;
        changes.extend(counted("rules", replaced));
        Ok((changes, installed))
    }

    /// Creates the network's VXLAN device unless a matching one exists, and brings it up.
    async fn ensure_overlay(&self, device: Overlay) -> io::Result<Changes> {
        let number = device.number;
        let own = device.own;
        let namespace = self.namespace(number);
        let existed = self.has_overlay(number, own).await?;
        if !existed {
            let inside = namespace.open()?;
            let outside = self.wireguard().namespace();
            outside.create()?;
            let create = move || async move { create_vxlan(number, own, inside.as_fd()).await };
            outside.run_async(create).await?;
        }
        namespace.run_async(move || device.switch_on()).await?;
        Ok(counted("device", u64::from(!existed)))
    }

    /// Returns whether the VXLAN device has this VNI and local address. Deletes one that differs.
    async fn has_overlay(&self, number: u32, own: Ipv4Addr) -> io::Result<bool> {
        let inside = self.namespace(number);
        inside
            .run_async(move || async move {
                let links = Links::open()?;
                let is_matching = read_vxlan(&links).await? == Some((number, own));
                if !is_matching {
                    links.delete(OVERLAY).await?;
                }
                Ok(is_matching)
            })
            .await
    }

    /// Sets the WireGuard peers to exactly `hosts`. The device is not created until there is a
    /// peer.
    pub async fn connect(
        &self,
        own: Ipv4Addr,
        key: PrivateKey,
        hosts: BTreeMap<Ipv4Addr, PublicKeys>,
        guest_mtu: Option<u16>,
    ) -> io::Result<Changes> {
        let _turn = self.turn().await;
        if hosts.is_empty() && !self.wireguard().is_up().await? {
            return Ok(Changes::new());
        }
        let changes = self.wireguard().connect(own, key, hosts).await?;
        if let Some(mtu) = guest_mtu {
            self.wireguard().fit(mtu).await?;
        }
        Ok(counted("hosts", changes))
    }
}

/// Returns this number of changes of one kind, without an entry for zero.
pub(super) fn counted(kind: &'static str, changes: u64) -> Changes {
    match changes {
        0 => Changes::new(),
        changes => Changes::from([(kind, changes)]),
    }
}

/// A network's VXLAN device.
struct Overlay {
    number: u32,
    own: Ipv4Addr,
    mtu: u16,
    table: Table,
}

impl Overlay {
    /// Runs in the network's namespace. Rules come first, so that no frame passes unfiltered.
    async fn switch_on(self) -> io::Result<()> {
        let links = Links::open()?;
        let index = links.require(OVERLAY).await?;
        if is_on(&links, index, self.own, self.mtu).await? {
            return Ok(());
        }
        tracing::debug!(number = self.number, "the overlay's device is switched on");
        nft::replace(&Standing::default(), &[self.table])?;
        links.shape(index, transit_mac(self.own), self.mtu).await?;
        links.up(index).await
    }
}

/// Whether the device is up, with this host's transit MAC and this MTU.
async fn is_on(links: &Links, index: u32, own: Ipv4Addr, mtu: u16) -> io::Result<bool> {
    let get = links.handle().link().get().match_index(index).execute();
    let messages: Vec<_> = get.try_collect().await.map_err(fault)?;
    Ok(messages.iter().any(|link| {
        let attributes = &link.attributes;
        let mac = LinkAttribute::Address(transit_mac(own).to_vec());
        let is_up = link
            .header
            .flags
            .contains(rtnetlink::packet_route::link::LinkFlags::Up);
        is_up && attributes.contains(&mac) && attributes.contains(&LinkAttribute::Mtu(mtu.into()))
    }))
}

/// VNI and local address of the existing device.
async fn read_vxlan(links: &Links) -> io::Result<Option<(u32, Ipv4Addr)>> {
    let Some(index) = links.index(OVERLAY).await? else {
        return Ok(None);
    };
    let get = links.handle().link().get().match_index(index).execute();
    let messages: Vec<_> = get.try_collect().await.map_err(fault)?;
    let infos = messages.into_iter().flat_map(|link| link.attributes);
    let infos = infos.filter_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let mut vni = None;
    let mut own = None;
    for info in infos.flatten() {
        if let LinkInfo::Data(InfoData::Vxlan(parts)) = info {
            for part in parts {
                match part {
                    InfoVxlan::Id(id) => vni = Some(id),
                    InfoVxlan::Local(address) => own = Some(address),
                    _ => {}
                }
            }
        }
    }
    Ok(vni.zip(own))
}

/// Runs in the WireGuard namespace, where the device's socket stays. The device itself is created
/// in the network's namespace.
async fn create_vxlan(vni: u32, own: Ipv4Addr, inside: BorrowedFd<'_>) -> io::Result<()> {
    let device = LinkVxlan::new(OVERLAY, vni)
        .local(own)
        .port(OVERLAY_PORT)
        .learning(false)
        .setns_by_fd(inside.as_raw_fd())
        .build();
    let links = Links::open()?;
    links
        .handle()
        .link()
        .add(device)
        .execute()
        .await
        .map_err(fault)
}
