//! Replays the log to verify bills. Concurrent callers share one replay, because it needs as much
//! memory as the state and CPU time proportional to the log.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use nube_state::{State, codec};
use tokio::sync::Mutex;
use tonic::Status;

use crate::replica::state_machine;
use crate::replica::view::View;
use crate::wire::status;

/// How often a replay is tried before the call fails.
const ATTEMPTS: usize = 20;
const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// Serializes the replays of one controller.
#[derive(Default)]
pub struct Proofs {
    newest: Mutex<Option<Arc<Proof>>>,
    waiting: AtomicUsize,
    /// Held by the replay itself, which outlives a caller that gives up.
    replaying: Arc<Mutex<()>>,
}

/// The result of a replay.
pub struct Proof {
    /// The live state that the replay was compared with.
    pub state: View,
    /// The snapshot that the replay started from.
    pub snapshot_index: u64,
    pub entries_replayed: u64,
    pub live: [u8; 32],
    pub replayed: [u8; 32],
    /// The live and replayed ledgers are equal.
    pub same_ledger: bool,
}

/// Counts a waiting caller. The last one drops the cached result.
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

/// Returns a replay that includes everything committed before this call.
pub async fn prove<'a>(
    proofs: &Proofs,
    log: &Path,
    read: impl Fn() -> BoxFuture<'a, Result<View, Status>>,
) -> Result<Arc<Proof>, Status> {
    let wanted_index = read().await?.index;
    proofs.waiting.fetch_add(1, Ordering::AcqRel);
    let waiting = Waiting(proofs);
    let mut newest = proofs.newest.lock().await;
    if let Some(proof) = newest
        .as_ref()
        .filter(|proof| proof.state.index >= wanted_index)
    {
        return Ok(Arc::clone(proof));
    }
    // Retry if a snapshot has passed the view, or if a committed entry is not on this disk yet.
    for _ in 0..ATTEMPTS {
        let turn = Arc::clone(&proofs.replaying).lock_owned().await;
        let state = read().await?;
        let dir = log.to_owned();
        let replaying = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            replay(state, &dir)
        });
        let replayed = replaying.await;
        let replayed = replayed.map_err(|e| status::fault("verifying the bill", &e))?;
        if let Some(proof) = replayed.map_err(|e| status::fault("replaying the log", &e))? {
            let proof = Arc::new(proof);
            *newest = Some(Arc::clone(&proof));
            drop(newest);
            drop(waiting);
            return Ok(proof);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let cause = "the log on disk never reached the view";
    Err(status::fault("verifying the bill", &cause))
}

/// Returns `None` if the files on disk cannot reproduce the view's index.
fn replay(state: View, dir: &Path) -> anyhow::Result<Option<Proof>> {
    let replay = nube_consensus::replay(dir)?;
    let mut rebuilt = state_machine::restored(&replay.body)?;
    let mut entries_replayed = 0;
    for (index, _term, data) in replay.entries() {
        if index <= state.index && index > rebuilt.index {
            nube_state::apply(&mut rebuilt, index, &codec::decode_envelope(data)?);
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
    let same_usage = a.usage.len() == b.usage.len() && a.usage.iter().eq(b.usage.iter());
    same_usage && a.traffic_usage.iter().eq(b.traffic_usage.iter())
}
