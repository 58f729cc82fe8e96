//! Internet gateways. A network is isolated unless one is attached to it.
//!
//! A network gets an implicit gateway, whose id has the same number as the network's. It has no
//! record until it is changed, so that old logs replay to the same states.

use minicbor::{Decode, Encode};
use nube_types::limits::GATEWAYS_PER_PROJECT_MAX;
use nube_types::{GatewayId, NetworkId, ProjectId};

use crate::cluster::event::Note;
use crate::identity::project;
use crate::network::network;
use crate::reference::{OnDelete, Reference, Referrer};
use crate::table::Record;
use crate::watched::{Stamp, Watchable};
use crate::{Kind, Network, Outcome, Refusal, State, label, resource};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Gateway {
    #[n(0)]
    pub id: GatewayId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub network: Option<NetworkId>,
    /// Log index of the last change.
    #[n(3)]
    pub revision: u64,
}

impl Record for Gateway {
    type Key = (ProjectId, GatewayId);
    fn key(&self) -> Self::Key {
        (self.project, self.id)
    }
    fn references(&self) -> Vec<Reference> {
        Vec::from_iter(
            self.network
                .map(|id| OnDelete::Ends.reference_to(Kind::Network, id.0)),
        )
    }
    fn referrer(&self) -> Referrer {
        Referrer {
            project: Some(self.project),
            name: self.id.to_string(),
        }
    }
}

impl Watchable for Gateway {
    fn id(&self) -> String {
        self.id.to_string()
    }

    fn stamp(&self) -> Stamp {
        Stamp {
            project: Some(self.project),
            revision: self.revision,
        }
    }
}

/// Returns the project's gateways that have a record, which an unchanged implicit one lacks.
fn recorded(state: &State, project: ProjectId) -> impl Iterator<Item = Gateway> {
    let gateways = state.gateways.range_from((project, GatewayId(0)));
    gateways
        .take_while(move |gateway| gateway.project == project)
        .copied()
}

/// Returns the gateway that is attached to a network.
pub fn of_network(state: &State, network: &Network) -> Option<Gateway> {
    let implicit = Gateway {
        id: GatewayId(network.id.0),
        project: network.project,
        network: Some(network.id),
        revision: 0,
    };
    let attached =
        || recorded(state, network.project).find(|gateway| gateway.network == implicit.network);
    (!network.isolated).then(|| attached().unwrap_or(implicit))
}

/// Returns the project's gateways in id order.
pub fn of_project(state: &State, project: ProjectId) -> Vec<Gateway> {
    let attached =
        network::of_project(state, project).filter_map(|network| of_network(state, network));
    let detached = recorded(state, project).filter(|gateway| gateway.network.is_none());
    let mut gateways: Vec<_> = attached.chain(detached).collect();
    gateways.sort_by_key(|gateway| gateway.id);
    gateways
}

pub fn find(state: &State, project: ProjectId, id: GatewayId) -> Result<Gateway, Refusal> {
    let implicit = || of_network(state, network::find(state, project, NetworkId(id.0)).ok()?);
    let gateway = state.gateways.get(&(project, id)).copied();
    let gateway = gateway.or_else(|| implicit().filter(|gateway| gateway.id == id));
    gateway.ok_or_else(|| Refusal::not_found(Kind::Gateway, id))
}

pub(crate) fn store(state: &mut State, mut gateway: Gateway) {
    gateway.revision = state.index;
    state.gateways.put(gateway);
}

fn forget(state: &mut State, project: ProjectId, id: GatewayId) {
    state.gateways.remove(&(project, id));
    label::forget(state, Kind::Gateway, id.0);
}

/// Updates the records before a network's isolation changes, or the network is deleted.
pub(crate) fn follow(state: &mut State, network: &Network, attached: bool) {
    let implicit_id = GatewayId(network.id.0);
    match of_network(state, network) {
        // A gateway that a user has created is detached, and stays.
        Some(gateway) if gateway.id != implicit_id => {
            let network = None;
            store(state, Gateway { network, ..gateway });
        }
        // The implicit gateway was detached earlier, and is attached again.
        None if attached
            && let Some(&gateway) = state.gateways.get(&(network.project, implicit_id)) =>
        {
            let network = Some(network.id);
            store(state, Gateway { network, ..gateway });
        }
        // Otherwise the implicit gateway needs no record: `network.isolated` decides if it exists.
        _ => forget(state, network.project, implicit_id),
    }
}

pub(crate) fn forget_network(state: &mut State, network: &Network) {
    follow(state, network, false);
    forget(state, network.project, GatewayId(network.id.0));
}

pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    for gateway in recorded(state, project).collect::<Vec<_>>() {
        forget(state, project, gateway.id);
    }
}

/// Returns whether a gateway with a record has these digits. Its labels are stored by them.
pub(crate) fn has_digits(state: &State, digits: u64) -> bool {
    state.gateways.iter().any(|gateway| gateway.id.0 == digits)
}

pub(crate) fn create(
    state: &mut State,
    project: ProjectId,
    id: GatewayId,
) -> Result<Outcome, Refusal> {
    project::find(state, project)?;
    if !network::id_is_free(state, id.0) {
        return Err(Refusal::IdTaken(id.to_string()));
    }
    let is_user_created =
        |gateway: &Gateway| state.networks.get(&NetworkId(gateway.id.0)).is_none();
    let count = recorded(state, project).filter(is_user_created).count();
    resource::check_room("gateways", count, GATEWAYS_PER_PROJECT_MAX)?;
    let gateway = Gateway {
        id,
        project,
        network: None,
        revision: 0,
    };
    store(state, gateway);
    Ok(Outcome::Made(id.0))
}

fn attached_to(state: &State, id: GatewayId, network: NetworkId) -> Refusal {
    let name = resource::name_of::<Network>(state, &network);
    let why = format!("is attached to network `{name}`; detach it first");
    Refusal::blocked(Kind::Gateway, id, why)
}

/// Attaches the gateway to the network `to`, or detaches it if that is `None`.
pub(crate) fn attach(
    state: &mut State,
    project: ProjectId,
    id: GatewayId,
    to: Option<NetworkId>,
) -> Result<Outcome, Refusal> {
    let mut gateway = find(state, project, id)?;
    let network_id = match (gateway.network, to) {
        (None, None) => return Ok(Outcome::Made(id.0)),
        (Some(current), Some(to)) if current == to => return Ok(Outcome::Made(id.0)),
        (Some(current), Some(_)) => return Err(attached_to(state, id, current)),
        (Some(changed), None) | (None, Some(changed)) => changed,
    };
    let network = network::find(state, project, network_id)?.clone();
    if to.is_some() {
        if let Some(other) = of_network(state, &network) {
            return Err(attached_to(state, other.id, network_id));
        }
        // An implicit gateway can return only to the network that it came with.
        if let Some(home) = state.networks.get(&NetworkId(id.0))
            && home.id != network_id
        {
            let why = format!("belongs to network `{}`; create another", home.name());
            return Err(Refusal::blocked(Kind::Gateway, id, why));
        }
    }
    gateway.network = to;
    store(state, gateway);
    network::set_isolated(state, network, to.is_none());
    Ok(Outcome::Made(id.0))
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: GatewayId,
) -> Result<Outcome, Refusal> {
    if let Some(network) = find(state, project, id)?.network {
        return Err(attached_to(state, id, network));
    }
    forget(state, project, id);
    Ok(Outcome::Done)
}

pub(crate) fn note_create(_: &State, project: ProjectId, id: GatewayId) -> Note {
    Note::new("gateway.create", Kind::Gateway, id, "").in_project(project)
}

pub(crate) fn note_attach(
    state: &State,
    project: ProjectId,
    id: GatewayId,
    to: Option<NetworkId>,
) -> Note {
    let action = to.map_or("gateway.detach", |_| "gateway.attach");
    let name = to.map_or("", |to| resource::name_of::<Network>(state, &to));
    let note = Note::new(action, Kind::Gateway, id, "");
    note.in_project(project).detail(name)
}

pub(crate) fn note_delete(_: &State, project: ProjectId, id: GatewayId) -> Note {
    Note::new("gateway.delete", Kind::Gateway, id, "").in_project(project)
}
