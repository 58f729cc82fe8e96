//! Instances that move to this host. The storage task receives them, and the core takes each over
//! when it has arrived. Until then the core only keeps its image and its lease.

use std::collections::BTreeMap;
use std::sync::Arc;

use nube_types::InstanceId;

use super::Core;
use super::slot::Slot;
use crate::driver::Recovered;
use crate::guest::GuestSpec;
use crate::reconciler::instance::record::Found;
use crate::reconciler::instance::{Ending, Phase};
use crate::sandbox::watch::GuestEnded;

#[derive(Debug)]
pub struct Incoming {
    spec: Option<Arc<GuestSpec>>,
    /// An exit may be reported before the arrival is.
    pub ended: Option<GuestEnded>,
}

impl Core {
    /// Returns the specifications of the instances that are moving here.
    pub(super) fn expected(&self) -> impl Iterator<Item = &GuestSpec> {
        self.incoming
            .values()
            .filter_map(|incoming| incoming.spec.as_deref())
    }

    /// Replaces the list of incoming instances, and keeps the exits that were already reported.
    pub(super) fn expect(&mut self, list: BTreeMap<InstanceId, Option<Arc<GuestSpec>>>) {
        let mut before = std::mem::take(&mut self.incoming);
        for (id, spec) in list {
            let ended = before.remove(&id).and_then(|incoming| incoming.ended);
            self.incoming.insert(id, Incoming { spec, ended });
        }
        self.pin_images();
        self.prolong();
    }

    /// Takes over an instance that has arrived.
    pub(super) fn arrived(&mut self, recovered: Recovered, was_live: bool) {
        let (spec, found) = Found::from_recovered(recovered);
        let id = spec.instance;
        // The step is repeated until the leader has committed its result.
        if self
            .slots
            .get(&id)
            .is_some_and(|slot| slot.machine.touched || slot.desired.is_some())
        {
            return;
        }
        let mut slot = Slot::recovered(id, None, found, Some(spec));
        // After a cold move the instance is off on purpose, and was not found dead.
        if !was_live && matches!(slot.machine.phase, Phase::Stopped(_)) {
            slot.machine.phase = Phase::Stopped(Ending::Asked);
        }
        self.slots.insert(id, slot);
        match self
            .incoming
            .get_mut(&id)
            .and_then(|incoming| incoming.ended.take())
        {
            Some(ended) => self.guest_ended(ended),
            None => self.settle(id),
        }
    }
}
