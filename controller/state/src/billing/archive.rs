//! Moves invoiced usage, old invoices and old events out of memory. The leader writes some rows to
//! a file, and stores it on a majority of the controllers. An entry then records the file's
//! checksum and drops those rows. A row is in memory or in one file, never in both.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use nube_billing::{Subject, Transition, UsageInterval, UtcMonth};
use nube_types::limits::{EVENTS_MAX, INVOICE_OPEN_MONTHS};
use nube_types::{InstanceId, ProjectId, TimestampMs};

use crate::billing::books::{self, Closing};
use crate::billing::ledger::{self, Rows};
use crate::billing::{closing, invoice};
use crate::cluster::event::{Event, EventId};
use crate::cluster::version;
use crate::command::Command;
use crate::label::history;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::storage::image::Blob;
use crate::table::Record;

/// Other writes wait while this many are dropped, and a bill decodes whole files.
const ROWS_PER_FILE: usize = 512;
const LABEL_BYTES_PER_FILE: u64 = 256 * 1024;
const EVENTS_PER_FILE: usize = 2_048;
const INVOICES_PER_FILE: usize = 128;
/// The limit bounds the search for one file's rows.
const SUBJECTS_PER_FILE: usize = 100_000;
/// The limit bounds the disk space that a flood of events takes. The rest is dropped, as `event`
/// describes.
const EVENT_FILES_PER_DAY: usize = 128;
const DAY_MS: u64 = 86_400_000;

/// The record of one file.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Archive {
    /// Counts from 1 without gaps, in the order in which the files were recorded.
    #[n(0)]
    pub number: u64,
    #[n(1)]
    pub file: Blob,
    /// Its rows are older than this.
    #[n(2)]
    pub until: TimestampMs,
    /// The owners of its rows, in id order.
    #[n(3)]
    pub projects: Vec<ProjectId>,
    /// The log index and ordinal of its first event; `None` for other files.
    #[n(4)]
    pub first_event: Option<(u64, u32)>,
    /// No run in it is outside these two. `None` in a file of usage from before cluster version 2.
    #[n(5)]
    pub runs: Option<(RunKey, RunKey)>,
    /// The numbers of its first and last invoice; `None` for other files.
    #[n(6)]
    pub invoices: Option<(u64, u64)>,
}

pub type RunKey = (ProjectId, (Subject, u32));

impl Record for Archive {
    type Key = u64;
    fn key(&self) -> u64 {
        self.number
    }
}

impl Archive {
    pub fn has(&self, project: ProjectId) -> bool {
        self.projects.binary_search(&project).is_ok()
    }
}

/// What a file holds; see `codec::encode_archive`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Contents {
    #[n(0)]
    pub usage: BTreeMap<ProjectId, Rows>,
    #[n(1)]
    pub events: Vec<Event>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Dropped {
    #[n(0)]
    Usage {
        #[n(0)]
        intervals: Vec<(Subject, u32)>,
        #[n(1)]
        traffic: Vec<(InstanceId, (u32, u32))>,
        /// The end of the sealed months.
        #[n(2)]
        until: TimestampMs,
        /// Where to continue; `None` if nothing is left.
        #[n(3)]
        next: Option<(ProjectId, Subject)>,
    },
    /// The log indexes and ordinals of the first and the last.
    #[n(1)]
    Events(#[n(0)] (u64, u32), #[n(1)] (u64, u32)),
    /// The keys of earlier labels, and the end of the sealed months.
    #[n(2)]
    Labels(#[n(0)] Vec<(ProjectId, u64)>, #[n(1)] TimestampMs),
    #[n(3)]
    Invoices {
        /// The oldest ones, up to this number.
        #[n(0)]
        last: u64,
        /// The digest of the leader's table. Another one means that an invoice has changed since.
        #[n(1)]
        digest: [u64; 4],
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ArchiveRows {
    /// The next number in the leader's view. Another one means that the rows have changed since.
    #[n(0)]
    pub number: u64,
    /// `None` if there were no rows.
    #[n(1)]
    pub file: Option<Blob>,
    #[n(2)]
    pub projects: Vec<ProjectId>,
    #[n(3)]
    pub dropped: Dropped,
}

/// The next rows to archive.
pub struct Batch {
    pub contents: Contents,
    number: u64,
    dropped: Dropped,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.contents == Contents::default()
    }

    /// Returns the command. `file` holds the encoded contents, unless the batch is empty.
    pub fn command(self, file: Option<Blob>) -> Command {
        let owners = self
            .contents
            .events
            .iter()
            .filter_map(|event| event.project);
        let projects: BTreeSet<_> = self.contents.usage.into_keys().chain(owners).collect();
        Command::ArchiveRows(ArchiveRows {
            number: self.number,
            file,
            projects: projects.into_iter().collect(),
            dropped: self.dropped,
        })
    }
}

/// Returns the files that may hold usage or invoices from `since` on, newest first.
pub fn usage_since(state: &State, since: TimestampMs) -> impl Iterator<Item = &Archive> {
    let archives = state.archives.iter().rev();
    let archives = archives.filter(|archive| archive.first_event.is_none());
    // A file of invoices is newer than the usage of its months.
    let archives =
        archives.take_while(move |archive| archive.until > since || archive.invoices.is_some());
    archives.filter(move |archive| archive.until > since)
}

/// Returns the files of invoices with their first and last numbers, oldest first.
pub fn invoices(state: &State) -> impl DoubleEndedIterator<Item = (&Archive, (u64, u64))> {
    state
        .archives
        .iter()
        .filter_map(|archive| Some((archive, archive.invoices?)))
}

/// Returns the files of events, newest first.
pub fn events(state: &State) -> impl Iterator<Item = &Archive> {
    let archives = state.archives.iter().rev();
    archives.filter(|archive| archive.first_event.is_some())
}

/// Returns the next rows to archive, if any are due.
pub fn plan(state: &State) -> Option<Batch> {
    let (contents, dropped) = match books::current(state).closing {
        Some(Closing::Archiving(first)) => {
            next_labels(state).unwrap_or_else(|| next_usage(state, first))
        }
        _ => next_invoices(state).or_else(|| next_events(state))?,
    };
    Some(Batch {
        contents,
        number: state.archives.len() as u64 + 1,
        dropped,
    })
}

/// Returns the next replaced labels to archive: those that ended within the sealed months.
fn next_labels(state: &State) -> Option<(Contents, Dropped)> {
    let until = books::sealed_until(state);
    // The table is ordered by project, so this jumps from one project's oldest labels to the
    // next's.
    let first_project_from = |project| {
        state
            .past_labels
            .range_from((project, 0))
            .next()
            .map(|past| past.project)
    };
    let next_project = |last: &ProjectId| first_project_from(ProjectId(last.0.checked_add(1)?));
    let old =
        std::iter::successors(first_project_from(ProjectId(0)), next_project).flat_map(|project| {
            history::of_project(state, project).take_while(|past| past.until < until)
        });
    let mut contents = Contents::default();
    let mut keys = Vec::new();
    let mut bytes = 0;
    for past in old.take(ROWS_PER_FILE) {
        let rows = contents.usage.entry(past.project).or_default();
        rows.past_labels.push(past.clone());
        keys.push(past.key());
        bytes += past.bytes();
        if bytes > LABEL_BYTES_PER_FILE {
            break;
        }
    }
    (!keys.is_empty()).then_some((contents, Dropped::Labels(keys, until)))
}

/// Returns the next invoices to archive. The newest stays, because the next is chained to it.
fn next_invoices(state: &State) -> Option<(Contents, Dropped)> {
    let sealed = books::current(state)
        .sealed
        .filter(|_| version::current(state) >= version::ACCOUNTING)?;
    let kept_from = UtcMonth(sealed.next().0.saturating_sub(INVOICE_OPEN_MONTHS)).first_day();
    let count = state
        .invoices
        .len()
        .saturating_sub(1)
        .min(INVOICES_PER_FILE);
    let oldest = state.invoices.iter().take(count);
    let mut contents = Contents::default();
    let mut last = None;
    for old in oldest.take_while(|invoice| invoice.document.issued < kept_from) {
        let rows = contents.usage.entry(old.document.project).or_default();
        rows.invoices.push(invoice::Invoice {
            archived_credit: Some(invoice::credit::credited_due(state, old)),
            ..old.clone()
        });
        last = Some(old.key());
    }
    let last = last?;
    let digest = state.invoices.digest();
    Some((contents, Dropped::Invoices { last, digest }))
}

/// Returns the next events to archive: those of sealed months, or the oldest ones of any age once
/// the log is more than half full.
fn next_events(state: &State) -> Option<(Contents, Dropped)> {
    let sealed_until = books::sealed_until(state);
    let is_crowded = state.events.len() > EVENTS_MAX / 2;
    let oldest = state.events.iter().take(EVENTS_PER_FILE);
    let old: Vec<_> = oldest
        .take_while(|event| is_crowded || event.at < sealed_until)
        .collect();
    let id = |event: &&Event| (event.index, event.ordinal);
    let dropped = Dropped::Events(id(old.first()?), id(old.last()?));
    let last_day_files =
        events(state).take_while(|archive| state.time.since_ms(archive.until) < DAY_MS);
    if version::current(state) < version::BILLING || last_day_files.count() >= EVENT_FILES_PER_DAY {
        return None;
    }
    let contents = Contents {
        usage: BTreeMap::new(),
        events: old.into_iter().cloned().collect(),
    };
    Some((contents, dropped))
}

/// Returns the transitions of a run. One that also starts the next run belongs to that run.
fn transitions<'a>(state: &'a State, run: &UsageInterval) -> impl Iterator<Item = &'a Transition> {
    let at = |index| state.transitions.get(&(index, run.subject));
    let end = run.end_index.filter(|end| *end != run.start_index);
    let end = end
        .and_then(at)
        .filter(|transition| !transition.kind.starts_a_run());
    at(run.start_index).into_iter().chain(end)
}

/// Collects the runs and the traffic of sealed months, from the subject `first` on, until one file
/// is full.
fn next_usage(state: &State, first: (ProjectId, Subject)) -> (Contents, Dropped) {
    let until = books::sealed_until(state);
    let mut contents = Contents::default();
    let mut intervals = Vec::new();
    let mut traffic = Vec::new();
    let mut next = None;
    for (count, &(project, subject)) in state.derived.billed.range(first..).enumerate() {
        // The last run of an existing resource stays, because the next run's number follows it.
        let exists = ledger::existing(state, subject).is_some();
        let is_archivable = |run: &&UsageInterval| {
            run.end.is_some_and(|end| end < until)
                && (!exists || state.usage.get(&(subject, run.run + 1)).is_some())
        };
        let rows_left = ROWS_PER_FILE - intervals.len() - traffic.len();
        let runs = ledger::runs(state, subject).take_while(is_archivable);
        let runs: Vec<_> = runs.take(rows_left).collect();
        let days =
            ledger::traffic(state, subject).take_while(|usage| usage.row().day.start() < until);
        let days: Vec<_> = days.take(rows_left - runs.len()).collect();
        if !runs.is_empty() || !days.is_empty() {
            let rows = contents.usage.entry(project).or_default();
            intervals.extend(runs.iter().map(|run| run.key()));
            traffic.extend(days.iter().map(|row| row.key()));
            let run_transitions = runs.iter().flat_map(|run| transitions(state, run));
            rows.transitions.extend(run_transitions.cloned());
            rows.intervals.extend(runs.into_iter().cloned());
            rows.traffic.extend(days.into_iter().cloned());
            rows.descriptions
                .extend(ledger::description(state, subject));
        }
        if intervals.len() + traffic.len() == ROWS_PER_FILE || count == SUBJECTS_PER_FILE {
            next = Some((project, subject));
            break;
        }
    }
    for rows in contents.usage.values_mut() {
        rows.descriptions
            .sort_by_key(|description| description.subject);
        rows.descriptions.dedup();
    }
    let dropped = Dropped::Usage {
        intervals,
        traffic,
        until,
        next,
    };
    (contents, dropped)
}

/// Drops the rows that a file holds from memory, and records the file.
pub(crate) fn apply(state: &mut State, command: &ArchiveRows) -> Result<Outcome, Refusal> {
    if command.number != state.archives.len() as u64 + 1 {
        return Err(closing::stale());
    }
    let mut runs = None;
    let mut invoices = None;
    let (until, first_event) = match &command.dropped {
        Dropped::Usage {
            intervals,
            traffic,
            until,
            next,
        } => {
            let is_archiving = matches!(books::current(state).closing, Some(Closing::Archiving(_)));
            if !is_archiving || *until != books::sealed_until(state) {
                return Err(closing::stale());
            }
            runs = run_key_bounds(state, intervals);
            drop_usage(state, intervals, traffic);
            if next.is_none() {
                crate::compute::instance::sleep::resend_policies(state);
            }
            books::update(state, |books| books.closing = next.map(Closing::Archiving));
            (*until, None)
        }
        Dropped::Labels(keys, until) => {
            if *until != books::sealed_until(state) {
                return Err(closing::stale());
            }
            runs = run_key_bounds(state, &[]);
            keys.iter().for_each(|key| state.past_labels.remove(key));
            (*until, None)
        }
        Dropped::Invoices { last, digest } => {
            let first = state.invoices.iter().next().map(Record::key);
            let is_old = first <= Some(*last) && *last < invoice::numbering::last(state);
            if *digest != state.invoices.digest() || !is_old || command.file.is_none() {
                return Err(closing::stale());
            }
            invoices = first.zip(Some(*last));
            (drop_invoices(state, *last), None)
        }
        Dropped::Events(first, (last_index, last_ordinal)) => {
            drop_events(state, EventId(*last_index, *last_ordinal));
            (state.time, Some(*first))
        }
    };
    if let Some(file) = command.file.clone() {
        state.archives.put(Archive {
            number: command.number,
            file,
            until,
            projects: command.projects.clone(),
            first_event,
            runs,
            invoices,
        });
    }
    Ok(Outcome::Done)
}

/// Returns the lowest and the highest key of these runs, for [`Archive::runs`].
fn run_key_bounds(state: &State, intervals: &[(Subject, u32)]) -> Option<(RunKey, RunKey)> {
    let runs = intervals.iter().filter_map(|key| state.usage.get(key));
    let keys = runs.map(|run| (run.project, run.key()));
    let no_runs = (ProjectId(0), (Subject::FIRST, 0));
    let bounds = keys
        .clone()
        .min()
        .zip(keys.max())
        .unwrap_or((no_runs, no_runs));
    (version::current(state) >= version::ACCOUNTING).then_some(bounds)
}

/// Drops the invoices up to the number `last`, and returns the end of their newest month.
fn drop_invoices(state: &mut State, last: u64) -> TimestampMs {
    let old = state
        .invoices
        .iter()
        .take_while(|invoice| invoice.key() <= last);
    let old: Vec<_> = old
        .map(|invoice| {
            (
                invoice.document.project,
                invoice.key(),
                invoice.document.month,
            )
        })
        .collect();
    for &(project, number, _) in &old {
        state.derived.invoiced.remove(&(project, number));
        state.invoices.remove(&number);
    }
    old.iter()
        .map(|(.., month)| month.end())
        .max()
        .unwrap_or_default()
}

/// Drops these runs and traffic rows, and the descriptions that no remaining row needs.
fn drop_usage(
    state: &mut State,
    intervals: &[(Subject, u32)],
    traffic: &[(InstanceId, (u32, u32))],
) {
    let mut touched = BTreeSet::new();
    for key in intervals {
        let Some(run) = state.usage.get(key) else {
            continue;
        };
        touched.insert((run.project, run.subject));
        state.derived.totals.count_run(&state.prices, run, false);
        let transition_keys: Vec<_> = transitions(state, run).map(Record::key).collect();
        transition_keys
            .iter()
            .for_each(|key| state.transitions.remove(key));
        state.usage.remove(key);
    }
    for key in traffic {
        let Some(row) = state.traffic_usage.get(key) else {
            continue;
        };
        touched.insert((row.project, row.instance.into()));
        state.derived.totals.count_traffic(row, false);
        state.traffic_counters.update(&row.instance, |counter| {
            let (sent, received) = counter.archived.unwrap_or_default();
            counter.archived = Some((sent + row.bytes_out, received + row.bytes_in));
        });
        state.traffic_usage.remove(key);
    }
    for (project, subject) in touched {
        if ledger::has_rows(state, subject) {
            continue;
        }
        state.derived.billed.remove(&(project, subject));
        let key = ledger::described_as(subject);
        if !ledger::is_needed(state, key) {
            ledger::forget_description(state, key);
        }
    }
}

fn drop_events(state: &mut State, last: EventId) {
    let old = state.events.iter().take_while(|event| event.key() <= last);
    let old: Vec<_> = old.map(|event| (event.ring(), event.key())).collect();
    for (ring, id) in old {
        state.derived.event_rings.remove(&ring, &id);
        state.events.remove(&id);
    }
}
