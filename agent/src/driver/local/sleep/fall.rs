//! Watches an instance that is awake, and puts it to sleep.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use anyhow::{Context, Result};
use nube_types::sleep::CPU_PERCENT_DEFAULT;
use tokio::time::{Instant, sleep};

use super::{Held, Tended, is_vm, key_directory, traffic_of};
use crate::driver::Driver;
use crate::driver::local::Slot;
use crate::guest::PortSpec;
use crate::host::process::Run;
use crate::host::{capture, conntrack, lock};
use crate::runtime::qemu::save;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;
use crate::sleep::{Cause, now_ms};

const TICK: Duration = Duration::from_secs(1);
/// After a move or a restart of the agent, its orders come before its volumes are confirmed.
const ARRIVAL_MAX: Duration = Duration::from_secs(10);
const FRAMES_PER_TICK_MAX: usize = 512;
/// CPU use is averaged over this many seconds, or half the idle time, so that a timer's short
/// burst does not count.
const CPU_WINDOW_S: u32 = 60;
/// A restart of the agent forgets at most this much of the day's time awake.
const STORE_EVERY_MS: u64 = 300_000;

/// What one process of the instance has used.
struct Meter {
    run: Run,
    port: PortSpec,
    sample: socket2::Socket,
    cpu: (Instant, Duration),
}

impl Tended<'_> {
    fn cpu(&self) -> io::Result<(Instant, Duration)> {
        let usage = self
            .driver
            .host
            .cgroups
            .gauges(&self.id.hex())
            .ok_or(io::ErrorKind::NotFound)?
            .read()?;
        Ok((Instant::now(), usage.user + usage.system))
    }

    /// Describes some traffic since the last call that counts as use.
    async fn traffic(&self, meter: &Meter, is_brief: bool) -> io::Result<Option<String>> {
        let (mut used, mut unproven) = (None, BTreeMap::new());
        for frame in capture::queued(&meter.sample).take(FRAMES_PER_TICK_MAX) {
            let traffic = traffic_of(&self.status.borrow(), &frame, &meter.port);
            // Overdue timers would otherwise end the sleep for good at each backup.
            if let Some(it) = traffic.filter(|it| !is_brief || it.wakes && !it.is_own) {
                match it.if_opened {
                    Some(ends) => _ = unproven.insert(ends, it.text),
                    None => used = Some(it.text),
                }
            }
        }
        if used.is_some() || unproven.is_empty() {
            return Ok(used);
        }
        let networks = &self.driver.host.networks;
        let namespace = networks.namespace(meter.port.network_number);
        namespace
            .run(move || conntrack::first_opened(unproven))
            .await
    }

    async fn measure(&self, meter: &mut Option<Meter>, live: &Live) -> Result<()> {
        let (policy, is_brief) = {
            let journal = &self.status.borrow().journal;
            (journal.orders.policy.clone(), journal.last.is_brief)
        };
        let is_needed = is_brief || policy.after_seconds.is_some();
        if let Some(old) = meter.take_if(|it| it.run != live.run || !is_needed) {
            capture::close(old.sample);
        }
        if meter.is_none() && is_needed {
            let port = self.driver.record(self.id)?.spec.port;
            *meter = Some(Meter {
                run: live.run.clone(),
                sample: self.capture(&port, true).await?,
                port,
                cpu: self.cpu()?,
            });
        }
        let Some(meter) = meter else { return Ok(()) };
        let mut used = self.traffic(meter, is_brief).await?;
        let window = policy
            .after_seconds
            .map_or(CPU_WINDOW_S, |it| CPU_WINDOW_S.min(it / 2));
        if meter.cpu.0.elapsed().as_secs() >= window.into() {
            let (since, before) = std::mem::replace(&mut meter.cpu, self.cpu()?);
            let percent = meter.cpu.1.saturating_sub(before).as_millis() * 100
                / since.elapsed().as_millis().max(1);
            if percent > policy.cpu_percent.unwrap_or(CPU_PERCENT_DEFAULT).into()
                && !is_brief
                && self.status.borrow().journal.heeds_traffic(now_ms())
            {
                used.get_or_insert(format!("CPU use of {percent}%"));
            }
        }
        if let Some(text) = used {
            self.status.send_modify(|it| it.note(Cause::Traffic(text)));
        }
        Ok(())
    }

    fn count_awake(&self, time: Duration) {
        let (ms, now) = (time.as_millis().try_into().unwrap_or(0), now_ms());
        self.status.send_modify(|it| {
            it.journal.count_awake(ms, now);
            it.is_dirty |= now % STORE_EVERY_MS < ms;
        });
    }

    pub(super) async fn until_asleep(&self, held: &mut Option<Held>) {
        let (mut meter, mut status, mut counted) = (None, self.status.subscribe(), Instant::now());
        loop {
            let owes_shutdown = self.status.borrow().owes_shutdown;
            if owes_shutdown && let Err(error) = self.driver.power_button(self.id).await {
                tracing::warn!(instance = %self.id, %error, "cannot shut it down after its sleep");
            }
            self.settle().await;
            let mut slot = self.driver.slot(self.id).await;
            let passed = std::mem::replace(&mut counted, Instant::now()).elapsed();
            if let Some(live) = slot.running().cloned() {
                self.count_awake(passed);
                if let Err(error) = self.look(&mut slot, &live, &mut meter, held).await {
                    self.excuse_from_checks(false);
                    self.status.send_modify(|it| {
                        it.fail_to_sleep(format!("it did not fall asleep: {error:#}"))
                    });
                    self.try_store(&slot).await;
                }
            }
            drop(slot);
            if held.is_some() {
                return meter.map_or((), |it| capture::close(it.sample));
            }
            let orders = status.borrow().journal.orders.clone();
            tokio::select! {
                () = sleep(TICK) => {}
                _ = status.wait_for(|it| it.journal.orders != orders) => {}
            }
        }
    }

    /// Sets `held` if it tries to sleep.
    async fn look(
        &self,
        slot: &mut Slot,
        live: &Live,
        meter: &mut Option<Meter>,
        held: &mut Option<Held>,
    ) -> Result<()> {
        self.measure(meter, live).await?;
        if !self.status.borrow().should_sleep() {
            return Ok(());
        }
        let record = self.driver.record(self.id)?;
        let is_new = self.status.borrow().known_since.elapsed() < ARRIVAL_MAX;
        if is_new && is_vm(&record.spec) && self.driver.qemu.describe(&record, live).await.is_err()
        {
            return Ok(());
        }
        let held = held.insert(self.hold_frames(&record.spec.port).await?);
        // Again, so that each frame is seen by one of the two sockets.
        self.measure(meter, live).await?;
        if !self.status.send_if_modified(|it| {
            it.is_away = it.should_sleep();
            it.is_away
        }) {
            return Ok(());
        }
        self.excuse_from_checks(true);
        if is_vm(&record.spec) {
            return self.put_away(slot, (&record, live), held).await;
        }
        self.status
            .send_modify(|it| it.journal.answer(true, now_ms(), |it| it.is_asleep = true));
        self.driver.host.cgroups.set_frozen(&self.id.hex(), true)?;
        // If this is lost, the next agent thaws it all the same.
        self.try_store(slot).await;
        Ok(())
    }

    fn keep_key(&self) -> Result<[u8; 32]> {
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

    /// Returns what has interrupted it.
    async fn save(
        &self,
        slot: &Slot,
        saving: impl Future<Output = Result<save::Saved>>,
        held: &mut Held,
    ) -> Result<Option<Cause>> {
        let mut status = self.status.subscribe();
        // The owner's request is carried out even under steady traffic.
        let is_asked = status.borrow().journal.request().is_some();
        let saved = tokio::select! {
            saved = saving => saved?,
            cause = held.until_traffic(&self.status), if !is_asked => return Ok(Some(cause)),
            it = status.wait_for(|it| !is_asked && it.should_wake().is_some() || !it.journal.orders.runs) => {
                return Ok(it?.should_wake().or(Some(Cause::Owner("its shutdown"))));
            }
        };
        nube_failpoint::reach("sleep-saved");
        self.status.send_modify(|status| {
            status.journal.answer(true, now_ms(), |it| {
                (it.is_asleep, it.saved_mib, it.lacks_guest_agent) =
                    (true, saved.bytes.div_ceil(1 << 20), !saved.has_guest_agent);
            })
        });
        self.store(slot).await?;
        Ok(None)
    }

    async fn put_away(
        &self,
        slot: &mut Slot,
        (record, live): (&Record, &Live),
        held: &mut Held,
    ) -> Result<()> {
        let qemu = &self.driver.qemu;
        // A tap that nobody has open loses its frames.
        let (saved, taps) = (qemu.describe(record, live).await?, live.taps()?);
        if saved.has_guest_agent {
            qemu.flush(self.id).await?;
        }
        // Without a journal, the next agent would not look for a paused VM.
        self.store(slot).await?;
        let saving = qemu.save(record, live, saved, self.keep_key()?);
        if let Some(interrupted) = self.save(slot, saving, held).await.transpose() {
            self.cancel_save(slot).await;
            held.replay();
            return interrupted.map(|cause| self.come_back(cause));
        }
        nube_failpoint::reach("sleep-journaled");
        live.retire();
        (slot.taps, slot.continues) = (taps, Some(live.reported.clone()));
        if let Err(error) = self
            .driver
            .end_processes(slot, self.id, Some(record.uid))
            .await
        {
            tracing::error!(instance = %self.id, %error, "a sleeping VM's process is left");
        }
        lock(&self.driver.reserved_mib).remove(&self.id);
        Ok(())
    }

    /// Lets the VM go on, if it has a process, and discards its saved memory.
    pub(super) async fn cancel_save(&self, slot: &Slot) {
        // First, because the guest may need the space, and must never be followed by this memory.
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
        crate::host::unless_absent(file.and_then(|it| it.sync_all()))
    }
}
