//! A host keeps the image of each of its instances, also of stopped ones. The image is reserved on
//! its disk, once for all of them.

use nube_types::{ImageId, Mib, NodeId};

use crate::cluster::version;
use crate::compute::instance::Instance;
use crate::state::{Derived, State};
use crate::table::tally;

/// Returns the value of [`Instance::pinned`] for a new disk of this image.
pub fn size(state: &State, image: ImageId) -> Option<Mib> {
    let image = state.images.get(&image);
    let image = image.filter(|_| version::current(state) >= version::ACCOUNTING)?;
    // A container's archive is also unpacked.
    let unpacked = image
        .is_for_containers()
        .then_some(image.spec.virtual_size_bytes);
    let sizes = image.blobs().map(|file| file.size_bytes).chain(unpacked);
    Some(Mib(sizes.fold(0, u64::saturating_add).div_ceil(1 << 20)))
}

/// Returns what the node must reserve for one more instance of the image.
pub(crate) fn missing(state: &State, node: NodeId, image: ImageId, size: Option<Mib>) -> Mib {
    let is_missing = |size: &Mib| !state.derived.pinned.contains_key(&(node, image, *size));
    size.filter(is_missing).unwrap_or_default()
}

/// Returns what all images of an instance reserve on a host that has none of them.
pub fn total(instance: &Instance) -> Mib {
    let sizes = instance.images().filter_map(|(_, size)| size);
    Mib(sizes.map(|size| size.0).fold(0, u64::saturating_add))
}

impl Derived {
    pub(crate) fn pin(&mut self, instance: &Instance, is_added: bool) {
        for (image, size) in instance.images() {
            if let Some(size) = size
                && tally(&mut self.pinned, (instance.node, image, size), is_added)
            {
                self.count_disk(instance.node, size, is_added);
            }
        }
    }
}
