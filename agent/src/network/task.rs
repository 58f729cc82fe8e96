//! The network task. From the leader's desired networks and the guests on this host, it maintains
//! devices, rules and services, and produces traffic and health reports.
//!
//! A network is updated when its spec or its guests change, and checked every minute to undo
//! external changes. The host's own rules are restored as soon as the kernel reports a change of
//! rules or addresses.

mod edges;
mod overlay;
mod report;
mod segments;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::segment;
use nube_proto::agent::v1::Hello;
use nube_proto::agent::v1::NetworkChanges;
use nube_proto::agent::v1::agent_message::Message;
use nube_types::{InstanceId, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::desired::{Desired, Effects};
use super::guests::{Guest, Present};
use super::health::{self, Health};
use super::hosts::Hosts;
use super::kernel::Changes;
use super::meter::Owners;
use super::public::HostPlan;
use super::published::{Served, Sites};
use super::spec::NetworkSpec;
use super::store::Store;
use super::update::{Installed, Version};
use crate::guest::PortSpec;
use crate::host::{self, clock};
use crate::network::firewall::Closed;
use crate::network::port::Networks;
use crate::network::service::{LocalPort, Services, Site};
use crate::network::tenant::tap_name;

const ANSWERS_QUEUED: usize = 64;
const RETRY: Duration = Duration::from_secs(2);
/// After a change of guests, the task pauses for this multiple of the time that the change took, up
/// to `REST_MAX`. That batches a burst of launches into a few updates.
const REST_TIMES: u32 = 4;
const REST_MAX: Duration = Duration::from_millis(500);
/// How long new rules wait for the guest of a new port. With a cached image, it takes a few
/// milliseconds.
const GUEST_WAIT: Duration = Duration::from_millis(30);
/// Changes of the host's firewall come in bursts.
const CHANGES_SETTLE: Duration = Duration::from_millis(10);
const REPAIR: Duration = Duration::from_secs(60);
const METER: Duration = Duration::from_secs(10);
const HEALTH: Duration = Duration::from_secs(5);
const HANDSHAKES: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Parts {
    pub networks: Arc<Networks>,
    pub guests: watch::Receiver<Present>,
    pub node: NodeId,
    /// Unbounded, because the hub must not wait. All of it is taken before each pass.
    pub desired: mpsc::UnboundedReceiver<NetworkChanges>,
    pub tell: mpsc::Sender<Message>,
    pub store: Store,
    pub hosts: Hosts,
    /// The route to these gives the overlay address. The list is empty if that is configured.
    pub controllers: Vec<String>,
    /// The task keeps the overlay address and the silent peers in this handshake current.
    pub hello: watch::Sender<Hello>,
    pub traffic_report: Duration,
    pub services: Services,
    /// The proxy's sites. They are `None` until the networks are known.
    pub sites: watch::Sender<Option<Sites>>,
}

/// The inputs that a network was last configured from.
struct Configured {
    spec: Option<NetworkSpec>,
    guests: Present,
    closed: Closed,
    installed: Option<Installed>,
    segments: segment::plan::Plan,
    /// False after a later change has failed, perhaps halfway.
    is_complete: bool,
}

pub struct Task {
    parts: Parts,
    desired: Desired,
    /// A list of networks has come, from disk or from a leader.
    informed: bool,
    /// What each network was last configured from, by its number.
    configured: BTreeMap<u32, Configured>,
    /// Networks whose guests are served.
    served: BTreeSet<u32>,
    host: Option<HostPlan>,
    /// The networks that are kept because this host is their edge.
    held: Option<BTreeSet<u32>>,
    health: Health,
    proxied: Served,
    answers: mpsc::Receiver<health::Answer>,
    changed: Changes,
    /// Why the last pass was incomplete.
    failure: Option<String>,
    /// Whether the latest list of networks has been stored.
    is_stored: bool,
    overlay: overlay::History,
    segments: segments::Applied,
}

impl Task {
    /// Starts from the list stored on disk.
    pub fn new(parts: Parts) -> Self {
        let (sender, answers) = mpsc::channel(ANSWERS_QUEUED);
        let stored = parts.store.load().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the networks that were kept");
            Vec::new()
        });
        let mut task = Self {
            desired: Desired::new(parts.node),
            parts,
            informed: false,
            configured: BTreeMap::new(),
            served: BTreeSet::new(),
            host: None,
            held: None,
            health: Health::new(sender),
            proxied: Served::default(),
            answers,
            changed: Changes::new(),
            failure: None,
            is_stored: true,
            overlay: overlay::History::default(),
            segments: segments::Applied::default(),
        };
        task.learn(&stored);
        task
    }

    pub async fn run(mut self) {
        let mut repair = every(REPAIR);
        let mut meter = every(METER);
        let mut traffic = every(self.parts.traffic_report);
        let mut health = every(HEALTH);
        let mut handshakes = every(HANDSHAKES);
        let traffic_meter = self.parts.networks.meter().clone();
        let mut changes = host::changes::Changes::watch(self.parts.networks.host()).await;
        self.follow_address().await;
        let mut is_complete = self.settle().await;
        let mut rested = Instant::now();
        loop {
            tokio::select! {
                first = self.parts.desired.recv() => match first {
                    Some(first) => {
                        let new = self.take_desired(vec![first]);
                        self.await_guests(new).await;
                        is_complete = self.settle().await;
                    }
                    None => return,
                },
                changed = self.parts.guests.changed() => match changed {
                    Ok(()) => {
                        tokio::time::sleep_until(rested).await;
                        let begun = Instant::now();
                        is_complete = self.settle().await;
                        rested = Instant::now() + (begun.elapsed() * REST_TIMES).min(REST_MAX);
                    }
                    Err(_) => return,
                },
                () = changes.next() => {
                    tokio::time::sleep(CHANGES_SETTLE).await;
                    self.follow_address().await;
                    self.host = None;
                    is_complete = self.settle().await;
                }
                () = tokio::time::sleep(RETRY), if !is_complete => {
                    is_complete = self.settle().await;
                }
                _ = repair.tick() => is_complete = self.repair(clock::unix_now_s()).await,
                _ = meter.tick() => self.read_meters().await,
                _ = handshakes.tick() => self.check_handshakes().await,
                _ = traffic.tick() => {
                    self.read_meters().await;
                    self.report_traffic();
                }
                () = traffic_meter.left() => self.report_traffic(),
                Some(answer) = self.answers.recv() => if self.health.take(answer) {
                    self.report_health();
                },
                _ = health.tick() => {
                    self.report_health();
                    is_complete &= self.follow_hosts().await;
                }
            }
        }
    }

    /// The leader sends a port just before its instance. Rules written in between would be outdated
    /// at once, and the guest would wait for both updates.
    async fn await_guests(&mut self, new: BTreeSet<InstanceId>) {
        let are_here = |present: &Present| new.iter().all(|id| present.contains_key(id));
        let _ = tokio::time::timeout(GUEST_WAIT, self.parts.guests.wait_for(are_here)).await;
    }

    /// Makes the next pass compare everything with the kernel's state.
    fn forget_configured(&mut self) {
        self.configured.clear();
        self.segments = segments::Applied::default();
        self.held = None;
        self.host = None;
        self.parts.hosts.check_again();
    }

    /// Undoes external changes, and rotates the key if that is due.
    pub(super) async fn repair(&mut self, now_s: u64) -> bool {
        self.forget_configured();
        if !self.is_stored {
            self.store(&[]);
        }
        self.parts.hosts.renew_key(now_s);
        self.settle().await
    }

    /// Takes these changes and all that wait. Returns the ports that have come to this host.
    pub(super) fn take_desired(
        &mut self,
        mut changes: Vec<NetworkChanges>,
    ) -> BTreeSet<InstanceId> {
        changes.extend(std::iter::from_fn(|| self.parts.desired.try_recv().ok()));
        let new = self.learn(&changes);
        self.store(&changes);
        new
    }

    /// Updates the desired networks and hosts. Returns the ports that have come to this host.
    fn learn(&mut self, changes: &[NetworkChanges]) -> BTreeSet<InstanceId> {
        let mut effects = Effects::default();
        for changes in changes {
            self.informed = true;
            self.desired.apply(changes, &mut effects);
        }
        let mtu = self.desired.specs().values().next().map(|spec| spec.mtu);
        self.parts.hosts.set_guest_mtu(mtu);
        if effects.hosts_changed {
            self.parts.hosts.learn(&self.desired.hosts());
        }
        effects.arrived_ports
    }

    /// Applies everything that differs. Returns whether all of it succeeded.
    async fn apply_differences(&mut self) -> bool {
        let present = self.parts.guests.borrow_and_update().clone();
        let mut by_number: BTreeMap<u32, Present> = BTreeMap::new();
        for (instance, guest) in present {
            let number = guest.port.network_number;
            by_number.entry(number).or_default().insert(instance, guest);
        }
        let mut is_complete = !self.informed || self.hold_edges(&mut by_number).await;
        self.configured
            .retain(|number, _| by_number.contains_key(number));
        let is_gone = |number: &u32| !by_number.contains_key(number);
        let abandoned: Vec<u32> = self.served.iter().copied().filter(is_gone).collect();
        for number in abandoned {
            self.parts.services.remove(number).await;
            self.served.remove(&number);
        }
        // No list yet: leave the previous agent's configuration alone.
        if !self.informed {
            return true;
        }
        let connected = self.parts.hosts.connect(&self.parts.networks).await;
        is_complete &= self.done("connect with other hosts", connected);
        let host = self.host_plan(&by_number);
        if self.host.as_ref() != Some(&host) {
            let withdrawn = self.parts.networks.withdraw(&host).await;
            is_complete &= self.done("withdraw elastic addresses", withdrawn);
        }
        is_complete &= self.settle_networks(&by_number, &host).await;
        is_complete &= self.settle_segments().await;
        if self.host.as_ref() != Some(&host) {
            let announced = self.parts.networks.announce(&host).await;
            match self.done("announce elastic addresses", announced) {
                true => self.host = Some(host),
                false => is_complete = false,
            }
        }
        self.check_targets(&by_number);
        self.report_sites();
        is_complete
    }

    async fn settle_networks(
        &mut self,
        by_number: &BTreeMap<u32, Present>,
        host: &HostPlan,
    ) -> bool {
        let closed = match self.parts.networks.closed(host.open()).await {
            Ok(closed) => closed,
            Err(error) => return self.done("read the host's addresses", Err(error)),
        };
        let mut is_complete = true;
        for (number, guests) in by_number {
            is_complete &= self.settle_network(*number, guests, &closed).await;
        }
        is_complete
    }

    /// Writes what has changed since `before`, or else compares everything with the kernel.
    async fn install(
        &self,
        number: u32,
        before: Option<&mut Configured>,
        configured: &mut Configured,
    ) -> std::io::Result<Changes> {
        let networks = &self.parts.networks;
        let guests = ports(&configured.guests);
        if let Some(before) = before.filter(|before| before.closed == configured.closed)
            && let (Some(mut installed), Some(old), Some(spec)) =
                (before.installed.take(), &before.spec, &configured.spec)
        {
            let instances = before.guests.keys().chain(configured.guests.keys());
            let restarted =
                instances.filter(|id| before.guests.get(id) != configured.guests.get(id));
            let old = Version {
                spec: old,
                guests: &ports(&before.guests),
            };
            let new = Version {
                spec,
                guests: &guests,
            };
            match networks
                .update(&mut installed, [old, new], restarted.copied().collect())
                .await
            {
                Ok(Some(changes)) => {
                    configured.installed = Some(installed);
                    return Ok(changes);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(number, %error, "cannot change a network; checking all of it")
                }
            }
        }
        let own = self.parts.hosts.own();
        let applied = networks.apply(
            number,
            configured.spec.as_ref(),
            own,
            &guests,
            &configured.closed,
        );
        let (changes, installed) = applied.await?;
        configured.installed = installed;
        Ok(changes)
    }

    /// Updates one network's devices, rules, meter and services. Returns whether that succeeded.
    async fn settle_network(&mut self, number: u32, guests: &Present, closed: &Closed) -> bool {
        let spec = self.desired.specs().get(&number);
        let is_same = |current: &Configured| {
            current.is_complete
                && (current.spec.as_ref(), &current.guests, &current.closed)
                    == (spec, guests, closed)
        };
        if self.configured.get(&number).is_some_and(is_same) {
            return true;
        }
        let mut configured = Configured {
            spec: spec.cloned(),
            guests: guests.clone(),
            closed: closed.clone(),
            installed: None,
            segments: spec
                .map(|spec| segment::plan::Plan::new(spec, self.parts.hosts.own(), guests))
                .unwrap_or_default(),
            is_complete: true,
        };
        let mut before = self.configured.remove(&number);
        let applied = self.install(number, before.as_mut(), &mut configured).await;
        let previous_owners = before.as_ref().map(|before| self::owners(&before.guests));
        // The network stays listed, so that its traffic is read even while it cannot be changed.
        if let Some(before) = before {
            let incomplete = Configured {
                installed: None,
                is_complete: false,
                ..before
            };
            self.configured.insert(number, incomplete);
        }
        let networks = Arc::clone(&self.parts.networks);
        if !self.done("configure a network", applied) {
            return false;
        }
        let namespace = networks.namespace(number);
        if !namespace.exists() {
            return true;
        }
        let owners = owners(guests);
        if previous_owners.as_ref() != Some(&owners)
            && let Err(error) = networks.meter().ensure(&namespace, number, owners).await
        {
            return self.done("count a network's traffic", Err(error));
        }
        if let Some((spec, installed)) = configured.spec.as_ref().zip(configured.installed.as_ref())
        {
            self.proxied
                .update(spec, self.parts.hosts.own(), installed.uplink());
        }
        if let Some(spec) = configured.spec.clone() {
            let ports = guests
                .iter()
                .map(|(instance, guest)| (*instance, local_port(*instance, guest)))
                .collect();
            let site = Site {
                namespace,
                spec,
                ports,
            };
            self.parts.services.update(number, site).await;
            self.served.insert(number);
        }
        self.configured.insert(number, configured);
        true
    }

    fn host_plan(&self, by_number: &BTreeMap<u32, Present>) -> HostPlan {
        let mut host = HostPlan::default();
        for (number, spec) in self.desired.specs() {
            if let Some(guests) = by_number.get(number) {
                host.add(spec, self.parts.hosts.own(), guests.keys());
            }
        }
        host
    }

    /// All that this task has changed on the host, by kind.
    pub fn changed(&self) -> &Changes {
        &self.changed
    }
}

fn ports(guests: &Present) -> BTreeMap<InstanceId, PortSpec> {
    guests
        .iter()
        .map(|(id, guest)| (*id, guest.port.clone()))
        .collect()
}

fn local_port(instance: InstanceId, guest: &Guest) -> LocalPort {
    LocalPort {
        tap: tap_name(instance),
        guest: Arc::clone(&guest.spec),
        asked: Arc::clone(&guest.asked),
        started_ms: guest.started_ms,
    }
}

fn owners(guests: &Present) -> Owners {
    let owner = |guest: &Guest| (guest.port.address, (guest.instance, guest.epoch));
    guests.values().map(owner).collect()
}

fn every(period: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
