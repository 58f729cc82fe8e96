//! Running totals over the rows in memory, so that a month's charges cost the same after any
//! history. They depend only on those rows and on prices that have started, which never change.

use imbl::{OrdMap, OrdSet};
use nube_billing::statement::{Meter, Windows};
use nube_billing::{INTERNET_OUT, PriceBook, Subject, Unit, UsageInterval, UtcMonth};
use nube_types::{ProjectId, TimestampMs, label};

use super::Description;
use crate::billing::traffic::TrafficUsage;
use crate::billing::usage;
use crate::compute::instance::Instance;
use crate::state::State;

/// The memory of a run with its transitions and index entries.
const RUN_BYTES: u64 = 1_024;
/// The memory of a description and of a deleted instance, besides the text of their labels.
const DESCRIPTION_BYTES: u64 = 256;
const INSTANCE_BYTES: u64 = 4_096;

/// Only a damaged record has a longer run.
const MONTHS_MAX: usize = 1_200;

/// A month, a resource and a price version.
type Part = (UtcMonth, String, u32);

/// The sums are wide enough never to saturate, so their order is irrelevant. Zeros have no entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    open: OrdSet<(ProjectId, Subject)>,
    /// The quantities of closed runs and of traffic.
    quantities: OrdMap<(ProjectId, Part), i128>,
    /// The nano-units that monthly caps take off those quantities.
    excess: OrdMap<(ProjectId, Part), i128>,
    /// The seconds in the closed runs of each subject that can have a cap.
    seconds: OrdMap<((ProjectId, Subject), Part), i128>,
    /// The memory that only a project's past needs.
    bytes: OrdMap<ProjectId, i128>,
}

/// Adds an amount to the sum with this key, or subtracts it. A sum of zero has no entry.
fn add<K: Ord + Clone>(sums: &mut OrdMap<K, i128>, key: K, amount: i128, is_added: bool) {
    if amount != 0 {
        let before = sums.get(&key).copied().unwrap_or_default();
        let after = if is_added {
            before + amount
        } else {
            before - amount
        };
        match after {
            0 => sums.remove(&key),
            sum => sums.insert(key, sum),
        };
    }
}

fn get<K: Ord + Clone>(sums: &OrdMap<K, i128>, key: &K) -> u64 {
    sums.get(key).map_or(0, |sum| narrow(*sum))
}

fn narrow(sum: i128) -> u64 {
    u64::try_from(sum).unwrap_or(u64::MAX)
}

impl Totals {
    /// Adds everything but deleted instances, which `Derived::note_instance` does.
    pub(crate) fn rebuild(&mut self, state: &State) {
        for run in state.usage.iter() {
            self.count_run(&state.prices, run, true);
        }
        for row in state.traffic_usage.iter() {
            self.count_traffic(row, true);
        }
        for description in state.descriptions.iter() {
            self.count_description(description, true);
        }
    }

    /// Adds a run to the totals, or takes it out of them.
    pub(crate) fn count_run(&mut self, book: &PriceBook, run: &UsageInterval, is_added: bool) {
        let owner = (run.project, run.subject);
        add(&mut self.bytes, run.project, RUN_BYTES.into(), is_added);
        let Some(end) = run.end else {
            return crate::storage::volume::mark(&mut self.open, Some(owner), is_added);
        };
        for month in UtcMonth::containing(run.start)
            .through(UtcMonth::containing(end))
            .take(MONTHS_MAX)
        {
            let windows = Windows::for_month(book, month);
            let part = |version| (month, run.resource.clone(), version);
            // A cap applies to the sum of a subject's runs, so the old excess is taken out before
            // the sum changes, and the new one is added afterwards.
            self.count_excess(&windows, run, month, false);
            for (version, quantity) in windows.versions().zip(windows.quantities(run, end)) {
                let key = (run.project, part(version));
                let quantity = quantity.into();
                add(&mut self.quantities, key, quantity, is_added);
                if run.subject.unit() == Unit::Second {
                    add(
                        &mut self.seconds,
                        (owner, part(version)),
                        quantity,
                        is_added,
                    );
                }
            }
            self.count_excess(&windows, run, month, true);
        }
    }

    /// Counts what caps take off all closed runs like this one.
    fn count_excess(
        &mut self,
        windows: &Windows<'_>,
        run: &UsageInterval,
        month: UtcMonth,
        is_added: bool,
    ) {
        let seconds = windows
            .versions()
            .map(|version| self.seconds(run, month, version));
        let excess: Vec<_> = windows.excess(&run.resource, seconds).collect();
        for (version, excess) in windows.versions().zip(excess) {
            let key = (run.project, (month, run.resource.clone(), version));
            add(&mut self.excess, key, excess.into(), is_added);
        }
    }

    fn seconds(&self, run: &UsageInterval, month: UtcMonth, version: u32) -> u64 {
        let part = (month, run.resource.clone(), version);
        get(&self.seconds, &((run.project, run.subject), part))
    }

    pub(crate) fn count_traffic(&mut self, row: &TrafficUsage, is_added: bool) {
        let part = (row.month(), INTERNET_OUT.to_owned(), row.price_version);
        let bytes = row.bytes_out.into();
        add(&mut self.quantities, (row.project, part), bytes, is_added);
    }

    pub(crate) fn count_description(&mut self, description: &Description, is_added: bool) {
        if let Some(project) = description.project {
            let bytes = DESCRIPTION_BYTES + label::bytes(&description.labels) as u64;
            add(&mut self.bytes, project, bytes.into(), is_added);
        }
    }

    pub(crate) fn count_deleted(&mut self, instance: &Instance, is_added: bool) {
        let bytes = INSTANCE_BYTES + label::bytes(&instance.labels) as u64;
        add(&mut self.bytes, instance.project, bytes.into(), is_added);
    }

    /// Returns the memory that a project's past takes.
    pub fn bytes(&self, project: ProjectId) -> u64 {
        get(&self.bytes, &project)
    }

    fn of_month(
        &self,
        project: ProjectId,
        month: UtcMonth,
    ) -> impl Iterator<Item = (&(ProjectId, Part), &i128)> {
        let first = |month| (project, (month, String::new(), 0));
        self.quantities.range(first(month)..first(month.next()))
    }

    /// Returns the bytes that a project has sent in a month.
    pub(crate) fn traffic(&self, project: ProjectId, month: UtcMonth) -> u64 {
        let quantities = self.of_month(project, month);
        let traffic = quantities.filter(|((_, (_, resource, _)), _)| resource == INTERNET_OUT);
        narrow(traffic.map(|(_, bytes)| bytes).sum())
    }
}

/// Returns a project's open runs, ordered by subject.
pub fn open_runs(state: &State, project: ProjectId) -> impl Iterator<Item = &UsageInterval> {
    let from_project_on = state.derived.totals.open.range((project, Subject::FIRST)..);
    let of_project = from_project_on.take_while(move |(owner, _)| *owner == project);
    of_project.filter_map(|(_, subject)| usage::newest(state, *subject))
}

/// Returns a meter of the rows in memory. Open runs count up to `as_of`, which is not in the past.
pub(super) fn meter(
    state: &State,
    project: ProjectId,
    month: UtcMonth,
    as_of: TimestampMs,
) -> Meter<'_> {
    let totals = &state.derived.totals;
    let mut meter = super::new_meter(state, &state.prices, project, month, as_of);
    for (key @ (_, (_, resource, version)), quantity) in totals.of_month(project, month) {
        let excess = i64::try_from(get(&totals.excess, key)).unwrap_or(i64::MAX);
        meter.add_sum(resource, *version, narrow(*quantity), excess);
    }
    for run in open_runs(state, project) {
        meter.add_last(run, |version| totals.seconds(run, month, version));
    }
    meter
}
