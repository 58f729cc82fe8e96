//! Networks: the list, one network with its subnets, and their map.

mod action;

use nube_client::error::Result;
use nube_present::network_map::picture;
use nube_present::resource;
use nube_present::resource::network::network::has_first_subnet;
use nube_proto::v1::{GetNetworkMapRequest, GetNetworkRequest, ListNetworksRequest, Network};

use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Page, Part, Table, Value};
use crate::visit::{Role, Visit};

/// The map has a line for each instance and is redrawn after every change, so its size is limited.
const MAPPED_INSTANCES_MAX: u64 = 200;
const KINDS: &[&str] = &["network", "subnet", "instance", "address", "load_balancer"];

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/networks", list)
            .menu(Menu::Networking, 50, "Networks")
            .shows("subnet"),
        Route::page("/networks/{id}", show).shows("network"),
    ];
    routes.extend(action::routes());
    routes
}

async fn get(visit: &Visit) -> Result<Network> {
    find(visit, visit.parameter("id")).await
}

pub async fn find(visit: &Visit, network: String) -> Result<Network> {
    let request = GetNetworkRequest { network };
    visit.client.call("show network", request).await
}

pub fn path(network: &Network) -> String {
    format!("/networks/{}", network.id)
}

fn button(visit: &Visit, network: &Network, label: &str, verb: &str) -> Button {
    visit.button(Role::Member, label, format!("{}/{verb}", path(network)))
}

/// Returns the card with the map of a network, or of all networks if `network` is empty.
async fn map(visit: &Visit, network: &str, instances: u64) -> Result<Card> {
    let card = Card::new("Map");
    if instances > MAPPED_INSTANCES_MAX {
        let text = format!(
            "A map of {instances} servers is too large for this page. This command draws it:"
        );
        let command = match network {
            "" => Command::new("network map"),
            name => Command::new("network map").argument(name),
        };
        return Ok(card
            .with(Part::text(text))
            .with(Part::Command(command.option("--svg", "map.svg"))));
    }
    let request = GetNetworkMapRequest {
        network: network.to_owned(),
    };
    let map = visit.client.call("map networks", request).await?;
    Ok(card.with(Part::Picture {
        label: "Map of subnets, servers, load balancers and internet gateways".to_owned(),
        svg: picture::svg(&map),
    }))
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListNetworksRequest::default();
    let list = visit.list("list networks", request).await?;
    let create = visit.button(Role::Member, "Create a network", "/networks/create");
    let next = "Create a network for servers that must reach each other.";
    let table = Table::from_views("Networks", &list.networks).paged(&visit, &list.next_page_token);
    let page = Page::new("Networks")
        .summary("Private address ranges that reach across hosts.")
        .list(table, create, "No networks", next)
        .command(Command::new("network list"))
        .watch(KINDS);
    // The size of the whole map is known only if this page has all networks.
    if visit.is_checked("page") || !list.next_page_token.is_empty() {
        return Ok(page);
    }
    let instances = list
        .networks
        .iter()
        .map(|network| u64::from(network.instances))
        .sum();
    Ok(page.card(map(&visit, "", instances).await?))
}

async fn show(visit: Visit) -> Result<Page> {
    let network = get(&visit).await?;
    let gateway = match network.internet_gateway {
        true => button(&visit, &network, "Isolate", "isolate"),
        false => button(&visit, &network, "Connect to the internet", "connect"),
    };
    // A first subnet is deleted with its network, so it is no obstacle.
    let (subnets_deleted_along, obstacle) = match has_first_subnet(&network) {
        true => (1, "Delete its other subnets first"),
        false => (0, "Delete its subnets first"),
    };
    let delete = button(&visit, &network, "Delete", "delete")
        .disabled_if(network.is_default, "The default network cannot be deleted")
        .disabled_if(network.instances > 0, "Delete its servers first")
        .disabled_if(network.subnets.len() > subnets_deleted_along, obstacle);
    Ok(Page::new(&network.name)
        .parent("Networks", "/networks")
        .status(Value::from_view(resource::network::network::gateway(
            &network,
        )))
        .button(gateway)
        .button(
            button(&visit, &network, "Open its ACL", "open")
                .disabled_if(!network.acl_restricts, "It allows everything"),
        )
        .button(delete.danger())
        .card(label::details(&visit, "network", &network.id, &network))
        .card(subnets(&visit, &network))
        .card(map(&visit, &network.name, network.instances.into()).await?)
        .command(Command::new("network show").argument(&network.name))
        .watch(KINDS))
}

fn subnets(visit: &Visit, network: &Network) -> Card {
    let first = network
        .subnets
        .first()
        .filter(|_| has_first_subnet(network));
    let table = Table::with_actions("Subnets", &network.subnets, |subnet| {
        let delete = button(
            visit,
            network,
            "Delete",
            &format!("subnets/{}/delete", subnet.id),
        );
        [delete.disabled_if(
            first == Some(subnet),
            "The first subnet is deleted with its network",
        )]
    })
    .or_empty(
        "No subnets",
        "Add a subnet before you launch servers.",
        None,
    );
    Card::new("Subnets")
        .button(button(visit, network, "Add a subnet", "subnets/create"))
        .with(table)
}
