//! The registry of guests that have a port on this host. The driver writes it and the network task
//! watches it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use nube_types::InstanceId;
use tokio::sync::watch;

use crate::guest::GuestSpec;
use crate::host::process;
use crate::host::process::Run;

pub type Present = BTreeMap<InstanceId, Guest>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guest {
    pub spec: Arc<GuestSpec>,
    /// Start of the latest run, on `host::clock`; `None` before the first.
    pub started_ms: Option<u64>,
}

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
            let known = present.get(&guest.instance);
            if known.is_some_and(|known| *known.spec == *guest) {
                return false;
            }
            let started_ms = known.and_then(|known| known.started_ms);
            let spec = Arc::new(guest.clone());
            present.insert(guest.instance, Guest { spec, started_ms });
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
            let news = guest.started_ms != started_ms;
            guest.started_ms = started_ms;
            news
        });
    }

    pub fn remove(&self, instance: InstanceId) {
        self.present
            .send_if_modified(|present| present.remove(&instance).is_some());
    }

    /// Whether a guest besides this one belongs to a network.
    #[must_use]
    pub fn are_in(&self, network_number: u32, besides: InstanceId) -> bool {
        let present = self.present.borrow();
        let mut others = present.iter().filter(|(instance, _)| **instance != besides);
        others.any(|(_, guest)| guest.port.network_number == network_number)
    }

    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Present> {
        self.present.subscribe()
    }
}
