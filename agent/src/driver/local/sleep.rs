//! Puts instances to sleep and wakes them, with one task for each that can sleep.
//!
//! ```text
//!  VM:         hold frames ─► pause ─► save ─► journal: asleep ─► QEMU exits
//!              new QEMU ─► load ─► journal: awake ─► run ─► clock, keys ─► replay frames
//!  container:  journal: asleep ─► freeze          thaw ─► journal: awake
//! ```
//! After a crash the journal decides. Asleep: no process may exist. Awake: the saved memory is void.

mod fall;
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
use crate::sleep::{Cause, Hold, Journal, Sleeper, Status, now_ms};
use crate::volume::read_json;

const JOURNAL: &str = "sleep.json";
const RESTART: &str = "a restart of its host's agent";
/// Frames that do not wake a VM, such as the ends of connections, but that it gets when it wakes.
const QUIET_FRAMES_MAX: usize = 64;

/// The keys of sleeping VMs are kept in the host's memory, for an agent that restarts while the
/// controllers are down.
pub fn key_directory(node: NodeId) -> PathBuf {
    format!("/run/nube-sleep-{}", node.hex()).into()
}

pub(super) fn is_vm(spec: &GuestSpec) -> bool {
    spec.image.disk_format != DiskFormat::Rootfs
}

fn traffic_of(status: &Status, frame: &[u8], port: &PortSpec) -> Option<Traffic> {
    let frame = frame
        .get(HEADER_BYTES..)
        .filter(|_| status.journal.heeds_traffic(now_ms()))?;
    traffic::of(frame, port, &status.journal.orders.policy, !status.is_away)
}

/// The frames for a sleeping instance.
struct Held {
    capture: Capture,
    port: PortSpec,
    read: Vec<Vec<u8>>,
}

impl Held {
    async fn until_traffic(&mut self, sleeper: &Sleeper) -> Cause {
        loop {
            // The error is about one frame, or is reported once when the device goes away.
            let Ok(frame) = self.capture.next().await else {
                continue;
            };
            let Some(traffic) = traffic_of(&sleeper.borrow(), &frame, &self.port) else {
                continue;
            };
            if self.read.len() == QUIET_FRAMES_MAX {
                self.read.remove(0);
            }
            self.read.push(frame);
            if traffic.wakes {
                return Cause::Traffic(traffic.text);
            }
        }
    }

    fn replay(&mut self) {
        if let Err(error) = self.capture.replay(std::mem::take(&mut self.read)) {
            tracing::warn!(%error, "a frame that was held for a sleeping VM is lost");
        }
    }
}

/// One instance that can sleep.
struct Tended<'a> {
    driver: &'a LocalDriver,
    id: InstanceId,
    status: Sleeper,
}

impl Tended<'_> {
    async fn capture(&self, port: &PortSpec, is_sample: bool) -> io::Result<socket2::Socket> {
        let (name, networks) = (tap_name(self.id), &self.driver.host.networks);
        networks
            .namespace(port.network_number)
            .run(move || capture::open(&name, is_sample))
            .await
    }

    async fn hold_frames(&self, port: &PortSpec) -> io::Result<Held> {
        Ok(Held {
            capture: Capture::new(self.capture(port, false).await?)?,
            port: port.clone(),
            read: Vec::new(),
        })
    }

    fn key_file(&self) -> PathBuf {
        key_directory(self.driver.host.config.node).join(self.id.hex())
    }

    /// Writes the journal and reports it. The caller has the instance's lock.
    async fn store(&self, _: &Slot) -> io::Result<()> {
        /// A write may outlive its caller.
        static TURNS: [Mutex<()>; 64] = [const { Mutex::new(()) }; 64];
        let (status, path) = (
            self.status.clone(),
            self.driver.host.directory(self.id).path().join(JOURNAL),
        );
        let turn = &TURNS[(self.id.0 % 64) as usize];
        let stored = host::blocking(move || {
            let _turn = lock(turn);
            let mark = |is_dirty| {
                status.send_if_modified(|it| {
                    it.is_dirty = is_dirty;
                    false
                })
            };
            mark(false);
            let bytes = serde_json::to_vec(&status.borrow().journal)?;
            durable::replace(&path, &bytes, 0o600).inspect_err(|_| _ = mark(true))
        })
        .await;
        self.driver.sleepers.news.notify_one();
        stored
    }

    /// After a failure the journal is still reported, and written again later.
    async fn try_store(&self, slot: &Slot) {
        if let Err(error) = self.store(slot).await {
            tracing::warn!(instance = %self.id, %error, "cannot write the journal of its sleep");
        }
    }

    /// Answers a request for the state that it is in, and writes what has changed.
    async fn settle(&self) {
        self.status.send_if_modified(|it| {
            let is_asleep = it.journal.last.is_asleep;
            if it.journal.request() == Some(is_asleep) {
                it.journal.answer(is_asleep, now_ms(), |_| {});
                it.note(Cause::Owner("a request"));
                it.is_dirty = true;
            }
            false
        });
        let is_dirty = self.status.borrow().is_dirty;
        if is_dirty && self.driver.host.directory(self.id).path().exists() {
            self.try_store(&*self.driver.slot(self.id).await).await;
        }
    }

    fn journal_awake(&self, cause: &Cause, problem: String) {
        self.status.send_modify(|status| {
            let is_brief =
                cause.is_work() && status.journal.request() != Some(false) && problem.is_empty();
            status.journal.answer(false, now_ms(), |it| {
                (it.is_asleep, it.is_brief, it.problem) = (false, is_brief, problem);
                cause.text().clone_into(&mut it.cause);
            });
        });
    }

    fn excuse_from_checks(&self, is_away: bool) {
        let until = if is_away {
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

    fn remove_memory(&self) -> io::Result<()> {
        unless_absent(std::fs::remove_file(self.key_file()))?;
        save::remove(&self.driver.host.directory(self.id))
    }

    fn come_back(&self, cause: Cause) {
        self.excuse_from_checks(false);
        self.status.send_modify(|it| it.come_back(cause));
    }

    fn is_asleep(&self) -> bool {
        self.status.borrow().journal.last.is_asleep
    }

    fn thaw(&self) -> io::Result<()> {
        unless_absent(self.driver.host.cgroups.set_frozen(&self.id.hex(), false))
    }

    async fn run(self) {
        self.finish_adopted_wake().await;
        loop {
            let mut held = None;
            if !self.is_asleep() {
                self.until_asleep(&mut held).await;
            }
            self.until_awake(&mut held).await;
            if let Some(it) = held {
                it.capture.close();
            }
        }
    }
}

impl LocalDriver {
    fn tended(&self, id: InstanceId) -> Option<Tended<'_>> {
        Some(Tended {
            driver: self,
            id,
            status: self.sleepers.get(id)?,
        })
    }

    pub(super) async fn tend_all(self: Arc<Self>, memory_mib: u64) {
        self.memory_mib.store(memory_mib, Ordering::Relaxed);
        let mut tasks: BTreeMap<InstanceId, (Sleeper, AbortOnDropHandle<()>)> = BTreeMap::new();
        loop {
            let all = self.sleepers.tended();
            tasks.retain(|id, task| all.get(id).is_some_and(|it| it.same_channel(&task.0)));
            for (id, status) in all {
                let (driver, known) = (Arc::clone(&self), status.clone());
                let run = async move {
                    Tended {
                        driver: &driver,
                        id,
                        status,
                    }
                    .run()
                    .await
                };
                tasks
                    .entry(id)
                    .or_insert_with(|| (known, AbortOnDropHandle::new(tokio::spawn(run))));
            }
            self.sleepers.changed.notified().await;
        }
    }

    pub(super) async fn hold_any(
        &self,
        id: Option<InstanceId>,
        cause: Cause,
    ) -> Result<Option<Hold>, DriverError> {
        match id {
            Some(id) => self.sleepers.hold(id, cause).await.map(Some),
            None => Ok(None),
        }
    }

    /// A VM that has slept may find its memory taken.
    pub(super) fn reserve(&self, spec: &GuestSpec) -> io::Result<()> {
        let (mut all, mib) = (lock(&self.reserved_mib), spec.memory_mib);
        let free = self
            .memory_mib
            .load(Ordering::Relaxed)
            .saturating_sub(all.values().sum());
        if mib > free
            && !all.contains_key(&spec.instance)
            && self.sleepers.get(spec.instance).is_some()
        {
            return Err(io::Error::other(format!(
                "its host has no {mib} MiB of memory free, until another instance there sleeps or leaves"
            )));
        }
        all.insert(spec.instance, mib);
        Ok(())
    }

    /// Why an instance is awake after a start. An owner's stop or reboot has ended a sleep until woken
    /// before, so one that is still in force has lost its processes with the host.
    pub(super) fn cause_of_start(&self, id: InstanceId) -> Cause {
        let tended = self.tended(id);
        match tended.is_some_and(|tended| tended.status.borrow().journal.is_until_woken()) {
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
        let Some(it) = self.tended(id) else {
            return Ok(());
        };
        if it.is_asleep() {
            it.remove_memory()
                .and_then(|()| it.thaw())
                .map_err(fault("end sleep"))?;

            it.journal_awake(&cause, String::new());
            it.try_store(slot).await;
        }
        (slot.taps, slot.continues) = (Vec::new(), None);
        it.status
            .send_modify(|it| (it.owes_shutdown, it.journal.keys_version) = (false, 0));
        it.come_back(cause);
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
        let it = Tended {
            driver: self,
            id,
            status: self.sleepers.tend(id, |it| it.journal = journal),
        };
        let key = std::fs::read(it.key_file())
            .ok()
            .and_then(|it| it.try_into().ok());
        it.status.send_modify(|status| {
            status.journal.orders.key = key;
            // The leader may have a later entry that was never written.
            status.journal.add(now_ms(), |_| {});
            status.is_away = status.journal.last.is_asleep;
        });
        if it.is_asleep() && is_vm(&record.spec) {
            self.end_processes(slot, id, Some(record.uid)).await?;
            lock(&self.reserved_mib).remove(&id);
            slot.continues = Some(Run {
                host_boot_id: "asleep".to_owned(),
                pid: 0,
                start_ticks: now_ms(),
                resumed: false,
            });
            return Ok(slot.continues.clone());
        }
        // A frozen shim cannot be adopted, and connections may be waiting for the container.
        it.thaw().map_err(fault("thaw"))?;
        if it.is_asleep() {
            let cause = Cause::Work(RESTART);
            it.journal_awake(&cause, String::new());
            it.come_back(cause);
        }
        it.try_store(slot).await;
        let run = self.adopt(slot, record, pids).await?;
        if save::memory_file(&directory).exists() && !it.adopt_wake(slot, record).await {
            it.cancel_save(slot).await;
        }
        Ok(run)
    }
}
