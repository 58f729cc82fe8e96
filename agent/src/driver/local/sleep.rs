//! Puts instances to sleep and wakes them, with one task for each that can sleep.
//!
//! ```text
//!  VM:         hold frames ─► pause ─► save ─► journal: asleep ─► QEMU exits
//!              new QEMU ─► load ─► journal: awake ─► run ─► clock, keys ─► replay frames
//!  container:  journal: asleep ─► freeze          thaw ─► journal: awake
//! ```
//! After a crash the journal decides. If it says asleep, no process of a VM may exist. If it says
//! awake, the saved memory is void.

mod fall;
pub(super) mod luggage;
mod wake;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use nube_os::durable;
use nube_types::{InstanceId, NodeId};
use tokio_util::task::AbortOnDropHandle;

use super::{LocalDriver, Slot};
use crate::error::{DriverError, fault};
use crate::guest::{DiskFormat, GuestSpec, PortSpec};
use crate::host::capture::{self, Capture, HEADER_BYTES};
use crate::host::process::Run;
use crate::host::{self, lock, unless_absent};
use crate::network::tenant::tap_name;
use crate::runtime::qemu::save;
use crate::sandbox::record::Record;
use crate::sleep::traffic::{self, Traffic};
use crate::sleep::{Cause, Journal, KeepAwake, Sleeper, Status, now_ms};
use crate::volume::read_json;

const JOURNAL: &str = "sleep.json";
/// The cause of a wake that a new agent performs or finishes.
const RESTART: &str = "a restart of its host's agent";
/// The limit on frames that do not wake a VM, such as the ends of connections, but that it gets
/// when it wakes.
const QUIET_FRAMES_MAX: usize = 64;
/// Instances share this many locks for the writes of their journals.
const WRITE_LOCK_COUNT: usize = 64;

/// The keys of sleeping VMs are kept in the host's memory, for an agent that restarts while the
/// controllers are down.
pub fn key_directory(node: NodeId) -> PathBuf {
    format!("/run/nube-sleep-{}", node.hex()).into()
}

pub(super) fn is_vm(spec: &GuestSpec) -> bool {
    spec.image.disk_format != DiskFormat::Rootfs
}

/// Classifies a captured frame. Returns `None` if it does not count as use of the instance.
fn traffic_of(status: &Status, frame: &[u8], port: &PortSpec) -> Option<Traffic> {
    let frame = frame
        .get(HEADER_BYTES..)
        .filter(|_| status.journal.heeds_traffic(now_ms()))?;
    let has_health_checks = !status.is_suspended;
    traffic::classify(
        frame,
        port,
        &status.journal.orders.policy,
        has_health_checks,
    )
}

/// The frames that arrive for a sleeping instance. A VM gets them when it wakes.
struct HeldFrames {
    capture: Capture,
    port: PortSpec,
    frames: Vec<Vec<u8>>,
    /// The kernel of a sleeping container answers keepalive probes, but a VM must wake for that.
    is_vm: bool,
}

impl HeldFrames {
    /// Collects frames until one of them is a reason to wake.
    async fn until_traffic(&mut self, sleeper: &Sleeper) -> Cause {
        loop {
            // The error is about one frame, or is reported once when the device goes away.
            let Ok(frame) = self.capture.next().await else {
                continue;
            };
            let Some(traffic) = traffic_of(&sleeper.borrow(), &frame, &self.port) else {
                continue;
            };
            let is_same_probe = |earlier: &Vec<u8>| {
                let earlier = traffic_of(&sleeper.borrow(), earlier, &self.port);
                earlier.is_some_and(|earlier| earlier.acknowledgement == traffic.acknowledgement)
            };
            let awaits_answer = self.is_vm
                && traffic.acknowledgement.is_some()
                && self.frames.iter().any(is_same_probe);
            if self.frames.len() == QUIET_FRAMES_MAX {
                self.frames.remove(0);
            }
            self.frames.push(frame);
            if traffic.wakes || awaits_answer {
                return Cause::Traffic(traffic.text);
            }
        }
    }

    fn replay(&mut self) {
        if let Err(error) = self.capture.replay(std::mem::take(&mut self.frames)) {
            tracing::warn!(%error, "a frame that was held for a sleeping VM is lost");
        }
    }
}

/// The task that puts one instance to sleep and wakes it.
struct SleepTask<'a> {
    driver: &'a LocalDriver,
    id: InstanceId,
    status: Sleeper,
}

impl SleepTask<'_> {
    /// Opens a packet socket on the instance's tap; see [`capture::open`].
    async fn capture(&self, port: &PortSpec, is_sample: bool) -> io::Result<socket2::Socket> {
        let name = tap_name(self.id);
        let networks = &self.driver.host.networks;
        networks
            .namespace(port.network_number)
            .run(move || capture::open(&name, is_sample))
            .await
    }

    async fn hold_frames(&self, spec: &GuestSpec) -> io::Result<HeldFrames> {
        let port = &spec.port;
        Ok(HeldFrames {
            is_vm: is_vm(spec),
            capture: Capture::new(self.capture(port, false).await?)?,
            port: port.clone(),
            frames: Vec::new(),
        })
    }

    fn key_file(&self) -> PathBuf {
        key_directory(self.driver.host.config.node).join(self.id.hex())
    }

    /// Writes the journal and reports it. The caller has the instance's lock.
    async fn store(&self, _: &Slot) -> io::Result<()> {
        /// A write may outlive its caller, so the instance's lock does not order the writes.
        static WRITE_LOCKS: [Mutex<()>; WRITE_LOCK_COUNT] =
            [const { Mutex::new(()) }; WRITE_LOCK_COUNT];
        let status = self.status.clone();
        let path = self.driver.host.directory(self.id).path().join(JOURNAL);
        let write_lock = &WRITE_LOCKS[(self.id.0 % WRITE_LOCK_COUNT as u64) as usize];
        let stored = host::blocking(move || {
            let _guard = lock(write_lock);
            // Returning `false` changes the flag without waking the subscribers.
            let set_dirty = |is_dirty| {
                status.send_if_modified(|status| {
                    status.is_dirty = is_dirty;
                    false
                })
            };
            // The flag is cleared before the read, so that a later change sets it again.
            set_dirty(false);
            let bytes = serde_json::to_vec(&status.borrow().journal)?;
            durable::replace(&path, &bytes, 0o600).inspect_err(|_| _ = set_dirty(true))
        })
        .await;
        self.driver.sleepers.journal_changed.notify_one();
        stored
    }

    /// After a failure the journal is still reported, and written again later.
    async fn try_store(&self, slot: &Slot) {
        if let Err(error) = self.store(slot).await {
            tracing::warn!(instance = %self.id, %error, "cannot write the journal of its sleep");
        }
    }

    /// Adds the journal entries that need neither a sleep nor a wake, and writes a dirty journal.
    async fn settle(&self) {
        self.status.send_if_modified(|status| {
            status.answer_fulfilled_request();
            status.settle_room();
            false
        });
        let is_dirty = self.status.borrow().is_dirty;
        if is_dirty && self.driver.host.directory(self.id).path().exists() {
            self.try_store(&*self.driver.slot(self.id).await).await;
        }
    }

    /// Adds a wake to the journal in memory. `problem` is empty unless the wake went wrong.
    fn journal_awake(&self, cause: &Cause, problem: String) {
        self.status.send_modify(|status| {
            // A brief wake is only for the host's work, and the instance sleeps again afterwards.
            let is_brief =
                cause.is_work() && status.journal.request() != Some(false) && problem.is_empty();
            status.journal.answer(false, now_ms(), |entry| {
                entry.is_asleep = false;
                entry.is_brief = is_brief;
                entry.problem = problem;
                cause.text().clone_into(&mut entry.cause);
            });
        });
    }

    /// Suspends the instance's health checks, or ends their suspension as of now.
    fn excuse_from_checks(&self, is_suspended: bool) {
        let until = if is_suspended {
            u64::MAX
        } else {
            host::clock::boot_time_ms()
        };
        self.driver
            .host
            .guests
            .asked(self.id)
            .asleep_until_ms
            .store(until, Ordering::Relaxed);
    }

    /// Removes the saved memory and its key.
    fn remove_memory(&self) -> io::Result<()> {
        unless_absent(std::fs::remove_file(self.key_file()))?;
        save::remove(&self.driver.host.directory(self.id))
    }

    fn end_suspension(&self, cause: Cause) {
        self.excuse_from_checks(false);
        self.status
            .send_modify(|status| status.end_suspension(cause));
    }

    fn is_asleep(&self) -> bool {
        self.status.borrow().journal.last.is_asleep
    }

    fn thaw(&self) -> io::Result<()> {
        unless_absent(self.driver.host.cgroups.set_frozen(&self.id.hex(), false))
    }

    /// Waits until a move to this host has finished. The sleep settings arrive earlier than the
    /// journal that they refer to.
    async fn until_arrived(&self) {
        const POLL: std::time::Duration = std::time::Duration::from_millis(10);
        while self
            .driver
            .record(self.id)
            .is_ok_and(|record| record.is_incoming)
        {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Alternates between the two phases for as long as the instance exists.
    async fn run(self) {
        self.until_arrived().await;
        self.finish_adopted_wake().await;
        loop {
            let mut held = None;
            if !self.is_asleep() {
                self.until_asleep(&mut held).await;
            }
            self.until_awake(&mut held).await;
            self.status.send_modify(|status| status.rest_id = None);
            if let Some(frames) = held {
                frames.capture.close();
            }
        }
    }
}

impl LocalDriver {
    fn sleep_task(&self, id: InstanceId) -> Option<SleepTask<'_>> {
        Some(SleepTask {
            driver: self,
            id,
            status: self.sleepers.get(id)?,
        })
    }

    /// Runs one task for each instance that can sleep. `memory_mib` is the memory for guests.
    pub(super) async fn run_sleep_tasks(self: Arc<Self>, memory_mib: u64) {
        self.memory_mib.store(memory_mib, Ordering::Relaxed);
        let mut tasks: BTreeMap<InstanceId, (Sleeper, AbortOnDropHandle<()>)> = BTreeMap::new();
        loop {
            let sleepers = self.sleepers.tracked();
            tasks.retain(|id, (task_status, _)| {
                sleepers
                    .get(id)
                    .is_some_and(|status| status.same_channel(task_status))
            });
            for (id, status) in sleepers {
                let driver = Arc::clone(&self);
                let task_status = status.clone();
                let run = async move {
                    let task = SleepTask {
                        driver: &driver,
                        id,
                        status,
                    };
                    task.run().await
                };
                tasks
                    .entry(id)
                    .or_insert_with(|| (task_status, AbortOnDropHandle::new(tokio::spawn(run))));
            }
            self.sleepers.changed.notified().await;
        }
    }

    /// Wakes the instance, if one is given, and keeps it awake while the result lives.
    pub(super) async fn hold_any(
        &self,
        id: Option<InstanceId>,
        cause: Cause,
    ) -> Result<Option<KeepAwake>, DriverError> {
        match id {
            Some(id) => self.sleepers.keep_awake(id, cause).await.map(Some),
            None => Ok(None),
        }
    }

    /// Reserves an instance's memory. Only one that can sleep is refused if too little is free.
    pub(super) fn reserve(&self, spec: &GuestSpec) -> io::Result<()> {
        let mut reservations = lock(&self.reserved_mib);
        let mib = spec.memory_mib;
        let has_released = |id: &InstanceId| {
            self.sleepers
                .get(*id)
                .is_some_and(|sleeper| sleeper.borrow().journal.orders.without_room)
        };
        let held = reservations.iter().filter(|(id, _)| !has_released(id));
        let free_mib = self
            .memory_mib
            .load(Ordering::Relaxed)
            .saturating_sub(held.map(|(_, mib)| mib).sum());
        let lacks_memory = mib > free_mib && !reservations.contains_key(&spec.instance);
        if lacks_memory && self.sleepers.get(spec.instance).is_some() {
            return Err(io::Error::other(format!(
                "its host has no {mib} MiB of memory free, until another instance there sleeps or leaves"
            )));
        }
        reservations.insert(spec.instance, mib);
        Ok(())
    }

    /// Returns why an instance is awake after a start. An owner's stop or reboot ends a sleep
    /// "until woken". If such a sleep is still in force, the host has lost the processes, and the
    /// instance goes back to sleep.
    pub(super) fn cause_of_start(&self, id: InstanceId) -> Cause {
        let task = self.sleep_task(id);
        match task.is_some_and(|task| task.status.borrow().journal.is_until_woken()) {
            true => Cause::Work("its start"),
            false => Cause::Owner("its start"),
        }
    }

    /// Ends a sleep without a wake, before the instance is cut off, removed or booted.
    pub(super) async fn end_sleep(
        &self,
        slot: &mut Slot,
        id: InstanceId,
        cause: Cause,
    ) -> Result<(), DriverError> {
        let Some(task) = self.sleep_task(id) else {
            return Ok(());
        };
        if task.is_asleep() {
            task.remove_memory()
                .and_then(|()| task.thaw())
                .map_err(fault("end sleep"))?;

            task.journal_awake(&cause, String::new());
            task.try_store(slot).await;
        }
        slot.taps = Vec::new();
        slot.continues = None;
        task.status.send_modify(|status| {
            status.owes_shutdown = false;
            status.journal.keys_version = 0;
        });
        task.end_suspension(cause);
        Ok(())
    }

    /// Adopts an instance's process or its sleep, and returns its run.
    pub(super) async fn recover_run(
        &self,
        slot: &mut Slot,
        record: &Record,
        pids: &[u32],
    ) -> Result<Option<Run>, DriverError> {
        let id = record.spec.instance;
        lock(&self.reserved_mib).insert(id, record.spec.memory_mib);
        let directory = self.host.directory(id);
        let journal = read_json(&directory.path().join(JOURNAL)).unwrap_or_else(|error| {
            tracing::error!(instance = %id, %error, "the journal of its sleep is lost, so it counts as awake");
            Some(Journal::default())
        });
        let Some(journal) = journal else {
            return self.adopt(slot, record, pids).await;
        };
        let key = std::fs::read(key_directory(self.host.config.node).join(id.hex()))
            .ok()
            .and_then(|bytes| bytes.try_into().ok());
        let status = self
            .sleepers
            .track(id, |status| status.continue_journal(journal, key));
        let task = SleepTask {
            driver: self,
            id,
            status,
        };
        if task.is_asleep() && is_vm(&record.spec) {
            self.end_processes(slot, id).await?;
            lock(&self.reserved_mib).remove(&id);
            // A sleeping VM has no process, but the reconciler needs a run for it.
            slot.continues = Some(Run {
                host_boot_id: "asleep".to_owned(),
                pid: 0,
                start_ticks: now_ms(),
                resumed: false,
            });
            return Ok(slot.continues.clone());
        }
        // A frozen shim cannot be adopted, and connections may be waiting for the container.
        task.thaw().map_err(fault("thaw"))?;
        if task.is_asleep() {
            let cause = Cause::Work(RESTART);
            task.journal_awake(&cause, String::new());
            task.end_suspension(cause);
        }
        task.try_store(slot).await;
        let run = self.adopt(slot, record, pids).await?;
        // Saved memory beside an awake journal means that a wake or a save was interrupted.
        if save::memory_file(&directory).exists() && !task.adopt_wake(slot, record).await {
            task.cancel_save(slot).await;
        }
        Ok(run)
    }
}
