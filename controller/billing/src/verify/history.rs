//! Computes from the committed transitions when each subject was billable. It does not read
//! the ledger, which is compared with the result.

use std::collections::BTreeMap;

use crate::subject::Subject;
use nube_types::{ProjectId, TimestampMs};

use super::{Finding, Transition, TransitionKind};

/// A time in which a subject was billable. A subject has at most one open run.
#[derive(Debug, Clone)]
pub(super) struct ProvenRun {
    pub subject: Subject,
    pub project: ProjectId,
    pub resource: String,
    /// Number of this run among those of the subject, from 1.
    pub run: u32,
    pub size: u64,
    pub start: TimestampMs,
    pub start_index: u64,
    /// `None` while the run is open.
    pub end: Option<TimestampMs>,
    pub end_index: Option<u64>,
    /// First billable second.
    pub from: u64,
    /// First second after the billable ones. An open run counts up to `as_of`.
    pub to: u64,
    pub has_slept: bool,
    /// Awake since the same start, before this run.
    pub earlier_seconds: u64,
}

/// The runs that started up to `as_of`, in order of start.
pub(super) fn runs(
    transitions: &[Transition],
    as_of: TimestampMs,
    findings: &mut Vec<Finding>,
) -> Vec<ProvenRun> {
    let mut runs: Vec<ProvenRun> = Vec::new();
    // This maps a subject to the position of its open run in `runs`.
    let mut open: BTreeMap<Subject, usize> = BTreeMap::new();
    let mut ordinals: BTreeMap<Subject, u32> = BTreeMap::new();
    let mut previous_index = 0;
    let mut previous_time = TimestampMs(0);
    // This holds the seconds that each sleeping subject has been awake since its start.
    let mut asleep: BTreeMap<Subject, u64> = BTreeMap::new();
    for transition in transitions {
        if transition.index < previous_index || transition.at < previous_time {
            findings.push(Finding::HistoryOutOfOrder {
                index: transition.index,
            });
        }
        previous_index = transition.index;
        previous_time = transition.at;
        let started = transition.kind == TransitionKind::Started;
        // Repeated reports of the same fact change nothing.
        if started && open.contains_key(&transition.subject) {
            continue;
        }
        // Every other transition ends the subject's open run.
        if let Some(position) = open.remove(&transition.subject) {
            let run = &mut runs[position];
            let end = end_of(transition, run.start);
            run.end = Some(end);
            run.end_index = Some(transition.index);
            run.has_slept = matches!(transition.kind, TransitionKind::Slept(_));
            if run.has_slept {
                asleep.insert(
                    run.subject,
                    run.earlier_seconds + end.0 / 1000 - run.start.0 / 1000,
                );
            }
        }
        if transition.kind.starts_a_run() {
            let ordinal = ordinals.entry(transition.subject).or_default();
            *ordinal = ordinal.saturating_add(1);
            let mut run = begin(transition, *ordinal);
            let earlier = asleep.remove(&transition.subject).unwrap_or(0);
            match transition.kind {
                TransitionKind::StartedAt(start) => {
                    run.start = start.min(transition.at);
                    run.earlier_seconds = earlier;
                }
                TransitionKind::EndedAsleep => {
                    run.end = Some(transition.at);
                    run.end_index = Some(transition.index);
                    run.earlier_seconds = earlier;
                }
                _ => {}
            }
            if run.end.is_none() {
                open.insert(transition.subject, runs.len());
            }
            runs.push(run);
        }
    }
    // Cut the runs off at `as_of`, and round their ends down to whole seconds.
    runs.retain(|run| run.start <= as_of);
    for run in &mut runs {
        run.from = run.start.0 / 1000;
        let end = run.end.map_or(as_of.0, |end| end.0.min(as_of.0));
        run.to = run.from.max(end / 1000);
    }
    runs
}

fn begin(transition: &Transition, run: u32) -> ProvenRun {
    ProvenRun {
        subject: transition.subject,
        project: transition.project,
        resource: transition.resource.clone(),
        run,
        size: transition.size,
        start: transition.at,
        start_index: transition.index,
        end: None,
        end_index: None,
        from: 0,
        to: 0,
        has_slept: false,
        earlier_seconds: 0,
    }
}

/// Returns when a transition ends a run: at the earlier time that it names, such as a lost host's
/// last heartbeat, or else at its own time, but never before `start`.
fn end_of(transition: &Transition, start: TimestampMs) -> TimestampMs {
    let end = match transition.kind {
        TransitionKind::HostLost { last_proven: end }
        | TransitionKind::Overran { until: end }
        | TransitionKind::Slept(end)
        | TransitionKind::Restarted { ended: end } => end.min(transition.at),
        _ => transition.at,
    };
    end.max(start)
}
