//! Waits while an instance sleeps, and wakes it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::{HeldFrames, RESTART, SleepTask, is_vm};
use crate::driver::local::{Slot, lineages};
use crate::host::{self, tap};
use crate::runtime::qemu::save::{self, Saved};
use crate::sandbox::record::Record;
use crate::sandbox::watch::{GuestEnded, GuestExit, Live};
use crate::sleep::{Cause, Status, WAKE_MAX};
use crate::volume::Disk;

const RETRY: Duration = Duration::from_secs(1);
/// Up to this many failed loads are taken for a passing fault of the host. Then the VM boots.
const RETRIES_MAX: u32 = 5;
/// The guest controls its agent, and must not keep its own traffic waiting for ever.
const CLOCK_MAX: Duration = Duration::from_secs(5);
const KEYS_MAX: Duration = Duration::from_secs(30);

/// Returns whether a load has failed because of the file, so that no retry can help.
fn is_damaged(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::InvalidData)
}

impl SleepTask<'_> {
    /// Starts to hold the frames of a VM that an earlier agent has put to sleep.
    async fn hold_port_frames(&self) -> Result<HeldFrames> {
        let mut slot = self.driver.slot(self.id).await;
        let record = self.driver.record(self.id)?;
        if self.is_asleep() && slot.taps.is_empty() {
            self.excuse_from_checks(true);
            slot.taps = self.driver.qemu.open_tap(&record.spec).await?;
            tap::set_blocked(&slot.taps, true)?;
        }
        Ok(self.hold_frames(&record.spec).await?)
    }

    /// Waits until something changes. Returns the traffic that wakes the instance, if it has room.
    async fn rest(&self, frames: &mut HeldFrames) -> Option<Cause> {
        let mut status = self.status.subscribe();
        let (orders, pending_cause) = {
            let current = status.borrow();
            (current.journal.orders.clone(), current.should_wake())
        };
        self.settle().await;
        self.status.send_if_modified(|status| {
            let is_new = status.rest_id.is_none();
            status.rest_id.get_or_insert_with(rand::random);
            is_new
        });
        let has_changed = |status: &Status| {
            let can_wake = pending_cause.is_some() && !status.journal.lacks_room();
            status.journal.orders != orders
                || !status.is_suspended
                || status.should_wake() != pending_cause
                || can_wake
        };
        let traffic = tokio::select! {
            traffic = frames.until_traffic(&self.status), if pending_cause.as_ref().is_none_or(Cause::is_work) => traffic,
            _ = status.wait_for(has_changed) => return None,
        };
        if !self.status.borrow().journal.lacks_room() {
            return Some(traffic);
        }
        self.status.send_modify(|status| status.wake_later(traffic));
        None
    }

    /// Waits for a cause to wake, and retries the wake until it succeeds or is no longer wanted.
    pub(super) async fn until_awake(&self, held: &mut Option<HeldFrames>) {
        let status = self.status.subscribe();
        while self.is_asleep() {
            let Some(frames) = held else {
                match self.hold_port_frames().await {
                    Ok(frames) => *held = Some(frames),
                    Err(error) => self.fail(&error).await,
                }
                continue;
            };
            let mut cause = {
                let current = status.borrow();
                current
                    .should_wake()
                    .filter(|_| !current.journal.lacks_room())
            };
            if cause.is_none() {
                cause = self.rest(frames).await;
            }
            let begun = Instant::now();
            let mut failed_loads = 0;
            while let Some(reason) = &cause
                && let Err(error) = self.wake(reason, frames, &mut failed_loads).await
            {
                self.fail(&error).await;
                let current = status.borrow();
                let should_give_up = !current.journal.orders.runs
                    || current.journal.request() == Some(true)
                    || begun.elapsed() > WAKE_MAX;
                cause.take_if(|_| should_give_up);
            }
        }
    }

    /// Reports a failed attempt to wake, and pauses before the next one.
    async fn fail(&self, error: &anyhow::Error) {
        self.status
            .send_modify(|status| status.fail_to_wake(format!("it is waiting to wake: {error:#}")));
        self.driver.sleepers.journal_changed.notify_one();
        sleep(RETRY).await;
    }

    /// Returns the volumes that the VM had when it was saved, and reopens those that need it.
    async fn open_disks(&self, saved: Option<&Saved>) -> Result<Vec<Disk>> {
        let driver = self.driver;
        let volumes = &driver.host.volumes;
        let disks = Vec::from_iter(
            saved
                .into_iter()
                .flat_map(Saved::volumes)
                .filter_map(|volume| volumes.disk(&volume)),
        );
        // Ceph's daemons end with the host.
        for disk in disks.iter().filter(|disk| driver.needs_sync(&disk.spec)) {
            let _turn = volumes.lock(disk.spec.id).await;
            driver.open_volume(&disk.spec, &disk.user).await?;
        }
        Ok(disks)
    }

    /// No frames are replayed, because the kernel has queued the container's traffic.
    async fn wake_container(&self, slot: &Slot, cause: &Cause) -> Result<()> {
        self.thaw()?;
        self.journal_awake(cause, String::new());
        self.end_suspension(cause.clone());
        self.try_store(slot).await;
        Ok(())
    }

    /// Wakes the instance, or boots it if its memory is lost. After an error it still sleeps.
    async fn wake(
        &self,
        cause: &Cause,
        held: &mut HeldFrames,
        failed_loads: &mut u32,
    ) -> Result<()> {
        tracing::debug!(instance = %self.id, "wake: begun");
        // This also cancels a copy of the sleeping disks, which holds the instance's lock.
        self.status.send_modify(|status| status.rest_id = None);
        let driver = self.driver;
        let saved = driver.qemu.saved(self.id);
        let disks = self.open_disks(saved.as_ref().ok()).await?;
        let mut slot = driver.slot(self.id).await;
        if !self.is_asleep() {
            return Ok(());
        }
        let record = driver.record(self.id)?;
        if !is_vm(&record.spec) {
            return self.wake_container(&slot, cause).await;
        }
        let key = self.status.borrow().journal.orders.key;
        let key = key.context("its host has restarted, and needs a key from the controllers")?;
        if slot.running().is_some() {
            driver.end_processes(&mut slot, self.id).await?;
        }
        // A VM that releases its room can move asleep, and a restored cluster may not know of the
        // move. The new mark tells these disks from the copies on the other host.
        if self.status.borrow().journal.orders.releases {
            let volumes = disks.iter().map(|disk| &disk.spec);
            lineages::extend(driver.local_files(Some(&record.spec), volumes)).await?;
        }
        driver.reserve(&record.spec)?;
        let lock = Arc::new(slot);
        let mut context = driver.context(&record.spec);
        context.continues.clone_from(&lock.continues);

        // Start a new QEMU, and load the saved memory into it.
        let loaded = async {
            let saved = saved?;
            driver
                .qemu
                .load_saved(
                    (&record, &disks),
                    (&saved, key),
                    &lock.taps,
                    &context,
                    lock.clone(),
                )
                .await
        }
        .await;
        let mut slot = Arc::into_inner(lock).expect("a runtime keeps no lock after its start");
        match loaded {
            Ok(spawned) => {
                let live = spawned.watch(context);
                self.resume_loaded_vm(slot, (&record, &disks), live, cause, held)
                    .await
            }
            Err(error) => {
                driver.end_processes(&mut slot, self.id).await?;
                host::lock(&driver.reserved_mib).remove(&self.id);
                *failed_loads += 1;
                // An error makes the caller retry. Only a hopeless load leads on to a boot.
                ensure!(is_damaged(&error) || *failed_loads > RETRIES_MAX, error);
                let is_desired = |disk: &Disk| driver.host.volumes.desired(disk.spec.id).is_some();
                ensure!(
                    disks.iter().all(is_desired),
                    "it must boot, and needs the controllers for its volumes"
                );
                self.boot(slot, &record, cause, &error).await?;
            }
        }
        Ok(())
    }

    fn warn(&self, result: Result<()>) {
        if let Err(error) = result {
            tracing::warn!(instance = %self.id, "a step of its wake failed: {error:#}");
        }
    }

    /// Resumes a VM that an earlier agent has left with outdated keys, and keeps its traffic
    /// blocked. Returns whether it did. The VM's task does the rest, so that no guest delays the
    /// agent's start.
    pub(super) async fn adopt_wake(&self, slot: &mut Slot, record: &Record) -> bool {
        let is_outdated = record.spec.login.version > self.status.borrow().journal.keys_version;
        let Some(live) = slot.running().filter(|_| is_outdated).cloned() else {
            return false;
        };
        // The empty file stays, in case this agent dies too.
        self.warn(self.void_memory().map_err(Into::into));
        let (Ok(()), Ok(taps)) = (save::resume(&live).await, live.taps()) else {
            return false;
        };
        slot.taps = taps;
        self.status.send_modify(|status| status.is_suspended = true);
        true
    }

    /// Finishes what [`Self::adopt_wake`] has begun, if anything.
    pub(super) async fn finish_adopted_wake(&self) {
        let is_suspended = self.status.borrow().is_suspended;
        if !is_suspended || self.is_asleep() {
            return;
        }
        self.excuse_from_checks(true);
        let live = self.driver.slot(self.id).await.running().cloned();
        if let Some(live) = live {
            self.warn(self.update_guest(&live).await);
        }
        self.release_traffic(&Cause::Work(RESTART), None).await;
    }

    /// Journals the wake, runs the VM, updates its clock and keys, and releases its traffic.
    async fn resume_loaded_vm(
        &self,
        mut slot: OwnedMutexGuard<Slot>,
        machine: (&Record, &[Disk]),
        live: Live,
        cause: &Cause,
        held: &mut HeldFrames,
    ) {
        tracing::debug!(instance = %self.id, "wake: memory loaded");
        nube_failpoint::reach("wake-loaded");
        self.journal_awake(cause, String::new());
        if self.store(&slot).await.is_err() {
            // The stored journal says asleep, so the memory must go. That also frees disk space.
            self.warn(self.void_memory().map_err(Into::into));
            self.try_store(&slot).await;
        }
        nube_failpoint::reach("wake-journaled");
        slot.live = Some(live.clone());
        slot.continues = None;
        self.warn(self.driver.qemu.run_loaded(machine, &live).await);
        tracing::debug!(instance = %self.id, "wake: running");
        nube_failpoint::reach("wake-running");
        drop(slot);
        self.warn(self.update_guest(&live).await);
        self.release_traffic(cause, Some(held)).await;
    }

    /// Unblocks the tap, replays the held frames, ends the suspension and removes the saved memory.
    async fn release_traffic(&self, cause: &Cause, held: Option<&mut HeldFrames>) {
        let mut slot = self.driver.slot(self.id).await;
        // There are no taps if the instance was cut off meanwhile.
        if !slot.taps.is_empty() {
            self.warn(tap::set_blocked(&std::mem::take(&mut slot.taps), false).map_err(Into::into));
            if let Some(held) = held {
                held.replay();
            }
        }
        tracing::debug!(instance = %self.id, "wake: traffic released");
        self.end_suspension(cause.clone());
        drop(slot);
        self.warn(tokio::task::block_in_place(|| self.remove_memory()).map_err(Into::into));
    }

    /// Sets the guest's clock and SSH keys. Both are tried again later if they fail.
    async fn update_guest(&self, live: &Live) -> Result<()> {
        if self.status.borrow().journal.last.lacks_guest_agent {
            return Ok(());
        }
        let clock_result = timeout(CLOCK_MAX, self.driver.qemu.set_clock(self.id, live)).await;
        if !matches!(clock_result, Ok(Ok(()))) {
            live.resumed.notify_one();
        }
        let spec = self.driver.record(self.id)?.spec;
        if spec.login.version > self.status.borrow().journal.keys_version {
            timeout(KEYS_MAX, self.driver.install_keys(&spec))
                .await?
                .map_err(anyhow::Error::msg)?;
        }
        Ok(())
    }

    /// Boots a VM whose saved memory cannot be loaded. A failed boot is reported as a crash.
    async fn boot(
        &self,
        mut slot: OwnedMutexGuard<Slot>,
        record: &Record,
        cause: &Cause,
        load_error: &anyhow::Error,
    ) -> Result<()> {
        self.void_memory()?;
        self.remove_memory()?;
        self.journal_awake(
            cause,
            format!("it has booted, because its saved memory could not be used: {load_error:#}"),
        );
        self.try_store(&slot).await;
        slot.taps.clear();
        let run = slot.continues.clone();
        if let (Err(error), Some(run)) = (self.driver.boot(slot, record).await, run) {
            let ended = GuestEnded {
                instance: self.id,
                run,
                exit: GuestExit::Crashed(error.to_string()),
            };
            // Nobody listens only while the agent exits.
            drop(self.driver.ended.send(ended).await);
        }
        self.end_suspension(Cause::Owner("its boot"));
        Ok(())
    }
}
