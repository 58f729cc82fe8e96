//! Files that nothing refers to any more stay on the controllers until they are collected. They are
//! not billed, but a project that has released too much must wait before it stores more.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::limits::{
    COLLECT_AGE_MS, COLLECT_EVERY_MS, COLLECTIONS_PER_CLASS_MAX, REPLACED_DISKS_MAX,
};
use nube_types::{ProjectId, TimestampMs};

use crate::cluster::version;
use crate::identity::project;
use crate::outcome::Refusal;
use crate::state::State;
use crate::table::Record;

const MINUTE_MS: u64 = 60_000;
/// The longest time for which a released file stays.
const WAIT_MS: u64 = COLLECT_AGE_MS + COLLECT_EVERY_MS;
/// The files that await collection may take this many times the project's quota.
const QUOTAS_MAX: u64 = 2;
/// A class may also have released all the backups that it can keep of a student's disks.
const QUOTAS_FOR_CLASS_MAX: u64 =
    QUOTAS_MAX + (COLLECTIONS_PER_CLASS_MAX + REPLACED_DISKS_MAX) as u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Files {
    /// Images, snapshots and the layers of clones.
    #[n(0)]
    Images,
    #[n(1)]
    Backups,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Released {
    #[n(0)]
    pub project: ProjectId,
    /// The sizes, by kind and by the whole minute at which the files are gone.
    #[n(1)]
    pub bytes: BTreeMap<(Files, TimestampMs), u64>,
}

impl Record for Released {
    type Key = ProjectId;
    fn key(&self) -> ProjectId {
        self.project
    }
}

/// Records that a project has released files of this size.
pub(crate) fn note(state: &mut State, project: ProjectId, files: Files, size_bytes: u64) {
    let exists = state.projects.get(&project).is_some();
    if size_bytes == 0 || !exists || version::current(state) < version::ACCOUNTING {
        return;
    }
    let released = state.released.get(&project);
    let mut bytes = released
        .map(|released| released.bytes.clone())
        .unwrap_or_default();
    bytes.retain(|(_, until), _| state.time < *until);
    // Rounding up to a whole minute bounds the number of entries.
    let minute_start_ms = state.time.0 / MINUTE_MS * MINUTE_MS;
    let until = TimestampMs(minute_start_ms.saturating_add(WAIT_MS + MINUTE_MS));
    let sum = bytes.entry((files, until)).or_default();
    *sum = sum.saturating_add(size_bytes);
    state.released.put(Released { project, bytes });
}

/// Refuses new files while more than twice the quota for them waits for collection.
pub(crate) fn check(state: &State, project: ProjectId, files: Files) -> Result<(), Refusal> {
    check_up_to(state, project, files, QUOTAS_MAX)
}

/// Like [`check`] for a class's backup, with a limit that the student's own backups cannot reach.
pub(crate) fn check_for_class(state: &State, project: ProjectId) -> Result<(), Refusal> {
    check_up_to(state, project, Files::Backups, QUOTAS_FOR_CLASS_MAX)
}

fn check_up_to(
    state: &State,
    project: ProjectId,
    files: Files,
    quotas_max: u64,
) -> Result<(), Refusal> {
    let quota = project::find(state, project)?.quota;
    let (description, quota) = match files {
        Files::Images => ("images and snapshots", quota.image_mib_max()),
        Files::Backups => ("backups", quota.disk_mib),
    };
    let entries = state
        .released
        .get(&project)
        .into_iter()
        .flat_map(|released| &released.bytes);
    let waiting = entries.filter(|((kind, until), _)| *kind == files && state.time < *until);
    let bytes = waiting
        .map(|(_, bytes)| *bytes)
        .fold(0, u64::saturating_add);
    let limit = quota.saturating_mul(quotas_max);
    let minutes = WAIT_MS / MINUTE_MS;
    if bytes.div_ceil(1 << 20) <= limit {
        return Ok(());
    }
    Err(Refusal::LimitReached {
        what: format!(
            "MiB of deleted {description} that await removal; try again in {minutes} minutes"
        ),
        limit,
    })
}
