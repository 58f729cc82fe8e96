//! Load balancers: the list, and one load balancer with the health of its targets.

mod action;

use nube_client::error::Result;
use nube_present::load_balancer::{health_check, healthy};
use nube_proto::v1::{
    GetLoadBalancerRequest, ListLoadBalancersRequest, Listener, LoadBalancer, Target,
};

use super::{label, network};
use crate::route::Route;
use crate::view::{Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::{PAGE_SIZE, Role, Visit};

const LIST: &str = "/load-balancers";
const KINDS: &[&str] = &["load_balancer", "instance"];
/// A change of a target's health need not change a watched record.
const HEALTH_SECONDS: u32 = 5;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(LIST, list),
        Route::page("/load-balancers/{id}", show),
    ];
    routes.extend(action::routes());
    routes
}

async fn get(visit: &Visit) -> Result<LoadBalancer> {
    find(visit, visit.parameter("id")).await
}

pub async fn find(visit: &Visit, load_balancer: String) -> Result<LoadBalancer> {
    let request = GetLoadBalancerRequest { load_balancer };
    visit.client.call("show load balancer", request).await
}

fn path(balancer: &LoadBalancer) -> String {
    format!("{LIST}/{}", balancer.id)
}

fn health(balancer: &LoadBalancer) -> Value {
    if balancer.targets.is_empty() {
        return Value::badge("no targets", Tone::Neutral);
    }
    let has = |state: &str| balancer.targets.iter().any(|it| it.state == state);
    let tone = match (has("healthy"), has("unhealthy")) {
        (true, false) => Tone::Good,
        (true, true) => Tone::Warning,
        (false, true) => Tone::Bad,
        (false, false) => Tone::Neutral,
    };
    Value::badge(format!("{} healthy", healthy(balancer)), tone)
}

fn listener_chips(balancer: &LoadBalancer) -> Value {
    let chip = |it: &Listener| format!("{} {} → {}", it.protocol, it.port, it.target_port);
    let chips = balancer.listeners.iter().map(chip).collect();
    Value {
        chips,
        ..Value::default()
    }
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListLoadBalancersRequest {
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
        ..Default::default()
    };
    let list = visit.client.call("list load balancers", request).await?;
    let row = |balancer: &LoadBalancer| {
        vec![
            Value::link(&balancer.name, path(balancer)),
            health(balancer),
            Value::code(&balancer.elastic_address),
            Value::code(&balancer.private_ip),
            listener_chips(balancer),
        ]
    };
    let create = visit
        .button(
            Role::Member,
            "Create a load balancer",
            "/load-balancers/create",
        )
        .primary();
    let next = "Create one to serve a port from several instances.";
    let table = Table::new(
        "Load balancers",
        &[
            "Name",
            "Targets",
            "Public address",
            "Private address",
            "Listeners",
        ],
    )
    .rows(list.load_balancers.iter().map(row))
    .paged(&visit, &list.next_page_token)
    .or(Part::empty(
        "No load balancers yet",
        next,
        Some(create.clone()),
    ));
    Ok(Page::new("Load balancers")
        .summary(
            "They spread TCP and UDP connections over the healthy instances that have a label.",
        )
        .button(create)
        .card(Card::untitled().with(table))
        .command(Command::new("load-balancer list"))
        .watch(KINDS)
        .every(HEALTH_SECONDS))
}

async fn show(visit: Visit) -> Result<Page> {
    let balancer = get(&visit).await?;
    let network = network::find(&visit, balancer.network_id.clone()).await?;
    let public = match balancer.elastic_address.as_str() {
        "" => Value::from("None").detail("Only instances of its network reach it"),
        address => Value::code(address),
    };
    let details = Card::new("Details")
        .button(label::button(&visit, "load_balancer", &balancer.id))
        .with(Part::facts([
            ("Public address", public),
            ("Private address", Value::code(&balancer.private_ip)),
            ("Listeners", listener_chips(&balancer)),
            ("Target labels", Value::labels(&balancer.target_labels)),
            ("Health check", health_check(&balancer).into()),
            (
                "Network",
                Value::link(&network.name, network::path(&network)),
            ),
            ("Labels", Value::labels(&balancer.labels)),
            ("Created", Value::time(balancer.created_at_ms)),
            ("Id", Value::code(&balancer.id)),
        ]));
    let next = "Give the target labels to instances in this network, or create a scaling \
        group with this load balancer.";
    let targets = Table::new("Targets", &["Instance", "Health", "Address", "Actions"])
        .rows(
            balancer
                .targets
                .iter()
                .map(|it| target_row(&visit, &balancer, it)),
        )
        .or(Part::empty("No targets", next, None));
    let delete = visit.button(
        Role::Member,
        "Delete",
        format!("{}/delete", path(&balancer)),
    );
    Ok(Page::new(&balancer.name)
        .parent("Load balancers", LIST)
        .status(health(&balancer))
        .button(delete.danger())
        .card(Card::new("Targets").with(targets))
        .card(details)
        .command(Command::new("load-balancer show").argument(&balancer.name))
        .watch(KINDS)
        .every(HEALTH_SECONDS))
}

fn target_row(visit: &Visit, balancer: &LoadBalancer, target: &Target) -> Vec<Value> {
    let tone = match target.state.as_str() {
        "healthy" => Tone::Good,
        "unhealthy" => Tone::Bad,
        _ => Tone::Busy,
    };
    let (label, verb) = match target.state.as_str() {
        "draining" => ("Resume", "undrain"),
        _ => ("Drain", "drain"),
    };
    let id = &target.instance_id;
    let action = format!("{}/targets/{id}/{verb}", path(balancer));
    vec![
        Value::link(&target.instance_name, format!("/instances/{id}")),
        Value::badge(&target.state, tone).detail(&target.reason),
        Value::code(&target.private_ip),
        Value::buttons([visit.button(Role::Member, label, action)]),
    ]
}
