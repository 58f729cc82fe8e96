//! Backup schedules. The leader starts the backups that are due. Old ones are deleted only when a
//! new one has succeeded.

use minicbor::{Decode, Encode};
use nube_types::limits::{BACKUP_EVERY_S, BACKUPS_KEPT_MAX, SCHEDULED_BACKUPS_AT_ONCE};
use nube_types::retry::Backoff;
use nube_types::{OperationId, ProjectId, TimestampMs};

use super::job::{self, StartBackup};
use super::retention::Retention;
use super::{Backup, Origin, setup};
use crate::cluster::clock;
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::cluster::operation;
use crate::cluster::version;
use crate::outcome::{Outcome, Refusal};
use crate::reference;
use crate::site::mail::{self, Topic};
use crate::state::State;
use crate::storage::backup;
use crate::storage::restore;
use crate::table::Record;
use crate::{Instance, Volume};

/// The schedule's next regular backup ends the pause.
const RETRIES: Backoff = Backoff::Doubling {
    first_ms: 60_000,
    max_ms: u64::MAX,
};
/// The shortest interval before cluster version 3, in which each backup reads the whole disk.
const EVERY_S_MIN_BEFORE_V3: u64 = 15 * 60;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BackupSchedule {
    #[n(0)]
    pub origin: Origin,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub every_s: u64,
    #[n(3)]
    pub keep: u32,
    #[n(4)]
    pub next_at: TimestampMs,
    /// The number of failures in a row. `problem` is the cause of the last one.
    #[n(5)]
    pub failures: u32,
    #[n(6)]
    pub problem: String,
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub all_disks: bool,
    #[n(8)]
    pub retention: Option<Retention>,
}

impl Record for BackupSchedule {
    type Key = Origin;

    fn key(&self) -> Origin {
        self.origin
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SetBackupSchedule {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub origin: Origin,
    /// The interval in seconds, and the number of backups to keep. `None` removes the schedule.
    #[n(2)]
    pub plan: Option<(u64, u32)>,
    /// See [`StartBackup::all_disks`].
    #[cbor(n(3), skip_if = "std::ops::Not::not")]
    pub all_disks: bool,
    /// With `None`, only the newest backups are kept.
    #[n(4)]
    pub retention: Option<Retention>,
}

pub(crate) fn set(state: &mut State, command: &SetBackupSchedule) -> Result<Outcome, Refusal> {
    let project = command.project;
    let origin = command.origin;
    let existing = state
        .backup_schedules
        .get(&origin)
        .filter(|schedule| schedule.project == project);
    let Some((every_s, keep)) = command.plan else {
        if existing.is_some() {
            forget(state, origin);
        }
        return Ok(Outcome::Done);
    };
    job::disk(state, project, origin)?;
    check_plan(state, every_s, keep)?;
    command.retention.unwrap_or_default().check()?;
    // A new schedule starts now. An existing one keeps its time, but waits at most one interval.
    let latest = TimestampMs(state.time.0.saturating_add(every_s * 1000));
    let schedule = BackupSchedule {
        origin,
        project,
        every_s,
        keep,
        next_at: existing.map_or(state.time, |schedule| schedule.next_at.min(latest)),
        failures: existing.map_or(0, |schedule| schedule.failures),
        problem: existing
            .map(|schedule| schedule.problem.clone())
            .unwrap_or_default(),
        all_disks: command.all_disks,
        retention: command.retention,
    };
    state.backup_schedules.put(schedule);
    Ok(Outcome::Done)
}

pub(super) fn check_plan(state: &State, every_s: u64, keep: u32) -> Result<(), Refusal> {
    let least_s = match version::current(state) >= version::V3 {
        true => *BACKUP_EVERY_S.start(),
        false => EVERY_S_MIN_BEFORE_V3,
    };
    if !(least_s..=*BACKUP_EVERY_S.end()).contains(&every_s) {
        let rule = format!("{every_s} s is not {} minutes to 366 days", least_s / 60);
        return Err(Refusal::invalid("every_seconds", rule));
    }
    if !(1..=BACKUPS_KEPT_MAX).contains(&keep) {
        let rule = format!("{keep} is not 1 to {BACKUPS_KEPT_MAX}");
        return Err(Refusal::invalid("keep", rule));
    }
    Ok(())
}

/// Removes the schedule of a disk that is deleted or lost.
pub(crate) fn forget(state: &mut State, origin: Origin) {
    state.backup_schedules.remove(&origin);
}

/// Makes the schedule of a recovered disk due, because it has missed backups on the lost host.
pub(crate) fn resume(state: &mut State, origin: Origin) {
    let now = state.time;
    state.backup_schedules.update(&origin, |schedule| {
        schedule.next_at = now;
        schedule.failures = 0;
        schedule.problem.clear();
    });
}

/// Returns the schedules whose backup should start.
pub fn due(state: &State) -> impl Iterator<Item = &BackupSchedule> {
    state
        .backup_schedules
        .iter()
        .filter(|schedule| is_due(state, schedule))
}

fn is_due(state: &State, schedule: &BackupSchedule) -> bool {
    schedule.next_at <= state.time
        && !restore::is_pending(state, schedule.origin)
        && !must_wait(state, schedule)
}

/// Returns whether one of the schedule's disks is being backed up, or its project has no slot free.
fn must_wait(state: &State, schedule: &BackupSchedule) -> bool {
    let running = Vec::from_iter(operation::running(state).filter(|operation| {
        operation.project == schedule.project && operation.as_backup().is_some()
    }));
    if version::current(state) < version::V4 {
        return !running.is_empty();
    }
    let instance = setup::instance_of(state, schedule.origin).filter(|_| schedule.all_disks);
    let volumes = instance.map_or_else(Vec::new, |instance| setup::data_volumes(state, instance));
    let is_own_disk = |disk: Origin| {
        disk == schedule.origin
            || volumes
                .iter()
                .any(|volume| disk == Origin::Volume(volume.id))
    };
    let jobs = running.iter().filter_map(|operation| operation.as_backup());
    jobs.filter(|job| job.part_of.is_none()).count() >= SCHEDULED_BACKUPS_AT_ONCE
        || running.iter().any(|operation| is_own_disk(operation.disk))
}

/// Starts a backup that is due. If it is refused, the schedule records why.
#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn run(
    state: &mut State,
    origin: Origin,
    operation: OperationId,
) -> Result<Outcome, Refusal> {
    let schedule = state.backup_schedules.get(&origin);
    let Some(mut schedule) = schedule.filter(|schedule| is_due(state, schedule)).cloned() else {
        return Ok(Outcome::Done);
    };
    let command = StartBackup {
        operation,
        project: schedule.project,
        origin,
        name: None,
        all_disks: schedule.all_disks,
        reads_all: false,
    };
    // A late start does not shift the following ones.
    let every_ms = schedule.every_s * 1000;
    let late_ms = state.time.since_ms(schedule.next_at) % every_ms;
    schedule.next_at = TimestampMs((state.time.0 - late_ms).saturating_add(every_ms));
    state.backup_schedules.put(schedule);
    if let Err(refusal) = job::start_as(state, &command, true) {
        failed(state, origin, &refusal.to_string());
    }
    Ok(Outcome::Done)
}

/// Records a failure, and schedules a retry.
pub(super) fn failed(state: &mut State, origin: Origin, problem: &str) {
    // Only the first failure is reported, or else each retry would send a mail.
    if state
        .backup_schedules
        .get(&origin)
        .is_some_and(|schedule| schedule.failures == 0)
    {
        report(state, origin, problem);
    }
    let now = state.time;
    state.backup_schedules.update(&origin, |schedule| {
        let pause_ms = RETRIES.pause_ms(schedule.failures);
        let retry_at = now.0.saturating_add(pause_ms);
        schedule.next_at = schedule.next_at.min(TimestampMs(retry_at));
        schedule.failures = schedule.failures.saturating_add(1);
        schedule.problem = bounded(problem);
    });
}

/// Returns the backups that the schedule no longer keeps, with those of their volumes.
fn expired(state: &State, schedule: &BackupSchedule) -> Vec<Backup> {
    let backups = backup::of_origin(state, schedule.project, schedule.origin);
    let scheduled = backups
        .into_iter()
        .rev()
        .filter(|backup| backup.is_scheduled && backup.part_of.is_none());
    // Each set has the backup of a root disk first, and the sets are ordered newest first.
    let sets = scheduled.map(|root| {
        let parts = root.setup.iter().flat_map(|setup| setup.parts());
        let parts = parts.filter_map(|id| state.backups.get(&id));
        Vec::from_iter(std::iter::once(root).chain(parts))
    });
    let sets: Vec<Vec<&Backup>> = sets.collect();

    // Applies the retention to those sets in which every backup counts.
    let select = |counts: fn(&Backup) -> bool| {
        let counted = sets
            .iter()
            .filter(|set| set.iter().all(|backup| counts(backup)));
        let roots = counted.filter_map(|set| set.first());
        let times: Vec<_> = roots.map(|root| (root.id, root.created_at)).collect();
        schedule
            .retention
            .unwrap_or_default()
            .select(schedule.keep, &times)
    };
    // A damaged backup may be repaired, but must not take the place of an intact one.
    let kept = &select(|_| true) | &select(Backup::is_trusted);
    let stays = |backup: &&Backup| {
        kept.contains(&backup.id)
            || backup.is_held
            || clock::is_in_restore_grace(state, backup.created_at)
            || crate::identity::class::collection::is_needed(state, backup)
            || reference::check_unused(state, *backup).is_err()
    };
    let old = sets.iter().filter(|set| !set.iter().any(stays));
    old.flatten().map(|backup| (*backup).clone()).collect()
}

/// Deletes the schedule's oldest backups. Returns their disks, which the caller meters.
pub(super) fn succeeded(state: &mut State, origin: Origin) -> Vec<Origin> {
    let Some(mut schedule) = state.backup_schedules.get(&origin).cloned() else {
        return Vec::new();
    };
    let old = expired(state, &schedule);
    for backup in &old {
        backup::remove(state, backup);
    }
    schedule.failures = 0;
    schedule.problem = String::new();
    state.backup_schedules.put(schedule);
    old.iter().map(|backup| backup.origin).collect()
}

pub(crate) fn note_set(state: &State, command: &SetBackupSchedule) -> Note {
    let detail = match command.plan {
        Some((every_s, keep)) => {
            let periods = command.retention.map(
                |Retention {
                     hourly,
                     daily,
                     weekly,
                 }| {
                    format!(", {hourly} hourly, {daily} daily, {weekly} weekly")
                },
            );
            format!(
                "every {every_s} s, keep {keep}{}",
                periods.unwrap_or_default()
            )
        }
        None => "removed".to_owned(),
    };
    let note = match command.origin {
        Origin::Instance(id) => Note::about::<Instance>("backup.schedule", state, &id),
        Origin::Volume(id) => Note::about::<Volume>("backup.schedule", state, &id),
    };
    note.in_project(command.project).detail(detail)
}

/// Mails the disk's project that its backup has failed.
pub(super) fn report(state: &mut State, origin: Origin, problem: &str) {
    let disk = match origin {
        Origin::Instance(id) => state
            .instances
            .get(&id)
            .filter(|instance| instance.desired != crate::DesiredState::Deleted)
            .map(|instance| (instance.project, &instance.name)),
        Origin::Volume(id) => state
            .volumes
            .get(&id)
            .map(|volume| (volume.project, &volume.name)),
    };
    if let Some((project, name)) = disk {
        mail::notify(
            state,
            project,
            Topic::BackupFailed(name.clone(), bounded(problem)),
        );
    }
}
