//! C24: the children of a project together never have more than its quota.

use crate::identity::child;
use crate::{Quota, State};

pub(super) fn check(state: &State, violations: &mut Vec<String>) {
    for parent in state.parents.iter() {
        let id = parent.project;
        let children =
            child::living(state, id).filter_map(|child| state.projects.get(&child.project));
        let children = Vec::from_iter(children);
        let quotas = children
            .iter()
            .fold(Quota::NONE, |sum, child| sum.plus(&child.quota));
        if quotas != parent.delegated || children.len() != parent.children as usize {
            violations.push(format!("C24: the sums of {id} differ from its children"));
        }
        let quota = state
            .projects
            .get(&id)
            .map_or(Quota::NONE, |parent| parent.quota);
        if quotas.minus(&quota) != Quota::NONE {
            violations.push(format!(
                "C24: the children of {id} have more than its quota"
            ));
        }
        for child in children {
            let used = state.project_use(child.id);
            if used.instances > child.quota.instances
                || used.vcpus > child.quota.vcpus
                || used.memory_mib > child.quota.memory_mib
            {
                violations.push(format!("C24: {} uses more than its quota", child.id));
            }
        }
    }
}
