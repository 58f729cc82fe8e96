//! Prefix lists: list, create, change and delete.

use nube_client::error::{Error, Exit, Result};
use nube_present::resource::network::prefix_list::entries;
use nube_proto::v1::{
    CreatePrefixListRequest, DeletePrefixListRequest, ListPrefixListsRequest, PrefixList,
    UpdatePrefixListRequest,
};

use crate::action::Done;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Command, Field, Form, Page, Part, Table, Value};
use crate::visit::{Role, Visit};

const TITLE: &str = "Prefix lists";
const LIST: &str = "/prefix-lists";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 90, TITLE)
            .shows("prefix_list"),
        Route::action("/prefix-lists/create", create_form, create),
        Route::action("/prefix-lists/{id}/edit", edit_form, edit),
        Route::action("/prefix-lists/{id}/delete", delete_form, delete),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListPrefixListsRequest::default();
    let list = visit.list("list prefix lists", request).await?;
    let actions = |prefix_list: &PrefixList| {
        let button = |label, verb| {
            visit.button(
                Role::Member,
                label,
                format!("{LIST}/{}/{verb}", prefix_list.id),
            )
        };
        [
            button("Edit", "edit"),
            label::button(&visit, "prefix_list", &prefix_list.id),
            button("Delete", "delete"),
        ]
    };
    let add = visit.button(Role::Member, "Create a list", "/prefix-lists/create");
    let next = "Create a list for ranges that several firewall rules share.";
    let table = Table::with_actions(TITLE, &list.prefix_lists, actions)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new(TITLE)
        .summary("Named sets of address ranges. A firewall rule refers to one as list:NAME.")
        .list(table, add, "No prefix lists yet", next)
        .command(Command::new("prefix-list list"))
        .watch(&["prefix_list"]))
}

fn ranges(name: &'static str, label: &str) -> Field {
    Field::text(name, label).example("192.0.2.0/24, 198.51.100.7")
}

async fn create_form(_: Visit) -> Result<Form> {
    Ok(
        Form::new("Create a prefix list", "Create list", "prefix-list create")
            .parent(TITLE, LIST)
            .field(Field::new_name("offices"))
            .field(ranges("entries", "Ranges").required().argument()),
    )
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreatePrefixListRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        entries: entries(&visit.get("entries")),
        ..Default::default()
    };
    let list = visit.client.call("create prefix list", request).await?;
    Ok(Done::created(LIST, &list.name))
}

async fn form(visit: &Visit, title: &str, subcommand: &'static str) -> Result<Form> {
    let request = ListPrefixListsRequest::default();
    let lists = visit
        .client
        .all("list prefix lists", request)
        .await?
        .prefix_lists;
    let reference = visit.parameter("id");
    let list = lists
        .into_iter()
        .find(|list| list.id == reference || list.name == reference);
    let list =
        list.ok_or_else(|| Error::new(Exit::NotFound, "This prefix list does not exist."))?;
    let command = Command::new(subcommand).argument(&list.name);
    let ranges = Value {
        chips: list.entries.into_keys().collect(),
        ..Value::default()
    };
    Ok(Form::new(format!("{title} {}", list.name), title, command)
        .note(Part::facts([("Ranges", ranges)]))
        .parent(TITLE, LIST))
}

async fn edit_form(visit: Visit) -> Result<Form> {
    Ok(form(&visit, "Change the list", "prefix-list update")
        .await?
        .field(ranges("add", "Ranges to add").flag("--add"))
        .field(ranges("remove", "Ranges to remove").flag("--remove")))
}

async fn edit(visit: Visit) -> Result<Done> {
    let request = UpdatePrefixListRequest {
        request_id: visit.request_id(),
        prefix_list: visit.parameter("id"),
        add: entries(&visit.get("add")),
        remove: entries(&visit.get("remove")).into_keys().collect(),
        ..Default::default()
    };
    visit.client.call("change prefix list", request).await?;
    Ok(Done::go(LIST, "Changed the list."))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    Ok(form(&visit, "Delete the list", "prefix-list delete")
        .await?
        .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeletePrefixListRequest {
        request_id: visit.request_id(),
        prefix_list: visit.parameter("id"),
    };
    visit.client.call("delete prefix list", request).await?;
    Ok(Done::go(LIST, "Deleted the list."))
}
