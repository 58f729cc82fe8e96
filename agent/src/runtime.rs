//! What differs between VMs and containers. The driver owns records, locks, recovery and
//! removal, and calls a [`Runtime`] for the rest. Every method can be repeated after a crash.

pub mod container;
pub mod exec;
pub mod qemu;

use std::fs::File;

use futures::future::BoxFuture;
use nube_os::problem::Effect;
use nube_proto::v1::{CopyFiles, DiskUse, ExecCommand};
use nube_types::VolumeId;

use self::exec::{Failed, Running};
use crate::error::DriverError;
use crate::guest::{DiskFormat, GuestSpec, ImageFiles};
use crate::host::cgroup::Limits;
use crate::sandbox::process::{Lock, Process};
use crate::sandbox::record::Record;
use crate::sandbox::watch::{Context, Live};
use crate::volume::changes::{RawCopy, Tracking};
use crate::volume::{Disk, User};

/// An instance that the driver has locked.
pub struct Locked {
    pub lock: Lock,
    /// Its process, if it runs.
    pub live: Option<Live>,
}

/// Locks the instance again after a runtime has released it. Fails if its disk was replaced.
pub type Relock<'a> = BoxFuture<'a, Result<Locked, DriverError>>;

/// Creates an empty, unnamed file on a disk with this many bytes free.
pub type Allocate<'a> = &'a (dyn Fn(u64) -> Result<File, String> + Send + Sync);

/// A copy of a guest's disk.
#[derive(Debug)]
pub struct DiskCopy {
    /// A self-contained file, open read-only and without writers.
    pub file: File,
    /// A disk image, or a container's root file system archive.
    pub format: DiskFormat,
    /// Disk size that an instance launched from this copy needs.
    pub virtual_size_bytes: u64,
    /// Whether the guest was writing to the disk when it was copied.
    pub disk_use: DiskUse,
}

/// The name of the health check that fails when starts keep failing, and its effect.
pub type StartCheck = (&'static str, Effect);

#[tonic::async_trait]
pub trait Runtime: Send + Sync {
    fn start_check(&self) -> StartCheck;

    fn limits(&self, spec: &GuestSpec) -> Limits;

    /// See `Driver::await_turn`.
    async fn await_turn(&self, _spec: &GuestSpec, _files: &ImageFiles) {}

    /// The file of this placement's disk.
    fn disk_file(&self, spec: &GuestSpec) -> std::path::PathBuf;

    /// Bytes read from and written to the disk in this run, if they can be read now.
    async fn disk_traffic(&self, live: &Live) -> Option<[u64; 2]>;

    /// Creates the disk of this placement, unless it exists.
    async fn create_disk(&self, record: &Record) -> Result<(), DriverError>;

    /// Creates the part of the instance's network that outlives a run, and lists the instance
    /// in the host's `guests`.
    async fn create_port(&self, spec: &GuestSpec) -> Result<(), DriverError>;

    /// Grows the disk to the record's size, which may have changed while the instance was off.
    async fn grow_stopped_disk(&self, record: &Record) -> Result<(), DriverError>;

    async fn grow_running_disk(
        &self,
        record: &Record,
        live: &Live,
        disk_mib: u64,
    ) -> Result<(), DriverError>;

    async fn start(
        &self,
        record: &Record,
        context: Context,
        lock: Lock,
    ) -> Result<Live, DriverError>;

    /// Takes over one of the instance's processes from an earlier agent, and undoes what that
    /// agent left unfinished. `None` if it is not the main process, or had to be killed.
    async fn adopt(&self, process: Process, context: Context) -> Result<Option<Live>, DriverError>;

    async fn exec(
        &self,
        record: &Record,
        locked: Locked,
        command: &ExecCommand,
    ) -> Result<Running, Failed>;

    async fn copy_files(
        &self,
        record: &Record,
        locked: Locked,
        files: &CopyFiles,
    ) -> Result<Running, Failed>;

    /// Releases the lock wherever the instance may be stopped or started meanwhile.
    async fn copy_disk(
        &self,
        record: &Record,
        locked: Locked,
        relock: Relock<'_>,
        space: Allocate<'_>,
        as_layer: bool,
    ) -> Result<DiskCopy, DriverError>;

    /// Makes raw copies of the instance's disks at one instant. `None` is its own disk.
    async fn copy_raw(
        &self,
        record: &Record,
        locked: Locked,
        relock: Relock<'_>,
        disks: &[(Option<Disk>, Tracking)],
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError>;

    /// Gives a running guest the volume, with its current size and limits.
    async fn attach_volume(
        &self,
        record: &Record,
        live: &Live,
        disk: &Disk,
    ) -> Result<(), DriverError>;

    /// Takes a volume other than the root from a running guest. Fails if the guest keeps it.
    async fn detach_volume(
        &self,
        live: &Live,
        id: VolumeId,
        user: &User,
    ) -> Result<(), DriverError>;
}
