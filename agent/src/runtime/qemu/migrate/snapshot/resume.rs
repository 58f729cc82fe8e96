//! Continues a VM from the memory of a snapshot. It gets no traffic, and its start does not succeed,
//! before its guest has confirmed its identity.
//!
//! A marker file exists from before the guest runs until then. After a crash, the next agent kills a
//! VM that has one, and the next start begins with a new disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nube_os::durable;
use nube_types::InstanceId;
use serde_json::json;
use tokio::time::timeout;

use super::{Description, MemoryFile, Shared};
use crate::error::{DriverError, fault};
use crate::guest::{GuestSpec, SavedMemory, identity};
use crate::host::unless_absent;
use crate::runtime::qemu::boot_snapshot::StartMode;
use crate::runtime::qemu::migrate::save;
use crate::runtime::qemu::start::Resuming;
use crate::runtime::qemu::{Qemu, command_line, overlay};
use crate::sandbox::process::{Lock, Spawned};
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::Record;
use crate::sandbox::watch::{Context, Live};

/// An idle guest needs a second or two, but a host may resume many emulated ones at once.
const IDENTITY_MAX: Duration = Duration::from_secs(90);

/// Makes QEMU drop or pass the frames of all taps. Loading the memory gives each card its link back
/// but not its tap, so the guest does not notice a cut before the load.
async fn set_taps(control: &Qmp, spec: &GuestSpec, is_up: bool) -> Result<(), qmp::Error> {
    for number in 0..=spec.wiring.interfaces.len() {
        let link = json!({ "name": format!("port{number}"), "up": is_up });
        control.execute("set_link", link, None).await?;
    }
    Ok(())
}

/// Kills the process of a start that has failed or was cancelled, and reports no exit.
struct Unconfirmed(Option<Live>);

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        let Some(live) = self.0.take() else { return };
        live.retire();
        if let Err(error) = live.kill() {
            tracing::warn!(%error, "cannot end a VM that has not confirmed its identity");
        }
    }
}

impl Qemu {
    /// Returns the marker file's path. It is named like the disk, and so is removed with the disk.
    fn unconfirmed_mark(&self, spec: &GuestSpec) -> PathBuf {
        let disk = self.host.directory(spec.instance).overlay(spec.epoch);
        disk.with_extension("unconfirmed")
    }

    pub(crate) fn is_unconfirmed(&self, instance: InstanceId) -> Result<bool, DriverError> {
        let record = self
            .host
            .directory(instance)
            .read()
            .map_err(fault("read record"))?;
        Ok(record.is_some_and(|record| self.unconfirmed_mark(&record.spec).exists()))
    }

    /// Discards what a guest has written without confirming its identity.
    pub(crate) fn discard_unconfirmed(&self, record: &Record) -> Result<(), DriverError> {
        const STEP: &str = "reset disk";
        let spec = &record.spec;
        if !self.unconfirmed_mark(spec).exists() {
            return Ok(());
        }
        let disk = self.host.directory(spec.instance).overlay(spec.epoch);
        unless_absent(std::fs::remove_file(&disk)).map_err(fault(STEP))?;
        overlay::ensure(&disk, spec.disk_mib, &record.disk, spec.image.disk_format)
            .map_err(|error| DriverError::host(STEP, error))?;
        self.remove_mark(spec).map_err(fault(STEP))
    }

    fn remove_mark(&self, spec: &GuestSpec) -> io::Result<()> {
        std::fs::remove_file(self.unconfirmed_mark(spec))?;
        durable::sync_directory(self.host.directory(spec.instance).path())
    }

    /// Returns the memory that the record names, unless a guest has written to the disk since.
    pub(crate) fn memory_to_resume<'a>(
        &self,
        record: &'a Record,
    ) -> Result<Option<&'a SavedMemory>, DriverError> {
        let spec = &record.spec;
        let Some(memory) = spec.saved_memory.as_deref() else {
            return Ok(None);
        };
        let disk = self.host.directory(spec.instance).overlay(spec.epoch);
        let is_untouched =
            overlay::is_untouched(&disk, spec.disk_mib).map_err(fault("open disk"))?;
        Ok(is_untouched.then_some(memory))
    }

    pub(crate) async fn resume_snapshot(
        &self,
        record: &Record,
        memory: &SavedMemory,
        context: Context,
        lock: Lock,
    ) -> Result<Live, DriverError> {
        let file = MemoryFile {
            path: record.cached(&memory.file),
            key: memory.key,
        };
        let resumed = self.resume_file(record, &file, &context, lock).await;
        resumed.map_err(|error| {
            let name = &record.spec.hostname;
            let cause = format!("{error:#}; `cloudctl rebuild {name}` boots the snapshot's disk");
            DriverError::host("resume memory", cause)
        })
    }

    async fn resume_file(
        &self,
        record: &Record,
        file: &MemoryFile,
        context: &Context,
        lock: Lock,
    ) -> Result<Live> {
        let spec = &record.spec;
        let description = file.read(|description, _| Ok(description)).await?;
        // The snapshot's own VM has nobody to share pages with.
        let is_copy = description.identity.is_of_another(spec);
        let shared_bytes = if is_copy { spec.memory_mib << 20 } else { 0 };
        let shared =
            self.memories
                .entry(&file.path, shared_bytes, self.snapshots.resident_bytes_max);
        let resuming = Resuming::begin(context)?;
        let spawned = self
            .load(record, (file, &description, &shared), context, lock)
            .await?;

        let live = spawned.watch(context.clone());
        let mut unconfirmed = Unconfirmed(Some(live.clone()));
        let confirmed = tokio::select! {
            confirmed = timeout(IDENTITY_MAX, self.give_identity(spec, &description, &live)) => confirmed,
            never = resuming.watch_duration() => match never {},
        };
        confirmed.context("its guest did not confirm its identity in time")??;
        nube_failpoint::reach("memory-confirmed");
        set_taps(&*live.control().await?, spec, true).await?;
        self.remove_mark(spec)?;
        unconfirmed.0 = None;
        // The script has set the clock only to the second.
        live.resumed.notify_one();
        live.spawn(async move {
            let _in_use = shared;
            std::future::pending().await
        });
        Ok(live)
    }

    /// Starts a QEMU, and returns when it has the whole VM, paused and without traffic.
    async fn load(
        &self,
        record: &Record,
        (file, description, shared): (&MemoryFile, &Description, &Shared),
        context: &Context,
        lock: Lock,
    ) -> Result<Spawned> {
        let spec = &record.spec;
        ensure!(
            description.machine.version == spec.hardware.version,
            "the memory was saved with hardware version {}",
            description.machine.version
        );
        let (cpu, split) = tokio::try_join!(
            shared
                .cpu_option
                .get_or_try_init(|| self.check_description(description)),
            shared.split(file)
        )?;
        if split.is_some() {
            self.allow_mapping(spec)?;
        }
        let mode = StartMode::Incoming {
            was_resumed: description.machine.was_resumed,
            unplugged: &[],
            cpu: cpu.as_deref(),
            memory: split.map(|split| &split.pages),
        };
        durable::replace(&self.unconfirmed_mark(spec), b"", 0o600)?;
        let spawned = self.spawn(record, &[], mode, context, lock).await?;
        let loading = async {
            set_taps(&spawned.connection.0, spec, false).await?;
            match split {
                Some(split) => {
                    save::feed(&spawned, io::Cursor::new(Arc::clone(&split.devices))).await
                }
                None => save::feed(&spawned, file.read(|_, stream| Ok(stream)).await?).await,
            }
        };
        if let Err(error) = loading.await {
            spawned.process.kill().await?;
            return Err(file.evict_if_damaged(error));
        }
        nube_failpoint::reach("memory-loaded");
        Ok(spawned)
    }

    async fn give_identity(
        &self,
        spec: &GuestSpec,
        description: &Description,
        live: &Live,
    ) -> Result<()> {
        let agent = self.attach_guest_agent(spec.instance, live);
        agent.connect_early().await;
        live.control().await?.ask("cont").await?;
        nube_failpoint::reach("memory-running");
        let script = identity::script(&description.identity, spec, command_line::card_slots(spec));
        let output = agent
            .run_script(&script)
            .await
            .context("its guest did not take its identity")?;
        ensure!(
            identity::is_confirmed(&output, spec),
            "its guest reported success without taking its identity"
        );
        Ok(())
    }
}
