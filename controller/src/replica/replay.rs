//! The log replayed, once for all who ask meanwhile: a replay takes as much memory as the
//! state, and a core for as long as the log is.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nube_state::{State, codec};
use tokio::sync::Mutex;
use tonic::Status;

use crate::context::Context;
use crate::replica::state_machine;
use crate::replica::view::View;
use crate::wire::status;

const ATTEMPTS: usize = 20;

/// The replays of one controller: one at a time.
#[derive(Default)]
pub struct Proofs {
    newest: Mutex<Option<Arc<Proof>>>,
    waiting: AtomicUsize,
}

/// What a replay said.
pub struct Proof {
    /// The state that it was compared with.
    pub state: View,
    /// Where the replay began.
    pub snapshot_index: u64,
    /// How long it was.
    pub entries_replayed: u64,
    /// Hash of the live state.
    pub live: [u8; 32],
    /// Hash of the replayed one.
    pub replayed: [u8; 32],
    /// Both have the same ledger.
    pub same_ledger: bool,
}

/// Whoever waits for a replay; the last one forgets it.
struct Waiting<'a>(&'a Proofs);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.0.waiting.fetch_sub(1, Ordering::AcqRel) == 1
            && let Ok(mut newest) = self.0.newest.try_lock()
        {
            *newest = None;
        }
    }
}

/// A replay that shows all that was committed before this call.
pub async fn prove(context: &Context) -> Result<Arc<Proof>, Status> {
    let asked = context.read().await?.index;
    let proofs = &context.proofs;
    proofs.waiting.fetch_add(1, Ordering::AcqRel);
    let waiting = Waiting(proofs);
    let mut newest = proofs.newest.lock().await;
    if let Some(proof) = newest.as_ref().filter(|proof| proof.state.index >= asked) {
        return Ok(Arc::clone(proof));
    }
    // A snapshot may overtake the view that it is compared with, and a commit may not be
    // on this disk yet: then both are read again.
    for _ in 0..ATTEMPTS {
        let state = context.read().await?;
        let dir = context.raft.dir().to_owned();
        let replayed = tokio::task::spawn_blocking(move || replay(state, &dir)).await;
        let replayed = replayed.map_err(|e| status::fault("verifying the bill", &e))?;
        if let Some(proof) = replayed.map_err(|e| status::fault("replaying the log", &e))? {
            let proof = Arc::new(proof);
            *newest = Some(Arc::clone(&proof));
            drop(newest);
            drop(waiting);
            return Ok(proof);
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    let cause = "the log on disk never reached the view";
    Err(status::fault("verifying the bill", &cause))
}

/// `None`: the disk does not show this index (yet, or any more).
fn replay(state: View, dir: &Path) -> anyhow::Result<Option<Proof>> {
    let replay = nube_consensus::replay(dir)?;
    let mut rebuilt = state_machine::restored(&replay.body)?;
    let mut entries_replayed = 0;
    for (at, _term, data) in replay.entries() {
        if at <= state.index && at > rebuilt.index {
            nube_state::apply(&mut rebuilt, at, &codec::decode_envelope(data)?);
            entries_replayed += 1;
        }
    }
    if rebuilt.index != state.index {
        return Ok(None);
    }
    Ok(Some(Proof {
        snapshot_index: replay.meta.index,
        entries_replayed,
        live: codec::state_hash(&state),
        replayed: codec::state_hash(&rebuilt),
        same_ledger: same_ledger(&state, &rebuilt),
        state,
    }))
}

fn same_ledger(a: &State, b: &State) -> bool {
    let usage = a.usage.len() == b.usage.len() && a.usage.iter().eq(b.usage.iter());
    usage && a.traffic_usage.iter().eq(b.traffic_usage.iter())
}
