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

use super::copier::{Copier, Disks};
use super::guest_agent::GuestAgent;
use super::guest_agent::freeze::{self, Frozen};
use super::{Qemu, overlay, volume};
use crate::error::DriverError;
use crate::guest::{DiskFormat, ImageFiles};
use crate::host::{self, settled, uid};
use crate::runtime::{Allocate, DiskCopy, Locked};
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::Record;
use crate::volume::Disk;

/// How the names of jobs and their targets begin. QEMU's other parts have other names.
const NAME: &str = "copy";
/// Disks use lower numbers.
const FD_SET_FIRST: usize = 64;
const JOBS_MAX: usize = 1 + nube_types::limits::VOLUMES_PER_INSTANCE_MAX as usize;
/// Time between two checks whether the job has finished.
const POLL: Duration = Duration::from_millis(50);
/// How often to check whether a cancelled job has ended. It finishes its current
/// requests first.
const CLEAR_POLLS_MAX: u32 = 200;
/// Assumed worst-case compression ratio of an image's file.
const COMPRESSION: u64 = 4;
/// A guest agent starts some time after SSH. In a VM younger than this it may still come, and a
/// copy waits for it: without it, freshly written files are missing.
const AGENT_START_MAX: Duration = Duration::from_secs(180);
const AGENT_WAIT_MAX: Duration = Duration::from_secs(20);
/// The unit of a file's `st_blocks`.
pub(super) const STAT_BLOCK_BYTES: u64 = 512;

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("copy disk", error)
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

/// One backup job.
struct Job<'a> {
    /// The volume to copy, or else the VM's own disk.
    source: Option<&'a Disk>,
    /// A qcow2 file that is at most as large as the source.
    target: &'a File,
    /// See [`overlay::write_for_raw`].
    raw: Option<&'a File>,
    /// Copy only the guest's own changes, into a target of this size above the image's disk.
    layer_mib: Option<u64>,
}

impl Qemu {
    /// Copies the VM's own disk into a new qcow2 file: all of it, or with `as_layer` only its
    /// changes.
    pub(super) async fn back_up(
        &self,
        record: &Record,
        locked: Locked,
        space: Allocate<'_>,
        as_layer: bool,
    ) -> Result<DiskCopy, DriverError> {
        let overlay = self
            .host
            .directory(record.spec.instance)
            .overlay(record.spec.epoch);
        let bytes = expected_bytes(record, &overlay, as_layer).map_err(fault)?;
        let mut file = space(bytes).map_err(fault)?;
        match record.layer.clone().filter(|_| as_layer) {
            // The new layer takes the place of the old one, so that images never have two.
            Some(layer) => {
                let mut to = file.try_clone().map_err(fault)?;
                host::blocking(move || io::copy(&mut File::open(layer)?, &mut to))
                    .await
                    .map_err(fault)?;
            }
            None => overlay::write_empty(&mut file, record.spec.disk_mib).map_err(fault)?,
        }
        let job = Job {
            source: None,
            target: &file,
            raw: None,
            layer_mib: as_layer.then_some(record.spec.disk_mib),
        };
        let disk_use = self.run_on(record, locked, &[job]).await?;
        nube_failpoint::reach("disk-copied");
        Ok(DiskCopy {
            file: settled::for_reading(file).await.map_err(fault)?,
            format: DiskFormat::Qcow2,
            virtual_size_bytes: record.spec.disk_mib << 20,
            disk_use,
        })
    }

    /// Copies these disks into raw files, all at one instant if the VM runs. `None` is its own
    /// disk.
    pub(super) async fn back_up_raw(
        &self,
        record: &Record,
        locked: Locked,
        disks: &[Option<Disk>],
    ) -> Result<(Vec<File>, DiskUse), DriverError> {
        let overlay = self
            .host
            .directory(record.spec.instance)
            .overlay(record.spec.epoch);
        let bytes = disks.iter().map(|disk| match disk {
            None => expected_bytes(record, &overlay, false),
            // How much of a Ceph image is used is not known.
            Some(disk) if disk.spec.is_ceph => Ok(0),
            Some(disk) => Ok(disk.file.metadata()?.blocks() * STAT_BLOCK_BYTES),
        });
        let volumes = &self.host.volumes;
        let bytes = bytes.sum::<io::Result<u64>>();
        volumes.check_space(bytes.map_err(fault)?).map_err(fault)?;
        let mut targets = Vec::new();
        for disk in disks {
            let mib = disk.as_ref().map(|disk| disk.spec.size_mib);
            let mib = mib.unwrap_or(record.spec.disk_mib);
            let raw = volumes.scratch().map_err(fault)?;
            raw.set_len(mib << 20).map_err(fault)?;
            targets.push((self.tables_for(mib)?, raw));
        }
        let jobs = disks.iter().zip(&targets).map(|(disk, (target, raw))| Job {
            source: disk.as_ref(),
            target,
            raw: Some(raw),
            layer_mib: None,
        });
        let jobs = Vec::from_iter(jobs);
        let disk_use = self.run_on(record, locked, &jobs).await?;
        let mut files = Vec::new();
        for (_, raw) in targets {
            files.push(settled::for_reading(raw).await.map_err(fault)?);
        }
        Ok((files, disk_use))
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
        let uid = uid::of_snapshot_builder(self.host.config.uid_base);
        let copier = Copier::open(&self.host, uid, disks).await?;
        let job = Job {
            source: None,
            target: &self.tables_for(mib)?,
            raw: Some(raw),
            layer_mib: None,
        };
        copy(&copier.control, &[job], None).await.map(drop)
    }

    /// Creates the qcow2 file that holds only the tables for a raw target.
    fn tables_for(&self, mib: u64) -> Result<File, DriverError> {
        let mut tables = self.host.volumes.scratch().map_err(fault)?;
        overlay::write_for_raw(&mut tables, mib).map_err(fault)?;
        Ok(tables)
    }

    /// Runs the jobs in the VM, or in a copier if the VM is stopped.
    async fn run_on(
        &self,
        record: &Record,
        locked: Locked,
        jobs: &[Job<'_>],
    ) -> Result<DiskUse, DriverError> {
        let instance = record.spec.instance;
        if let Some(live) = &locked.live {
            let control = live.control().await.map_err(fault)?;
            let wait = AGENT_START_MAX
                .saturating_sub(live.run.age())
                .min(AGENT_WAIT_MAX);
            // The guest may be stopped or removed meanwhile: that ends the job.
            let agent = self.guest_agent(instance, locked, wait).await.ok();
            let mark = freeze::mark_of(self.host.directory(instance).path());
            return copy(&control, jobs, agent.map(|agent| (agent, mark))).await;
        }
        // It stays locked, so that it starts only when its disk is free again.
        for job in jobs {
            let copier = if let Some(disk) = job.source {
                let mut disks = Disks::default();
                disks.volumes = disks.inherited.volumes(std::slice::from_ref(disk), None)?;
                disks.sockets = self.sockets(instance)?;
                Copier::open(&self.host, record.uid, disks).await?
            } else {
                Copier::of_own_disk(&self.host, record).await?
            };
            copy(&copier.control, std::slice::from_ref(job), None).await?;
        }
        Ok(DiskUse::Off)
    }
}

/// The largest size that the copy can have. Without that much space the copy is refused, rather
/// than failing midway.
fn expected_bytes(record: &Record, overlay: &std::path::Path, as_layer: bool) -> io::Result<u64> {
    let mut bytes = overlay.metadata()?.blocks() * STAT_BLOCK_BYTES;
    if let Some(layer) = &record.layer {
        bytes += layer.metadata()?.len();
    }
    if !as_layer {
        bytes = bytes.saturating_add(record.disk.metadata()?.len().saturating_mul(COMPRESSION));
    }
    Ok(bytes.min(record.spec.disk_mib << 20))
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
type Guest = (Arc<GuestAgent>, PathBuf);

/// Runs the jobs, and clears QEMU of copies before and afterwards.
async fn copy(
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
    if job.layer_mib.is_some() {
        // Otherwise QEMU would not store the zeros that hide data of the image.
        node["backing"] = json!("base");
    }
    control.execute("blockdev-add", node, None).await?;
    if let Some(mib) = job.layer_mib {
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

/// Starts all jobs while the guest is frozen, and waits until they have ended.
async fn run_jobs(
    control: &Qmp,
    jobs: &[Job<'_>],
    guest: Option<Guest>,
) -> Result<DiskUse, DriverError> {
    let mut actions = Vec::new();
    for (number, job) in jobs.iter().enumerate() {
        add_target(control, number, job).await.map_err(fault)?;
        let sync = job.layer_mib.map_or("full", |_| "top");
        let source = job
            .source
            .map(|disk| volume::node_name(disk.spec.id, &disk.user));
        let data = json!({
            "job-id": name(number), "device": source.as_deref().unwrap_or("root"),
            "target": name(number), "sync": sync, "auto-dismiss": false,
        });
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
