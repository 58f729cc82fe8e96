//! Converts an instance's wait for room, and the devices of types and hosts.

use nube_proto::v1;
use nube_state::billing::account::project_name;
use nube_state::cluster::node::device::{self, Offer};
use nube_state::cluster::operation::moves;
use nube_state::compute::instance_type::Devices;
use nube_state::compute::room::queue;
use nube_state::{Instance, Node, State};

pub fn devices(devices: &Devices) -> v1::TypeDevices {
    v1::TypeDevices {
        name: devices.name.to_string(),
        count: devices.count,
        turn_seconds: devices.turn_s.unwrap_or_default(),
        idle_stop_seconds: devices.idle_s.unwrap_or_default(),
    }
}

pub fn offer(offer: &Offer) -> v1::PciDevice {
    v1::PciDevice {
        address: offer.sighting.address.clone(),
        model: offer.identity.model.clone(),
        serial: offer.identity.serial.clone(),
        obstacle: offer.sighting.obstacle.clone(),
        advice: offer.sighting.advice.clone(),
        offered_as: offer.name.to_string(),
        ..v1::PciDevice::default()
    }
}

/// Returns the host's offered devices with their users.
pub fn offers(state: &State, host: &Node) -> Vec<v1::PciDevice> {
    let with_user = |offered: &Offer| {
        let user =
            device::users(state, host.facts.id).find(|(number, _)| *number == offered.number);
        let user =
            user.map(|(_, user)| format!("{}/{}", project_name(state, user.project), user.name));
        v1::PciDevice {
            user: user.unwrap_or_default(),
            ..offer(offered)
        }
    };
    host.devices.iter().map(with_user).collect()
}

/// Returns a problem for each offered device that no VM can have.
pub fn problems(host: &Node) -> Vec<v1::HostProblem> {
    let unusable = host.devices.iter().filter(|offer| !offer.is_usable());
    let problem = |offer: &Offer| v1::HostProblem {
        check: format!("device {}", offer.sighting.address),
        cause: format!(
            "no VM gets this `{}`: {}",
            offer.name, offer.sighting.obstacle
        ),
        advice: offer.sighting.advice.clone(),
        effect: v1::HostProblemEffect::Degraded.into(),
        ..v1::HostProblem::default()
    };
    unusable.map(problem).collect()
}

/// Adds an instance's room, and the reason of a wait or a planned stop.
pub(super) fn fill_room(state: &State, instance: &Instance, message: &mut v1::Instance) {
    let Some(room) = &instance.room else {
        return;
    };
    let ahead = room
        .wait
        .as_ref()
        .map_or(0, |_| queue::ahead_of(state, instance));
    message.room = Some(v1::InstanceRoom {
        held: room.is_held,
        waiting_since_ms: room.wait.as_ref().map_or(0, |wait| wait.since.0),
        wait_deadline_ms: room.wait.as_ref().map_or(0, |wait| wait.deadline().0),
        ahead: u32::try_from(ahead).unwrap_or(u32::MAX),
        devices: room.need.as_ref().map(devices),
        stops_at_ms: room.stops_at.map_or(0, |at| at.0),
    });
    if room.wait.is_some() {
        message.reason = why_waiting(state, instance, ahead);
        message.set_reason_code(v1::ReasonCode::WaitsForRoom);
    } else if let Some(at) = room
        .stops_at
        .filter(|_| instance.desired == nube_state::DesiredState::Running)
    {
        message.reason = format!(
            "it is shut down at {}, to free its device",
            nube_present::text::time(at.0)
        );
    }
}

pub fn why_waiting(state: &State, instance: &Instance, ahead: usize) -> String {
    let is_host_silent = state
        .nodes
        .get(&instance.node)
        .is_none_or(|host| !host.reachable);
    let mut need = queue::describe_need(instance);
    let is_firm = instance.room.as_ref().is_some_and(|room| room.is_firm);
    if is_firm && state.classes.iter().any(|class| class.hours.is_some()) {
        need += " beside the room of the week's lessons";
    }
    match ahead {
        _ if is_host_silent => "it waits for its host, which does not answer".to_owned(),
        _ if moves::of_instance(state, instance.id).is_some() => {
            "it is moving to another host, and then gets its room".to_owned()
        }
        0 => format!("it waits for {need}, and is next"),
        ahead => format!("it waits for {need}, behind {ahead} more"),
    }
}
