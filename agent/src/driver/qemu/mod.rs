//! The driver for guests that run in QEMU. It connects the parts of this folder.
//!
//! ```text
//!  prepare: record ─► disk (overlay) ─► cgroup ─► port
//!  start:   seed, sockets, tap ─► command_line ─► spawn ─► watch (qmp, serial)
//!           a first start continues from a kept `moment`, if there is one
//!  a container has a keeper in QEMU's place: `container`; commands in it: `exec`
//!  copy:    a backup job of the machine, or of one without a processor; of what a
//!           container holds, an `archive`
//!  remove:  mark ─► process ─► port ─► cgroup ─► files, the record last
//!  recover: records × processes ─► adopt, finish removals, report the rest
//! ```
//!
//! Each guest has a lock, so that its operations happen one after the other. Guests
//! wait for each other only where they change the host's network (`host::port`). When
//! the driver is dropped, it stops watching, and every guest keeps running.

mod archive;
mod child;
mod clock;
mod command_line;
mod complaints;
mod container;
mod copy;
mod exec;
mod files;
mod grow;
#[doc(hidden)]
pub mod guest_agent;
mod inherited;
pub(crate) mod jail;
mod moment;
#[doc(hidden)]
pub mod nursery;
pub(crate) mod overlay;
mod pause;
mod prepare;
#[doc(hidden)]
pub mod probe;
mod qmp;
mod record;
mod recover;
mod remove;
pub(crate) mod seed;
mod serial;
mod socket;
pub(crate) mod spawn;
mod start;
mod uefi;
mod watch;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::v1::{CopyFiles, ExecCommand};
use nube_types::net::Ipv4Prefix;
use nube_types::{InstanceId, NodeId, PlacementEpoch};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{OwnedMutexGuard, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::command_line::MACHINE_TYPE;
use self::moment::{Moments, Workshop};
use self::record::{Directory, Record};
use self::serial::port::Port;
use self::watch::{Context, Live};
use super::exec::{Failed, Running};
use super::{
    Console, DiskCopy, Driver, DriverError, GuestEnded, GuestSpec, ImageFiles, MakeRoom, Recovered,
    Run,
};
use crate::health::starts::Starts;
use crate::host::accelerator::Accelerator;
use crate::host::cgroup::Cgroups;
use crate::host::knock::knock;
use crate::host::port::Networks;
use crate::host::{process, uid};
use crate::network::guests::Guests;
use crate::network::meter::Meter;

/// Number of ended runs that may wait for the reconciler. If there are more, the tasks
/// that watch the guests wait.
const ENDED_QUEUED: usize = 1024;
/// Time limit for a connection to a guest. A guest that listens answers in
/// milliseconds. One that is booting loses the first packet, and answers the second one
/// a second later.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// What the driver needs to know about its host.
#[derive(Debug, Clone)]
pub struct QemuConfig {
    /// The names of namespaces, packet rules and cgroups contain it.
    pub node: NodeId,
    /// The directory for the guests' files. It is created if necessary, for root only.
    pub instances_dir: PathBuf,
    /// Path of the program, for example `/usr/bin/qemu-system-x86_64`.
    pub qemu: PathBuf,
    /// Changes from emulation to KVM when a repeated probe succeeds.
    pub accelerator: tokio::sync::watch::Receiver<Accelerator>,
    /// First of `uid::UIDS_PER_HOST` uids that belong to this agent alone.
    pub uid_base: u32,
    /// The network namespace that stands for the host where several hosts are emulated
    /// on one machine. `None` if the agent itself is in the right namespace.
    pub host_namespace: Option<String>,
    /// Networks that guests must not reach, such as those of controllers and hosts. The
    /// networks that the host itself is in are always closed.
    pub closed: Vec<Ipv4Prefix>,
    /// How leased guests are ended in time. Without this, no leased guest can start.
    pub fence: Option<Fence>,
}

impl QemuConfig {
    fn accelerator(&self) -> Accelerator {
        *self.accelerator.borrow()
    }
}

/// How the fencer is started, which ends a leased guest when the lease has ended.
#[derive(Debug, Clone)]
pub struct Fence {
    /// File with the end of the lease (see `fencer::Deadline`).
    pub deadline: PathBuf,
    /// Arguments that make this program a fencer. The pid of the guest follows them.
    pub arguments: Vec<OsString>,
}

#[derive(Debug)]
pub struct QemuDriver {
    config: QemuConfig,
    boot_id: String,
    cgroups: Cgroups,
    networks: Arc<Networks>,
    guests: Guests,
    moments: Arc<Moments>,
    workshop: Workshop,
    uids: Range<u32>,
    held_uids: Mutex<BTreeMap<InstanceId, u32>>,
    slots: Mutex<HashMap<InstanceId, Arc<tokio::sync::Mutex<Slot>>>>,
    /// Outlive runs: who follows a log goes on over a stop and a start.
    ports: Mutex<HashMap<InstanceId, Arc<Port>>>,
    paused: pause::Paused,
    starts: Starts,
    ended: mpsc::Sender<GuestEnded>,
    ended_taken: Mutex<Option<mpsc::Receiver<GuestEnded>>>,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// What this process of the agent knows about one guest.
#[derive(Debug, Default)]
struct Slot {
    live: Option<Live>,
    /// Cgroup and port were made or checked in this life for this record.
    standing: Option<Record>,
}

/// Its holder alone changes the guest.
type Turn = OwnedMutexGuard<Slot>;

/// State behind a lock is whole after any panic: each change is one call.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl QemuDriver {
    /// Opens the host. Reads which uids are taken; call `recover` next.
    pub fn open(config: QemuConfig) -> Result<Self, DriverError> {
        let uids = uid::range(config.uid_base)
            .ok_or_else(|| DriverError::host("open driver", "uid_base must be 65536 or more"))?;
        let uids = uids.start..uid::of_moments(config.uid_base);
        let fault = |error: io::Error| DriverError::host("open driver", error);
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&config.instances_dir)
            .map_err(fault)?;
        let mut held = BTreeMap::new();
        for instance in record::list(&config.instances_dir).map_err(fault)?.0 {
            // A record that cannot be read is reported by `recover`.
            if let Ok(Some(record)) = Directory::of(&config.instances_dir, instance).read() {
                held.insert(instance, record.uid);
            }
        }
        let (ended, ended_taken) = mpsc::channel(ENDED_QUEUED);
        let stop = CancellationToken::new();
        let cgroups = Cgroups::detect(config.node.hex()).map_err(fault)?;
        let moments = config.instances_dir.with_file_name("moments");
        Ok(Self {
            boot_id: process::boot_id().map_err(fault)?,
            moments: Arc::new(Moments::open(moments)),
            workshop: Workshop::new(config.clone(), cgroups.clone(), stop.clone()),
            cgroups,
            networks: Arc::new(Networks::new(
                config.node,
                config.host_namespace.as_deref(),
                config.closed.clone(),
                Meter::open(config.instances_dir.with_file_name("traffic.json")).map_err(fault)?,
            )),
            guests: Guests::default(),
            uids,
            held_uids: Mutex::new(held),
            slots: Mutex::default(),
            ports: Mutex::default(),
            paused: pause::Paused::default(),
            starts: Starts::default(),
            ended,
            ended_taken: Mutex::new(Some(ended_taken)),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
            config,
        })
    }

    /// The networks of this host's guests, for the code that sets their rules.
    #[must_use]
    pub fn networks(&self) -> Arc<Networks> {
        Arc::clone(&self.networks)
    }

    /// Whether recent starts on this host have failed.
    #[must_use]
    pub fn starts(&self) -> Starts {
        self.starts.clone()
    }

    /// The guests that have a network port on this host.
    #[must_use]
    pub fn guests(&self) -> &Guests {
        &self.guests
    }

    /// The guest's turn. A slot that was removed while its lock was awaited is
    /// not used: the guest may have come back in another one.
    async fn slot(&self, instance: InstanceId) -> Turn {
        let current = || Arc::clone(lock(&self.slots).entry(instance).or_default());
        loop {
            let slot = current();
            let guard = Arc::clone(&slot).lock_owned().await;
            if Arc::ptr_eq(&slot, &current()) {
                return guard;
            }
        }
    }

    fn directory(&self, instance: InstanceId) -> Directory {
        Directory::of(&self.config.instances_dir, instance)
    }

    /// The guest's serial port.
    fn port(&self, instance: InstanceId) -> Arc<Port> {
        let open = || Arc::new(Port::of(self.directory(instance).path()));
        Arc::clone(lock(&self.ports).entry(instance).or_insert_with(open))
    }

    fn record(&self, instance: InstanceId) -> Result<Record, DriverError> {
        self.directory(instance)
            .read()
            .map_err(|error| DriverError::host("read record", error))?
            .ok_or(DriverError::Absent(instance))
    }

    fn context(&self, instance: InstanceId) -> Context {
        Context {
            instance,
            directory: self.directory(instance).path().to_owned(),
            port: self.port(instance),
            cgroups: self.cgroups.clone(),
            paused: self.paused.clone(),
            ended: self.ended.clone(),
            stop: self.stop.clone(),
        }
    }

    /// Calls `connect` with a socket of the guest's gateway and the address of this port.
    async fn dial<T, F: Future<Output = io::Result<T>>>(
        &self,
        instance: InstanceId,
        port: u16,
        connect: impl FnOnce(TcpSocket, SocketAddr) -> F,
    ) -> Result<T, DriverError> {
        let fault = |error| DriverError::host("connect to guest", error);
        let place = self.record(instance)?.spec.port;
        let socket = self.networks.socket(&place).await.map_err(fault)?;
        let socket = TcpSocket::from_std_stream(socket.into());
        let source = SocketAddrV4::new(place.gateway, 0);
        let target = SocketAddrV4::new(place.address, port);
        socket.bind(SocketAddr::V4(source)).map_err(fault)?;
        let connecting = connect(socket, SocketAddr::V4(target));
        match tokio::time::timeout(CONNECT_DEADLINE, connecting).await {
            Ok(connected) => connected.map_err(fault),
            Err(_) => Err(fault(io::Error::from(io::ErrorKind::TimedOut))),
        }
    }
}

impl Driver for QemuDriver {
    fn name(&self) -> &'static str {
        "qemu"
    }

    async fn recover(&self) -> Result<(Vec<Recovered>, Vec<String>), DriverError> {
        self.recover_all().await
    }

    fn await_turn(&self, spec: &GuestSpec, files: &ImageFiles) -> impl Future<Output = ()> + Send {
        self.await_moment(spec, files)
    }

    async fn prepare(&self, spec: &GuestSpec, files: &ImageFiles) -> Result<(), DriverError> {
        // Not a failure of the host to start guests, so it is not counted as one.
        start::check_isolation(spec, self.config.accelerator())?;
        let prepared = self.prepare_guest(spec, files).await;
        prepared.inspect_err(|error| self.starts.failed(spec, error))
    }

    async fn start(&self, instance: InstanceId) -> Result<Run, DriverError> {
        let spec = self.record(instance)?.spec;
        let started = self.start_guest(instance).await;
        started
            .inspect(|_| self.starts.succeeded(&spec))
            .inspect_err(|error| self.starts.failed(&spec, error))
    }

    async fn power_button(&self, instance: InstanceId) -> Result<(), DriverError> {
        let slot = self.slot(instance).await;
        self.record(instance)?;
        match &slot.live {
            Some(live) if live.is_running() => live
                .power_button()
                .await
                .map_err(|error| DriverError::host("press power button", error)),
            _ => Ok(()),
        }
    }

    async fn power_cut(&self, instance: InstanceId) -> Result<(), DriverError> {
        let mut slot = self.slot(instance).await;
        let uid = self.record(instance)?.uid;
        self.end_processes(&mut slot, instance, Some(uid)).await
    }

    fn remove(&self, instance: InstanceId) -> impl Future<Output = Result<(), DriverError>> + Send {
        self.remove_guest(instance)
    }

    fn connect(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<TcpStream, DriverError>> + Send {
        self.dial(instance, port, TcpSocket::connect)
    }

    async fn knock(&self, instance: InstanceId, port: u16) -> Result<(), DriverError> {
        self.dial(instance, port, knock).await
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
        console.ok_or_else(|| DriverError::host("open console", "the machine does not run"))
    }

    async fn exec(&self, instance: InstanceId, command: &ExecCommand) -> Result<Running, Failed> {
        self.exec_in_guest(instance, command).await
    }

    async fn copy_files(&self, instance: InstanceId, files: &CopyFiles) -> Result<Running, Failed> {
        self.copy_guest_files(instance, files).await
    }

    fn copy_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        room: MakeRoom<'_>,
    ) -> impl Future<Output = Result<DiskCopy, DriverError>> + Send {
        self.copy_guest_disk(instance, epoch, room)
    }

    fn grow_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk_mib: u64,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        self.grow_running_disk(instance, epoch, disk_mib)
    }

    fn paused(&self) -> tokio::sync::watch::Receiver<BTreeSet<InstanceId>> {
        self.paused.subscribe()
    }

    fn ended(&self) -> mpsc::Receiver<GuestEnded> {
        // Any later caller gets a channel that is closed already.
        let taken = lock(&self.ended_taken).take();
        taken.unwrap_or_else(|| mpsc::channel(1).1)
    }
}

#[cfg(test)]
mod test;
