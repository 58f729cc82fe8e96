//! C27: a guest runs only with its room, a wait is not billed as running, and no device has two users.

use std::collections::BTreeSet;

use crate::cluster::node::device;
use crate::compute::room::queue;
use crate::{InstanceState, State};

pub(super) fn broken(state: &State, violations: &mut Vec<String>) {
    for instance in state.instances.iter() {
        let id = instance.id;
        let executes = matches!(
            instance.state,
            InstanceState::Starting | InstanceState::Running
        ) && !instance.is_asleep();
        if executes && !instance.holds_room() {
            violations.push(format!("C27: {id} runs without room"));
        }
        if instance.state == InstanceState::Pending
            && !instance.holds_room()
            && instance.wait().is_none()
        {
            violations.push(format!("C27: {id} is pending, and in no queue"));
        }
        if instance.wait().is_some() && instance.holds_room() {
            violations.push(format!("C27: {id} waits for room that it has"));
        }
        if instance.wait().is_some()
            && instance.is_metered(state)
            && state.overruns.get(&id).is_none()
        {
            violations.push(format!("C27: {id} is billed while it waits"));
        }
    }
    let waiting = state
        .instances
        .iter()
        .filter(|instance| instance.wait().is_some());
    if waiting.count() != state.derived.waiting.len()
        || queue::in_order(state).any(|instance| instance.wait().is_none())
    {
        violations.push("A5: the queue for room differs from its instances".to_owned());
    }
    for host in state.hosts() {
        let mut free = BTreeSet::from_iter(host.devices.iter().map(|offer| offer.number));
        for (number, user) in device::users(state, host.facts.id) {
            if !free.remove(&number) {
                violations.push(format!("C27: {} has a device that is not free", user.id));
            }
        }
    }
}
