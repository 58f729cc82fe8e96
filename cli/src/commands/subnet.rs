//! The `subnet` commands.

use nube_client::Client;
use nube_client::error::Result;
use nube_present::network::internet;
use nube_present::text::{escape, or_dash, time};
use nube_proto::v1::{
    CreateSubnetRequest, DeleteSubnetRequest, GetSubnetRequest, ListSubnetsRequest,
    SetSubnetPublicAddressesRequest, Subnet,
};

use super::App;
use crate::commands::network::args::{Place, Subnet as Verb};
use crate::output::table::{Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let one = |subnet: &Subnet| {
        app.output
            .message(subnet, |style| table(style, std::slice::from_ref(subnet)))
    };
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
            one(&client.call("create subnet", request).await?)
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
            one(&client.call("update subnet", request).await?)
        }
        Verb::List { place, filter } => {
            let request = ListSubnetsRequest {
                labels: filter.labels(),
                network: place.network.unwrap_or_default(),
            };
            let all = client.call("list subnets", request).await?;
            app.output.message(&all, |style| table(style, &all.subnets))
        }
        Verb::Show { subnet, place } => {
            let request = GetSubnetRequest {
                subnet,
                network: place.network.unwrap_or_default(),
            };
            one(&client.call("show subnet", request).await?)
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
    let say = |_| format!("deleted subnet {}\n", escape(&subnet));
    app.output.message(&done, say)
}

pub fn table(style: Style, subnets: &[Subnet]) -> String {
    let header = [
        "SUBNET",
        "RANGE",
        "GATEWAY",
        ">FREE",
        "ZONE",
        "INTERNET",
        "PUBLIC IP",
        "+ID",
        "+ROUTE TABLE",
        "+NETWORK",
        "+CREATED",
    ];
    let mut table = Table::new(style, &header);
    for subnet in subnets {
        table.row([
            subnet.name.as_str().into(),
            subnet.cidr.as_str().into(),
            subnet.gateway.as_str().into(),
            subnet.addresses_free.to_string().into(),
            or_dash(&subnet.zone).into(),
            internet(subnet).into(),
            if subnet.public_addresses { "yes" } else { "no" }.into(),
            subnet.id.as_str().into(),
            or_dash(&subnet.route_table_id).into(),
            subnet.network_id.as_str().into(),
            time(subnet.created_at_ms).into(),
        ]);
    }
    table.render_or("no subnets")
}
