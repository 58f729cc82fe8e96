//! Networks: the list, one network with its subnets, and their map.

mod action;

use nube_client::error::Result;
use nube_present::network::{has_first_subnet, is_private, ranges};
use nube_present::network_map::picture;
use nube_proto::v1::{
    GetNetworkMapRequest, GetNetworkRequest, ListNetworksRequest, Network, Subnet,
};

use super::label;
use crate::route::Route;
use crate::view::{Button, Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::{PAGE_SIZE, Role, Visit};

/// The map has a line for each, and is drawn again after every change.
const MAPPED_INSTANCES_MAX: u64 = 200;
const KINDS: &[&str] = &["network", "subnet", "instance", "address", "load_balancer"];

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/networks", list),
        Route::page("/networks/{id}", show),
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

fn internet(network: &Network) -> Value {
    match network.internet_gateway {
        true if network.subnets.iter().all(is_private) => {
            Value::badge("no route to its gateway", Tone::Neutral)
        }
        true => Value::badge("internet access", Tone::Good),
        false => Value::badge("isolated", Tone::Neutral),
    }
}

/// `network` is empty for all networks.
async fn map(visit: &Visit, network: &str, instances: u64) -> Result<Card> {
    let card = Card::new("Map");
    if instances > MAPPED_INSTANCES_MAX {
        let text = format!(
            "A map of {instances} instances is too large for this page. This command draws it:"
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
        label: "Map of subnets, instances, load balancers and internet gateways".to_owned(),
        svg: picture::svg(&map),
    }))
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListNetworksRequest {
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
        ..Default::default()
    };
    let list = visit.client.call("list networks", request).await?;
    let row = |network: &Network| {
        let chips = ranges(network);
        vec![
            Value::link(&network.name, path(network)),
            internet(network),
            Value {
                chips,
                ..Value::default()
            },
            network.instances.into(),
        ]
    };
    let create = visit
        .button(Role::Member, "Create a network", "/networks/create")
        .primary();
    let next = "Create a network for instances that must reach each other.";
    let table = Table::new("Networks", &["Name", "Internet", "Ranges", ">Instances"])
        .rows(list.networks.iter().map(row))
        .paged(&visit, &list.next_page_token)
        .or(Part::empty("No networks", next, Some(create.clone())));
    let page = Page::new("Networks")
        .summary("Private address ranges that reach across hosts.")
        .button(create)
        .card(Card::untitled().with(table))
        .command(Command::new("network list"))
        .watch(KINDS);
    // The size of the whole map is known only if this page has all networks.
    if visit.is_checked("page") || !list.next_page_token.is_empty() {
        return Ok(page);
    }
    let instances = list.networks.iter().map(|it| u64::from(it.instances)).sum();
    Ok(page.card(map(&visit, "", instances).await?))
}

async fn show(visit: Visit) -> Result<Page> {
    let network = get(&visit).await?;
    let gateway = match network.internet_gateway {
        true => button(&visit, &network, "Isolate", "isolate"),
        false => button(&visit, &network, "Connect to the internet", "connect"),
    };
    let (own, obstacle) = match has_first_subnet(&network) {
        true => (1, "Delete its other subnets first"),
        false => (0, "Delete its subnets first"),
    };
    let delete = button(&visit, &network, "Delete", "delete")
        .disabled_if(network.is_default, "The default network cannot be deleted")
        .disabled_if(network.instances > 0, "Delete its instances first")
        .disabled_if(network.subnets.len() > own, obstacle);
    let details = Card::new("Details")
        .button(label::button(&visit, "network", &network.id))
        .with(Part::facts([
            ("Instances", network.instances.into()),
            (
                "DNS names",
                Value::code(format!("INSTANCE.{}.internal", network.name)),
            ),
            ("IPv6 range", Value::code(&network.ipv6_cidr)),
            ("MTU", network.mtu.into()),
            ("Labels", Value::labels(&network.labels)),
            ("Created", Value::time(network.created_at_ms)),
            ("Id", Value::code(&network.id)),
        ]));
    Ok(Page::new(&network.name)
        .parent("Networks", "/networks")
        .status(internet(&network))
        .button(gateway)
        .button(delete.danger())
        .card(details)
        .card(subnets(&visit, &network))
        .card(map(&visit, &network.name, network.instances.into()).await?)
        .command(Command::new("network show").argument(&network.name))
        .watch(KINDS))
}

fn subnets(visit: &Visit, network: &Network) -> Card {
    let row = |(index, subnet): (usize, &Subnet)| {
        let delete = button(
            visit,
            network,
            "Delete",
            &format!("subnets/{}/delete", subnet.id),
        )
        .disabled_if(
            index == 0 && has_first_subnet(network),
            "The first subnet is deleted with its network",
        );
        vec![
            Value::from(&subnet.name).detail(&subnet.zone),
            Value::code(&subnet.cidr).detail(if is_private(subnet) {
                "no internet access"
            } else {
                ""
            }),
            Value::code(&subnet.gateway),
            subnet.addresses_free.into(),
            Value::buttons([delete]),
        ]
    };
    let table = Table::new(
        "Subnets",
        &["Name", "Range", "Gateway", ">Free addresses", "Actions"],
    )
    .rows(network.subnets.iter().enumerate().map(row))
    .or(Part::empty(
        "No subnets",
        "Add a subnet before you launch instances.",
        None,
    ));
    Card::new("Subnets")
        .button(button(visit, network, "Add a subnet", "subnets/create"))
        .with(table)
}
