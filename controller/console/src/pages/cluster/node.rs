//! Hosts: their capacity, and draining them for maintenance.

mod device;

use nube_client::error::Result;
use nube_present::health::Check;
use nube_present::resource::cluster::{node, operation};
use nube_present::text::{amount_mib, plural};
use nube_present::view::View;
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeNodeRequest, EvacuateNodeRequest, GetNodeRequest, ListNodesRequest, Node,
};

use super::{event, health};
use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::{
    Button, Card, Choice, Command, Control, Field, Form, Meter, Page, Part, Table, Value,
};
use crate::visit::{PAGE_SIZE, Visit};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/hosts", list).menu(Menu::Cluster, 10, "Hosts"),
        Route::page("/hosts/{id}", show).shows("node"),
        Route::action("/hosts/{id}/drain", drain_form, drain),
        Route::action("/hosts/{id}/undrain", undrain_form, undrain),
        Route::action("/hosts/{id}/device", device::form, device::offer),
    ]
}

fn path(id: &str) -> String {
    format!("/hosts/{}", segment(id))
}

fn drain_button(host: &Node) -> Button {
    match host.drained {
        true => Button::new("Undrain", path(&host.id) + "/undrain"),
        false => Button::new("Drain", path(&host.id) + "/drain"),
    }
}

/// Returns meters for the vCPUs, memory and disk that are reserved on these hosts together.
fn capacity(hosts: &[Node]) -> Part {
    let meter = |label, used_and_total: fn(&Node) -> (u64, u64), format: fn(u64) -> String| {
        let mut used = 0_u64;
        let mut total = 0_u64;
        for (host_used, host_total) in hosts.iter().map(used_and_total) {
            used = used.saturating_add(host_used);
            total = total.saturating_add(host_total);
        }
        let text = format!("{} of {}", format(used), format(total));
        Meter::new(label, used, Some(total), text)
    };
    Part::Meters(vec![
        meter(
            "vCPUs",
            |host| (host.vcpus_used.into(), node::vcpus_max(host)),
            |count| count.to_string(),
        ),
        meter(
            "Memory",
            |host| (host.memory_mib_used, host.memory_mib_total),
            amount_mib,
        ),
        meter(
            "Disk",
            |host| (host.disk_mib_used, host.disk_mib_total),
            amount_mib,
        ),
    ])
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListNodesRequest::default();
    let list = visit.list("list nodes", request).await?;
    let next = "Run `cloudctl node add NAME`, which prints the command that joins a host.";
    let table = Table::with_actions("Hosts", &list.nodes, |host| [drain_button(host)])
        .paged(&visit, &list.next_page_token)
        .or_empty("No hosts yet", next, None);
    let mut page = Page::new("Hosts").summary("The hosts that run servers.");
    if !list.nodes.is_empty() {
        let shows_all_hosts = list.next_page_token.is_empty() && !visit.is_checked("page");
        let title = match shows_all_hosts {
            true => "Reserved capacity",
            false => "Reserved capacity of the hosts on this page",
        };
        page = page.card(Card::new(title).with(capacity(&list.nodes)));
    }
    // The page also polls, because hosts' problems are not replicated and the watch misses them.
    Ok(page
        .card(Card::untitled().with(table))
        .command(Command::new("node list"))
        .watch_cluster(&["node", "instance"])
        .every(15))
}

async fn get(visit: &Visit) -> Result<Node> {
    let node = visit.parameter("id");
    let request = GetNodeRequest { node };
    visit.client.call("show node", request).await
}

async fn show(visit: Visit) -> Result<Page> {
    let host = get(&visit).await?;
    let evacuate = Button::new("Evacuate", path(&host.id) + "/drain?instances=move");
    let problem =
        |problem: &nube_proto::v1::HostProblem| Check::problem("host", &problem.check, problem);
    let problems: Vec<Check> = host.problems.iter().map(problem).collect();
    let page = Page::new(&host.name)
        .parent("Hosts", "/hosts")
        .status(Value::from_view(node::status(&host)))
        .button(Button::new("Events", event::cluster_path(&host.id)))
        .button(evacuate)
        .button(drain_button(&host));
    let mut page = health::with_advice(page, &problems)
        .card(Card::new("Reserved capacity").with(capacity(std::slice::from_ref(&host))));
    if !host.devices.is_empty() {
        page = page.card(device::card(&host));
    }
    let moves = moves(&visit, &host).await?;
    if !moves.rows.is_empty() {
        page = page.card(Card::new("Latest moves from this host").with(moves));
    }
    Ok(page
        .card(Card::new("Details").with(host.details()))
        .command(Command::new("node show").argument(&host.name))
        .watch_cluster(&["node", "operation"])
        .every(15))
}

/// Returns the moves away from the host: running ones first, and then the newest.
async fn moves(visit: &Visit, host: &Node) -> Result<Table> {
    let mut moves = super::operation::all(visit, true).await?;
    moves.retain(|operation| operation.source_node_name == host.name);
    moves.sort_by_key(|operation| {
        std::cmp::Reverse((operation::is_running(operation), operation.created_at_ms))
    });
    moves.truncate(PAGE_SIZE as usize);
    Ok(Table::from_views("Moves", &moves)
        .in_projects(moves.iter().map(|operation| operation.project_id.as_str())))
}

/// What the drain form does with the host's instances.
struct DrainOptions {
    evacuates: bool,
    /// Whether VMs are stopped for their move.
    cold: bool,
}

fn drain_options(visit: &Visit) -> DrainOptions {
    let chosen = visit.values.get("instances");
    DrainOptions {
        evacuates: matches!(chosen, "move" | "cold"),
        cold: chosen == "cold",
    }
}

async fn drain_form(visit: Visit) -> Result<Form> {
    let host = get(&visit).await?;
    let DrainOptions { evacuates, cold } = drain_options(&visit);
    let command = Command::new("node drain")
        .argument(&host.name)
        .switch("--evacuate", evacuates)
        .switch("--cold", cold);
    let label = format!("Its {}", plural(host.instances as usize, "server"));
    let instances = Field::new(Control::Radios, "instances", label).choices([
        Choice::new("keep", "Keep them here").detail("They keep running."),
        Choice::new("move", "Move them").detail("VMs keep running. Containers restart."),
        Choice::new("cold", "Stop and move them").detail("Works between different processors."),
    ]);
    Ok(
        Form::new(format!("Drain {}", host.name), "Drain host", command)
            .summary("No new servers are placed on a drained host.")
            .parent(&host.name, path(&host.id))
            .field(instances),
    )
}

async fn drain(visit: Visit) -> Result<Done> {
    let request_id = visit.request_id();
    let node = visit.parameter("id");
    let back = path(&node);
    let DrainOptions { evacuates, cold } = drain_options(&visit);
    if !evacuates {
        let request = ChangeNodeRequest { request_id, node };
        let host = visit.client.call("drain", rpc::DrainNode(request)).await?;
        return Ok(Done::go(back, format!("Drained `{}`.", host.name)));
    }
    let request = EvacuateNodeRequest {
        request_id,
        node,
        cold,
    };
    let evacuation = visit.client.call("evacuate", request).await?;
    let moves = plural(evacuation.operations.len(), "move");
    Ok(Done::go(
        back,
        format!("Drained the host, and started {moves}."),
    ))
}

async fn undrain_form(visit: Visit) -> Result<Form> {
    let host = get(&visit).await?;
    let command = Command::new("node uncordon").argument(&host.name);
    Ok(
        Form::new(format!("Undrain {}", host.name), "Undrain host", command)
            .parent(&host.name, path(&host.id))
            .note(Part::text("New servers may be placed on this host again.")),
    )
}

async fn undrain(visit: Visit) -> Result<Done> {
    let request = ChangeNodeRequest {
        request_id: visit.request_id(),
        node: visit.parameter("id"),
    };
    let host = visit
        .client
        .call("undrain", rpc::UncordonNode(request))
        .await?;
    Ok(Done::go(
        path(&host.id),
        format!("`{}` takes new servers again.", host.name),
    ))
}
