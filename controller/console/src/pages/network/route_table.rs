//! Route tables: list, create, set the default route, assign subnets, and delete.

use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::{
    CreateRouteTableRequest, DeleteRouteTableRequest, ListGatewaysRequest, ListRouteTablesRequest,
    RouteTable, SetDefaultRouteRequest, SetSubnetRouteTableRequest,
};

use super::network;
use crate::action::Done;
use crate::pages::{choice, label};
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Choice, Command, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

const LIST: &str = "/route-tables";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 80, "Route tables")
            .shows("route_table"),
        Route::action("/route-tables/create", create_form, create),
        Route::variant(
            "/route-tables/{id}/set-route",
            true,
            (route_form, change_route),
        ),
        Route::variant(
            "/route-tables/{id}/remove-route",
            false,
            (route_form, change_route),
        ),
        Route::action("/route-tables/{id}/associate", associate_form, associate),
        Route::action("/route-tables/{id}/delete", delete_form, delete),
    ]
}

async fn get(visit: &Visit) -> Result<RouteTable> {
    let id = visit.parameter("id");
    let request = ListRouteTablesRequest::default();
    let list = visit.client.all("list route tables", request).await?;
    let table = list.route_tables.into_iter().find(|table| table.id == id);
    table.ok_or_else(|| Error::new(Exit::NotFound, "This route table does not exist."))
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListRouteTablesRequest::default();
    let list = visit.list("list route tables", request).await?;
    let actions = |table: &RouteTable| {
        let button =
            |label, verb| visit.button(Role::Member, label, format!("{LIST}/{}/{verb}", table.id));
        let route = match table.has_internet || table.has_nat {
            true => button("Remove route", "remove-route"),
            false => button("Set route", "set-route"),
        };
        let delete = button("Delete", "delete").disabled_if(table.is_main, "It is a main table");
        let labels = label::button(&visit, "route_table", &table.id);
        [route, button("Add a subnet", "associate"), labels, delete]
    };
    let create = visit.button(Role::Member, "Create a table", "/route-tables/create");
    let table = Table::with_actions("Route tables", &list.route_tables, actions);
    Ok(Page::new("Route tables")
        .summary("A subnet reaches the internet if its table has a default route.")
        .button(create.primary())
        .card(Card::untitled().with(table.paged(&visit, &list.next_page_token)))
        .command(Command::new("route-table list"))
        .watch(&["route_table", "gateway", "network"]))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let form = Form::new("Create a route table", "Create table", "route-table create");
    let network = choice::network(&visit, "The default network").await?;
    Ok(form.parent("Route tables", LIST).field(network))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateRouteTableRequest {
        request_id: visit.request_id(),
        network: visit.get("network"),
        ..Default::default()
    };
    let table = visit.client.call("create route table", request).await?;
    Ok(Done::created(LIST, &table.id))
}

fn form(table: &RouteTable, title: &str, subcommand: &'static str) -> Form {
    Form::new(title, title, Command::new(subcommand).argument(&table.id))
        .summary(format!(
            "Table {} of network {}.",
            table.id, table.network_name
        ))
        .parent("Route tables", LIST)
}

async fn route_form(visit: Visit, is_set: bool) -> Result<Form> {
    let table = get(&visit).await?;
    Ok(match is_set {
        true => {
            let gateways = super::nat_gateway::all(&visit).await?;
            let nat_choices = gateways
                .iter()
                .filter(|gateway| gateway.network_id == table.network_id)
                .map(|gateway| Choice::new(&gateway.name, format!("NAT gateway {}", gateway.name)));
            let choices =
                std::iter::once(Choice::new("", "The internet gateway")).chain(nat_choices);
            form(&table, "Set the default route", "route-table set-route")
                .field(Field::select("gateway", "Target", choices).flag("--gateway"))
        }
        false => form(
            &table,
            "Remove the default route",
            "route-table remove-route",
        )
        .danger(),
    })
}

/// Sets or removes the default route. An empty choice in the form means the network's internet
/// gateway, whereas an empty gateway in the request removes the route.
async fn change_route(visit: Visit, is_set: bool) -> Result<Done> {
    let table = get(&visit).await?;
    let mut gateway = if is_set {
        visit.get("gateway")
    } else {
        String::new()
    };
    if is_set && gateway.is_empty() {
        let request = ListGatewaysRequest::default();
        let gateways = visit.client.all("list gateways", request).await?.gateways;
        let attached = gateways
            .into_iter()
            .find(|gateway| gateway.network_id == table.network_id);
        gateway = attached
            .ok_or_else(|| Error::failed("Attach a gateway to its network first."))?
            .id;
    }
    let request = SetDefaultRouteRequest {
        request_id: visit.request_id(),
        route_table: table.id,
        gateway,
    };
    visit.client.call("change the route", request).await?;
    Ok(Done::go(LIST, "Changed the default route."))
}

async fn associate_form(visit: Visit) -> Result<Form> {
    let table = get(&visit).await?;
    let network = network::find(&visit, table.network_id.clone()).await?;
    let subnets = network
        .subnets
        .iter()
        .map(|subnet| Choice::plain(&subnet.name));
    let subnet = Field::select("subnet", "Subnet", subnets).required();
    Ok(form(&table, "Add a subnet", "route-table associate").field(subnet.argument()))
}

async fn associate(visit: Visit) -> Result<Done> {
    let table = get(&visit).await?;
    let request = SetSubnetRouteTableRequest {
        request_id: visit.request_id(),
        subnet: visit.get("subnet"),
        network: table.network_id,
        route_table: table.id,
    };
    visit.client.call("change the route table", request).await?;
    Ok(Done::go(LIST, "The subnet uses this table now."))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    Ok(form(
        &get(&visit).await?,
        "Delete the table",
        "route-table delete",
    )
    .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteRouteTableRequest {
        request_id: visit.request_id(),
        route_table: visit.parameter("id"),
    };
    visit.client.call("delete route table", request).await?;
    Ok(Done::go(LIST, "Deleted the route table."))
}
