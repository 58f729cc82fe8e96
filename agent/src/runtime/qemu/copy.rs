//! Makes a point-in-time copy of a VM's disk in a new file.
//!
//! ```text
//!  running:   its QEMU ─┐
//!  stopped:   Copier   ─┴► QMP ─► backup job: root ─► new file
//! ```
//! QEMU makes the copy with a backup job, which copies each block before the guest overwrites it,
//! so the guest keeps running. If it has a guest agent, its file systems are frozen while the job
//! starts (`guest_agent::freeze`). A crash needs no repair: the new file has no name, and the next
//! agent that connects to QEMU removes the job. A stopped VM's disk is opened by a `Copier`.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nube_proto::v1::DiskUse;
use serde_json::{Value, json};
use tokio::sync::OwnedRwLockReadGuard;

use super::copier::{Copier, Disks};
use super::guest_agent::GuestAgent;
use super::guest_agent::freeze::{self, Frozen};
use super::{Qemu, overlay, volume};
use crate::error::DriverError;
use crate::guest::{DiskFormat, ImageFiles};
use crate::host::{self, settled};
use crate::runtime::{Allocate, DiskCopy, Locked};
use crate::sandbox::process::Lock;
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;
use crate::volume::Disk;
use crate::volume::Volumes;

/// How the names of jobs and their targets begin. QEMU's other parts have other names.
const NAME: &str = "copy";
/// Disks use lower numbers.
const FD_SET_FIRST: usize = 64;
const JOBS_MAX: usize = 1 + nube_types::limits::VOLUMES_PER_INSTANCE_MAX as usize;
/// Each worker of a job has a buffer of 1 MiB, which counts against the VM's memory limit. With
/// QEMU's default of 64 workers, the jobs for five disks would get a small VM killed.
const WORKERS_PER_JOB: u32 = 8;
/// Time between two checks whether the job has finished.
const POLL: Duration = Duration::from_millis(20);
/// How often to check whether a cancelled job has ended. It finishes its current
/// requests first.
const CLEAR_POLLS_MAX: u32 = 500;
/// Assumed worst-case compression ratio of an image's file.
const COMPRESSION: u64 = 4;
/// A guest agent starts some time after SSH. In a VM younger than this it may still come, and a
/// copy waits for it: without it, freshly written files are missing.
const AGENT_START_MAX: Duration = Duration::from_secs(180);
const AGENT_WAIT_MAX: Duration = Duration::from_secs(20);
/// The unit of a file's `st_blocks`.
pub(super) const STAT_BLOCK_BYTES: u64 = 512;

pub(super) fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("copy disk", error)
}

/// Returns how long a copy waits for the VM's guest agent.
pub(super) fn agent_wait(live: &Live) -> Duration {
    AGENT_START_MAX
        .saturating_sub(live.run.age())
        .min(AGENT_WAIT_MAX)
}

/// The name of a job and of its target.
fn name(number: usize) -> String {
    match number {
        0 => NAME.to_owned(),
        _ => format!("{NAME}-{number}"),
    }
}

/// Returns the two descriptor sets of a job: for its new file, and for its raw data file.
fn fd_sets(number: usize) -> [usize; 2] {
    [0, 1].map(|offset| FD_SET_FIRST + 2 * number + offset)
}

/// What a job copies.
pub(super) enum Scope {
    Whole,
    /// Only the guest's own changes, into a target of this many MiB above the image's disk.
    Layer(u64),
    /// Only what the dirty bitmap of this name lists.
    Dirty(String),
}

/// One backup job.
pub(super) struct Job<'a> {
    /// The block node to copy.
    pub node: String,
    /// A qcow2 file that is at most as large as the source.
    pub target: &'a File,
    /// See [`overlay::write_for_raw`].
    pub raw: Option<&'a File>,
    pub scope: Scope,
    /// Further actions of the transaction, which take effect at the instant of the copy.
    pub actions: Vec<Value>,
}

/// Returns the block node of a volume, or with `None` of the VM's own disk.
pub(super) fn node_name(disk: Option<&Disk>) -> String {
    disk.map_or("root".to_owned(), |disk| {
        volume::node_name(disk.spec.id, &disk.user)
    })
}

impl Qemu {
    /// Copies the VM's root disk into a new qcow2 file: all of it, or with `as_layer` only the changes
    /// in its own disk.
    pub(super) async fn back_up(
        &self,
        record: &Record,
        locked: Locked,
        space: Allocate<'_>,
        as_layer: bool,
    ) -> Result<DiskCopy, DriverError> {
        let root = self.host.volumes.root_of(&record.spec)?;
        if as_layer && root.is_some() {
            return Err(fault("a root volume has no layer"));
        }
        let mib = root
            .as_ref()
            .map_or(record.spec.disk_mib, |root| root.spec.size_mib);
        let file = self
            .new_copy(record, root.as_ref(), (mib, as_layer), space)
            .await?;
        let job = Job {
            node: node_name(root.as_ref()),
            target: &file,
            raw: None,
            scope: if as_layer {
                Scope::Layer(mib)
            } else {
                Scope::Whole
            },
            actions: Vec::new(),
        };
        let disk_use = match self.running_vm(record, locked).await? {
            Vm::Running(control, guest, _transfer) => copy(&control, &[job], guest).await?,
            Vm::Stopped(_lock) => self.copy_stopped(record, root.as_ref(), job).await?,
        };
        nube_failpoint::reach("disk-copied");
        Ok(DiskCopy {
            file: settled::for_reading(file).await.map_err(fault)?,
            format: DiskFormat::Qcow2,
            virtual_size_bytes: mib << 20,
            disk_use,
        })
    }

    /// Creates the qcow2 file for a copy of a disk of this size, or for a layer.
    pub(super) async fn new_copy(
        &self,
        record: &Record,
        root: Option<&Disk>,
        (mib, as_layer): (u64, bool),
        space: Allocate<'_>,
    ) -> Result<File, DriverError> {
        let bytes = self.expected_bytes(record, root, as_layer).map_err(fault)?;
        let mut file = space(bytes).map_err(fault)?;
        match record.layer.clone().filter(|_| as_layer) {
            // The new layer takes the place of the old one, so that images never have two.
            Some(layer) => {
                let mut to = file.try_clone().map_err(fault)?;
                host::blocking(move || io::copy(&mut File::open(layer)?, &mut to))
                    .await
                    .map_err(fault)?;
            }
            None => overlay::write_empty(&mut file, mib).map_err(fault)?,
        }
        Ok(file)
    }

    /// Writes an image's disk to a raw file of this size that reads as zeros.
    pub(crate) async fn unpack(
        &self,
        files: &ImageFiles,
        format: DiskFormat,
        raw: &File,
        mib: u64,
    ) -> Result<(), DriverError> {
        let mut overlay = self.host.volumes.scratch().map_err(fault)?;
        overlay::write_empty(&mut overlay, mib).map_err(fault)?;
        let mut disks = Disks::default();
        disks.own_disk = Some(disks.inherited.chain(
            (&files.disk, format, files.layer.as_deref()),
            (overlay, false),
        )?);
        let uid = self.host.config.uids.of_snapshot_builder();
        let copier = Copier::open(&self.host, uid, disks).await?;
        let job = Job {
            node: node_name(None),
            target: &tables_for(&self.host.volumes, mib)?,
            raw: Some(raw),
            scope: Scope::Whole,
            actions: Vec::new(),
        };
        copy(&copier.control, &[job], None).await.map(drop)
    }

    /// Connects to the VM and its guest agent, if it runs.
    pub(super) async fn running_vm(
        &self,
        record: &Record,
        locked: Locked,
    ) -> Result<Vm, DriverError> {
        let Some(live) = &locked.live else {
            return Ok(Vm::Stopped(locked.lock));
        };
        let instance = record.spec.instance;
        let control = live.control().await.map_err(fault)?;
        let wait = agent_wait(live);
        let transfers = Arc::clone(&live.transfers);
        let agent = self.guest_agent(instance, locked, wait).await.ok();
        let mark = freeze::mark_of(self.host.directory(instance).path());
        Ok(Vm::Running(
            control,
            agent.map(|agent| (agent, mark)),
            transfers.read_owned().await,
        ))
    }

    /// Runs a job in a copier that has opened this volume, or with `None` the VM's own disk.
    pub(super) async fn copy_stopped(
        &self,
        record: &Record,
        disk: Option<&Disk>,
        job: Job<'_>,
    ) -> Result<DiskUse, DriverError> {
        let copier = if let Some(disk) = disk {
            let mut disks = Disks::default();
            disks.volumes = disks.inherited.volumes(std::slice::from_ref(disk), None)?;
            disks.sockets = self.sockets(record.spec.instance)?;
            Copier::open(&self.host, record.uid, disks).await?
        } else {
            Copier::of_own_disk(&self.host, record).await?
        };
        copy(&copier.control, &[job], None).await?;
        Ok(DiskUse::Off)
    }

    /// Returns the largest size that a copy can have. Without that much space the copy is refused,
    /// rather than failing midway.
    pub(super) fn expected_bytes(
        &self,
        record: &Record,
        disk: Option<&Disk>,
        as_layer: bool,
    ) -> io::Result<u64> {
        match disk {
            // How much of a Ceph image is used is not known.
            Some(disk) if disk.spec.is_ceph => return Ok(0),
            Some(disk) => return Ok(disk.file.metadata()?.blocks() * STAT_BLOCK_BYTES),
            None => {}
        }
        let overlay = self
            .host
            .directory(record.spec.instance)
            .overlay(record.spec.epoch);
        let mut bytes = overlay.metadata()?.blocks() * STAT_BLOCK_BYTES;
        if let Some(layer) = &record.layer {
            bytes += layer.metadata()?.len();
        }
        if !as_layer {
            bytes = bytes.saturating_add(record.disk.metadata()?.len().saturating_mul(COMPRESSION));
        }
        Ok(bytes.min(record.spec.disk_mib << 20))
    }
}

/// A VM whose disks are about to be copied.
pub(super) enum Vm {
    /// The VM is not locked, so it may be stopped or removed meanwhile, which ends the jobs.
    Running(Arc<Qmp>, Option<Guest>, OwnedRwLockReadGuard<()>),
    /// It stays locked, so that it starts only when its disks are free again.
    Stopped(Lock),
}

/// Creates the qcow2 file that holds only the tables for a raw target.
pub(super) fn tables_for(volumes: &Volumes, mib: u64) -> Result<File, DriverError> {
    let mut tables = volumes.scratch().map_err(fault)?;
    overlay::write_for_raw(&mut tables, mib).map_err(fault)?;
    Ok(tables)
}

/// Removes the job from QEMU if the caller stops waiting for it.
struct JobGuard(Option<Arc<Qmp>>);

impl Drop for JobGuard {
    fn drop(&mut self) {
        if let Some(control) = self.0.take() {
            tokio::spawn(async move { clear(&control).await });
        }
    }
}

/// The guest agent that can freeze the file systems, and the path of the marker file.
pub(super) type Guest = (Arc<GuestAgent>, PathBuf);

/// Runs the jobs, and clears QEMU of copies before and afterwards.
pub(super) async fn copy(
    control: &Arc<Qmp>,
    jobs: &[Job<'_>],
    guest: Option<Guest>,
) -> Result<DiskUse, DriverError> {
    clear(control).await;
    let mut guard = JobGuard(Some(Arc::clone(control)));
    let result = run_jobs(control, jobs, guest).await;
    clear(control).await;
    guard.0.take();
    result
}

/// Passes a job's files to QEMU, and adds the block node that the job writes to.
async fn add_target(control: &Qmp, number: usize, job: &Job<'_>) -> Result<(), qmp::Error> {
    let mut node = json!({ "driver": "qcow2", "node-name": name(number), "backing": null });
    for ((key, file), set) in [("file", Some(job.target)), ("data-file", job.raw)]
        .into_iter()
        .zip(fd_sets(number))
    {
        if let Some(file) = file {
            control
                .execute("add-fd", json!({ "fdset-id": set }), Some(file.as_fd()))
                .await?;
            node[key] = json!({ "driver": "file", "filename": format!("/dev/fdset/{set}") });
        }
    }
    if job.raw.is_some() {
        node["detect-zeroes"] = json!("on");
    }
    if matches!(job.scope, Scope::Layer(_)) {
        // Otherwise QEMU would not store the zeros that hide data of the image.
        node["backing"] = json!("base");
    }
    control.execute("blockdev-add", node, None).await?;
    if let Scope::Layer(mib) = job.scope {
        control
            .execute(
                "block_resize",
                json!({ "node-name": name(number), "size": mib << 20 }),
                None,
            )
            .await?;
    }
    Ok(())
}

/// Returns the `x-perf` argument of `blockdev-backup`, which bounds the job's memory.
pub(super) fn job_limits() -> Value {
    json!({ "max-workers": WORKERS_PER_JOB })
}

/// Starts all jobs while the guest is frozen, and waits until they have ended.
async fn run_jobs(
    control: &Qmp,
    jobs: &[Job<'_>],
    guest: Option<Guest>,
) -> Result<DiskUse, DriverError> {
    let mut actions = Vec::new();
    for (number, job) in jobs.iter().enumerate() {
        add_target(control, number, job).await.map_err(fault)?;
        let mut data = json!({
            "job-id": name(number), "device": job.node, "target": name(number), "auto-dismiss": false,
            "x-perf": job_limits(),
        });
        match &job.scope {
            Scope::Whole => data["sync"] = json!("full"),
            Scope::Layer(_) => data["sync"] = json!("top"),
            Scope::Dirty(bitmap) => {
                data["sync"] = json!("bitmap");
                data["bitmap"] = json!(bitmap);
                data["bitmap-mode"] = json!("never");
            }
        }
        actions.extend(job.actions.iter().cloned());
        actions.push(json!({ "type": "blockdev-backup", "data": data }));
    }
    let frozen = freeze_guest(guest).await;
    // All jobs start at one instant. After it, each block is copied before the guest overwrites it.
    let actions = json!({ "actions": actions });
    let started = control.execute("transaction", actions, None).await;
    let disk_use = thaw_guest(frozen).await;
    started.map_err(fault)?;
    nube_failpoint::reach("disk-copying");
    loop {
        tokio::time::sleep(POLL).await;
        let states = jobs_of(control).await.map_err(fault)?;
        if states.len() < jobs.len() {
            return Err(fault("the backup job disappeared"));
        } else if let Some(error) = states.iter().find_map(|job| job["error"].as_str()) {
            return Err(fault(error));
        } else if states.iter().all(|job| job["status"] == "concluded") {
            return Ok(disk_use);
        } else if is_halted(control).await {
            return Err(fault("the host's disk is full"));
        }
    }
}

/// If the guest cannot freeze, its disk is copied anyway.
async fn freeze_guest(guest: Option<Guest>) -> Option<Frozen> {
    let (agent, mark) = guest?;
    let frozen = Frozen::begin(agent, mark).await;
    frozen
        .inspect_err(|error| tracing::info!(%error, "a disk is copied while it is written to"))
        .ok()
}

/// Thaws the guest, and returns whether its disk was at rest when the copy started.
async fn thaw_guest(frozen: Option<Frozen>) -> DiskUse {
    let Some(frozen) = frozen else {
        return DiskUse::WrittenTo;
    };
    match frozen.end().await {
        Ok(time) => {
            tracing::info!(?time, "a disk was frozen while its copy started");
            DiskUse::AtRest
        }
        Err(error) => {
            tracing::warn!(%error, "a disk was written to while its copy started");
            DiskUse::WrittenTo
        }
    }
}

/// Whether the guest was halted because the copy's disk is full. The guest wanted to
/// overwrite a part that could not be copied first. It can continue as soon as the
/// copying has ended.
async fn is_halted(control: &Qmp) -> bool {
    let status = control.ask("query-status").await;
    status.is_ok_and(|status| status["status"] == "io-error")
}

async fn jobs_of(control: &Qmp) -> Result<Vec<Value>, qmp::Error> {
    let jobs = control.ask("query-jobs").await?;
    let is_copy = |job: &&Value| (0..JOBS_MAX).any(|number| job["id"] == name(number));
    let jobs = jobs.as_array().into_iter().flatten();
    Ok(jobs.filter(is_copy).cloned().collect())
}

/// Removes a copy's jobs, nodes and descriptors from QEMU, in any state and from any agent. If QEMU
/// does not respond, it has exited and the jobs are gone.
pub(super) async fn clear(control: &Qmp) {
    let mut had_jobs = false;
    for _ in 0..CLEAR_POLLS_MAX {
        let jobs = jobs_of(control).await.unwrap_or_default();
        if jobs.is_empty() {
            break;
        }
        had_jobs = true;
        let has_ended = |job: &Value| job["status"] == "concluded";
        for job in &jobs {
            let command = match has_ended(job) {
                true => "job-dismiss",
                false => "job-cancel",
            };
            // It fails if the job has left the state that it fits.
            let _ = control
                .execute(command, json!({ "id": job["id"] }), None)
                .await;
        }
        if !jobs.iter().all(has_ended) {
            tokio::time::sleep(POLL).await;
        }
    }
    'all: for number in 0..JOBS_MAX {
        let node = ("blockdev-del", json!({ "node-name": name(number) }));
        let sets = fd_sets(number).map(|set| ("remove-fd", json!({ "fdset-id": set })));
        for (command, arguments) in std::iter::once(node).chain(sets) {
            if let Err(error) = volume::remove(control, command, arguments).await {
                tracing::warn!(command, %error, "QEMU may still hold the file of a disk copy");
                if !matches!(error, qmp::Error::Refused { .. }) {
                    break 'all;
                }
            }
        }
    }
    // Without a copy, the VM waits for space for its own disk.
    if had_jobs
        && is_halted(control).await
        && let Err(error) = control.ask("cont").await
    {
        tracing::warn!(%error, "a VM stays paused after a disk copy");
    }
}
