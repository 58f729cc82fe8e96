//! Resumes a VM from a boot snapshot. The start succeeds only when the guest confirms its identity.
//!
//! Until the last step the VM is in state `inmigrate`, and no vCPU has run. If the agent dies
//! before then, the next agent kills that VM.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nube_os::durable;
use nube_proto::machine;
use nube_types::PlacementEpoch;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::builder::{DEVICE_URI, device_channel, exclude_memory};
use super::{BootSnapshot, BootSnapshots, Key, ids, is_disk_untouched, key, reopen};
use crate::error::DriverError;
use crate::guest::GuestSpec;
use crate::runtime::qemu::overlay;
use crate::sandbox::Settings;
use crate::sandbox::console::buffer::Buffer;
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::{Directory, Record};

/// The time for QEMU to load the device state, about half a megabyte, on a busy host.
const DEVICES_DEADLINE: Duration = Duration::from_secs(20);
/// Twenty emulated guests that resume at once on two CPUs take ten seconds. The host may be busier
/// than that, and falling back to a boot would add more load.
const IDENTITY_DEADLINE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(3);
const POLLS_PER_QUERY: u32 = 50;
/// What a guest prints if it cannot apply its identity.
const GIVES_UP: &str = "error: no fresh entropy, or no seed";

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("resume from boot snapshot", error)
}

impl BootSnapshots {
    /// The snapshot that this guest can resume from. `None` if it has to boot.
    pub async fn find_for(
        self: &Arc<Self>,
        config: &Settings,
        record: &Record,
        directory: &Directory,
    ) -> Option<(Key, Arc<BootSnapshot>)> {
        let key = key(config, &record.spec)?;
        if !is_disk_untouched(record, &directory.overlay(record.spec.epoch)) {
            return None;
        }
        let snapshots = Arc::clone(self);
        let wanted_key = key.clone();
        let snapshot = tokio::task::spawn_blocking(move || snapshots.find(&wanted_key)).await;
        Some((key, snapshot.ok()??))
    }

    /// Prepares the fallback to a boot by resetting the guest's disk. Discards the snapshot if no
    /// guest has ever resumed from it.
    pub fn refuse(
        &self,
        key: &Key,
        snapshot: &BootSnapshot,
        record: &Record,
        disk: &Directory,
    ) -> Result<(), DriverError> {
        if !snapshot.has_served.load(Ordering::Relaxed) {
            self.discard(key, snapshot);
        }
        let path = disk.overlay(record.spec.epoch);
        std::fs::remove_file(&path).map_err(fault)?;
        let disk_mib = record.spec.disk_mib;
        let format = record.spec.image.disk_format;
        overlay::ensure(&path, disk_mib, &record.disk, format).map_err(fault)
    }
}

impl BootSnapshot {
    /// Replaces the guest's untouched disk with a copy of the snapshot's.
    pub async fn lay_disk(
        &self,
        directory: &Directory,
        epoch: PlacementEpoch,
    ) -> Result<(), DriverError> {
        let Some(disk) = &self.disk else {
            return Ok(());
        };
        let source = disk.try_clone().map_err(fault)?;
        let path = directory.overlay(epoch);
        let copy = move || {
            durable::write_with(&path, 0o600, |file| {
                let mut source = File::open(format!("/proc/self/fd/{}", source.as_raw_fd()))?;
                io::copy(&mut source, file).map(|_| ())
            })
        };
        let copied = tokio::task::spawn_blocking(copy).await;
        copied.map_err(fault)?.map_err(fault)
    }

    /// Patches the UUID in the waiting VM's memory and loads the device state. Returns when the
    /// guest has printed its instance id.
    pub async fn enter(
        &self,
        control: &Qmp,
        buffer: &Buffer,
        pid: u32,
        spec: &GuestSpec,
    ) -> Result<(), DriverError> {
        let uuid = machine::uuid(&spec.instance.to_string(), spec.metadata_only);
        let uuid = Uuid::parse_str(&uuid).map_err(fault)?;
        ids::replace(pid, &self.marks, uuid).map_err(fault)?;
        nube_failpoint::reach("moment-entering");

        // Load the device state, and wait until the VM runs.
        exclude_memory(control).await.map_err(fault)?;
        let mut state = Vec::new();
        let mut devices = File::from(reopen(&self.devices).map_err(fault)?);
        devices.read_to_end(&mut state).map_err(fault)?;
        let mut channel = device_channel(control).await.map_err(fault)?;
        let source = json!({ "uri": DEVICE_URI });
        // The command and the data go out at the same time, because QEMU may read before it
        // answers.
        let (started, sent) = tokio::join!(
            control.execute("migrate-incoming", source, None),
            timeout(DEVICES_DEADLINE, channel.write_all(&state)),
        );
        started.map_err(fault)?;
        match sent.map_err(fault)? {
            // The stream ends with a description that QEMU need not read.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            sent => sent.map_err(fault)?,
        }
        let deadline = Instant::now() + DEVICES_DEADLINE;
        loop {
            let status = control.ask("query-status").await.map_err(fault)?;
            match status["status"].as_str() {
                Some("running") => break,
                _ if Instant::now() > deadline => {
                    return Err(fault("the VM did not start running in time"));
                }
                _ => sleep(POLL).await,
            }
        }

        nube_failpoint::reach("moment-entered");
        // Wait for the guest to print its instance id on the console.
        let confirmation = format!("instance {}", spec.instance);
        let deadline = Instant::now() + IDENTITY_DEADLINE;
        while Instant::now() < deadline && !buffer.holds(GIVES_UP).map_err(fault)? {
            for _ in 0..POLLS_PER_QUERY {
                if buffer.holds(&confirmation).map_err(fault)? {
                    self.has_served.store(true, Ordering::Relaxed);
                    return Ok(());
                }
                sleep(POLL).await;
            }
            // Fails if the VM has exited.
            control.ask("query-status").await.map_err(fault)?;
        }
        // This run's console is in no log, because the guest boots next. `doctor --report` finds the
        // quote by its words.
        let console_tail = buffer.last_words().map_err(fault)?;
        Err(fault(format!(
            "the guest did not take its identity; its console ends with {console_tail:?}"
        )))
    }
}

/// Whether a VM is still waiting for its snapshot's device state. False if it does not respond.
pub async fn is_unfinished(control: &Qmp) -> bool {
    let status = control.ask("query-status").await;
    status.is_ok_and(|status| status["status"] == "inmigrate")
}
