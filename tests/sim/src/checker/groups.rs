//! Checks the steps of scaling groups: they keep the number of members bounded (C14), and respect
//! quotas (C19) and spending limits (D9).

use nube_state::billing::budget;
use nube_state::cluster::operation;
use nube_state::command::StepScalingGroup;
use nube_state::compute::scaling_group::{FAILURES_MAX, GroupMember, Phase, members, plan};
use nube_state::{Command, ScalingGroup, State};

use super::hold;
use crate::marks::Marks;

#[derive(Default)]
pub struct Groups {
    /// The number of entries that added or removed a member, or changed its phase.
    pub changes: u64,
    digest: [u64; 4],
}

impl Groups {
    /// Call after every entry.
    pub fn applied(&mut self, state: &State, command: &Command, marks: &mut Marks) {
        let digest = state.group_members.digest();
        self.changes += u64::from(std::mem::replace(&mut self.digest, digest) != digest);
        let newest = state.events.iter().rev();
        for event in newest.take_while(|event| event.index == state.index) {
            match event.action.as_str() {
                "scaling_group.replace" => marks.hit("a group replaced a member"),
                "scaling_group.failure" => marks.hit("a new member of a group failed"),
                "scaling_group.scale" => marks.hit("a group was scaled automatically"),
                _ => {}
            }
        }
        if let Command::StepScalingGroup(step) = command
            && let Some(group) = state.scaling_groups.get(&step.id)
        {
            check_step(state, group, step);
            if group.obstacle.is_some() {
                marks.hit("a group was blocked");
            }
        }
    }
}

fn check_step(state: &State, group: &ScalingGroup, step: &StepScalingGroup) {
    let id = group.id;
    let index = state.index;
    let desired = group.desired as usize;
    // A member is not deleted during a backup that its owner has asked for.
    let is_backed_up = |member| {
        let mut own =
            operation::running(state).filter(|operation| operation.instance() == Some(member));
        own.any(|operation| operation.as_backup().is_some_and(|job| !job.is_scheduled))
    };
    // These groups have no load balancer, but a member drains if one selects it by its labels.
    let drain_ms = u64::from(group.policy.drain_s) * 1000;
    let is_draining = |member: &GroupMember| {
        member.phase == Phase::Leaving && state.time.since_ms(member.since) < drain_ms
    };
    let counted = || {
        members(state, id).filter(|member| !is_backed_up(member.instance) && !is_draining(member))
    };
    let total = counted().count();
    let digest = group.template.digest();
    let current = counted().filter(|member| member.template == digest);
    let current = current
        .filter(|member| member.phase != Phase::Unhealthy)
        .count();
    // Current, outdated and broken members are each limited to the size.
    hold("C14", current <= desired && total <= 3 * desired, || {
        format!("{id} of size {desired} has {current} current of {total} members at {index}")
    });
    let mut candidates = step.candidates.iter();
    if candidates.any(|new| state.instances.get(&new.id).is_some()) {
        let used = state.project_use(group.project).instances;
        let project = state.projects.get(&group.project);
        let fits = project.is_some_and(|project| used <= project.quota.instances);
        hold("C19", fits, || {
            format!("{id} launched past its quota at {index}")
        });
        hold("D9", budget::admit(state, group.project).is_ok(), || {
            format!("{id} launched past its spending limit at {index}")
        });
    }
}

/// Whether a group that lacks members pauses after a failure.
pub fn is_backing_off(state: &State) -> bool {
    state.scaling_groups.iter().any(|group| {
        group.failures < FAILURES_MAX
            && group.obstacle.is_none()
            && state.time < group.retry_at
            && plan::plan(state, group).missing > 0
    })
}

/// Describes a group that is neither steady nor blocked, and has not given up.
pub fn unsettled(state: &State) -> Option<String> {
    state.scaling_groups.iter().find_map(|group| {
        let plan = plan::plan(state, group);
        let counts = group.counts;
        let is_busy = counts.starting > 0 || !plan.changed.is_empty() || !plan.delete.is_empty();
        let is_steady = members(state, group.id).count() == group.desired as usize
            && (counts.healthy, counts.outdated) == (group.desired, 0);
        let is_stuck = group.obstacle.is_some() || group.failures >= FAILURES_MAX;
        let ScalingGroup { id, desired, .. } = group;
        let is_settled = !is_busy && (is_steady || is_stuck);
        (!is_settled).then(|| format!("{id} of size {desired} still has {counts:?}"))
    })
}
