//! Files that nothing refers to any more stay on the controllers until they are collected. They are
//! not billed, but a project that has released too much must wait before it stores more.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::limits::{COLLECT_AGE_MS, COLLECT_EVERY_MS};
use nube_types::{ProjectId, TimestampMs};

use crate::outcome::Refusal;
use crate::state::State;
use crate::table::Record;
use crate::{project, version};

const WAIT_MS: u64 = COLLECT_AGE_MS + COLLECT_EVERY_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Files {
    /// Also snapshots and the layers of clones.
    #[n(0)]
    Images,
    #[n(1)]
    Backups,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Released {
    #[n(0)]
    pub project: ProjectId,
    /// By the whole minute at which they are gone.
    #[n(1)]
    pub bytes: BTreeMap<(Files, TimestampMs), u64>,
}

impl Record for Released {
    type Key = ProjectId;
    fn key(&self) -> ProjectId {
        self.project
    }
}

pub(crate) fn note(state: &mut State, project: ProjectId, files: Files, size_bytes: u64) {
    let exists = state.projects.get(&project).is_some();
    if size_bytes == 0 || !exists || version::of(state) < version::ACCOUNTING {
        return;
    }
    let known = state.released.get(&project);
    let mut bytes = known.map(|it| it.bytes.clone()).unwrap_or_default();
    bytes.retain(|(_, until), _| state.time < *until);
    let until = TimestampMs((state.time.0 / 60_000 * 60_000).saturating_add(WAIT_MS + 60_000));
    let sum = bytes.entry((files, until)).or_default();
    *sum = sum.saturating_add(size_bytes);
    state.released.put(Released { project, bytes });
}

/// Refuses new files while more than twice the quota for them waits for collection.
pub(crate) fn check(state: &State, project: ProjectId, files: Files) -> Result<(), Refusal> {
    let quota = project::find(state, project)?.quota;
    let (what, quota) = match files {
        Files::Images => ("images and snapshots", quota.image_mib_max()),
        Files::Backups => ("backups", quota.disk_mib),
    };
    let all = state
        .released
        .get(&project)
        .into_iter()
        .flat_map(|it| &it.bytes);
    let waiting = all.filter(|((kind, until), _)| *kind == files && state.time < *until);
    let bytes = waiting
        .map(|(_, bytes)| *bytes)
        .fold(0, u64::saturating_add);
    let (limit, minutes) = (quota.saturating_mul(2), WAIT_MS / 60_000);
    if bytes.div_ceil(1 << 20) <= limit {
        return Ok(());
    }
    Err(Refusal::LimitReached {
        what: format!("MiB of deleted {what} that await removal; try again in {minutes} minutes"),
        limit,
    })
}
