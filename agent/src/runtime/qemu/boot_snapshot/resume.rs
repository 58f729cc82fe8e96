//! A guest continues from a kept moment, and must say who it is before it counts as
//! started.
//!
//! Until the last step its machine is `inmigrate`: no processor has run. An agent that
//! dies before leaves such a machine behind, and the next one ends it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nube_proto::machine;
use nube_types::PlacementEpoch;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::builder::{DEVICE_URI, device_channel, leave_memory};
use super::{BootSnapshot, BootSnapshots, Key, ids, is_disk_untouched, key, reopen};
use crate::error::DriverError;
use crate::guest::GuestSpec;
use crate::host::durable;
use crate::runtime::qemu::overlay;
use crate::sandbox::Settings;
use crate::sandbox::console::buffer::Buffer;
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::{Directory, Record};

/// Reading half a megabyte, on a busy host.
const DEVICES_DEADLINE: Duration = Duration::from_secs(20);
/// Twenty emulated guests that continue at once on two processors take ten seconds. The host
/// may have other work, and a guest that boots instead would make more of it.
const IDENTITY_DEADLINE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(3);
const POLLS_PER_QUERY: u32 = 50;
/// What a guest prints when it will never say who it is.
const GIVES_UP: &str = "error: no fresh entropy, or no seed";

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("continue from a kept moment", error)
}

impl BootSnapshots {
    /// What this guest can continue from. None unless everything fits: then it boots.
    pub async fn of(
        self: &Arc<Self>,
        config: &Settings,
        record: &Record,
        directory: &Directory,
    ) -> Option<(Key, Arc<BootSnapshot>)> {
        let key = key(config, &record.spec)?;
        if !is_disk_untouched(record, &directory.overlay(record.spec.epoch)) {
            return None;
        }
        let (snapshots, of) = (Arc::clone(self), key.clone());
        let found = tokio::task::spawn_blocking(move || snapshots.find(&of)).await;
        Some((key, found.ok()??))
    }

    /// The guest boots after all, from a disk as the image has it. If nobody ever continued from
    /// there, the moment is discarded.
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
        let (disk_mib, format) = (record.spec.disk_mib, record.spec.image.disk_format);
        overlay::ensure(&path, disk_mib, &record.disk, format).map_err(fault)
    }
}

impl BootSnapshot {
    /// Puts a copy of the moment's disk in the place of the guest's, which is still as
    /// the image's.
    pub async fn lay_disk(
        &self,
        directory: &Directory,
        epoch: PlacementEpoch,
    ) -> Result<(), DriverError> {
        let Some(disk) = &self.disk else {
            return Ok(());
        };
        let (source, path) = (disk.try_clone().map_err(fault)?, directory.overlay(epoch));
        let copy = move || {
            durable::write_with(&path, 0o600, |file| {
                let mut source = File::open(format!("/proc/self/fd/{}", source.as_raw_fd()))?;
                io::copy(&mut source, file).map(|_| ())
            })
        };
        let copied = tokio::task::spawn_blocking(copy).await;
        copied.map_err(fault)?.map_err(fault)
    }

    /// Gives a machine that waits for it the moment's devices, and the memory the guest's
    /// own ids. Returns when the guest has said who it is.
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

        leave_memory(control).await.map_err(fault)?;
        let mut state = Vec::new();
        let mut devices = File::from(reopen(&self.devices).map_err(fault)?);
        devices.read_to_end(&mut state).map_err(fault)?;
        let mut channel = device_channel(control).await.map_err(fault)?;
        let source = json!({ "uri": DEVICE_URI });
        // At the same time: QEMU may read before it answers.
        let (told, sent) = tokio::join!(
            control.tell("migrate-incoming", source, None),
            timeout(DEVICES_DEADLINE, channel.write_all(&state)),
        );
        told.map_err(fault)?;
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
                    return Err(fault("the machine does not begin to run"));
                }
                _ => sleep(POLL).await,
            }
        }

        nube_failpoint::reach("moment-entered");
        let says = format!("instance {}", spec.instance);
        let deadline = Instant::now() + IDENTITY_DEADLINE;
        while Instant::now() < deadline && !buffer.holds(GIVES_UP).map_err(fault)? {
            for _ in 0..POLLS_PER_QUERY {
                if buffer.holds(&says).map_err(fault)? {
                    self.has_served.store(true, Ordering::Relaxed);
                    return Ok(());
                }
                sleep(POLL).await;
            }
            // A machine that has ended says nothing more.
            control.ask("query-status").await.map_err(fault)?;
        }
        // This run's console is in no log, because the guest boots next.
        let words = buffer.last_words().map_err(fault)?;
        Err(fault(format!(
            "the guest did not take its identity; its console ends with {words:?}"
        )))
    }
}

/// Whether a machine still waits for the moment that it was to continue from. One that
/// does not answer is gone.
pub async fn is_unfinished(control: &Qmp) -> bool {
    let status = control.ask("query-status").await;
    status.is_ok_and(|status| status["status"] == "inmigrate")
}
