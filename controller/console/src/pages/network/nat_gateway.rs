//! NAT gateways: list, create and delete.

use nube_client::error::Result;
use nube_proto::v1::{
    CreateNatGatewayRequest, DeleteNatGatewayRequest, ListAddressesRequest, ListNatGatewaysRequest,
    ListNetworksRequest, NatGateway,
};

use crate::action::Done;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Choice, Command, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

const TITLE: &str = "NAT gateways";
const LIST: &str = "/nat-gateways";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 70, TITLE)
            .shows("nat_gateway"),
        Route::action("/nat-gateways/create", create_form, create),
        Route::action("/nat-gateways/{id}/delete", delete_form, delete),
    ]
}

pub async fn all(visit: &Visit) -> Result<Vec<NatGateway>> {
    Ok(visit
        .client
        .all("list NAT gateways", ListNatGatewaysRequest::default())
        .await?
        .nat_gateways)
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListNatGatewaysRequest::default();
    let list = visit.list("list NAT gateways", request).await?;
    let actions = |gateway: &NatGateway| {
        [
            label::button(&visit, "nat_gateway", &gateway.id),
            visit.button(
                Role::Member,
                "Delete",
                format!("{LIST}/{}/delete", gateway.id),
            ),
        ]
    };
    let add = visit.button(Role::Member, "Create a NAT gateway", "/nat-gateways/create");
    let next = "Create one, so that private subnets can reach the internet.";
    let table = Table::with_actions(TITLE, &list.nat_gateways, actions)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new(TITLE)
        .summary("Subnets that route to one connect from its address, and accept no connections.")
        .list(table, add, "No NAT gateways yet", next)
        .command(Command::new("nat-gateway list"))
        .watch(&["nat_gateway", "route_table", "network"]))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let request = ListAddressesRequest::default();
    let addresses = visit.client.all("list addresses", request).await?.addresses;
    let free = addresses
        .iter()
        .filter(|address| address.target_name.is_empty())
        .map(|address| Choice::new(&address.name, &address.address));
    let request = ListNetworksRequest::default();
    let networks = visit.client.all("list networks", request).await?.networks;
    let subnets = networks.iter().flat_map(|network| {
        network
            .subnets
            .iter()
            .filter(|subnet| subnet.has_internet)
            .map(|subnet| Choice::new(&subnet.id, format!("{} in {}", subnet.name, network.name)))
    });
    Ok(Form::new(
        "Create a NAT gateway",
        "Create gateway",
        "nat-gateway create",
    )
    .parent(TITLE, LIST)
    .field(Field::new_name("out"))
    .field(
        Field::select("address", "Address", free)
            .required()
            .help("If there is none, allocate one under Addresses.")
            .flag("--address"),
    )
    .field(
        Field::select("subnet", "Public subnet", subnets)
            .required()
            .flag("--subnet"),
    ))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateNatGatewayRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        subnet: visit.get("subnet"),
        address: visit.get("address"),
        ..Default::default()
    };
    let gateway = visit.client.call("create NAT gateway", request).await?;
    Ok(Done::go(
        LIST,
        format!(
            "Created `{}`. Now set it as a route table's default route.",
            gateway.name
        ),
    ))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let command =
        Command::new("nat-gateway delete").argument(label::existing(&visit, "nat_gateway").await?);
    Ok(
        Form::new("Delete the NAT gateway", "Delete gateway", command)
            .summary("Its connections are cut. Its address is billed until you release it.")
            .parent(TITLE, LIST)
            .danger(),
    )
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteNatGatewayRequest {
        request_id: visit.request_id(),
        nat_gateway: visit.parameter("id"),
    };
    visit.client.call("delete NAT gateway", request).await?;
    Ok(Done::go(LIST, "Deleted the NAT gateway."))
}
