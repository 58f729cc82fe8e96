//! The network service.

mod map;

use nube_proto::v1;
use nube_proto::v1::network_service_server::NetworkService;
use nube_state::command::CreateNetwork;
use nube_state::network::network;
use nube_state::{Command, Kind, Outcome, State, label};
use nube_types::NetworkId;
use nube_types::net::Ipv4Prefix;
use rand::random;
use tonic::{Request, Response};

use super::path;
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page};

pub struct Service {
    pub context: SharedContext,
}

/// Default range of a network's first subnet.
const CIDR: &str = "10.0.0.0/16";

pub(crate) fn changed_network(done: &Done) -> Reply<v1::Network> {
    match done.outcome {
        Outcome::Network(id) => done.show(id, convert::network),
        _ => Err(done.unexpected("changing a network")),
    }
}

#[tonic::async_trait]
impl NetworkService for Service {
    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> Reply<v1::Network> {
        let (permit, change) = mutate::take(request)?;
        let name = field::host_name("name", &change.name)?;
        let cidr = match change.cidr.as_str() {
            "" => CIDR,
            cidr => cidr,
        };
        let range: Ipv4Prefix = field::prefix("cidr", cidr)?;
        let create = |_: &State| {
            Ok(Command::CreateNetwork(CreateNetwork {
                project: permit.project,
                id: NetworkId(random()),
                name: name.clone(),
                range,
                isolated: change.isolated,
                without_subnet: change.without_subnet,
                restrict_dns: change.restrict_dns,
            }))
        };
        changed_network(&mutate(&self.context, &change, &permit, create).await?)
    }

    async fn get_network(&self, request: Request<v1::GetNetworkRequest>) -> Reply<v1::Network> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let network = resolve::named_network(&state, caller.project, &message.network)?;
        Ok(Response::new(convert::network(&state, network)))
    }

    async fn list_networks(
        &self,
        request: Request<v1::ListNetworksRequest>,
    ) -> Reply<v1::ListNetworksResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let networks = network::of_project(&state, caller.project);
        let networks = networks
            .filter(|network| label::selects(&state, Kind::Network, network.id.0, &message.labels));
        let show = |network: &_| convert::network(&state, network);
        page::list(&message, &state, networks, |network| network.id, show)
    }

    async fn set_internet_gateway(
        &self,
        request: Request<v1::SetInternetGatewayRequest>,
    ) -> Reply<v1::Network> {
        let (permit, change) = mutate::take(request)?;
        let set = |state: &State| {
            let id = resolve::named_network(state, permit.project, &change.network)?.id;
            let project = permit.project;
            Ok(Command::SetInternetGateway(project, id, change.attached))
        };
        changed_network(&mutate(&self.context, &change, &permit, set).await?)
    }

    async fn delete_network(
        &self,
        request: Request<v1::DeleteNetworkRequest>,
    ) -> Reply<v1::DeleteNetworkResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = resolve::named_network(state, permit.project, &change.network)?.id;
            Ok(Command::DeleteNetwork(permit.project, id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteNetworkResponse {}))
    }

    async fn get_network_map(
        &self,
        request: Request<v1::GetNetworkMapRequest>,
    ) -> Reply<v1::NetworkMap> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let networks = match message.network.as_str() {
            "" => network::of_project(&state, caller.project).collect(),
            named => vec![resolve::named_network(&state, caller.project, named)?],
        };
        let map = map::draw(&state, &networks, caller.sees_hosts());
        Ok(Response::new(map))
    }

    async fn explain_path(
        &self,
        request: Request<v1::ExplainPathRequest>,
    ) -> Reply<v1::PathExplanation> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let explained = path::explain(&state, caller.project, &message)?;
        Ok(Response::new(explained))
    }
}
