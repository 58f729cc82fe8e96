//! Checks the ledger's intervals for malformed records, duplicates and overlaps, and compares each
//! with the proven run that has the same start index.

use std::collections::{BTreeMap, BTreeSet};

use crate::subject::Subject;
use nube_types::TimestampMs;

use super::history::ProvenRun;
use super::{Field, Finding};
use crate::interval::UsageInterval;

/// Appends every disagreement between the proven runs and the ledger to `findings`.
pub(super) fn compare(
    runs: &[ProvenRun],
    ledger: &[&UsageInterval],
    as_of: TimestampMs,
    findings: &mut Vec<Finding>,
) {
    let unique = without_doubles(ledger, findings);
    findings.extend(unique.iter().filter_map(|interval| malformed(interval)));
    overlaps(&unique, as_of, findings);
    let mut by_start: BTreeMap<(Subject, u64), &UsageInterval> = unique
        .iter()
        .map(|interval| ((interval.subject, interval.start_index), *interval))
        .collect();
    for run in runs {
        match by_start.remove(&(run.subject, run.start_index)) {
            Some(interval) => compare_one(run, interval, as_of, findings),
            None => findings.push(Finding::Missing {
                subject: run.subject,
                start_index: run.start_index,
                from: run.from,
                to: run.to,
            }),
        }
    }
    findings.extend(by_start.into_values().map(|interval| Finding::Unproven {
        subject: interval.subject,
        run: interval.run,
        start_index: interval.start_index,
    }));
}

/// Returns the intervals that repeat neither a run nor a start index, and reports the others.
fn without_doubles<'a>(
    ledger: &[&'a UsageInterval],
    findings: &mut Vec<Finding>,
) -> Vec<&'a UsageInterval> {
    let mut seen_runs = BTreeSet::new();
    let mut seen_starts = BTreeSet::new();
    let mut unique = Vec::new();
    for interval in ledger {
        let subject = interval.subject;
        let run = interval.run;
        let start_index = interval.start_index;
        let new_run = seen_runs.insert((subject, run));
        let new_start = seen_starts.insert((subject, start_index));
        if new_run && new_start {
            unique.push(*interval);
        } else {
            findings.push(Finding::Double {
                subject,
                run,
                start_index,
            });
        }
    }
    unique
}

fn malformed(interval: &UsageInterval) -> Option<Finding> {
    let end_fields_set = [
        interval.end.is_some(),
        interval.end_index.is_some(),
        interval.end_reason.is_some(),
    ];
    let is_consistent = end_fields_set
        .iter()
        .all(|value| *value == end_fields_set[0]);
    let ends_after_start = interval.end.is_none_or(|end| end >= interval.start);
    let closed_after_opened = interval
        .end_index
        .is_none_or(|index| index >= interval.start_index);
    (!is_consistent || !ends_after_start || !closed_after_opened).then_some(Finding::Malformed {
        subject: interval.subject,
        run: interval.run,
    })
}

/// Reports each interval that starts before an earlier one of the same subject has ended.
fn overlaps(unique: &[&UsageInterval], as_of: TimestampMs, findings: &mut Vec<Finding>) {
    let mut sorted = unique.to_vec();
    sorted.sort_by_key(|interval| (interval.subject, interval.start, interval.start_index));
    let mut longest: Option<&UsageInterval> = None;
    for interval in sorted {
        let before = longest.filter(|before| before.subject == interval.subject);
        let end = interval.end_second(as_of);
        let covered = before.map_or(0, |before| before.end_second(as_of));
        if let Some(before) = before
            && interval.start_second() < covered.min(end)
        {
            findings.push(Finding::Overlap {
                subject: interval.subject,
                run: before.run,
                other_run: interval.run,
                from: interval.start_second(),
                to: covered.min(end),
            });
        }
        // The interval that reaches furthest is kept for comparison, because later ones
        // may overlap it too.
        if before.is_none() || end >= covered {
            longest = Some(interval);
        }
    }
}

/// Compares an interval with its proven run: first the seconds at both ends, then each field.
fn compare_one(
    run: &ProvenRun,
    interval: &UsageInterval,
    as_of: TimestampMs,
    findings: &mut Vec<Finding>,
) {
    let subject = run.subject;
    let ordinal = interval.run;
    let from = interval.start_second();
    let to = interval.end_second(as_of);
    let mut compare_ends = |billed_from: u64, proven_from: u64, billed_to: u64, proven_to: u64| {
        if billed_from > proven_from {
            findings.push(Finding::Gap {
                subject,
                run: ordinal,
                from: proven_from,
                to: billed_from,
            });
        }
        if billed_from < proven_from {
            let from = billed_from;
            let to = proven_from;
            findings.push(Finding::Excess {
                subject,
                run: ordinal,
                from,
                to,
            });
        }
        if billed_to < proven_to {
            findings.push(Finding::Gap {
                subject,
                run: ordinal,
                from: billed_to,
                to: proven_to,
            });
        }
        if billed_to > proven_to {
            let from = proven_to;
            let to = billed_to;
            findings.push(Finding::Excess {
                subject,
                run: ordinal,
                from,
                to,
            });
        }
    };
    compare_ends(from, run.from, to, run.to);
    // A start or end in another second was reported above, so it passes here.
    let checks = [
        (Field::Project, interval.project == run.project),
        (Field::Resource, interval.resource == run.resource),
        (Field::Run, interval.run == run.run),
        (
            Field::Start,
            interval.start == run.start || from != run.from,
        ),
        (Field::End, interval.end == run.end || to != run.to),
        (Field::EndIndex, interval.end_index == run.end_index),
        (Field::Size, interval.size == run.size),
    ];
    let wrong = checks.into_iter().filter(|(_, equal)| !equal);
    findings.extend(wrong.map(|(field, _)| Finding::Differs {
        subject,
        run: ordinal,
        field,
    }));
}
