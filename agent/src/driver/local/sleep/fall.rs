//! Watches an instance that is awake, and puts it to sleep.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_types::sleep::CPU_PERCENT_DEFAULT;
use tokio::time::{Instant, sleep};

use super::{HeldFrames, SleepTask, is_vm, key_directory, traffic_of};
use crate::driver::Driver;
use crate::driver::local::Slot;
use crate::guest::PortSpec;
use crate::host::process::Run;
use crate::host::{capture, conntrack, lock};
use crate::runtime::qemu::save;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;
use crate::sleep::traffic::Traffic;
use crate::sleep::{Cause, Status, now_ms};

const TICK: Duration = Duration::from_secs(1);
/// After a move or an agent's restart, the sleep settings arrive before the volumes are confirmed.
const ARRIVAL_MAX: Duration = Duration::from_secs(10);
const FRAMES_PER_TICK_MAX: usize = 512;
/// CPU use is averaged over this many seconds, or half the idle time, so that a timer's short
/// burst does not count.
const CPU_WINDOW_S: u32 = 60;
/// A restart of the agent forgets at most this much of the day's time awake.
const STORE_EVERY_MS: u64 = 300_000;

const MIB: u64 = 1 << 20;

/// Measures the traffic and the CPU time of one run of the instance.
struct Meter {
    run: Run,
    port: PortSpec,
    /// A socket that gets samples of the port's frames.
    sample: socket2::Socket,
    /// The reading at the start of the current window.
    cpu: CpuReading,
}

struct CpuReading {
    taken_at: Instant,
    /// The user and system time of the instance's cgroup.
    total: Duration,
}

/// Refuses the sleep of a VM that runs on a deleted file, because its QEMU has the last copy.
fn check_not_deleted(disk_files: &[PathBuf]) -> Result<()> {
    for file in disk_files {
        ensure!(
            file.try_exists()?,
            "the file of one of its disks was deleted on its host; copy the data out before it stops"
        );
    }
    Ok(())
}

impl SleepTask<'_> {
    fn read_cpu(&self) -> io::Result<CpuReading> {
        let usage = self
            .driver
            .host
            .cgroups
            .gauges(&self.id.hex())
            .ok_or(io::ErrorKind::NotFound)?
            .read()?;
        Ok(CpuReading {
            taken_at: Instant::now(),
            total: usage.user + usage.system,
        })
    }

    /// Describes some traffic since the last call that counts as use.
    async fn traffic(&self, meter: &Meter, is_brief: bool) -> io::Result<Option<String>> {
        let mut activity = None;
        // These flows count only if conntrack confirms that the guest has opened them.
        let mut unproven = BTreeMap::new();
        for frame in capture::queued(&meter.sample).take(FRAMES_PER_TICK_MAX) {
            let traffic = traffic_of(&self.status.borrow(), &frame, &meter.port);
            // During a brief wake only clients count. The guest's overdue timers would otherwise
            // end the sleep for good at each backup.
            let counts = |traffic: &Traffic| {
                let is_from_client = traffic.wakes && !traffic.is_own;
                !is_brief || is_from_client
            };
            if let Some(traffic) = traffic.filter(counts) {
                match traffic.if_opened {
                    Some(flow) => _ = unproven.insert(flow, traffic.text),
                    None => activity = Some(traffic.text),
                }
            }
        }
        if activity.is_some() || unproven.is_empty() {
            return Ok(activity);
        }
        let networks = &self.driver.host.networks;
        let namespace = networks.namespace(meter.port.network_number);
        namespace
            .run(move || conntrack::first_opened(unproven))
            .await
    }

    /// Restarts the idle time if the instance has had traffic or has used the CPU.
    async fn measure(&self, meter: &mut Option<Meter>, live: &Live) -> Result<()> {
        let (policy, is_brief) = {
            let journal = &self.status.borrow().journal;
            (journal.orders.policy.clone(), journal.last.is_brief)
        };
        let is_needed = is_brief || policy.after_seconds.is_some();
        // A meter belongs to one run, and exists only while being idle can lead to sleep.
        if let Some(old) = meter.take_if(|meter| meter.run != live.run || !is_needed) {
            capture::close(old.sample);
        }
        if meter.is_none() && is_needed {
            let port = self.driver.record(self.id)?.spec.port;
            *meter = Some(Meter {
                run: live.run.clone(),
                sample: self.capture(&port, true).await?,
                port,
                cpu: self.read_cpu()?,
            });
        }
        let Some(meter) = meter else { return Ok(()) };
        let mut activity = self.traffic(meter, is_brief).await?;
        let window_s = policy.after_seconds.map_or(CPU_WINDOW_S, |idle_seconds| {
            CPU_WINDOW_S.min(idle_seconds / 2)
        });
        if meter.cpu.taken_at.elapsed().as_secs() >= window_s.into() {
            let previous = std::mem::replace(&mut meter.cpu, self.read_cpu()?);
            let busy_ms = meter.cpu.total.saturating_sub(previous.total).as_millis();
            let percent = busy_ms * 100 / previous.taken_at.elapsed().as_millis().max(1);
            let is_busy = percent > policy.cpu_percent.unwrap_or(CPU_PERCENT_DEFAULT).into();
            if is_busy && !is_brief && self.status.borrow().journal.heeds_traffic(now_ms()) {
                activity.get_or_insert(format!("CPU use of {percent}%"));
            }
        }
        if let Some(text) = activity {
            self.status
                .send_modify(|status| status.note(Cause::Traffic(text)));
        }
        Ok(())
    }

    /// Adds to the day's time awake.
    fn count_awake(&self, time: Duration) {
        let ms = time.as_millis().try_into().unwrap_or(0);
        let now = now_ms();
        self.status.send_modify(|status| {
            status.journal.count_awake(ms, now);
            let has_crossed_store_interval = now % STORE_EVERY_MS < ms;
            status.is_dirty |= has_crossed_store_interval;
        });
    }

    /// Returns after an attempt to sleep, which sets `held`. The attempt may have failed.
    pub(super) async fn until_asleep(&self, held: &mut Option<HeldFrames>) {
        let mut meter = None;
        let mut status = self.status.subscribe();
        let mut counted_until = Instant::now();
        loop {
            let owes_shutdown = self.status.borrow().owes_shutdown;
            if owes_shutdown && let Err(error) = self.driver.power_button(self.id).await {
                tracing::warn!(instance = %self.id, %error, "cannot shut it down after its sleep");
            }
            self.settle().await;
            let mut slot = self.driver.slot(self.id).await;
            let time_awake = std::mem::replace(&mut counted_until, Instant::now()).elapsed();
            if let Some(live) = slot.running().cloned() {
                self.count_awake(time_awake);
                if let Err(error) = self.sleep_if_due(&mut slot, &live, &mut meter, held).await {
                    self.excuse_from_checks(false);
                    self.status.send_modify(|status| {
                        status.fail_to_sleep(format!("it did not fall asleep: {error:#}"))
                    });
                    self.try_store(&slot).await;
                }
            }
            drop(slot);
            if held.is_some() {
                return meter.map_or((), |meter| capture::close(meter.sample));
            }
            let orders = status.borrow().journal.orders.clone();
            tokio::select! {
                () = sleep(TICK) => {}
                _ = status.wait_for(|status| status.journal.orders != orders) => {}
            }
        }
    }

    /// Puts the instance to sleep if it is idle or its owner requests that. An attempt sets `held`.
    async fn sleep_if_due(
        &self,
        slot: &mut Slot,
        live: &Live,
        meter: &mut Option<Meter>,
        held: &mut Option<HeldFrames>,
    ) -> Result<()> {
        self.measure(meter, live).await?;
        self.status.send_if_modified(|status| {
            status.report_idleness();
            false
        });
        if !self.status.borrow().should_sleep() {
            return Ok(());
        }
        let record = self.driver.record(self.id)?;
        let has_just_arrived = self.status.borrow().known_since.elapsed() < ARRIVAL_MAX;
        // The VM may not be ready to be saved yet; see `ARRIVAL_MAX`. The next tick tries again.
        if has_just_arrived
            && is_vm(&record.spec)
            && self.driver.qemu.describe(&record, live).await.is_err()
        {
            return Ok(());
        }
        let held = held.insert(self.hold_frames(&record.spec).await?);
        // The second measurement makes sure that one of the two sockets sees each frame.
        self.measure(meter, live).await?;
        let is_still_due = self.status.send_if_modified(|status| {
            status.is_suspended = status.should_sleep();
            status.is_suspended
        });
        if !is_still_due {
            return Ok(());
        }
        self.excuse_from_checks(true);
        if is_vm(&record.spec) {
            return self.suspend_vm(slot, &record, live, held).await;
        }
        // A container keeps its memory, and is only frozen.
        self.status.send_modify(|status| {
            status
                .journal
                .answer(true, now_ms(), |entry| entry.is_asleep = true)
        });
        self.driver.host.cgroups.set_frozen(&self.id.hex(), true)?;
        // If this write is lost, the next agent thaws the container all the same.
        self.try_store(slot).await;
        Ok(())
    }

    /// Writes the key of the saved memory where a restarted agent finds it, and returns it.
    fn store_key(&self) -> Result<[u8; 32]> {
        let key = self
            .status
            .borrow()
            .journal
            .orders
            .key
            .context("its host needs a key from the controllers")?;
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(key_directory(self.driver.host.config.node))?;
        nube_os::durable::replace(&self.key_file(), &key, 0o600)?;
        Ok(key)
    }

    /// Awaits the save and journals the sleep. Returns the cause if one interrupts the save.
    async fn save(
        &self,
        slot: &Slot,
        saving: impl Future<Output = Result<save::Saved>>,
        held: &mut HeldFrames,
    ) -> Result<Option<Cause>> {
        let mut status = self.status.subscribe();
        // The owner's request is carried out even under steady traffic.
        let is_requested = status.borrow().journal.request().is_some();
        let is_interrupted = |status: &Status| {
            let must_wake = !is_requested && status.should_wake().is_some();
            must_wake || !status.journal.orders.runs
        };
        let saved = tokio::select! {
            saved = saving => saved?,
            cause = held.until_traffic(&self.status), if !is_requested => return Ok(Some(cause)),
            changed = status.wait_for(is_interrupted) => {
                return Ok(changed?.should_wake().or(Some(Cause::Owner("its shutdown"))));
            }
        };
        nube_failpoint::reach("sleep-saved");
        self.status.send_modify(|status| {
            status.journal.answer(true, now_ms(), |entry| {
                entry.is_asleep = true;
                entry.saved_mib = saved.bytes.div_ceil(MIB);
                entry.lacks_guest_agent = !saved.has_guest_agent;
            })
        });
        self.store(slot).await?;
        Ok(None)
    }

    /// Saves the VM's memory and ends its QEMU. If the save is interrupted, the VM goes on.
    async fn suspend_vm(
        &self,
        slot: &mut Slot,
        record: &Record,
        live: &Live,
        held: &mut HeldFrames,
    ) -> Result<()> {
        let qemu = &self.driver.qemu;
        let saved = qemu.describe(record, live).await?;
        let disks = self.driver.host.volumes.disks_of(self.id)?;
        let volumes = disks.iter().map(|disk| &disk.spec);
        let disk_files = self.driver.local_files(Some(&record.spec), volumes);
        check_not_deleted(&disk_files)?;
        // A tap that nobody has open loses its frames.
        let taps = live.taps()?;
        if saved.has_guest_agent {
            qemu.flush(self.id).await?;
        }
        // Without a journal, the next agent would not look for a paused VM.
        self.store(slot).await?;
        let key = self.store_key()?;
        let saving = async {
            let saved = qemu.save(record, live, saved, key).await?;
            // A save can take minutes, in which a file may be deleted.
            check_not_deleted(&disk_files).map(|()| saved)
        };
        if let Some(interrupted) = self.save(slot, saving, held).await.transpose() {
            self.cancel_save(slot).await;
            held.replay();
            return interrupted.map(|cause| self.end_suspension(cause));
        }
        nube_failpoint::reach("sleep-journaled");
        live.retire();
        slot.taps = taps;
        slot.continues = Some(live.reported.clone());
        if let Err(error) = self.driver.end_processes(slot, self.id).await {
            tracing::error!(instance = %self.id, %error, "a sleeping VM's process is left");
        }
        lock(&self.driver.reserved_mib).remove(&self.id);
        Ok(())
    }

    /// Lets the VM go on, if it has a process, and discards its saved memory.
    pub(super) async fn cancel_save(&self, slot: &Slot) {
        // This comes first: the guest may need the space, and must never return to this memory.
        let mut result = self.void_memory().map_err(Into::into);
        if let Some(live) = slot.running() {
            result = save::cancel(live).await.and(result);
        }
        if let Err(error) = result.and_then(|()| Ok(self.remove_memory()?)) {
            tracing::error!(instance = %self.id, "cannot undo a sleep: {error:#}");
        }
    }

    /// Makes the saved memory unusable, which needs no disk space.
    pub(super) fn void_memory(&self) -> io::Result<()> {
        let path = save::memory_file(&self.driver.host.directory(self.id));
        let file = std::fs::File::options()
            .write(true)
            .truncate(true)
            .open(path);
        crate::host::unless_absent(file.and_then(|file| file.sync_all()))
    }
}
