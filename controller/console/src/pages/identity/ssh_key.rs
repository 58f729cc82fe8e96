//! SSH keys: list, add, generate and revoke.

use nube_client::error::Result;
use nube_proto::v1::{
    GenerateSshKeyRequest, GetSshKeyRequest, ImportSshKeyRequest, ListSshKeysRequest,
    RevokeSshKeyRequest, SshKey,
};

use crate::action::Done;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Choice, Command, Control, Field, Form, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/ssh-keys", list)
            .menu(Menu::Access, 20, "SSH keys")
            .shows("ssh_key"),
        Route::action("/ssh-keys/add", add_form, add),
        Route::action("/ssh-keys/generate", generate_form, generate),
        Route::action("/ssh-keys/{id}/revoke", revoke_form, revoke),
    ]
}

/// Returns the project's keys, sorted by name.
pub async fn all(visit: &Visit) -> Result<Vec<SshKey>> {
    let request = ListSshKeysRequest::default();
    let mut list = visit.client.all("list keys", request).await?;
    list.ssh_keys.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(list.ssh_keys)
}

pub fn choice(key: &SshKey) -> Choice {
    Choice::plain(&key.name).detail(&key.algorithm)
}

/// Returns a link to add a key, for a form that has none to choose.
pub fn offer(reason: &str) -> Part {
    let link = Value::link("Add an SSH key", "/ssh-keys/add");
    Part::facts([("SSH keys", link.detail(reason))])
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListSshKeysRequest::default();
    let list = visit.list("list keys", request).await?;
    let actions = |key: &SshKey| {
        let path = format!("/ssh-keys/{}/revoke", key.id);
        let revoke = visit.button(Role::Member, "Revoke", path);
        [label::button(&visit, "ssh_key", &key.id), revoke]
    };
    let add = visit.button(Role::Member, "Add a key", "/ssh-keys/add");
    let next = "Add your public key, so that you can log in to the servers that you launch.";
    let table = Table::with_actions("SSH keys", &list.ssh_keys, actions)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new("SSH keys")
        .summary("Public keys that Nube installs in your servers.")
        .button(visit.button(Role::Member, "Generate a key", "/ssh-keys/generate"))
        .list(table, add, "No SSH keys yet", next)
        .command(Command::new("ssh-key list"))
        .watch(&["ssh_key"]))
}

fn name_field() -> Field {
    Field::text("name", "Name").required().example("laptop")
}

async fn add_form(visit: Visit) -> Result<Form> {
    let name = Some(visit.values.get("name")).filter(|name| !name.is_empty());
    let command = Command::new("ssh-key import")
        .argument(name.unwrap_or("NAME"))
        .argument("FILE");
    let key = Field::new(Control::FileArea, "public_key", "Public key")
        .required()
        .example("ssh-ed25519 AAAA…")
        .help("Paste or drop a file such as `~/.ssh/id_ed25519.pub`.");
    Ok(Form::new("Add an SSH key", "Add key", command)
        .parent("SSH keys", "/ssh-keys")
        .field(name_field())
        .field(key))
}

async fn add(visit: Visit) -> Result<Done> {
    let request = ImportSshKeyRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        public_key: visit.get("public_key"),
        ..Default::default()
    };
    let key = visit.client.call("add key", request).await?;
    Ok(Done::go("/ssh-keys", format!("Added `{}`.", key.name)))
}

async fn generate_form(_: Visit) -> Result<Form> {
    Ok(
        Form::new("Generate an SSH key", "Generate key", "ssh-key generate")
            .summary("Nube keeps the public key, and shows the private key once.")
            .parent("SSH keys", "/ssh-keys")
            .field(name_field().argument()),
    )
}

async fn generate(visit: Visit) -> Result<Done> {
    let request = GenerateSshKeyRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        ..Default::default()
    };
    let generated = visit.client.call("generate key", request).await?;
    let warning =
        "Save this as a file that only you can read (`chmod 600`). It is not shown again.";
    let card = Card::new("Private key")
        .note(Tone::Warning, warning)
        .with(Part::code("Private key", generated.private_key));
    Ok(Done::show(
        Page::new(visit.get("name"))
            .parent("SSH keys", "/ssh-keys")
            .card(card),
    ))
}

async fn revoke_form(visit: Visit) -> Result<Form> {
    let request = GetSshKeyRequest {
        ssh_key: visit.parameter("id"),
    };
    let key = visit.client.call("show key", request).await?;
    let command = Command::new("ssh-key revoke").argument(&key.name);
    Ok(Form::new(
        format!("Revoke SSH key {}", key.name),
        "Revoke key",
        command,
    )
    .parent("SSH keys", "/ssh-keys")
    .warning("The key is deleted, and removed from every server.")
    .danger())
}

async fn revoke(visit: Visit) -> Result<Done> {
    let request = RevokeSshKeyRequest {
        request_id: visit.request_id(),
        ssh_key: visit.parameter("id"),
    };
    let done = visit.client.call("revoke key", request).await?;
    done.warnings
        .into_iter()
        .for_each(|text| visit.warnings.add(text));
    Ok(Done::go("/ssh-keys", "Revoked the key."))
}
