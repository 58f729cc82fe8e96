//! Opens the files that a QEMU process inherits: disks, kernel, firmware and seed.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nube_types::hardware::VERSION_DEVICES;
use nube_types::limits::{CD_DRIVES, RESCUE_DISK_BYTES_MAX};

use super::boot_snapshot::StartMode;
use super::command_line::{self, Chain, DiskFile};
use super::{overlay, uefi, volume};
use crate::error::{DriverError, fault};
use crate::guest::{DiskFormat, GuestSpec, ignition, seed};
use crate::host::unless_absent;
use crate::sandbox::inherited::{self, Inherited};
use crate::sandbox::record::Record;
use crate::volume::Disk;

impl Inherited {
    /// Opens an image's disk and its layer, and adds them with the overlay. The overlay's flag says
    /// whether it is open with `O_DIRECT`.
    pub(super) fn chain(
        &mut self,
        (disk, base_format, layer): (&Path, DiskFormat, Option<&Path>),
        overlay: (File, bool),
    ) -> Result<Chain, DriverError> {
        let mut open = |path, format| {
            let mut file = File::open(path).map_err(fault("open image"))?;
            // Checked again after `prepare`, because the cached file may have been replaced.
            overlay::base_bytes(&mut file, format)
                .map_err(|error| DriverError::host("open image", error))?;
            Ok(self.add(file))
        };
        Ok(Chain {
            base: open(disk, base_format)?,
            base_format,
            layer: layer
                .map(|path| open(path, DiskFormat::Qcow2))
                .transpose()?,
            overlay: self.disk_file(overlay),
        })
    }

    fn disk_file(&mut self, (file, is_direct): (File, bool)) -> DiskFile {
        DiskFile {
            number: self.add(file),
            is_direct,
        }
    }

    /// Opens the instance's own disk with its image. `guest` is `None` for a QEMU that only copies.
    pub(super) fn own_disk(
        &mut self,
        record: &Record,
        overlay: &Path,
        guest: Option<&GuestSpec>,
    ) -> Result<Chain, DriverError> {
        let overlay = volume::open_file(overlay, guest);
        let image = (
            &*record.disk,
            record.spec.image.disk_format,
            record.layer.as_deref(),
        );
        self.chain(image, overlay.map_err(fault("open disk"))?)
    }

    pub(super) fn volumes(
        &mut self,
        disks: &[Disk],
        guest: Option<&GuestSpec>,
    ) -> Result<Vec<(Disk, Option<DiskFile>)>, DriverError> {
        let open = |disk: &Disk| {
            let file = volume::open(disk, guest).map_err(fault("open volume"))?;
            Ok((disk.clone(), file.map(|file| self.disk_file(file))))
        };
        disks.iter().map(open).collect()
    }

    pub(super) fn discs(&mut self, record: &Record) -> io::Result<Vec<Option<RawFd>>> {
        let files = (0..CD_DRIVES).map(|drive| {
            record
                .spec
                .disc(drive)
                .map(|image| File::open(record.cached(image)))
        });
        files
            .map(|file| Ok(file.transpose()?.map(|file| self.add(file))))
            .collect()
    }

    /// Each start of a rescue system gets a new disk.
    pub(super) fn rescue(
        &mut self,
        record: &Record,
        overlay: &Path,
    ) -> Result<Option<Chain>, DriverError> {
        const STEP: &str = "create rescue disk";
        unless_absent(std::fs::remove_file(overlay)).map_err(fault(STEP))?;
        let Some(image) = record.spec.rescue() else {
            return Ok(None);
        };
        let base = record.cached(image);
        let format = image.disk_format;
        overlay::ensure(overlay, RESCUE_DISK_BYTES_MAX >> 20, &base, format)
            .map_err(|error| DriverError::host(STEP, error))?;
        let overlay = volume::open_file(overlay, None).map_err(fault(STEP))?;
        self.chain((&base, format, None), overlay).map(Some)
    }

    /// Opens the kernel and the initial RAM disk, if the VM boots them directly.
    pub(super) fn boot(&mut self, record: &Record) -> Result<Option<(RawFd, RawFd)>, DriverError> {
        let Some((kernel, initrd)) = &record.boot else {
            return Ok(None);
        };
        if record.spec.image.boot.is_none() || record.spec.omits_kernel() {
            return Ok(None);
        }
        let kernel = open_readable_by_all(kernel).map_err(fault("open kernel"))?;
        let initrd = open_readable_by_all(initrd).map_err(fault("open initrd"))?;
        Ok(Some((self.add(kernel), self.add(initrd))))
    }

    /// Creates the seed volume in memory.
    pub(super) fn volume(&mut self, spec: &GuestSpec) -> io::Result<RawFd> {
        let bytes = seed::volume(spec)?;
        Ok(match command_line::is_seed_writable(spec) {
            true => self.add(inherited::writable_in_memory(&bytes)?),
            false => self.add(inherited::in_memory(&bytes)?),
        })
    }

    pub(super) fn ignition(&mut self, spec: &GuestSpec) -> io::Result<Option<RawFd>> {
        let file = ignition::config(spec).map(|config| inherited::in_memory(config.as_bytes()));
        Ok(file.transpose()?.map(|file| self.add(file)))
    }

    /// The firmware code, and the guest's own variables, which include the boot entries that an
    /// installed system writes.
    pub(super) fn uefi(
        &mut self,
        variables: &Path,
        spec: &GuestSpec,
    ) -> Result<(RawFd, RawFd), DriverError> {
        let is_secure = spec.hardware.devices.secure_boot.is_on();
        let program = if is_secure {
            uefi::SECURE_PROGRAM
        } else {
            uefi::PROGRAM
        };
        let program = File::open(program).map_err(|_| uefi::absent())?;
        let secure_boot = (spec.hardware.version >= VERSION_DEVICES).then_some(is_secure);
        let variables = uefi::variables(variables, &spec.uefi_variables, secure_boot)?;
        Ok((self.add(program), self.add(variables)))
    }

    pub(super) fn seed(
        &mut self,
        spec: &GuestSpec,
        mode: StartMode<'_>,
    ) -> io::Result<Vec<(&'static str, RawFd)>> {
        let file = |(name, bytes): (&'static str, Vec<u8>)| {
            Ok((name, self.add(inherited::in_memory(&bytes)?)))
        };
        let files = mode.seed(seed::files(spec)).into_iter();
        files.map(file).collect()
    }
}

/// QEMU reopens these through `/proc/self/fd` as another user. The file must allow that, but its
/// directories need not.
fn open_readable_by_all(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if file.metadata()?.permissions().mode() & 0o004 == 0 {
        return Err(io::Error::other(format!(
            "{} must be readable by all (mode 0444)",
            path.display()
        )));
    }
    Ok(file)
}
