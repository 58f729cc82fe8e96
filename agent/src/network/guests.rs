//! The registry of guests that have a port on this host. The driver writes it and the network task
//! watches it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nube_types::InstanceId;
use tokio::sync::watch;

use crate::guest::GuestSpec;
use crate::host::process;
use crate::host::process::Run;

pub type Present = BTreeMap<InstanceId, Guest>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guest {
    pub spec: Arc<GuestSpec>,
    pub asked: Arc<Asked>,
    /// Start of the latest run, on `host::clock`; `None` before the first.
    pub started_ms: Option<u64>,
    /// Counts the creations of the devices of its further interfaces. New devices need new rules.
    pub interfaces_made: u64,
}

/// When a guest last asked each service, on `host::clock`; 0 if not since this agent started.
#[derive(Debug, Default)]
pub struct Asked {
    pub dhcp_ms: AtomicU64,
    pub metadata_ms: AtomicU64,
    /// The end of its last sleep, or the largest number during one.
    pub asleep_until_ms: AtomicU64,
}

impl Asked {
    /// Sets one of the times to now.
    pub fn note(time: &AtomicU64) {
        time.store(crate::host::clock::boot_time_ms(), Ordering::Relaxed);
    }

    /// Whether one of the times is later than `started_ms`.
    pub fn since(time: &AtomicU64, started_ms: u64) -> bool {
        time.load(Ordering::Relaxed) > started_ms
    }
}

/// All values are equal, so that a request to a service does not count as a change of the guest.
impl PartialEq for Asked {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Asked {}

impl Deref for Guest {
    type Target = GuestSpec;

    fn deref(&self) -> &GuestSpec {
        &self.spec
    }
}

#[derive(Debug)]
pub struct Guests {
    present: watch::Sender<Present>,
}

impl Default for Guests {
    fn default() -> Self {
        Self {
            present: watch::Sender::new(Present::new()),
        }
    }
}

impl Guests {
    /// Records that a guest's port was created or changed.
    pub fn insert(&self, guest: &GuestSpec) {
        self.present.send_if_modified(|present| {
            let previous = present.get(&guest.instance);
            if previous.is_some_and(|previous| *previous.spec == *guest) {
                return false;
            }
            let started_ms = previous.and_then(|previous| previous.started_ms);
            let interfaces_made = previous.map_or(0, |previous| previous.interfaces_made);
            let spec = Arc::new(guest.clone());
            let asked = previous
                .map(|previous| Arc::clone(&previous.asked))
                .unwrap_or_default();
            present.insert(
                guest.instance,
                Guest {
                    spec,
                    asked,
                    started_ms,
                    interfaces_made,
                },
            );
            true
        });
    }

    /// Records that a run was started or adopted.
    pub fn started(&self, instance: InstanceId, run: &Run) {
        let started_ms = Some(process::started_ms(run));
        self.present.send_if_modified(|present| {
            let Some(guest) = present.get_mut(&instance) else {
                return false;
            };
            let has_changed = guest.started_ms != started_ms;
            guest.started_ms = started_ms;
            has_changed
        });
    }

    /// Records that the guest's further interfaces, if it has any, have new devices.
    pub fn interfaces_made(&self, guest: &GuestSpec) {
        self.present.send_if_modified(|present| {
            let wired = present
                .get_mut(&guest.instance)
                .filter(|_| !guest.wiring.interfaces.is_empty());
            wired.map(|present| present.interfaces_made += 1).is_some()
        });
    }

    pub fn asked(&self, instance: InstanceId) -> Arc<Asked> {
        let present = self.present.borrow();
        present
            .get(&instance)
            .map(|guest| Arc::clone(&guest.asked))
            .unwrap_or_default()
    }

    pub fn remove(&self, instance: InstanceId) {
        self.present
            .send_if_modified(|present| present.remove(&instance).is_some());
    }

    /// Whether a guest besides this one belongs to a network.
    pub fn are_in(&self, network_number: u32, besides: InstanceId) -> bool {
        let present = self.present.borrow();
        let mut others = present.iter().filter(|(instance, _)| **instance != besides);
        others.any(|(_, guest)| guest.port.network_number == network_number)
    }

    pub fn watch(&self) -> watch::Receiver<Present> {
        self.present.subscribe()
    }
}
