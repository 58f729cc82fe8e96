//! The progress of imports and copies.

use nube_client::error::Result;
use nube_present::resource::operation::{is_running, kind, name, summary};
use nube_present::text::capitalized;
use nube_present::view::View;
use nube_proto::v1::start_copy_request::Work;
use nube_proto::v1::{
    CancelOperationRequest, GetOperationRequest, ListOperationsRequest, Operation, OperationKind,
    OperationState, StartCopyRequest,
};

use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::{Button, Card, Command, Form, Meter, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

const PATH: &str = "/operations";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Compute, 60, "Operations"),
        Route::page("/operations/{id}", show).shows("operation"),
        Route::action("/operations/{id}/cancel", cancel_form, cancel),
    ]
}

pub fn path(it: &Operation) -> String {
    format!("{PATH}/{}", segment(&it.id))
}

fn title(it: &Operation) -> String {
    format!("{} of {}", capitalized(&kind(it)), name(it))
}

pub fn progress(it: &Operation) -> Part {
    let total = Some(it.total_bytes).filter(|it| *it > 0);
    let meter = Meter::new("Progress", it.done_bytes, total, summary(it));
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

pub fn started(it: &Operation) -> Done {
    Done::go(path(it), "Started. It continues if you leave this page.")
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
    let mut all = all(&visit, false).await?;
    all.sort_by_key(|it| std::cmp::Reverse(it.created_at_ms));
    let (shown, next) = visit.cut(&all)?;
    let table = Table::of("Operations", shown).paged(&visit, &next);
    Ok(Page::new("Operations")
        .summary("Imports, copies, backups and moves of the last day.")
        .card(Card::untitled().with(table.or(Part::text("There were none."))))
        .command(Command::new("operation list"))
        .watch(&["operation"]))
}

async fn show(visit: Visit) -> Result<Page> {
    let it = get(&visit).await?;
    let next = match it.kind() {
        OperationKind::Import => Button::new("Show images", "/images"),
        OperationKind::Snapshot => Button::new("Show snapshots", "/snapshots"),
        OperationKind::Backup => Button::new("Show backups", "/volumes/backups"),
        _ => Button::new("Show instances", "/instances"),
    };
    let progress = match it.state() {
        OperationState::Running => progress(&it),
        OperationState::Succeeded => Part::note(Tone::Good, "It has finished."),
        OperationState::Failed => Part::note(Tone::Bad, capitalized(&it.problem)),
        _ => Part::text("It was cancelled."),
    };
    let cancel = visit
        .button(Role::Member, "Cancel", path(&it) + "/cancel")
        .disabled_if(!is_running(&it), "It has ended");
    Ok(Page::new(title(&it))
        .parent("Operations", PATH)
        .status(Value::of(it.summary()))
        .button(cancel)
        .button(next.primary())
        .card(Card::untitled().with(progress))
        .card(Card::new("Details").with(it.details()))
        .command(Command::new("operation show").argument(&it.id))
        .watch(&["operation"]))
}

async fn cancel_form(visit: Visit) -> Result<Form> {
    let it = get(&visit).await?;
    Ok(Form::new(
        format!("Cancel: {}", title(&it)),
        "End the operation",
        Command::new("operation cancel").argument(&it.id),
    )
    .parent(title(&it), path(&it))
    .danger())
}

async fn cancel(visit: Visit) -> Result<Done> {
    let request = CancelOperationRequest {
        request_id: visit.request_id(),
        operation: visit.parameter("id"),
    };
    let it = visit.client.call("cancel", request).await?;
    Ok(Done::go(path(&it), "It has ended."))
}
