//! The invariant that ties scaling groups to their instances.

use crate::compute::instance::DesiredState;
use crate::state::State;

/// C14: a group's members are exactly its undeleted instances, and its size is within its range.
pub(super) fn broken(state: &State, violations: &mut Vec<String>) {
    let living = state
        .instances
        .iter()
        .filter(|instance| instance.desired != DesiredState::Deleted);
    let mut owned: Vec<_> = living
        .filter_map(|instance| Some((instance.scaling_group?, instance.id)))
        .collect();
    owned.sort_unstable();
    let listed = state
        .group_members
        .iter()
        .map(|member| (member.group, member.instance));
    if !listed.eq(owned) {
        violations.push("C14: the members of groups differ from their instances".to_owned());
    }
    for group in state.scaling_groups.iter() {
        if !(group.policy.min..=group.policy.max).contains(&group.desired) {
            violations.push(format!("C14: the size of {} is out of range", group.id));
        }
    }
}
