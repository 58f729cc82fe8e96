//! An instance's further interfaces. Their number and their MACs reach the guest at its next start.
//! Where each one leads is part of the instance's port, and changes at once.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::limits::{INTERFACES_PER_INSTANCE_MAX, INTERFACES_PER_SEGMENT_MAX};
use nube_types::{InstanceId, ProjectId, SegmentId};

use super::Segment;
use crate::cluster::event::Note;
use crate::cluster::operation::moves;
use crate::compute::instance;
use crate::compute::lab::Member;
use crate::network::network;
use crate::{Instance, InstanceState, Kind, Outcome, Refusal, State, resource};

/// The first byte of a generated MAC. It is not 02, because the fixed MACs of labs usually begin at
/// 02:00:00:00:00:01.
pub(crate) const GENERATED_MAC_PREFIX: u8 = 0xae;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Wiring {
    #[n(0)]
    pub interfaces: Vec<Interface>,
    /// The routed interface leads only to the instance's host.
    #[n(1)]
    pub is_confined: bool,
    #[n(2)]
    pub naming: Naming,
    #[n(3)]
    pub member: Option<Member>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Interface {
    /// The segment may be gone once the instance is being deleted.
    #[n(0)]
    pub segment: SegmentId,
    #[cbor(n(1), with = "minicbor::bytes")]
    pub mac: [u8; 6],
    #[n(2)]
    pub is_unplugged: bool,
}

/// Which interface is `eth0`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Naming {
    #[default]
    #[n(0)]
    RoutedFirst,
    /// Kathará's scripts expect this.
    #[n(1)]
    SegmentsFirst,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SetCable {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    /// The index among the further interfaces. The one after the last adds an interface.
    #[n(2)]
    pub position: u8,
    /// `None` keeps the interface's segment.
    #[n(3)]
    pub segment: Option<SegmentId>,
    #[n(4)]
    pub is_unplugged: bool,
}

impl Instance {
    pub fn interfaces(&self) -> &[Interface] {
        self.wiring
            .as_ref()
            .map_or(&[], |wiring| &wiring.interfaces)
    }

    pub fn is_confined(&self) -> bool {
        self.wiring
            .as_ref()
            .is_some_and(|wiring| wiring.is_confined)
    }

    fn naming(&self) -> Naming {
        self.wiring
            .as_ref()
            .map(|wiring| wiring.naming)
            .unwrap_or_default()
    }

    /// Returns the name of the further interface at this index.
    pub fn interface_name(&self, position: usize) -> String {
        match self.naming() {
            Naming::RoutedFirst => format!("eth{}", position + 1),
            Naming::SegmentsFirst => format!("eth{position}"),
        }
    }

    /// Returns the name of the routed interface, or `None` for `eth0`. With a way out, it follows the
    /// others, as Kathará's bridged interface does.
    pub fn routed_interface_name(&self) -> Option<String> {
        match self.naming() {
            Naming::RoutedFirst => None,
            Naming::SegmentsFirst if self.is_confined() => Some("nube0".to_owned()),
            Naming::SegmentsFirst => Some(self.interface_name(self.interfaces().len())),
        }
    }
}

/// Returns a plugged interface with a MAC that was never used.
pub(crate) fn new_interface(state: &mut State, segment: SegmentId) -> Interface {
    state.mac_count += 1;
    let mut mac = network::mac(state.mac_count);
    mac[0] = GENERATED_MAC_PREFIX;
    Interface {
        segment,
        mac,
        is_unplugged: false,
    }
}

/// Gives a new instance an interface on each of these segments.
pub(crate) fn at_launch(
    state: &mut State,
    id: InstanceId,
    segments: &[SegmentId],
    is_confined: bool,
) -> Result<(), Refusal> {
    let interfaces = segments
        .iter()
        .map(|segment| new_interface(state, *segment));
    let wiring = Wiring {
        interfaces: interfaces.collect(),
        is_confined,
        ..Wiring::default()
    };
    set(state, id, wiring)
}

/// Checks and stores an instance's wiring.
pub(crate) fn set(state: &mut State, id: InstanceId, wiring: Wiring) -> Result<(), Refusal> {
    let mut instance = resource::get::<Instance>(state, &id)?.clone();
    let refuse = |why: String| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    if !state.host_can(instance.node, Ability::CarriesSegments) {
        return refuse(
            "needs a host with an agent of 0.5.0 for its segments; ask the operator".to_owned(),
        );
    }
    // `check_room` asks whether one more fits, so each count leaves one interface out.
    let count = wiring.interfaces.len().saturating_sub(1);
    resource::check_room(
        "further interfaces of an instance",
        count,
        INTERFACES_PER_INSTANCE_MAX,
    )?;

    for interface in &wiring.interfaces {
        let segment: &Segment = resource::owned(state, instance.project, &interface.segment)?;
        if segment.network != instance.network {
            let network = resource::name_of::<crate::Network>(state, &segment.network);
            return refuse(format!(
                "is not in the network `{network}` of segment `{}`; use a segment of its own network",
                segment.name
            ));
        }
        let others = super::members(state, segment.id).filter(|member| member.id != id);
        let all = others
            .flat_map(Instance::interfaces)
            .chain(&wiring.interfaces);
        let on_segment = all.filter(|other| other.segment == segment.id).count();
        resource::check_room(
            "interfaces on a segment",
            on_segment - 1,
            INTERFACES_PER_SEGMENT_MAX,
        )?;
    }

    instance.wiring = Some(Box::new(wiring));
    instance::store(state, instance);
    Ok(())
}

pub(crate) fn set_cable(state: &mut State, command: &SetCable) -> Result<Outcome, Refusal> {
    let instance = instance::living(state, command.project, command.instance)?.clone();
    let mut wiring = instance.wiring.as_deref().cloned().unwrap_or_default();
    let position = usize::from(command.position);
    state.atomically(|state| {
        if position >= wiring.interfaces.len() {
            let segment = check_addition(state, &instance, command)?;
            wiring.interfaces.push(new_interface(state, segment));
        }
        let interface = &mut wiring.interfaces[position];
        interface.segment = command.segment.unwrap_or(interface.segment);
        interface.is_unplugged = command.is_unplugged;
        set(state, instance.id, wiring)?;
        Ok(Outcome::Instances(vec![instance.id]))
    })
}

/// Refuses an interface that cannot be added now, and otherwise returns its segment.
fn check_addition(
    state: &State,
    instance: &Instance,
    command: &SetCable,
) -> Result<SegmentId, Refusal> {
    let count = instance.interfaces().len();
    let Some(segment) = command
        .segment
        .filter(|_| usize::from(command.position) == count)
    else {
        let rule = format!(
            "`{}` has no further interface {}; to add {}, name it and a segment",
            instance.name,
            instance.interface_name(command.position.into()),
            instance.interface_name(count)
        );
        return Err(Refusal::invalid("interface", rule));
    };
    let why = if instance.member().is_some() {
        "gets its interfaces from its lab; change the lab's file, and reset the lab"
    } else if instance.state != InstanceState::Stopped
        || moves::of_instance(state, instance.id).is_some()
    {
        "gets another interface only while it is stopped; stop it first"
    } else {
        return Ok(segment);
    };
    Err(Refusal::conflict(Kind::Instance, &instance.name, why))
}

pub(crate) fn note(state: &State, command: &SetCable) -> Option<Note> {
    let instance = state.instances.get(&command.instance)?;
    let position = usize::from(command.position);
    let segment =
        resource::name_of::<Segment>(state, &instance.interfaces().get(position)?.segment);
    let action = if command.is_unplugged {
        "instance.unplug"
    } else {
        "instance.plug"
    };
    let detail = format!("{} on {segment}", instance.interface_name(position));
    Some(Note::of_instance(action, state, command.project, instance.id).detail(detail))
}
