//! The schedule by which the leader backs the cluster up, and the result of its last attempt.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_billing::invoice::InvoiceNumber;
use nube_types::TimestampMs;

use crate::billing::invoice::numbering;
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, State};

/// The pause after a failure, and after an attempt that has missed new invoices.
const RETRY_S: u64 = 600;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Plan {
    /// A directory, or `s3://BUCKET[/PREFIX]`.
    #[n(0)]
    pub target: String,
    /// It is set exactly for a bucket.
    #[n(1)]
    pub s3: Option<S3Access>,
    #[n(2)]
    pub every_s: u64,
    #[n(3)]
    pub keep: u32,
    /// New backups are encrypted at the target.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub is_encrypted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct S3Access {
    #[n(0)]
    pub endpoint: String,
    #[n(1)]
    pub region: String,
    #[n(2)]
    pub access_key_id: String,
    #[n(3)]
    pub secret_sealed: ByteVec,
    /// Each upload carries a checksum, as a bucket with Object Lock demands.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub sends_checksums: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Attempt {
    #[n(0)]
    pub started_at: TimestampMs,
    /// The backup has the invoices before this one.
    #[n(1)]
    pub next_invoice: InvoiceNumber,
    /// The problem is empty after a success.
    #[n(2)]
    pub problem: String,
}

/// The operator's plan and its progress. The table has at most one record.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ClusterBackupSchedule {
    #[n(0)]
    pub plan: Plan,
    /// The log index at which the plan was set.
    #[n(1)]
    pub revision: u64,
    /// The last attempt since the plan was set.
    #[n(2)]
    pub attempt: Option<Attempt>,
    /// The start of the newest complete backup in the target.
    #[n(3)]
    pub last_backup_at: Option<TimestampMs>,
}

impl Record for ClusterBackupSchedule {
    type Key = u32;

    fn key(&self) -> u32 {
        0
    }
}

impl ClusterBackupSchedule {
    /// Returns whether the schedule has come from a backup. A restored cluster may be a trial,
    /// which must not expire the backups of the real one.
    pub fn is_paused(&self, state: &State) -> bool {
        state.was_restored_since(self.revision)
    }

    /// Returns whether the leader should take a backup now. New invoices bring it forward, because
    /// a restore loses those that are newer than its backup.
    pub fn is_due(&self, state: &State) -> bool {
        let has_waited = |attempt: &Attempt| {
            let is_current =
                attempt.problem.is_empty() && attempt.next_invoice == numbering::next(state);
            let pause_s = match is_current {
                true => self.plan.every_s,
                false => self.plan.every_s.min(RETRY_S),
            };
            state.time.since_ms(attempt.started_at) / 1000 >= pause_s
        };
        !self.is_paused(state) && self.attempt.as_ref().is_none_or(has_waited)
    }
}

pub fn current(state: &State) -> Option<&ClusterBackupSchedule> {
    state.cluster_backups.get(&0)
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn set(state: &mut State, plan: Option<Box<Plan>>) -> Result<Outcome, Refusal> {
    let Some(plan) = plan else {
        state.cluster_backups.remove(&0);
        return Ok(Outcome::Done);
    };
    let of_same_target = current(state).filter(|old| old.plan.target == plan.target);
    let last_backup_at = of_same_target.and_then(|old| old.last_backup_at);
    state.cluster_backups.put(ClusterBackupSchedule {
        plan: *plan,
        revision: state.index,
        attempt: None,
        last_backup_at,
    });
    Ok(Outcome::Done)
}

/// Records an attempt, unless it was made for an earlier `revision` of the schedule.
#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn record(
    state: &mut State,
    revision: u64,
    mut attempt: Attempt,
) -> Result<Outcome, Refusal> {
    attempt.problem = bounded(&attempt.problem);
    state.cluster_backups.update(&0, |schedule| {
        if schedule.revision != revision {
            return;
        }
        if attempt.problem.is_empty() {
            schedule.last_backup_at = Some(attempt.started_at);
        }
        schedule.attempt = Some(attempt);
    });
    Ok(Outcome::Done)
}

pub(crate) fn note_set(_: &State, plan: Option<Box<Plan>>) -> Note {
    let detail = plan.map_or("removed".to_owned(), |plan| plan.target);
    Note::new("cluster.backup_schedule", Kind::Member, "", "").detail(detail)
}
