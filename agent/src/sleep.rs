//! Which instances sleep, and what keeps the others awake. `driver::local::sleep` acts on this.
//!
//! The reconciler does not see sleep: to it, one run lasts from a start to a stop.

mod journal;
mod status;
pub mod traffic;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nube_proto::agent::v1::{AwakeReport, SleepReport, agent_message};
use nube_types::InstanceId;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::timeout;

pub use self::journal::{Journal, SleepSettings, report};
pub use self::status::{Cause, Status};
use crate::error::DriverError;
use crate::host::lock;

const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The limit on a wake. It leaves time for a large VM on a slow disk.
pub const WAKE_MAX: Duration = Duration::from_secs(600);

/// The error of a key update that is recorded, and that the wake will finish.
pub const KEYS_WAIT: &str = "it is asleep";

/// The shared status of one instance. Its task and those who wait for its wake subscribe to it.
pub type Sleeper = watch::Sender<Status>;

/// Returns the milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    now.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The instances that can sleep, and those that are held awake.
#[derive(Debug, Default)]
pub struct Sleepers {
    by_instance: Mutex<BTreeMap<InstanceId, Sleeper>>,
    /// Is notified when the result of [`Self::tracked`] has changed.
    pub changed: Notify,
    /// Is notified when a journal has a new entry.
    pub journal_changed: Notify,
}

/// Keeps an instance awake until it is dropped.
pub struct KeepAwake {
    sleepers: Arc<Sleepers>,
    instance: InstanceId,
    cause: Cause,
}

impl Drop for KeepAwake {
    fn drop(&mut self) {
        let mut sleepers = lock(&self.sleepers.by_instance);
        let Some(sleeper) = sleepers.get(&self.instance) else {
            return;
        };
        sleeper.send_modify(|status| status.release(&self.cause));
        if sleeper.borrow().is_vacant() {
            sleepers.remove(&self.instance);
        }
    }
}

impl Sleepers {
    /// Returns the status of an instance that can sleep.
    pub fn get(&self, id: InstanceId) -> Option<Sleeper> {
        lock(&self.by_instance)
            .get(&id)
            .filter(|sleeper| sleeper.borrow().is_tracked)
            .cloned()
    }

    /// Returns the instances that can sleep. Each of them gets a task.
    pub fn tracked(&self) -> BTreeMap<InstanceId, Sleeper> {
        let mut sleepers = lock(&self.by_instance).clone();
        sleepers.retain(|_, sleeper| sleeper.borrow().is_tracked);
        sleepers
    }

    /// Changes an instance's status, and from then on counts it among those that can sleep.
    pub fn track(&self, id: InstanceId, change: impl FnOnce(&mut Status)) -> Sleeper {
        let mut sleepers = lock(&self.by_instance);
        let sleeper = sleepers.entry(id).or_default();
        sleeper.send_modify(|status| {
            change(status);
            if !std::mem::replace(&mut status.is_tracked, true) {
                self.changed.notify_one();
            }
        });
        sleeper.clone()
    }

    pub fn forget(&self, id: InstanceId) {
        lock(&self.by_instance).remove(&id);
        self.changed.notify_one();
    }

    /// Applies the leader's settings. An instance can sleep once they have brought a key for it.
    pub fn apply_settings(&self, orders_by_instance: Vec<(InstanceId, SleepSettings)>) {
        for (id, orders) in orders_by_instance {
            if orders.key.is_some() || self.get(id).is_some() {
                self.track(id, |status| status.apply_settings(orders));
            }
        }
    }

    /// Returns whether the instance is asleep, or on its way into or out of sleep.
    pub fn is_suspended(&self, id: InstanceId) -> bool {
        self.get(id)
            .is_some_and(|sleeper| sleeper.borrow().is_suspended)
    }

    pub async fn until_awake(&self, id: InstanceId) {
        if let Some(mut status) = self.get(id).map(|sleeper| sleeper.subscribe()) {
            // The wait fails if the instance is removed.
            drop(status.wait_for(|status| !status.is_suspended).await);
        }
    }

    /// Wakes the instance if it sleeps, and keeps it awake while the result lives.
    pub async fn keep_awake(
        self: &Arc<Self>,
        id: InstanceId,
        cause: Cause,
    ) -> Result<KeepAwake, DriverError> {
        let mut status = {
            let mut sleepers = lock(&self.by_instance);
            let sleeper = sleepers.entry(id).or_default();
            sleeper.send_modify(|status| status.keep_awake(cause.clone()));
            sleeper.subscribe()
        };
        let hold = KeepAwake {
            sleepers: Arc::clone(self),
            instance: id,
            cause,
        };
        let failures = status.borrow().failures;
        let is_awake_or_failed =
            |status: &Status| !status.is_suspended || status.failures != failures;
        match timeout(WAKE_MAX, status.wait_for(is_awake_or_failed)).await {
            Ok(Ok(status)) if status.journal.lacks_room() && status.is_suspended => {
                Err(DriverError::host("wake", "no host has room for it"))
            }
            Ok(Ok(status)) if status.is_suspended => {
                Err(DriverError::host("wake", &status.journal.last.problem))
            }
            Ok(_) => Ok(hold),
            Err(elapsed) => Err(DriverError::host("wake", elapsed)),
        }
    }

    /// Explains why the instance is awake.
    pub fn awake(&self, id: InstanceId) -> AwakeReport {
        AwakeReport {
            because: self
                .get(id)
                .map(|sleeper| sleeper.borrow().awake_because())
                .unwrap_or_default(),
        }
    }

    /// Returns the journal entries that the leader has not confirmed, if there are any.
    pub fn report(&self) -> Option<SleepReport> {
        report(
            lock(&self.by_instance)
                .iter()
                .map(|(id, sleeper)| sleeper.borrow().journal.message(*id)),
            now_ms(),
        )
    }

    pub async fn send_reports(self: Arc<Self>, leader: mpsc::Sender<agent_message::Message>) {
        loop {
            tokio::select! {
                () = self.journal_changed.notified() => {}
                () = tokio::time::sleep(REPORT_EVERY) => {}
            }
            if let Some(report) = self.report()
                && leader
                    .send(agent_message::Message::Sleep(report))
                    .await
                    .is_err()
            {
                return;
            }
        }
    }
}
