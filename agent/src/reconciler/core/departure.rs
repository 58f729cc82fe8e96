//! Instances that move away from this host. None of them may boot here, because the target may
//! take over at any time, and this host learns of that only later.

use std::collections::BTreeSet;

use nube_types::InstanceId;

#[derive(Debug, Default)]
pub struct Departures {
    /// The departures in the leader's last list.
    listed: BTreeSet<InstanceId>,
    /// The listed instances, and those that have left the list since the last release.
    held: BTreeSet<InstanceId>,
}

impl Departures {
    pub fn list(&mut self, listed: BTreeSet<InstanceId>) {
        self.held.extend(&listed);
        self.listed = listed;
    }

    pub fn holds(&self, id: InstanceId) -> bool {
        self.held.contains(&id)
    }

    /// Returns the instances whose move has ended. Call it with the list of instances, which tells
    /// a switch from an abort.
    pub fn release(&mut self) -> BTreeSet<InstanceId> {
        let held_before = std::mem::replace(&mut self.held, self.listed.clone());
        &held_before - &self.listed
    }
}
