//! Access keys: list, create and delete.

mod example;

use nube_client::error::{Error, Exit, Result};
use nube_present::expiry::parse_ttl;
use nube_present::text::role;
use nube_present::view::View;
use nube_proto::v1::{
    AccessKey, AccessRole, CreateAccessKeyRequest, CreateAccessKeyResponse, DeleteAccessKeyRequest,
    ListAccessKeysRequest, RotateAccessKeyRequest,
};

use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::{Button, Card, Choice, Command, Control, Field, Form, Page, Part, Table, Tone};
use crate::visit::{Role, Visit};

const PATH: &str = "/access-keys";
const ROLES: [(AccessRole, &str); 4] = [
    (AccessRole::Viewer, "Reads the project"),
    (AccessRole::Member, "Also creates and deletes resources"),
    (AccessRole::Admin, "Also manages roles, keys and the budget"),
    (
        AccessRole::Operator,
        "Manages hosts, and reads every project",
    ),
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Access, 30, "Access keys"),
        Route::action("/access-keys/{id}/rotate", rotate_form, rotate),
        Route::action("/access-keys/create", create_form, create),
        Route::action("/access-keys/{id}/delete", delete_form, delete),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListAccessKeysRequest::default();
    let list = visit.list("list access keys", request).await?;
    let buttons = |key: &AccessKey| {
        let is_own = key.id == visit.who.access_key_id;
        let label = if is_own {
            "Delete this login's key"
        } else {
            "Delete"
        };
        [
            Button::new("Rotate", format!("{PATH}/{}/rotate", segment(&key.id))),
            Button::new(label, format!("{PATH}/{}/delete", segment(&key.id))),
        ]
    };
    let create = Button::new("Create a key", "/access-keys/create");
    let next = "Create a key for each program or person, so that you can revoke one at a time.";
    let table = Table::with_actions("Access keys", &list.access_keys, buttons)
        .paged(&visit, &list.next_page_token);
    let page = Page::new("Access keys")
        .summary("Keys for this console, `cloudctl`, AWS tools and the API.")
        .list(table, create, "No access keys yet", next)
        .command(Command::new("access-key list"));
    Ok(match visit.has(Role::Operator) {
        true => page.watch_cluster(&["access_key"]),
        false => page.watch(&["access_key"]),
    })
}

pub fn lifetime_field() -> Field {
    Field::text("ttl_seconds", "Lifetime of the key")
        .example("90d")
        .help("From a minute to a year, such as `12h` or `90d`. Leave it empty for no limit.")
        .flag("--ttl")
}

pub fn lifetime_seconds(visit: &Visit) -> Result<u64> {
    let lifetime = visit.parse("ttl_seconds", parse_ttl)?;
    Ok(lifetime.unwrap_or_default().as_secs())
}

/// Shows a new key with its token.
pub fn secret(key: &AccessKey, token: &str) -> Card {
    let warning = "Copy this token now, and keep it secret. It is not shown again.";
    Card::new("Access key")
        .note(Tone::Warning, warning)
        .with(Part::code("Token", token))
        .with(key.details())
}

/// Returns the page with a new key's secret, and with examples of its use.
fn show_new(visit: &Visit, created: &CreateAccessKeyResponse) -> Done {
    for warning in &created.warnings {
        visit.warnings.add(warning.clone());
    }
    let key = created.access_key.clone().unwrap_or_default();
    let mut page = Page::new("New access key")
        .parent("Access keys", PATH)
        .card(secret(&key, &created.token));
    // A key for the cluster has no project of its own.
    let project = match key.project_name.as_str() {
        "" => &visit.who.project_name,
        project => project,
    };
    page.cards.extend(example::cards(created, &key.id, project));
    Done::show(page)
}

pub fn role_field(with_operator: bool) -> Field {
    let offered = ROLES
        .iter()
        .filter(|(access_role, _)| with_operator || *access_role != AccessRole::Operator);
    Field::new(Control::Radios, "role", "Role").choices(
        offered.map(|(access_role, detail)| Choice::plain(role(*access_role)).detail(detail)),
    )
}

pub fn chosen_role(visit: &Visit) -> Result<AccessRole> {
    let mut roles = ROLES.iter().map(|(access_role, _)| *access_role);
    let chosen = roles.find(|access_role| role(*access_role) == visit.get("role"));
    chosen.ok_or_else(|| Error::invalid("role", "Choose a role."))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let is_operator = visit.has(Role::Operator);
    let roles = role_field(is_operator)
        .help("At most the role of the key's owner.")
        .flag("--role");
    let summary = if visit.who.access_key_id.is_empty() {
        "The token is shown once."
    } else {
        "The token is shown once. Deleting the key that you logged in with revokes this one too."
    };
    let mut form = Form::new("Create an access key", "Create key", "access-key create")
        .summary(summary)
        .parent("Access keys", PATH);
    // A cluster admin may name another owner, and must if the login is neither a key nor a person.
    if visit.has(Role::ClusterAdmin) {
        let principal = Field::text("principal", "Owner").flag("--principal");
        let needs_owner = visit.who.access_key_id.is_empty() && visit.who.person.is_none();
        form = form.field(match needs_owner {
            true => principal
                .required()
                .help("The user or service that owns the key."),
            false => principal.help("The user or service that owns the key. Default: you."),
        });
    }
    if is_operator {
        let label = "For the cluster instead of this project";
        form = form.field(Field::checkbox("cluster", label).flag("--cluster"));
    }
    Ok(form.field(roles).field(lifetime_field()))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateAccessKeyRequest {
        request_id: visit.request_id(),
        principal: visit.get("principal"),
        project: match visit.is_checked("cluster") {
            true => String::new(),
            false => visit.who.project_id.clone(),
        },
        role: chosen_role(&visit)?.into(),
        ttl_seconds: lifetime_seconds(&visit)?,
    };
    let created = visit.client.call("create access key", request).await?;
    Ok(show_new(&visit, &created))
}

async fn get(visit: &Visit) -> Result<AccessKey> {
    let request = ListAccessKeysRequest::default();
    let list = visit.client.all("list access keys", request).await?;
    let key = list
        .access_keys
        .into_iter()
        .find(|key| key.id == visit.parameter("id"));
    key.ok_or_else(|| Error::new(Exit::NotFound, "This access key does not exist."))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let id = visit.parameter("id");
    let key = get(&visit).await?;
    let loss = match id == visit.who.access_key_id {
        true => {
            "You are logged in with this key. It and all keys that were created with it stop working at once."
        }
        false => "This key and all keys that were created with it stop working at once.",
    };
    let command = Command::new("access-key delete").argument(&id);
    Ok(Form::new(format!("Delete {id}"), "Delete key", command)
        .summary(format!("It belongs to {}.", key.principal_name))
        .parent("Access keys", PATH)
        .warning(loss)
        .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteAccessKeyRequest {
        request_id: visit.request_id(),
        access_key: visit.parameter("id"),
    };
    let done = visit.client.call("delete access key", request).await?;
    done.warnings
        .into_iter()
        .for_each(|text| visit.warnings.add(text));
    Ok(Done::go(PATH, "Deleted the key."))
}

async fn rotate_form(visit: Visit) -> Result<Form> {
    let id = get(&visit).await?.id;
    let loss = "You get a new key with the same role and expiry. This key and all keys that were created with it stop working at once.";
    let form = Form::new(
        format!("Rotate {id}"),
        "Rotate key",
        Command::new("access-key rotate").argument(&id),
    );
    Ok(form.parent("Access keys", PATH).warning(loss))
}

async fn rotate(visit: Visit) -> Result<Done> {
    let request = RotateAccessKeyRequest {
        request_id: visit.request_id(),
        access_key: visit.parameter("id"),
    };
    let created = visit.client.call("rotate access key", request).await?;
    Ok(show_new(&visit, &created))
}
