//! The volumes of this host: what the leader wants of each, and their files.
//!
//! ```text
//!  volumes/HEX.raw      a local volume, or the mount point of a Ceph image (`ceph`)
//!  volumes/HEX.user     the guest that may have it open; written before it gets it
//!  volumes/HEX.refill   the refill number for which the local volume's contents were made
//!  sockets/INSTANCE/    the sockets of a VM's Ceph volumes, which its QEMU sees
//! ```
//!
//! A guest gets a volume at its start or by hot plug, always under the instance's lock and only if
//! the table here says so. The table changes before a volume is taken from a guest, so a start
//! cannot give it back.

pub mod ceph;
pub mod changes;
pub mod lineage;
pub mod packs;

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use nube_os::durable;
use nube_proto::v1::{Blob, VolumeContent};
use nube_types::PlacementEpoch;
use nube_types::{InstanceId, VolumeId};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedMutexGuard, watch};

use crate::error::DriverError;
use crate::guest::GuestSpec;
use crate::guest::{ImageFiles, ImageSpec};
use crate::host::{lock, unless_absent};

/// The files that the controllers keep.
#[tonic::async_trait]
pub trait Sources: Send + Sync + 'static {
    /// Fetches an image into the cache.
    async fn image(&self, image: &ImageSpec) -> Result<ImageFiles, String>;

    /// Streams a file past the cache. The caller must verify it.
    async fn blob(
        &self,
        sha256: &str,
    ) -> Result<Pin<Box<dyn futures::Stream<Item = Result<Bytes, String>> + Send>>, String>;

    /// Prefers another controller's copies from now on, because a file was damaged.
    fn switch_controller(&self) {}
}

/// A disk that can be backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskId {
    /// The root disk that an instance has in this placement, as opposed to a volume.
    Own(InstanceId, PlacementEpoch),
    Volume(VolumeId),
}

/// The validated desired state of a volume; see `DesiredVolume`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeSpec {
    pub id: VolumeId,
    pub generation: u64,
    pub writer: u64,
    pub size_mib: u64,
    pub is_ceph: bool,
    pub content: VolumeContent,
    pub is_filled: bool,
    pub source: Option<Source>,
    pub user: Option<User>,
    pub iops: u32,
    pub mib_per_s: u32,
    pub destroy: bool,
    /// The number of a pending refill, which replaces any contents that the volume has.
    pub refill: Option<u64>,
    /// The disk of this host that must become the volume.
    pub displaced: Option<DiskId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The disk of a VM image, flattened with its layer.
    Image(Box<ImageSpec>),
    /// The layer of a container's image.
    Layer(Blob),
    /// The index of a backup.
    Backup(Blob),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub instance: InstanceId,
    /// `None` for a root volume.
    pub slot: Option<u8>,
    /// The mount point in a container.
    pub path: String,
}

/// A volume that is ready for its guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    pub spec: Arc<VolumeSpec>,
    pub user: User,
    pub file: PathBuf,
}

impl VolumeSpec {
    /// Whether its guest reaches it through an NBD socket instead of its file.
    pub fn is_served(&self) -> bool {
        self.is_ceph && self.content == VolumeContent::Block
    }

    pub fn is_container_root(&self) -> bool {
        self.content == VolumeContent::ContainerRoot
    }
}

/// What the reports say about a volume besides its result; see `VolumeResult`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    pub awaits_start: bool,
    pub uefi_variables: Bytes,
    pub tpm_state: Bytes,
    /// When those two were last read.
    pub read_at: Option<std::time::Instant>,
}

#[derive(Debug)]
struct Entry {
    spec: Arc<VolumeSpec>,
    /// Whether it has been made ready for this user. `None` while the first attempt is running.
    ready: Option<Result<(), String>>,
    /// These belong to this `writer` only: another host may have the volume before the next one.
    facts: Facts,
}

#[derive(Debug)]
pub struct Volumes {
    directory: PathBuf,
    table: watch::Sender<BTreeMap<VolumeId, Entry>>,
    locks: Mutex<HashMap<VolumeId, Arc<tokio::sync::Mutex<()>>>>,
}

impl Volumes {
    pub fn open(instances_dir: &Path) -> io::Result<Self> {
        let directory = instances_dir.with_file_name("volumes");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)?;
        Ok(Self {
            directory,
            table: watch::Sender::default(),
            locks: Mutex::default(),
        })
    }

    /// Replaces the table with the leader's list.
    pub fn desire(&self, list: &[Arc<VolumeSpec>]) {
        self.table.send_modify(|table| {
            let mut before = std::mem::take(table);
            for spec in list {
                let is_same = |entry: &Entry| {
                    (&entry.spec.user, entry.spec.writer) == (&spec.user, spec.writer)
                    // Facts last as long as the writer, and readiness as long as the writer and the
                    // user.
                };
                let previous = before.remove(&spec.id);
                let facts = previous
                    .as_ref()
                    .filter(|entry| entry.spec.writer == spec.writer);
                let facts = facts.map(|entry| entry.facts.clone()).unwrap_or_default();
                let ready = previous.filter(is_same).and_then(|entry| entry.ready);
                let spec = Arc::clone(spec);
                table.insert(spec.id, Entry { spec, ready, facts });
            }
        });
    }

    pub fn desired(&self, id: VolumeId) -> Option<Arc<VolumeSpec>> {
        self.table
            .borrow()
            .get(&id)
            .map(|entry| Arc::clone(&entry.spec))
    }

    pub fn facts(&self, id: VolumeId) -> Facts {
        let table = self.table.borrow();
        table
            .get(&id)
            .map(|entry| entry.facts.clone())
            .unwrap_or_default()
    }

    /// Changes a volume's facts, without waking those who wait for the table.
    pub fn note(&self, id: VolumeId, change: impl FnOnce(&mut Facts)) {
        self.table.send_if_modified(|table| {
            if let Some(entry) = table.get_mut(&id) {
                change(&mut entry.facts);
            }
            false
        });
    }

    /// Has no effect if the volume was given to another user meanwhile.
    pub fn set_ready(&self, spec: &VolumeSpec, ready: Result<(), String>) {
        self.table.send_modify(|table| {
            let is_same = |entry: &&mut Entry| {
                (&entry.spec.user, entry.spec.writer) == (&spec.user, spec.writer)
            };
            if let Some(entry) = table.get_mut(&spec.id).filter(is_same) {
                entry.ready = Some(ready);
            }
        });
    }

    /// Returns when every volume of the instance is ready or has failed.
    pub async fn await_ready(&self, instance: InstanceId) {
        let is_pending = |entry: &Entry| entry.ready.is_none() && is_for(entry, instance);
        let mut table = self.table.subscribe();
        // The sender lives in `self`.
        drop(
            table
                .wait_for(|table| !table.values().any(is_pending))
                .await,
        );
    }

    /// Returns the volumes that an instance must have, whether they are ready or not.
    pub fn specs_of(&self, instance: InstanceId) -> Vec<Arc<VolumeSpec>> {
        let table = self.table.borrow();
        let entries = table.values().filter(|entry| is_for(entry, instance));
        entries.map(|entry| Arc::clone(&entry.spec)).collect()
    }

    /// The volumes that an instance must have. Fails unless all are ready.
    pub fn disks_of(&self, instance: InstanceId) -> Result<Vec<Disk>, DriverError> {
        let disk = |entry: &Entry| {
            let cause = match (&entry.ready, self.disk(&entry.spec)) {
                (Some(Ok(())), Some(disk)) => return Ok(disk),
                (Some(Err(problem)), _) => problem.as_str(),
                _ => "it is not ready yet",
            };
            Err(DriverError::host(
                "open volume",
                format!("{}: {cause}", entry.spec.id),
            ))
        };
        let table = self.table.borrow();
        table
            .values()
            .filter(|entry| is_for(entry, instance))
            .map(disk)
            .collect()
    }

    /// Returns the volume that an instance boots from, or `None` if it has its own disk.
    pub fn root_of(&self, guest: &GuestSpec) -> Result<Option<Disk>, DriverError> {
        let Some(id) = guest.root_volume else {
            return Ok(None);
        };
        let root = self
            .disks_of(guest.instance)?
            .into_iter()
            .find(|disk| disk.spec.id == id);
        root.map(Some)
            .ok_or_else(|| DriverError::host("open volume", "its root volume is not attached"))
    }

    /// Returns `None` if the volume has no user.
    pub fn disk(&self, spec: &Arc<VolumeSpec>) -> Option<Disk> {
        Some(Disk {
            spec: Arc::clone(spec),
            user: spec.user.clone()?,
            file: self.file(spec.id),
        })
    }

    /// Orders the work on one volume. Take it before an instance's lock.
    pub async fn lock(&self, id: VolumeId) -> OwnedMutexGuard<()> {
        let turn = {
            let mut locks = lock(&self.locks);
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(id).or_default())
        };
        turn.lock_owned().await
    }

    fn path(&self, id: VolumeId, extension: &str) -> PathBuf {
        self.directory.join(id.hex()).with_extension(extension)
    }

    pub fn file(&self, id: VolumeId) -> PathBuf {
        self.path(id, "raw")
    }

    /// An empty file that [`Self::keep`] turns into the volume.
    pub fn begin_file(&self, id: VolumeId) -> io::Result<File> {
        // An earlier attempt may still be writing to its own file.
        let path = self.path(id, "part");
        unless_absent(fs::remove_file(&path))?;
        File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)
    }

    /// Turns the file of [`Self::begin_file`] into the volume. The file must be synced.
    pub fn keep(&self, id: VolumeId) -> io::Result<()> {
        durable::rename(&self.path(id, "part"), &self.file(id))
    }

    /// Makes a file of [`Self::scratch`] the volume, which must not exist.
    pub fn keep_scratch(&self, id: VolumeId, file: &File) -> io::Result<()> {
        crate::host::name_unnamed(file, &self.file(id))
    }

    /// Makes a file of [`Self::scratch`] the volume, in place of any earlier contents, and records
    /// the refill that this completes.
    pub fn replace_with_scratch(
        &self,
        id: VolumeId,
        file: &File,
        refill: Option<u64>,
    ) -> io::Result<()> {
        let path = self.path(id, "part");
        unless_absent(fs::remove_file(&path))?;
        crate::host::name_unnamed(file, &path)?;
        // Freeing the old contents can take a second for each GiB. Holding the file open moves that
        // work from the rename to the blocking task below.
        let replaced = match File::open(self.file(id)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened?),
        };
        self.keep(id)?;
        refill.map_or(Ok(()), |refill| self.set_refilled(id, refill))?;
        tokio::task::spawn_blocking(move || drop(replaced));
        Ok(())
    }

    /// Returns whether a local volume's file has contents that a refill has to replace.
    pub fn is_outdated(&self, spec: &VolumeSpec) -> io::Result<bool> {
        // A higher number is that of a later refill, which a restored cluster does not know.
        Ok(spec.refill.is_some() && spec.refill > self.last_refill(spec.id)?)
    }

    pub fn last_refill(&self, id: VolumeId) -> io::Result<Option<u64>> {
        read_json(&self.path(id, "refill"))
    }

    /// Records that a refill is done. Call this after the new contents are in place, and before a
    /// guest gets them.
    pub fn set_refilled(&self, id: VolumeId, refill: u64) -> io::Result<()> {
        durable::replace(
            &self.path(id, "refill"),
            refill.to_string().as_bytes(),
            0o600,
        )
    }

    /// Removes a local volume, or what is left of a closed Ceph image.
    pub fn remove_files(&self, id: VolumeId) -> io::Result<()> {
        for extension in ["part", durable::UNFINISHED, "raw", "user", "refill"] {
            unless_absent(fs::remove_file(self.path(id, extension)))?;
        }
        durable::sync_directory(&self.directory)
    }

    /// An unnamed file on the volumes' file system.
    pub fn scratch(&self) -> io::Result<File> {
        crate::host::unnamed_file(&self.directory)
    }

    /// Fails unless this many bytes can be written, with a margin for the guests.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        const MARGIN: u64 = 64 << 20;
        let status = rustix::fs::statvfs(&self.directory)?;
        if status.f_bavail.saturating_mul(status.f_frsize) >= bytes.saturating_add(MARGIN) {
            return Ok(());
        }
        let text = format!(
            "the host's disk has no space for {} MiB",
            bytes.div_ceil(1 << 20)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// The same for copies of these sparse files.
    pub fn check_space_for(&self, files: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
        use std::os::unix::fs::MetadataExt;
        let sizes = files
            .into_iter()
            .map(|path| Ok(path.metadata()?.blocks() * 512));
        self.check_space(sizes.sum::<io::Result<u64>>()?)
    }

    /// The guest that may have the volume open.
    pub fn holder(&self, id: VolumeId) -> io::Result<Option<User>> {
        read_json(&self.path(id, "user"))
    }

    pub fn set_holder(&self, id: VolumeId, user: Option<&User>) -> io::Result<()> {
        let path = self.path(id, "user");
        match user {
            Some(user) => durable::replace(&path, &serde_json::to_vec(user)?, 0o600),
            None => unless_absent(fs::remove_file(path)),
        }
    }

    /// The volumes that have a file with this extension.
    pub fn with_extension(&self, extension: &str) -> io::Result<Vec<VolumeId>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let parts = name.to_str().and_then(|name| name.split_once('.'));
            let digits = parts
                .filter(|(_, actual)| *actual == extension)
                .map(|(digits, _)| digits);
            ids.extend(
                digits
                    .and_then(|digits| u64::from_str_radix(digits, 16).ok())
                    .map(VolumeId),
            );
        }
        Ok(ids)
    }

    fn sockets_path(&self, instance: InstanceId) -> PathBuf {
        self.directory
            .with_file_name("sockets")
            .join(instance.hex())
    }

    /// Creates the directory that a VM's QEMU sees as `/volumes`. Only root reaches it on the host.
    pub fn sockets(&self, instance: InstanceId) -> io::Result<PathBuf> {
        let path = self.sockets_path(instance);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    pub fn remove_sockets(&self, instance: InstanceId) -> io::Result<()> {
        unless_absent(fs::remove_dir_all(self.sockets_path(instance)))
    }
}

/// Returns whether a data directory has the file of any volume.
pub fn any_in(data_dir: &Path) -> io::Result<bool> {
    let volumes = Volumes::open(&data_dir.join("instances"))?;
    Ok(!volumes.with_extension("raw")?.is_empty())
}

fn is_for(entry: &Entry, instance: InstanceId) -> bool {
    entry
        .spec
        .user
        .as_ref()
        .is_some_and(|user| user.instance == instance)
}

/// Returns `None` if the file does not exist.
pub(crate) fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}
