//! Checks the bill a second time: integrates the committed history by itself and
//! compares the ledger and its rated lines with the result. It shares no arithmetic
//! with `rate` and `round`, because a mistake there would otherwise be repeated here
//! (invariants D1 and D2). `bill verify` and the simulator call it.
//!
//! ```text
//! transitions ─► history: runs ─► sums: seconds, minimum, amount ──┐
//! ledger ─► intervals: shape, doubles, overlaps, gaps vs. runs     ├─► findings
//! ledger ─► rate() ─► lines ───────────────────────────────────────┘
//! ```

mod history;
mod intervals;
mod sums;

use crate::subject::Subject;
use minicbor::{Decode, Encode};
use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::interval::UsageInterval;
use crate::line::{LineId, RatedLine};
use crate::price::PriceBook;
use crate::rate::rate;
use history::runs;
use intervals::compare;
pub use sums::amount_again;
use sums::{LineSums, line_sums};

/// What a committed entry did to the billing of one subject. Append-only:
/// histories are kept in the state and in snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum TransitionKind {
    /// The instance was committed as running. A run starts, unless one is already open.
    #[n(0)]
    Started,
    /// The guest has stopped: the run ends.
    #[n(1)]
    Stopped,
    /// The resource was deleted: the run ends.
    #[n(2)]
    DeleteRequested,
    /// The host was lost: the run ended at its last heartbeat.
    #[n(3)]
    HostLost {
        /// The last time the guest was known to run. If it is before the start of the run, the run
        /// is empty; if it is after the entry, the time of the entry counts.
        #[n(0)]
        last_proven: TimestampMs,
    },
    /// The guest shut down or failed on its own.
    #[n(4)]
    Failed,
    /// The storage size changed: its run ends, and the next one starts.
    #[n(5)]
    Resized,
    /// The run ended at this earlier time, as when a guest outlasts the time billed after a stop.
    #[n(6)]
    Overran {
        #[n(0)]
        until: TimestampMs,
    },
    /// The run of the previous boot ended at this time, and the next one starts.
    #[n(7)]
    Restarted {
        #[n(0)]
        ended: TimestampMs,
    },
    /// The instance fell asleep at this time: the run ends.
    #[n(8)]
    Slept(#[n(0)] TimestampMs),
    /// A run started at this time, by its host's journal. It continues one that ended with a sleep.
    #[n(9)]
    StartedAt(#[n(0)] TimestampMs),
    /// The instance will not wake again. An empty run carries the rest of its minimum charge.
    #[n(10)]
    EndedAsleep,
}

impl TransitionKind {
    pub fn starts_a_run(self) -> bool {
        matches!(
            self,
            Self::Started
                | Self::Resized
                | Self::Restarted { .. }
                | Self::StartedAt(_)
                | Self::EndedAsleep
        )
    }
}

/// What one committed entry did to one subject. An entry may affect many subjects, which then have
/// the same index and time.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Transition {
    /// Log index of the entry.
    #[n(0)]
    pub index: u64,
    /// Replicated time of the entry.
    #[n(1)]
    pub at: TimestampMs,
    #[n(2)]
    pub subject: Subject,
    /// The project that pays.
    #[n(3)]
    pub project: ProjectId,
    /// The key of the price book: the name of the instance type at that time.
    #[n(4)]
    pub resource: String,
    #[n(5)]
    pub kind: TransitionKind,
    /// MiB of storage from here on; 1 for subjects that are billed by time alone.
    #[n(6)]
    pub size: u64,
}

/// Seconds and amount of one line, computed either from the history or from the ledger.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LineSum {
    pub seconds: u64,
    /// Seconds charged in addition to the use.
    pub minimum_seconds_added: u64,
    pub amount: Nanos,
}

/// A value of an interval that can disagree with the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    Project,
    Resource,
    Run,
    /// Start, in another second.
    Start,
    /// End, in another second, or open on one side and closed on the other.
    End,
    EndIndex,
    Size,
}

/// One disagreement between ledger and history. Seconds are counted since the epoch,
/// and ranges are half-open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The history itself goes back in index or time, so it proves nothing.
    HistoryOutOfOrder {
        /// Log index of the entry that goes back.
        index: u64,
    },
    /// An interval ends before it starts, or has only some of end, index and reason.
    Malformed { subject: Subject, run: u32 },
    /// The ledger holds a run, or a start index, more than once.
    Double {
        subject: Subject,
        run: u32,
        start_index: u64,
    },
    /// Two intervals of one instance share seconds.
    Overlap {
        subject: Subject,
        /// The run that started first.
        run: u32,
        /// The run that started while the first one was still billed.
        other_run: u32,
        /// First second that both bill.
        from: u64,
        /// End of the seconds that both bill.
        to: u64,
    },
    /// The history has a run that the ledger lacks.
    Missing {
        subject: Subject,
        /// Log index of the start of the run.
        start_index: u64,
        /// First unbilled second.
        from: u64,
        /// End of the unbilled seconds.
        to: u64,
    },
    /// The ledger lacks billable seconds of a run that it knows.
    Gap {
        subject: Subject,
        run: u32,
        /// First unbilled second.
        from: u64,
        /// End of the unbilled seconds.
        to: u64,
    },
    /// The ledger bills seconds of a known run that the history does not prove.
    Excess {
        subject: Subject,
        run: u32,
        /// First second without proof.
        from: u64,
        /// End of those seconds.
        to: u64,
    },
    /// The ledger has a run that the history does not know.
    Unproven {
        subject: Subject,
        run: u32,
        /// The log index that the ledger gives, at which no instance started.
        start_index: u64,
    },
    /// An interval and the history disagree about a value.
    Differs {
        subject: Subject,
        run: u32,
        field: Field,
    },
    /// A rated line is not what the history adds up to.
    Line {
        line: LineId,
        /// Computed from the history.
        history: LineSum,
        /// Rated from the ledger.
        ledger: LineSum,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    pub runs: usize,
    pub intervals: usize,
    pub lines: usize,
    pub seconds: u64,
    /// Empty if the bill matches the history.
    pub findings: Vec<Finding>,
}

impl Report {
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty()
    }
}

/// Compares the ledger with the committed history as of an instant. The history must be complete,
/// from the cluster's first entry on, and in log order.
pub fn verify(
    transitions: &[Transition],
    ledger: &[UsageInterval],
    book: &PriceBook,
    as_of: TimestampMs,
) -> Report {
    let mut findings = Vec::new();
    let runs = runs(transitions, as_of, &mut findings);
    let ledger: Vec<_> = ledger
        .iter()
        .filter(|interval| interval.start <= as_of)
        .collect();
    compare(&runs, &ledger, as_of, &mut findings);
    let lines = rate(
        ledger.iter().copied(),
        book,
        as_of,
        TimestampMs(0)..TimestampMs(u64::MAX),
    );
    compare_lines(&lines, line_sums(&runs, book), &mut findings);
    Report {
        runs: runs.len(),
        intervals: ledger.len(),
        lines: lines.len(),
        seconds: runs.iter().map(|run| run.to - run.from).sum(),
        findings,
    }
}

/// Reports each rated line that differs from the history's sum, and each sum without a line.
fn compare_lines(lines: &[RatedLine], mut proven: LineSums, findings: &mut Vec<Finding>) {
    for line in lines {
        let ledger = LineSum {
            seconds: line.seconds,
            minimum_seconds_added: line.minimum_seconds_added,
            amount: line.amount,
        };
        let history = proven
            .remove(&(line.project, line.id()))
            .unwrap_or_default();
        if history != ledger {
            findings.push(Finding::Line {
                line: line.id(),
                history,
                ledger,
            });
        }
    }
    let unbilled = proven
        .into_iter()
        .map(|((_, line), history)| Finding::Line {
            line,
            history,
            ledger: LineSum::default(),
        });
    findings.extend(unbilled);
}
