//! Exposed ports: list, expose and unexpose.

use nube_client::error::{Error, Exit, Result};
use nube_present::resource::network::exposed_port::{port, public};
use nube_proto::v1::{
    ExposePortRequest, ExposedPort, ListExposedPortsRequest, UnexposePortRequest,
};
use nube_types::InstanceId;

use crate::action::Done;
use crate::pages::billing::price;
use crate::pages::compute::instance;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Command, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

const TITLE: &str = "Exposed ports";
const LIST: &str = "/exposed-ports";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 20, TITLE)
            .shows("exposed_port"),
        Route::action("/exposed-ports/create", expose_form, expose),
        Route::action("/exposed-ports/{id}/unexpose", unexpose_form, unexpose),
    ]
}

pub fn button(visit: &Visit, target: &str) -> Button {
    visit.button(
        Role::Member,
        "Expose a port",
        format!("{LIST}/create?target={target}"),
    )
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListExposedPortsRequest::default();
    let list = visit.list("list exposed ports", request).await?;
    let actions = |exposed: &ExposedPort| {
        vec![
            visit.button(
                Role::Member,
                "Unexpose",
                format!("{LIST}/{}/unexpose", exposed.id),
            ),
            label::button(&visit, "exposed_port", &exposed.id),
        ]
    };
    let add = button(&visit, "");
    let next =
        "Expose a port, so that the internet reaches a server without an address of its own.";
    let table = Table::with_actions(TITLE, &list.exposed_ports, actions)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new(TITLE)
        .summary("Ports on a shared public address. The firewall must allow their traffic.")
        .list(table, add, "No exposed ports yet", next)
        .command(Command::new("expose"))
        .watch(&["exposed_port", "instance"]))
}

async fn expose_form(visit: Visit) -> Result<Form> {
    let price = price::quote(&visit, expose_request(&visit), "exposed-port").await?;
    let open = Field::checkbox(
        "open",
        "Open the server's firewall on this port, to everybody",
    );
    if visit.is_checked("open") {
        // The quote's only warning is that the firewall blocks the port, which this form opens.
        visit.warnings.take();
    }
    Ok(Form::new("Expose a port", "Expose port", "expose")
        .summary("It is billed until you unexpose it or delete its target.")
        .parent(TITLE, LIST)
        .field(
            Field::text("target", "Server or load balancer")
                .required()
                .example("web")
                .argument(),
        )
        .field(
            Field::text("port", "Port")
                .required()
                .example("80")
                .help("For UDP, write `53/udp`.")
                .argument(),
        )
        .field(
            Field::text("public_port", "Public port")
                .help("Leave it empty for any free one.")
                .flag("--public-port"),
        )
        .field(open)
        .preview(price))
}

fn expose_request(visit: &Visit) -> Result<ExposePortRequest> {
    Ok(ExposePortRequest {
        request_id: visit.request_id(),
        target: visit.get("target"),
        port: visit.get("port"),
        public_port: visit
            .parse("public_port", nube_types::port::parse)?
            .unwrap_or_default()
            .into(),
        ..Default::default()
    })
}

async fn expose(visit: Visit) -> Result<Done> {
    let request = expose_request(&visit)?;
    let exposed = visit.client.call("expose", request).await?;
    let notice = format!(
        "`{}` leads to port {} of `{}`.",
        public(&exposed),
        port(&exposed),
        exposed.target_name
    );
    if !exposed.target_id.starts_with(InstanceId::PREFIX) {
        return Ok(Done::go(LIST, notice));
    }
    instance::network::open_if_checked(&visit, &exposed.target_id, &port(&exposed)).await;
    Ok(Done::go(
        format!("/instances/{}/network", exposed.target_id),
        notice,
    ))
}

async fn get(visit: &Visit) -> Result<ExposedPort> {
    let request = ListExposedPortsRequest::default();
    let list = visit.client.all("list exposed ports", request).await?;
    let exposed = list
        .exposed_ports
        .into_iter()
        .find(|exposed| exposed.id == visit.parameter("id"));
    exposed.ok_or_else(|| Error::new(Exit::NotFound, "this port is not exposed"))
}

async fn unexpose_form(visit: Visit) -> Result<Form> {
    let exposed = get(&visit).await?;
    let command = Command::new("unexpose")
        .argument(&exposed.target_id)
        .argument(port(&exposed));
    Ok(Form::new(
        format!("Unexpose {}", public(&exposed)),
        "Unexpose port",
        command,
    )
    .parent(TITLE, LIST)
    .warning("Its connections are cut, and another project may get the public port.")
    .danger())
}

async fn unexpose(visit: Visit) -> Result<Done> {
    let exposed = get(&visit).await?;
    let request = UnexposePortRequest {
        request_id: visit.request_id(),
        port: port(&exposed),
        target: exposed.target_id,
    };
    visit.client.call("unexpose", request).await?;
    Ok(Done::go(LIST, "The port is no longer exposed or billed."))
}
