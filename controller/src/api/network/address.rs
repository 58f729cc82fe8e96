//! The service for elastic addresses and address pools.

use nube_proto::v1;
use nube_proto::v1::address_service_server::AddressService;
use nube_state::command::{AllocateAddress, AssociateAddress};
use nube_state::network::address;
use nube_state::{Command, Kind, Outcome, State, label};
use nube_types::AddressId;
use nube_types::net::Ipv4Prefix;
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

const FIELD: &str = "address";

fn pool(state: &State, range: Ipv4Prefix) -> Result<v1::AddressPool, Status> {
    let pool = state.address_pools.get(&range.address().to_bits());
    let pool = pool.filter(|pool| pool.range == range);
    let pool = pool.ok_or_else(|| status::not_found("address pool", &range.to_string()))?;
    Ok(convert::address_pool(state, pool))
}

fn changed_address(done: &Done) -> Reply<v1::Address> {
    match done.outcome {
        Outcome::Address(id) => done.show(id, convert::address),
        _ => Err(done.unexpected("changing an address")),
    }
}

#[tonic::async_trait]
impl AddressService for Service {
    async fn allocate_address(
        &self,
        request: Request<v1::AllocateAddressRequest>,
    ) -> Reply<v1::Address> {
        let (permit, change) = mutate::take(request)?;
        let name = match change.name.as_str() {
            "" => field::name("name", &format!("ip-{:08x}", rand::random::<u32>()))?,
            name => field::name("name", name)?,
        };
        let allocate = |_: &State| {
            Ok(Command::AllocateAddress(AllocateAddress {
                project: permit.project,
                id: AddressId(rand::random()),
                name: name.clone(),
            }))
        };
        changed_address(&mutate(&self.context, &change, &permit, allocate).await?)
    }

    async fn get_address(&self, request: Request<v1::GetAddressRequest>) -> Reply<v1::Address> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let address = resolve::address(&state, caller.project, FIELD, &message.address)?;
        Ok(Response::new(convert::address(&state, address)))
    }

    async fn list_addresses(
        &self,
        request: Request<v1::ListAddressesRequest>,
    ) -> Reply<v1::ListAddressesResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let addresses = address::of_project(&state, caller.project);
        let addresses = addresses
            .filter(|address| label::selects(&state, Kind::Address, address.id.0, &message.labels));
        let show = |address: &_| convert::address(&state, address);
        page::list(&message, &state, addresses, |address| address.id, show)
    }

    async fn associate_address(
        &self,
        request: Request<v1::AssociateAddressRequest>,
    ) -> Reply<v1::Address> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let associate = |state: &State| {
            Ok(Command::AssociateAddress(AssociateAddress {
                project,
                address: resolve::address(state, project, FIELD, &change.address)?.id,
                instance: resolve::instance(state, project, &change.instance)?.id,
                take: change.r#move,
            }))
        };
        changed_address(&mutate(&self.context, &change, &permit, associate).await?)
    }

    async fn disassociate_address(
        &self,
        request: Request<v1::DisassociateAddressRequest>,
    ) -> Reply<v1::Address> {
        let (permit, change) = mutate::take(request)?;
        let disassociate = |state: &State| {
            let address = resolve::address(state, permit.project, FIELD, &change.address)?;
            Ok(Command::DisassociateAddress(permit.project, address.id))
        };
        changed_address(&mutate(&self.context, &change, &permit, disassociate).await?)
    }

    async fn release_address(
        &self,
        request: Request<v1::ReleaseAddressRequest>,
    ) -> Reply<v1::ReleaseAddressResponse> {
        let (permit, change) = mutate::take(request)?;
        let release = |state: &State| {
            let address = resolve::address(state, permit.project, FIELD, &change.address)?;
            Ok(Command::ReleaseAddress(permit.project, address.id))
        };
        mutate(&self.context, &change, &permit, release).await?;
        Ok(Response::new(v1::ReleaseAddressResponse {}))
    }

    async fn add_address_pool(
        &self,
        request: Request<v1::AddAddressPoolRequest>,
    ) -> Reply<v1::AddressPool> {
        let (permit, change) = mutate::take(request)?;
        let range = field::prefix("cidr", &change.cidr)?;
        let add = |_: &State| Ok(Command::AddAddressPool(range));
        let done = mutate(&self.context, &change, &permit, add).await?;
        pool(&done.state, range).map(Response::new)
    }

    async fn list_address_pools(
        &self,
        request: Request<v1::ListAddressPoolsRequest>,
    ) -> Reply<v1::ListAddressPoolsResponse> {
        drop(request);
        let state = self.context.read().await?;
        let pools = state.address_pools.iter();
        Ok(Response::new(v1::ListAddressPoolsResponse {
            pools: pools
                .map(|pool| convert::address_pool(&state, pool))
                .collect(),
            revision: state.index,
        }))
    }

    async fn remove_address_pool(
        &self,
        request: Request<v1::RemoveAddressPoolRequest>,
    ) -> Reply<v1::RemoveAddressPoolResponse> {
        let (permit, change) = mutate::take(request)?;
        let range = field::prefix("cidr", &change.cidr)?;
        let remove = |_: &State| Ok(Command::RemoveAddressPool(range));
        mutate(&self.context, &change, &permit, remove).await?;
        Ok(Response::new(v1::RemoveAddressPoolResponse {}))
    }
}
