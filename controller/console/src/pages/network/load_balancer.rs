//! Load balancers: the list, and one load balancer with the health of its targets.

mod action;
mod setting;

use nube_client::error::Result;
use nube_present::resource::network::load_balancer::health;
use nube_proto::v1::{GetLoadBalancerRequest, ListLoadBalancersRequest, LoadBalancer, Target};

use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Page, Table, Value};
use crate::visit::{Role, Visit};

const LIST: &str = "/load-balancers";
const KINDS: &[&str] = &["load_balancer", "instance"];
/// The page is also refreshed at this interval, because the watch may miss a change of health.
const HEALTH_SECONDS: u32 = 5;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(LIST, list).menu(Menu::Networking, 40, "Load balancers"),
        Route::page("/load-balancers/{id}", show).shows("load_balancer"),
    ];
    routes.extend(action::routes());
    routes
}

async fn get(visit: &Visit) -> Result<LoadBalancer> {
    let load_balancer = visit.parameter("id");
    let request = GetLoadBalancerRequest { load_balancer };
    visit.client.call("show load balancer", request).await
}

fn path(balancer: &LoadBalancer) -> String {
    format!("{LIST}/{}", balancer.id)
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListLoadBalancersRequest::default();
    let list = visit.list("list load balancers", request).await?;
    let create = visit.button(
        Role::Member,
        "Create a load balancer",
        "/load-balancers/create",
    );
    let next = "Create one to serve a port from several servers.";
    let table = Table::from_views("Load balancers", &list.load_balancers)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new("Load balancers")
        .summary("They spread TCP and UDP connections over the healthy servers that have a label.")
        .list(table, create, "No load balancers yet", next)
        .command(Command::new("load-balancer list"))
        .watch(KINDS)
        .every(HEALTH_SECONDS))
}

async fn show(visit: Visit) -> Result<Page> {
    let balancer = get(&visit).await?;
    let next = "Give the target labels to servers in this network, or create a scaling \
        group with this load balancer.";
    let drain = |target: &Target| [drain_button(&visit, &balancer, target)];
    let targets =
        Table::with_actions("Targets", &balancer.targets, drain).or_empty("No targets", next, None);
    let delete = visit.button(
        Role::Member,
        "Delete",
        format!("{}/delete", path(&balancer)),
    );
    Ok(Page::new(&balancer.name)
        .parent("Load balancers", LIST)
        .status(Value::from_view(health(&balancer)))
        .button(visit.button(
            Role::Member,
            "Change",
            format!("{}/change", path(&balancer)),
        ))
        .button(super::published_name::button(&visit, &balancer.name))
        .button(delete.danger())
        .card(Card::new("Targets").with(targets))
        .card(label::details(
            &visit,
            "load_balancer",
            &balancer.id,
            &balancer,
        ))
        .command(Command::new("load-balancer show").argument(&balancer.name))
        .watch(KINDS)
        .every(HEALTH_SECONDS))
}

fn drain_button(visit: &Visit, balancer: &LoadBalancer, target: &Target) -> Button {
    let (label, verb) = match target.state.as_str() {
        "draining" => ("Resume", "undrain"),
        _ => ("Drain", "drain"),
    };
    let id = &target.instance_id;
    let action = format!("{}/targets/{id}/{verb}", path(balancer));
    visit.button(Role::Member, label, action)
}
