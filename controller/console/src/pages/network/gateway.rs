//! Internet gateways: list, create, attach, detach and delete.

use nube_client::error::Result;
use nube_proto::v1::{
    AttachGatewayRequest, CreateGatewayRequest, DeleteGatewayRequest, Gateway, ListGatewaysRequest,
};

use crate::action::Done;
use crate::pages::{choice, label};
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Form, Page, Table};
use crate::visit::{Role, Visit};

const LIST: &str = "/gateways";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 60, "Gateways")
            .shows("gateway"),
        Route::action("/gateways/create", create_form, create),
        Route::action("/gateways/{id}/attach", attach_form, attach),
        Route::action("/gateways/{id}/detach", detach_form, attach),
        Route::action("/gateways/{id}/delete", delete_form, delete),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListGatewaysRequest::default();
    let list = visit.list("list gateways", request).await?;
    let actions = |gateway: &Gateway| {
        let button = |label, verb| {
            visit.button(Role::Member, label, format!("{LIST}/{}/{verb}", gateway.id))
        };
        let labels = label::button(&visit, "gateway", &gateway.id);
        match gateway.network_id.is_empty() {
            true => vec![
                button("Attach", "attach"),
                labels,
                button("Delete", "delete"),
            ],
            false => vec![button("Detach", "detach"), labels],
        }
    };
    let create = visit.button(Role::Member, "Create a gateway", "/gateways/create");
    let next = "Create a gateway, and attach it to a network.";
    let table = Table::with_actions("Gateways", &list.gateways, actions)
        .paged(&visit, &list.next_page_token)
        .or_empty("No gateways", next, None);
    Ok(Page::new("Gateways")
        .summary("A network reaches the internet through its gateway.")
        .button(create.primary())
        .card(Card::untitled().with(table))
        .command(Command::new("gateway list"))
        .watch(&["gateway", "network"]))
}

async fn create_form(_: Visit) -> Result<Form> {
    let form = Form::new("Create a gateway", "Create gateway", "gateway create")
        .summary("Attach it to a network afterwards, to connect that network to the internet.");
    Ok(form.parent("Gateways", LIST))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateGatewayRequest {
        request_id: visit.request_id(),
        ..Default::default()
    };
    let gateway = visit.client.call("create gateway", request).await?;
    Ok(Done::created(LIST, &gateway.id))
}

async fn form(visit: &Visit, verb: &str, subcommand: &'static str) -> Result<Form> {
    let id = label::existing(visit, "gateway").await?;
    let command = Command::new(subcommand).argument(&id);
    Ok(
        Form::new(format!("{verb} {id}"), format!("{verb} gateway"), command)
            .parent("Gateways", LIST),
    )
}

async fn attach_form(visit: Visit) -> Result<Form> {
    let network = choice::network(&visit, "Choose a network").await?;
    let form = form(&visit, "Attach", "gateway attach").await?;
    Ok(form.field(network.required().argument()))
}

async fn detach_form(visit: Visit) -> Result<Form> {
    let warning = "Its network loses its internet access at once.";
    let form = form(&visit, "Detach", "gateway detach").await?;
    Ok(form.warning(warning).danger())
}

/// Attaches the gateway, or detaches it if the form has no network.
async fn attach(visit: Visit) -> Result<Done> {
    let request = AttachGatewayRequest {
        request_id: visit.request_id(),
        gateway: visit.parameter("id"),
        network: visit.get("network"),
    };
    let gateway = visit.client.call("change the gateway", request).await?;
    Ok(match gateway.network_name.as_str() {
        "" => Done::go(LIST, "The gateway is detached."),
        name => Done::go(LIST, format!("Attached the gateway to `{name}`.")),
    })
}

async fn delete_form(visit: Visit) -> Result<Form> {
    Ok(form(&visit, "Delete", "gateway delete").await?.danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteGatewayRequest {
        request_id: visit.request_id(),
        gateway: visit.parameter("id"),
    };
    visit.client.call("delete gateway", request).await?;
    Ok(Done::go(LIST, "Deleted the gateway."))
}
