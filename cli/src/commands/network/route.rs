//! The `gateway` and `route-table` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::{
    AttachGatewayRequest, CreateGatewayRequest, CreateRouteTableRequest, DeleteGatewayRequest,
    DeleteRouteTableRequest, ListGatewaysRequest, ListGatewaysResponse, ListRouteTablesRequest,
    ListRouteTablesResponse, RouteTable, SetDefaultRouteRequest, SetSubnetRouteTableRequest,
};

use self::args::{Gateway as GatewayVerb, RouteTable as TableVerb};
use crate::commands::App;

pub async fn gateway(app: &App, verb: GatewayVerb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    let changed = match verb {
        GatewayVerb::Create => {
            let request = CreateGatewayRequest {
                request_id,
                ..Default::default()
            };
            client.call("create gateway", request).await?
        }
        GatewayVerb::List => {
            let response = gateways(&client).await?;
            return app.output.list(&response, &response.gateways);
        }
        GatewayVerb::Attach { gateway, network } => {
            let request = AttachGatewayRequest {
                request_id,
                gateway,
                network,
            };
            client.call("attach gateway", request).await?
        }
        GatewayVerb::Detach { gateway } => {
            let request = AttachGatewayRequest {
                request_id,
                gateway,
                network: String::new(),
            };
            client.call("detach gateway", request).await?
        }
        GatewayVerb::Delete { gateway } => {
            let text = format!("deleted gateway {gateway}");
            let request = DeleteGatewayRequest {
                request_id,
                gateway,
            };
            let done = client.call("delete gateway", request).await?;
            return app.output.line(&done, &text);
        }
    };
    app.output.row(&changed)
}

pub async fn table(app: &App, verb: TableVerb) -> Result<()> {
    let client = app.client()?;
    let changed = match verb {
        TableVerb::Create(place) => {
            let request = CreateRouteTableRequest {
                request_id: client.request_id(),
                network: place.network.unwrap_or_default(),
                ..Default::default()
            };
            client.call("create route table", request).await?
        }
        TableVerb::List => {
            let response = tables(&client).await?;
            return app.output.list(&response, &response.route_tables);
        }
        TableVerb::SetRoute { table, gateway } => {
            let gateway = match gateway {
                Some(gateway) => gateway,
                None => attached_gateway(&client, &table).await?,
            };
            set_route(&client, table, gateway).await?
        }
        TableVerb::RemoveRoute { table } => set_route(&client, table, String::new()).await?,
        TableVerb::Associate { table, subnet } => {
            let network = find(&client, &table).await?.network_id;
            associate(&client, network, subnet, table).await?
        }
        TableVerb::Disassociate { subnet, place } => {
            let network = place.network.unwrap_or_default();
            associate(&client, network, subnet, String::new()).await?
        }
        TableVerb::Delete { table } => {
            let text = format!("deleted route table {table}");
            let request = DeleteRouteTableRequest {
                request_id: client.request_id(),
                route_table: table,
            };
            let done = client.call("delete route table", request).await?;
            return app.output.line(&done, &text);
        }
    };
    app.output.row(&changed)
}

async fn gateways(client: &Client) -> Result<ListGatewaysResponse> {
    let request = ListGatewaysRequest::default();
    client.all("list gateways", request).await
}

async fn tables(client: &Client) -> Result<ListRouteTablesResponse> {
    let request = ListRouteTablesRequest::default();
    client.all("list route tables", request).await
}

async fn find(client: &Client, id: &str) -> Result<RouteTable> {
    let mut route_tables = tables(client).await?.route_tables.into_iter();
    route_tables.find(|table| table.id == id).ok_or_else(|| {
        Error::new(Exit::NotFound, format!("route table `{id}` not found"))
            .hint("`cloudctl route-table list` shows the ids")
    })
}

/// The id of the gateway of a table's network.
async fn attached_gateway(client: &Client, table: &str) -> Result<String> {
    let table = find(client, table).await?;
    let mut candidates = gateways(client).await?.gateways.into_iter();
    let gateway = candidates.find(|gateway| gateway.network_id == table.network_id);
    let name = table.network_name;
    gateway.map(|gateway| gateway.id).ok_or_else(|| {
        Error::failed(format!("network `{name}` has no gateway"))
            .hint(format!("`cloudctl network attach-gateway {name}`"))
    })
}

async fn set_route(client: &Client, route_table: String, gateway: String) -> Result<RouteTable> {
    let request = SetDefaultRouteRequest {
        request_id: client.request_id(),
        route_table,
        gateway,
    };
    client.call("change the route", request).await
}

async fn associate(
    client: &Client,
    network: String,
    subnet: String,
    route_table: String,
) -> Result<RouteTable> {
    let request = SetSubnetRouteTableRequest {
        request_id: client.request_id(),
        subnet,
        network,
        route_table,
    };
    client.call("change the route table", request).await
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::output::table::Style;

    #[test]
    fn a_route_to_a_detached_gateway_is_marked() {
        let text = |has_internet| {
            let table = RouteTable {
                gateway_id: "igw-0000000000000001".into(),
                has_internet,
                ..RouteTable::default()
            };
            crate::output::table::list(Style::default(), &[table])
        };
        assert!(text(false).contains("igw-0000000000000001 (not attached)"));
        assert!(!text(true).contains("not attached"));
    }
}
