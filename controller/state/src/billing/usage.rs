//! The usage ledger. Intervals are opened and closed by the entries that change the state. The
//! transitions are stored too, so that a second implementation can verify the intervals.

use nube_billing::{EndReason, Subject, Transition, TransitionKind, UsageInterval};
use nube_types::{ProjectId, TimestampMs};

use crate::billing::closing;
use crate::compute::instance::Instance;
use crate::state::State;
use crate::table::Record;

impl Record for UsageInterval {
    type Key = (Subject, u32);
    fn key(&self) -> (Subject, u32) {
        (self.subject, self.run)
    }
}

impl Record for Transition {
    type Key = (u64, Subject);
    fn key(&self) -> (u64, Subject) {
        (self.index, self.subject)
    }
}

/// Opens the next run, unless the open one goes on.
pub(crate) fn open(state: &mut State, instance: &mut Instance, resource: &str) {
    let id = instance.id;
    let time = state.time;
    let index = state.index;
    if instance.is_asleep() || instance.is_held_asleep() {
        return;
    }
    let mut kind = TransitionKind::Started;
    if instance.is_metered(state) {
        // An open run goes on, unless it belongs to an overrun that has expired or has another
        // type.
        let open = newest(state, id.into()).zip(state.overruns.get(&id));
        let outdated =
            open.filter(|(run, overrun)| overrun.until < time || run.resource != resource);
        let Some((run, overrun)) = outdated else {
            return;
        };
        let mut run = run.clone();
        let ended = within_hours(state, &run, overrun.until.min(time));
        run.close(ended, index, EndReason::Stopped);
        put(state, run);
        kind = TransitionKind::Restarted { ended };
    }
    instance.runs += 1;
    let run = UsageInterval::open(
        id.into(),
        instance.project,
        instance.runs,
        resource,
        time,
        index,
    );
    note(state, &run, kind);
    put(state, run);
}

/// Returns the run that would follow the subject's last from `at` on, or `None` while that one is
/// open.
pub(crate) fn next_at(
    state: &State,
    instance: &Instance,
    (subject, resource): (Subject, &str),
    at: TimestampMs,
) -> Option<UsageInterval> {
    let last = newest(state, subject);
    let free_from = last.map_or(Some(instance.created_at), |run| run.end)?;
    // A run starts neither before the previous one has ended nor in a sealed month.
    let opened_at = crate::compute::timetable::billable_since(state, instance.project)
        .filter(|_| matches!(subject, Subject::Instance(_) | Subject::Asleep(_)));
    let start = at
        .max(opened_at.unwrap_or(at))
        .max(free_from)
        .max(crate::billing::books::sealed_until(state))
        .min(state.time);
    let slept = last.filter(|run| run.end_reason == Some(EndReason::Slept));
    let ordinal = last.map_or(1, |run| run.run + 1);
    Some(UsageInterval {
        earlier_seconds: slept.map(|run| run.seconds_since_start(state.time)),
        ..UsageInterval::open(
            subject,
            instance.project,
            ordinal,
            resource,
            start,
            state.index,
        )
    })
}

/// Records a result of [`next_at`].
pub(crate) fn add(state: &mut State, run: UsageInterval) {
    let kind = if run.is_open() {
        TransitionKind::StartedAt(run.start)
    } else {
        TransitionKind::EndedAsleep
    };
    note(state, &run, kind);
    put(state, run);
}

/// Stores a run and updates the indexes. Only `archive` removes runs.
pub fn put(state: &mut State, run: UsageInterval) {
    if let Some(before) = state.usage.get(&run.key()) {
        state.derived.totals.count_run(&state.prices, before, false);
    }
    state.derived.totals.count_run(&state.prices, &run, true);
    state.derived.billed.insert((run.project, run.subject));
    state.usage.put(run);
}

/// Returns the last run of a subject, open or not.
pub fn newest(state: &State, subject: Subject) -> Option<&UsageInterval> {
    let last = state.usage.last_up_to((subject, u32::MAX));
    last.filter(|run| run.subject == subject)
}

/// Meters `size` from this entry on: MiB of storage, or 1 for an address.
pub(crate) fn begin_metering(
    state: &mut State,
    subject: impl Into<Subject>,
    project: ProjectId,
    resource: &str,
    size: u64,
) {
    let subject = subject.into();
    let time = state.time;
    let index = state.index;
    let last = newest(state, subject).cloned();
    let ordinal = last.as_ref().map_or(1, |last| last.run + 1);
    let mut kind = TransitionKind::Started;
    if let Some(mut open) = last.filter(UsageInterval::is_open) {
        if open.size == size {
            return;
        }
        open.close(time, index, EndReason::Resized);
        put(state, open);
        kind = TransitionKind::Resized;
    }
    let run = UsageInterval {
        size,
        ..UsageInterval::open(subject, project, ordinal, resource, time, index)
    };
    note(state, &run, kind);
    put(state, run);
}

/// Like [`begin_metering`], for storage whose run this entry may have closed already. An entry has
/// only one transition for a subject, so that one then records both the end and the new start.
pub(crate) fn meter_again(
    state: &mut State,
    subject: Subject,
    project: ProjectId,
    resource: &str,
    size: u64,
) {
    let index = state.index;
    let just_closed = newest(state, subject).filter(|run| run.end_index == Some(index));
    let ended = just_closed.and_then(|run| run.end);
    begin_metering(state, subject, project, resource, size);
    if let Some(ended) = ended {
        state.transitions.update(&(index, subject), |transition| {
            transition.kind = TransitionKind::Restarted { ended };
        });
    }
}

/// Starts to meter the images and disks that storage format 1 did not meter.
pub(crate) fn meter_storage(state: &mut State) {
    let before = state.clone();
    let is_unmetered = |subject| newest(&before, subject).is_none();
    for image in before.images.iter() {
        if image.is_billed() && is_unmetered(image.id.into()) {
            let project = image.spec.project;
            let size = image.stored().0;
            begin_metering(state, image.id, project, nube_billing::IMAGE, size);
        }
    }
    for instance in before.instances.iter() {
        if is_unmetered(Subject::Disk(instance.id)) {
            crate::compute::instance::resize::meter_disk(state, instance);
        }
    }
}

/// Closes the subject's open run, if any, at the earliest of `at`, now and the end of an overrun.
pub(crate) fn close(
    state: &mut State,
    subject: impl Into<Subject>,
    at: TimestampMs,
    why: EndReason,
) {
    let Some(mut run) = newest(state, subject.into()).cloned() else {
        return;
    };
    let overrun = match run.subject {
        Subject::Instance(id) | Subject::Asleep(id) | Subject::Memory(id) => {
            state.overruns.get(&id)
        }
        _ => None,
    };
    let at = overrun.map_or(at, |overrun| at.min(overrun.until));
    let at = within_hours(state, &run, at);
    let at = at.max(closing::earliest_end(state, &run)).min(state.time);
    if !run.close(at, state.index, why) {
        return;
    }
    let kind = match why {
        EndReason::HostLost => TransitionKind::HostLost { last_proven: at },
        EndReason::Slept => TransitionKind::Slept(at),
        _ if at < state.time => TransitionKind::Overran { until: at },
        EndReason::Stopped | EndReason::Resized | EndReason::Woke => TransitionKind::Stopped,
        EndReason::DeleteRequested => TransitionKind::DeleteRequested,
        EndReason::Failed => TransitionKind::Failed,
    };
    note(state, &run, kind);
    put(state, run);
}

/// Returns the hours of a class that limit a subject's runs. Storage is billed all the time.
fn billable(
    state: &State,
    subject: Subject,
    project: ProjectId,
) -> Option<(TimestampMs, TimestampMs)> {
    let is_compute = matches!(subject, Subject::Instance(_) | Subject::Asleep(_));
    crate::compute::timetable::billable_window(state, project).filter(|_| is_compute)
}

/// Returns `end`, or the end of the lesson in which the run lies if that is earlier.
fn within_hours(state: &State, run: &UsageInterval, end: TimestampMs) -> TimestampMs {
    billable(state, run.subject, run.project)
        .map_or(end, |(_, until)| end.min(until.max(run.start)))
}

fn note(state: &mut State, run: &UsageInterval, kind: TransitionKind) {
    let transition = Transition {
        index: state.index,
        at: state.time,
        subject: run.subject,
        project: run.project,
        resource: run.resource.clone(),
        kind,
        size: run.size,
    };
    state.transitions.put(transition);
}
