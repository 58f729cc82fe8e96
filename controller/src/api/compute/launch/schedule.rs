//! Chooses the hosts of a launch.

use std::collections::BTreeSet;

use nube_present::text::amount_mib;
use nube_scheduler::{Decision, Request};
use nube_state::cluster::node::device;
use nube_state::compute::room;
use nube_state::network::{network, uplink};
use nube_state::{Explanation, HostFailurePolicy, Node, State};
use nube_types::ability::Ability;
use nube_types::{Mib, NodeId};
use tonic::Status;

use super::{ValidatedLaunch, devices};
use crate::api::storage::snapshot::can_resume;
use crate::context::Context;
use crate::placement;
use crate::placement::fleet::{Hosts, Kept};
use crate::placement::lessons::{self, Reservations};
use crate::wire::status;

/// The result of scheduling the instances in order, each taking the earlier ones into account.
pub struct Placed {
    /// The host and explanation of each instance that was placed.
    pub chosen: Vec<(NodeId, Explanation)>,
    pub refusal: Option<Status>,
    /// The hosts have only the disk space now, so the instances wait for the rest.
    pub must_wait: bool,
}

/// Above this number of hosts times instances, only the chosen hosts are explained, so that
/// explanations do not slow down a large launch.
const CHECKED_MAX: usize = 20_000;

/// Chooses hosts on a view. Capacity is reserved only by `apply`.
pub fn place(context: &Context, state: &State, validated: &ValidatedLaunch) -> Placed {
    place_among(context, state, validated, &mut context.hosts.at(state))
}

/// Like [`place`] for a previewed state, which must stay out of the shared index. It takes the host
/// `near` if that has room which no lesson needs.
pub fn place_near(
    context: &Context,
    staged: &State,
    validated: &mut ValidatedLaunch,
    near: Option<NodeId>,
) -> Placed {
    let for_lessons = needed_for_lessons(staged, validated);
    validated.node = near.filter(|host| !for_lessons.contains(host));
    let hosts = Hosts::default();
    let placed = place_among(context, staged, validated, &mut hosts.at(staged));
    match placed.refusal.is_some() && validated.node.take().is_some() {
        true => place_among(context, staged, validated, &mut hosts.at(staged)),
        false => placed,
    }
}

impl ValidatedLaunch {
    /// Plans the instances as those of a class with hours, which release their room whatever their type.
    pub fn release_room(&mut self) {
        if self.running_size.is_none() {
            let running @ (.., disk) = room::size_of(&self.size, !self.size.for_containers);
            self.placement.disk.0 += disk.0.saturating_sub(self.size.disk.0);
            self.running_size = Some(running);
        }
    }
}

/// Refuses launches that do not fit on the hosts together. Takes the room of those that would keep
/// theirs out of `reservations`.
pub fn check_room_for_all(
    context: &Context,
    state: &State,
    launches: &[ValidatedLaunch],
    has_hours: bool,
    reservations: &mut Reservations,
) -> Result<(), Status> {
    let hosts = Hosts::default();
    let mut hosts = hosts.at(state);
    for launch in launches {
        // A class with hours needs its vCPUs and memory only for its lessons, and VMs with
        // devices take turns.
        let may_wait = has_hours || launch.size.devices.is_some();
        let request = if may_wait {
            only_disk(launch)
        } else {
            launch.placement.clone()
        };
        let placed = place_once(context, state, (launch, &request), &mut hosts);
        placed.refusal.map_or(Ok(()), Err)?;
        for (node, _) in placed.chosen {
            hosts.fleet.reserve(node, &request);
            if launch.running_size.is_none() {
                reservations.take(node, (request.vcpus, request.memory, request.disk));
            }
        }
    }
    Ok(())
}

fn only_disk(launch: &ValidatedLaunch) -> Request {
    Request {
        vcpus: 0,
        memory: Mib(0),
        ..launch.placement.clone()
    }
}

/// Prefers hosts that have room now. Instances that release their room can also wait for it.
fn place_among(
    context: &Context,
    state: &State,
    validated: &ValidatedLaunch,
    hosts: &mut Kept,
) -> Placed {
    let at_once = place_once(context, state, (validated, &validated.placement), hosts);
    if at_once.refusal.is_none() || validated.running_size.is_none() {
        return at_once;
    }
    Placed {
        must_wait: true,
        ..place_once(context, state, (validated, &only_disk(validated)), hosts)
    }
}

/// Checks the needs that the scheduler does not see. An instance that starts now needs free devices.
/// One that will wait requests only disk space, and needs a host that is large enough to run it.
fn meets_other_needs(
    state: &State,
    host: &Node,
    launch: &ValidatedLaunch,
    request: &Request,
) -> bool {
    let need = launch.size.devices.as_deref();
    match launch.running_size {
        Some(running) if request.memory == Mib(0) => room::could_fit(host, running, need),
        _ => device::choose(state, host, need).is_some(),
    }
}

/// Returns the hosts on which an instance that keeps its room would take the room of a lesson. If
/// that is true of every host, the result is empty, so that [`lessons::check`] names the lesson.
fn needed_for_lessons(state: &State, launch: &ValidatedLaunch) -> BTreeSet<NodeId> {
    if launch.running_size.is_some() || launch.node.is_some() || !lessons::exist(state) {
        return BTreeSet::new();
    }
    let reservations = Reservations::of(state);
    let size = (launch.size.vcpus, launch.size.memory, Mib(0));
    let hosts = state.hosts().map(|host| host.facts.id);
    let (spare, needed): (BTreeSet<_>, _) = hosts.partition(|id| reservations.admit(*id, size));
    if spare.is_empty() { spare } else { needed }
}

fn place_once(
    context: &Context,
    state: &State,
    (validated, request): (&ValidatedLaunch, &Request),
    hosts: &mut Kept,
) -> Placed {
    let avoid = context.agents.to_avoid(&validated.placement);
    let network = validated
        .port
        .network
        .or(network::default_of(state, validated.project).map(|network| network.id));
    let is_unsuitable = |node: &Node| {
        network.is_some_and(|id| {
            uplink::why_unsuitable(state, node, id, &validated.size.name).is_some()
        })
    };
    // Skip hosts that do not suit the network. If none does, keep all, so `apply` names the cause.
    let skips_unsuitable =
        hosts.any_lacks(state, is_unsuitable) && !state.hosts().all(is_unsuitable);
    let needs_long_lease = validated.on_host_failure == HostFailurePolicy::Restore;
    let for_lessons = needed_for_lessons(state, validated);
    let is_allowed = |node: &Node| {
        let is_skipped =
            (skips_unsuitable && is_unsuitable(node)) || for_lessons.contains(&node.facts.id);
        !is_skipped
            && validated.node.is_none_or(|id| id == node.facts.id)
            && validated.volumes.allow(node)
            && validated
                .saved_memory
                .as_deref()
                .is_none_or(|memory| can_resume(node, memory))
            && meets_other_needs(state, node, validated, request)
            && (!needs_long_lease || node.can(Ability::Restores))
    };
    let is_limited = skips_unsuitable
        || needs_long_lease
        || !for_lessons.is_empty()
        || validated.size.devices.is_some()
        || request.memory == Mib(0)
        || validated.node.is_some()
        || validated.saved_memory.is_some()
        || !validated.volumes.is_empty();
    let mut allowed_fleet = is_limited.then(|| placement::among(state, is_allowed));
    let fleet = allowed_fleet.as_mut().unwrap_or(&mut hosts.fleet);

    let host_checks = fleet.hosts().len().saturating_mul(validated.names.len());
    let mut refusal = None;
    let on_no_capacity = |fleet: &nube_scheduler::Fleet, placed| {
        let decision = fleet.explain(request);
        let hosts = fleet.hosts().len();
        let lack = devices::missing_devices_error(fleet, request.driver);
        let spares_lessons = !for_lessons.is_empty();
        let error = || no_capacity_error(&decision, hosts, validated, placed, spares_lessons);
        refusal = Some(lack.unwrap_or_else(error));
    };
    fleet.start_group();
    let wanted = (request, validated.names.len());
    let explains_all = host_checks <= CHECKED_MAX;
    let chosen = placement::choose_many(state, fleet, wanted, &avoid, explains_all, on_no_capacity);
    Placed {
        chosen,
        refusal,
        must_wait: false,
    }
}

/// Builds the error for a lack of capacity, after `placed` instances have found a host.
/// `spares_lessons` means that hosts were left out, because lessons need their room.
fn no_capacity_error(
    decision: &Decision,
    hosts: usize,
    validated: &ValidatedLaunch,
    placed: usize,
    spares_lessons: bool,
) -> Status {
    let mut text = format!("no host can take a {}", validated.size.name);
    if placed > 0 {
        text = format!(
            "only {placed} of {} fit; {text} more",
            validated.names.len()
        );
    }
    if !validated.volumes.is_empty() {
        text += " with these volumes";
    }
    if spares_lessons {
        text += " beside the room of the week's lessons";
    }
    if hosts == 0 && validated.saved_memory.is_some() {
        return status::no_capacity(format!(
            "{text} with this memory, which needs the accelerator that saved it, and a QEMU that is no older"
        ));
    }
    if hosts == 0 && validated.running_size.is_some() {
        let devices = validated.size.devices.as_deref();
        let offer = devices.map(|need| format!(" and offers {} `{}`", need.count, need.name));
        let offer = offer.unwrap_or_default();
        return status::no_capacity(format!("{text}: none is large enough{offer}"));
    }
    if hosts == 0 && validated.volumes.is_empty() && !spares_lessons {
        return status::no_capacity(format!("{text}: there are no hosts yet"));
    }
    let saved_mib = validated
        .running_size
        .map_or(0, |(.., disk)| disk.0.saturating_sub(validated.size.disk.0));
    let lacks_disk = decision
        .verdicts()
        .any(|verdict| verdict.refused_for() == "disk");
    if saved_mib > 0 && lacks_disk {
        let saved = amount_mib(saved_mib);
        text += &format!(", which needs {saved} more of disk, for the memory that it saves");
    }
    if !validated.sees_hosts {
        let advice = "try another size, zone or accelerator, or fewer at once";
        return status::no_capacity(format!("{text}; {advice}"));
    }
    status::no_capacity(format!("{text}:\n{}", decision.summary()))
}
