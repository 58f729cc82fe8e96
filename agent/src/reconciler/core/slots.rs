//! All instances of the core, with indexes, so that no input scans them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use nube_types::InstanceId;

use super::slot::Slot;
use crate::image;
use crate::reconciler::instance::Desire;

#[derive(Debug, Default)]
pub struct Slots {
    by_instance: BTreeMap<InstanceId, Slot>,
    /// The instances that may have changed since the index was updated.
    touched: BTreeSet<InstanceId>,
    index: Index,
}

#[derive(Debug, Default)]
pub struct Index {
    pub wakes: BTreeSet<(u64, InstanceId)>,
    pub leased: BTreeSet<InstanceId>,
    /// The instances that an expired lease affects, ordered by their lease extensions.
    pub fenceable: BTreeSet<(u64, InstanceId)>,
    /// The instances without a desired state.
    pub unlisted: BTreeSet<InstanceId>,
    /// How often each image file is needed, by its digest and its size in bytes.
    pub files: BTreeMap<(String, u64), u32>,
    entries: BTreeMap<InstanceId, Entry>,
}

/// The keys under which an instance is indexed.
#[derive(Debug, Default)]
struct Entry {
    wake_at_ms: Option<u64>,
    lease_extension_ms: u64,
    files: Vec<(String, u64)>,
}

impl Deref for Slots {
    type Target = BTreeMap<InstanceId, Slot>;

    fn deref(&self) -> &Self::Target {
        &self.by_instance
    }
}

impl Slots {
    pub fn get_mut(&mut self, id: &InstanceId) -> Option<&mut Slot> {
        self.touched.insert(*id);
        self.by_instance.get_mut(id)
    }

    pub fn get_or_new(&mut self, id: InstanceId) -> &mut Slot {
        self.touched.insert(id);
        self.by_instance.entry(id).or_insert_with(|| Slot::new(id))
    }

    pub fn insert(&mut self, id: InstanceId, slot: Slot) {
        self.touched.insert(id);
        self.by_instance.insert(id, slot);
    }

    pub fn remove(&mut self, id: &InstanceId) {
        self.touched.insert(*id);
        self.by_instance.remove(id);
    }

    pub fn index(&mut self) -> &Index {
        for id in std::mem::take(&mut self.touched) {
            self.index.update(id, self.by_instance.get(&id));
        }
        &self.index
    }
}

impl Index {
    /// Replaces an instance's entries. `slot` is `None` if it was removed.
    fn update(&mut self, id: InstanceId, slot: Option<&Slot>) {
        for (set, is_in) in [
            (&mut self.leased, slot.is_some_and(|slot| slot.leased)),
            (
                &mut self.unlisted,
                slot.is_some_and(|slot| slot.desired.is_none()),
            ),
        ] {
            match is_in {
                true => set.insert(id),
                false => set.remove(&id),
            };
        }
        // Take out its previous keys.
        let previous = self.entries.remove(&id).unwrap_or_default();
        previous
            .wake_at_ms
            .map(|at_ms| self.wakes.remove(&(at_ms, id)));
        self.fenceable.remove(&(previous.lease_extension_ms, id));
        for file in previous.files {
            let other_uses = self.files.remove(&file).filter(|count| *count > 1);
            self.files.extend(other_uses.map(|count| (file, count - 1)));
        }
        // Put in the current ones.
        let Some(slot) = slot else { return };
        let desired_images = slot
            .desired
            .as_ref()
            .and_then(|desired| match &desired.desire {
                Desire::Running(spec) => Some(spec.media_images().chain([&spec.image])),
                _ => None,
            });
        let images = slot
            .image
            .iter()
            .chain(desired_images.into_iter().flatten());
        let files: Vec<_> = images.flat_map(image::files).collect();
        for file in &files {
            *self.files.entry(file.clone()).or_default() += 1;
        }
        self.wakes.extend(slot.wake_at_ms.zip(Some(id)));
        self.fenceable.extend(
            slot.may_be_fenced()
                .then_some((slot.lease_extension_ms, id)),
        );
        self.entries.insert(
            id,
            Entry {
                wake_at_ms: slot.wake_at_ms,
                lease_extension_ms: slot.lease_extension_ms,
                files,
            },
        );
    }
}
