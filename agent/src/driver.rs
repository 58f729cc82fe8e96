//! The interface between the reconciler and the code that runs instances on the host.
//!
//! The reconciler changes instances only through a [`Driver`]. Every method is idempotent: after a
//! crash at any point, the same call finishes the work. A driver makes no decisions and has no
//! connection to a controller.

pub mod clean;
pub mod local;
pub mod simulated;
pub mod starts;
pub mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::agent::v1::{BootReport, Inventory, LinkReport, LinksTarget, ScreenshotTarget};
use nube_proto::agent::v1::{CaptureTarget, MemoryTarget};
use nube_proto::v1::{CopyFiles, DiskUse, ExecCommand, MetricsPeriod, MetricsSample, Screenshot};
use nube_types::{InstanceId, PlacementEpoch, VolumeId};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, watch};

use crate::error::DriverError;
use crate::guest::{GuestSpec, ImageFiles};
use crate::host::process::Run;
use crate::runtime::exec::{Failed, Running};
use crate::runtime::qemu::{MemoryCopy, Pace};
use crate::runtime::{Allocate, DiskCopy};
use crate::sandbox::console::Console;
use crate::sandbox::watch::GuestEnded;
use crate::sleep::Sleepers;
use crate::volume::DiskId;
use crate::volume::changes::{RawCopy, Tracking};
use crate::volume::{Sources, VolumeSpec};

const UNSUPPORTED: &str = "not supported by this driver";

/// What a driver finds of an instance when the agent starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recovered {
    /// The instance has a disk and a record, but no process.
    Prepared(Box<GuestSpec>),
    /// The instance runs, and the driver watches its process again.
    Running(Box<GuestSpec>, Run),
}

/// Whether a guest's keys are final.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeysInstalled {
    Finally,
    /// cloud-init may still add the keys that the instance started with.
    ForNow,
}

/// One measurement of a running instance. Pairs are read and written, or received and sent; they
/// and the CPU time are totals since some earlier point. `None` if they could not be read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu: std::time::Duration,
    pub memory_bytes: u64,
    pub disk_used_bytes: u64,
    pub disk_bytes: Option<[u64; 2]>,
    pub network_bytes: Option<[u64; 2]>,
}

/// Runs instances on this host. Every method is idempotent.
pub trait Driver: Send + Sync + 'static {
    /// Name of the driver, for example `qemu`.
    fn name(&self) -> &'static str;

    /// Finds everything on this host that belongs to the driver, and watches what runs.
    /// Returns the instances, and descriptions of things that belong to no instance.
    fn recover(
        &self,
    ) -> impl Future<Output = Result<(Vec<Recovered>, Vec<String>), DriverError>> + Send;

    /// Returns whether this host has an instance's own disk, or the file of a local volume.
    fn has_disk(&self, _disk: DiskId) -> Result<bool, DriverError> {
        Ok(true)
    }

    /// Fills the instance's own disk from its backup, if it has one and the disk does not exist.
    /// Dropping the future leaves nothing behind.
    fn fetch_disk(
        &self,
        _spec: &GuestSpec,
        _files: &ImageFiles,
        _sources: &dyn Sources,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Waits until the instance may start, for example while its image's boot snapshot is built.
    /// Changes nothing, so it can be cancelled at any time.
    fn await_turn(
        &self,
        _spec: &GuestSpec,
        _files: &ImageFiles,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Creates everything but the process: disk, port, cgroup and uid. A changed spec keeps the
    /// disk, but a new placement gets a new one.
    fn prepare(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Starts the guest's process unless it is running, and returns its run.
    fn start(&self, instance: InstanceId) -> impl Future<Output = Result<Run, DriverError>> + Send;

    /// Presses the power button, without waiting for the guest to shut down.
    fn power_button(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Kills the instance's process and waits for it to exit.
    fn power_cut(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Removes everything of the instance: process, tap, cgroup, files and uid. It is
    /// no error if nothing is left.
    fn remove(&self, instance: InstanceId) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Connects to a TCP port of the guest, with a single attempt.
    fn connect(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<TcpStream, DriverError>> + Send;

    /// Succeeds if a TCP port of the guest listens. Where the driver can, the server behind the
    /// port gets no connection.
    fn probe(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        async move { self.connect(instance, port).await.map(drop) }
    }

    /// The newest bytes of the serial log, at most `bytes_max`.
    fn serial_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> impl Future<Output = Result<Vec<u8>, DriverError>> + Send;

    /// Returns the newest bytes of the serial log, followed by everything that is added
    /// until the guest is removed.
    fn follow_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> impl Future<Output = Result<BoxStream<'static, Bytes>, DriverError>> + Send;

    /// Connects to the serial console, and disconnects the previous client.
    fn console(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<Console, DriverError>> + Send;

    /// Runs a command in the guest. Returns when it has started, or when it only waits for the end
    /// of its input.
    fn exec(
        &self,
        instance: InstanceId,
        command: &ExecCommand,
    ) -> impl Future<Output = Result<Running, Failed>> + Send {
        let _ = (instance, command);
        let error = DriverError::host("run command", UNSUPPORTED);
        std::future::ready(Err(Failed::from(error)))
    }

    /// Copies files into or out of the guest, through the returned pipes.
    fn copy_files(
        &self,
        instance: InstanceId,
        files: &CopyFiles,
    ) -> impl Future<Output = Result<Running, Failed>> + Send {
        let _ = (instance, files);
        let error = DriverError::host("copy files", UNSUPPORTED);
        std::future::ready(Err(Failed::from(error)))
    }

    /// Returns the specification that the instance was last prepared with, if it has a record.
    fn recorded_spec(&self, _instance: InstanceId) -> Option<GuestSpec> {
        None
    }

    /// Makes a point-in-time copy of this placement's disk. A running guest keeps running. Dropping
    /// the future cancels the copy and leaves nothing behind.
    fn copy_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        space: Allocate<'_>,
    ) -> impl Future<Output = Result<DiskCopy, DriverError>> + Send {
        let _ = (instance, epoch, space);
        let cause = "this kind of guest has no disk of its own";
        std::future::ready(Err(DriverError::host("copy disk", cause)))
    }

    /// Like [`Driver::copy_disk`], for only what differs from the disk of the instance's image.
    fn copy_layer(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        space: Allocate<'_>,
    ) -> impl Future<Output = Result<DiskCopy, DriverError>> + Send {
        self.copy_disk(instance, epoch, space)
    }

    /// Copies a running VM's memory and its layer at one instant. The VM goes on in any case.
    fn copy_memory(
        &self,
        _instance: InstanceId,
        _request: &MemoryTarget,
        _space: Allocate<'_>,
        _pace: Pace,
    ) -> impl Future<Output = Result<MemoryCopy, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("save memory", UNSUPPORTED)))
    }

    /// Checks that this host can resume the memory in a cached file.
    fn check_memory(
        &self,
        _path: std::path::PathBuf,
        _key: [u8; 32],
    ) -> impl Future<Output = anyhow::Result<()>> + Send {
        std::future::ready(Err(anyhow::anyhow!(UNSUPPORTED)))
    }

    /// Copies disks at one instant into unnamed raw files, for a backup. Several disks must belong
    /// to one instance.
    fn copy_raw(
        &self,
        disks: &[(DiskId, Tracking)],
    ) -> impl Future<Output = Result<(Vec<RawCopy>, DiskUse), DriverError>> + Send {
        let _ = disks;
        std::future::ready(Err(DriverError::host("copy disk", UNSUPPORTED)))
    }

    /// The packed UEFI variables of the VM that boots from a disk. Empty if there are none here.
    fn uefi_variables(&self, _disk: DiskId) -> Result<Vec<u8>, DriverError> {
        Ok(Vec::new())
    }

    /// The encrypted TPM state of the VM that boots from a disk. Empty if there is none here.
    fn tpm_state(&self, _disk: DiskId) -> Result<Vec<u8>, DriverError> {
        Ok(Vec::new())
    }

    /// Connects to a running VM's VNC server.
    fn screen(
        &self,
        _instance: InstanceId,
    ) -> impl Future<Output = Result<UnixStream, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("open screen", UNSUPPORTED)))
    }

    fn screenshot(
        &self,
        _instance: InstanceId,
        _request: ScreenshotTarget,
    ) -> impl Future<Output = Result<Screenshot, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("take screenshot", UNSUPPORTED)))
    }

    /// Returns a reader of backups. See [`crate::sandbox::reader::Reader::new`].
    fn reader(&self, _slot: usize) -> std::io::Result<crate::sandbox::reader::Reader> {
        Err(std::io::Error::other(UNSUPPORTED))
    }

    /// Starts the import of an image. The result receives the file, and then converts it.
    fn conversion(&self) -> std::io::Result<crate::sandbox::convert::Conversion> {
        Err(std::io::Error::other(UNSUPPORTED))
    }

    /// Gives a running VM the discs of `spec`. A failure is also in its boot report.
    fn change_discs(
        &self,
        _spec: &GuestSpec,
        _sources: &dyn Sources,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        std::future::ready(Ok(()))
    }

    /// How far a running VM has booted.
    fn boot_report(
        &self,
        _instance: InstanceId,
    ) -> impl Future<Output = Result<BootReport, DriverError>> + Send {
        std::future::ready(Ok(BootReport::default()))
    }

    /// Returns a pcap file with the frames that pass a further interface from now on.
    fn capture(
        &self,
        _instance: InstanceId,
        _request: CaptureTarget,
    ) -> impl Future<Output = Result<BoxStream<'static, Bytes>, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("capture frames", UNSUPPORTED)))
    }

    /// Measures this host's CPU and disk.
    fn speed(&self) -> impl Future<Output = Result<nube_proto::v1::NodeSpeed, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("measure the host", UNSUPPORTED)))
    }

    /// Surveys this host's network links.
    fn links(
        &self,
        _request: LinksTarget,
    ) -> impl Future<Output = Result<LinkReport, DriverError>> + Send {
        std::future::ready(Ok(LinkReport::default()))
    }

    /// The instances and local volumes on this host. `in_full` also has its keys and user-data.
    fn inventory(
        &self,
        _in_full: Option<InstanceId>,
    ) -> impl Future<Output = Result<Inventory, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("list disks", UNSUPPORTED)))
    }

    /// Sets a user's password in a running VM, through its guest agent.
    fn set_password(
        &self,
        _instance: InstanceId,
        _user: &str,
        _password: &str,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        std::future::ready(Err(DriverError::host("set password", UNSUPPORTED)))
    }

    /// Where a running VM has mounted a volume. Fails if its guest agent cannot tell.
    fn mount_point(
        &self,
        _instance: InstanceId,
        _volume: VolumeId,
    ) -> impl Future<Output = Result<Option<String>, DriverError>> + Send {
        std::future::ready(Err(DriverError::host("list mounts", UNSUPPORTED)))
    }

    /// Sets the volumes that instances get at their start. `storage::Storage` makes them ready.
    fn desire_volumes(&self, _volumes: &[Arc<VolumeSpec>]) {}

    /// Builds the boot snapshot of a VM that does not exist yet, with idle CPU time.
    fn warm(&self, _spec: &GuestSpec, _files: &ImageFiles) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Grows the disk of a running instance. A stopped one gets the new size at its next start.
    fn grow_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk_mib: u64,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        let _ = (instance, epoch, disk_mib);
        std::future::ready(Ok(()))
    }

    /// Updates the SSH keys of a running guest. The error is for the instance's owner.
    fn install_keys(
        &self,
        spec: &GuestSpec,
    ) -> impl Future<Output = Result<KeysInstalled, String>> + Send {
        let _ = spec;
        std::future::ready(Err(UNSUPPORTED.to_owned()))
    }

    /// Measures the running instances. One that is busy with another operation may be missing.
    fn counters(&self) -> impl Future<Output = BTreeMap<InstanceId, Counters>> + Send {
        std::future::ready(BTreeMap::new())
    }

    /// Adds a measurement to the instance's usage history. Each call counts in the averages.
    fn record_usage(
        &self,
        _instance: InstanceId,
        _sample: MetricsSample,
    ) -> impl Future<Output = std::io::Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns the samples of the period that ends at `end_ms`, oldest first.
    fn usage_history(
        &self,
        _instance: InstanceId,
        _period: MetricsPeriod,
        _end_ms: u64,
    ) -> impl Future<Output = std::io::Result<Vec<MetricsSample>>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// The sleep status of the instances, and the means to keep one awake.
    fn sleepers(&self) -> Arc<Sleepers> {
        Arc::default()
    }

    /// Puts instances to sleep and wakes them, for ever. Those awake share this much memory.
    fn run_sleepers(self: Arc<Self>, _memory_mib: u64) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Adds bytes that have bypassed the packet rules to the instance's internet traffic.
    fn count_traffic(&self, _instance: InstanceId, _bytes_out: u64, _bytes_in: u64) {}

    /// The guests that are paused because the host's disk is full.
    fn paused(&self) -> watch::Receiver<BTreeSet<InstanceId>> {
        watch::channel(BTreeSet::new()).1
    }

    /// The guests that execute from a boot snapshot, and are slow to finish their start.
    fn resuming(&self) -> watch::Receiver<BTreeSet<InstanceId>> {
        watch::channel(BTreeSet::new()).1
    }

    /// Reports the end of each run, in order. Only the first caller gets the reports.
    fn ended(&self) -> mpsc::Receiver<GuestEnded>;
}
