//! The service for NAT gateways.

use nube_proto::v1;
use nube_proto::v1::nat_gateway_service_server::NatGatewayService;
use nube_state::network::nat_gateway::{self, Change, NatGateway};
use nube_state::{Command, Kind, State, label};
use nube_types::NatGatewayId;
use tonic::{Request, Response};

use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::nat_gateway as show;
use crate::wire::{Reply, field, page};

pub struct Service {
    pub context: SharedContext,
}

#[tonic::async_trait]
impl NatGatewayService for Service {
    async fn create_nat_gateway(
        &self,
        request: Request<v1::CreateNatGatewayRequest>,
    ) -> Reply<v1::NatGateway> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let name = field::name("name", &change.name)?;
        let create = |state: &State| {
            let (_, subnet) = resolve::subnet(state, project, &change.network, &change.subnet)?;
            let address = resolve::address(state, project, "address", &change.address)?;
            Ok(Command::ChangeNatGateway(
                project,
                NatGatewayId(rand::random()),
                Change::Create(name.clone(), subnet.id, address.id),
            ))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        done.show(NatGatewayId(done.digits()?), show)
    }

    async fn list_nat_gateways(
        &self,
        request: Request<v1::ListNatGatewaysRequest>,
    ) -> Reply<v1::ListNatGatewaysResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let gateways = nat_gateway::owned_by(&state, (Kind::Project, caller.project.0));
        let gateways = gateways.filter(|gateway| {
            label::selects(&state, Kind::NatGateway, gateway.id.0, &message.labels)
        });
        page::list(
            &message,
            &state,
            gateways,
            |gateway| gateway.id,
            |gateway| show(&state, gateway),
        )
    }

    async fn delete_nat_gateway(
        &self,
        request: Request<v1::DeleteNatGatewayRequest>,
    ) -> Reply<v1::DeleteNatGatewayResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let gateway: &NatGateway = resolve::owned(state, permit.project, &change.nat_gateway)?;
            Ok(Command::ChangeNatGateway(
                gateway.project,
                gateway.id,
                Change::Delete,
            ))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteNatGatewayResponse {}))
    }
}
