//! Checks that segments keep projects apart and that a lab has each server once (C3), and counts the
//! commands on labs that took effect. The checks of billing, sleep and data cover members as they do
//! any instance.

use std::collections::BTreeSet;

use nube_proto::agent::v1::DesiredNetwork;
use nube_state::command::LaunchInstances;
use nube_state::compute::lab;
use nube_state::compute::lab::change::LabEdit;
use nube_state::network::segment;
use nube_state::{Command, DesiredState, Instance, Outcome, State};
use nube_types::ability::Ability;
use nube_types::{InstanceId, NodeId};

use super::{fail, hold};
use crate::marks::Marks;

/// Returns the launches of a command: its own, or those of a lab's servers.
pub fn launches(command: &Command) -> Vec<&LaunchInstances> {
    match command {
        Command::LaunchInstances(launch) => vec![launch],
        Command::ChangeLab(command) => match &command.change {
            LabEdit::Up(up) => up.launches.iter().map(|(_, launch)| launch).collect(),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// Call after every entry that is not a repeated request.
pub fn applied(state: &State, command: &Command, outcome: &Outcome, marks: &mut Marks) {
    if !state.segments.is_empty() || !state.labs.is_empty() {
        check_numbers(state);
        check_members(state);
    }
    if let Some(mark) = mark(state, command).filter(|_| !matches!(outcome, Outcome::Refused(_))) {
        marks.hit(mark);
    }
}

fn mark(state: &State, command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::ChangeSegment(_, _, segment::Change::Delete) => "a segment was deleted",
        Command::ChangeSegment(..) => "a segment was created",
        Command::SetCable(_) => "a cable was changed",
        Command::ChangeLabSettings(_) => "the settings for labs were changed",
        Command::LaunchInstances(launch) if launch.segments.is_some() => {
            "an instance was launched on a segment"
        }
        Command::LaunchInstances(launch)
            if launch.options.is_some_and(|options| options.resumes_memory) =>
        {
            "a running copy was launched"
        }
        Command::CreateSnapshot(_) => "a VM's memory was saved",
        Command::CreateLabSnapshot(_) => "a lab's memory was saved",
        Command::ResumeSnapshots(_) => "a snapshot with memory was restored",
        Command::DeleteLabSnapshot(..) => "a lab's snapshot was deleted",
        Command::ResetSeat(project, ..) if lab::copy_in(state, *project).is_some() => {
            "a server of a student's lab was reset"
        }
        Command::ChangeLab(command) => match &command.change {
            LabEdit::Up(up) if !up.resets.is_empty() => "a lab was reset",
            LabEdit::Up(up) if up.definition.is_none() => "a student's lab was brought up",
            LabEdit::Up(_) => "a lab was brought up",
            LabEdit::Wake => "a lab was woken",
            LabEdit::Sleep => "a lab was put to sleep",
            LabEdit::SleepIfIdle => "the leader found an idle lab",
            LabEdit::Stop => "a lab was stopped",
            LabEdit::EndReset { .. } => "a class's reset of a lab has ended",
            LabEdit::Delete => "a lab was deleted",
        },
        _ => return None,
    })
}

/// A segment shares its VXLAN identifier with no other segment, and with no network.
fn check_numbers(state: &State) {
    let mut numbers = BTreeSet::from_iter(state.networks.iter().map(|network| network.number));
    for segment in state.segments.iter() {
        hold("C3", numbers.insert(segment.number), || {
            format!("{segment:?} has a number that is in use")
        });
    }
}

fn check_members(state: &State) {
    let mut servers = BTreeSet::new();
    let wired = state
        .instances
        .iter()
        .filter(|instance| instance.wiring.is_some() && instance.desired != DesiredState::Deleted);
    for instance in wired {
        let id = instance.id;
        let host = state.nodes.get(&instance.node);
        let is_carried = host.is_none_or(|host| host.can(Ability::CarriesSegments));
        hold("state", is_carried, || {
            format!("{id} is on {}, which carries no segments", instance.node)
        });
        let Some(member) = instance.member() else {
            continue;
        };
        let owner = state.labs.get(&member.lab).map(|lab| lab.project);
        hold("state", owner == Some(instance.project), || {
            format!("{id} is in {}, which its project lacks", member.lab)
        });
        hold("C3", servers.insert((member.lab, &member.server)), || {
            format!("{id} is a second `{}` of {}", member.server, member.lab)
        });
    }
}

/// Checks the cables in what a host has received. `state` is the one that they were sent from.
pub fn check_cables(node: NodeId, state: &State, networks: &[DesiredNetwork]) {
    if state.segments.is_empty() && networks.iter().all(has_no_cables) {
        return;
    }
    for port in networks.iter().flat_map(|network| &network.ports) {
        let id = port.instance_id.parse::<InstanceId>().ok();
        let Some(instance) = id.and_then(|id| state.instances.get(&id)) else {
            fail("C22", format!("{node} has {port:?} without an instance"));
        };
        let received = port
            .cables
            .iter()
            .map(|cable| (Some(cable.segment_number), cable.unplugged));
        let received = Vec::from_iter(received);
        let expected = cables(state, instance);
        hold("C22", received == expected, || {
            let id = instance.id;
            format!("{node} has the cables {received:?} for {id}, instead of {expected:?}")
        });
    }
}

fn has_no_cables(network: &DesiredNetwork) -> bool {
    network.ports.iter().all(|port| port.cables.is_empty())
}

/// Returns the number of each interface's segment, and whether it is unplugged. Only a segment of the
/// instance's own project and network has a number here.
fn cables(state: &State, instance: &Instance) -> Vec<(Option<u32>, bool)> {
    if instance.desired == DesiredState::Deleted {
        return Vec::new();
    }
    let cables = instance.interfaces().iter().map(|interface| {
        let own = state.segments.get(&interface.segment).filter(|segment| {
            (segment.project, segment.network) == (instance.project, instance.network)
        });
        (own.map(|segment| segment.number), interface.is_unplugged)
    });
    cables.collect()
}
