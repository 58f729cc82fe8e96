//! The usage ledger. Intervals are opened and closed by the entries that change the state. The
//! transitions are stored too, so that a second implementation can verify the intervals.

use nube_billing::{EndReason, Subject, Transition, TransitionKind, UsageInterval};
use nube_types::{ProjectId, TimestampMs};

use crate::closing;
use crate::instance::Instance;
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

/// Opens the next run, unless one is open.
pub(crate) fn open(state: &mut State, instance: &mut Instance) {
    if instance.is_metered(state) {
        return;
    }
    instance.runs += 1;
    let run = UsageInterval::open(
        instance.id.into(),
        instance.project,
        instance.runs,
        &instance.instance_type,
        state.time,
        state.index,
    );
    note(state, &run, TransitionKind::Started);
    state.usage.put(run);
}

/// The last run of a subject, open or not.
#[must_use]
pub fn newest(state: &State, subject: Subject) -> Option<&UsageInterval> {
    let last = state.usage.last_up_to((subject, u32::MAX));
    last.filter(|run| run.subject == subject)
}

/// Meters `size` from this entry on: MiB of storage, or 1 for an address.
pub(crate) fn hold(
    state: &mut State,
    subject: impl Into<Subject>,
    project: ProjectId,
    resource: &str,
    size: u64,
) {
    let subject = subject.into();
    let (time, index) = (state.time, state.index);
    let last = newest(state, subject).cloned();
    let ordinal = last.as_ref().map_or(1, |last| last.run + 1);
    let mut kind = TransitionKind::Started;
    if let Some(mut open) = last.filter(UsageInterval::is_open) {
        if open.size == size {
            return;
        }
        open.close(time, index, EndReason::Resized);
        state.usage.put(open);
        kind = TransitionKind::Resized;
    }
    let run = UsageInterval {
        size,
        ..UsageInterval::open(subject, project, ordinal, resource, time, index)
    };
    note(state, &run, kind);
    state.usage.put(run);
}

/// Starts to meter the images and disks that storage format 1 did not meter.
pub(crate) fn meter_storage(state: &mut State) {
    let before = state.clone();
    let is_unmetered = |subject| newest(&before, subject).is_none();
    for image in before.images.iter() {
        if image.spec.clones_of.is_none() && is_unmetered(image.id.into()) {
            let (project, size) = (image.spec.project, image.stored().0);
            hold(state, image.id, project, nube_billing::IMAGE, size);
        }
    }
    for instance in before.instances.iter() {
        if is_unmetered(Subject::Disk(instance.id)) {
            crate::instance::resize::meter_disk(state, instance);
        }
    }
}

/// Closes the subject's open run, if any, at `at` or now, whichever is earlier.
pub(crate) fn close(
    state: &mut State,
    subject: impl Into<Subject>,
    at: TimestampMs,
    why: EndReason,
) {
    let Some(mut run) = newest(state, subject.into()).cloned() else {
        return;
    };
    let at = at.max(closing::earliest_end(state, &run)).min(state.time);
    if !run.close(at, state.index, why) {
        return;
    }
    let kind = match why {
        EndReason::Stopped | EndReason::Resized => TransitionKind::Stopped,
        EndReason::DeleteRequested => TransitionKind::DeleteRequested,
        EndReason::HostLost => TransitionKind::HostLost { last_proven: at },
        EndReason::Failed => TransitionKind::Failed,
    };
    note(state, &run, kind);
    state.usage.put(run);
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
    state.derived.billed.insert((run.project, run.subject));
}
