//! Closes a project with its contents: a customer leaves, or the owner removes one.

use nube_client::error::Result;
use nube_present::resource::cluster::operation::summary;
use nube_present::resource::identity::project::holding;
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON};
use nube_proto::v1::{CloseProjectRequest, GetProjectContentsRequest};

use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Choice, Command, Control, Field, Form, Page, Part, Table, Tone};
use crate::view::{Value, for_browser};
use crate::visit::{Role, Visit};

const PATH: &str = "/close";

pub fn routes() -> Vec<Route> {
    vec![Route::action(PATH, form, close)]
}

pub fn button(visit: &Visit, label: &str) -> Button {
    visit.button(Role::Admin, label, PATH).danger()
}

/// Returns the card that leads a customer to the form.
pub fn card(visit: &Visit) -> Card {
    let project = &visit.who.project_name;
    if visit.is_in_child() {
        let parent = &visit.who.parent_name;
        return Card::untitled().with(Part::text(format!(
            "Only the admins of `{parent}` can delete `{project}`, under Classes."
        )));
    }
    Card::new("Close the account")
        .button(button(visit, "Close the account"))
        .with(Part::text(format!(
            "This deletes the project `{project}` with all of its servers and data, and ends its charges."
        )))
}

async fn form(visit: Visit) -> Result<Form> {
    let name = &visit.who.project_name;
    let contents = visit
        .client
        .call("close project", GetProjectContentsRequest {})
        .await?;
    let command = Command::new("project delete")
        .argument(name)
        .switch("--with-contents", true);
    let mut form = Form::new(
        format!("Close {name}"),
        "Delete everything and close",
        command,
    )
    .summary("Members without another project lose their account. This cannot be undone.")
    .danger();
    // A dry run makes the API send its warnings about unpaid invoices and unused credit.
    let dry_run = CloseProjectRequest {
        request_id: DRY_RUN_ID.to_owned(),
        name: name.clone(),
        protected_instances: contents.protected_instances.clone(),
    };
    if let Err(error) = visit.client.call("close project", dry_run).await
        && error.reason() != DRY_RUN_REASON
    {
        form = form.note(Part::note(
            Tone::Bad,
            error
                .lines()
                .next()
                .unwrap_or_default()
                .trim_start_matches("close project: "),
        ));
    }
    if let Some(operation) = &contents.closure {
        form = form.warning(format!(
            "It is being closed already: {}.",
            summary(operation)
        ));
    }
    let lines = contents.holdings.iter().map(holding);
    let table = Table::new("Contents", &["What is deleted"])
        .rows(lines.map(|line| vec![Value::sentence(for_browser(&line))]));
    form = form.note(table.or(Part::text("The project is empty."))).note(Part::text(
        "The last invoice comes by mail after the month's end. Download earlier invoices and any \
         data that you want to keep first.",
    ));
    if !contents.protected_instances.is_empty() {
        let label = "Also delete these protected servers";
        let protected = Field::new(Control::Checkboxes, "protected_instances", label)
            .choices(contents.protected_instances.iter().map(Choice::plain))
            .flag("--protected");
        form = form.field(protected);
    }
    Ok(form.field(Field::text("name", format!("Type {name} to confirm")).required()))
}

async fn close(visit: Visit) -> Result<Done> {
    let request = CloseProjectRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        protected_instances: visit.all("protected_instances"),
    };
    let closed = visit.client.call("close project", request).await;
    let operation = closed.map_err(|error| match error.reason() {
        "PROTECTED" => error.hint("Check its box to delete it too."),
        _ => error,
    })?;
    let name = &operation.resource_name;
    if visit.has(Role::Operator) {
        // The pages of the closed project are about to go, whereas the default project stays.
        let path = format!("/p/default/operations/{}", operation.id);
        return Ok(Done::go(path, format!("Closing `{name}`.")));
    }
    let text = "Its servers and data are being deleted, and you can leave this page. Your login \
                ends with the project, unless you have another one.";
    let card = Card::untitled().with(Part::text(text));
    let page = Page {
        ends_login: true,
        ..Page::new(format!("{name} is being closed"))
    };
    Ok(Done::show(page.card(card)))
}
