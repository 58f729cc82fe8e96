//! Changes several instances of the list at once, and reports the result for each.

use futures::TryStreamExt;
use futures::{StreamExt, stream};
use nube_client::error::{Error, Exit, Result};
use nube_client::instance::{self as calls, PowerAction};
use nube_present::text::plural;
use nube_proto::v1::{ChangeInstanceRequest, Instance, SetLabelsRequest, SleepInstanceRequest};
use nube_types::Labels;

use super::{fetch, power};
use crate::action::Done;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::place_of;
use crate::view::{
    Button, Card, Choice, Command, Control, Field, Form, Page, Part, Problem, Table, Tone, Value,
};
use crate::visit::{PAGE_SIZE, Role, Visit};

/// More calls at once would only run into the caller's rate limit.
const CALLS_AT_ONCE: usize = 4;

#[derive(Clone, Copy)]
enum Change {
    Power(PowerAction),
    Sleep,
    Label,
}

#[derive(Clone, Copy)]
struct Action {
    path: &'static str,
    label: &'static str,
    change: Change,
}

const ACTIONS: [Action; 5] = [
    Action {
        path: "/selected-instances/start",
        label: "Start",
        change: Change::Power(PowerAction::Start),
    },
    Action {
        path: "/selected-instances/stop",
        label: "Stop",
        change: Change::Power(PowerAction::Stop),
    },
    Action {
        path: "/selected-instances/sleep",
        label: "Sleep",
        change: Change::Sleep,
    },
    Action {
        path: "/selected-instances/label",
        label: "Label",
        change: Change::Label,
    },
    Action {
        path: "/selected-instances/delete",
        label: "Delete",
        change: Change::Power(PowerAction::Delete),
    },
];

pub fn routes() -> Vec<Route> {
    ACTIONS
        .map(|action| Route::variant(action.path, action, (form, submit)))
        .into()
}

/// Returns the table of instances, whose rows a member can select.
pub fn offer(visit: &Visit, instances: &[Instance]) -> Table {
    let table = Table::from_views("Servers", instances);
    let ids = instances.iter().map(|instance| instance.id.clone());
    let buttons = ACTIONS.map(|action| Button::new(action.label, action.path));
    match visit.has(Role::Member) {
        true => table.selectable(ids, buttons.into()),
        false => table,
    }
}

/// Returns the id and the name of each selected instance. One that is gone keeps its id as its name.
async fn selected(visit: &Visit) -> Result<Vec<(String, String)>> {
    let ids = visit.all("id");
    if ids.len() > PAGE_SIZE as usize {
        return Err(Error::invalid(
            "id",
            format!("Select at most {PAGE_SIZE} servers at once."),
        ));
    }
    let name = |id: String| async move {
        match fetch(visit, id.clone()).await {
            Ok(instance) => Ok((id, instance.name)),
            Err(error) if error.exit() == Exit::NotFound => Ok((id.clone(), id)),
            Err(error) => Err(error),
        }
    };
    stream::iter(ids)
        .map(name)
        .buffered(CALLS_AT_ONCE)
        .try_collect()
        .await
}

async fn form(visit: Visit, action: Action) -> Result<Form> {
    let selected = selected(&visit).await?;
    let verb = match action.change {
        Change::Power(power) => power.verb(),
        Change::Sleep => "sleep",
        Change::Label => "",
    };
    let command = match selected.is_empty() || verb.is_empty() {
        true => Command::none(),
        false => selected
            .iter()
            .map(|(_, name)| name)
            .fold(Command::new(verb), Command::argument),
    };
    let title = format!("{} {}", action.label, plural(selected.len(), "server"));
    let form = Form::new(title, action.label, command).parent("Servers", "/instances");
    if selected.is_empty() {
        return Ok(form.warning("Go back, and select servers with the checkboxes."));
    }
    let choices = selected.iter().map(|(id, name)| Choice::new(id, name));
    let form = form.field(Field::new(Control::Checkboxes, "id", "Servers").choices(choices));
    Ok(match action.change {
        Change::Power(PowerAction::Delete) => form.warning(power::DELETION_WARNING).danger(),
        Change::Label => form
            .field(label::area().required())
            .summary("Their other labels stay."),
        Change::Power(_) | Change::Sleep => form,
    })
}

async fn apply(visit: &Visit, change: Change, labels: &Labels, instance: String) -> Result<()> {
    let request_id = visit.request_id_of(&instance);
    match change {
        Change::Power(power) => {
            let request = ChangeInstanceRequest {
                request_id,
                instance,
                force: false,
            };
            calls::ask(&visit.client, power, request).await.map(drop)
        }
        Change::Sleep => {
            let request = SleepInstanceRequest {
                request_id,
                instance,
                until_woken: false,
            };
            visit.client.call("sleep", request).await.map(drop)
        }
        Change::Label => {
            let request = SetLabelsRequest {
                request_id,
                kind: "instance".to_owned(),
                resource: instance,
                labels: labels.clone(),
                ..Default::default()
            };
            visit.client.call("label", request).await.map(drop)
        }
    }
}

fn result_row(id: &str, name: &str, result: &Result<()>) -> Vec<Value> {
    let (badge, cause) = match result {
        Ok(()) => (Value::badge("accepted", Tone::Good), String::new()),
        Err(error) => (
            Value::badge("failed", Tone::Bad),
            Problem::from_error(error).lines.join("; "),
        ),
    };
    vec![
        Value::link(name, place_of("instance", id)),
        badge,
        Value::sentence(cause),
    ]
}

async fn submit(visit: Visit, action: Action) -> Result<Done> {
    let selected = selected(&visit).await?;
    if selected.is_empty() {
        return Err(Error::invalid("id", "No server is selected."));
    }
    let labels = label::parse(&visit)?;
    let mut rows = Vec::new();
    let mut failures = 0;
    for (id, name) in &selected {
        let result = match apply(&visit, action.change, &labels, id.clone()).await {
            // The form is shown again with the same request id, so a retry changes no instance twice.
            Err(error) if error.is_unauthenticated() || error.exit() == Exit::Unavailable => {
                return Err(error);
            }
            result => result,
        };
        failures += usize::from(result.is_err());
        rows.push(result_row(id, name, &result));
    }
    let summary = match failures {
        0 => Part::note(
            Tone::Good,
            "All were accepted. The list shows their progress.",
        ),
        _ => Part::note(
            Tone::Bad,
            format!("{failures} of {} failed.", selected.len()),
        ),
    };
    let results = Table::new("Results", &["Server", "Result", "Cause"]).rows(rows);
    Ok(Done::show(
        Page::new(format!(
            "{} {}",
            action.label,
            plural(selected.len(), "server")
        ))
        .parent("Servers", "/instances")
        .button(Button::new("Show servers", "/instances").primary())
        .card(Card::untitled().with(summary).with(results)),
    ))
}
