//! Public addresses: list, allocate, associate, disassociate and release.

use nube_client::error::Result;
use nube_proto::v1::{
    Address, AllocateAddressRequest, AssociateAddressRequest, DisassociateAddressRequest,
    GetAddressRequest, ListAddressesRequest, ReleaseAddressRequest,
};

use crate::action::Done;
use crate::pages::billing::price;
use crate::pages::{choice, label};
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Command, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

const LIST: &str = "/addresses";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 30, "Addresses")
            .shows("address"),
        Route::action("/addresses/create", allocate_form, allocate),
        Route::action("/addresses/{id}/associate", associate_form, associate),
        Route::action(
            "/addresses/{id}/disassociate",
            disassociate_form,
            disassociate,
        ),
        Route::action("/addresses/{id}/release", release_form, release),
    ]
}

async fn get(visit: &Visit) -> Result<Address> {
    let request = GetAddressRequest {
        address: visit.parameter("id"),
    };
    visit.client.call("show address", request).await
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListAddressesRequest::default();
    let list = visit.list("list addresses", request).await?;
    let allocate = visit.button(Role::Member, "Allocate an address", "/addresses/create");
    let next = "Allocate an address, so that the internet can reach a server or a load balancer.";
    let table = Table::with_actions("Addresses", &list.addresses, |address| {
        actions(&visit, address)
    })
    .paged(&visit, &list.next_page_token);
    Ok(Page::new("Addresses")
        .summary("Public IPv4 addresses. Each is billed until you release it.")
        .list(table, allocate, "No addresses yet", next)
        .command(Command::new("address list"))
        .watch(&["address", "instance", "load_balancer"]))
}

fn actions(visit: &Visit, address: &Address) -> Vec<Button> {
    let button =
        |label, verb| visit.button(Role::Member, label, format!("{LIST}/{}/{verb}", address.id));
    let disassociate = button("Disassociate", "disassociate");
    let release = button("Release", "release");
    let mut buttons = if !address.nat_gateway_id.is_empty() {
        vec![disassociate.disabled_if(true, "A NAT gateway uses it")]
    } else if address.instance_id.is_empty() && address.load_balancer_id.is_empty() {
        vec![button("Associate", "associate"), release]
    } else if address.instance_id.is_empty() {
        vec![disassociate.disabled_if(true, "A load balancer listens on it")]
    } else if address.ephemeral {
        vec![release]
    } else {
        vec![button("Move", "associate?move=1"), disassociate]
    };
    buttons.push(label::button(visit, "address", &address.id));
    buttons
}

async fn form(visit: &Visit, verb: &str, command: &'static str) -> Result<Form> {
    let address = get(visit).await?;
    let command = Command::new(command).argument(&address.name);
    Ok(Form::new(
        format!("{verb} {}", address.address),
        format!("{verb} address"),
        command,
    )
    .parent("Addresses", LIST))
}

async fn allocate_form(visit: Visit) -> Result<Form> {
    let price = price::quote(&visit, Ok(allocate_request(&visit)), "address").await?;
    let name = Field::text("name", "Name")
        .example("www")
        .help("Leave it empty for a generated name.")
        .argument();
    Ok(Form::new(
        "Allocate an address",
        "Allocate address",
        "address allocate",
    )
    .summary("It is billed until you release it, even while it is unused.")
    .parent("Addresses", LIST)
    .field(name)
    .preview(price))
}

fn allocate_request(visit: &Visit) -> AllocateAddressRequest {
    AllocateAddressRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        ..Default::default()
    }
}

async fn allocate(visit: Visit) -> Result<Done> {
    let request = allocate_request(&visit);
    let address = visit.client.call("allocate address", request).await?;
    Ok(Done::go(LIST, format!("Allocated `{}`.", address.address)))
}

async fn associate_form(visit: Visit) -> Result<Form> {
    let move_field = Field::checkbox("move", "Move it if another server has it").flag("--move");
    Ok(form(&visit, "Associate", "address associate")
        .await?
        .summary("The server sends and receives with it. Its security groups still apply.")
        .field(choice::instance(&visit).await?)
        .field(move_field))
}

async fn associate(visit: Visit) -> Result<Done> {
    let request = AssociateAddressRequest {
        request_id: visit.request_id(),
        address: visit.parameter("id"),
        instance: visit.get("instance"),
        r#move: visit.is_checked("move"),
    };
    let address = visit.client.call("associate address", request).await?;
    Ok(Done::go(
        LIST,
        format!("`{}` points at `{}`.", address.address, address.target_name),
    ))
}

async fn disassociate_form(visit: Visit) -> Result<Form> {
    let warning =
        "The address no longer reaches its server. It stays allocated, and is still billed.";
    let form = form(&visit, "Disassociate", "address disassociate").await?;
    Ok(form.warning(warning))
}

async fn disassociate(visit: Visit) -> Result<Done> {
    let request = DisassociateAddressRequest {
        request_id: visit.request_id(),
        address: visit.parameter("id"),
    };
    let address = visit.client.call("disassociate address", request).await?;
    Ok(Done::go(
        LIST,
        format!("Disassociated `{}`.", address.address),
    ))
}

async fn release_form(visit: Visit) -> Result<Form> {
    let warning = "You lose the address, and another project may get it. Remove it from your \
        DNS records first.";
    let form = form(&visit, "Release", "address release").await?;
    Ok(form.warning(warning).danger())
}

async fn release(visit: Visit) -> Result<Done> {
    let request = ReleaseAddressRequest {
        request_id: visit.request_id(),
        address: visit.parameter("id"),
    };
    visit.client.call("release address", request).await?;
    Ok(Done::go(
        LIST,
        "Released the address. Its billing has ended.",
    ))
}
