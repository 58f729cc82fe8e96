//! Exposed ports: a port of one of the operator's ranges that leads to an instance or a load
//! balancer. It is metered for as long as it exists, and ends with its target.

use std::cmp::Reverse;
use std::fmt;
use std::net::SocketAddrV4;

use minicbor::{Decode, Encode};
use nube_billing::{EXPOSED_PORT, EndReason, Subject};
use nube_types::limits::EXPOSED_PORTS_PER_NETWORK_MAX;
use nube_types::{ExposedPortId, InstanceId, Name, NetworkId, NodeId, ProjectId, TimestampMs};

use crate::event::Note;
use crate::hardware::has_current_agent;
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::security_group::Protocol;
use crate::uplink::{self, external};
use crate::{
    AddressTarget, Kind, LoadBalancer, Outcome, Refusal, State, budget, instance, label, ledger,
    network, project, resource, subnet, usage,
};

/// A TCP or UDP port of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Service {
    #[n(0)]
    pub port: u16,
    #[n(1)]
    pub is_udp: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExposedPort {
    #[n(0)]
    pub id: ExposedPortId,
    #[n(1)]
    pub project: ProjectId,
    /// For bills; not unique.
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub network: NetworkId,
    #[n(4)]
    pub target: AddressTarget,
    /// Exposed only once, so that a reply's source says which edge it leaves through.
    #[n(5)]
    pub service: Service,
    #[n(6)]
    pub address: u32,
    /// Unique on the address. Also unique in the network, which tells its flows apart by the port.
    #[n(7)]
    pub public_port: u16,
    #[n(8)]
    pub created_at: TimestampMs,
    #[n(9)]
    pub revision: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ExposePort {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub id: ExposedPortId,
    #[n(2)]
    pub target: AddressTarget,
    #[n(3)]
    pub service: Service,
    #[n(4)]
    pub public_port: Option<u16>,
}

owned_resource!(ExposedPort, ExposedPortId, refers: references);

fn references(it: &ExposedPort) -> Vec<Reference> {
    let (kind, digits) = it.target.key();
    vec![OnDelete::Ends.of(kind, digits)]
}

impl Service {
    pub fn protocol(self) -> Protocol {
        if self.is_udp {
            Protocol::Udp
        } else {
            Protocol::Tcp
        }
    }

    pub fn word(self) -> &'static str {
        if self.is_udp { "udp" } else { "tcp" }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.port, self.word())
    }
}

impl ExposedPort {
    pub fn public(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address.into(), self.public_port)
    }
}

/// What an instance and a load balancer have in common.
pub struct Place<'a> {
    pub name: &'a Name,
    pub network: NetworkId,
    pub address: u32,
    pub node: Option<NodeId>,
}

pub fn place(state: &State, target: AddressTarget) -> Option<Place<'_>> {
    let (name, network, address, node) = match target {
        AddressTarget::Instance(id) => state
            .instances
            .get(&id)
            .map(|it| (&it.name, it.network, it.address, Some(it.node))),
        AddressTarget::LoadBalancer(id) => state
            .load_balancers
            .get(&id)
            .map(|it| (&it.name, it.network, it.address, None)),
    }?;
    Some(Place {
        name,
        network,
        address,
        node,
    })
}

/// In id order. `owner` is a project, a network or a target.
pub fn of(state: &State, owner: (Kind, u64)) -> impl Iterator<Item = &ExposedPort> {
    let all = (owner, ExposedPortId(0))..=(owner, ExposedPortId(u64::MAX));
    state
        .derived
        .network
        .exposed
        .range(all)
        .filter_map(|it| state.exposed_ports.get(&it.1))
}

pub fn find(state: &State, target: AddressTarget, service: Service) -> Option<&ExposedPort> {
    of(state, target.key()).find(|it| it.service == service)
}

fn check_target<'a>(state: &'a State, c: &ExposePort) -> Result<Place<'a>, Refusal> {
    let listens = match c.target {
        AddressTarget::Instance(id) => {
            instance::living(state, c.project, id).map(|_| c.service.port > 0)?
        }
        AddressTarget::LoadBalancer(id) => {
            let mut listeners = resource::owned::<LoadBalancer>(state, c.project, &id)?
                .listeners
                .iter();
            listeners.any(|it| (it.protocol, it.port) == (c.service.protocol(), c.service.port))
        }
    };
    let place = place(state, c.target).expect("it was just found");
    external::refuse(state, place.network, "exposed ports")?;
    let mut hosts = network::hosts(state, place.network).filter_map(|id| state.nodes.get(&id));
    let why = if !listens {
        format!(
            "has no listener on {}; expose one of its listeners",
            c.service
        )
    } else if !subnet::has_internet(state, place.network, place.address) {
        "is in a subnet without internet access; attach a gateway and set a route first".to_owned()
    } else if hosts.any(|it| !it.trust.gone && !has_current_agent(it)) {
        "shares its network with a host whose agent is too old; ask the operator".to_owned()
    } else {
        return Ok(place);
    };
    Err(Refusal::conflict(c.target.key().0, place.name, why))
}

/// Prefers the target's own host, and leaves small ranges to those who ask for their ports. The
/// search starts at a random port, so that a port is rarely reused soon.
fn choose(state: &State, c: &ExposePort, place: &Place<'_>) -> Result<(u32, u16), Refusal> {
    let mut ranges = uplink::of(state).port_ranges.clone();
    let offered = Vec::from_iter(ranges.iter().take(5).map(|it| it.ports.to_string())).join(", ");
    ranges.retain(|it| c.public_port.is_none_or(|port| it.ports.has(port)));
    ranges.sort_by_key(|it| {
        let is_up = state.nodes.get(&it.node).is_some_and(|it| it.reachable);
        Reverse((
            is_up,
            Some(it.node) == place.node,
            it.ports.last - it.ports.first,
        ))
    });
    let near = of(state, (Kind::Network, place.network.0))
        .filter(|it| it.service.is_udp == c.service.is_udp);
    let near = Vec::from_iter(near.map(|it| it.public_port));
    let mut candidates = ranges.iter().flat_map(|it| {
        let (first, last) = c
            .public_port
            .map_or((it.ports.first, it.ports.last), |port| (port, port));
        let start = first + (c.id.0 % (u64::from(last - first) + 1)) as u16;
        (start..=last)
            .chain(first..start)
            .map(|port| (it.ports.address, port))
    });
    let taken = &state.derived.network.public_ports;
    let free = candidates.find(|it| {
        !taken.contains_key(&(it.0, it.1, c.service.protocol())) && !near.contains(&it.1)
    });
    free.ok_or_else(|| {
        let why = match c.public_port {
            _ if offered.is_empty() => {
                "none is offered; the operator adds some with `cloudctl uplink add-ports`"
                    .to_owned()
            }
            None => "all are taken; ask the operator for more".to_owned(),
            Some(port) if ranges.is_empty() => {
                format!("{port} is not offered; choose from {offered}")
            }
            Some(port) => {
                format!("{port} is taken; choose another, or leave the choice to the cloud")
            }
        };
        Refusal::conflict(
            c.target.key().0,
            place.name,
            format!("gets no public port: {why}"),
        )
    })
}

pub(crate) fn expose(state: &mut State, c: &ExposePort) -> Result<Outcome, Refusal> {
    let (place, subject) = (check_target(state, c)?, Subject::ExposedPort(c.id));
    if let Some(known) = find(state, c.target, c.service) {
        let why = format!(
            "has {} at {} already; unexpose it first",
            c.service,
            known.public()
        );
        return match c.public_port.is_none_or(|it| it == known.public_port) {
            true => Ok(Outcome::Made(known.id.0)),
            false => Err(Refusal::conflict(c.target.key().0, place.name, why)),
        };
    }
    if state.exposed_ports.get(&c.id).is_some() || state.usage.get(&(subject, 1)).is_some() {
        return Err(Refusal::IdTaken(c.id.to_string()));
    }
    budget::admit(state, c.project)?;
    let count = of(state, (Kind::Project, c.project.0)).count() as u64;
    project::check_one_more(
        state,
        c.project,
        "exposed_ports",
        count,
        project::Quota::exposed_ports_max,
    )?;
    let count = of(state, (Kind::Network, place.network.0)).count();
    resource::check_room(
        "exposed ports of a network",
        count,
        EXPOSED_PORTS_PER_NETWORK_MAX,
    )?;
    let (address, public_port) = choose(state, c, &place)?;
    let name = Name::general(&format!(
        "{}-{}-{}",
        place.name,
        c.service.word(),
        c.service.port
    ));
    let port = ExposedPort {
        id: c.id,
        project: c.project,
        // It may be too long.
        name: name.unwrap_or_else(|_| place.name.clone()),
        network: place.network,
        target: c.target,
        service: c.service,
        address,
        public_port,
        created_at: state.time,
        revision: state.index,
    };
    usage::hold(state, subject, c.project, EXPOSED_PORT, 1);
    state.derived.network.index_exposed(&port, true);
    network::touch(state, port.network);
    state.exposed_ports.put(port);
    Ok(Outcome::Made(c.id.0))
}

/// The ids are derived from the instance's.
pub(crate) fn at_launch(
    state: &mut State,
    project: ProjectId,
    id: InstanceId,
    services: &[Service],
) -> Result<(), Refusal> {
    for (service, number) in services.iter().zip(0_u64..) {
        let (id, target) = (
            ExposedPortId(id.0 ^ number << 56),
            AddressTarget::Instance(id),
        );
        expose(
            state,
            &ExposePort {
                project,
                id,
                target,
                service: *service,
                public_port: None,
            },
        )?;
    }
    Ok(())
}

pub(crate) fn unexpose(
    state: &mut State,
    project: ProjectId,
    id: ExposedPortId,
) -> Result<Outcome, Refusal> {
    resource::owned::<ExposedPort>(state, project, &id)?;
    remove(state, id);
    Ok(Outcome::Done)
}

pub(crate) fn forget_target(state: &mut State, target: AddressTarget) {
    for id in Vec::from_iter(of(state, target.key()).map(|it| it.id)) {
        remove(state, id);
    }
}

pub(crate) fn remove(state: &mut State, id: ExposedPortId) {
    let Some(port) = state.exposed_ports.get(&id).cloned() else {
        return;
    };
    usage::close(
        state,
        Subject::ExposedPort(id),
        state.time,
        EndReason::DeleteRequested,
    );
    ledger::keep_description(state, Subject::ExposedPort(id));
    state.derived.network.index_exposed(&port, false);
    network::touch(state, port.network);
    state.exposed_ports.remove(&id);
    label::forget(state, Kind::ExposedPort, id.0);
}

fn note(action: &'static str, it: &ExposedPort) -> Note {
    Note::new(action, Kind::ExposedPort, it.id, &it.name)
        .of(it.project)
        .detail(it.public().to_string())
}

pub(crate) fn note_expose(state: &State, c: &ExposePort) -> Option<Note> {
    let own = find(state, c.target, c.service).filter(|it| it.project == c.project);
    own.map(|it| note("exposed_port.create", it))
}

pub(crate) fn note_unexpose(state: &State, project: ProjectId, id: ExposedPortId) -> Option<Note> {
    let own = state
        .exposed_ports
        .get(&id)
        .filter(|it| it.project == project);
    own.map(|it| note("exposed_port.delete", it))
}
