//! What being in a group means for the commands that change one instance.

use nube_types::InstanceId;

use crate::cluster::version;
use crate::compute::instance::Instance;
use crate::outcome::Refusal;
use crate::state::State;

impl Instance {
    /// Returns whether a group may delete and replace it at any time.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.scaling_group.is_some()
    }

    pub(crate) fn check_protection(&self) -> Result<(), Refusal> {
        if self.protected && self.is_replaceable() {
            let rule =
                "a scaling group must be able to delete its members; clone this one to keep it";
            return Err(Refusal::invalid("delete_protection", rule));
        }
        Ok(())
    }
}

impl State {
    /// Takes the instance out of its group when its deletion is requested.
    pub(crate) fn end_membership(&mut self, instance: &Instance) {
        if let Some(group) = instance.scaling_group {
            self.group_members.remove(&(group, instance.id));
        }
    }

    /// Restarts a member's grace period once a move has decided on which host it goes on.
    pub(crate) fn renew_grace(&mut self, id: InstanceId) {
        let group = self
            .instances
            .get(&id)
            .and_then(|instance| instance.scaling_group);
        if let Some(group) = group.filter(|_| version::current(self) >= version::V2) {
            let now = Some(self.time);
            self.group_members
                .update(&(group, id), |member| member.moved_at = now);
        }
    }
}
