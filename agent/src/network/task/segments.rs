//! The network task's step for segments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::Task;
use crate::network::segment::plan::Plan;

/// The configuration of segments that was last applied to the kernel.
#[derive(Debug, Default)]
pub(super) struct Applied {
    /// The plan of each network, by its number.
    plans: BTreeMap<u32, Plan>,
    /// The segments on which each other host may send. It is `None` until that has been applied.
    senders: Option<BTreeMap<Ipv4Addr, BTreeSet<u32>>>,
}

impl Task {
    /// Applies the plans that have changed, and returns whether that succeeded.
    pub(super) async fn settle_segments(&mut self) -> bool {
        let mut senders = BTreeMap::<Ipv4Addr, BTreeSet<u32>>::new();
        for (segment, hosts) in self
            .configured
            .values()
            .flat_map(|network| network.segments.tunnels())
        {
            for host in hosts {
                senders.entry(*host).or_default().insert(segment);
            }
        }
        let mut is_complete = true;
        if self.segments.senders.as_ref() != Some(&senders) {
            let admitted = self.parts.networks.admit_segments(senders.clone()).await;
            is_complete = self.done("admit the frames of segments", admitted);
            self.segments.senders = is_complete.then_some(senders);
        }

        let applied = &mut self.segments.plans;
        applied.retain(|number, plan| {
            self.configured
                .get(number)
                .is_some_and(|network| network.segments == *plan)
        });
        let changed = self
            .configured
            .iter()
            .filter(|(number, _)| !applied.contains_key(number));
        for (number, plan) in
            Vec::from_iter(changed.map(|(number, network)| (*number, network.segments.clone())))
        {
            let result = self.parts.networks.apply_segments(number, &plan).await;
            match self.done("configure segments", result) {
                true => drop(self.segments.plans.insert(number, plan)),
                false => is_complete = false,
            }
        }
        is_complete
    }
}
