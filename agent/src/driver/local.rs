//! The driver for real instances: one lifecycle for VMs and containers.
//!
//! ```text
//!  prepare: record ─► disk, cgroup and port
//!  start:   adopt a process that exists, or let the runtime start one
//!  remove:  mark ─► processes ─► port ─► cgroup ─► files, the record last
//!  recover: records × processes ─► adopt, finish removals, report the rest
//! ```
//!
//! Each instance has a lock that orders its operations. Instances wait for each other only
//! where they change the host's network. Dropping the driver leaves them running.

mod boost;
mod boot;
mod copy;
mod dial;
pub mod inventory;
mod keys;
mod lineages;
mod measure;
mod moves;
mod parts;
mod peripherals;
mod prepare;
mod recover;
mod remove;
mod restore;
pub(super) mod sleep;
mod slot;
mod start;
mod stop;
mod variables;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::agent::v1::MemoryTarget;
use nube_proto::agent::v1::{
    BootReport, CaptureTarget, Inventory, LinkReport, LinksTarget, ScreenshotTarget,
};
use nube_proto::v1::{CopyFiles, DiskUse, ExecCommand, MetricsPeriod, MetricsSample, Screenshot};
use nube_types::{InstanceId, PlacementEpoch, VolumeId};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::slot::{Slot, locked};
use super::starts::Starts;
use super::{Counters, Driver, KeysInstalled, Recovered};
use crate::error::DriverError;
use crate::guest::{GuestSpec, ImageFiles};
use crate::host::cgroup::Cgroups;
use crate::host::pci::Pci;
use crate::host::process::{self, Run};
use crate::host::tcp_probe::probe;
use crate::host::uid::Held;
use crate::host::{blocking, lock};
use crate::network::guests::Guests;
use crate::network::meter::Meter;
use crate::network::port::Networks;
use crate::runtime::container::Containers;
use crate::runtime::exec::{Failed, Running};
use crate::runtime::qemu::{self, Qemu};
use crate::runtime::{Allocate, DiskCopy};
use crate::sandbox::console::Console;
use crate::sandbox::console::port::Port;
use crate::sandbox::convert::Conversion;
use crate::sandbox::reader::Reader;
use crate::sandbox::watch::GuestEnded;
use crate::sandbox::{Host, Settings, pause};
use crate::sleep::Sleepers;
use crate::transfer::Listener;
use crate::volume::changes::{RawCopy, Tracking};
use crate::volume::{DiskId, Sources, VolumeSpec, Volumes};

/// Number of ended runs that may wait for the reconciler. If there are more, the tasks
/// that watch the guests wait.
const ENDED_QUEUED: usize = 1024;
#[derive(Debug)]
pub struct LocalDriver {
    host: Arc<Host>,
    qemu: Qemu,
    containers: Containers,
    held_uids: Mutex<BTreeMap<InstanceId, Held>>,
    slots: Mutex<HashMap<InstanceId, Arc<tokio::sync::Mutex<Slot>>>>,
    /// Ports outlive runs, so that following a log works across a stop and a start.
    ports: Mutex<HashMap<InstanceId, Arc<Port>>>,
    paused: pause::Paused,
    resuming: tokio::sync::watch::Sender<BTreeSet<InstanceId>>,
    sleepers: Arc<Sleepers>,
    /// The memory that the host offers, and what each instance takes unless it is a sleeping VM.
    memory_mib: std::sync::atomic::AtomicU64,
    reserved_mib: Mutex<BTreeMap<InstanceId, u64>>,
    starts: Starts,
    /// Dropping it ends the current boost for a first login.
    login_boost: Mutex<Option<DropGuard>>,
    listener: Listener,
    ended: mpsc::Sender<GuestEnded>,
    ended_taken: Mutex<Option<mpsc::Receiver<GuestEnded>>>,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl LocalDriver {
    /// Reads which uids are in use. Call `recover` next.
    pub fn open(config: Settings) -> Result<Self, DriverError> {
        let fault = |error: io::Error| DriverError::host("open driver", error);
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&config.instances_dir)
            .map_err(fault)?;
        let held_uids = recover::held_uids(&config.instances_dir).map_err(fault)?;
        let (ended, ended_taken) = mpsc::channel(ENDED_QUEUED);
        let stop = CancellationToken::new();
        let cgroups = Cgroups::detect(config.node.hex()).map_err(fault)?;
        let meter =
            Meter::open(config.instances_dir.with_file_name("traffic.json")).map_err(fault)?;
        let namespace = config.host_namespace.as_deref();
        let host = Arc::new(Host {
            boot_id: process::boot_id().map_err(fault)?,
            cgroups,
            networks: Arc::new(Networks::new(
                config.node,
                namespace,
                config.closed.clone(),
                meter,
            )),
            guests: Guests::default(),
            pci: Arc::new(Pci::new("/")),
            volumes: Volumes::open(&config.instances_dir).map_err(fault)?,
            config,
        });
        Ok(Self {
            qemu: Qemu::new(Arc::clone(&host), stop.clone()),
            containers: Containers {
                host: Arc::clone(&host),
            },
            host,
            held_uids: Mutex::new(held_uids),
            slots: Mutex::default(),
            ports: Mutex::default(),
            paused: pause::Paused::default(),
            resuming: tokio::sync::watch::Sender::default(),
            starts: Starts::default(),
            sleepers: Arc::default(),
            memory_mib: 0.into(),
            reserved_mib: Mutex::default(),
            login_boost: Mutex::default(),
            listener: Listener::default(),
            ended,
            ended_taken: Mutex::new(Some(ended_taken)),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
        })
    }

    /// The networks of this host's guests, for the code that sets their rules.
    pub fn networks(&self) -> Arc<Networks> {
        Arc::clone(&self.host.networks)
    }

    pub fn pci(&self) -> Arc<Pci> {
        Arc::clone(&self.host.pci)
    }

    /// Whether recent starts on this host have failed.
    pub fn starts(&self) -> Starts {
        self.starts.clone()
    }

    /// Stops the daemons of all Ceph volumes. No guest may be running.
    pub async fn close_volumes(&self) -> io::Result<()> {
        self.host.ceph().close_all().await
    }

    /// The guests that have a network port on this host.
    pub fn guests(&self) -> &Guests {
        &self.host.guests
    }
}

impl Driver for LocalDriver {
    fn name(&self) -> &'static str {
        "qemu"
    }

    async fn recover(&self) -> Result<(Vec<Recovered>, Vec<String>), DriverError> {
        self.recover_all().await
    }

    fn has_disk(&self, disk: DiskId) -> Result<bool, DriverError> {
        self.holds_disk(disk)
            .map_err(|error| DriverError::host("find disk", error))
    }

    async fn fetch_disk(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        self.restore_own_disk(spec, files, sources).await
    }

    async fn await_turn(&self, spec: &GuestSpec, files: &ImageFiles) {
        self.host.volumes.await_ready(spec.instance).await;
        self.runtime(spec).await_turn(spec, files).await;
    }

    async fn prepare(&self, spec: &GuestSpec, files: &ImageFiles) -> Result<(), DriverError> {
        // These are no failures of the host to start guests, so they are not counted.
        qemu::check_isolation(spec, self.host.config.accelerator())?;
        self.host.volumes.disks_of(spec.instance)?;
        let prepared = self.prepare_guest(spec, files, false).await;
        let check = self.runtime(spec).start_check();
        prepared.inspect_err(|error| self.starts.failed(check, spec.instance, error))
    }

    async fn start(&self, instance: InstanceId) -> Result<Run, DriverError> {
        self.start_and_count(instance).await
    }

    async fn power_button(&self, instance: InstanceId) -> Result<(), DriverError> {
        self.press_power_button(instance).await
    }

    async fn power_cut(&self, instance: InstanceId) -> Result<(), DriverError> {
        self.cut_power(instance).await
    }

    fn remove(&self, instance: InstanceId) -> impl Future<Output = Result<(), DriverError>> + Send {
        self.remove_guest(instance)
    }

    async fn connect(&self, instance: InstanceId, port: u16) -> Result<TcpStream, DriverError> {
        let stream = self.dial(instance, port, TcpSocket::connect).await?;
        self.boost_first_login(instance);
        Ok(stream)
    }

    async fn probe(&self, instance: InstanceId, port: u16) -> Result<(), DriverError> {
        match self.sleepers.is_suspended(instance) {
            true => Ok(()),
            false => self.dial(instance, port, probe).await,
        }
    }

    async fn serial_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> Result<Vec<u8>, DriverError> {
        self.record(instance)?;
        self.port(instance)
            .tail(bytes_max)
            .map_err(|error| DriverError::host("read serial log", error))
    }

    async fn follow_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> Result<BoxStream<'static, Bytes>, DriverError> {
        self.record(instance)?;
        Ok(self.port(instance).follow(bytes_max))
    }

    async fn console(&self, instance: InstanceId) -> Result<Console, DriverError> {
        self.record(instance)?;
        let console = self.port(instance).console();
        console.ok_or_else(|| DriverError::host("open console", "the instance does not run"))
    }

    async fn exec(&self, instance: InstanceId, command: &ExecCommand) -> Result<Running, Failed> {
        let record = self.record(instance)?;
        let locked = locked(self.slot(instance).await);
        let runtime = self.runtime(&record.spec);
        runtime.exec(&record, locked, command).await
    }

    async fn copy_files(&self, instance: InstanceId, files: &CopyFiles) -> Result<Running, Failed> {
        let record = self.record(instance)?;
        let locked = locked(self.slot(instance).await);
        self.runtime(&record.spec)
            .copy_files(&record, locked, files)
            .await
    }

    fn recorded_spec(&self, instance: InstanceId) -> Option<GuestSpec> {
        self.record(instance).ok().map(|record| record.spec)
    }

    async fn copy_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        space: Allocate<'_>,
    ) -> Result<DiskCopy, DriverError> {
        self.copy_own_disk((instance, epoch), space, false).await
    }

    async fn copy_memory(
        &self,
        instance: InstanceId,
        request: &MemoryTarget,
        space: Allocate<'_>,
        pace: qemu::Pace,
    ) -> Result<qemu::MemoryCopy, DriverError> {
        self.copy_with_memory(instance, request, space, pace).await
    }

    async fn check_memory(&self, path: std::path::PathBuf, key: [u8; 32]) -> anyhow::Result<()> {
        self.qemu.check_memory(path, key).await
    }

    async fn copy_layer(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        space: Allocate<'_>,
    ) -> Result<DiskCopy, DriverError> {
        self.copy_own_disk((instance, epoch), space, true).await
    }

    async fn copy_raw(
        &self,
        disks: &[(DiskId, Tracking)],
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        self.copy_for_backup(disks).await
    }

    fn uefi_variables(&self, disk: DiskId) -> Result<Vec<u8>, DriverError> {
        self.variables_of(disk)
    }

    fn tpm_state(&self, disk: DiskId) -> Result<Vec<u8>, DriverError> {
        self.tpm_state_of(disk)
    }

    async fn screen(&self, instance: InstanceId) -> Result<UnixStream, DriverError> {
        self.open_screen(instance).await
    }

    async fn screenshot(
        &self,
        id: InstanceId,
        request: ScreenshotTarget,
    ) -> Result<Screenshot, DriverError> {
        self.capture_screen(id, request).await
    }

    fn reader(&self, slot: usize) -> std::io::Result<Reader> {
        Ok(Reader::new(Arc::clone(&self.host), slot))
    }

    fn conversion(&self) -> std::io::Result<Conversion> {
        Conversion::new(Arc::clone(&self.host))
    }

    async fn change_discs(&self, spec: &GuestSpec, from: &dyn Sources) -> Result<(), DriverError> {
        self.sync_discs(spec, from).await
    }

    async fn boot_report(&self, instance: InstanceId) -> Result<BootReport, DriverError> {
        self.observe_boot(instance).await
    }

    async fn capture(
        &self,
        instance: InstanceId,
        request: CaptureTarget,
    ) -> Result<BoxStream<'static, Bytes>, DriverError> {
        self.capture_frames(instance, request).await
    }

    async fn speed(&self) -> Result<nube_proto::v1::NodeSpeed, DriverError> {
        self.measure_host().await
    }

    async fn links(&self, request: LinksTarget) -> Result<LinkReport, DriverError> {
        self.host.networks.survey(request).await
    }

    async fn inventory(&self, in_full: Option<InstanceId>) -> Result<Inventory, DriverError> {
        self.list_disks(in_full).await
    }

    async fn set_password(
        &self,
        instance: InstanceId,
        user: &str,
        password: &str,
    ) -> Result<(), DriverError> {
        let locked = locked(self.slot(instance).await);
        self.qemu
            .set_password(instance, locked, user, password)
            .await
    }

    async fn mount_point(
        &self,
        instance: InstanceId,
        volume: VolumeId,
    ) -> Result<Option<String>, DriverError> {
        let _awake = self.sleepers.keep_awake(instance, volumes::CHANGE).await?;
        let locked = locked(self.slot(instance).await);
        self.qemu.mount_point(instance, locked, volume).await
    }

    fn desire_volumes(&self, volumes: &[Arc<VolumeSpec>]) {
        self.host.volumes.desire(volumes);
    }

    async fn warm(&self, spec: &GuestSpec, files: &ImageFiles) {
        self.qemu.warm(spec, files).await;
    }

    async fn grow_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk_mib: u64,
    ) -> Result<(), DriverError> {
        self.grow_own_disk(instance, epoch, disk_mib).await
    }

    async fn install_keys(&self, spec: &GuestSpec) -> Result<KeysInstalled, String> {
        self.update_keys(spec).await
    }

    async fn counters(&self) -> BTreeMap<InstanceId, Counters> {
        self.measure().await
    }

    async fn record_usage(&self, instance: InstanceId, sample: MetricsSample) -> io::Result<()> {
        self.store_sample(instance, sample).await
    }

    async fn usage_history(
        &self,
        instance: InstanceId,
        period: MetricsPeriod,
        end_ms: u64,
    ) -> io::Result<Vec<MetricsSample>> {
        let usage = self.usage_file(instance);
        blocking(move || usage.samples(period, end_ms)).await
    }

    fn sleepers(&self) -> Arc<Sleepers> {
        Arc::clone(&self.sleepers)
    }

    async fn run_sleepers(self: Arc<Self>, memory_mib: u64) {
        self.run_sleep_tasks(memory_mib).await;
    }

    fn count_traffic(&self, instance: InstanceId, bytes_out: u64, bytes_in: u64) {
        let meter = self.host.networks.meter();
        meter.add(instance, bytes_out, bytes_in);
    }

    fn paused(&self) -> tokio::sync::watch::Receiver<BTreeSet<InstanceId>> {
        self.paused.subscribe()
    }

    fn resuming(&self) -> tokio::sync::watch::Receiver<BTreeSet<InstanceId>> {
        self.resuming.subscribe()
    }

    fn ended(&self) -> mpsc::Receiver<GuestEnded> {
        // Any later caller gets a channel that is closed already.
        let taken = lock(&self.ended_taken).take();
        taken.unwrap_or_else(|| mpsc::channel(1).1)
    }
}

#[cfg(test)]
mod test;
