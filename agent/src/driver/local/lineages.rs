//! Finds the local disks of a guest or a move, and keeps their lineages up to date.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nube_types::lineage::Lineage;

use super::LocalDriver;
use crate::driver::storage::MoveSpec;
use crate::error::{DriverError, fault};
use crate::guest::GuestSpec;
use crate::host;
use crate::volume::{DiskId, VolumeSpec, lineage};

const STEP: &str = "mark disk";

impl LocalDriver {
    pub(super) fn existing_file(&self, disk: DiskId) -> io::Result<Option<PathBuf>> {
        match disk {
            DiskId::Own(instance, epoch) => self.host.directory(instance).existing_disk(epoch),
            DiskId::Volume(id) => {
                let path = self.host.volumes.file(id);
                Ok(path.try_exists()?.then_some(path))
            }
        }
    }

    /// Returns whether the disk's file exists and is not empty. The disk of a later placement
    /// counts too, because a cluster that was restored from a backup may not know of it yet.
    pub(super) fn holds_disk(&self, disk: DiskId) -> io::Result<bool> {
        if let Some(file) = self.existing_file(disk)? {
            return Ok(file.metadata()?.len() > 0);
        }
        let DiskId::Own(instance, epoch) = disk else {
            return Ok(false);
        };
        match self.host.directory(instance).read()? {
            Some(record) if record.spec.epoch > epoch && !record.is_incoming => {
                self.holds_disk(DiskId::Own(instance, record.spec.epoch))
            }
            _ => Ok(false),
        }
    }

    pub(super) fn moved_disks(&self, move_spec: &MoveSpec) -> Vec<PathBuf> {
        self.local_files(move_spec.guest.as_deref(), &move_spec.volumes)
    }

    /// Refuses a move if one of its disks has vanished, because the target would make a blank one.
    pub(super) fn check_moved_disks(&self, move_spec: &MoveSpec) -> io::Result<()> {
        let guest = move_spec.guest.as_deref().filter(|_| move_spec.has_disk);
        let filled = move_spec.volumes.iter().filter(|volume| volume.is_filled);
        for file in self.local_files(guest, filled) {
            if !file.try_exists()? {
                return Err(io::Error::other("one of its disks is missing on its host"));
            }
        }
        Ok(())
    }

    /// Returns the files of a guest's own disk and of the local ones among these volumes.
    pub(super) fn local_files<'a>(
        &self,
        guest: Option<&GuestSpec>,
        volumes: impl IntoIterator<Item = &'a Arc<VolumeSpec>>,
    ) -> Vec<PathBuf> {
        let own_disk = guest.filter(|spec| spec.root_volume.is_none());
        let own_disk = own_disk.map(|spec| self.runtime(spec).disk_file(spec));
        let local = volumes.into_iter().filter(|volume| !volume.is_ceph);
        let local = local.map(|volume| self.host.volumes.file(volume.id));
        own_disk.into_iter().chain(local).collect()
    }
}

/// Marks disks that a guest is about to write to.
pub(super) async fn extend(files: Vec<PathBuf>) -> Result<(), DriverError> {
    let marking = host::blocking(move || files.iter().try_for_each(|file| lineage::extend(file)));
    marking.await.map_err(fault(STEP))
}

pub(super) fn read(files: &[PathBuf]) -> io::Result<Vec<Option<Lineage>>> {
    files.iter().map(|file| lineage::read(file)).collect()
}

/// Gives the disks of a move the lineages of their sources. An agent before 0.5.0 sends none.
pub(super) fn inherit(
    files: &[PathBuf],
    lineages: Vec<Option<Lineage>>,
) -> Result<(), DriverError> {
    let mut pairs = files.iter().zip(lineages);
    let inherited = pairs.try_for_each(|(file, lineage)| lineage::inherit(file, lineage));
    inherited.map_err(fault(STEP))
}
