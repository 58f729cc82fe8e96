//! Internet traffic of instances: the reported counters and the ledger.
//!
//! Hosts report totals that only increase within a placement, so a report may be lost, repeated or
//! late. The increase since the last report goes into the ledger row for the day and price version
//! at the time of the commit.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_billing::{TrafficRow, UtcDay, UtcMonth};
use nube_types::{InstanceId, NodeId, PlacementEpoch, ProjectId};

use crate::Instance;
use crate::cluster::trust::Allowance;
use crate::cluster::version;
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::table::Record;

/// The newest totals of one instance.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TrafficCounter {
    #[n(0)]
    pub instance: InstanceId,
    /// The placement that the totals below belong to.
    #[n(1)]
    pub epoch: PlacementEpoch,
    /// The outbound total, as reported for that placement.
    #[n(2)]
    pub reported_out: u64,
    /// The inbound total, as reported for that placement.
    #[n(3)]
    pub reported_in: u64,
    /// The outbound total over all placements.
    #[n(4)]
    pub bytes_out: u64,
    /// The inbound total over all placements.
    #[n(5)]
    pub bytes_in: u64,
    /// The part of both totals whose rows are archived.
    #[n(6)]
    pub archived: Option<(u64, u64)>,
    #[n(7)]
    pub departed: Option<Departed>,
}

/// The placement that has ended last. Its host reports its final totals only afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Departed {
    #[n(0)]
    node: NodeId,
    #[n(1)]
    epoch: PlacementEpoch,
    #[n(2)]
    reported_out: u64,
    #[n(3)]
    reported_in: u64,
}

impl TrafficCounter {
    fn get_or_new(state: &State, instance: InstanceId, epoch: PlacementEpoch) -> Self {
        let existing = state.traffic_counters.get(&instance).cloned();
        existing.unwrap_or(Self {
            instance,
            epoch,
            reported_out: 0,
            reported_in: 0,
            bytes_out: 0,
            bytes_in: 0,
            archived: None,
            departed: None,
        })
    }

    /// Returns what has been counted of a placement's totals, outbound and inbound. A later
    /// placement becomes the current one, and starts at zero. The result is `None` for a placement
    /// whose further traffic is lost, because later ones have followed.
    fn counted(&mut self, epoch: PlacementEpoch) -> Option<(&mut u64, &mut u64)> {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.reported_out = 0;
            self.reported_in = 0;
        }
        if epoch == self.epoch {
            return Some((&mut self.reported_out, &mut self.reported_in));
        }
        let departed = self
            .departed
            .as_mut()
            .filter(|departed| departed.epoch == epoch)?;
        Some((&mut departed.reported_out, &mut departed.reported_in))
    }
}

/// Keeps counting a placement that ends now, so that a move or a rebuild hides no traffic.
pub(crate) fn note_departure(state: &mut State, instance: &Instance) {
    let mut counter = TrafficCounter::get_or_new(state, instance.id, instance.epoch);
    let Some((&mut reported_out, &mut reported_in)) = counter.counted(instance.epoch) else {
        return;
    };
    if version::current(state) >= version::V4 {
        counter.departed = Some(Departed {
            node: instance.node,
            epoch: instance.epoch,
            reported_out,
            reported_in,
        });
        // The next placement becomes the current one, so late totals go to `departed`.
        counter.counted(PlacementEpoch(instance.epoch.0.saturating_add(1)));
        state.traffic_counters.put(counter);
    }
}

/// Returns whether a host's totals have bytes that the ledger would still take.
pub fn has_grown(state: &State, node: NodeId, totals: &InstanceTraffic) -> bool {
    let mut counter = TrafficCounter::get_or_new(state, totals.instance, totals.epoch);
    let counted = counter.counted(totals.epoch);
    had_placement(state, node, totals)
        && counted
            .is_some_and(|(sent, received)| totals.bytes_out > *sent || totals.bytes_in > *received)
}

impl Record for TrafficCounter {
    type Key = InstanceId;
    fn key(&self) -> InstanceId {
        self.instance
    }
}

/// A row of the ledger: what an instance exchanged with the internet on one UTC
/// day under one price version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TrafficUsage {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub project: ProjectId,
    /// Days since the epoch.
    #[n(2)]
    pub day: u32,
    /// The price version in force; 0: none.
    #[n(3)]
    pub price_version: u32,
    /// The bytes sent to the internet.
    #[n(4)]
    pub bytes_out: u64,
    /// The bytes received from the internet.
    #[n(5)]
    pub bytes_in: u64,
    /// Log index of the first report in it.
    #[n(6)]
    pub first_index: u64,
    /// Log index of the last report in it.
    #[n(7)]
    pub last_index: u64,
}

impl Record for TrafficUsage {
    type Key = (InstanceId, (u32, u32));
    fn key(&self) -> Self::Key {
        (self.instance, (self.day, self.price_version))
    }
}

impl TrafficUsage {
    pub fn month(&self) -> UtcMonth {
        UtcMonth::containing(UtcDay(self.day.into()).start())
    }

    /// The form that rating reads.
    pub fn row(&self) -> TrafficRow {
        TrafficRow {
            instance: self.instance,
            project: self.project,
            day: UtcDay(self.day.into()),
            price_version: self.price_version,
            bytes_out: self.bytes_out,
            bytes_in: self.bytes_in,
            first_index: self.first_index,
            last_index: self.last_index,
        }
    }
}

const DAY_MS: u64 = 86_400_000;

/// What is left of a host's allowance in each direction.
struct Remaining {
    bytes_out: u64,
    bytes_in: u64,
}

pub(crate) fn report(state: &mut State, command: &ReportTraffic) -> Result<Outcome, Refusal> {
    let node = resource::get::<crate::Node>(state, &command.node)?;
    let mut allowance = Allowance::for_node(state, node);
    let mut left = Remaining {
        bytes_out: allowance.direction(),
        bytes_in: allowance.direction(),
    };
    let mut listed = BTreeSet::new();
    for totals in &command.instances {
        if had_placement(state, command.node, totals)
            && listed.insert((totals.instance, totals.epoch))
        {
            count_totals(state, totals, &mut allowance, &mut left);
        }
    }
    allowance.settle(state);
    Ok(Outcome::Done)
}

/// Accepts late reports for an instance that left this host or was deleted, and for an earlier
/// placement here that a snapshot restore ended.
fn had_placement(state: &State, node: NodeId, totals: &InstanceTraffic) -> bool {
    let Some(instance) = state.instances.get(&totals.instance) else {
        return false;
    };
    let eviction = state.evictions.get(&(totals.instance, node));
    let counter = state.traffic_counters.get(&totals.instance);
    let departed = counter.and_then(|counter| counter.departed);
    (instance.node == node && totals.epoch <= instance.epoch)
        || departed.is_some_and(|departed| (departed.node, departed.epoch) == (node, totals.epoch))
        || eviction.is_some_and(|eviction| eviction.epoch == totals.epoch)
}

/// Counts the increase of an instance's totals, as far as the allowance lasts.
fn count_totals(
    state: &mut State,
    totals: &InstanceTraffic,
    allowance: &mut Allowance,
    left: &mut Remaining,
) {
    let mut counter = TrafficCounter::get_or_new(state, totals.instance, totals.epoch);
    let room_out = u64::MAX - counter.bytes_out;
    let room_in = u64::MAX - counter.bytes_in;
    let Some((counted_out, counted_in)) = counter.counted(totals.epoch) else {
        return;
    };
    let growth = totals.bytes_out.saturating_sub(*counted_out);
    let sent = allowance.grant(&mut left.bytes_out, growth.min(room_out));
    *counted_out += sent;
    let growth = totals.bytes_in.saturating_sub(*counted_in);
    let received = allowance.grant(&mut left.bytes_in, growth.min(room_in));
    *counted_in += received;
    counter.bytes_out += sent;
    counter.bytes_in += received;
    if (sent, received) == (0, 0) {
        return;
    }
    state.traffic_counters.put(counter);
    add_to_ledger(state, totals.instance, sent, received);
}

/// Adds traffic to the instance's row for the current day and price version.
fn add_to_ledger(state: &mut State, id: InstanceId, bytes_out: u64, bytes_in: u64) {
    let Some(project) = state.instances.get(&id).map(|instance| instance.project) else {
        return;
    };
    let day = u32::try_from(state.time.0 / DAY_MS).unwrap_or(u32::MAX);
    let prices = state.prices.version_at(state.time);
    let price_version = prices.map_or(0, |version| version.version);
    let index = state.index;
    let row = state.traffic_usage.get(&(id, (day, price_version)));
    let mut row = row.cloned().unwrap_or(TrafficUsage {
        instance: id,
        project,
        day,
        price_version,
        bytes_out: 0,
        bytes_in: 0,
        first_index: index,
        last_index: index,
    });
    // Cannot overflow: the counter, which is the sum of all rows, did not.
    row.bytes_out += bytes_out;
    row.bytes_in += bytes_in;
    row.last_index = index;
    put(state, row);
}

/// Stores a row and updates the indexes. Only `archive` removes rows.
pub fn put(state: &mut State, row: TrafficUsage) {
    if let Some(before) = state.traffic_usage.get(&row.key()) {
        state.derived.totals.count_traffic(before, false);
    }
    state.derived.totals.count_traffic(&row, true);
    state
        .derived
        .billed
        .insert((row.project, row.instance.into()));
    state.traffic_usage.put(row);
}

/// Returns whether the ledger has rows for this instance id.
pub(crate) fn is_known(state: &State, id: InstanceId) -> bool {
    let mut rows = state.traffic_usage.range_from((id, (0, 0)));
    rows.next().is_some_and(|row| row.instance == id)
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportTraffic {
    /// Only instances that are or were placed on this node count.
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub instances: Vec<InstanceTraffic>,
}

/// Totals of one placement of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct InstanceTraffic {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub epoch: PlacementEpoch,
    /// The bytes sent to the internet.
    #[n(2)]
    pub bytes_out: u64,
    /// The bytes received from the internet.
    #[n(3)]
    pub bytes_in: u64,
}
