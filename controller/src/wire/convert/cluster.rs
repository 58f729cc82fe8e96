//! Converts the cluster's problems and the schedule of its backups.

use nube_proto::v1;
use nube_state::State;
use nube_state::cluster::backup_schedule;
use nube_state::cluster::problem::{Problem, Severity};

pub fn problem(problem: &Problem) -> v1::Problem {
    let finding = problem.finding.clone();
    let severity = match finding.severity {
        Severity::Incident | Severity::Warning => v1::ProblemSeverity::Warning,
        Severity::Failure => v1::ProblemSeverity::Failure,
    };
    v1::Problem {
        name: finding.name,
        severity: severity.into(),
        cause: finding.cause,
        since_ms: problem.since.0,
        affected: finding.affected,
        next_step: finding.next_step,
        commands: finding.commands,
    }
}

pub fn backup_schedule(state: &State) -> v1::ClusterBackupSchedule {
    let Some(schedule) = backup_schedule::current(state) else {
        return v1::ClusterBackupSchedule::default();
    };
    let plan = &schedule.plan;
    let attempt = schedule.attempt.as_ref();
    v1::ClusterBackupSchedule {
        target: plan.target.clone(),
        s3_endpoint: super::id_or_empty(plan.s3.as_ref().map(|s3| &s3.endpoint)),
        s3_region: super::id_or_empty(plan.s3.as_ref().map(|s3| &s3.region)),
        every_seconds: plan.every_s,
        keep: plan.keep,
        encrypted: plan.is_encrypted,
        paused: schedule.is_paused(state),
        last_backup_at_ms: schedule.last_backup_at.map_or(0, |at| at.0),
        last_attempt_at_ms: attempt.map_or(0, |attempt| attempt.started_at.0),
        problem: super::id_or_empty(attempt.map(|attempt| &attempt.problem)),
    }
}
