//! The progress of imports and copies.

use nube_client::error::Result;
use nube_present::resource::cluster::operation::{is_running, kind, name, summary};
use nube_present::text::capitalized;
use nube_present::view::View;
use nube_proto::v1::start_copy_request::Work;
use nube_proto::v1::{
    CancelOperationRequest, GetOperationRequest, ListOperationsRequest, Operation, OperationKind,
    OperationState, StartCopyRequest,
};
use nube_types::InstanceId;

use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::sitemap::place_of;
use crate::values::segment;
use crate::view::{Button, Card, Command, Form, Meter, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

const PATH: &str = "/operations";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Servers, 40, "Operations"),
        Route::page("/operations/{id}", show).shows("operation"),
        Route::action("/operations/{id}/cancel", cancel_form, cancel),
    ]
}

pub fn path(operation: &Operation) -> String {
    format!("{PATH}/{}", segment(&operation.id))
}

fn title(operation: &Operation) -> String {
    format!("{} of {}", capitalized(&kind(operation)), name(operation))
}

pub fn progress(operation: &Operation) -> Part {
    let total = Some(operation.total_bytes).filter(|bytes| *bytes > 0);
    let meter = Meter::new("Progress", operation.done_bytes, total, summary(operation));
    Part::Meters(vec![meter])
}

pub async fn all(visit: &Visit, all_projects: bool) -> Result<Vec<Operation>> {
    let request = ListOperationsRequest {
        all_projects,
        ..Default::default()
    };
    let list = visit.client.all("list operations", request).await?;
    Ok(list.operations)
}

pub fn started(operation: &Operation) -> Done {
    Done::go(
        path(operation),
        "Started. It continues if you leave this page.",
    )
}

pub async fn copy(visit: &Visit, work: Work) -> Result<Done> {
    let request = StartCopyRequest {
        request_id: visit.request_id(),
        work: Some(work),
    };
    Ok(started(&visit.client.call("copy", request).await?))
}

async fn get(visit: &Visit) -> Result<Operation> {
    let request = GetOperationRequest {
        operation: visit.parameter("id"),
    };
    visit.client.call("show operation", request).await
}

async fn list(visit: Visit) -> Result<Page> {
    let mut operations = all(&visit, false).await?;
    operations.sort_by_key(|operation| std::cmp::Reverse(operation.created_at_ms));
    let table = Table::from_views("Operations", &operations).paged_in_order(&visit, "");
    Ok(Page::new("Operations")
        .summary("Imports, copies, backups and moves of the last day.")
        .card(Card::untitled().with(table.or(Part::text("There were none."))))
        .command(Command::new("operation list"))
        .watch(&["operation"]))
}

async fn show(visit: Visit) -> Result<Page> {
    let operation = get(&visit).await?;
    let next = match operation.kind() {
        OperationKind::Import => Button::new("Show images", "/images"),
        OperationKind::Snapshot => Button::new("Show snapshots", "/snapshots"),
        OperationKind::Backup => Button::new("Show backups", "/volumes/backups"),
        OperationKind::Restore | OperationKind::Move
            if operation.resource_id.starts_with(InstanceId::PREFIX) =>
        {
            Button::new(
                "Show the server",
                place_of("instance", &operation.resource_id),
            )
        }
        _ => Button::new("Show servers", "/instances"),
    };
    let progress = match operation.state() {
        OperationState::Running => progress(&operation),
        OperationState::Succeeded => Part::note(Tone::Good, "It has finished."),
        OperationState::Failed => Part::note(Tone::Bad, capitalized(&operation.problem)),
        _ => Part::text("It was cancelled."),
    };
    let mut result = Card::untitled().with(progress);
    for warning in visit.warnings.take() {
        result = result.note(Tone::Warning, warning);
    }
    let cancel = visit
        .button(Role::Member, "Cancel", path(&operation) + "/cancel")
        .disabled_if(!is_running(&operation), "It has ended");
    // An operator follows a closure from another project, whose events do not include it.
    let refresh_seconds = if is_running(&operation) { 2 } else { 0 };
    Ok(Page::new(title(&operation))
        .parent("Operations", PATH)
        .status(Value::from_view(operation.summary()))
        .button(cancel)
        .button(next.primary())
        .card(result)
        .card(Card::new("Details").with(operation.details()))
        .command(Command::new("operation show").argument(&operation.id))
        .watch(&["operation"])
        .every(refresh_seconds))
}

async fn cancel_form(visit: Visit) -> Result<Form> {
    let operation = get(&visit).await?;
    Ok(Form::new(
        format!("Cancel: {}", title(&operation)),
        "End the operation",
        Command::new("operation cancel").argument(&operation.id),
    )
    .parent(title(&operation), path(&operation))
    .danger())
}

async fn cancel(visit: Visit) -> Result<Done> {
    let request = CancelOperationRequest {
        request_id: visit.request_id(),
        operation: visit.parameter("id"),
    };
    let operation = visit.client.call("cancel", request).await?;
    Ok(Done::go(path(&operation), "It has ended."))
}
