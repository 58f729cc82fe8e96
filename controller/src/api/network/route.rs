//! The service for internet gateways and route tables.

use nube_proto::v1;
use nube_proto::v1::route_service_server::RouteService;
use nube_state::network::nat_gateway::NatGateway;
use nube_state::network::network::acl::SetAclEntry;
use nube_state::network::security_group::Direction;
use nube_state::network::{gateway, route_table};
use nube_state::{Command, Kind, State};
use nube_types::{GatewayId, ProjectId, RouteTableId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

fn changed_gateway(project: ProjectId, done: &Done) -> Reply<v1::Gateway> {
    let gateway = gateway::find(&done.state, project, GatewayId(done.digits()?));
    let gateway = gateway.map_err(|refusal| status::from_refusal(&refusal))?;
    Ok(Response::new(convert::gateway(&done.state, &gateway)))
}

fn changed_table(project: ProjectId, done: &Done) -> Reply<v1::RouteTable> {
    let table = route_table::find(&done.state, project, RouteTableId(done.digits()?));
    let table = table.map_err(|refusal| status::from_refusal(&refusal))?;
    Ok(Response::new(convert::route_table(&done.state, &table)))
}

/// Parses an ID, or returns `None` for an empty reference.
fn optional<I: std::str::FromStr>(kind: Kind, reference: &str) -> Result<Option<I>, Status> {
    field::optional(reference, |reference| resolve::id(kind, reference))
}

#[tonic::async_trait]
impl RouteService for Service {
    async fn create_gateway(
        &self,
        request: Request<v1::CreateGatewayRequest>,
    ) -> Reply<v1::Gateway> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let create = |_: &State| Ok(Command::CreateGateway(project, GatewayId(rand::random())));
        let done = mutate(&self.context, &change, &permit, create).await?;
        changed_gateway(project, &done)
    }

    async fn list_gateways(
        &self,
        request: Request<v1::ListGatewaysRequest>,
    ) -> Reply<v1::ListGatewaysResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let gateways = gateway::of_project(&state, caller.project);
        let show = |gateway: &_| convert::gateway(&state, gateway);
        page::list(
            &message,
            &state,
            gateways.iter(),
            |gateway| gateway.id,
            show,
        )
    }

    async fn attach_gateway(
        &self,
        request: Request<v1::AttachGatewayRequest>,
    ) -> Reply<v1::Gateway> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let id = resolve::id(Kind::Gateway, &change.gateway)?;
        let attach = |state: &State| {
            let network = field::optional(&change.network, |reference| {
                resolve::network(state, project, reference)
            })?;
            Ok(Command::AttachGateway(
                project,
                id,
                network.map(|network| network.id),
            ))
        };
        let done = mutate(&self.context, &change, &permit, attach).await?;
        changed_gateway(project, &done)
    }

    async fn delete_gateway(
        &self,
        request: Request<v1::DeleteGatewayRequest>,
    ) -> Reply<v1::DeleteGatewayResponse> {
        let (permit, change) = mutate::take(request)?;
        let id = resolve::id(Kind::Gateway, &change.gateway)?;
        let delete = |_: &State| Ok(Command::DeleteGateway(permit.project, id));
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteGatewayResponse {}))
    }

    async fn create_route_table(
        &self,
        request: Request<v1::CreateRouteTableRequest>,
    ) -> Reply<v1::RouteTable> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let create = |state: &State| {
            let network = resolve::network(state, project, &change.network)?.id;
            Ok(Command::CreateRouteTable(
                project,
                RouteTableId(rand::random()),
                network,
            ))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        changed_table(project, &done)
    }

    async fn list_route_tables(
        &self,
        request: Request<v1::ListRouteTablesRequest>,
    ) -> Reply<v1::ListRouteTablesResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let tables = route_table::of_project(&state, caller.project);
        let show = |table: &_| convert::route_table(&state, table);
        page::list(&message, &state, tables.iter(), |table| table.id, show)
    }

    async fn set_default_route(
        &self,
        request: Request<v1::SetDefaultRouteRequest>,
    ) -> Reply<v1::RouteTable> {
        let (permit, change) = mutate::take(request)?;
        let id = resolve::id(Kind::RouteTable, &change.route_table)?;
        let project = permit.project;
        // The reference is an internet gateway's id, empty for no route, or else a NAT gateway.
        let set = |state: &State| match optional(Kind::Gateway, &change.gateway) {
            Ok(via) => Ok(Command::SetDefaultRoute(project, id, via)),
            Err(absent) if change.gateway.starts_with("igw-") => Err(absent),
            Err(_) => Ok(Command::SetNatRoute(
                project,
                id,
                resolve::owned::<NatGateway>(state, project, &change.gateway)?.id,
            )),
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        changed_table(project, &done)
    }

    async fn set_subnet_route_table(
        &self,
        request: Request<v1::SetSubnetRouteTableRequest>,
    ) -> Reply<v1::RouteTable> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let table = optional(Kind::RouteTable, &change.route_table)?;
        let set = |state: &State| {
            let (_, subnet) = resolve::subnet(state, project, &change.network, &change.subnet)?;
            Ok(Command::SetSubnetRouteTable(project, subnet.id, table))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        changed_table(project, &done)
    }

    async fn set_acl_entry(&self, request: Request<v1::SetAclEntryRequest>) -> Reply<v1::Network> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let entry = change
            .entry
            .ok_or_else(|| status::invalid("entry", "required"))?;
        let set = |state: &State| {
            Ok(Command::SetAclEntry(SetAclEntry {
                project,
                network: resolve::network(state, project, &change.network)?.id,
                direction: if entry.egress {
                    Direction::Egress
                } else {
                    Direction::Ingress
                },
                number: entry.number,
                is_ipv6: (!change.remove).then_some(entry.ipv6),
            }))
        };
        super::network::changed_network(&mutate(&self.context, &change, &permit, set).await?)
    }

    async fn delete_route_table(
        &self,
        request: Request<v1::DeleteRouteTableRequest>,
    ) -> Reply<v1::DeleteRouteTableResponse> {
        let (permit, change) = mutate::take(request)?;
        let id = resolve::id(Kind::RouteTable, &change.route_table)?;
        let delete = |_: &State| Ok(Command::DeleteRouteTable(permit.project, id));
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteRouteTableResponse {}))
    }
}
