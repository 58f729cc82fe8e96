//! Makes a point-in-time copy of a VM's disk in a new file.
//!
//! ```text
//!  running:   its QEMU ─┐
//!  stopped:   Copier   ─┴► QMP ─► backup job: root ─► new file
//! ```
//! QEMU makes the copy with a backup job, which copies each block before the guest overwrites it,
//! so the guest keeps running. If it has a guest agent, its file systems are frozen while the job
//! starts (`guest_agent::freeze`). A crash needs no repair: the new file has no name, and the next
//! agent that connects to QEMU removes the job. A stopped VM's disk is opened by an equally
//! confined QEMU without a CPU, because the agent should not parse what a guest may have written.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nube_proto::v1::DiskUse;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::guest_agent::GuestAgent;
use super::guest_agent::freeze::{self, Frozen};
use super::{Qemu, command_line, overlay};
use crate::error::DriverError;
use crate::guest::DiskFormat;
use crate::host::settled;
use crate::runtime::{Allocate, DiskCopy, Locked};
use crate::sandbox::Host;
use crate::sandbox::child::Child;
use crate::sandbox::jail::View;
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::Record;
use crate::sandbox::spawn::Launch;

/// Name of the job and of its target in QEMU. QEMU's other parts have other names.
const NAME: &str = "copy";
/// Number of the set that the new file is passed in. The command line uses lower
/// numbers.
const FD_SET: u32 = 64;
/// Time between two checks whether the job has finished.
const POLL: Duration = Duration::from_millis(50);
/// How often to check whether a cancelled job has ended. It finishes its current
/// requests first.
const CLEAR_POLLS_MAX: u32 = 200;
/// Assumed worst-case compression ratio of an image's file.
const COMPRESSION: u64 = 4;
/// Longest wait for a QEMU without a processor to answer. It usually takes 70 ms.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(20);
/// A guest agent starts some time after SSH. In a VM younger than this it may still come, and a
/// copy waits for it: without it, freshly written files are missing.
const AGENT_START_MAX: Duration = Duration::from_secs(180);
const AGENT_WAIT_MAX: Duration = Duration::from_secs(20);

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("copy disk", error)
}

impl Qemu {
    pub(super) async fn back_up(
        &self,
        record: &Record,
        locked: Locked,
        space: Allocate<'_>,
    ) -> Result<DiskCopy, DriverError> {
        let instance = record.spec.instance;
        let directory = self.host.directory(instance);
        let overlay = directory.overlay(record.spec.epoch);
        let bytes = expected_bytes(record, &overlay).map_err(fault)?;
        let mut file = space(bytes).map_err(fault)?;
        overlay::write_empty(&mut file, record.spec.disk_mib).map_err(fault)?;
        let disk_use = match &locked.live {
            Some(live) => {
                let control = live.control().await.map_err(fault)?;
                let wait = AGENT_START_MAX
                    .saturating_sub(live.run.age())
                    .min(AGENT_WAIT_MAX);
                // The guest may be stopped or removed meanwhile: that ends the job.
                let agent = self.guest_agent(instance, locked, wait).await.ok();
                let guest = agent.map(|agent| (agent, freeze::mark_of(directory.path())));
                copy(&control, &file, guest).await?
            }
            // It stays locked, so that it starts only when its disk is free again.
            None => {
                let copier = Copier::open(&self.host, record, &overlay).await?;
                copy(&copier.control, &file, None).await?;
                drop(copier);
                DiskUse::Off
            }
        };
        nube_failpoint::reach("disk-copied");
        Ok(DiskCopy {
            file: settled::for_reading(file).await.map_err(fault)?,
            format: DiskFormat::Qcow2,
            virtual_size_bytes: record.spec.disk_mib << 20,
            disk_use,
        })
    }
}

impl Copier {
    pub(super) async fn open(
        host: &Host,
        record: &Record,
        overlay: &std::path::Path,
    ) -> Result<Self, DriverError> {
        let mut base = File::open(&record.disk).map_err(fault)?;
        overlay::base_bytes(&mut base, record.spec.image.disk_format).map_err(fault)?;
        let disk = File::options().read(true).write(true).open(overlay);
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().map_err(fault)?;
        ours.set_nonblocking(true).map_err(fault)?;
        let files = [base.into(), disk.map_err(fault)?.into(), theirs.into()];
        let numbers: [RawFd; 3] = std::array::from_fn(|at| OwnedFd::as_raw_fd(&files[at]));
        let [base, disk, control] = numbers;
        let arguments = command_line::copier(&record.spec, base, disk, control);
        let launch = Launch {
            program: host.config.qemu.clone(),
            arguments,
            inherited: files.into(),
            cgroups: Vec::new(),
            uid: record.uid,
            group: None,
            view: View::Program,
            fencer: None,
        };
        let process = Child::start(launch, 0, "disk-copy").map_err(fault)?;
        let handshake = Qmp::handshake(UnixStream::from_std(ours).map_err(fault)?);
        let connection = tokio::time::timeout(HANDSHAKE_DEADLINE, handshake).await;
        let (control, mut events) = connection.map_err(fault)?.map_err(fault)?;
        // Discard events, because a full queue would block the replies.
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        Ok(Self {
            control: Arc::new(control),
            _process: process,
        })
    }
}

/// The largest size that the copy can have. Without that much space the copy is refused, rather
/// than failing midway.
fn expected_bytes(record: &Record, overlay: &std::path::Path) -> io::Result<u64> {
    let own = std::fs::metadata(overlay)?.blocks() * 512;
    let base = std::fs::metadata(&record.disk)?.len();
    let base = base.saturating_mul(COMPRESSION);
    Ok(own.saturating_add(base).min(record.spec.disk_mib << 20))
}

/// A QEMU without a CPU. Dropping it kills the process.
pub(super) struct Copier {
    pub(super) control: Arc<Qmp>,
    _process: Child,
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

/// Copies the disk `root` into the file, which must be an empty disk of the same size.
async fn copy(
    control: &Arc<Qmp>,
    file: &File,
    guest: Option<Guest>,
) -> Result<DiskUse, DriverError> {
    clear(control).await;
    let mut begun = JobGuard(Some(Arc::clone(control)));
    let done = run_job(control, file, guest).await;
    clear(control).await;
    begun.0.take();
    done
}

async fn run_job(control: &Qmp, file: &File, guest: Option<Guest>) -> Result<DiskUse, DriverError> {
    let set = json!({ "fdset-id": FD_SET });
    let added = control.tell("add-fd", set, Some(file.as_fd())).await;
    added.map_err(fault)?;
    let filename = PathBuf::from(format!("/dev/fdset/{FD_SET}"));
    let node = json!({
        "driver": "qcow2", "node-name": NAME,
        "file": { "driver": "file", "filename": filename },
    });
    control
        .tell("blockdev-add", node, None)
        .await
        .map_err(fault)?;
    let job = json!({
        "job-id": NAME, "device": "root", "target": NAME, "sync": "full", "auto-dismiss": false,
    });
    let still = freeze_guest(guest).await;
    // After the reply, each block is copied before the guest overwrites it.
    let begun = control.tell("blockdev-backup", job, None).await;
    let disk_use = let_go(still).await;
    begun.map_err(fault)?;
    nube_failpoint::reach("disk-copying");
    loop {
        tokio::time::sleep(POLL).await;
        match job_of(control).await.map_err(fault)? {
            None => return Err(fault("the backup job disappeared")),
            Some(job) if job["status"] == "concluded" => {
                return match job["error"].as_str() {
                    None => Ok(disk_use),
                    Some(error) => Err(fault(error)),
                };
            }
            Some(_) if is_halted(control).await => {
                return Err(fault("the host's disk is full"));
            }
            Some(_) => {}
        }
    }
}

/// If the guest cannot freeze, its disk is copied anyway.
async fn freeze_guest(guest: Option<Guest>) -> Option<Frozen> {
    let (agent, mark) = guest?;
    let still = Frozen::begin(agent, mark).await;
    still
        .inspect_err(|error| tracing::info!(%error, "a disk is copied while it is written to"))
        .ok()
}

async fn let_go(still: Option<Frozen>) -> DiskUse {
    let Some(still) = still else {
        return DiskUse::WrittenTo;
    };
    match still.end().await {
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

async fn job_of(control: &Qmp) -> Result<Option<Value>, qmp::Error> {
    let jobs = control.ask("query-jobs").await?;
    let mut jobs = jobs.as_array().into_iter().flatten();
    Ok(jobs.find(|job| job["id"] == NAME).cloned())
}

/// Removes a copy's job, node and descriptor from QEMU, in any state and from any agent. If QEMU
/// does not respond, it has exited and the job is gone.
pub(super) async fn clear(control: &Qmp) {
    let name = json!({ "id": NAME });
    let mut found = false;
    for _ in 0..CLEAR_POLLS_MAX {
        let Ok(Some(job)) = job_of(control).await else {
            break;
        };
        // Some of these commands fail, because each of them fits only one state of the
        // job.
        if job["status"] == "concluded" {
            let _ = control.tell("job-dismiss", name.clone(), None).await;
        } else if !std::mem::replace(&mut found, true) {
            let _ = control.tell("job-cancel", name.clone(), None).await;
        } else {
            tokio::time::sleep(POLL).await;
        }
    }
    let node = json!({ "node-name": NAME });
    let _ = control.tell("blockdev-del", node, None).await;
    let set = json!({ "fdset-id": FD_SET });
    let _ = control.tell("remove-fd", set, None).await;
    if is_halted(control).await {
        let _ = control.ask("cont").await;
    }
}
