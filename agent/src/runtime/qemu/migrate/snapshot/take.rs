//! Saves a running VM's memory and its disk's layer at one instant. It is a live move whose targets
//! are two files, and which is then undone.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use nube_proto::agent::v1::{MemoryCopied, MemoryTarget};
use nube_proto::v1::DiskUse;
use nube_types::InstanceId;
use serde_json::json;
use tokio::sync::{OwnedRwLockWriteGuard, mpsc, watch};
use tokio::time::timeout;

use super::Description;
use crate::guest::identity::{self, Identity};
use crate::guest::{DiskFormat, GuestSpec};
use crate::host::process::Run;
use crate::host::{self, settled};
use crate::runtime::qemu::cpu::Cpu;
use crate::runtime::qemu::guest_agent::GuestAgent;
use crate::runtime::qemu::migrate::mirror::{self, Mirrors};
use crate::runtime::qemu::migrate::save::{self, STALL_MAX};
use crate::runtime::qemu::migrate::send::{self, UNDO_MAX};
use crate::runtime::qemu::migrate::{Machine, POLL, sealed};
use crate::runtime::qemu::{Qemu, command_line, copy, overlay, with_fd_set};
use crate::runtime::{Allocate, DiskCopy, Locked};
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::watch::Live;

/// How long a snapshot waits for a backup, a copy or a move of the VM to end.
const TURN_WAIT: Duration = Duration::from_secs(60);
/// A paused VM goes on after this time, also if the controller sends no cue.
const CUE_WAIT: Duration = Duration::from_secs(30);
const CHECK_MAX: Duration = Duration::from_secs(60);
/// A guest that has made QEMU write its memory this often will not let the copy catch up.
const PASSES_MAX: u64 = 2;
/// Such a guest is paused for the rest if that is at most this large, which takes a few seconds.
const PAUSED_BYTES_MAX: u64 = 2 << 30;

/// The cues of `MemoryTarget` in `memory.proto`, by their count.
#[derive(Clone, Copy)]
enum Cue {
    Begin = 1,
    Pause = 2,
    GoOn = 3,
}

/// Keeps a snapshot in step with those of other VMs.
pub struct Pace {
    /// Gets a message when the VM is ready, and when it has paused.
    pub steps: mpsc::Sender<()>,
    /// How many cues the controller has sent.
    pub cues: watch::Receiver<usize>,
}

impl Pace {
    fn has(&self, cue: Cue) -> bool {
        *self.cues.borrow() >= cue as usize
    }

    async fn wait_for(&mut self, cue: Cue) -> Result<()> {
        self.cues.wait_for(|count| *count >= cue as usize).await?;
        Ok(())
    }
}

pub struct MemoryCopy {
    /// Encrypted, and open at its start.
    pub memory: File,
    pub report: MemoryCopied,
    pub layer: DiskCopy,
}

/// Removes a snapshot's mirror and migration and resumes the VM, also if the snapshot is cancelled.
struct UndoOnDrop(Option<Saving>);

/// A VM that is being saved, and that no other transfer may use meanwhile.
struct Saving {
    live: Live,
    directory: Directory,
    _exclusive: OwnedRwLockWriteGuard<()>,
}

impl Saving {
    async fn undo(self) -> Result<()> {
        undo_saving(
            &self.directory,
            &self.live.run,
            &*self.live.control().await?,
        )
        .await?;
        self.live.resumed.notify_one();
        Ok(())
    }
}

impl UndoOnDrop {
    /// Returns when the VM runs again. A task does the work, so that it cannot be cancelled halfway.
    async fn undo(mut self) -> Result<()> {
        let saving = self.0.take().context("it was given back before")?;
        tokio::spawn(saving.undo()).await?
    }
}

impl Drop for UndoOnDrop {
    fn drop(&mut self) {
        let Some(saving) = self.0.take() else { return };
        tokio::spawn(async move {
            if let Err(error) = saving.undo().await {
                tracing::warn!(%error, "cannot undo the start of a snapshot");
            }
        });
    }
}

/// Removes what a snapshot has added to this run's QEMU, if anything, and resumes the VM.
async fn undo_saving(directory: &Directory, run: &Run, control: &Qmp) -> Result<()> {
    let machine = Machine::read(directory, run)?;
    let Some(mut machine) = machine.filter(|machine| machine.is_being_saved) else {
        return Ok(());
    };
    timeout(UNDO_MAX, send::undo(control)).await??;
    machine.is_being_saved = false;
    Ok(machine.write(directory)?)
}

/// Refuses a guest that could not be resumed. Returns why it cannot be copied, or an empty text.
async fn check_guest(agent: &Arc<GuestAgent>, spec: &GuestSpec) -> Result<String> {
    let script = identity::check(spec, command_line::card_slots(spec));
    let checked = timeout(CHECK_MAX, agent.run_script(&script)).await;
    let output = checked.context("its guest did not answer in time")??;
    let problem = identity::copy_problem(&output);
    Ok(problem
        .context("its guest reported success without running the check")?
        .to_owned())
}

/// Starts to mirror the VM's own disk into `layer`, and returns when the mirror has caught up.
async fn mirror_into<'a>(control: &'a Qmp, layer: &File, disk_bytes: u64) -> Result<Mirrors<'a>> {
    let name = mirror::name(0);
    let node = |set| {
        // The cache syncs the file later, and not during the pause.
        let file = json!({ "driver": "file", "filename": format!("/dev/fdset/{set}"), "cache": { "no-flush": true } });
        json!({ "driver": "qcow2", "node-name": name, "backing": "base", "discard": "unmap", "file": file })
    };
    with_fd_set(control, layer.as_fd(), "blockdev-add", node).await?;
    let size = json!({ "node-name": name, "size": disk_bytes });
    control.execute("block_resize", size, None).await?;
    let mut mirrors = Mirrors::new(control);
    mirrors.start(&[(copy::node_name(None), "top")]).await?;
    while let (false, _) = mirrors.poll().await? {
        control.await_event(POLL).await;
    }
    Ok(mirrors)
}

/// Starts the migration, and returns what the memory's file is to hold.
async fn begin_saving(
    control: &Qmp,
    description: &Description,
    memory_bytes: u64,
) -> Result<impl Read + Send + use<>> {
    // The process is not trusted to end the stream.
    let stream_bytes_max = (PASSES_MAX + 2) * memory_bytes + (256 << 20);
    let stream = save::channel(control).await?.take(stream_bytes_max);
    let contents = io::Cursor::new(description.encode()?).chain(stream);
    let downtime_ms = send::downtime_ms(&description.machine, &description.qemu);
    send::begin_migration(control, downtime_ms).await?;
    Ok(contents)
}

/// Follows a migration until it is complete. Returns the time at which the VM was paused.
async fn migrate(
    control: &Qmp,
    mut mirrors: Mirrors<'_>,
    memory_bytes: u64,
    pace: &Pace,
) -> Result<Instant> {
    let mut stopped_at = None;
    let mut cues = pace.cues.clone();
    loop {
        let state = control.ask("query-migrate").await?;
        match state["status"].as_str() {
            Some("pre-switchover") => break,
            Some("failed" | "cancelled") => bail!("QEMU did not save it: {}", state["error-desc"]),
            _ => drop(mirrors.poll().await?),
        }
        let bytes = |key: &str| state["ram"][key].as_u64().unwrap_or(0);
        let is_outpaced = bytes("transferred") > PASSES_MAX * memory_bytes;
        if stopped_at.is_none() && (is_outpaced || pace.has(Cue::Pause)) {
            ensure!(
                !is_outpaced || bytes("remaining") <= PAUSED_BYTES_MAX,
                "it changes its memory faster than its host can save it; try again when it is less busy"
            );
            stopped_at = Some(Instant::now());
            control.ask("stop").await?;
            pace.steps.send(()).await?;
        }
        tokio::select! {
            () = control.await_event(POLL) => {}
            changed = cues.changed() => changed?,
        }
    }
    if stopped_at.is_none() {
        pace.steps.send(()).await?;
    }
    nube_failpoint::reach("memory-paused");
    mirrors.finish().await?;
    control
        .execute(
            "migrate-continue",
            json!({ "state": "pre-switchover" }),
            None,
        )
        .await?;
    save::completed(control).await?;
    let now = Instant::now();
    let downtime_ms = control.ask("query-migrate").await?["downtime"].as_u64();
    let paused_by_qemu = now.checked_sub(Duration::from_millis(downtime_ms.unwrap_or(0)));
    Ok(stopped_at.or(paused_by_qemu).unwrap_or(now))
}

impl Qemu {
    pub(crate) async fn take_snapshot(
        &self,
        (record, locked): (&Record, Locked),
        request: &MemoryTarget,
        space: Allocate<'_>,
        mut pace: Pace,
    ) -> Result<MemoryCopy> {
        let spec = &record.spec;
        let key: [u8; 32] = request.key[..]
            .try_into()
            .context("the request has no key")?;
        let live = locked.live.clone().context("it does not run")?;
        let control = live.control().await?;
        let agent = self
            .guest_agent(spec.instance, locked, copy::agent_wait(&live))
            .await?;
        let exclusive = timeout(TURN_WAIT, Arc::clone(&live.transfers).write_owned()).await;
        let exclusive =
            exclusive.context("a backup, a copy or a move of it is under way; try again later")?;
        let mut description = self.describe_for_snapshot(record, &live).await?;
        let copy_problem = check_guest(&agent, spec).await?;
        ensure!(
            copy_problem.is_empty() || !request.for_copies,
            "it cannot be given a new identity, because {copy_problem}; a clone without --memory boots with one"
        );

        let directory = self.host.directory(spec.instance);
        let disk_bytes = overlay::size_bytes(&directory.overlay(spec.epoch))?;
        let layer = self
            .new_copy(record, None, (disk_bytes >> 20, true), space)
            .await?;
        let memory = space(0).map_err(anyhow::Error::msg)?;
        self.allow_reading(spec, &live)?;
        description.machine.is_being_saved = true;
        description.machine.write(&directory)?;
        let vm = UndoOnDrop(Some(Saving {
            live,
            directory,
            _exclusive: exclusive,
        }));
        let mirrors = mirror_into(&control, &layer, disk_bytes).await?;
        nube_failpoint::reach("memory-mirrored");
        pace.steps.send(()).await?;
        pace.wait_for(Cue::Begin).await?;

        let memory_bytes = spec.memory_mib << 20;
        let contents = begin_saving(&control, &description, memory_bytes).await?;
        let (memory, paused_at) = tokio::try_join!(
            self.store(contents, key, memory),
            migrate(&control, mirrors, memory_bytes, &pace)
        )?;
        let cued = timeout(CUE_WAIT, pace.wait_for(Cue::GoOn)).await;
        cued.context("the other servers of its lab did not pause in time")??;
        timeout(STALL_MAX, vm.undo()).await??;
        let report = MemoryCopied {
            pause_ms: u32::try_from(paused_at.elapsed().as_millis()).unwrap_or(u32::MAX),
            copy_problem,
            hypervisor_version: description.qemu,
        };
        nube_failpoint::reach("memory-copied");
        let layer = DiskCopy {
            file: settled::for_reading(layer).await?,
            format: DiskFormat::Qcow2,
            virtual_size_bytes: disk_bytes,
            disk_use: DiskUse::WrittenTo,
        };
        Ok(MemoryCopy {
            memory,
            report,
            layer,
        })
    }

    /// Checks that the VM can be saved, and changes nothing.
    async fn describe_for_snapshot(&self, record: &Record, live: &Live) -> Result<Description> {
        let spec = &record.spec;
        let machine = Machine::read(&self.host.directory(spec.instance), &live.run)?;
        let machine = machine.context("an older agent has started it; reboot it first")?;
        // The controller has checked what the VM should have. This is what its process has.
        let has_more = !self.host.volumes.disks_of(spec.instance)?.is_empty()
            || spec.tpm.is_some()
            || !spec.pci_devices.is_empty()
            || spec.media_images().next().is_some()
            || spec.omits_kernel();
        ensure!(
            !has_more,
            "it was started with a volume, a disc, a TPM or a device; reboot it first"
        );
        let control = live.control().await?;
        ensure!(
            control.ask("query-status").await?["status"] == "running",
            "it is paused"
        );
        self.host.volumes.check_space(1 << 20)?;
        Ok(Description {
            machine,
            cpu: Cpu::query(&control).await?,
            qemu: send::version(&control).await?,
            identity: Identity::of(spec),
        })
    }

    /// Encrypts `contents` into the file, and gives up before the host's disk is full.
    async fn store(
        &self,
        contents: impl Read + Send + 'static,
        key: [u8; 32],
        mut file: File,
    ) -> Result<File> {
        let host = Arc::clone(&self.host);
        let storing = host::blocking(move || {
            sealed::seal(&key, contents, &file, || host.volumes.check_space(1 << 20))?;
            file.rewind()?;
            Ok(file)
        });
        Ok(storing.await?)
    }

    /// Resumes a VM whose snapshot an earlier agent has left unfinished.
    pub(crate) async fn end_interrupted_snapshot(
        &self,
        instance: InstanceId,
        run: &Run,
        control: &Qmp,
    ) {
        if let Err(error) = undo_saving(&self.host.directory(instance), run, control).await {
            tracing::warn!(%instance, %error, "cannot undo the start of a snapshot");
        }
    }
}
