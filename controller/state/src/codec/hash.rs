//! Hashes of the state, computed from the digests that the tables maintain.

use nube_types::TimestampMs;

use super::{Meta, versioned};
use crate::cluster::join_token::JoinToken;
use crate::cluster::member::Member;
use crate::cluster::problem::Problem;
use crate::state::State;
use crate::table::Listed;

/// Tables that belong to the cluster's identity. They differ in a restored cluster.
const OF_ONE_CLUSTER: [u8; 3] = [JoinToken::TABLE, Member::TABLE, Problem::TABLE];

/// Returns the hash of the state's content, equal on every replica at a given index.
///
/// It omits index and time, so that an idle state keeps its hash. It also omits the cluster's id,
/// version, what a restore sets, members, join tokens and problems, so that a restored cluster has
/// the hash of its backup.
pub fn state_hash(state: &State) -> [u8; 32] {
    let mut meta = Meta::from_state(state);
    meta.index = 0;
    meta.time = TimestampMs(0);
    if let Some(cluster) = &mut meta.cluster {
        cluster.id = [0; 16];
        cluster.restored_at = None;
        cluster.resumed_at = None;
        cluster.awaits_invoice_number = false;
        cluster.version = None;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&versioned(&meta));
    for (_, table) in state.tables() {
        // Empty tables are skipped: a table that a later version adds changes no hash until it is
        // used, so old logs still lead to their recorded hashes (F3).
        if table.count() > 0 && !OF_ONE_CLUSTER.contains(&table.number()) {
            hasher.update(&[table.number()]);
            for lane in table.digest() {
                hasher.update(&lane.to_be_bytes());
            }
        }
    }
    *hasher.finalize().as_bytes()
}

/// The hash that replicas of one cluster compare: [`state_hash`] and everything that it omits,
/// except the index.
pub fn replica_hash(state: &State) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&state_hash(state));
    hasher.update(&state.time.0.to_be_bytes());
    hasher.update(&state.cluster.map_or([0; 16], |cluster| cluster.id));
    let restored_at = state.cluster.and_then(|cluster| cluster.restored_at);
    hasher.update(&restored_at.unwrap_or_default().to_be_bytes());
    // Only if present: controllers of the first releases compare this hash too.
    if let Some(version) = state.cluster.and_then(|cluster| cluster.version) {
        hasher.update(&version.to_be_bytes());
    }
    if state
        .cluster
        .is_some_and(|cluster| cluster.awaits_invoice_number)
    {
        hasher.update(&[1]);
    }
    if let Some(resumed_at) = state.cluster.and_then(|cluster| cluster.resumed_at) {
        hasher.update(&resumed_at.0.to_be_bytes());
    }
    let problems = (!state.problems.is_empty()).then(|| state.problems.digest());
    for lanes in [state.members.digest(), state.join_tokens.digest()]
        .into_iter()
        .chain(problems)
    {
        for lane in lanes {
            hasher.update(&lane.to_be_bytes());
        }
    }
    *hasher.finalize().as_bytes()
}

/// Returns the hash of everything in the store, which detects an incomplete or damaged copy.
pub fn copy_hash(state: &State) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&super::encode_meta(state));
    hasher.update(&replica_hash(state));
    *hasher.finalize().as_bytes()
}
