//! The leader's loops for scaling groups: one proposes their steps, and one follows CPU targets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use nube_proto::v1::ScalingGroupState;
use nube_scheduler::{Fleet, Request};
use nube_state::cluster::node::device;
use nube_state::cluster::operation::moves;
use nube_state::command::{NewInstance, StepScalingGroup};
use nube_state::compute::room;
use nube_state::compute::scaling_group::autoscale::{Load, Window};
use nube_state::compute::scaling_group::{GroupMember, Phase, members, plan, step};
use nube_state::network::uplink;
use nube_state::{Command, Explanation, Instance, InstanceType, Node, ScalingGroup, State};
use nube_telemetry::writer::MetricsWriter;
use nube_types::limits::TICK_MS;
use nube_types::{InstanceId, NodeId, ScalingGroupId};

use super::replace::Avoid;
use super::{leading_term, propose};
use crate::agents::metrics::measure;
use crate::auth::secret;
use crate::context::{Context, SharedContext};
use crate::placement;
use crate::placement::fleet::Hosts;
use crate::placement::lessons::{self, Reservations};
use crate::wire::convert;

const EVERY: Duration = Duration::from_millis(TICK_MS / 2);
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// Groups that are measured at the same time.
const AT_ONCE: usize = 16;
const MILLICORES_PER_PERCENT: u64 = 10;

/// Generates a new instance's id and its public SSH host key.
pub type Identify<'a> = &'a mut dyn FnMut() -> (InstanceId, String);

pub fn write_metrics(writer: &mut MetricsWriter<'_>, state: &State) {
    let groups = state.scaling_groups.iter();
    let groups: Vec<_> = groups
        .map(|group| convert::group_condition(state, group))
        .map(|(condition, _)| condition)
        .collect();
    let counts = [
        ("steady", ScalingGroupState::Steady),
        ("changing", ScalingGroupState::Changing),
        ("blocked", ScalingGroupState::Blocked),
        ("gave_up", ScalingGroupState::GaveUp),
    ];
    let counts = counts.map(|(word, wanted)| {
        (
            word,
            groups
                .iter()
                .filter(|condition| **condition == wanted)
                .count(),
        )
    });
    writer.gauges(
        "nube_scaling_groups",
        "Scaling groups by state",
        "state",
        counts,
    );
}

/// The other members of the instance's group by host, if it is in one.
pub(super) fn peers_by_host(state: &State, instance: &Instance) -> Option<BTreeMap<NodeId, u32>> {
    let group = state.scaling_groups.get(&instance.scaling_group?)?;
    Some(members_by_host(state, group, Some(instance.id)))
}

/// The members that count for the spread, by the host that they are on or are moving to.
fn members_by_host(
    state: &State,
    group: &ScalingGroup,
    except: Option<InstanceId>,
) -> BTreeMap<NodeId, u32> {
    let moving: BTreeMap<InstanceId, NodeId> = moves::under_way(state).collect();
    let digest = group.template.digest();
    let mut by_host = BTreeMap::new();
    let is_counted = |member: &&GroupMember| {
        let serves = member.phase != Phase::Unhealthy || moving.contains_key(&member.instance);
        member.template == digest
            && member.phase != Phase::Leaving
            && serves
            && Some(member.instance) != except
    };
    let staying = members(state, group.id).filter(is_counted);
    for instance in staying.filter_map(|member| state.instances.get(&member.instance)) {
        let node = moving.get(&instance.id).unwrap_or(&instance.node);
        *by_host.entry(*node).or_default() += 1;
    }
    by_host
}

/// Chooses hosts for up to `count` new members.
fn place(
    state: &State,
    group: &ScalingGroup,
    (size, count): (InstanceType, u32),
    hosts: &Hosts,
    avoid: Avoid<'_>,
) -> Vec<(NodeId, Explanation)> {
    let template = &group.template;
    let releases = room::is_released(state, group.project, &size);
    let (vcpus, memory, disk) = match releases {
        true => room::size_of(&size, !size.for_containers),
        false => (size.vcpus, size.memory, size.disk),
    };
    let needed = (
        vcpus,
        memory,
        placement::with_image(state, template.image, disk),
    );
    let mut request = placement::request(state, template.image, needed, &template.needs);
    let devices = size.devices.as_deref();
    let gives_way = releases && !size.for_containers && devices.is_none();
    let reservations = (!gives_way && lessons::exist(state)).then(|| Reservations::of(state));
    let project = state.projects.get(&group.project);
    let image = state.images.get(&template.image);
    if let Some(Ok(needed)) = project
        .zip(image)
        .map(|(project, image)| project.isolation_of_host(image))
    {
        request.isolation = request.isolation.max(placement::isolation(needed));
    }
    let by_host = members_by_host(state, group, None);
    let avoid = avoid(&request);
    let extras = template.extras();
    let mut index = hosts.at(state);
    let is_unsuitable = |node: &Node| {
        uplink::why_unsuitable(state, node, template.network, &template.instance_type).is_some()
    };
    // Skip unsuitable hosts only if a suitable one exists. Otherwise `apply` refuses with the real
    // cause, whereas a lack of capacity would make an update delete a member.
    let skips_some = index.any_lacks(state, is_unsuitable) && !state.hosts().all(is_unsuitable);
    let is_allowed = |node: &Node| {
        let spares_lessons = reservations
            .as_ref()
            .is_none_or(|reserved| reserved.admit(node.facts.id, needed));
        let is_suitable = !(skips_some && is_unsuitable(node)) && extras.allows(&node.facts.zone);
        is_suitable && spares_lessons && device::choose(state, node, devices).is_some()
    };
    let is_limited =
        skips_some || !extras.places.is_empty() || devices.is_some() || reservations.is_some();
    let mut allowed_fleet = is_limited.then(|| placement::among(state, is_allowed));
    let fleet = allowed_fleet.as_mut().unwrap_or(&mut index.fleet);
    let mut chosen = spread(state, fleet, (&request, count), by_host, &avoid);
    if let Some(mut reservations) = reservations {
        chosen.retain(|(node, _)| {
            let is_admitted = reservations.admit(*node, needed);
            if is_admitted {
                reservations.take(*node, needed);
            }
            is_admitted
        });
    }
    chosen
}

/// Chooses, up to `count` times, the host with the fewest members in the zone with the fewest.
pub(super) fn spread(
    state: &State,
    fleet: &mut Fleet,
    (request, count): (&Request, u32),
    by_host: BTreeMap<NodeId, u32>,
    avoid: &[NodeId],
) -> Vec<(NodeId, Explanation)> {
    let mut by_zone = BTreeMap::<&String, u32>::new();
    for facts in state.hosts().map(|node| &node.facts) {
        if request.zone.as_ref().is_none_or(|zone| *zone == facts.zone) {
            *by_zone.entry(&facts.zone).or_default() += by_host.get(&facts.id).unwrap_or(&0);
        }
    }
    fleet.start_group();
    for (node, count) in by_host {
        fleet.add_to_group(node, count);
    }
    let mut chosen = Vec::new();
    let mut candidates = BTreeMap::new();
    while chosen.len() < count as usize
        && let Some((&zone, _)) = by_zone.iter().min_by_key(|(_, count)| **count)
    {
        // A zone's hosts are chosen at its first turn, enough for all missing members.
        let in_zone = candidates.entry(zone).or_insert_with(|| {
            let zonal_request = Request {
                zone: Some(zone.clone()),
                ..request.clone()
            };
            let wanted = (&zonal_request, count as usize - chosen.len());
            placement::choose_many(state, fleet, wanted, avoid, false, |_, _| ()).into_iter()
        });
        let Some(best) = in_zone.next() else {
            by_zone.remove(zone);
            continue;
        };
        *by_zone.entry(zone).or_default() += 1;
        chosen.push(best);
    }
    fleet.start_group();
    chosen
}

/// The group's next step, if one is due. No I/O.
pub fn next_step(
    state: &State,
    group: &ScalingGroup,
    hosts: &Hosts,
    avoid: Avoid<'_>,
    identify: Identify<'_>,
) -> Option<Command> {
    let plan = plan::plan(state, group);
    if !plan.is_due(state, group) {
        return None;
    }
    let (chosen, wanted) = match step::admit(state, group, plan.launch) {
        Ok((size, count @ 1..)) => (place(state, group, (size, count), hosts, avoid), count),
        // `apply` finds the same refusal, and records it.
        Ok(_) | Err(_) => (Vec::new(), 0),
    };
    let is_full = chosen.len() < wanted as usize;
    let candidate = |(node, explanation)| {
        let (id, ssh_host_public_key) = identify();
        Some(NewInstance {
            id,
            name: step::member_name(group, id)?,
            node,
            ssh_host_public_key,
            explanation: Some(explanation),
        })
    };
    Some(Command::StepScalingGroup(StepScalingGroup {
        id: group.id,
        candidates: chosen.into_iter().filter_map(candidate).collect(),
        template: group.template.digest(),
        is_full,
    }))
}

/// The steps of all groups. Groups may choose the same capacity; the loser tries again.
fn due(context: &Context) -> Vec<Command> {
    let state = context.views.now();
    let avoid = |request: &Request| context.agents.to_avoid(request);
    let mut identify = || {
        let id = InstanceId(rand::random());
        (id, secret::public_text(&context.secret().ssh_host_key(id)))
    };
    let step = |group| next_step(&state, group, &context.hosts, &avoid, &mut identify);
    state.scaling_groups.iter().filter_map(step).collect()
}

pub async fn run(context: SharedContext) {
    let mut has_more = false;
    loop {
        if !std::mem::take(&mut has_more) {
            tokio::time::sleep(EVERY).await;
        }
        let term =
            leading_term(&context).filter(|_| !context.views.now().scaling_groups.is_empty());
        let Some(term) = term else { continue };
        let shared = Arc::clone(&context);
        // A panic aborts the process, so the task fails only when the runtime shuts down.
        let Ok(commands) = tokio::task::spawn_blocking(move || due(&shared)).await else {
            return;
        };
        let members_before = context.views.now().group_members.len();
        for chunk in commands.chunks(super::PROPOSALS_AT_ONCE) {
            let propose_step = |command: &Command| propose(&context, term, command.clone());
            futures::future::join_all(chunk.iter().map(propose_step)).await;
        }
        let launched = context
            .views
            .now()
            .group_members
            .len()
            .saturating_sub(members_before);
        // A step launches a limited number, so after that many the next round starts at once.
        has_more = launched >= plan::LAUNCHES_MAX as usize;
    }
}

/// Returns the group's CPU load, or `None` unless most healthy members were measured. New members
/// are left out, because their use is not representative.
async fn load(context: &Context, state: &State, group: &ScalingGroup) -> Option<Load> {
    let healthy = members(state, group.id).filter(|member| member.phase == Phase::Healthy);
    let healthy: Vec<_> = healthy
        .filter_map(|member| state.instances.get(&member.instance))
        .collect();
    let healthy_count = healthy.len();
    let percent = |metrics: nube_proto::v1::InstanceMetrics| {
        let percent = u64::from(metrics.current?.cpu_millicores)
            .checked_div(u64::from(metrics.vcpus) * MILLICORES_PER_PERCENT)?;
        Some(percent.min(100))
    };
    // A sleeping member is not measured, and counts as idle.
    let (asleep, awake): (Vec<_>, Vec<_>) = healthy
        .into_iter()
        .partition(|instance| instance.is_asleep());
    let measured = measure(context, awake, None).await;
    let measured: Vec<u64> = measured
        .into_iter()
        .filter_map(percent)
        .chain(asleep.iter().map(|_| 0))
        .collect();
    let average = measured
        .iter()
        .sum::<u64>()
        .checked_div(measured.len() as u64)?;
    (measured.len() * 2 > healthy_count).then_some(Load {
        members: u32::try_from(healthy_count).ok()?,
        cpu_percent: u32::try_from(average).ok()?,
    })
}

/// Measures the groups that have a CPU target, and proposes new sizes. A group's window of
/// measurements is dropped when it loses its target, or this controller its leadership.
pub async fn follow_cpu(context: SharedContext) {
    let mut windows = BTreeMap::<ScalingGroupId, Window>::new();
    loop {
        tokio::time::sleep(MEASURE_EVERY).await;
        let mut earlier = std::mem::take(&mut windows);
        let Some(term) = leading_term(&context) else {
            continue;
        };
        let state = context.views.now();
        let groups = state.scaling_groups.iter();
        let groups: Vec<_> = groups
            .filter(|group| group.policy.cpu_target_percent > 0)
            .collect();
        let loads: Vec<_> = groups
            .iter()
            .map(|group| load(&context, &state, group))
            .collect();
        let loads: Vec<_> = futures::stream::iter(loads)
            .buffered(AT_ONCE)
            .collect()
            .await;
        for (group, load) in groups.into_iter().zip(loads) {
            let mut window = earlier.remove(&group.id).unwrap_or_default();
            if let Some(command) = window.observe(group, state.time, load) {
                // A failure is logged, and the next measurement leads to the same proposal.
                propose(&context, term, Command::AutoscaleGroup(command))
                    .await
                    .ok();
            }
            windows.insert(group.id, window);
        }
    }
}
