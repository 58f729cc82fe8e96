//! A disk in memory that loses, tears and damages data as real disks do. Time and random numbers
//! come from the simulator that uses it. The bytes of a file are in `simulated/bytes.rs`, names in
//! `simulated/names.rs`.
//!
//! The model is harsher than a journaling file system:
//! - Written bytes sit in the page cache. A sync puts the changed sectors of the file (512 bytes
//!   each) on the platter. A power cut keeps any subset of the changed sectors, and either size of
//!   the file.
//! - Creations, renames and removals wait in their directory until it is synced. A power cut keeps
//!   the first few of them, for each directory on its own. A synced file whose name was lost is
//!   lost.
//! - Faults change the platter without the knowledge of the writer. A reader sees them once the
//!   page cache is gone: after a power cut or [`SimulatedDisk::drop_cache`].
//!
//! How a simulator runs a member on it (all calls are synchronous):
//! 1. [`super::DiskStorage::open_on`] creates or recovers the member. It returns the storage, what
//!    is [`super::Recovered`] (for `Core::new`), and the `SnapshotStore`.
//! 2. For each `Output::persist`, call `append`, then `sync` (or `flush` if `must_sync` is false),
//!    then step `Input::Persisted` and send the messages. After
//!    [`Error::NoSpace`](crate::Error::NoSpace) from `append`, `sync` or `compact`, make the same
//!    call again later, and no other call before it. After any other error drop the storage and
//!    open it again. `Output::lost` stops the member permanently, after `quarantine_member`, and so
//!    does an error of `Core::new` with `Error::identity_is_lost`.
//! 3. For a snapshot, call `SnapshotStore::write`, then step `Input::SnapshotReady`. The core
//!    answers with `Output::compact`: call `compact`. To send it to another member, call `bytes` on
//!    this side and `receive` on the other.
//! 4. If the process dies, drop the storage. If the host dies, also call
//!    [`SimulatedDisk::power_cut`]. Then start again at 1. A member stays out permanently if its
//!    `open` returns `Error::Damaged` or any other error with `Error::identity_is_lost`.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::files::{Disk, DiskFile, DiskLock};

mod bytes;
mod names;
#[cfg(test)]
mod test;

use bytes::Bytes;
use names::Names;

/// A disk writes a sector as a whole or not at all.
pub const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A bit of synced data flipped.
    Rot,
    /// A sync acknowledged a sector it never wrote.
    LostWrite,
    /// A sync wrote a sector to the wrong location.
    MisdirectedWrite,
    /// A sync failed, and its data was dropped.
    FailedSync,
}

/// A fault that was injected, for comparison with what readers noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    /// The file whose contents now differ from what its writer synced.
    pub path: PathBuf,
    /// The damaged bytes of the file.
    pub range: Range<u64>,
}

/// A simulated disk. Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct SimulatedDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    files: Vec<Bytes>,
    names: Names,
    locks: BTreeSet<PathBuf>,
    now: Duration,
    budget_bytes: Option<u64>,
    /// Incremented by each power cut, which invalidates older handles.
    life: u64,
    fail_syncs: u32,
    /// The next sync that writes anything does not write one of its sectors.
    lose: Option<u64>,
    misdirect: Option<u64>,
    atlas: Vec<Fault>,
}

impl SimulatedDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a file as if it had always been there: its bytes, its name and its directories are
    /// durable.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut inner = self.inner();
        let id = inner.files.len();
        inner.files.push(Bytes::durable(bytes));
        inner.names.put_durable(path, id);
    }

    /// A new disk with the files that are on the platter of this one.
    pub fn copy(&self) -> Self {
        let copy = Self::new();
        let inner = self.inner();
        for (path, id) in inner.names.files() {
            copy.put(&path, inner.files[id].platter());
        }
        drop(inner);
        copy
    }

    /// Sets the clock that postponed bookkeeping uses.
    pub fn set_now(&self, now: Duration) {
        self.inner().now = now;
    }

    /// Cuts the power: `random` decides which unsynced changes survive. Open handles and locks are
    /// dead afterwards.
    pub fn power_cut(&self, random: &mut dyn FnMut() -> u64) {
        let mut inner = self.inner();
        inner.life += 1;
        inner.locks.clear();
        inner.names.power_cut(random);
        for file in &mut inner.files {
            file.power_cut(random);
        }
        inner.forget_removed();
    }

    /// Forgets all pages without unsynced changes, so that reads come from the platter.
    pub fn drop_cache(&self) {
        for file in &mut self.inner().files {
            file.drop_cache();
        }
    }

    /// Flips one bit of synced data. Returns `None` if there is none.
    pub fn rot(&self, random: &mut dyn FnMut() -> u64) -> Option<Fault> {
        let mut inner = self.inner();
        let files = inner.names.files();
        let lengths: Vec<u64> = files.iter().map(|(_, id)| inner.files[*id].len()).collect();
        // Pick a random byte of all files together, and find its file and its offset there.
        let mut at = random().checked_rem(lengths.iter().sum())?;
        let ((path, id), _) = files.iter().zip(&lengths).find(|(_, len)| {
            let here = at < **len;
            at -= if here { 0 } else { **len };
            here
        })?;
        drop(lengths);
        inner.flip(path, *id, at * 8 + random() % 8)
    }

    /// Flips bit `bit` of the file `path`, on the platter and in the pages without unsynced
    /// changes.
    pub fn flip(&self, path: &Path, bit: u64) -> Option<Fault> {
        let mut inner = self.inner();
        let id = inner.names.get(path)?;
        inner.flip(path, id, bit)
    }

    /// Makes the next sync that writes lose one sector and report success.
    pub fn lose_write(&self, random: u64) {
        self.inner().lose = Some(random);
    }

    /// Makes the next sync that writes put one sector at the wrong location and report success.
    pub fn misdirect_write(&self, random: u64) {
        self.inner().misdirect = Some(random);
    }

    /// Makes the next sync of a file fail with EIO and drop its data, as Linux does: the pages
    /// count as clean afterwards, and another sync would succeed.
    pub fn fail_next_sync(&self) {
        self.inner().fail_syncs += 1;
    }

    /// Limits the bytes of all files together; `None` removes the limit. Files that are there stay,
    /// and can be overwritten in place.
    pub fn set_budget_bytes(&self, budget_bytes: Option<u64>) {
        self.inner().budget_bytes = budget_bytes;
    }

    pub fn used_bytes(&self) -> u64 {
        self.inner().used_bytes()
    }

    /// Every fault that was ever injected into this disk.
    pub fn atlas(&self) -> Vec<Fault> {
        self.inner().atlas.clone()
    }

    /// The ranges in which the platter differs from what was synced.
    pub fn damage(&self) -> Vec<(PathBuf, Range<u64>)> {
        let inner = self.inner();
        let mut damage = Vec::new();
        for (path, id) in inner.names.files() {
            let ranges = inner.files[id].damage();
            damage.extend(ranges.into_iter().map(|range| (path.clone(), range)));
        }
        damage
    }

    /// Names of all files, sorted.
    pub fn paths(&self) -> Vec<PathBuf> {
        let files = self.inner().names.files();
        files.into_iter().map(|(path, _)| path).collect()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        // A panic elsewhere ends the simulation anyway, and its message is the one that matters.
        self.inner
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Inner {
    fn used_bytes(&self) -> u64 {
        let files = self.names.files();
        files.iter().map(|(_, id)| self.files[*id].len()).sum()
    }

    /// Frees the bytes of files that no power cut can bring back.
    fn forget_removed(&mut self) {
        let named = self.names.reachable();
        for (id, file) in self.files.iter_mut().enumerate() {
            if !named.contains(&id) {
                file.truncate();
            }
        }
    }

    fn flip(&mut self, path: &Path, id: usize, bit: u64) -> Option<Fault> {
        if !self.files[id].flip(bit) {
            return None;
        }
        let fault = Fault {
            kind: FaultKind::Rot,
            path: path.to_owned(),
            range: bit / 8..bit / 8 + 1,
        };
        self.atlas.push(fault.clone());
        Some(fault)
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        self.names
            .get(path)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn note(&mut self, kind: FaultKind, id: usize, sector: u64) {
        let path = self.names.path_of(id).unwrap_or_default();
        let range = sector * SECTOR_BYTES as u64..(sector + 1) * SECTOR_BYTES as u64;
        self.atlas.push(Fault { kind, path, range });
    }

    /// Syncs a file, and injects the faults that are pending: a failure, a lost or a stray sector.
    fn sync(&mut self, id: usize) -> io::Result<()> {
        let changed = self.files[id].changed();
        if self.fail_syncs > 0 {
            self.fail_syncs -= 1;
            self.files[id].drop_changes();
            // A sync without changes can fail too, and that fault must be recorded.
            let lost = if changed.is_empty() { vec![0] } else { changed };
            for sector in lost {
                self.note(FaultKind::FailedSync, id, sector);
            }
            // Error number 5 is EIO.
            return Err(io::Error::from_raw_os_error(5));
        }
        let mut unwritten = BTreeSet::new();
        if let Some(random) = self.lose.take_if(|_| !changed.is_empty()) {
            let sector = changed[random as usize % changed.len()];
            unwritten.insert(sector);
            self.note(FaultKind::LostWrite, id, sector);
        }
        let mut stray_write = None;
        if let Some(random) = self.misdirect.take_if(|_| !changed.is_empty()) {
            let from = changed[random as usize % changed.len()];
            let files = self.names.files();
            // Separate bits of the one random number choose the target file and its sector.
            let target = files[(random >> 16) as usize % files.len()].1;
            let sectors = self.files[target].len().div_ceil(SECTOR_BYTES as u64);
            let to = (random >> 32) % sectors.max(1);
            if (target, to) != (id, from) {
                unwritten.insert(from);
                self.note(FaultKind::MisdirectedWrite, id, from);
                self.note(FaultKind::MisdirectedWrite, target, to);
                stray_write = Some((target, to, self.files[id].cached_sector(from)));
            }
        }
        self.files[id].sync(&unwritten);
        if let Some((target, to, sector)) = stray_write {
            self.files[target].overwrite(to, &sector);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Handle {
    disk: SimulatedDisk,
    id: usize,
    life: u64,
}

impl Handle {
    fn alive(&self) -> io::Result<MutexGuard<'_, Inner>> {
        let inner = self.disk.inner();
        if inner.life == self.life {
            Ok(inner)
        } else {
            Err(io::Error::other("the power was cut since this was opened"))
        }
    }
}

impl DiskFile for Handle {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut inner = self.alive()?;
        let growth = (offset + bytes.len() as u64).saturating_sub(inner.files[self.id].len());
        if let Some(budget_bytes) = inner.budget_bytes
            && growth > 0
            && inner.used_bytes() + growth > budget_bytes
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inner.files[self.id].write(bytes, offset);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.alive()?.sync(self.id)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}

#[derive(Debug)]
struct Held {
    disk: SimulatedDisk,
    path: PathBuf,
    life: u64,
}

impl DiskLock for Held {}

impl Drop for Held {
    fn drop(&mut self) {
        let mut inner = self.disk.inner();
        if inner.life == self.life {
            inner.locks.remove(&self.path);
        }
    }
}

impl Disk for SimulatedDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn DiskFile>> {
        let mut inner = self.inner();
        let id = match inner.names.get(path) {
            Some(id) => id,
            None if create => {
                let id = inner.files.len();
                inner.names.create(path, id)?;
                inner.files.push(Bytes::default());
                id
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        if create {
            inner.files[id].truncate();
        }
        Ok(Box::new(Handle {
            disk: self.clone(),
            id,
            life: inner.life,
        }))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner().names.create_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner().names.remove_dir_all(path)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inner = self.inner();
        Ok(inner.files[inner.find(path)?].read())
    }

    fn len_bytes(&self, path: &Path) -> io::Result<u64> {
        let inner = self.inner();
        let id = inner.find(path)?;
        Ok(inner.files[id].len())
    }

    fn exists(&self, path: &Path) -> bool {
        self.inner().names.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.names.sync(dir)?;
        inner.forget_removed();
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner().names.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner().names.remove(path)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner().names.list(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        drop(self.open(path, true)?);
        let mut inner = self.inner();
        if !inner.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Held {
            disk: self.clone(),
            path: path.to_owned(),
            life: inner.life,
        }))
    }

    fn now(&self) -> Duration {
        self.inner().now
    }

    fn is_real(&self) -> bool {
        false
    }
}
