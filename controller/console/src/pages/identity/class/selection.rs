//! Changes one child, several, or a whole class, and reports the result for each.

use nube_client::class as calls;
use nube_client::error::{Error, Exit, Result};
use nube_present::resource::identity::child::{earlier_end, parse_past, title};
use nube_present::text::plural;
use nube_present::view::View;
use nube_proto::v1::{Child, ChildAction, ControlChildRequest, UpdateChildRequest};

use super::child::link_to_table;
use super::settings::{self, Purpose};
use crate::action::Done;
use crate::route::Route;
use crate::values::{segment, with_query};
use crate::view::{
    Button, Card, Choice, Command, Control, Field, Form, Page, Part, Problem, Table, Tone, Value,
};
use crate::visit::{Role, Visit};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Control(ChildAction),
    Limits,
    Delete,
}

impl Change {
    /// Returns what the change destroys, if anything.
    fn loss(self) -> Option<&'static str> {
        match self {
            Self::Control(ChildAction::ResetKeepingDisk) => Some(
                "Each server gets a new disk from the template, even if it is protected. Its present disk is kept for 7 days.",
            ),
            Self::Control(ChildAction::UndoReset) => Some(
                "Each server gets back the disk from before its last reset. Its present disk is kept for 7 days.",
            ),
            Self::Delete => Some(
                "Each project is deleted with all servers and data, even protected ones. This cannot be undone.",
            ),
            Self::Control(_) | Self::Limits => None,
        }
    }
}

#[derive(Clone, Copy)]
struct Action {
    path: &'static str,
    label: &'static str,
    command: &'static str,
    change: Change,
}

const CLASS_ACTIONS: &[Action] = &[
    Action {
        path: "/classes/{class}/start",
        label: "Start",
        command: "class start",
        change: Change::Control(ChildAction::Start),
    },
    Action {
        path: "/classes/{class}/sleep",
        label: "Sleep",
        command: "class sleep",
        change: Change::Control(ChildAction::Sleep),
    },
    Action {
        path: "/classes/{class}/stop",
        label: "Stop",
        command: "class stop",
        change: Change::Control(ChildAction::Stop),
    },
    Action {
        path: "/classes/{class}/limits",
        label: "Change limits or end date",
        command: "class update",
        change: Change::Limits,
    },
    Action {
        path: "/classes/{class}/reset",
        label: "Reset",
        command: "class reset",
        change: Change::Control(ChildAction::ResetKeepingDisk),
    },
    Action {
        path: "/classes/{class}/undo-reset",
        label: "Undo the reset",
        command: "class reset --undo",
        change: Change::Control(ChildAction::UndoReset),
    },
    Action {
        path: "/classes/{class}/delete",
        label: "Delete",
        command: "class delete",
        change: Change::Delete,
    },
];

/// The actions for a child that belongs to no class.
const CHILD_ACTIONS: &[Action] = &[
    Action {
        path: "/children/limits",
        label: "Change limits or end date",
        command: "child update",
        change: Change::Limits,
    },
    Action {
        path: "/children/delete",
        label: "Delete",
        command: "project delete --with-contents",
        change: Change::Delete,
    },
];

pub fn routes() -> impl Iterator<Item = Route> {
    let actions = CLASS_ACTIONS.iter().chain(CHILD_ACTIONS);
    actions.map(|action| Route::variant(action.path, *action, (form, submit)))
}

/// Returns a button for each action. The query selects children by `id`, or the class with `all`.
pub fn buttons(visit: &Visit, class: &str, query: &[(&str, &str)]) -> Vec<Button> {
    let actions = if class.is_empty() {
        CHILD_ACTIONS
    } else {
        CLASS_ACTIONS
    };
    let button = |action: &Action| {
        let path = action.path.replace("{class}", &segment(class).to_string());
        let button = Button::new(action.label, with_query(&path, query.iter().copied()));
        // Below a table, a red button would look as if it deleted without asking.
        if action.change == Change::Delete && !query.is_empty() {
            button.danger()
        } else {
            button
        }
    };
    let is_allowed =
        |action: &&Action| visit.has(Role::Admin) || matches!(action.change, Change::Control(_));
    actions.iter().filter(is_allowed).map(button).collect()
}

struct Selection {
    /// The name is empty for children outside of classes.
    class: String,
    is_whole_class: bool,
    children: Vec<Child>,
}

impl Selection {
    async fn read(visit: &Visit, action: Action) -> Result<Self> {
        let class = visit.parameter("class");
        let is_whole_class = visit.is_checked("all") && !class.is_empty();
        let ids = visit.all("id");
        let mut children = calls::children(&visit.client, &class).await?;
        if action.change == Change::Delete && !class.is_empty() {
            children.extend(calls::get_or_empty(&visit.client, &class).await?.removed);
        }
        children.retain(|child| is_whole_class || ids.contains(&child.project_id));
        if children.len() < ids.len() {
            visit
                .warnings
                .add("some of the selected projects no longer exist".to_owned());
        }
        Ok(Self {
            class,
            is_whole_class,
            children,
        })
    }

    fn title(&self, action: Action) -> String {
        let subject = match self.children.as_slice() {
            _ if self.is_whole_class => format!("all of {}", self.class),
            [child] => title(child).to_owned(),
            several => plural(several.len(), "project"),
        };
        format!("{}: {subject}", action.label)
    }

    fn command(&self, action: Action) -> Command {
        // Without names, the command would act on the whole class.
        if self.children.is_empty() {
            return Command::none();
        }
        let class = Some(&self.class).filter(|class| !class.is_empty());
        let named = self.children.iter().filter(|_| !self.is_whole_class);
        let arguments = class
            .into_iter()
            .chain(named.map(|child| &child.project_name));
        arguments.fold(Command::new(action.command), Command::argument)
    }

    fn field(&self) -> Field {
        if self.is_whole_class {
            return Field::new(Control::Hidden, "all", "");
        }
        let choice = |child: &Child| Choice::new(&child.project_id, title(child));
        Field::new(Control::Checkboxes, "id", "Applies to")
            .choices(self.children.iter().map(choice))
    }

    fn needs_typed_name(&self, action: Action) -> bool {
        self.is_whole_class && action.change.loss().is_some()
    }
}

async fn form(visit: Visit, action: Action) -> Result<Form> {
    let selection = Selection::read(&visit, action).await?;
    let back = link_to_table(&selection.class);
    let mut form = Form::new(
        selection.title(action),
        action.label,
        selection.command(action),
    )
    .parent(back.label, back.path);
    if selection.children.is_empty() {
        return Ok(form.warning("Go back, and select rows with the checkboxes."));
    }
    form = form
        .summary(format!(
            "This applies to {}.",
            plural(selection.children.len(), "project")
        ))
        .field(selection.field());
    if let Some(loss) = action.change.loss() {
        form = form.warning(loss).danger();
    }
    if action.change == Change::Control(ChildAction::ResetKeepingDisk) && visit.has(Role::Admin) {
        let discard = Field::checkbox("discard", "Keep nothing").help(
            "The files are then lost at once, and so are the servers that a lab no longer has.",
        );
        form = form.field(discard.flag("--discard").advanced());
    }
    if action.change == Change::Control(ChildAction::UndoReset) {
        let since = Field::text("since_ms", "Undo every reset since").help(
            "A time such as `9:30`, or a duration such as `3h`. Empty undoes only the last one.",
        );
        form = form.field(since.flag("--since"));
    }
    if selection.needs_typed_name(action) {
        let label = format!("Type {} to confirm", selection.class);
        form = form.field(Field::text("confirmed", label).required());
    }
    if action.change == Change::Limits {
        let fields = settings::fields(&visit, Purpose::Change).await?;
        form = fields.into_iter().fold(form, Form::field)
            .summary("An empty field keeps its value. Servers that sleep at a limit continue once you raise it.");
        if let Some(effect) = settings::limits(&visit)
            .ok()
            .and_then(|limits| earlier_end(&selection.children, &limits))
        {
            form = form.field(Field::checkbox("earlier", "End earlier").help(effect));
        }
        if let [child] = selection.children.as_slice() {
            form = form.preview(child.details());
        }
    }
    Ok(form)
}

async fn apply(
    visit: &Visit,
    change: Change,
    update: &UpdateChildRequest,
    child: &Child,
) -> Result<()> {
    match change {
        Change::Control(action) => {
            let action = match action {
                ChildAction::ResetKeepingDisk if visit.is_checked("discard") => ChildAction::Reset,
                action => action,
            };
            let since_ms = visit.parse("since_ms", |text| {
                parse_past(text, crate::visit::now_ms(), &visit.zone)
            })?;
            let request = ControlChildRequest {
                request_id: visit.request_id_of(&child.project_id),
                child: child.project_id.clone(),
                action: action.into(),
                since_ms: since_ms.unwrap_or(0),
            };
            visit.client.call("change servers", request).await.map(drop)
        }
        Change::Limits => {
            // A relative end such as `30d` gives a later time in a retry, which then needs a new id.
            let step = format!("{} {:?}", child.project_id, update.limits);
            let request = UpdateChildRequest {
                request_id: visit.request_id_of(&step),
                child: child.project_id.clone(),
                ..update.clone()
            };
            visit.client.call("change limits", request).await.map(drop)
        }
        Change::Delete => calls::delete(&visit.client, child).await.map(drop),
    }
}

async fn submit(visit: Visit, action: Action) -> Result<Done> {
    let selection = Selection::read(&visit, action).await?;
    if selection.children.is_empty() {
        return Err(Error::invalid("id", "Nothing is selected."));
    }
    if selection.needs_typed_name(action) && visit.get("confirmed") != selection.class {
        return Err(Error::invalid(
            "confirmed",
            "That is not the name of the class.",
        ));
    }
    // The fields are read once, so that all children get the same end.
    let update = UpdateChildRequest {
        quota: Some(settings::quota(&visit)?),
        limits: Some(settings::limits(&visit)?),
        ..Default::default()
    };
    let earlier = update
        .limits
        .as_ref()
        .and_then(|limits| earlier_end(&selection.children, limits));
    if earlier.is_some() && !visit.is_checked("earlier") {
        return Err(Error::invalid(
            "earlier",
            "Nothing was changed yet. Check this box to end earlier.",
        ));
    }
    let mut results = Vec::new();
    for child in &selection.children {
        match apply(&visit, action.change, &update, child).await {
            // The form is shown again with the same request id, so a retry resets no server twice.
            Err(error) if error.is_unauthenticated() || error.exit() == Exit::Unavailable => {
                return Err(error);
            }
            result => results.push((child, result)),
        }
    }
    let back = match action.change {
        Change::Delete if selection.is_whole_class => Button::new("Classes", super::LIST),
        _ => link_to_table(&selection.class),
    };
    let page = Page::new(selection.title(action))
        .button(Button::new("Back to the list", &back.path).primary())
        .parent(back.label, back.path);
    Ok(Done::show(page.card(results_card(results))))
}

/// Returns the card with a row for each child, with the failures first.
fn results_card(mut results: Vec<(&Child, Result<()>)>) -> Card {
    results.sort_by_key(|(_, result)| result.is_ok());
    let summary = match results.iter().filter(|(_, result)| result.is_err()).count() {
        0 => Part::note(
            Tone::Good,
            "All were accepted. The list shows their progress.",
        ),
        failures => Part::note(
            Tone::Bad,
            format!("{failures} of {} failed.", results.len()),
        ),
    };
    let rows = results.iter().map(|(child, result)| {
        let outcome = match result {
            Ok(()) => Value::badge("accepted", Tone::Good),
            Err(error) => Value::badge("failed", Tone::Bad)
                .detail(Problem::from_error(error).lines.join("; ")),
        };
        vec![title(child).into(), outcome]
    });
    Card::untitled()
        .with(summary)
        .with(Table::new("Results", &["Who", "Result"]).rows(rows))
}
