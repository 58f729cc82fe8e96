//! What the host's own namespace does for public addresses: it announces them, routes them into
//! their networks, and lists them for a routing daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use nube_types::InstanceId;
use nube_types::net::{GATEWAY_V6, IpPrefix, Ipv4Prefix, PublicPrefix};

use super::apply::counted;
use super::edge::INNER_V6;
use super::elastic::{self, Announced};
use super::firewall::HostPolicy;
use super::kernel::Changes;
use super::port::Networks;
use super::spec::NetworkSpec;
use super::spec::outside::{Lan, OpenRange};
use super::tenant::uplink_name;
use crate::host::conntrack::{self, Flow};
use crate::host::conntrack_table;
use crate::host::link::{Device, Links, get_sysctl, set_sysctl};
use crate::host::routing::{MAIN, Route, Routing, Rule};

/// Desired state of the host's own namespace. Each address has its network's number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPlan {
    /// Elastic addresses and those in a LAN.
    pub elastic: BTreeMap<Ipv4Addr, u32>,
    /// By the guests' range.
    lans: BTreeMap<Ipv4Prefix, Lan>,
    ports: BTreeMap<(SocketAddrV4, &'static str), u32>,
    /// Pool addresses with exposed ports. The kernel answers ARP only for what it can route.
    pooled: BTreeMap<Ipv4Addr, u32>,
    open_ranges: BTreeSet<OpenRange>,
    /// Single addresses on the link, and networks' parts of routed prefixes.
    ipv6: BTreeMap<IpPrefix, u32>,
    guest_mtu: u16,
    export_table: u32,
}

impl HostPlan {
    pub fn add<'a>(
        &mut self,
        spec: &NetworkSpec,
        own: Option<Ipv4Addr>,
        guests: impl Iterator<Item = &'a InstanceId>,
    ) {
        let (number, ways) = (spec.number, &spec.outside.ways);
        if !spec.internet_gateway {
            return;
        }
        (self.guest_mtu, self.export_table) = (spec.mtu, ways.export_table);
        self.open_ranges.extend(&ways.open_ranges);
        self.lans.extend(
            spec.subnets
                .first()
                .map(|it| it.range)
                .zip(ways.lan.clone()),
        );
        self.elastic.extend(
            spec.elastic
                .iter()
                .filter(|it| it.1.announced)
                .map(|it| (*it.0, number)),
        );
        for port in spec.outside.ports.iter().filter(|it| Some(it.edge) == own) {
            self.ports.insert((port.public, port.protocol), number);
            self.pooled
                .extend(port.is_pooled.then_some((*port.public.ip(), number)));
        }
        let nats = spec.outside.nats.iter().filter(|it| Some(it.edge) == own);
        self.elastic.extend(nats.map(|it| (it.address, number)));
        let routed = ways
            .prefixes
            .iter()
            .filter(|it| own.is_some() && *it.1 == own);
        self.ipv6
            .extend(routed.map(|it| (it.0.network(number), number)));
        for port in guests
            .filter_map(|id| spec.ports.get(id))
            .filter(|it| it.local)
        {
            self.elastic
                .extend(ways.lan.as_ref().map(|_| (port.address, number)));
            let on_link = port
                .address_v6
                .filter(|it| ways.prefixes.get(&PublicPrefix::of(*it)) == Some(&None));
            self.ipv6
                .extend(on_link.map(|it| (IpPrefix::around(it, 128), number)));
        }
    }

    fn lan_of(&self, address: Ipv4Addr) -> Option<&Lan> {
        self.lans.iter().find(|it| it.0.has(address)).map(|it| it.1)
    }

    /// The elastic addresses, which guests of all networks may reach.
    pub fn open(&self) -> BTreeSet<Ipv4Addr> {
        self.elastic
            .keys()
            .copied()
            .filter(|it| self.lan_of(*it).is_none())
            .collect()
    }

    /// Leaves out the networks that were removed meanwhile.
    fn on(&self, devices: &Devices) -> (Announced, HostPolicy) {
        let inner = |number: &u32| {
            devices
                .get(&uplink_name(*number))?
                .addresses
                .iter()
                .find_map(|it| match it.0 {
                    IpAddr::V4(near) => Some(Ipv4Addr::from_bits(near.to_bits() + 1)),
                    IpAddr::V6(_) => None,
                })
        };
        let mut announced = Announced::default();
        for (address, number) in self.elastic.iter().chain(&self.pooled) {
            if let Some(inner) = inner(number) {
                announced
                    .routes
                    .insert(*address, (uplink_name(*number), inner));
                announced.proxies.insert(
                    (*address).into(),
                    self.lan_of(*address).map(|it| it.interface.clone()),
                );
            }
        }
        let on_link = self.ipv6.keys().filter(|it| it.length() == 128);
        announced
            .proxies
            .extend(on_link.map(|it| (it.address(), None)));
        let policy = HostPolicy {
            elastic: self
                .elastic
                .iter()
                .map(|it| (*it.0, uplink_name(*it.1)))
                .collect(),
            ports: self
                .ports
                .iter()
                .filter_map(|it| Some((*it.0, inner(it.1)?)))
                .collect(),
            open_ranges: self.open_ranges.clone(),
            lans: self.lans.clone(),
            has_ipv6: !self.ipv6.is_empty(),
        };
        (announced, policy)
    }

    async fn route(&self, devices: &Devices) -> io::Result<u64> {
        let (links, mut routing) = (Links::open()?, Routing::default());
        if !self.ipv6.is_empty() {
            forward_ipv6(devices)?;
        }
        for (to, number) in &self.ipv6 {
            let Some(uplink) = devices.get(&uplink_name(*number)) else {
                continue;
            };
            if !uplink.addresses.contains(&(GATEWAY_V6.into(), 64)) {
                set_sysctl(&format!("ipv6/conf/{}/disable_ipv6", uplink.name), "0")?;
                links.address_v6(uplink.index, GATEWAY_V6, 64).await?;
            }
            if to.length() < 128 {
                // Or else the rest of the prefix would bounce between this host and its router.
                routing
                    .routes
                    .insert(Route::unreachable(MAIN, IpPrefix::around(to.address(), 64)));
            }
            // Only the host has an address from which to report that a packet is too big.
            let mtu = Some(uplink.mtu.min(self.guest_mtu.into()));
            routing.routes.insert(Route {
                to: *to,
                mtu,
                ..Route::default_via(MAIN, INNER_V6, uplink.index)
            });
        }
        for (range, lan) in &self.lans {
            let Some(device) = devices.get(&lan.interface).filter(|it| it.is_up) else {
                continue;
            };
            let out = Route::default_via(range.address().to_bits(), lan.router, device.index);
            routing.routes.extend([
                out,
                Route {
                    to: lan.whole.into(),
                    via: None,
                    ..out
                },
            ]);
            routing.rules.extend([MAIN, out.table].map(|table| Rule {
                from: (*range).into(),
                mark: None,
                table,
            }));
        }
        if self.export_table != 0 {
            let v4 = self.open().into_iter().chain(self.pooled.keys().copied());
            let all = v4
                .map(|it| IpPrefix::around(it, 32))
                .chain(self.ipv6.keys().copied());
            routing
                .routes
                .extend(all.map(|to| Route::unreachable(self.export_table, to)));
        }
        routing.apply(&links).await
    }
}

type Devices = BTreeMap<String, Device>;

/// With `accept_ra` at 1, forwarding would cost the host the default route that it has learned.
fn forward_ipv6(devices: &Devices) -> io::Result<()> {
    if get_sysctl("ipv6/conf/all/forwarding")? == "1" {
        return Ok(());
    }
    let with_ipv6 = devices
        .values()
        .filter(|it| it.mtu >= 1280)
        .map(|it| it.name.as_str());
    for device in with_ipv6.chain(["default"]) {
        let name = format!("ipv6/conf/{device}/accept_ra");
        if get_sysctl(&name)? == "1" {
            set_sysctl(&name, "2")?;
        }
    }
    set_sysctl("ipv6/conf/all/forwarding", "1")
}

impl Networks {
    async fn devices(&self) -> io::Result<Devices> {
        let all = self
            .host()
            .run_async(|| async { Links::open()?.devices().await });
        Ok(all
            .await?
            .into_iter()
            .map(|it| (it.name.clone(), it))
            .collect())
    }

    /// Withdraws addresses that are not this host's any more.
    pub async fn withdraw(&self, host: &HostPlan) -> io::Result<Changes> {
        let _turn = self.turn().await;
        let (announced, _) = host.on(&self.devices().await?);
        let gone = self
            .host()
            .run_async(move || async move { elastic::withdraw(&announced).await });
        Ok(counted("elastic", gone.await?))
    }

    /// Updates the host's rules and routes, then announces its addresses.
    pub async fn announce(&self, host: &HostPlan) -> io::Result<Changes> {
        let mut turn = self.turn().await;
        let (host, devices) = (host.clone(), self.devices().await?);
        let (announced, policy) = host.on(&devices);
        let mut changes = counted("rules", self.host_rules(Some(policy.clone())).await?);
        let (ports, before) = (policy.ports.clone(), turn.replace(policy));
        if before.is_none()
            && let Err(error) = self.host().run(conntrack_table::grow).await
        {
            tracing::warn!(%error, "cannot size the table of tracked connections");
        }
        if before.is_none_or(|it| it.ports != ports) && ports.keys().any(|it| it.1 == "udp") {
            let is_stale = move |flow: &Flow| {
                let (conntrack::UDP, (IpAddr::V4(address), port)) =
                    (flow.protocol, flow.original[1])
                else {
                    return false;
                };
                let uplink = ports.get(&(SocketAddrV4::new(address, port), "udp"));
                uplink.is_some_and(|uplink| flow.reply[0].0 != *uplink)
            };
            self.host().run(|| conntrack::forget(is_stale)).await?;
        }
        let made = self.host().run_async(move || async move {
            let routed = host.route(&devices).await;
            Ok(elastic::announce(&announced).await? + routed?)
        });
        changes.extend(counted("elastic", made.await?));
        Ok(changes)
    }
}
