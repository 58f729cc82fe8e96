//! Earlier labels of billed resources, so that past usage keeps the labels that it had.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::{RatedLine, Subject};
use nube_types::limits::LABEL_HISTORY_BYTES_MAX;
use nube_types::{Labels, Nanos, ProjectId, TimestampMs, label};

use crate::billing::ledger::{self, Ledger};
use crate::outcome::Refusal;
use crate::state::State;
use crate::table::Record;

/// Memory of a record besides the text of its labels.
const RECORD_BYTES: u64 = 256;

/// The labels that a resource had before a change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PastLabels {
    #[n(0)]
    pub project: ProjectId,
    /// Log index of the change.
    #[n(1)]
    pub index: u64,
    /// An instance also stands for its disk.
    #[n(2)]
    pub subject: Subject,
    /// Time of the change.
    #[n(3)]
    pub until: TimestampMs,
    #[n(4)]
    pub labels: Labels,
    /// A running sum over the project's earlier records, so that the limit needs no scan.
    #[n(5)]
    pub bytes_before: u64,
}

impl Record for PastLabels {
    type Key = (ProjectId, u64);

    fn key(&self) -> (ProjectId, u64) {
        (self.project, self.index)
    }
}

impl PastLabels {
    pub fn bytes(&self) -> u64 {
        RECORD_BYTES + label::bytes(&self.labels) as u64
    }
}

/// A project's records in memory, oldest first.
pub(crate) fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &PastLabels> {
    let records = state.past_labels.range_from((project, 0));
    records.take_while(move |past| past.project == project)
}

/// Records the labels that a resource had until now, if it has any usage.
pub(crate) fn keep(
    state: &mut State,
    project: ProjectId,
    subject: Subject,
    labels: Labels,
) -> Result<(), Refusal> {
    if !ledger::is_needed(state, subject) {
        return Ok(());
    }
    let newest = state.past_labels.last_up_to((project, u64::MAX));
    let newest = newest.filter(|past| past.project == project);
    let bytes_before = newest.map_or(0, |past| past.bytes_before + past.bytes());
    let oldest = of_project(state, project).next();
    let bytes_in_memory = bytes_before - oldest.map_or(0, |past| past.bytes_before);
    if bytes_in_memory >= LABEL_HISTORY_BYTES_MAX {
        return Err(Refusal::LimitReached {
            what: "bytes of earlier labels until this month is invoiced".to_owned(),
            limit: LABEL_HISTORY_BYTES_MAX,
        });
    }
    state.past_labels.put(PastLabels {
        project,
        index: state.index,
        subject,
        until: state.time,
        labels,
        bytes_before,
    });
    Ok(())
}

/// The labels of a ledger's subjects over time.
pub struct History<'a> {
    ledger: Ledger<'a>,
    /// The oldest comes first.
    changes: BTreeMap<Subject, Vec<&'a PastLabels>>,
}

impl<'a> History<'a> {
    pub fn from_ledger(ledger: Ledger<'a>) -> Self {
        let archived = ledger.archived.iter().flat_map(|rows| &rows.past_labels);
        let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for past in archived.chain(of_project(ledger.state, ledger.project)) {
            changes.entry(past.subject).or_default().push(past);
        }
        Self { ledger, changes }
    }

    /// The line's amount, divided by the seconds that it had each set of labels, oldest first. The
    /// shares add up exactly. Traffic is counted per day, so it gets the labels of the day's end.
    pub fn shares(&self, line: &RatedLine) -> Vec<(Option<&'a Labels>, Nanos)> {
        let changes = self.changes.get(&ledger::described_as(line.subject));
        let changes = changes.map_or(&[][..], Vec::as_slice);
        let first = changes.partition_point(|past| past.until < line.day.start());
        let mut shares = Vec::new();
        let mut assigned = Nanos(0);
        let mut assigned_quantity = 0;
        for past in &changes[first..] {
            let quantity = quantity_before(line, past.until);
            let covers_the_rest =
                quantity == line.quantity && (quantity > 0 || past.until >= line.day.end());
            if covers_the_rest {
                shares.push((Some(&past.labels), Nanos(line.amount.0 - assigned.0)));
                return shares;
            }
            if quantity > assigned_quantity {
                // Each share is the difference of two running sums, so rounding errors do not add
                // up.
                assigned_quantity = quantity;
                let proportional =
                    i128::from(line.amount.0) * i128::from(quantity) / i128::from(line.quantity);
                let amount_so_far = Nanos(i64::try_from(proportional).unwrap_or(line.amount.0));
                shares.push((Some(&past.labels), Nanos(amount_so_far.0 - assigned.0)));
                assigned = amount_so_far;
            }
        }
        let current = self.ledger.describe(line.subject).map(|(_, labels)| labels);
        shares.push((current, Nanos(line.amount.0 - assigned.0)));
        shares
    }
}

/// Returns how much of the line was used before this time. A run owes its minimum charge from its
/// start.
fn quantity_before(line: &RatedLine, at: TimestampMs) -> u64 {
    if at >= line.day.end() {
        return line.quantity;
    }
    let parts = line
        .parts
        .iter()
        .filter(|part| part.from.seconds() < at.seconds());
    let quantities = parts.map(|part| {
        let seconds_after = part.to.seconds().saturating_sub(at.seconds());
        part.quantity()
            .saturating_sub(seconds_after.saturating_mul(part.size))
    });
    quantities.fold(0, u64::saturating_add).min(line.quantity)
}
