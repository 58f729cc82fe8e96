//! Saves a VM's memory to its host's disk, and loads it into a new QEMU.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use nube_proto::v1::VolumeContent;
use nube_types::{InstanceId, VolumeId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::send::{BYTES_PER_S_MAX, UNDO_MAX, undo};
use super::{MEMORY, Machine, POLL, await_loaded, sealed, set_capabilities, socket_for};
use crate::host::accelerator::Accelerator;
use crate::host::{self, fingerprint, tap, unless_absent};
use crate::runtime::Runtime;
use crate::runtime::qemu::boot_snapshot::StartMode;
use crate::runtime::qemu::cpu::{Cpu, Prober};
use crate::runtime::qemu::guest_agent::freeze;
use crate::runtime::qemu::{Qemu, cd, clock, guest_agent, tpm, volume};
use crate::sandbox::process::{Lock, Spawned};
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::watch::{Context, Live};
use crate::volume::{Disk, User, VolumeSpec, read_json};

/// A save or a load fails after this long without progress.
pub(super) const STALL_MAX: Duration = Duration::from_secs(60);
/// How far decryption may run ahead of QEMU, so that neither waits for each chunk.
const AHEAD_BYTES: usize = 2 << 20;
/// The pause that QEMU aims for, which is its default. The VM is already paused when it is saved.
const DOWNTIME_MS: u64 = 300;

/// A volume as the VM had it. A wake needs no controller, and no later change may apply before it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Volume {
    id: VolumeId,
    writer: u64,
    size_mib: u64,
    is_ceph: bool,
    user: Option<User>,
    /// The operations and the MiB per second.
    limits: (u32, u32),
}

impl From<&VolumeSpec> for Volume {
    fn from(spec: &VolumeSpec) -> Self {
        Self {
            id: spec.id,
            writer: spec.writer,
            size_mib: spec.size_mib,
            is_ceph: spec.is_ceph,
            user: spec.user.clone(),
            limits: (spec.iops, spec.mib_per_s),
        }
    }
}

/// What it takes to start the same machine again.
#[derive(Debug, Serialize, Deserialize)]
pub struct Saved {
    machine: Machine,
    /// What an agent before 0.5.0 saves and checks in place of `cpu`.
    processor: String,
    #[serde(default)]
    cpu: Option<Cpu>,
    boot_id: String,
    volumes: Vec<Volume>,
    unplugged: Vec<VolumeId>,
    pub has_guest_agent: bool,
    pub bytes: u64,
}

/// Returns the path of the saved memory. The file exists from before the VM is paused until after
/// it has its traffic again.
pub fn memory_file(directory: &Directory) -> PathBuf {
    directory.path().join("memory")
}

/// Removes the saved memory and its description. The memory's file goes last.
pub fn remove(directory: &Directory) -> io::Result<()> {
    let path = memory_file(directory);
    unless_absent(std::fs::remove_file(path.with_extension("json")))?;
    unless_absent(std::fs::remove_file(path))
}

impl Saved {
    pub fn read(directory: &Directory) -> Result<Self> {
        read_json(&memory_file(directory).with_extension("json"))?.context("its file is missing")
    }

    pub fn write(&self, directory: &Directory) -> io::Result<()> {
        let path = memory_file(directory).with_extension("json");
        nube_os::durable::replace(&path, &serde_json::to_vec(self)?, 0o600)
    }

    /// Adopts the writer numbers that the volumes got with their move to this host.
    pub fn follow_move(&mut self, moved: &[Arc<VolumeSpec>]) {
        for volume in &mut self.volumes {
            if let Some(spec) = moved.iter().find(|spec| spec.id == volume.id) {
                volume.writer = spec.writer;
            }
        }
    }

    /// Returns whether the VM was saved with the volume exactly as this spec has it.
    pub fn has(&self, volume: &VolumeSpec) -> bool {
        self.volumes.contains(&volume.into())
    }

    pub fn volumes(&self) -> impl Iterator<Item = Arc<VolumeSpec>> {
        self.volumes.iter().map(|volume| {
            let (iops, mib_per_s) = volume.limits;
            Arc::new(VolumeSpec {
                id: volume.id,
                generation: 0,
                writer: volume.writer,
                size_mib: volume.size_mib,
                is_ceph: volume.is_ceph,
                content: VolumeContent::Block,
                is_filled: true,
                source: None,
                user: volume.user.clone(),
                iops,
                mib_per_s,
                destroy: false,
                refill: None,
                displaced: None,
            })
        })
    }
}

/// Gives QEMU a socket for the memory, and returns the blocking other end.
pub(super) async fn channel(control: &Qmp) -> Result<UnixStream> {
    let socket = socket_for(control, MEMORY).await?.into_std()?;
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(STALL_MAX))?;
    socket.set_write_timeout(Some(STALL_MAX))?;
    Ok(socket)
}

/// Does the same as [`cancel`], but the VM's traffic stays blocked.
pub async fn resume(live: &Live) -> Result<()> {
    anyhow::Ok(timeout(UNDO_MAX, undo(&*live.control().await?)).await??)
}

/// Lets a VM go on whose sleep or wake was not finished.
pub async fn cancel(live: &Live) -> Result<()> {
    let resumed = resume(live).await;
    tap::set_blocked(&live.taps()?, false)?;
    live.resumed.notify_one();
    resumed
}

/// A migration stream that a thread writes into a socket. It can begin before QEMU does, and
/// dropping it ends the thread.
struct Feed {
    qemu_end: UnixStream,
    writing: JoinHandle<io::Result<()>>,
}

impl Feed {
    fn begin(stream: impl io::BufRead + Send + 'static) -> io::Result<Self> {
        let (socket, qemu_end) = UnixStream::pair()?;
        socket.set_write_timeout(Some(STALL_MAX))?;
        rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, AHEAD_BYTES)?;
        let writing = tokio::task::spawn_blocking(move || match sealed::copy(stream, socket) {
            // QEMU need not read the end, and reports its own failure.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
                ) =>
            {
                Ok(())
            }
            other => other,
        });
        Ok(Self { qemu_end, writing })
    }

    /// Returns when QEMU has loaded the stream.
    async fn load(self, spawned: &Spawned) -> Result<()> {
        let Self { qemu_end, writing } = self;
        let (control, _) = &spawned.connection;
        set_capabilities(control, &[("events", true)]).await?;
        control
            .execute("getfd", json!({ "fdname": MEMORY }), Some(qemu_end.as_fd()))
            .await?;
        // With this copy open, the thread would not notice that QEMU has exited.
        drop(qemu_end);
        let (written, started) = tokio::join!(
            writing,
            control.execute(
                "migrate-incoming",
                json!({ "uri": format!("fd:{MEMORY}") }),
                None
            )
        );
        written??;
        let loaded = timeout(STALL_MAX, await_loaded(control)).await?;
        started
            .and(loaded)
            .context("QEMU did not accept it, and may have been upgraded")
    }
}

/// Loads a migration stream and leaves the VM paused. After an error, the process must be killed.
pub(super) async fn feed(
    spawned: &Spawned,
    stream: impl io::BufRead + Send + 'static,
) -> Result<()> {
    Feed::begin(stream)?.load(spawned).await
}

impl Qemu {
    /// Checks that the VM can be saved, and changes nothing.
    pub(crate) async fn describe(&self, record: &Record, live: &Live) -> Result<Saved> {
        let host = &self.host;
        let id = record.spec.instance;
        let machine = Machine::read(&host.directory(id), &live.run)?
            .context("an older agent has started it; reboot it first")?;
        ensure!(record.spec.rescue().is_none(), "it is in rescue");
        ensure!(
            !tpm::has_failed(host, record)?,
            "its TPM has failed; reboot it first"
        );
        let control = live.control().await?;
        ensure!(
            control.ask("query-status").await?["status"] == "running",
            "it is paused"
        );
        let disks = host.volumes.disks_of(id)?;
        // Each volume that the VM holds must be among the disks that are saved with it.
        for volume in host.volumes.with_extension("user")? {
            let is_held = host
                .volumes
                .holder(volume)?
                .is_some_and(|holder| holder.instance == id);
            ensure!(
                !is_held || disks.iter().any(|disk| disk.spec.id == volume),
                "{volume} is detaching, or not confirmed by the controllers"
            );
        }
        host.volumes.check_space(1 << 20)?;
        Ok(Saved {
            machine,
            processor: fingerprint::processor_digest(),
            cpu: Some(Cpu::query(&control).await?),
            boot_id: host.boot_id.clone(),
            volumes: disks.iter().map(|disk| Volume::from(&*disk.spec)).collect(),
            unplugged: volume::unplugged(&control, &disks).await?,
            has_guest_agent: guest_agent::await_presence(&control, Duration::ZERO)
                .await
                .is_ok(),
            bytes: 0,
        })
    }

    /// Blocks the VM's traffic, pauses it, and returns when its memory and disks are durable. If
    /// this fails or is dropped, call [`cancel`].
    pub(crate) async fn save(
        &self,
        record: &Record,
        live: &Live,
        mut saved: Saved,
        key: [u8; 32],
    ) -> Result<Saved> {
        let directory = self.host.directory(record.spec.instance);
        let path = memory_file(&directory);
        // A cancelled attempt may still be writing to its own file.
        remove(&directory)?;
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        self.allow_reading(&record.spec, live)?;
        let control = live.control().await?;
        set_capabilities(
            &control,
            &[
                ("events", true),
                ("auto-converge", false),
                ("pause-before-switchover", false),
                ("x-ignore-shared", false),
            ],
        )
        .await?;
        control
            .execute(
                "migrate-set-parameters",
                json!({ "max-bandwidth": BYTES_PER_S_MAX, "downtime-limit": DOWNTIME_MS }),
                None,
            )
            .await?;
        tap::set_blocked(&live.taps()?, true)?;
        control.ask("stop").await?;
        nube_failpoint::reach("sleep-paused");
        let socket = channel(&control).await?;
        let host = Arc::clone(&self.host);
        // The process is not trusted to end the stream, so it is cut off well above the memory's
        // size.
        let stream_mib_max = 2 * record.spec.memory_mib + 256;
        let socket = io::Read::take(socket, stream_mib_max << 20);
        control
            .execute("migrate", json!({ "uri": format!("fd:{MEMORY}") }), None)
            .await?;
        saved.bytes = host::blocking(move || {
            sealed::seal(&key, socket, &file, || host.volumes.check_space(1 << 20))?;
            file.sync_all()?;
            Ok(file.metadata()?.len())
        })
        .await?;
        timeout(STALL_MAX, completed(&control)).await??;
        saved.write(&directory)?;
        Ok(saved)
    }

    /// Reads the description, and refuses memory that this host can no longer run.
    pub(crate) fn saved(&self, id: InstanceId) -> Result<Saved> {
        let saved = Saved::read(&self.host.directory(id))?;
        // `machine.json` describes the last run. It need not survive a crash of the host.
        let last = read_json::<Machine>(&self.host.directory(id).path().join("machine.json"))
            .unwrap_or_default();
        // An agent from before sleep existed would boot the VM and leave the saved memory behind.
        let is_current = |last: Machine| last.knows_sleep || last.run_id == saved.machine.run_id;
        ensure!(
            last.is_none_or(is_current),
            "an older agent has booted it meanwhile"
        );
        let has_kvm = self.host.config.accelerator() == Accelerator::Kvm;
        ensure!(
            saved.machine.has_kvm == has_kvm,
            "its host has changed between KVM and emulation"
        );
        Ok(saved)
    }

    /// Checks that this host can load memory that another has saved with this version of QEMU.
    pub(crate) async fn check_saved(&self, saved: &Saved, source_qemu: &str) -> Result<()> {
        let config = &self.host.config;
        ensure!(
            saved.machine.has_kvm == (config.accelerator() == Accelerator::Kvm),
            "KVM works on only one of the two hosts"
        );
        ensure!(
            !nube_proto::host::is_older_qemu(&config.qemu_version, source_qemu),
            "the target's QEMU is older"
        );
        self.cpu_option(saved).await.map(drop)
    }

    /// Returns the `-cpu` option that gives the VM the CPU that it was saved with. A reboot may
    /// have changed the processor, and a new kernel or microcode changes its features.
    async fn cpu_option(&self, saved: &Saved) -> Result<Option<String>> {
        let config = &self.host.config;
        let has_rebooted = saved.boot_id != self.host.boot_id;
        match &saved.cpu {
            Some(cpu) if has_rebooted => {
                let prober = Prober {
                    qemu: &config.qemu,
                    accelerator: config.accelerator(),
                };
                let option = prober.option_for(cpu).await;
                option.map_err(|why| anyhow!("its host's processor has changed: {why}"))
            }
            None if has_rebooted
                && saved.machine.has_kvm
                && saved.processor != fingerprint::processor_digest() =>
            {
                bail!("its host's processor has changed")
            }
            _ => Ok(saved.machine.cpu.clone()),
        }
    }

    /// Starts a QEMU, loads the saved memory and leaves the VM paused. After an error, the
    /// instance's processes must be killed.
    pub(crate) async fn load_saved(
        &self,
        (record, disks): (&Record, &[Disk]),
        (saved, key): (&Saved, [u8; 32]),
        taps: &[OwnedFd],
        context: &Context,
        lock: Lock,
    ) -> Result<Spawned> {
        let cpu = self.cpu_option(saved).await?;
        let mode = StartMode::Incoming {
            was_resumed: saved.machine.was_resumed,
            unplugged: &saved.unplugged,
            cpu: cpu.as_deref(),
            memory: None,
        };
        let taps = taps.iter().map(tap::pass_on).collect::<io::Result<_>>()?;
        let instance = record.spec.instance;
        let file = File::open(memory_file(&self.host.directory(instance)))?;
        // The first chunks are read and decrypted while QEMU starts.
        let memory = Feed::begin(sealed::Reader::new(&key, file)?)?;
        let spawned = self
            .spawn_on(taps, (record, disks), mode, context, lock)
            .await?;
        tracing::debug!(%instance, "wake: QEMU started");
        memory.load(&spawned).await?;
        Ok(spawned)
    }

    /// Lets a loaded VM run. Its traffic is still blocked.
    pub(crate) async fn run_loaded(
        &self,
        (record, disks): (&Record, &[Disk]),
        live: &Live,
    ) -> Result<()> {
        tpm::bind(&self.host, record, live);
        self.attach_guest_agent(record.spec.instance, live)
            .connect_early()
            .await;
        let control = live.control().await?;
        if let Err(error) = control.ask("cont").await {
            // The VM is then reported as crashed, instead of staying paused and billed.
            live.power_cut().await?;
            bail!(error);
        }
        for disk in disks {
            self.attach_volume(record, live, disk).await?;
        }
        if let Some(drive) = record.spec.boot_drive() {
            cd::end_boot(&control, drive).await?;
        }
        Ok(())
    }

    fn agent_of(&self, id: InstanceId) -> Result<Arc<guest_agent::GuestAgent>> {
        host::lock(&self.guest_agents)
            .get(&id)
            .and_then(Weak::upgrade)
            .context("it has exited")
    }

    /// Has the guest write its caches back, in case its memory is never loaded again.
    pub(crate) async fn flush(&self, id: InstanceId) -> Result<()> {
        let mark = freeze::mark_of(self.host.directory(id).path());
        match freeze::Frozen::begin(self.agent_of(id)?, mark.clone()).await {
            Ok(frozen) => _ = frozen.end().await?,
            Err(error) => {
                tracing::debug!(instance = %id, %error, "it sleeps with its caches");
                timeout(STALL_MAX, freeze::thaw_if_marked(self.agent_of(id)?, mark))
                    .await
                    .context("its guest agent does not answer")?;
            }
        }
        Ok(())
    }

    pub(crate) async fn set_clock(&self, id: InstanceId, live: &Live) -> Result<()> {
        clock::try_set(&live.channel(), &*self.agent_of(id)?).await
    }
}

pub(super) async fn completed(control: &Qmp) -> Result<()> {
    loop {
        let state = control.ask("query-migrate").await?;
        match state["status"].as_str() {
            Some("completed") => return Ok(()),
            Some("failed" | "cancelled") => bail!("QEMU did not save it: {}", state["error-desc"]),
            _ => control.await_event(POLL).await,
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_feed_runs_ahead_of_qemu_and_ends_without_it() -> Result<()> {
        let memory = vec![7_u8; AHEAD_BYTES / 2];
        let short = Feed::begin(io::Cursor::new(memory.clone()))?;
        short.writing.await??;
        let mut received = Vec::new();
        io::copy(&mut &short.qemu_end, &mut received)?;
        assert!(received == memory);

        let endless = Feed::begin(io::BufReader::new(io::repeat(7)))?;
        drop(endless.qemu_end);
        endless.writing.await??;
        Ok(())
    }
}
