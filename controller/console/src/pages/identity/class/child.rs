//! Child projects, as their parent, their own members and the operator see them.

use nube_client::class as calls;
use nube_client::error::{Error, Exit, Result};
use nube_present::resource::identity::child as present;
use nube_present::view::{Fields, View};
use nube_proto::v1::{AllowChildrenRequest, Child, CreateChildRequest, InstanceKind, Project};

use super::settings::{self, Purpose};
use super::{REFRESH_SECONDS, selection, with_links};
use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::pages::identity::project;
use crate::route::Route;
use crate::sitemap::{Menu, place_of};
use crate::values::segment;
use crate::view::{Button, Card, Command, Control, Field, Form, Page, Part, Table};
use crate::visit::{Role, Visit, base_of};

const LIST: &str = "/children";
const CREATE: &str = "/children/create";
const ALLOW: &str = "/customer/children";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Classes, 20, "Child projects")
            .needs(Role::Admin)
            .offered_if(|visit| visit.who.may_have_children),
        Route::page("/children/{id}", show),
        Route::action(CREATE, create_form, create),
        Route::action(ALLOW, allow_form, allow),
    ]
}

fn path(child: &Child) -> String {
    format!("{LIST}/{}", segment(&child.project_id))
}

/// Returns the link to the table of a class, or to that of the other children for an empty name.
pub(super) fn link_to_table(class: &str) -> Button {
    match class {
        "" => Button::new("Child projects", LIST),
        class => Button::new(class, super::path(class, "")),
    }
}

/// Returns the links into the child's lab, or else into its oldest server, which in a class is the one
/// from the template.
fn access_buttons(child: &Child) -> Vec<Button> {
    if !child.lab_name.is_empty()
        && child
            .instances
            .iter()
            .any(|server| !server.lab_id.is_empty())
    {
        return vec![Button::new(
            "Lab",
            base_of(&child.project_name) + &place_of("lab", "lab"),
        )];
    }
    let Some(server) = child
        .instances
        .iter()
        .min_by_key(|server| server.created_at_ms)
    else {
        return Vec::new();
    };
    let page = base_of(&child.project_name) + &place_of("instance", &server.id);
    let mut buttons = vec![Button::new("Terminal", format!("{page}/terminal"))];
    if server.kind() == InstanceKind::Machine {
        buttons.push(Button::new("Screen", format!("{page}/screen")));
    }
    buttons
}

pub(super) fn table(label: &str, children: &[Child]) -> Table {
    let table = Table::with_actions(label, children, access_buttons);
    with_links(table, children.iter().map(path))
}

async fn list(visit: Visit) -> Result<Page> {
    let mut children = calls::children(&visit.client, "").await?;
    children.retain(|child| child.class_name.is_empty());
    let table = table("Child projects", &children).without(&["Logged in"]);
    Ok(Page::new("Child projects")
        .summary("They use this project's quota and money. Those of a class are on its page.")
        .list(
            table.paged(&visit, ""),
            Button::new("Create a child project", CREATE),
            "No child projects outside of classes",
            "A child project gives a team, a CI job or an agent a spending limit that it cannot raise.",
        )
        .command(Command::new("child list"))
        .every(REFRESH_SECONDS))
}

async fn show(visit: Visit) -> Result<Page> {
    let id = visit.parameter("id");
    let children = calls::children(&visit.client, "").await?;
    let child = children.iter().find(|child| child.project_id == id);
    let child =
        child.ok_or_else(|| Error::new(Exit::NotFound, "There is no such child project."))?;
    let servers = Table::from_views("Servers", &child.instances)
        .in_projects(std::iter::repeat(child.project_name.as_str()))
        .or(Part::text("There is none."));
    let access = Card {
        buttons: access_buttons(child),
        ..Card::new("Servers")
    };
    let open = Button::new("Open the project", base_of(&child.project_name));
    let page = Page {
        parent: Some(link_to_table(&child.class_name)),
        buttons: selection::buttons(&visit, &child.class_name, &[("id", &id)]),
        ..Page::new(present::title(child))
    };
    let project = Card {
        buttons: Vec::from_iter(visit.has(Role::Admin).then_some(open)),
        ..Card::new("Project")
    };
    Ok(page
        .card(access.with(servers))
        .card(project.with(child.details()))
        .command(Command::new("project show").argument(&child.project_name))
        .every(REFRESH_SECONDS))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let help = format!("The project is called `{}.NAME`.", visit.who.project_name);
    let form = Form::new("Create a child project", "Create", "child create")
        .summary(
            "By default it may have one server with 1 vCPU, 2 GiB of memory and 20 GiB of disk.",
        )
        .parent("Child projects", LIST)
        .field(Field::new_name("ci").help(help));
    let fields = settings::fields(&visit, Purpose::NewChild).await?;
    Ok(fields.into_iter().fold(form, Form::field))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateChildRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        quota: Some(settings::quota(&visit)?),
        limits: Some(settings::limits(&visit)?),
    };
    let child = visit.client.call("create child project", request).await?;
    Ok(Done::created(path(&child), &child.project_name))
}

/// Returns the card that tells a child's members its limits. Other projects have none.
pub fn limits_card(project: &Project) -> Option<Card> {
    let limits = project.limits.as_ref()?;
    let state = Fields::new("state", present::state(project.child_state()));
    let card = Card::new(format!("Limits set by {}", project.parent_name));
    Some(card.with(present::with_limits(state, Some(limits))))
}

/// Returns the operator's card on how many children a customer may have.
pub fn allowance_card(visit: &Visit, project: &Project) -> Card {
    let button = visit
        .button(Role::ClusterAdmin, "Allow children", ALLOW)
        .disabled_if(visit.is_in_child(), "A child project cannot have children");
    let usage = match &project.allowance {
        None => Part::text("The customer cannot create any."),
        Some(allowance) => Part::details([
            (
                "child projects",
                format!("{} of {}", allowance.children, allowance.children_max),
            ),
            (
                "invitations in 7 days",
                format!("{} of {}", allowance.invitations, allowance.invitations_max),
            ),
        ]),
    };
    Card::new("Classes and child projects")
        .button(button)
        .with(usage)
}

async fn allow_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    let project = project::get(&visit, String::new()).await?;
    let mut children = Field::new(Control::Number, "children_max", "Most child projects")
        .required()
        .example("40")
        .help("A class needs one for each student or team. Existing ones stay if you lower this.")
        .flag("--children");
    let mut invitations = Field::new(
        Control::Number,
        "invitations_max",
        "Most invitations in 7 days",
    )
    .help("Leave it empty for three for each child project.")
    .flag("--invitations");
    if let Some(allowance) = &project.allowance {
        children = children.initially(allowance.children_max);
        invitations = invitations.initially(allowance.invitations_max);
    }
    Ok(Form::new(
        format!("Allow children: {}", project.name),
        "Save",
        "child allow",
    )
    .summary("Its admins can then create classes and child projects, out of its own quota.")
    .parent(&project.name, "/customer")
    .field(children)
    .field(invitations))
}

async fn allow(visit: Visit) -> Result<Done> {
    let required = || Error::invalid("children_max", "A number is required.");
    let request = AllowChildrenRequest {
        request_id: visit.request_id(),
        children_max: visit.number("children_max")?.ok_or_else(required)?,
        invitations_max: visit.number("invitations_max")?,
    };
    visit.client.call("allow children", request).await?;
    Ok(Done::go("/customer", "Saved."))
}
