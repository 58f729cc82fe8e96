//! What replicas compare: one hash of all that is known, from the digests that the
//! tables keep up to date.

use nube_types::TimestampMs;

use super::{Meta, versioned};
use crate::join_token::JoinToken;
use crate::member::Member;
use crate::state::State;
use crate::table::Listed;

/// Who a cell consists of, as its id is. A restored cell has others.
const OF_ONE_CLUSTER: [u8; 2] = [JoinToken::TABLE, Member::TABLE];

/// Hash of all that is known: index and time are left out, so that a state in
/// which nothing happens keeps its hash, and the cluster's id, version and beginning,
/// members and join tokens, so that a restored cell proves by its hash that it knows what was backed
/// up. Equal on every replica at an index.
#[must_use]
pub fn state_hash(state: &State) -> [u8; 32] {
    let mut meta = Meta::of(state);
    meta.index = 0;
    meta.time = TimestampMs(0);
    if let Some(cluster) = &mut meta.cluster {
        cluster.id = [0; 16];
        cluster.restored_at = None;
        cluster.version = None;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&versioned(&meta));
    for (_, table) in state.tables() {
        // An empty table leaves no trace: one that a later version brings changes no
        // hash before it is used, so old logs lead to their recorded hashes (F3).
        if table.count() > 0 && !OF_ONE_CLUSTER.contains(&table.number()) {
            hasher.update(&[table.number()]);
            for lane in table.digest() {
                hasher.update(&lane.to_be_bytes());
            }
        }
    }
    *hasher.finalize().as_bytes()
}

/// Hash of all that a replica is, index apart: [`state_hash`] and what that leaves
/// out, because two replicas of one cell have to be alike in those as well.
#[must_use]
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
    for lanes in [state.members.digest(), state.join_tokens.digest()] {
        for lane in lanes {
            hasher.update(&lane.to_be_bytes());
        }
    }
    *hasher.finalize().as_bytes()
}

/// Hash of everything the store keeps: with it a copy is whole, or it is none.
#[must_use]
pub fn copy_hash(state: &State) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&super::encode_meta(state));
    hasher.update(&replica_hash(state));
    *hasher.finalize().as_bytes()
}
