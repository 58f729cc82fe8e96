//! The PCI devices that the operator offers on a host. A device is in use while an instance there or a
//! move to there has its number.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::DEVICES_PER_HOST_MAX;
use nube_types::{Name, NodeId};

use crate::cluster::event::Note;
use crate::cluster::operation::{self, moves};
use crate::compute::instance_type::Devices;
use crate::compute::room;
use crate::{Instance, Kind, Node, Outcome, Refusal, State, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Offer {
    /// The number stays when the address changes.
    #[n(0)]
    pub number: u32,
    /// Devices of one name are interchangeable.
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub identity: Identity,
    #[n(3)]
    pub sighting: Sighting,
}

/// What a device is recognized by.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Identity {
    /// The ids of its vendor, device, subsystem vendor and subsystem.
    #[n(0)]
    pub model: String,
    /// The serial number is empty if the device has none.
    #[n(1)]
    pub serial: String,
    /// Its position by address among the host's devices of its model.
    #[n(2)]
    pub rank: u32,
    /// The number of the host's devices of its model.
    #[n(3)]
    pub alike: u32,
}

/// What the host has last reported of a device.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Sighting {
    #[n(0)]
    pub address: String,
    /// Why no VM can have it. It is empty for a usable device.
    #[n(1)]
    pub obstacle: String,
    #[n(2)]
    pub advice: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// Offers a device, or renames one that is offered at this address.
    #[n(0)]
    Offer(#[n(0)] Name, #[n(1)] Identity, #[n(2)] Sighting),
    /// The text is the device's address.
    #[n(1)]
    Withdraw(#[n(0)] String),
    /// The leader records what the host reports of the device with this number.
    #[n(2)]
    Observe(#[n(0)] u32, #[n(1)] Sighting),
}

impl Offer {
    pub fn is_usable(&self) -> bool {
        self.sighting.obstacle.is_empty()
    }
}

pub fn named<'a>(host: &'a Node, name: &'a str) -> impl Iterator<Item = &'a Offer> {
    host.devices
        .iter()
        .filter(move |offer| offer.name.as_str() == name)
}

/// Returns the devices that an instance holds.
pub fn of_instance<'a>(
    state: &'a State,
    instance: &'a Instance,
) -> impl Iterator<Item = &'a Offer> {
    let offers = state
        .nodes
        .get(&instance.node)
        .into_iter()
        .flat_map(|host| &host.devices);
    offers.filter(|offer| {
        instance
            .room
            .as_ref()
            .is_some_and(|room| room.devices.contains(&offer.number))
    })
}

/// Returns whether the instance holds all devices that it needs, and can use them.
pub(crate) fn are_usable(state: &State, instance: &Instance) -> bool {
    let usable = of_instance(state, instance)
        .filter(|offer| offer.is_usable())
        .count();
    instance
        .device_need()
        .is_none_or(|need| usable == need.count as usize)
}

/// Returns the number of each of the host's devices that is in use, with its user.
pub fn users(state: &State, host: NodeId) -> impl Iterator<Item = (u32, &Instance)> {
    let present = state.instances_on(host);
    let present = present.filter_map(|instance| Some((&instance.room.as_ref()?.devices, instance)));
    let arriving = operation::running(state).filter_map(move |operation| {
        let work = operation
            .as_move()
            .filter(|work| work.to == Some(host) && work.step != moves::Step::Switched)?;
        Some((
            work.for_room.as_ref()?,
            state.instances.get(&operation.instance()?)?,
        ))
    });
    present
        .chain(arriving)
        .flat_map(|(numbers, instance)| numbers.iter().map(move |number| (*number, instance)))
}

/// Returns the numbers of the host's devices of this name that a VM can get.
pub fn free(state: &State, host: &Node, name: &str) -> Vec<u32> {
    let mut numbers = Vec::from_iter(
        named(host, name)
            .filter(|offer| offer.is_usable())
            .map(|offer| offer.number),
    );
    if !numbers.is_empty() {
        let used = BTreeSet::from_iter(users(state, host.facts.id).map(|(number, _)| number));
        numbers.retain(|number| !used.contains(number));
    }
    numbers
}

/// Returns devices of the host that meet the need, or `None` if too few are free.
pub fn choose(state: &State, host: &Node, need: Option<&Devices>) -> Option<Vec<u32>> {
    let Some(need) = need else {
        return Some(Vec::new());
    };
    Some(
        free(state, host, need.name.as_str())
            .get(..need.count as usize)?
            .to_vec(),
    )
}

fn check_unused(state: &State, host: &Node, offer: &Offer) -> Result<(), Refusal> {
    match users(state, host.facts.id).find(|(number, _)| *number == offer.number) {
        Some((_, user)) => {
            let why = format!(
                "has given the device {} to `{}` ({}); stop that first",
                offer.sighting.address, user.name, user.id
            );
            Err(Refusal::conflict(Kind::Node, &host.facts.name, why))
        }
        None => Ok(()),
    }
}

/// Returns the position of the offer at this address. If a vanished device and a usable one have
/// the same address, the vanished one is chosen.
fn position(host: &Node, address: &str) -> Option<usize> {
    let at_address = host
        .devices
        .iter()
        .enumerate()
        .filter(|(_, offer)| offer.sighting.address == address);
    at_address
        .min_by_key(|(_, offer)| offer.is_usable())
        .map(|(position, _)| position)
}

pub(crate) fn change(state: &mut State, id: NodeId, change: Change) -> Result<Outcome, Refusal> {
    let mut host = resource::get::<Node>(state, &id)?.clone();
    match change {
        Change::Offer(name, identity, sighting) => {
            let is_same = |offer: &Offer| {
                offer.sighting.address == sighting.address && offer.identity.model == identity.model
            };
            match host.devices.iter().position(is_same) {
                Some(at) if host.devices[at].name == name => host.devices[at].identity = identity,
                Some(at) => {
                    check_unused(state, &host, &host.devices[at])?;
                    host.devices[at].name = name;
                }
                None => {
                    resource::check_room(
                        "devices of a host",
                        host.devices.len(),
                        DEVICES_PER_HOST_MAX,
                    )?;
                    let number = host.devices.last().map_or(0, |last| last.number + 1);
                    host.devices.push(Offer {
                        number,
                        name,
                        identity,
                        sighting,
                    });
                }
            }
        }
        Change::Withdraw(address) => {
            if let Some(at) = position(&host, &address) {
                check_unused(state, &host, &host.devices[at])?;
                host.devices.remove(at);
            }
        }
        Change::Observe(number, sighting) => {
            if let Some(offer) = host.devices.iter_mut().find(|offer| offer.number == number) {
                offer.sighting = sighting;
            }
        }
    }
    host.revision = state.index;
    state.nodes.put(host);
    state.placement_revision = state.index;

    // A VM that is starting needs the new address, or another device.
    for user in Vec::from_iter(users(state, id).map(|(_, user)| user.id)) {
        crate::change_log::notify_node(state, id, Some(user));
        room::review(state, user);
    }
    Ok(Outcome::Done)
}

pub(crate) fn note(state: &State, id: NodeId, change: Change) -> Note {
    let detail = match change {
        Change::Offer(name, _, sighting) => format!("{} offered as {name}", sighting.address),
        Change::Withdraw(address) => format!("{address} withdrawn"),
        Change::Observe(_, sighting) => sighting.address,
    };
    Note::about::<Node>("node.device", state, &id).detail(detail)
}
