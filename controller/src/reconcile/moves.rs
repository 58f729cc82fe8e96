//! The leader's loop that chooses the targets of queued moves.

use std::collections::BTreeSet;
use std::time::Instant;

use nube_proto::host::is_older_qemu;
use nube_scheduler::{Fleet, Request};
use nube_state::apply;
use nube_state::cluster::operation;
use nube_state::cluster::operation::moves::Step;
use nube_state::cluster::operation::moves::begin::{self, Load};
use nube_state::command::EvacuateNode;
use nube_state::storage::backup::Origin;
use nube_state::{Accelerator, Command, HostNeeds, Node, Operation, State};
use nube_types::ability::Ability;
use nube_types::{ImageId, NodeId, ProjectId, Rotation};

use super::{leading_term, propose_or_rest, scaling};
use crate::context::SharedContext;
use crate::placement;
use crate::sessions::Agents;

/// What agents have told this controller, outside the log.
pub trait Facts {
    /// A digest of the processor's model and features; empty if it is not known.
    fn processor(&self, node: NodeId) -> String;
    /// Whether `to` lacks a CPU feature that VMs get when they start on `from`.
    fn lacks_cpu_feature(&self, from: NodeId, to: NodeId) -> bool;
    /// Hosts to use only if no other fits.
    fn avoid(&self, request: &Request) -> Vec<NodeId>;
}

impl Facts for Agents {
    fn processor(&self, node: NodeId) -> String {
        self.health(node).processor
    }

    fn lacks_cpu_feature(&self, from: NodeId, to: NodeId) -> bool {
        let from = self.health(from);
        let to = self.health(to);
        let offered: BTreeSet<&str> = to.host_cpu_features.split_whitespace().collect();
        let mut needed = from.guest_cpu_features.split_whitespace();
        needed.any(|feature| !offered.contains(feature))
    }

    fn avoid(&self, request: &Request) -> Vec<NodeId> {
        self.to_avoid(request)
    }
}

pub enum Target {
    Host(NodeId),
    /// A host fits once it has finished other moves or their cleanup.
    Later,
    /// The cause, which names no host.
    None(String),
}

/// Why a running VM cannot move between these hosts. The agents check again what the VM runs with.
pub(super) fn incompatibility(from: &Node, to: &Node, facts: &dyn Facts) -> Option<&'static str> {
    let can_adapt = from.can(Ability::AdaptsProcessors) && to.can(Ability::AdaptsProcessors);
    let from = &from.facts;
    let to = &to.facts;
    let processors = [from.id, to.id].map(|id| facts.processor(id));
    let processors_differ =
        processors[0] != processors[1] && processors.iter().all(|digest| !digest.is_empty());
    if from.accelerator != to.accelerator {
        Some("KVM works on only one of the two hosts")
    } else if from.accelerator == Accelerator::Kvm && processors_differ && !can_adapt {
        Some("the processors differ")
    } else {
        None
    }
}

/// Returns the placement request for what a move carries: an instance, or only volumes.
fn request(state: &State, load: &Load<'_>) -> Request {
    match load.instance {
        Some(instance) => placement::elsewhere(state, instance, load.size),
        None => placement::request(state, ImageId(0), load.size, &HostNeeds::default()),
    }
}

/// The best of these hosts, by the rules of the instance's launch.
fn choose(
    state: &State,
    hosts: &mut Fleet,
    (load, request): (&Load<'_>, &Request),
    from: &Node,
    facts: &dyn Facts,
) -> Option<NodeId> {
    let mut avoid = facts.avoid(request);
    if load.is_live || load.is_asleep {
        // Only the agent knows the QEMU and the CPU that the VM was started with.
        let source_qemu = &from.facts.hypervisor_version;
        let is_older = |node: &&Node| {
            is_older_qemu(&node.facts.hypervisor_version, source_qemu)
                || facts.lacks_cpu_feature(from.facts.id, node.facts.id)
        };
        avoid.extend(state.hosts().filter(is_older).map(|node| node.facts.id));
    }
    let peers = load
        .instance
        .and_then(|instance| scaling::peers_by_host(state, instance));
    let chosen = match peers {
        Some(peers) => scaling::spread(state, hosts, (request, 1), peers, &avoid).pop(),
        None => placement::choose(state, hosts, request, &avoid, false),
    };
    chosen.map(|(node, _)| node)
}

/// Chooses the target of a queued move. No I/O.
pub fn target(state: &State, operation: &Operation, facts: &dyn Facts) -> Target {
    let queued = operation.as_move();
    let Some((queued, from)) =
        queued.and_then(|migration| Some((migration, state.nodes.get(&migration.from)?)))
    else {
        return Target::Later;
    };
    let load = begin::load(state, operation);
    if load.lacks_disk() {
        return Target::None("one of its disks is missing".to_owned());
    }
    if let Some(granted) = queued.to.filter(|_| queued.for_room.is_some()) {
        return match state.nodes.get(&granted) {
            Some(host) if !begin::can_take(state, host, &load) => {
                Target::None("the new host can no longer take it".to_owned())
            }
            _ if begin::is_busy(state, granted, &load) => Target::Later,
            _ => Target::Host(granted),
        };
    }
    let request = request(state, &load);

    // Sort the candidates into hosts that are free now and hosts that are busy with other moves.
    let mut free = Vec::new();
    let mut busy = Vec::new();
    let mut live_obstacle = None;
    let is_candidate = |node: &&Node| {
        node.facts.id != queued.from && queued.to.is_none_or(|to| to == node.facts.id)
    };
    for node in state
        .hosts()
        .filter(is_candidate)
        .filter(|node| begin::can_take(state, node, &load))
    {
        let mut host = placement::host(state, node);
        if let Some(reason) = (load.is_live || load.is_asleep)
            .then(|| incompatibility(from, node, facts))
            .flatten()
        {
            live_obstacle = Some(reason);
        } else if begin::is_busy(state, host.id, &load) {
            host.ready = node.reachable;
            // What it must clean up will be free.
            for eviction in state.evictions_on(host.id) {
                host.vcpus_used = host.vcpus_used.saturating_sub(eviction.vcpus);
                host.memory_used.0 = host.memory_used.0.saturating_sub(eviction.memory.0);
                host.disk_used.0 = host.disk_used.0.saturating_sub(eviction.disk.0);
            }
            busy.push(host);
        } else {
            free.push(host);
        }
    }

    // Prefer a free host. Otherwise wait for a busy one that would fit.
    let mut free = Fleet::new(free);
    if let Some(node) = choose(state, &mut free, (&load, &request), from, facts) {
        return Target::Host(node);
    }
    if Fleet::new(busy).place(&request).is_some() {
        return Target::Later;
    }

    Target::None(why_no_host(&free, &request, live_obstacle))
}

fn why_no_host(free: &Fleet, request: &Request, live_obstacle: Option<&str>) -> String {
    let decision = free.explain(request);
    let mut refusals: Vec<String> = decision
        .verdicts()
        .map(|verdict| verdict.refused_for().to_owned())
        .collect();
    refusals.sort();
    refusals.dedup();
    match live_obstacle {
        _ if !refusals.is_empty() => format!(
            "no other host can take it (refused for: {})",
            refusals.join(", ")
        ),
        Some(reason) => format!("it cannot move live, because {reason}; move it with --cold"),
        None => {
            "no other host that supports moves, its hardware and its volumes can take it".to_owned()
        }
    }
}

/// Returns what an evacuation could not move, each with its cause. It plays the moves on a copy of
/// the state, so that each takes the room that it would. No I/O.
pub fn immovable(
    state: &State,
    evacuation: &EvacuateNode,
    facts: &dyn Facts,
) -> Vec<(Origin, String)> {
    // The command itself gets this refusal again.
    let Ok(mut played) = apply::previewed(state, &Command::EvacuateNode(evacuation.clone())) else {
        return Vec::new();
    };
    let is_queued = |operation: &&Operation| {
        let work = operation.as_move();
        work.is_some_and(|work| work.from == evacuation.node && work.step == Step::Queued)
    };
    let mut immovable = Vec::new();
    for operation in Vec::from_iter(operation::running(&played).filter(is_queued).cloned()) {
        match target(&played, &operation, facts) {
            Target::Host(node) => begin::reserve_for_plan(&mut played, &operation, node),
            Target::Later => {}
            Target::None(cause) => immovable.push((operation.disk, cause)),
        }
    }
    immovable
}

/// The next command for a queued move. Projects take turns, each with its oldest first. No I/O.
pub fn next(state: &State, facts: &dyn Facts, turns: &mut Rotation<ProjectId>) -> Option<Command> {
    let moves =
        operation::running(state).filter_map(|operation| Some((operation, operation.as_move()?)));
    let (mut queued, begun): (Vec<_>, Vec<_>) =
        moves.partition(|(_, migration)| migration.step == Step::Queued);
    queued.sort_by_cached_key(|(operation, _)| {
        let running = begun
            .iter()
            .filter(|(other, _)| other.project == operation.project);
        (
            turns.rank(&operation.project, running.count()),
            operation.created_at,
        )
    });
    let mut ready = queued
        .into_iter()
        .filter(|(operation, migration)| !begin::must_wait(state, operation, migration));
    ready.find_map(|(operation, _)| match target(state, operation, facts) {
        Target::Host(node) => {
            turns.serve(operation.project);
            Some(Command::BeginMove(operation.id, node))
        }
        Target::Later => None,
        Target::None(reason) => Some(Command::FailOperation(operation.id, reason)),
    })
}

pub async fn run(context: SharedContext) {
    let mut turns = Rotation::default();
    let mut views = context.views.clone();
    while views.changed().await {
        let state = views.take();
        let begun = Instant::now();
        let command = leading_term(&context)
            .and_then(|term| Some((term, next(&state, &context.agents, &mut turns)?)));
        drop(state);
        propose_or_rest(&context, command, begun).await;
    }
}
