//! Instances that move away from this host. None of them may boot here, because the target may take
//! over at any time, and this host learns of that only later.

use std::collections::BTreeSet;

use nube_types::InstanceId;

#[derive(Debug, Default)]
pub struct Departures {
    listed: BTreeSet<InstanceId>,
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

    /// Returns those whose move has ended. Call it with the list of instances, which tells a switch
    /// from an abort.
    pub fn release(&mut self) -> BTreeSet<InstanceId> {
        &std::mem::replace(&mut self.held, self.listed.clone()) - &self.listed
    }
}
