//! An instance's directory on the host, and the record in it.
//!
//! The record is written and synced before any of the instance's resources exist. Their names (uid,
//! cgroup, tap, namespace, files) all follow from it, so everything can be found after a crash. The
//! directory and its files belong to root: QEMU gets open descriptors and cannot reach a file by
//! name.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nube_os::durable;
use nube_types::{InstanceId, PlacementEpoch};
use serde::{Deserialize, Serialize};

use crate::guest::{GuestSpec, ImageFiles, ImageSpec};

/// 2: each placement has a disk of its own.
const VERSION: u32 = 2;
/// Prefix of the disks' file names.
const DISK: &str = "root-";
/// The only disk of a version 1 record. It gets its current name as a hard link, and the
/// record keeps version 1 while both name the same file, so the release that wrote it still
/// starts the guest after a rollback.
const DISK_1: &str = "root.qcow2";

/// Files of one guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directory {
    path: PathBuf,
}

/// Describes an instance's resources, whether they exist yet or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    version: u32,
    /// The uid of the instance's process.
    pub uid: u32,
    /// The first uid of a container's range. If it is absent, it follows from `uid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_uid: Option<u32>,
    /// Contains secrets, so the file is root-only.
    pub spec: GuestSpec,
    /// The image's disk.
    pub disk: PathBuf,
    /// Kernel and initial RAM disk.
    pub boot: Option<(PathBuf, PathBuf)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer: Option<PathBuf>,
    /// It is being moved here, and must not run until the cluster has decided that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_incoming: bool,
}

impl Record {
    pub fn new(uid: u32, spec: &GuestSpec, files: &ImageFiles) -> Self {
        Self {
            version: VERSION,
            uid,
            container_uid: None,
            spec: GuestSpec {
                saved_memory: None,
                ..spec.clone()
            },
            disk: files.disk.clone(),
            boot: files.boot.clone(),
            layer: files.layer.clone(),
            is_incoming: false,
        }
    }

    pub fn first_container_uid(&self) -> u32 {
        self.container_uid
            .unwrap_or(crate::host::uid::derived_container_uid(self.uid))
    }

    /// The file of one of its media. The cache has all files in one directory.
    pub fn cached(&self, image: &ImageSpec) -> PathBuf {
        self.disk.with_file_name(&image.disk_sha256)
    }
}

impl Directory {
    pub fn for_instance(instances: &Path, instance: InstanceId) -> Self {
        Self {
            path: instances.join(instance.hex()),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The guest's own disk. Each placement has one of its own, so that a record never
    /// goes with the disk of another.
    pub fn overlay(&self, epoch: PlacementEpoch) -> PathBuf {
        self.path.join(format!("{DISK}{}.qcow2", epoch.0))
    }

    /// Removes the disks of all placements but this one.
    pub fn remove_disks_before(&self, epoch: PlacementEpoch) -> io::Result<()> {
        let kept = format!("{DISK}{}.", epoch.0);
        for entry in std::fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let is_replaced = name == DISK_1 && !self.has_version_1_disk(epoch)?;
            let is_of_other_placement = name.starts_with(DISK) && !name.starts_with(&kept);
            if is_replaced || is_of_other_placement {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Returns whether [`DISK_1`] and this placement's disk are the same file.
    fn has_version_1_disk(&self, epoch: PlacementEpoch) -> io::Result<bool> {
        let inode = |path| match std::fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(|file| Some(file.ino())),
        };
        let old = inode(self.path.join(DISK_1))?;
        Ok(old.is_some() && old == inode(self.overlay(epoch))?)
    }

    fn link_version_1_disk(&self, epoch: PlacementEpoch) -> io::Result<()> {
        use io::ErrorKind::{AlreadyExists, NotFound};
        match std::fs::hard_link(self.path.join(DISK_1), self.overlay(epoch)) {
            // Linked before, or the guest never had a disk.
            Err(error) if matches!(error.kind(), AlreadyExists | NotFound) => Ok(()),
            linked => linked.and_then(|()| durable::sync_directory(&self.path)),
        }
    }

    /// A container's own disk, which is an ext4 file system.
    pub fn container_disk(&self, epoch: PlacementEpoch) -> PathBuf {
        self.path.join(format!("{DISK}{}.ext4", epoch.0))
    }

    /// Returns the own disk of a placement, whether a VM's or a container's, if it exists.
    pub fn existing_disk(&self, epoch: PlacementEpoch) -> io::Result<Option<PathBuf>> {
        for path in [self.overlay(epoch), self.container_disk(epoch)] {
            if path.try_exists()? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Returns whether it has the disk of any placement.
    pub fn has_any_disk(&self) -> io::Result<bool> {
        for entry in std::fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            if name == DISK_1 || name.to_string_lossy().starts_with(DISK) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The guest's UEFI variables.
    pub fn uefi_variables(&self) -> PathBuf {
        self.path.join("uefi-variables.fd")
    }

    /// The only directory. It belongs to the instance's uid, so nothing in it can be trusted.
    pub fn tpm(&self) -> PathBuf {
        self.path.join("tpm")
    }

    /// The changes to the disk of a rescue system.
    pub fn rescue_overlay(&self) -> PathBuf {
        self.path.join("rescue.qcow2")
    }

    fn record(&self) -> PathBuf {
        self.path.join("record.json")
    }

    fn removing(&self) -> PathBuf {
        self.path.join("removing")
    }

    /// Creates the directory unless it exists. Without a record, it may hold only files.
    pub fn create(&self) -> io::Result<()> {
        if self.path.exists() {
            return Ok(());
        }
        DirBuilder::new().mode(0o700).create(&self.path)?;
        self.path.parent().map_or(Ok(()), durable::sync_directory)
    }

    /// Writes the record, making the directory if need be.
    pub fn write(&self, record: &Record) -> io::Result<()> {
        self.create()?;
        let mut record = record.clone();
        if self.has_version_1_disk(record.spec.epoch)? {
            record.version = 1;
        }
        durable::replace(&self.record(), &serde_json::to_vec(&record)?, 0o600)
    }

    /// Returns `None` if there is no record, in which case no other resource was created either.
    pub fn read(&self) -> io::Result<Option<Record>> {
        let bytes = match std::fs::read(self.record()) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut record: Record = serde_json::from_slice(&bytes)?;
        if record.version == 1 {
            self.link_version_1_disk(record.spec.epoch)?;
            record.version = VERSION;
        }
        if record.version == VERSION {
            return Ok(Some(record));
        }
        Err(io::Error::other(format!(
            "record of version {}, written by a newer agent: run that one here",
            record.version
        )))
    }

    /// Commits to the removal, which is then finished even after a crash.
    pub fn mark_removing(&self) -> io::Result<()> {
        durable::replace(&self.removing(), b"", 0o600)
    }

    pub fn is_removing(&self) -> bool {
        self.removing().exists()
    }

    /// Removes all files, the record and the marker last. Succeeds if the directory is missing.
    pub fn remove(&self) -> io::Result<()> {
        let entries = match std::fs::read_dir(&self.path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };
        let last = [self.record(), self.removing()];
        for entry in entries {
            let path = entry?.path();
            if path == self.tpm() {
                std::fs::remove_dir_all(&path)?;
            } else if !last.contains(&path) {
                std::fs::remove_file(&path)?;
            }
        }
        durable::sync_directory(&self.path)?;
        for path in last {
            match std::fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        std::fs::remove_dir(&self.path)?;
        self.path.parent().map_or(Ok(()), durable::sync_directory)
    }
}

/// Returns the instances that have a directory, and all other entries' names.
pub fn list(instances: &Path) -> io::Result<(Vec<InstanceId>, Vec<String>)> {
    let mut ids = Vec::new();
    let mut foreign = Vec::new();
    for entry in std::fs::read_dir(instances)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        match format!("{}{text}", InstanceId::PREFIX).parse() {
            Ok(instance) => ids.push(instance),
            Err(_) => foreign.push(text.into_owned()),
        }
    }
    ids.sort();
    foreign.sort();
    Ok((ids, foreign))
}
