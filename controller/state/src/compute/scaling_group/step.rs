//! Carries out a group's plan. The leader contributes only the new members' ids and hosts.

use minicbor::{Decode, Encode};
use nube_types::limits::INSTANCES_PER_LAUNCH_MAX;
use nube_types::retry::Backoff;
use nube_types::{InstanceId, Mib, Name, ScalingGroupId, TimestampMs};

use super::plan::{self, Plan};
use super::{GroupMember, Obstacle, Phase, ScalingGroup, store};
use crate::billing::budget;
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::command::{LaunchInstances, LaunchOptions, NewInstance, SetLabels};
use crate::compute::instance::{self, HostFailurePolicy, launch};
use crate::identity::project;
use crate::network::load_balancer;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::storage::volume;
use crate::{InstanceType, Kind, label, resource};

/// The pause after a launch that fell short. After a failed member it doubles with each failure.
pub const RETRY_MS: u64 = 10_000;
const LAUNCH_RETRIES: Backoff = Backoff::Doubling {
    first_ms: RETRY_MS,
    max_ms: RETRY_MS << super::FAILURES_MAX,
};
/// Replacing members that are younger than this also causes pauses, from the second time on.
const YOUNG_MS: u64 = 15 * 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StepScalingGroup {
    #[n(0)]
    pub id: ScalingGroupId,
    /// The candidates are used in order, as far as the plan needs them.
    #[n(1)]
    pub candidates: Vec<NewInstance>,
    /// The [`super::Template::digest`] that their hosts were chosen for.
    #[n(2)]
    pub template: u64,
    /// No host fits another candidate.
    #[n(3)]
    pub is_full: bool,
}

/// Returns a member's name, which ends in the first eight hex digits of its id. It is `None` if the
/// group's name is no host name, which the API refuses.
pub fn member_name(group: &ScalingGroup, id: InstanceId) -> Option<Name> {
    Name::new(&format!("{}-{:08x}", group.name, id.0 >> 32)).ok()
}

/// Returns the command that launches these members. The first one's host selects their subnet.
pub(super) fn launch_of(
    state: &State,
    group: &ScalingGroup,
    instances: Vec<NewInstance>,
) -> LaunchInstances {
    let mut template = group.template.clone();
    let extras = group.template.extras();
    let host = instances
        .first()
        .and_then(|first| state.nodes.get(&first.node));
    if let Some(place) = host.and_then(|node| extras.place(&node.facts.zone)) {
        (template.needs.zone, template.subnet) = place.clone();
    }
    template
        .ssh_keys
        .retain(|id| state.ssh_keys.get(id).is_some());
    LaunchInstances {
        project: group.project,
        instance_type: template.instance_type,
        image: template.image,
        ssh_keys: template.ssh_keys,
        user_data_sealed: template.user_data_sealed,
        labels: template.labels,
        instances,
        if_revision: None,
        on_host_failure: HostFailurePolicy::Keep,
        needs: template.needs,
        network: Some(template.network),
        subnet: template.subnet,
        address: None,
        security_groups: template.security_groups,
        image_named: None,
        options: Some(LaunchOptions {
            disk: template.disk,
            behavior: extras.behavior,
            public_address: extras.public_address,
            without_public_ipv6: extras.without_public_ipv6,
            ..LaunchOptions::default()
        }),
        expose: None,
        segments: None,
        sleep_policy: extras.sleep_policy,
        new_volumes: Some(extras.new_volumes).filter(|volumes| !volumes.is_empty()),
    }
}

/// Returns whether a new member may get an elastic address at its launch.
pub fn needs_public_address(state: &State, group: &ScalingGroup) -> bool {
    let by_subnet =
        || crate::network::subnet::may_give_public_addresses(state, group.template.network);
    group
        .template
        .extras()
        .public_address
        .unwrap_or_else(by_subnet)
}

/// Returns the size of a new member, and how many of `wanted` the project may have: at least one.
pub fn admit(
    state: &State,
    group: &ScalingGroup,
    wanted: u32,
) -> Result<(InstanceType, u32), Refusal> {
    budget::admit(state, group.project)?;
    let (image, mut size) =
        launch::check_image_and_type(state, &launch_of(state, group, Vec::new()), false)?;
    project::find(state, group.project)?.isolation_of_host(&image)?;
    let Mib(volumes_mib) = volume::bound::total(&group.template.extras().new_volumes);
    size.disk.0 = size.disk.0.saturating_add(volumes_mib);
    let rows = project::quota_rows(state, group.project, &size, 1);
    project::check(&rows)?;
    // Each quota has room for this many members, or sets no limit if a member uses none of it.
    let rooms = rows
        .iter()
        .filter_map(|row| (row.limit - row.used).checked_div(row.asked))
        .filter_map(|room| u32::try_from(room).ok());
    Ok((size, rooms.fold(wanted, u32::min)))
}

/// Launches up to `wanted` of the command's candidates, and returns what has stopped it, if
/// anything.
fn launch_members(
    state: &mut State,
    group: &ScalingGroup,
    command: &StepScalingGroup,
    wanted: u32,
) -> Result<(), Obstacle> {
    let (_, admitted) = admit(state, group, wanted)?;
    let mut remaining = &command.candidates[..command.candidates.len().min(admitted as usize)];
    let extras = group.template.extras();
    let is_misplaced = |candidate: &NewInstance| {
        state
            .nodes
            .get(&candidate.node)
            .is_some_and(|node| !extras.allows(&node.facts.zone))
    };
    if remaining.iter().any(is_misplaced) {
        // The places have changed since the hosts were chosen.
        return Ok(());
    }
    // With places, the subnet depends on the host, so each member needs a launch of its own.
    let mut batch_size = if extras.places.is_empty() {
        INSTANCES_PER_LAUNCH_MAX as usize
    } else {
        1
    };
    while !remaining.is_empty() {
        let (new, later) = remaining.split_at(batch_size.min(remaining.len()));
        let batch = launch_of(state, group, new.to_vec());
        match launch::launch_into(state, &batch, Some(group.id), false) {
            Ok(_) => remaining = later,
            // A launch is all or nothing, and there may be addresses for some.
            Err(Refusal::NoAddress | Refusal::NoElasticAddress | Refusal::QuotaExceeded { .. })
                if new.len() > 1 =>
            {
                batch_size = 1;
                continue;
            }
            // The next step has new candidates.
            Err(
                Refusal::StalePlacement { .. } | Refusal::IdTaken(_) | Refusal::NameTaken { .. },
            ) => {
                return Ok(());
            }
            Err(refusal) => return Err(refusal.into()),
        }
        for new in new {
            state.group_members.put(GroupMember {
                group: group.id,
                instance: new.id,
                template: command.template,
                phase: Phase::Starting,
                since: state.time,
                moved_at: None,
                has_answered: false,
            });
        }
        for (kind, labels) in [
            (Kind::RootDisk, &extras.root_disk_labels),
            (Kind::Port, &extras.port_labels),
        ] {
            for new in new.iter().filter(|_| !labels.is_empty()) {
                label::set(
                    state,
                    &SetLabels::adding(group.project, kind, new.id.0, labels),
                )?;
            }
        }
    }
    match command.is_full && command.candidates.len() < admitted as usize {
        true => Err(Obstacle::NoHost),
        false => Ok(()),
    }
}

fn describe_defect(state: &State, group: &ScalingGroup, id: InstanceId) -> Option<String> {
    let instance = state.instances.get(&id)?;
    let defect = plan::defect(state, group, instance)?;
    Some(bounded(&format!("{}: {defect}", instance.name)))
}

/// Records why members are deleted, counts crashes and failures, and pauses launches after them.
fn record_failures(state: &mut State, group: &mut ScalingGroup, plan: &Plan) {
    let note = |action, state: &State, detail| {
        let note = Note::about::<ScalingGroup>(action, state, &group.id);
        note.in_project(group.project).detail(detail)
    };
    let replaced = plan
        .replaced
        .iter()
        .filter_map(|id| describe_defect(state, group, *id));
    let replaced = replaced.map(|why| note("scaling_group.replace", state, why));
    let mut notes: Vec<Note> = replaced.collect();
    let failure = plan.failed.and_then(|id| describe_defect(state, group, id));
    notes.extend(
        failure
            .clone()
            .map(|why| note("scaling_group.failure", state, why)),
    );
    state.notes.extend(notes);
    // A crash is the replacement of a young member that had served.
    let created = |id| state.instances.get(id).map(|instance| instance.created_at);
    let is_recent = |at: TimestampMs| state.time.since_ms(at) < YOUNG_MS;
    let crashed = plan
        .replaced
        .iter()
        .filter(|id| !plan::is_excused(state, **id));
    if crashed.filter_map(created).any(is_recent) && !plan.makes_room {
        let follows_earlier_crash = is_recent(group.retry_at.max(group.failed_at));
        let earlier_crashes = if follows_earlier_crash {
            group.crashes
        } else {
            0
        };
        group.crashes = earlier_crashes.saturating_add(1);
        group.failed_at = state.time;
        if let Some(doublings) = earlier_crashes.checked_sub(1) {
            pause(state, group, doublings);
        }
    }
    // A failure is a new member that has never served.
    if plan.has_succeeded {
        group.failures = 0;
        group.last_failure.clear();
    }
    if let Some(why) = failure {
        // Members that were launched together count once.
        if group.failures == 0 || plan.failed.as_ref().and_then(created) >= Some(group.failed_at) {
            pause(state, group, group.failures);
            group.failures += 1;
            group.failed_at = state.time;
        }
        group.last_failure = why;
    }
}

/// Blocks launches for [`RETRY_MS`], doubled this many times.
fn pause(state: &State, group: &mut ScalingGroup, doublings: u32) {
    let pause_ms = LAUNCH_RETRIES.pause_ms(doublings);
    group.retry_at = group
        .retry_at
        .max(TimestampMs(state.time.0.saturating_add(pause_ms)));
}

pub(crate) fn step(state: &mut State, command: &StepScalingGroup) -> Result<Outcome, Refusal> {
    let mut group = resource::get::<ScalingGroup>(state, &command.id)?.clone();
    let plan = plan::plan(state, &group);
    record_failures(state, &mut group, &plan);
    for member in &plan.changed {
        if member.phase == Phase::Leaving
            && let Some(instance) = state.instances.get(&member.instance).cloned()
        {
            load_balancer::drain_everywhere(state, &instance);
        }
        state.group_members.put(*member);
    }
    for id in &plan.delete {
        if let Some(instance) = state.instances.get(id).cloned() {
            instance::power::delete(state, instance);
        }
    }
    for id in &plan.restart {
        if let Some(instance) = state.instances.get(id).cloned() {
            instance::power::start(state, instance)?;
            // It gets the time for a boot, as after a move.
            let now = Some(state.time);
            state
                .group_members
                .update(&(group.id, *id), |member| member.moved_at = now);
        }
    }
    if plan.is_held {
        group.obstacle.get_or_insert(Obstacle::Refused);
    } else if plan.missing == 0 || plan.makes_room {
        group.obstacle = None;
    }
    if plan.makes_room {
        // A member holds its quota and capacity until its host has removed it.
        pause(state, &mut group, 0);
    }
    if plan.launch > 0 && command.template == group.template.digest() {
        group.obstacle = launch_members(state, &group, command, plan.launch).err();
        if group.obstacle.is_some() {
            pause(state, &mut group, 0);
        }
    }
    store(state, group);
    Ok(Outcome::Done)
}
