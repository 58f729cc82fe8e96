//! The write-behind store: a copy of the state in sled, for fast restarts.
//!
//! The snapshot and log can always rebuild it, so it may lag by a flush interval and damage only
//! costs time. On an error, a panic while opening, undecodable rows or a hash mismatch, the store
//! is moved aside and recreated.

pub mod fsync;
mod garbage;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_state::{Change, State, codec};
use sled::IVec;

use crate::metrics;
use crate::replica::view::View;

/// Longer: more of the log is replayed after a crash. Shorter: sled's cost of
/// about 25 µs per key is paid more often for keys that change often.
const FLUSH_INTERVAL: Duration = Duration::from_millis(200);
/// Under load the interval grows with the time of a flush, so that more changes of a row merge.
const FLUSH_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The pause after a flush is this many times its duration, within the two limits above.
const PAUSE_PER_FLUSH_TIME: u32 = 20;
/// While no row changes, the store follows the time and the index only this often, so that an idle
/// cluster lets its disk rest. sled's own housekeeping, which always syncs, has the same interval.
const IDLE_INTERVAL: Duration = Duration::from_secs(300);
/// Rows of one batch while the store is rebuilt.
const REBUILD_BATCH: usize = 4_096;
/// Key of the hash over all rows, which is written with the singletons.
const HASH_KEY: &[u8] = &[0, 1];
const CACHE_BYTES: u64 = 64 * 1024 * 1024;

/// The work that is queued for the store's thread.
#[derive(Default)]
struct Pending {
    /// The changed rows by key. `None` deletes the row.
    rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The state that `rows` lead to.
    newest: Option<View>,
    /// A state that replaces the whole store before `rows` are written.
    replace: Option<Arc<State>>,
    stop: bool,
}

/// What the writer and the store's thread share.
#[derive(Default)]
struct Shared {
    pending: Mutex<Pending>,
    has_work: Condvar,
}

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until there is work or a request to stop, and takes all that is queued.
    fn take_work(&self) -> Pending {
        let mut pending = self.lock();
        loop {
            let is_idle = |pending: &mut Pending| {
                pending.rows.is_empty() && pending.replace.is_none() && !pending.stop
            };
            let waited = self
                .has_work
                .wait_timeout_while(pending, IDLE_INTERVAL, is_idle);
            (pending, _) = waited.unwrap_or_else(PoisonError::into_inner);
            if pending.newest.is_some() || !is_idle(&mut pending) {
                break;
            }
        }
        let work = std::mem::take(&mut *pending);
        pending.stop = work.stop;
        work
    }
}

/// Takes changes from the state machine; never blocks on the disk.
pub struct Writer(Arc<Shared>);

impl Writer {
    /// Queues the changes that led to `state`. Several changes of a row become
    /// one write.
    pub fn write(&self, changes: impl Iterator<Item = Change>, state: View) {
        let mut pending = self.0.lock();
        let had_no_rows = pending.rows.is_empty();
        pending
            .rows
            .extend(changes.map(|change| (change.key, change.value)));
        pending.newest = Some(state);
        if had_no_rows && !pending.rows.is_empty() {
            self.0.has_work.notify_one();
        }
    }

    /// Replaces the stored state.
    pub fn replace(&self, state: Arc<State>) {
        let mut pending = self.0.lock();
        pending.rows.clear();
        pending.newest = None;
        pending.replace = Some(state);
        self.0.has_work.notify_one();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.lock().stop = true;
        self.0.has_work.notify_one();
    }
}

/// Opens the store and reads its state. The state is empty if the store is missing, corrupt or from
/// another cluster.
pub fn open(dir: &Path, cluster_id: [u8; 16]) -> anyhow::Result<(Writer, State)> {
    let (db, state) = match try_open(dir, cluster_id) {
        Ok(opened) => opened,
        Err(error) => {
            tracing::warn!("store is put aside and rebuilt from snapshot and log: {error:#}");
            put_aside(dir)?;
            try_open(dir, cluster_id).context("opening a fresh store")?
        }
    };
    fsync::check(&db)?;
    metrics::events().stored(state.index);
    let shared = Arc::new(Shared::default());
    let writer = Writer(Arc::clone(&shared));
    std::thread::Builder::new()
        .name("store".to_owned())
        .spawn(move || run(&db, &shared))
        .context("starting the store's thread")?;
    Ok((writer, state))
}

fn try_open(dir: &Path, cluster_id: [u8; 16]) -> anyhow::Result<(sled::Db, State)> {
    with_sled(dir, move |db| {
        let state = read(&db)?;
        let is_foreign = state.cluster.as_ref().is_some_and(|c| c.id != cluster_id);
        anyhow::ensure!(!is_foreign, "it is of another cluster");
        Ok((db, state))
    })
}

/// Opens sled on its own thread, because it may panic on damaged files.
pub(crate) fn with_sled<T: Send + 'static>(
    dir: &Path,
    read: impl FnOnce(sled::Db) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let config = sled::Config::new()
        .path(dir)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(Some(IDLE_INTERVAL.as_secs() * 1000));
    let opening = std::thread::Builder::new()
        .name("store-open".to_owned())
        .spawn(move || read(config.open()?))?;
    opening
        .join()
        .map_err(|_| anyhow::anyhow!("sled panicked"))?
}

/// All rows (key, value), and the hash that was stored with them.
pub(crate) fn rows(db: &sled::Db) -> anyhow::Result<(Vec<(IVec, IVec)>, IVec)> {
    let mut rows = db.iter().collect::<Result<Vec<_>, _>>()?;
    rows.retain(|(key, _)| key != HASH_KEY);
    Ok((rows, db.get(HASH_KEY)?.context("no state hash")?))
}

fn read(db: &sled::Db) -> anyhow::Result<State> {
    if db.get(codec::META_KEY)?.is_none() {
        anyhow::ensure!(db.is_empty(), "rows without singletons");
        return Ok(State::default());
    }
    let (rows, hash) = rows(db)?;
    let state = codec::decode_rows(rows.into_iter())?;
    anyhow::ensure!(hash == codec::copy_hash(&state), "its hash differs");
    Ok(state)
}

fn put_aside(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        let aside = dir.with_extension(format!("bad-{}", crate::time::wall().0));
        std::fs::rename(dir, &aside).context("putting the store aside")?;
    }
    Ok(())
}

/// The store's thread. It writes what is queued and pauses, until it is stopped or a write fails.
fn run(db: &sled::Db, shared: &Shared) {
    loop {
        let taken = shared.take_work();
        let begun = Instant::now();
        let result = taken
            .replace
            .as_deref()
            .map_or(Ok(()), |state| rebuild(db, state));
        let result = result.and_then(|()| match &taken.newest {
            Some(state) => flush(db, taken.rows, state),
            None => Ok(()),
        });
        if let Err(error) = result {
            // The store is stale from here on. The next start checks its hash.
            tracing::error!("store stopped: {error}");
            return;
        }
        if taken.stop {
            return;
        }
        // Do not keep old states in memory during the pause.
        drop((taken.newest, taken.replace));
        let pause = PAUSE_PER_FLUSH_TIME * begun.elapsed();
        std::thread::sleep(pause.clamp(FLUSH_INTERVAL, FLUSH_INTERVAL_MAX));
    }
}

/// Writes the rows, singletons and hash in one batch, so the store always reflects one index.
fn flush(
    db: &sled::Db,
    rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    state: &State,
) -> sled::Result<()> {
    let mut batch = sled::Batch::default();
    for (key, value) in rows {
        match value {
            Some(value) => batch.insert(key, value),
            None => batch.remove(key),
        }
    }
    batch.insert(codec::META_KEY, codec::encode_meta(state));
    batch.insert(HASH_KEY, codec::copy_hash(state).to_vec());
    nube_failpoint::reach("store-before");
    db.apply_batch(batch)?;
    db.flush()?;
    nube_failpoint::reach("store-after");
    metrics::events().stored(state.index);
    garbage::collect();
    Ok(())
}

/// Replaces all rows with those of `state`. A crash here leaves rows without singletons, and the
/// next start discards the store.
fn rebuild(db: &sled::Db, state: &State) -> sled::Result<()> {
    db.clear()?;
    db.flush()?;
    let mut batch = sled::Batch::default();
    let mut count = 0;
    for (key, value) in codec::rows(state) {
        batch.insert(key, value);
        count += 1;
        if count % REBUILD_BATCH == 0 {
            db.apply_batch(std::mem::take(&mut batch))?;
            garbage::collect();
        }
    }
    db.apply_batch(batch)?;
    flush(db, BTreeMap::new(), state)
}
