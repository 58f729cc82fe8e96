//! The runtime for VMs: one QEMU process per instance.

mod backup;
pub(crate) mod boot_loader;
pub(crate) mod boot_snapshot;
pub(crate) mod cd;
mod clock;
mod command_line;
mod copier;
mod copy;
pub(crate) mod cpu;
mod descriptors;
#[doc(hidden)]
pub mod fuzzing;
mod grow;
#[doc(hidden)]
pub mod guest_agent;
mod migrate;
pub(crate) mod overlay;
mod passthrough;
pub(crate) mod screen;
mod start;
#[cfg(test)]
mod test_process;
pub(crate) mod tpm;
pub(crate) mod uefi;
mod volume;

use std::collections::HashMap;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use nube_os::problem::Effect;
use nube_proto::v1::{CopyFiles, DiskUse, ExecCommand};
use nube_types::{InstanceId, VolumeId};
use tokio_util::sync::CancellationToken;

use self::boot_snapshot::{BootSnapshots, SnapshotBuilder};
pub use self::command_line::MACHINE_TYPE;
use self::guest_agent::GuestAgent;
pub use self::migrate::snapshot::take::{MemoryCopy, Pace};
pub(crate) use self::migrate::{Offer, save};
pub use self::start::check_isolation;
use super::exec::{Failed, Running};
use super::{Allocate, DiskCopy, Locked, Relock, Runtime, StartCheck};
use crate::error::{DriverError, fault};
use crate::guest::{GuestSpec, ImageFiles};
use crate::host::accelerator::Accelerator;
use crate::host::cgroup::Limits;
use crate::host::lock;
use crate::sandbox::process::{Lock, Process, reconnect};
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::Record;
use crate::sandbox::watch::{Context, Live};
use crate::sandbox::{Host, pause};
use crate::volume::changes::{RawCopy, Tracking};
use crate::volume::{Disk, User};

/// QEMU's own memory: code, device state, thread stacks, and the page cache that is charged to
/// it. Too little kills guests under load.
const OVERHEAD_MIB: u64 = 256;
/// Threads besides the vCPUs: the main loop and the I/O thread with at most 64 disk workers each,
/// and vhost's workers.
const TASKS: u32 = 176;
/// A guest agent starts some seconds after the guest's SSH server.
const GUEST_AGENT_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Qemu {
    host: Arc<Host>,
    pub(crate) snapshots: Arc<BootSnapshots>,
    builder: SnapshotBuilder,
    memories: migrate::snapshot::Memories,
    /// One connection per run, owned by that run's clock task.
    guest_agents: Mutex<HashMap<InstanceId, Weak<GuestAgent>>>,
}

impl Qemu {
    /// `stop` cancels the building of boot snapshots.
    pub fn new(host: Arc<Host>, stop: CancellationToken) -> Self {
        let directory = host.config.instances_dir.with_file_name("moments");
        Self {
            snapshots: Arc::new(BootSnapshots::open(directory)),
            builder: SnapshotBuilder::new(host.config.clone(), host.cgroups.clone(), stop),
            guest_agents: Mutex::default(),
            memories: migrate::snapshot::Memories::default(),
            host,
        }
    }

    /// Registers the guest agent of a new run, and starts the task that sets the guest's clock.
    fn attach_guest_agent(&self, instance: InstanceId, live: &Live) -> Arc<GuestAgent> {
        let directory = self.host.directory(instance);
        let agent = Arc::new(GuestAgent::in_directory(directory.path().to_owned()));
        let mut agents = lock(&self.guest_agents);
        agents.retain(|_, agent| agent.strong_count() > 0);
        agents.insert(instance, Arc::downgrade(&agent));
        let resumed = Arc::clone(&live.resumed);
        live.spawn(clock::keep(live.channel(), Arc::clone(&agent), resumed));
        agent
    }

    /// Updates the SSH keys with the guest agent's own commands, if it forbids running programs.
    /// Returns false if it allows that.
    pub(crate) async fn update_keys_without_exec(
        &self,
        spec: &GuestSpec,
        locked: Locked,
    ) -> Result<bool, guest_agent::Error> {
        let agent = self
            .guest_agent(spec.instance, locked, Duration::ZERO)
            .await?;
        if agent.allows("guest-exec").await? {
            return Ok(false);
        }
        guest_agent::keys::update(&agent, spec).await?;
        Ok(true)
    }

    pub(crate) async fn set_password(
        &self,
        instance: InstanceId,
        locked: Locked,
        user: &str,
        password: &str,
    ) -> Result<(), DriverError> {
        let password = BASE64_STANDARD.encode(password);
        let login = serde_json::json!({ "username": user, "password": password, "crypted": false });
        let setting = async {
            let agent = self.guest_agent(instance, locked, GUEST_AGENT_WAIT).await?;
            agent.ask("guest-set-user-password", login).await.map(drop)
        };
        setting
            .await
            .map_err(|error| DriverError::host("ask the guest", error))
    }

    pub(crate) async fn mount_point(
        &self,
        instance: InstanceId,
        locked: Locked,
        volume: VolumeId,
    ) -> Result<Option<String>, DriverError> {
        let lookup = async {
            let agent = self.guest_agent(instance, locked, Duration::ZERO).await?;
            guest_agent::mounts::mount_point_of_disk(&agent, &volume.to_string()).await
        };
        lookup
            .await
            .map_err(|error| DriverError::host("list mounts", error))
    }

    /// Returns the VM's guest agent, and releases the instance's lock. Waits up to `wait` for the
    /// agent of a guest that is still booting.
    async fn guest_agent(
        &self,
        instance: InstanceId,
        Locked { lock: held, live }: Locked,
        wait: Duration,
    ) -> Result<Arc<GuestAgent>, guest_agent::Error> {
        let live = live.ok_or(guest_agent::Error::Absent)?;
        // This needs the lock. Without it the VM could restart, and this call would take the only
        // control socket of the next run.
        let control = live.control().await?;
        let agent = lock(&self.guest_agents)
            .get(&instance)
            .and_then(Weak::upgrade);
        drop(held);
        guest_agent::await_presence(&control, wait).await?;
        agent.ok_or(guest_agent::Error::Absent)
    }
}

/// Passes a file to QEMU in a descriptor set, runs a command that opens it, and removes the set.
/// Each call uses a new set, because a paused QEMU keeps removed ones.
async fn with_fd_set(
    control: &Qmp,
    file: BorrowedFd<'_>,
    command: &str,
    arguments: impl FnOnce(u32) -> serde_json::Value,
) -> Result<(), qmp::Error> {
    // The range is above all fixed set numbers, and fits a signed 32-bit integer.
    let number = rand::random_range(1 << 16..1 << 31);
    let set = serde_json::json!({ "fdset-id": number });
    control.execute("add-fd", set.clone(), Some(file)).await?;
    let result = control.execute(command, arguments(number), None).await;
    result.and(volume::remove(control, "remove-fd", set).await)
}

#[tonic::async_trait]
impl Runtime for Qemu {
    fn start_check(&self) -> StartCheck {
        ("VM starts", Effect::NoVms)
    }

    fn limits(&self, spec: &GuestSpec) -> Limits {
        let translation_mib = match self.host.config.accelerator() {
            Accelerator::Kvm => 0,
            Accelerator::Tcg => command_line::translation_mib(spec.memory_mib),
        };
        let mut memory_mib = spec.memory_mib + spec.memory_mib / 8 + translation_mib + OVERHEAD_MIB;
        // The mapped memory of a snapshot may charge the cgroup for all of it a second time.
        if self.read_mark(spec).exists() {
            memory_mib += spec.memory_mib;
        }
        Limits {
            memory_bytes: memory_mib << 20,
            vcpus: spec.vcpus,
            tasks: TASKS + spec.vcpus,
        }
    }

    async fn await_turn(&self, spec: &GuestSpec, files: &ImageFiles) {
        self.await_snapshot(spec, files).await;
    }

    fn disk_file(&self, spec: &GuestSpec) -> std::path::PathBuf {
        match spec.root_volume {
            Some(id) => self.host.volumes.file(id),
            None => self.host.directory(spec.instance).overlay(spec.epoch),
        }
    }

    async fn disk_traffic(&self, live: &Live) -> Option<[u64; 2]> {
        let disks = live
            .control()
            .await
            .ok()?
            .ask("query-blockstats")
            .await
            .ok()?;
        let is_root = |disk: &&serde_json::Value| {
            disk["qdev"]
                .as_str()
                .is_some_and(|path| path.contains("disk0"))
        };
        let stats = &disks.as_array()?.iter().find(is_root)?["stats"];
        Some([stats["rd_bytes"].as_u64()?, stats["wr_bytes"].as_u64()?])
    }

    async fn create_disk(&self, record: &Record) -> Result<(), DriverError> {
        let spec = &record.spec;
        let path = self.disk_file(spec);
        overlay::ensure(&path, spec.disk_mib, &record.disk, spec.image.disk_format)
            .map_err(|error| DriverError::host("create disk", error))
    }

    async fn create_port(&self, spec: &GuestSpec) -> Result<(), DriverError> {
        let port = (spec.instance, spec.port.clone());
        self.host.networks.ensure(&[port]).await?;
        self.host.guests.insert(spec);
        Ok(())
    }

    async fn grow_stopped_disk(&self, record: &Record) -> Result<(), DriverError> {
        grow::stopped(&self.host, record).await
    }

    async fn grow_running_disk(
        &self,
        _record: &Record,
        live: &Live,
        disk_mib: u64,
    ) -> Result<(), DriverError> {
        grow::running(live, disk_mib).await
    }

    async fn start(
        &self,
        record: &Record,
        context: Context,
        lock: Lock,
    ) -> Result<Live, DriverError> {
        self.discard_unconfirmed(record)?;
        if let Some(memory) = self.memory_to_resume(record)? {
            return self.resume_snapshot(record, memory, context, lock).await;
        }
        let live = self.resume_or_boot(record, context, lock).await?;
        tpm::bind(&self.host, record, &live);
        self.attach_guest_agent(record.spec.instance, &live);
        if live.run.resumed && self.host.config.accelerator() == Accelerator::Kvm {
            live.resumed.notify_one();
        }
        Ok(live)
    }

    async fn adopt(&self, process: Process, context: Context) -> Result<Option<Live>, DriverError> {
        if tpm::is_swtpm(process.run.pid) {
            return Ok(None);
        }
        if self.is_unconfirmed(context.instance)? {
            process.kill().await?;
            return Ok(None);
        }

        let connection = reconnect(&context).await;
        if let Some((control, _)) = &connection {
            // Cancel any disk copy that an earlier agent started.
            copy::clear(control).await;
            if boot_snapshot::is_unfinished(control).await {
                process.kill().await?;
                return Ok(None);
            }
            self.end_interrupted_snapshot(context.instance, &process.run, control)
                .await;
            pause::adopt(&context, control).await;
        }
        let instance = context.instance;
        let mark = guest_agent::freeze::mark_of(&context.directory);
        let live = process.adopt(context, connection);
        // The earlier agent may have died while the guest's file systems were frozen.
        let agent = self.attach_guest_agent(instance, &live);
        tokio::spawn(guest_agent::freeze::thaw_if_marked(agent, mark));
        Ok(Some(live))
    }

    async fn exec(
        &self,
        record: &Record,
        locked: Locked,
        command: &ExecCommand,
    ) -> Result<Running, Failed> {
        let agent = self
            .guest_agent(record.spec.instance, locked, GUEST_AGENT_WAIT)
            .await;
        let agent = agent.map_err(|error| DriverError::host("run command", error))?;
        guest_agent::command::run(agent, command)
    }

    async fn copy_files(
        &self,
        record: &Record,
        locked: Locked,
        files: &CopyFiles,
    ) -> Result<Running, Failed> {
        let agent = self
            .guest_agent(record.spec.instance, locked, GUEST_AGENT_WAIT)
            .await;
        let agent = agent.map_err(|error| DriverError::host("copy files", error))?;
        Ok(guest_agent::files::copy(agent, files).map_err(fault("copy files"))?)
    }

    async fn copy_disk(
        &self,
        record: &Record,
        locked: Locked,
        _relock: Relock<'_>,
        space: Allocate<'_>,
        as_layer: bool,
    ) -> Result<DiskCopy, DriverError> {
        self.back_up(record, locked, space, as_layer).await
    }

    async fn copy_raw(
        &self,
        record: &Record,
        locked: Locked,
        _relock: Relock<'_>,
        disks: &[(Option<Disk>, Tracking)],
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        self.back_up_raw(record, locked, disks).await
    }

    async fn attach_volume(
        &self,
        record: &Record,
        live: &Live,
        disk: &Disk,
    ) -> Result<(), DriverError> {
        let is_plugged = volume::attach(&record.spec, live, disk).await?;
        self.host
            .volumes
            .note(disk.spec.id, |facts| facts.awaits_start = !is_plugged);
        Ok(())
    }

    async fn detach_volume(
        &self,
        live: &Live,
        id: VolumeId,
        user: &User,
    ) -> Result<(), DriverError> {
        volume::detach(live, id, user).await
    }
}
