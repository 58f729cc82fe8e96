//! The subnet service.

use nube_proto::v1;
use nube_proto::v1::subnet_service_server::SubnetService;
use nube_state::command::CreateSubnet;
use nube_state::network::network;
use nube_state::{Command, Network, Outcome, State};
use nube_types::net::Ipv4Prefix;
use nube_types::{ProjectId, SubnetId};
use tonic::{Request, Response};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, status};

pub struct Service {
    pub context: SharedContext,
}

fn subnets_of(state: &State, network: &Network) -> Vec<v1::Subnet> {
    let subnets = network::subnets(state, network.id);
    let shown = subnets
        .iter()
        .map(|subnet| convert::subnet(state, network.id, subnet));
    shown.collect()
}

fn changed_subnet(project: ProjectId, done: &Done) -> Reply<v1::Subnet> {
    let Outcome::Subnet(id) = done.outcome else {
        return Err(done.unexpected("changing a subnet"));
    };
    let (network, subnet) = resolve::subnet(&done.state, project, "", &id.to_string())?;
    Ok(Response::new(convert::subnet(
        &done.state,
        network,
        &subnet,
    )))
}

#[tonic::async_trait]
impl SubnetService for Service {
    async fn create_subnet(&self, request: Request<v1::CreateSubnetRequest>) -> Reply<v1::Subnet> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let range: Ipv4Prefix = field::prefix("cidr", &change.cidr)?;
        let zone = field::optional(&change.zone, |zone| field::host_name("zone", zone))?;
        let project = permit.project;
        let create = |state: &State| {
            let zones = crate::api::compute::instance_type::zones(state);
            if let Some(zone) = zone
                .as_ref()
                .filter(|zone| !zones.contains(&zone.to_string()))
            {
                let rule = format!("`{zone}` has no hosts; choose from {}", zones.join(", "));
                return Err(status::invalid("zone", rule));
            }
            Ok(Command::CreateSubnet(CreateSubnet {
                project,
                network: resolve::network(state, project, &change.network)?.id,
                id: SubnetId(rand::random()),
                name: name.clone(),
                range,
                zone: zone.clone(),
                public_addresses: change.public_addresses,
            }))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        changed_subnet(project, &done)
    }

    async fn set_subnet_public_addresses(
        &self,
        request: Request<v1::SetSubnetPublicAddressesRequest>,
    ) -> Reply<v1::Subnet> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let on = change.public_addresses;
        let set = |state: &State| {
            let (_, subnet) = resolve::subnet(state, project, &change.network, &change.subnet)?;
            Ok(Command::SetSubnetPublicAddresses(project, subnet.id, on))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        changed_subnet(project, &done)
    }

    async fn set_subnet_public_ipv6(
        &self,
        request: Request<v1::SetSubnetPublicIpv6Request>,
    ) -> Reply<v1::Subnet> {
        let (permit, change) = mutate::take(request)?;
        warning::add("existing instances keep their IPv6 addresses");
        let set = |state: &State| {
            let (_, subnet) =
                resolve::subnet(state, permit.project, &change.network, &change.subnet)?;
            Ok(Command::SetSubnetPublicIpv6(
                permit.project,
                subnet.id,
                change.public_ipv6,
            ))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        changed_subnet(permit.project, &done)
    }

    async fn get_subnet(&self, request: Request<v1::GetSubnetRequest>) -> Reply<v1::Subnet> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let (network, subnet) =
            resolve::subnet(&state, caller.project, &message.network, &message.subnet)?;
        Ok(Response::new(convert::subnet(&state, network, &subnet)))
    }

    async fn list_subnets(
        &self,
        request: Request<v1::ListSubnetsRequest>,
    ) -> Reply<v1::ListSubnetsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let mut subnets: Vec<_> = match message.network.as_str() {
            "" => network::of_project(&state, caller.project)
                .flat_map(|network| subnets_of(&state, network))
                .collect(),
            named => subnets_of(&state, resolve::network(&state, caller.project, named)?),
        };
        subnets.retain(|subnet| nube_types::label::matches(&subnet.labels, &message.labels));
        Ok(Response::new(v1::ListSubnetsResponse {
            subnets,
            revision: state.index,
        }))
    }

    async fn delete_subnet(
        &self,
        request: Request<v1::DeleteSubnetRequest>,
    ) -> Reply<v1::DeleteSubnetResponse> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let delete = |state: &State| {
            let (_, subnet) = resolve::subnet(state, project, &change.network, &change.subnet)?;
            Ok(Command::DeleteSubnet(project, subnet.id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteSubnetResponse {}))
    }
}
