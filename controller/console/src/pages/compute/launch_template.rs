//! Launch templates: list, show and delete.

use nube_client::error::Result;
use nube_proto::v1::{
    DeleteLaunchTemplateRequest, ListLaunchTemplateVersionsRequest, ListLaunchTemplatesRequest,
};

use crate::action::Done;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Form, Page, Part, Table};
use crate::visit::{Role, Visit};

const TITLE: &str = "Launch templates";
const LIST: &str = "/launch-templates";
const KIND: &str = "launch_template";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list).menu(Menu::Servers, 30, TITLE),
        Route::page("/launch-templates/{id}", show).shows(KIND),
        Route::action("/launch-templates/{id}/delete", delete_form, delete),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListLaunchTemplatesRequest::default();
    let list = visit.list("list launch templates", request).await?;
    let table = Table::from_views(TITLE, &list.launch_templates)
        .paged(&visit, &list.next_page_token)
        .or_empty(
            "No launch templates yet",
            "AWS tools such as OpenTofu create them.",
            None,
        );
    Ok(Page::new(TITLE)
        .summary("Stored settings from which AWS tools launch servers and scaling groups.")
        .card(Card::untitled().with(table))
        .command(Command::new("launch-template list"))
        .watch(&[KIND]))
}

async fn show(visit: Visit) -> Result<Page> {
    let id = label::existing(&visit, KIND).await?;
    let card = match visit.has(Role::Member) {
        true => {
            let request = ListLaunchTemplateVersionsRequest {
                launch_template: id.clone(),
                ..Default::default()
            };
            let list = visit.list("show launch template", request).await?;
            Card::untitled().with(
                Table::from_views("Versions", &list.versions).paged(&visit, &list.next_page_token),
            )
        }
        false => Card::untitled().with(Part::text(
            "Only members see the versions, which contain user-data.",
        )),
    };
    Ok(Page::new(&id)
        .parent(TITLE, LIST)
        .button(label::button(&visit, KIND, &id))
        .button(
            visit
                .button(Role::Member, "Delete", format!("{LIST}/{id}/delete"))
                .danger(),
        )
        .card(card)
        .command(Command::new("launch-template show").argument(&id))
        .watch(&[KIND]))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let command =
        Command::new("launch-template delete").argument(label::existing(&visit, KIND).await?);
    Ok(
        Form::new("Delete the launch template", "Delete template", command)
            .summary("Servers and scaling groups keep what they took from it.")
            .parent(TITLE, LIST)
            .danger(),
    )
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteLaunchTemplateRequest {
        request_id: visit.request_id(),
        launch_template: visit.parameter("id"),
    };
    visit.client.call("delete launch template", request).await?;
    Ok(Done::go(LIST, "Deleted the launch template."))
}
