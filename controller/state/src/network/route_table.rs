//! Route tables, which decide whether a subnet reaches the internet. The subnets of a network
//! always reach each other.
//!
//! A network's main table has the network's digits, and no record until it is changed. Until then
//! it routes to whichever gateway is attached, unless the network was created without a subnet.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::ROUTE_TABLES_PER_PROJECT_MAX;
use nube_types::{GatewayId, NatGatewayId, NetworkId, ProjectId, RouteTableId, SubnetId};

use crate::cluster::event::Note;
use crate::network::nat_gateway::NatGateway;
use crate::network::{gateway, network, subnet};
use crate::reference::{OnDelete, Reference, Referrer};
use crate::table::Record;
use crate::watched::{Stamp, Watchable};
use crate::{Kind, Network, Outcome, Refusal, State, label, resource};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum DefaultRoute {
    #[n(0)]
    None,
    /// The route has no effect while that gateway is not attached to the network.
    #[n(1)]
    Via(#[n(0)] GatewayId),
    #[n(2)]
    AnyGateway,
    /// The NAT gateway may have been deleted.
    #[n(3)]
    Nat(#[n(0)] NatGatewayId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RouteTable {
    #[n(0)]
    pub id: RouteTableId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub network: NetworkId,
    #[n(3)]
    pub route: DefaultRoute,
    /// Each subnet is in at most one table.
    #[n(4)]
    pub subnets: BTreeSet<SubnetId>,
    /// Log index of the last change.
    #[n(5)]
    pub revision: u64,
}

impl Record for RouteTable {
    type Key = (ProjectId, RouteTableId);
    fn key(&self) -> Self::Key {
        (self.project, self.id)
    }
    fn references(&self) -> Vec<Reference> {
        let on_delete = match self.is_main() {
            true => OnDelete::Ends,
            false => OnDelete::Blocks,
        };
        let subnets = self
            .subnets
            .iter()
            .map(|id| OnDelete::Ends.reference_to(Kind::Subnet, id.0));
        subnets
            .chain([on_delete.reference_to(Kind::Network, self.network.0)])
            .collect()
    }
    fn referrer(&self) -> Referrer {
        Referrer {
            project: Some(self.project),
            name: self.id.to_string(),
        }
    }
}

impl Watchable for RouteTable {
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

impl RouteTable {
    pub fn is_main(&self) -> bool {
        self.id.0 == self.network.0
    }

    /// Returns the default route's gateway, and whether it is attached to the network.
    pub fn target(&self, state: &State) -> Option<(GatewayId, bool)> {
        let network = state.networks.get(&self.network)?;
        let attached = gateway::of_network(state, network).map(|gateway| gateway.id);
        match self.route {
            DefaultRoute::None | DefaultRoute::Nat(_) => None,
            DefaultRoute::Via(id) => Some((id, attached == Some(id))),
            DefaultRoute::AnyGateway => attached.zip(Some(true)),
        }
    }

    /// Returns the NAT gateway through which its subnets reach the internet.
    pub fn nat<'a>(&self, state: &'a State) -> Option<&'a NatGateway> {
        let DefaultRoute::Nat(id) = self.route else {
            return None;
        };
        state
            .nat_gateways
            .get(&id)
            .filter(|gateway| gateway.network == self.network && gateway.has_internet(state))
    }

    /// Returns whether its subnets reach the internet, and can be reached from it.
    pub fn has_internet(&self, state: &State) -> bool {
        self.target(state).is_some_and(|(_, attached)| attached)
    }
}

/// Returns the project's tables that have a record, which an unchanged main table lacks.
fn recorded(state: &State, project: ProjectId) -> impl Iterator<Item = &RouteTable> {
    let tables = state.route_tables.range_from((project, RouteTableId(0)));
    tables.take_while(move |table| table.project == project)
}

fn main_table(state: &State, network: &Network) -> RouteTable {
    let project = network.project;
    let id = RouteTableId(network.id.0);
    let unchanged = || RouteTable {
        id,
        project,
        network: network.id,
        route: match network.without_subnet {
            true => DefaultRoute::None,
            false => DefaultRoute::AnyGateway,
        },
        subnets: BTreeSet::new(),
        revision: 0,
    };
    let table = state.route_tables.get(&(project, id));
    table.cloned().unwrap_or_else(unchanged)
}

/// Returns a network's tables other than the main one.
pub(crate) fn further<'a>(
    state: &'a State,
    network: &'a Network,
) -> impl Iterator<Item = &'a RouteTable> {
    recorded(state, network.project).filter(|table| table.network == network.id && !table.is_main())
}

/// Returns the project's tables in id order.
pub fn of_project(state: &State, project: ProjectId) -> Vec<RouteTable> {
    let mains = network::of_project(state, project).map(|network| main_table(state, network));
    let others = recorded(state, project)
        .filter(|table| !table.is_main())
        .cloned();
    let mut tables: Vec<_> = mains.chain(others).collect();
    tables.sort_by_key(|table| table.id);
    tables
}

/// Returns the table that applies to a subnet.
pub fn of_subnet(state: &State, network: &Network, subnet: SubnetId) -> RouteTable {
    let associated = further(state, network).find(|table| table.subnets.contains(&subnet));
    associated
        .cloned()
        .unwrap_or_else(|| main_table(state, network))
}

pub fn find(state: &State, project: ProjectId, id: RouteTableId) -> Result<RouteTable, Refusal> {
    let table = match network::find(state, project, NetworkId(id.0)) {
        Ok(network) => Some(main_table(state, network)),
        Err(_) => state.route_tables.get(&(project, id)).cloned(),
    };
    table.ok_or_else(|| Refusal::not_found(Kind::RouteTable, id))
}

pub(crate) fn store(state: &mut State, mut table: RouteTable) {
    table.revision = state.index;
    network::touch(state, table.network);
    state.route_tables.put(table);
}

fn forget(state: &mut State, project: ProjectId, id: RouteTableId) {
    state.route_tables.remove(&(project, id));
    label::forget(state, Kind::RouteTable, id.0);
}

pub(crate) fn forget_network(state: &mut State, network: &Network) {
    let mut ids: Vec<_> = further(state, network).map(|table| table.id).collect();
    ids.push(RouteTableId(network.id.0));
    for id in ids {
        forget(state, network.project, id);
    }
}

pub(crate) fn forget_subnet(state: &mut State, project: ProjectId, subnet: SubnetId) {
    let table = recorded(state, project).find(|table| table.subnets.contains(&subnet));
    if let Some(mut table) = table.cloned() {
        table.subnets.remove(&subnet);
        store(state, table);
    }
}

/// Returns whether a table with a record has these digits. Its labels are stored by them.
pub(crate) fn has_digits(state: &State, digits: u64) -> bool {
    state.route_tables.iter().any(|table| table.id.0 == digits)
}

pub(crate) fn create(
    state: &mut State,
    project: ProjectId,
    id: RouteTableId,
    network: NetworkId,
) -> Result<Outcome, Refusal> {
    network::find(state, project, network)?;
    if !network::id_is_free(state, id.0) {
        return Err(Refusal::IdTaken(id.to_string()));
    }
    let count = recorded(state, project)
        .filter(|table| !table.is_main())
        .count();
    resource::check_room("route tables", count, ROUTE_TABLES_PER_PROJECT_MAX)?;
    let table = RouteTable {
        id,
        project,
        network,
        route: DefaultRoute::None,
        subnets: BTreeSet::new(),
        revision: 0,
    };
    store(state, table);
    Ok(Outcome::Made(id.0))
}

pub(crate) fn set_route(
    state: &mut State,
    project: ProjectId,
    id: RouteTableId,
    via: Option<GatewayId>,
) -> Result<Outcome, Refusal> {
    let mut table = find(state, project, id)?;
    if let Some(via) = via
        && gateway::find(state, project, via)?.network != Some(table.network)
    {
        let name = resource::name_of::<Network>(state, &table.network);
        let rule = format!("{via} is not attached to network `{name}`; attach it first");
        return Err(Refusal::invalid("gateway", rule));
    }
    table.route = via.map_or(DefaultRoute::None, DefaultRoute::Via);
    store(state, table);
    Ok(Outcome::Made(id.0))
}

pub(crate) fn set_nat(
    state: &mut State,
    project: ProjectId,
    id: RouteTableId,
    via: NatGatewayId,
) -> Result<Outcome, Refusal> {
    let mut table = find(state, project, id)?;
    if resource::owned::<NatGateway>(state, project, &via)?.network != table.network {
        return Err(Refusal::invalid(
            "gateway",
            format!("{via} is in another network than {id}"),
        ));
    }
    table.route = DefaultRoute::Nat(via);
    store(state, table);
    Ok(Outcome::Made(id.0))
}

pub(crate) fn associate(
    state: &mut State,
    project: ProjectId,
    subnet: SubnetId,
    id: Option<RouteTableId>,
) -> Result<Outcome, Refusal> {
    let network = subnet::network_of(state, project, subnet)?.id;
    let table = id.map(|id| find(state, project, id)).transpose()?;
    if let Some(table) = table.as_ref().filter(|table| table.network != network) {
        let rule = format!("{} is in another network than {subnet}", table.id);
        return Err(Refusal::invalid("route_table", rule));
    }
    forget_subnet(state, project, subnet);
    if let Some(mut table) = table {
        table.subnets.insert(subnet);
        store(state, table);
    }
    Ok(Outcome::Made(id.map_or(network.0, |id| id.0)))
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: RouteTableId,
) -> Result<Outcome, Refusal> {
    let table = find(state, project, id)?;
    let why = match table.subnets.first() {
        _ if table.is_main() => "is a main table, which is deleted with its network".to_owned(),
        Some(subnet) => format!("is associated with {subnet}; disassociate that first"),
        None => {
            forget(state, project, id);
            return Ok(Outcome::Done);
        }
    };
    Err(Refusal::blocked(Kind::RouteTable, id, why))
}

pub(crate) fn note_create(
    state: &State,
    project: ProjectId,
    id: RouteTableId,
    network: NetworkId,
) -> Note {
    let name = resource::name_of::<Network>(state, &network);
    let note = Note::new("route_table.create", Kind::RouteTable, id, "");
    note.in_project(project).detail(format!("in {name}"))
}

pub(crate) fn note_route(
    _: &State,
    project: ProjectId,
    id: RouteTableId,
    via: Option<GatewayId>,
) -> Note {
    let detail = via.map_or("no default route".to_owned(), |via| format!("via {via}"));
    let note = Note::new("route_table.route", Kind::RouteTable, id, "");
    note.in_project(project).detail(detail)
}

pub(crate) fn note_associate(
    state: &State,
    project: ProjectId,
    subnet: SubnetId,
    id: Option<RouteTableId>,
) -> Note {
    let note = Note::about::<crate::Subnet>("subnet.route_table", state, &subnet);
    let detail = id.map_or("main".to_owned(), |id| id.to_string());
    note.in_project(project).detail(detail)
}

pub(crate) fn note_delete(_: &State, project: ProjectId, id: RouteTableId) -> Note {
    Note::new("route_table.delete", Kind::RouteTable, id, "").in_project(project)
}

pub(crate) fn note_nat(
    state: &State,
    project: ProjectId,
    id: RouteTableId,
    via: NatGatewayId,
) -> Note {
    note_route(state, project, id, None).detail(format!("via {via}"))
}
