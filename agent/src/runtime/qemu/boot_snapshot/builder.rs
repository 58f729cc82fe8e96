//! Builds a boot snapshot: boots the image in a VM without a tenant, until the guest waits for its
//! identity. That VM is a child of the agent and dies with it. It has no network.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nube_types::InstanceId;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::turns::{Need, Turns};
use super::{
    BootSnapshot, BootSnapshots, Key, StartMode, anonymous, file, ids, key, memory_file, seal,
};
use crate::error::DriverError;
use crate::guest::ImageFiles;
use crate::host::cgroup::{Cgroups, Limits};
use crate::host::tap;
use crate::runtime::qemu::{overlay, start};
use crate::sandbox::child::Child;
use crate::sandbox::console::buffer::Buffer;
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::{Settings, qmp, watch};

/// The cgroup of the builder's VM. There is only one at a time.
pub const CGROUP: &str = "moment";
/// The console marker that a guest prints before it waits.
const WAITS: &str = "nube: waits for its identity";
/// Printed instead if software that the owner installed would run before that point. The guest logs
/// the reason when it boots.
const REFUSES: &str = "nube: cannot wait for its identity";
/// After this, a build gets a guest's share of the CPU, or it would never end on a busy host.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// An emulated system on a busy host.
const BOOT_DEADLINE: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(50);
/// The lowest priority, so that the builder does not slow down instances.
const NICE: i32 = 19;
/// The device state is about half a megabyte.
const DEVICES_DEADLINE: Duration = Duration::from_secs(60);
const DEVICES_BYTES_MAX: u64 = 64 << 20;
pub(super) const DEVICE_URI: &str = "fd:devices";
const END_DEADLINE: Duration = Duration::from_secs(20);

/// Builds snapshots, one at a time per host.
#[derive(Debug, Clone)]
pub struct SnapshotBuilder {
    config: Settings,
    cgroups: Cgroups,
    pub(super) turns: Arc<Turns>,
    /// No guest is waiting for the current build.
    is_ahead: Arc<AtomicBool>,
    stop: CancellationToken,
}

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("build boot snapshot", error)
}

impl SnapshotBuilder {
    pub fn new(config: Settings, cgroups: Cgroups, stop: CancellationToken) -> Self {
        Self {
            config,
            cgroups,
            turns: Arc::default(),
            is_ahead: Arc::default(),
            stop,
        }
    }

    /// Starts building this guest's snapshot in the background, unless that is in progress or
    /// impossible. `is_ahead` means that no guest needs it yet, so the build starts with idle CPU
    /// time. The build goes on while any caller keeps the result.
    pub fn order(
        &self,
        snapshots: &Arc<BootSnapshots>,
        record: &Record,
        limits: Limits,
        is_ahead: bool,
    ) -> Option<Need> {
        if !is_ahead && self.is_ahead.swap(false, Ordering::Relaxed) {
            // A launch now waits for the current build or behind it, so that build gets a normal
            // share of the CPU. The call fails harmlessly if the build has ended.
            drop(self.cgroups.boost(CGROUP, false));
        }
        let key = key(&self.config, &record.spec)?;
        let (need, unneeded) = self.turns.need(&key);
        // Without a token, an earlier caller has already ordered this build.
        let Some(unneeded) = unneeded else {
            return Some(need);
        };
        if !snapshots.has_space_for(&record.spec) || !snapshots.begin(&key) {
            return None;
        }
        let builder = self.clone();
        let snapshots = Arc::clone(snapshots);
        let record = record.clone();
        tokio::spawn(async move {
            let turn = builder.turns.take(record.spec.project, &key);
            if let Some(_turn) = unneeded.run_until_cancelled(turn).await.flatten() {
                builder.is_ahead.store(is_ahead, Ordering::Relaxed);
                tokio::select! {
                    () = builder.stop.cancelled() => {}
                    () = unneeded.cancelled() => tracing::info!("no guest needs a boot snapshot any more"),
                    () = builder.build_if_missing(&snapshots, &key, &record, limits) => {}
                }
                if let Err(error) = builder.remove_cgroup().await {
                    tracing::warn!(%error, "cannot remove the snapshot builder's cgroup");
                }
            }
            builder.turns.forget(&key);
            snapshots.end(&key);
        });
        Some(need)
    }

    /// Removes the cgroup once the VM has exited. Exiting takes CPU time that an idle cgroup may
    /// not get, so the cgroup first gets its normal weight back.
    async fn remove_cgroup(&self) -> io::Result<()> {
        match self.cgroups.boost(CGROUP, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            reset => reset?,
        }
        let deadline = Instant::now() + END_DEADLINE;
        while !self.cgroups.processes(CGROUP)?.is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        self.cgroups.remove(CGROUP).await
    }

    /// Builds the snapshot unless it exists. After a failure, guests with this key boot.
    async fn build_if_missing(
        &self,
        snapshots: &Arc<BootSnapshots>,
        key: &Key,
        record: &Record,
        limits: Limits,
    ) {
        // An earlier agent may have made it.
        let wanted_key = key.clone();
        let store = Arc::clone(snapshots);
        let snapshot = tokio::task::spawn_blocking(move || store.find(&wanted_key)).await;
        if matches!(snapshot, Ok(Some(_))) {
            return;
        }
        let begun = Instant::now();
        let image = &record.spec.image.disk_sha256;
        match self.build(snapshots, key, record, limits).await {
            Ok(()) => {
                let seconds = begun.elapsed().as_secs_f32();
                tracing::info!(%image, seconds, "boot snapshot built");
            }
            Err(error) => {
                tracing::warn!(%image, %error, "cannot build a boot snapshot; guests will boot");
                snapshots.give_up(key);
            }
        }
    }

    /// Boots a VM without a tenant, and publishes its memory, devices and disk as the snapshot.
    async fn build(
        &self,
        snapshots: &BootSnapshots,
        key: &Key,
        record: &Record,
        limits: Limits,
    ) -> Result<(), DriverError> {
        let spec = anonymous(&record.spec, InstanceId(rand::random()));
        let uuid = Uuid::parse_str(&nube_proto::machine::uuid(
            &spec.instance.to_string(),
            spec.metadata_only,
        ));
        let uuid = uuid.map_err(fault)?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&snapshots.directory)
            .map_err(fault)?;
        let directory = Scratch(Directory::for_instance(&snapshots.directory, spec.instance));
        let files = ImageFiles {
            disk: record.disk.clone(),
            boot: record.boot.clone(),
            layer: record.layer.clone(),
        };
        let record = Record::new(self.config.uids.of_snapshot_builder(), &spec, &files);
        directory.0.write(&record).map_err(fault)?;
        let disk_mib = record.spec.disk_mib;
        let format = record.spec.image.disk_format;
        let disk = directory.0.overlay(spec.epoch);
        overlay::ensure(&disk, disk_mib, &record.disk, format).map_err(fault)?;
        let memory_mib = record.spec.memory_mib;
        let memory = memory_file(super::MEMORY_NAME, memory_mib << 20).map_err(fault)?;
        self.cgroups.ensure(CGROUP, &limits).map_err(fault)?;

        let devices = self.boot(&record, &directory.0, &memory).await?;
        nube_failpoint::reach("moment-made");

        let disk = match super::is_disk_untouched(&record, &disk) {
            true => None,
            false => {
                let kept_disk = file::keep_disk(&snapshots.directory, key, &disk);
                Some(kept_disk.map_err(fault)?)
            }
        };
        let snapshots_directory = snapshots.directory.clone();
        let key_of_file = key.clone();
        let snapshot = tokio::task::spawn_blocking(move || {
            let marks = ids::find(&File::from(memory.try_clone()?), uuid)?;
            let snapshot = BootSnapshot {
                memory,
                memory_mib,
                devices,
                marks,
                disk,
                has_served: AtomicBool::new(false),
            };
            if let Err(error) = file::write(&snapshots_directory, &key_of_file, &snapshot) {
                // It stays usable in memory, and the next agent rebuilds it.
                tracing::warn!(%error, "cannot write a boot snapshot to disk");
                file::remove(&snapshots_directory, &key_of_file);
            }
            Ok::<_, io::Error>(snapshot)
        });
        let snapshot = snapshot.await.map_err(fault)?.map_err(fault)?;
        snapshots.add(key, snapshot);
        Ok(())
    }

    /// Boots the VM until it waits, and returns its device state. The memory is sealed on return.
    async fn boot(
        &self,
        record: &Record,
        directory: &Directory,
        memory: &OwnedFd,
    ) -> Result<OwnedFd, DriverError> {
        let queues = crate::runtime::qemu::command_line::network_queues(&record.spec);
        let tap = tap::without_network(queues).await.map_err(fault)?;
        let mode = StartMode::Capture(memory);
        let (launch, buffer) = start::machine(
            &self.config,
            &self.cgroups,
            (record, &[]),
            (directory, CGROUP.to_owned()),
            start::OpenDevices {
                tap,
                ..Default::default()
            },
            mode,
        )?;
        // Starting blocks until the child's `exec`, which takes long at the lowest priority.
        let child = tokio::task::spawn_blocking(|| Child::start(launch, NICE, "snapshot-build"));
        let child = child.await.map_err(fault)?.map_err(fault)?;
        let (control, mut events) = watch::handshake(directory.path()).await.map_err(fault)?;
        // Events are discarded, because a full queue would block the replies.
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        buffer.seal().map_err(fault)?;
        // Only the boot may be starved: the steps before and after it have short deadlines.
        if self.is_ahead.load(Ordering::Relaxed) {
            self.cgroups.idle(CGROUP).map_err(fault)?;
            await_snapshot_point(IDLE_MAX, &buffer, &control).await?;
            self.cgroups.boost(CGROUP, false).map_err(fault)?;
        }
        if !await_snapshot_point(BOOT_DEADLINE, &buffer, &control).await? {
            return Err(fault("the guest did not reach the snapshot point in time"));
        }
        let devices = save_devices(&control).await?;
        drop((control, child));
        // Sealing fails until the exiting QEMU has unmapped the memory.
        let deadline = Instant::now() + END_DEADLINE;
        while let Err(error) = seal(memory) {
            if Instant::now() > deadline {
                return Err(fault(error));
            }
            sleep(POLL).await;
        }
        seal(&devices).map_err(fault)?;
        Ok(devices)
    }
}

/// Whether the guest reaches the snapshot point in this time.
async fn await_snapshot_point(
    limit: Duration,
    buffer: &Buffer,
    control: &Qmp,
) -> Result<bool, DriverError> {
    let deadline = Instant::now() + limit;
    while !buffer.holds(WAITS).map_err(fault)? {
        if buffer.holds(REFUSES).map_err(fault)? {
            return Err(fault(
                "software in the image starts before the snapshot point",
            ));
        }
        if Instant::now() > deadline {
            return Ok(false);
        }
        // A starved QEMU would not answer a command in time.
        if control.is_closed() {
            return Err(fault("the guest stopped before the snapshot point"));
        }
        sleep(POLL).await;
    }
    Ok(true)
}

/// Stops the VM by migrating out everything but its memory, which stays in the memfd.
async fn save_devices(control: &Qmp) -> Result<OwnedFd, DriverError> {
    exclude_memory(control).await.map_err(fault)?;
    let mut channel = device_channel(control).await.map_err(fault)?;
    let target = json!({ "uri": DEVICE_URI });
    control
        .execute("migrate", target, None)
        .await
        .map_err(fault)?;
    let mut state = Vec::new();
    let mut bounded = (&mut channel).take(DEVICES_BYTES_MAX);
    let read = tokio::time::timeout(DEVICES_DEADLINE, bounded.read_to_end(&mut state)).await;
    read.map_err(fault)?.map_err(fault)?;
    drop(channel);
    let file = memory_file("nube-devices", 0).map_err(fault)?;
    File::from(file.try_clone().map_err(fault)?)
        .write_all(&state)
        .map_err(fault)?;
    let deadline = Instant::now() + DEVICES_DEADLINE;
    loop {
        let state = control.ask("query-migrate").await.map_err(fault)?;
        match state["status"].as_str() {
            Some("completed") => break,
            Some("failed" | "cancelled") => return Err(fault("saving the device state failed")),
            _ if Instant::now() > deadline => {
                return Err(fault("saving the device state timed out"));
            }
            _ => sleep(Duration::from_millis(2)).await,
        }
    }
    Ok(file)
}

/// Gives QEMU a socket for the device state, which [`DEVICE_URI`] names. QEMU 11 refuses a
/// regular file there.
pub(super) async fn device_channel(control: &Qmp) -> Result<UnixStream, qmp::Error> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    let name = json!({ "fdname": "devices" });
    control.execute("getfd", name, Some(theirs.as_fd())).await?;
    ours.set_nonblocking(true)?;
    Ok(UnixStream::from_std(ours)?)
}

/// Excludes file-backed memory from the migration stream.
pub(super) async fn exclude_memory(control: &Qmp) -> Result<(), qmp::Error> {
    let capability = json!({ "capability": "x-ignore-shared", "state": true });
    let set = json!({ "capabilities": [capability] });
    let result = control.execute("migrate-set-capabilities", set, None).await;
    result.map(|_| ())
}

/// The builder VM's directory, which is removed on drop.
struct Scratch(Directory);

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = self.0.remove() {
            tracing::warn!(%error, "cannot remove the snapshot builder's directory");
        }
    }
}
