//! Reads one project's usage, from memory and from rows that were archived.

pub mod totals;

use std::ops::Range;
use std::sync::LazyLock;

use minicbor::{Decode, Encode};
use nube_billing::statement::{self, Charge, Item, Meter};
use nube_billing::{PriceBook, RatedLine, Subject, Transition, UsageInterval, UtcMonth};
use nube_types::limits::{HISTORY_BYTES_MIN, HISTORY_BYTES_PER_INSTANCE};
use nube_types::{Labels, Name, Nanos, ProjectId, TimestampMs};

use crate::billing::invoice::{self, Invoice};
use crate::billing::traffic::TrafficUsage;
use crate::billing::{books, budget, usage};
use crate::cluster::version;
use crate::identity::child;
use crate::label::history::PastLabels;
use crate::state::State;
use crate::table::Record;
use crate::{Kind, Refusal, label};

/// The name of [`Subject::Kept`] on a bill.
static KEPT: LazyLock<Name> = LazyLock::new(|| Name::new("kept-files").expect("a host name"));
static NO_LABELS: Labels = Labels::new();

/// What a bill shows about a resource. It is stored once the resource itself is gone.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Description {
    /// An instance also stands for its disk.
    #[n(0)]
    pub subject: Subject,
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub labels: Labels,
    /// The project whose limit it counts against, or `None` before cluster version 2.
    #[n(3)]
    pub project: Option<ProjectId>,
}

impl Record for Description {
    type Key = Subject;
    fn key(&self) -> Subject {
        self.subject
    }
}

/// Archived rows of one project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Rows {
    #[n(0)]
    pub intervals: Vec<UsageInterval>,
    #[n(1)]
    pub transitions: Vec<Transition>,
    #[n(2)]
    pub traffic: Vec<TrafficUsage>,
    /// The descriptions are ordered by subject.
    #[n(3)]
    pub descriptions: Vec<Description>,
    /// The oldest comes first.
    #[cbor(n(4), skip_if = "Vec::is_empty")]
    pub past_labels: Vec<PastLabels>,
    /// The invoices are in the order of their numbers.
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub invoices: Vec<Invoice>,
}

/// Returns the subjects of a project that have rows in memory.
pub fn subjects(state: &State, project: ProjectId) -> impl Iterator<Item = Subject> {
    let billed = state.derived.billed.range((project, Subject::FIRST)..);
    billed
        .take_while(move |(owner, _)| *owner == project)
        .map(|(_, subject)| *subject)
}

/// Returns the projects that have rows in memory, in id order from `first` on.
pub fn projects(state: &State, first: ProjectId) -> impl Iterator<Item = ProjectId> {
    let first_project_from = |first| {
        let mut billed = state.derived.billed.range((first, Subject::FIRST)..);
        billed.next().map(|(project, _)| *project)
    };
    std::iter::successors(first_project_from(first), move |last: &ProjectId| {
        first_project_from(ProjectId(last.0.checked_add(1)?))
    })
}

pub(crate) fn runs(state: &State, subject: Subject) -> impl Iterator<Item = &UsageInterval> {
    let runs = state.usage.range_from((subject, 0));
    runs.take_while(move |run| run.subject == subject)
}

pub(crate) fn traffic(state: &State, subject: Subject) -> impl Iterator<Item = &TrafficUsage> {
    let rows = match subject {
        Subject::Instance(id) => Some(state.traffic_usage.range_from((id, (0, 0)))),
        _ => None,
    };
    let rows = rows.into_iter().flatten();
    rows.take_while(move |row| Subject::from(row.instance) == subject)
}

/// Returns the key of a subject's [`Description`].
pub(crate) fn described_as(subject: Subject) -> Subject {
    subject.instance().map_or(subject, Subject::Instance)
}

/// Returns the name and labels of a resource that still exists.
pub(crate) fn existing(state: &State, subject: Subject) -> Option<(&Name, &Labels)> {
    let labels = |kind, id| label::labels_of(state, kind, id);
    Some(match subject {
        Subject::Instance(id) | Subject::Disk(id) | Subject::Asleep(id) | Subject::Memory(id) => {
            let instance = state.instances.get(&id)?;
            (&instance.name, &instance.labels)
        }
        Subject::Address(id) => (&state.addresses.get(&id)?.name, labels(Kind::Address, id.0)),
        Subject::Image(id) => {
            let image = state.images.get(&id).filter(|image| !image.deleted)?;
            (image.name(), labels(Kind::Image, id.0))
        }
        Subject::ExposedPort(id) => (
            &state.exposed_ports.get(&id)?.name,
            labels(Kind::ExposedPort, id.0),
        ),
        Subject::Kept(id) => {
            state.projects.get(&id)?;
            (&KEPT, &NO_LABELS)
        }
        Subject::Volume(id) => (&state.volumes.get(&id)?.name, labels(Kind::Volume, id.0)),
        Subject::Backup(id) => (&state.backups.get(&id)?.name, labels(Kind::Backup, id.0)),
        Subject::Snapshot(id) => (
            &state.snapshots.get(&id)?.name,
            labels(Kind::Snapshot, id.0),
        ),
    })
}

/// Returns whether rows in memory need the description with this key.
pub(crate) fn is_needed(state: &State, key: Subject) -> bool {
    key.with_parts().any(|subject| has_rows(state, subject))
}

pub(crate) fn has_rows(state: &State, subject: Subject) -> bool {
    runs(state, subject).next().is_some() || traffic(state, subject).next().is_some()
}

pub(crate) fn description(state: &State, subject: Subject) -> Option<Description> {
    let subject = described_as(subject);
    let existing = existing(state, subject).map(|(name, labels)| Description {
        subject,
        name: name.clone(),
        labels: labels.clone(),
        project: None,
    });
    existing.or_else(|| state.descriptions.get(&subject).cloned())
}

/// Stores a billed resource's description. Call it before the resource's record is removed.
pub(crate) fn keep_description(state: &mut State, subject: impl Into<Subject>) {
    let subject = subject.into();
    if version::current(state) >= version::BILLING
        && is_needed(state, subject)
        && let Some(mut description) = description(state, subject)
    {
        if version::current(state) >= version::ACCOUNTING {
            let mut runs = subject
                .with_parts()
                .filter_map(|part| usage::newest(state, part));
            description.project = runs.next().map(|run| run.project);
        }
        forget_description(state, description.subject);
        state.derived.totals.count_description(&description, true);
        state.descriptions.put(description);
    }
}

pub(crate) fn forget_description(state: &mut State, key: Subject) {
    if let Some(description) = state.descriptions.get(&key) {
        state.derived.totals.count_description(description, false);
    }
    state.descriptions.remove(&key);
}

/// Refuses what would add rows while the project's past fills the memory that it may take.
pub(crate) fn check_room(state: &State, project: ProjectId) -> Result<(), Refusal> {
    check_share(state, project, 1)
}

/// Refuses while the project's past fills one of `parts` equal shares of that memory.
pub(crate) fn check_share(state: &State, project: ProjectId, parts: u64) -> Result<(), Refusal> {
    let instances = state
        .projects
        .get(&project)
        .map(|project| project.quota.instances);
    let limit = HISTORY_BYTES_PER_INSTANCE
        .saturating_mul(instances.unwrap_or_default())
        .saturating_add(HISTORY_BYTES_MIN)
        / parts;
    if state.derived.totals.bytes(project) < limit || version::current(state) < version::ACCOUNTING
    {
        return Ok(());
    }
    let what = "bytes of usage records and deleted resources until their month is invoiced; a \
                higher quota of instances allows more";
    Err(Refusal::LimitReached {
        what: what.to_owned(),
        limit,
    })
}

/// One project's usage.
#[derive(Clone, Copy)]
pub struct Ledger<'a> {
    pub state: &'a State,
    pub project: ProjectId,
    /// The rows from the archive files that the period of interest needs, oldest first.
    pub archived: &'a [&'a Rows],
}

impl<'a> Ledger<'a> {
    /// Returns a ledger without archived rows. It is complete for the months not yet invoiced.
    pub fn live(state: &'a State, project: ProjectId) -> Self {
        Self {
            state,
            project,
            archived: &[],
        }
    }

    /// Returns all intervals, ordered by subject and run.
    pub fn intervals(self) -> Vec<&'a UsageInterval> {
        let live = subjects(self.state, self.project).flat_map(|subject| runs(self.state, subject));
        let archived = self.archived.iter().flat_map(|rows| &rows.intervals);
        let mut intervals: Vec<_> = archived.chain(live).collect();
        intervals.sort_by_key(|interval| interval.key());
        intervals
    }

    /// Returns the intervals in memory that follow a key, in order.
    pub fn live_after(
        self,
        key: Option<(Subject, u32)>,
    ) -> impl Iterator<Item = &'a UsageInterval> {
        let first = key.unwrap_or((Subject::FIRST, 0));
        let (first_subject, _) = first;
        let billed = self
            .state
            .derived
            .billed
            .range((self.project, first_subject)..);
        let of_project = billed.take_while(move |(owner, _)| *owner == self.project);
        of_project.flat_map(move |&(_, subject)| {
            let runs = self.state.usage.range_from(first.max((subject, 0)));
            let runs = runs.take_while(move |run| run.subject == subject);
            runs.filter(move |run| Some(run.key()) > key)
        })
    }

    pub fn traffic(self) -> impl Iterator<Item = &'a TrafficUsage> {
        let live = subjects(self.state, self.project)
            .flat_map(move |subject| traffic(self.state, subject));
        let archived = self.archived.iter().flat_map(|rows| &rows.traffic);
        archived.chain(live)
    }

    /// Returns the subject's name and labels, if they are known.
    pub fn describe(self, subject: Subject) -> Option<(&'a Name, &'a Labels)> {
        let key = described_as(subject);
        let archived = |rows: &&'a Rows| {
            let position = rows
                .descriptions
                .binary_search_by_key(&key, |description| description.subject);
            rows.descriptions.get(position.ok()?)
        };
        existing(self.state, key).or_else(|| {
            let live = self.state.descriptions.get(&key);
            let description = live.or_else(|| self.archived.iter().rev().find_map(archived))?;
            Some((&description.name, &description.labels))
        })
    }

    /// Returns the bill's lines, in no particular order.
    pub fn lines(
        self,
        is_wanted: impl Fn(Subject) -> bool,
        range: Range<TimestampMs>,
    ) -> Vec<RatedLine> {
        let book = &self.state.prices;
        let now = self.state.time;
        let intervals = self.intervals().into_iter();
        let intervals = intervals.filter(|interval| is_wanted(interval.subject));
        let traffic = self.traffic().filter(|row| is_wanted(row.instance.into()));
        let mut lines = nube_billing::rate(intervals, book, now, range.clone());
        let traffic = traffic.map(TrafficUsage::row);
        lines.extend(nube_billing::rate_traffic(traffic, book, range));
        lines
    }

    /// Returns the month's charges so far.
    pub fn items(self, month: UtcMonth) -> Vec<Item> {
        let Self { state, project, .. } = self;
        if month < books::first_uninvoiced(state, project) {
            return self.recount(month);
        }
        finish(
            state,
            project,
            month,
            totals::meter(state, project, month, state.time),
        )
    }

    /// Computes the month's charges from every row, without the running totals.
    pub fn recount(self, month: UtcMonth) -> Vec<Item> {
        let meter = self.meter(&self.state.prices, month, self.state.time, None);
        let is_child = child::parent_of(self.state, self.project).is_some();
        if is_child || month >= books::first_uninvoiced(self.state, self.project) {
            return finish(self.state, self.project, month, meter);
        }
        // An invoiced month no longer has a budget record, so its invoice shows what was waived.
        let original_invoice = self
            .invoices()
            .find(|invoice| invoice.document.month == month);
        let mut lines = original_invoice
            .into_iter()
            .flat_map(|invoice| &invoice.document.lines);
        let line = lines.find(|line| line.item.charge == Charge::SpendingLimit);
        with_waived(meter, Nanos(line.map_or(0, |line| -line.item.exact.0)))
    }

    /// Returns the project's invoices in the order of their numbers.
    pub fn invoices(self) -> impl DoubleEndedIterator<Item = &'a Invoice> {
        let archived = self.archived.iter().flat_map(|rows| &rows.invoices);
        archived.chain(invoice::of_project(self.state, self.project))
    }

    /// Returns the month's charges if today's resources stay and traffic keeps its average.
    pub fn forecast(self) -> Nanos {
        let state = self.state;
        let month = UtcMonth::containing(state.time);
        let mut meter = totals::meter(state, self.project, month, month.end());
        let version = state.prices.version_at(state.time);
        let bytes = self.expected_traffic(month.end().since_ms(state.time));
        meter.add_traffic(version.map_or(0, |version| version.version), bytes);
        statement::net(&finish(state, self.project, month, meter))
    }

    /// Returns the bytes to expect in this time, at the average of the current month.
    pub fn expected_traffic(self, duration_ms: u64) -> u64 {
        const DAY_MS: u64 = 86_400_000;
        let month = UtcMonth::containing(self.state.time);
        let sent = u128::from(self.state.derived.totals.traffic(self.project, month));
        // The first minutes of a month say little about the rest.
        let passed_ms = self.state.time.since_ms(month.start()).max(DAY_MS);
        let expected = sent.saturating_mul(duration_ms.into()) / u128::from(passed_ms);
        u64::try_from(expected).unwrap_or(u64::MAX)
    }

    /// Returns what the whole current month would cost under the newest version of `book` alone.
    pub fn repriced(self, book: &PriceBook) -> Nanos {
        let month = UtcMonth::containing(self.state.time);
        let Some(mut version) = book.versions.last().cloned() else {
            return Nanos(0);
        };
        version.effective_from = TimestampMs(0);
        let number = version.version;
        let book = PriceBook {
            currency: String::new(),
            versions: vec![version],
        };
        let mut meter = self.meter(&book, month, month.end(), Some(number));
        let bytes = self.expected_traffic(month.end().since_ms(self.state.time));
        meter.add_traffic(number, bytes);
        statement::net(&meter.finish())
    }

    /// Meters every row. `version` replaces the price version that traffic was recorded under.
    fn meter(
        self,
        book: &'a PriceBook,
        month: UtcMonth,
        as_of: TimestampMs,
        version: Option<u32>,
    ) -> Meter<'a> {
        let mut meter = new_meter(self.state, book, self.project, month, as_of);
        for interval in self.intervals() {
            meter.add(interval);
        }
        for row in self.traffic().filter(|row| row.month() == month) {
            meter.add_traffic(version.unwrap_or(row.price_version), row.bytes_out);
        }
        meter
    }
}

/// Returns an empty meter for the project. A child gets its parent's discount, but no free units,
/// because a tenant could multiply those by creating children.
pub(crate) fn new_meter<'a>(
    state: &State,
    book: &'a PriceBook,
    project: ProjectId,
    month: UtcMonth,
    as_of: TimestampMs,
) -> Meter<'a> {
    match child::parent_of(state, project) {
        Some(parent) => Meter::new(book, parent, month, as_of).without_free_units(),
        None => Meter::new(book, project, month, as_of),
    }
}

/// Returns the metered items of an uninvoiced month, and what a spending limit has waived of them.
pub(crate) fn finish(
    state: &State,
    project: ProjectId,
    month: UtcMonth,
    meter: Meter<'_>,
) -> Vec<Item> {
    with_waived(meter, budget::waiver::total(state, project, month))
}

fn with_waived(meter: Meter<'_>, waived: Nanos) -> Vec<Item> {
    let mut items = meter.finish();
    // Runs of a lost host may have been cut back since.
    let Nanos(waived) = waived.min(statement::compute(&items));
    if waived > 0 {
        items.push(Item {
            charge: Charge::SpendingLimit,
            exact: Nanos(-waived),
        });
    }
    items
}
