//! What the core publishes: the state of each instance, what on this host belongs to no
//! known instance, and which image files are in use.

use std::collections::BTreeMap;

use nube_proto::v1::{InstanceStage, InstanceState};
use nube_types::InstanceId;

use super::slot::Slot;
use super::{Core, Output};
use crate::image;
use crate::reconciler::instance::Phase;
use crate::reconciler::plan::LeasePermit;
use crate::reconciler::report;
use crate::reconciler::report::Change;

impl Core {
    /// Publishes the state of an instance once it is on disk, so that a crash cannot take
    /// back what was reported. A failure is published at once: a full disk may be its
    /// cause, and a crash that forgets it only causes one more try.
    pub(super) fn show(&mut self, id: InstanceId) {
        let Some(slot) = self.slots.get(&id) else {
            return;
        };
        if !slot.is_durable() && !slot.has_failed() {
            return;
        }
        let mut observed = report::observe(&slot.machine);
        if self.permit(slot) != LeasePermit::Start && slot.waits_for_lease() {
            observed.reason = "it starts when a leader grants this host a lease".to_owned();
            // Otherwise the leader would conclude that the guest powered itself off.
            observed.found_dead |= observed.state() == InstanceState::Stopped;
        }
        let is_resuming = slot.is_resuming && matches!(slot.machine.phase, Phase::Starting(_));
        match (observed.state(), self.paused.contains(&id)) {
            (InstanceState::Running | InstanceState::Stopping, true) => {
                observed.set_stage(InstanceStage::Paused);
            }
            (InstanceState::Starting, _) if is_resuming => {
                observed.set_stage(InstanceStage::Continued);
            }
            _ => {}
        }
        if self.view.instances.get(&id) != Some(&observed) {
            self.change(Change::Instance(id, Box::new(observed)));
        }
    }

    pub(super) fn show_resuming(&mut self, id: InstanceId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.is_resuming = true;
            self.show(id);
        }
    }

    /// Publishes what the driver cannot explain, and instances that the leader does not list.
    pub(super) fn show_unknown(&mut self) {
        let mut unknown = self.unexplained.clone();
        let ids = self.slots.index().unlisted.clone();
        let unlisted = |slot: &&Slot| {
            let is_arriving = self.incoming.contains_key(&slot.machine.id);
            !slot.is_being_dropped() && !is_arriving
        };
        unknown.extend(
            ids.iter()
                .filter_map(|id| self.slots.get(id))
                .filter(unlisted)
                .map(|slot| {
                    format!(
                        "instance {} is not in the controllers' list; it is left alone",
                        slot.machine.id
                    )
                }),
        );
        if self.view.unknown != unknown {
            self.change(Change::Unknown(unknown));
        }
    }

    pub(super) fn change(&mut self, change: Change) {
        self.view.apply(change.clone());
        self.outputs.push(Output::Show(change));
    }

    /// Keeps images in the cache, also those of stopped guests, whose disks depend on them.
    pub(super) fn pin_images(&mut self) {
        let expected = self
            .expected()
            .flat_map(|spec| spec.media_images().chain([&spec.image]))
            .flat_map(image::files);
        let mut pinned: BTreeMap<String, u64> = expected.collect();
        pinned.extend(self.slots.index().files.keys().cloned());
        self.outputs.push(Output::PinImages(pinned));
    }
}
