//! The owner's commands about scaling groups: create, update and delete.

use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};
use nube_types::limits::{
    SCALING_GROUP_SIZE_MAX, SCALING_GROUPS_PER_PROJECT_MAX, TARGETS_PER_LOAD_BALANCER_MAX,
};
use nube_types::{
    ImageId, LoadBalancerId, Name, ProjectId, ScalingGroupId, SshKeyId, TimestampMs, label,
};

use super::{Counts, Policy, ScalingGroup, Template, members, of_project, step, store};
use crate::cluster::event::Note;
use crate::compute::instance::{self, launch};
use crate::identity::project;
use crate::network::{network, security_group, subnet};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::{LoadBalancer, SshKey, resource};

/// A member's name adds a hyphen and eight digits, and is a DNS label.
const NAME_BYTES_MAX: usize = 63 - 9;
/// A member with this in place of a digest is outdated, whatever its group's template becomes.
const NO_TEMPLATE: u64 = 0;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateScalingGroup {
    #[n(0)]
    pub id: ScalingGroupId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub template: Template,
    #[n(4)]
    pub load_balancer: Option<LoadBalancerId>,
    #[n(5)]
    pub policy: PolicyChange,
    /// `None` for the minimum, but at least 1 if the maximum allows it.
    #[n(6)]
    pub desired: Option<u32>,
}

/// Fields of a [`Policy`]. What is `None` stays as it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct PolicyChange {
    #[n(0)]
    pub min: Option<u32>,
    #[n(1)]
    pub max: Option<u32>,
    #[n(2)]
    pub cpu_target_percent: Option<u32>,
    #[n(3)]
    pub cooldown_s: Option<u32>,
    #[n(4)]
    pub warmup_s: Option<u32>,
    #[n(5)]
    pub grace_s: Option<u32>,
    #[n(6)]
    pub drain_s: Option<u32>,
    /// 0 turns the check off.
    #[n(7)]
    pub ready_port: Option<u16>,
}

impl PolicyChange {
    fn applied_to(self, old: Policy) -> Policy {
        Policy {
            min: self.min.unwrap_or(old.min),
            max: self.max.unwrap_or(old.max),
            cpu_target_percent: self.cpu_target_percent.unwrap_or(old.cpu_target_percent),
            cooldown_s: self.cooldown_s.unwrap_or(old.cooldown_s),
            warmup_s: self.warmup_s.unwrap_or(old.warmup_s),
            grace_s: self.grace_s.unwrap_or(old.grace_s),
            drain_s: self.drain_s.unwrap_or(old.drain_s),
            ready_port: self.ready_port.or(old.ready_port).filter(|port| *port != 0),
        }
    }
}

/// What is `None` stays as it is. Any update lets a group that has given up try again.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UpdateScalingGroup {
    /// Another project's group is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub id: ScalingGroupId,
    #[n(2)]
    pub policy: PolicyChange,
    /// If `None`, it is moved into the policy's range.
    #[n(3)]
    pub desired: Option<u32>,
    #[n(4)]
    pub image: Option<ImageId>,
    #[n(5)]
    pub instance_type: Option<String>,
    #[cbor(n(6), with = "minicbor::bytes")]
    pub user_data_sealed: Option<Vec<u8>>,
    /// The keys apply to members that are launched later.
    #[n(7)]
    pub ssh_keys: Option<Vec<SshKeyId>>,
    /// Refuse if the group has changed since.
    #[n(8)]
    pub if_revision: Option<u64>,
    /// Replaces the whole template, for members that are launched later.
    #[n(9)]
    pub template: Option<Template>,
    #[cbor(n(10), skip_if = "std::ops::Not::not")]
    pub replaces_members: bool,
    #[n(11)]
    pub load_balancer: Option<LoadBalancerId>,
    #[cbor(n(12), skip_if = "std::ops::Not::not")]
    pub leaves_load_balancer: bool,
}

/// Refuses a value outside the range. `note` is appended to the refusal.
fn within(field: &str, value: u32, range: RangeInclusive<u32>, note: &str) -> Result<(), Refusal> {
    let min = range.start();
    let max = range.end();
    match range.contains(&value) {
        true => Ok(()),
        false => Err(Refusal::invalid(
            field,
            format!("{value} is not {min} to {max}{note}"),
        )),
    }
}

/// Returns the largest size of a group, and the end of a refusal that explains it.
fn size_max(load_balancer: Option<LoadBalancerId>) -> (u32, &'static str) {
    // The other half is for members that are being replaced.
    let balanced = u32::try_from(TARGETS_PER_LOAD_BALANCER_MAX / 2).unwrap_or(u32::MAX);
    match load_balancer {
        Some(_) => (balanced, " behind a load balancer"),
        None => (SCALING_GROUP_SIZE_MAX, ""),
    }
}

fn check_policy(group: &ScalingGroup) -> Result<(), Refusal> {
    let policy = group.policy;
    let (limit, note) = size_max(group.load_balancer);
    // In this order, because the defaults of the later ones follow from the earlier ones.
    for (field, size) in [
        ("min", policy.min),
        ("desired", group.desired),
        ("max", policy.max),
    ] {
        within(field, size, 0..=limit, note)?;
    }
    within("min", policy.min, 0..=policy.max, ", the maximum")?;
    let note = ", the group's range; change its minimum or maximum too";
    within("desired", group.desired, policy.min..=policy.max, note)?;
    within("cpu_target_percent", policy.cpu_target_percent, 0..=90, "")?;
    within("cooldown_seconds", policy.cooldown_s, 0..=86_400, "")?;
    within("warmup_seconds", policy.warmup_s, 0..=3_600, "")?;
    within("grace_seconds", policy.grace_s, 1..=7_200, "")?;
    within("drain_seconds", policy.drain_s, 0..=3_600, "")
}

fn check_keys(state: &State, project: ProjectId, keys: &[SshKeyId]) -> Result<(), Refusal> {
    let check = |id| resource::owned::<SshKey>(state, project, id).map(drop);
    keys.iter().try_for_each(check)
}

/// Adds the labels that make members the load balancer's targets.
fn add_target_labels(
    state: &State,
    group: &mut ScalingGroup,
    id: LoadBalancerId,
) -> Result<(), Refusal> {
    let balancer = resource::owned::<LoadBalancer>(state, group.project, &id)?;
    let name = &balancer.name;
    let template = &mut group.template;
    if balancer.network != template.network {
        let rule = format!("`{name}` is in another network than the members");
        return Err(Refusal::invalid("load_balancer", rule));
    }
    for (key, value) in &balancer.target_labels {
        let previous = template.labels.insert(key.clone(), value.clone());
        if let Some(conflicting) = previous.filter(|previous| previous != value) {
            let rule = format!("`{name}` selects {key}={value}, so leave out {key}={conflicting}");
            return Err(Refusal::invalid("labels", rule));
        }
    }
    Ok(())
}

pub(crate) fn create(state: &mut State, command: &CreateScalingGroup) -> Result<Outcome, Refusal> {
    let project = command.project;
    let change = command.policy;
    project::find(state, project)?;
    if command.name.as_str().len() > NAME_BYTES_MAX {
        let rule = format!("at most {NAME_BYTES_MAX} characters, because members' names add 9");
        return Err(Refusal::invalid("name", rule));
    }
    resource::check_name(of_project(state, project), &command.name)?;
    resource::check_id::<ScalingGroup>(state, &command.id)?;
    let count = of_project(state, project).count();
    resource::check_room("scaling groups", count, SCALING_GROUPS_PER_PROJECT_MAX)?;
    // The default maximum grows to fit the requested minimum and size.
    let mut defaults = Policy::default();
    let sizes = change.min.into_iter().chain(command.desired);
    defaults.max = sizes.fold(defaults.max, u32::max);
    let policy = change.applied_to(defaults);
    let mut group = ScalingGroup {
        id: command.id,
        project,
        name: command.name.clone(),
        template: command.template.clone(),
        load_balancer: command.load_balancer,
        policy,
        desired: command.desired.unwrap_or(policy.min.max(policy.max.min(1))),
        scaled_at: state.time,
        counts: Counts::default(),
        obstacle: None,
        failures: 0,
        crashes: 0,
        failed_at: TimestampMs(0),
        last_failure: String::new(),
        retry_at: TimestampMs(0),
        created_at: state.time,
        revision: state.index,
    };
    check_policy(&group)?;
    adopt_template(state, &mut group)?;
    store(state, group);
    Ok(Outcome::Made(command.id.0))
}

/// Adds the load balancer's labels to the group's template, and checks that it can be launched.
fn adopt_template(state: &State, group: &mut ScalingGroup) -> Result<(), Refusal> {
    let project = group.project;
    if let Some(id) = group.load_balancer {
        add_target_labels(state, group, id)?;
    }
    let template = &group.template;
    label::check(&template.labels).map_err(|rule| Refusal::invalid("labels", rule))?;
    network::find(state, project, template.network)?;
    let subnets = subnet::subnets(state, template.network);
    if let Some(id) = template
        .subnets()
        .find(|id| subnets.iter().all(|subnet| subnet.id != *id))
    {
        return Err(resource::absent::<crate::Subnet>(&id));
    }
    security_group::chosen(
        state,
        project,
        Some(template.network),
        &template.security_groups,
    )?;
    check_keys(state, project, &template.ssh_keys)?;
    launch::check_image_and_type(state, &step::launch_of(state, group, Vec::new()), false).map(drop)
}

pub(crate) fn update(state: &mut State, command: &UpdateScalingGroup) -> Result<Outcome, Refusal> {
    let before = resource::owned::<ScalingGroup>(state, command.project, &command.id)?;
    resource::check_revision(Kind::ScalingGroup, before.revision, command.if_revision)?;
    let mut group = before.clone();
    group.policy = command.policy.applied_to(group.policy);
    let nearest = group.desired.max(group.policy.min).min(group.policy.max);
    group.desired = command.desired.unwrap_or(nearest);
    let kept_balancer = before
        .load_balancer
        .filter(|_| !command.leaves_load_balancer);
    group.load_balancer = command.load_balancer.or(kept_balancer);
    let has_new_balancer =
        group.load_balancer.is_some() && group.load_balancer != before.load_balancer;
    check_policy(&group)?;
    if let Some(template) = &command.template {
        group.template = template.clone();
        adopt_template(state, &mut group)?;
    } else if let Some(id) = command.load_balancer {
        add_target_labels(state, &mut group, id)?;
        label::check(&group.template.labels).map_err(|rule| Refusal::invalid("labels", rule))?;
    }
    // These digests differ only by a new template as a whole, and not by the fields changed below.
    let old_digest = before.template.digest();
    let new_digest = group.template.digest();
    let template = &mut group.template;
    template.image = command.image.unwrap_or(template.image);
    if let Some(name) = &command.instance_type {
        template.instance_type.clone_from(name);
    }
    if let Some(sealed) = &command.user_data_sealed {
        template.user_data_sealed.clone_from(sealed);
    }
    if let Some(keys) = &command.ssh_keys {
        check_keys(state, command.project, keys)?;
        template.ssh_keys.clone_from(keys);
    }
    // A group whose type was retired can still be resized.
    if group.template.digest() != before.template.digest() {
        launch::check_image_and_type(state, &step::launch_of(state, &group, Vec::new()), false)?;
    }
    if group.desired != before.desired {
        group.scaled_at = state.time;
    }
    group.obstacle = None;
    group.failures = 0;
    group.retry_at = TimestampMs(0);
    group.crashes = 0;
    change_members(state, group.id, |member, now| {
        // A whole new template applies only to later launches, so current members stay current.
        if member.template == old_digest {
            member.template = new_digest;
        }
        if command.replaces_members {
            member.template = NO_TEMPLATE;
        }
        if has_new_balancer {
            member.moved_at = Some(now);
        }
    });
    group.last_failure.clear();
    store(state, group);
    Ok(Outcome::Made(command.id.0))
}

/// Passes each member and the current time to `change`, and stores the members that it changes.
fn change_members(
    state: &mut State,
    group: ScalingGroupId,
    change: impl Fn(&mut super::GroupMember, TimestampMs),
) {
    for before in Vec::from_iter(members(state, group).copied()) {
        let mut member = before;
        change(&mut member, state.time);
        if member != before {
            state.group_members.put(member);
        }
    }
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: ScalingGroupId,
) -> Result<Outcome, Refusal> {
    resource::owned::<ScalingGroup>(state, project, &id)?;
    let instances = members(state, id).filter_map(|member| state.instances.get(&member.instance));
    let instances: Vec<_> = instances.cloned().collect();
    for instance in &instances {
        crate::reference::check_unused(state, instance)?;
    }
    for instance in instances {
        instance::power::delete(state, instance);
    }
    state.scaling_groups.remove(&id);
    crate::label::forget(state, Kind::ScalingGroup, id.0);
    Ok(Outcome::Done)
}

fn note(action: &'static str, state: &State, id: ScalingGroupId) -> Option<Note> {
    let group = state.scaling_groups.get(&id)?;
    let Policy { min, max, .. } = group.policy;
    let desired = group.desired;
    let image = group.template.image;
    let size = &group.template.instance_type;
    let note = Note::about::<ScalingGroup>(action, state, &id).in_project(group.project);
    Some(note.detail(format!("size {desired} of {min} to {max}, {size}, {image}")))
}

pub(crate) fn note_create(state: &State, command: &CreateScalingGroup) -> Option<Note> {
    note("scaling_group.create", state, command.id)
}

pub(crate) fn note_update(state: &State, command: &UpdateScalingGroup) -> Option<Note> {
    note("scaling_group.update", state, command.id)
}

pub(crate) fn note_delete(state: &State, _: ProjectId, id: ScalingGroupId) -> Option<Note> {
    note("scaling_group.delete", state, id)
}
