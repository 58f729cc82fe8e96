//! Client operations on scaling groups. They are drawn from the reference state, so they may be
//! outdated when they are applied.

use nube_state::command::{CreateScalingGroup, PolicyChange, UpdateScalingGroup};
use nube_state::compute::scaling_group::{self, Template};
use nube_state::network::network;
use nube_state::{Command, HostNeeds, ScalingGroup, State};
use nube_types::{Labels, ProjectId, ScalingGroupId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::{LARGER, TYPE, name};

/// More or larger groups would make runs longer.
const GROUPS_MAX: usize = 3;
const SIZE_MAX: u32 = 5;

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let group = scaling_group::of_project(state, project).choose(random);
    Some(match random.random_range(0..100) {
        0..=5 if state.scaling_groups.len() < GROUPS_MAX => create(random, state, project, fresh)?,
        6..=13 => update(random, group?),
        14 => Command::DeleteScalingGroup(project, group?.id),
        _ => return None,
    })
}

fn create(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Option<Command> {
    let image = nube_state::storage::image::of_project(state, project).next()?;
    let keys = state.ssh_keys.iter().filter(|key| key.project == project);
    let template = Template {
        instance_type: TYPE.to_owned(),
        image: image.id,
        ssh_keys: keys.map(|key| key.id).take(1).collect(),
        user_data_sealed: Vec::new(),
        labels: Labels::new(),
        needs: HostNeeds::default(),
        network: network::default_of(state, project)?.id,
        subnet: None,
        security_groups: Vec::new(),
        disk: None,
        extras: None,
    };
    Some(Command::CreateScalingGroup(Box::new(CreateScalingGroup {
        id: ScalingGroupId(random.random()),
        project,
        name: name(fresh),
        template,
        load_balancer: None,
        policy: PolicyChange {
            max: Some(SIZE_MAX),
            cpu_target_percent: random.random_bool(0.5).then_some(50),
            warmup_s: Some(random.random_range(0..3)),
            // Below the time that a run has to converge.
            grace_s: Some(30),
            ready_port: random.random_bool(0.3).then_some(22),
            ..PolicyChange::default()
        },
        desired: Some(random.random_range(0..=SIZE_MAX)),
    })))
}

/// A new type starts a rollout, and the earlier one a rollback.
fn update(random: &mut StdRng, group: &ScalingGroup) -> Command {
    let size = random.random_range(0..=SIZE_MAX);
    let instance_type = [TYPE, LARGER][random.random_range(0..2_usize)];
    Command::UpdateScalingGroup(Box::new(UpdateScalingGroup {
        project: group.project,
        id: group.id,
        policy: PolicyChange::default(),
        desired: random.random_bool(0.7).then_some(size),
        image: None,
        instance_type: random.random_bool(0.4).then(|| instance_type.to_owned()),
        user_data_sealed: None,
        ssh_keys: None,
        if_revision: random.random_bool(0.2).then_some(group.revision),
        template: None,
        replaces_members: random.random_bool(0.1),
        load_balancer: None,
        leaves_load_balancer: random.random_bool(0.1),
    }))
}
