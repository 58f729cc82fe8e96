//! Whether something fits on a host.

use nube_types::Mib;

use super::{Node, NodeUse};
use crate::compute::room::Size;

impl Node {
    /// Returns whether more is reserved than the host offers.
    pub fn exceeded_by(&self, used: &NodeUse) -> bool {
        u64::from(used.vcpus) > self.vcpus_promised_max()
            || used.memory > self.memory_promised_max()
            || used.disk > self.disk_promised_max()
    }

    /// Returns why these sizes do not fit on top of what is used; `None` when they do.
    pub fn misfit(&self, used: &NodeUse, vcpus: u32, memory: Mib, disk: Mib) -> Option<String> {
        if let Some(why) = self.why_closed() {
            return Some(why.to_owned());
        }
        if used.evictions > 0 {
            let count = used.evictions;
            return Some(format!("it must first clean up {count} evicted instances"));
        }
        self.shortage(used, (vcpus, memory, disk))
    }

    /// Returns why the host gets no new instances, if it gets none.
    pub fn why_closed(&self) -> Option<&'static str> {
        if !self.reachable {
            Some("its agent does not answer")
        } else if self.drained {
            Some("it is drained")
        } else if self.awaits_inspection {
            Some("it is being searched for displaced disks")
        } else {
            self.impairment.as_ref().map(|_| "it has a problem")
        }
    }

    /// Describes the first resource of which too little is free.
    pub fn shortage(&self, used: &NodeUse, (vcpus, memory, disk): Size) -> Option<String> {
        let resources = [
            (
                "vcpus",
                u64::from(vcpus),
                u64::from(used.vcpus),
                self.vcpus_promised_max(),
            ),
            (
                "memory MiB",
                memory.0,
                used.memory.0,
                self.memory_promised_max().0,
            ),
            ("disk MiB", disk.0, used.disk.0, self.disk_promised_max().0),
        ];
        resources
            .into_iter()
            .find_map(|(resource, needed, reserved, total)| {
                let free = total.saturating_sub(reserved);
                (needed > free)
                    .then(|| format!("{resource}: needs {needed}, {free} of {total} free"))
            })
    }
}
