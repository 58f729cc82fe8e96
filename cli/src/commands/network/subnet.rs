//! The `subnet` commands.

use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{
    CreateSubnetRequest, DeleteSubnetRequest, GetSubnetRequest, ListSubnetsRequest,
    SetSubnetPublicAddressesRequest, SetSubnetPublicIpv6Request,
};

use crate::commands::App;
use crate::commands::network::network::args::{Place, Subnet as Verb};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    match verb {
        Verb::Create {
            name,
            cidr,
            zone,
            public_addresses,
            place,
        } => {
            let request = CreateSubnetRequest {
                request_id: client.request_id(),
                network: place.network.unwrap_or_default(),
                name,
                cidr,
                zone: zone.unwrap_or_default(),
                public_addresses,
                ..Default::default()
            };
            app.output
                .row(&client.call("create subnet", request).await?)
        }
        Verb::Update {
            subnet,
            public_ipv6,
            no_public_ipv6,
            place,
            ..
        } if public_ipv6 || no_public_ipv6 => {
            set_ipv6(app, &client, subnet, place, public_ipv6).await
        }
        Verb::Update {
            subnet,
            public_addresses,
            place,
            ..
        } => {
            let request = SetSubnetPublicAddressesRequest {
                request_id: client.request_id(),
                subnet,
                network: place.network.unwrap_or_default(),
                public_addresses,
            };
            app.output
                .row(&client.call("update subnet", request).await?)
        }
        Verb::List { place, filter } => {
            let request = ListSubnetsRequest {
                labels: filter.labels(),
                network: place.network.unwrap_or_default(),
            };
            let response = client.call("list subnets", request).await?;
            app.output.list(&response, &response.subnets)
        }
        Verb::Show { subnet, place } => {
            let request = GetSubnetRequest {
                subnet,
                network: place.network.unwrap_or_default(),
            };
            app.output.row(&client.call("show subnet", request).await?)
        }
        Verb::Delete { subnet, place } => delete(app, &client, subnet, place).await,
    }
}

async fn delete(app: &App, client: &Client, subnet: String, place: Place) -> Result<()> {
    let request = DeleteSubnetRequest {
        request_id: client.request_id(),
        subnet: subnet.clone(),
        network: place.network.unwrap_or_default(),
    };
    let done = client.call("delete subnet", request).await?;
    app.output.line(&done, &format!("deleted subnet {subnet}"))
}

async fn set_ipv6(
    app: &App,
    client: &Client,
    subnet: String,
    place: Place,
    public_ipv6: bool,
) -> Result<()> {
    let request = SetSubnetPublicIpv6Request {
        request_id: client.request_id(),
        subnet,
        network: place.network.unwrap_or_default(),
        public_ipv6,
    };
    let changed = client.call("update subnet", request).await?;
    app.output.row(&changed)
}
