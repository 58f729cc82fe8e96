//! Changes an instance: its size, its disk's image, its settings and its SSH keys.

use nube_client::error::Result;
use nube_present::expiry::Expiry;
use nube_present::resource::compute::instance::image_title;
use nube_present::text::{mib, money, time};
use nube_proto::rpc;
use nube_proto::v1::{
    InstanceBehavior, RebuildInstanceRequest, ResizeInstanceRequest, UpdateInstanceRequest,
};

use super::{command, done, form, get, path, titled_form};
use crate::action::Done;
use crate::pages::compute::launch;
use crate::pages::identity::ssh_key;
use crate::pages::storage::image;
use crate::view::{Choice, Command, Field, Form, Part, Tone, Value};
use crate::visit::Visit;

/// The hop limit of the metadata service for an instance that sets none.
const HOP_LIMIT_DEFAULT: u32 = 1;

pub async fn resize_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let planned = match instance.next_instance_type.as_str() {
        "" => &instance.instance_type,
        next => next,
    };
    let size = launch::size::field_for_instance(&visit, &instance)
        .await?
        .initially(planned)
        .help("A new type and its price apply from the next start or reboot.");
    let disk = launch::disk_field()
        .example(mib(instance.disk_mib))
        .help("Such as `20G`. A disk grows at once, and cannot shrink.");
    let form = form(&instance, "Resize", command("resize", &instance));
    let keep = Field::checkbox("keep_disk", "Do not grow the disk to the new type's");
    Ok(form
        .field(size)
        .field(disk)
        .field(keep.flag("--keep-disk").advanced())
        .preview(resize_quote(&visit, planned).await))
}

/// Returns the disk size and prices after the form's resize, or the reason why it is refused.
async fn resize_quote(visit: &Visit, planned_type: &str) -> Part {
    let preview = async {
        let mut request = resize_request(visit)?;
        if request.instance_type.is_empty() {
            planned_type.clone_into(&mut request.instance_type);
        }
        visit
            .client
            .call("resize", rpc::PreviewResize(request))
            .await
    };
    let preview = match preview.await {
        Ok(preview) => preview,
        Err(error) => return Part::note(Tone::Warning, Vec::from_iter(error.lines()).join("; ")),
    };
    let currency = &preview.currency;
    let month = format!(
        "{} {currency} per month (730 h)",
        money(preview.price_nanos_per_month, 2)
    );
    let hourly = |nanos| Value::from(launch::hourly(nanos, currency));
    Part::facts([
        ("Disk", mib(preview.disk_mib).into()),
        (
            "Price while running",
            hourly(preview.price_nanos_per_hour).detail(month),
        ),
        ("Price while stopped", hourly(preview.always_nanos_per_hour)),
    ])
}

fn resize_request(visit: &Visit) -> Result<ResizeInstanceRequest> {
    Ok(ResizeInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        instance_type: visit.get("instance_type"),
        disk_mib: visit.size_mib("disk_mib")?,
        keep_disk: visit.is_checked("keep_disk"),
        ..Default::default()
    })
}

pub async fn resize(visit: Visit) -> Result<Done> {
    let resized = visit.client.call("resize", resize_request(&visit)?).await?;
    let instance = resized.instance.unwrap_or_default();
    Ok(match instance.next_instance_type.as_str() {
        "" => done(&instance, "Resized"),
        next => {
            let notice = format!(
                "`{}` becomes {next} at its next start or reboot.",
                instance.name
            );
            Done::go(path(&instance, ""), notice)
        }
    })
}

pub async fn rebuild_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let mut images = image::launchable(&visit).await?;
    images.retain(|image| image::is_for_containers(image) == super::is_container(&instance));
    let current = Choice::new("", format!("Its current image, {}", image_title(&instance)));
    let image = Field::select("image", "Image", [current]).choices(image::choices(&images));
    let warning = "All data on its disk is lost. Name, addresses, keys and labels stay. A running \
                server restarts, and its user-data runs again.";
    Ok(form(&instance, "Rebuild", command("rebuild", &instance))
        .warning(warning)
        .field(image.argument())
        .danger())
}

pub async fn rebuild(visit: Visit) -> Result<Done> {
    let request = RebuildInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        image: visit.get("image"),
        user_data: None,
    };
    let instance = visit.client.call("rebuild", request).await?;
    Ok(done(&instance, "Rebuilding"))
}

pub async fn edit_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let is_protected = instance.delete_protection;
    let removes_protection =
        is_protected && visit.is_posted && !visit.is_checked("delete_protection");
    let command = command("update", &instance).switch("--unprotect", removes_protection);
    let name = Field::text("name", "Name")
        .required()
        .initially(&instance.name)
        .help("Its DNS name changes at once, and the guest's host name at its next start.")
        .flag("--name");
    let [tokens, hops, shutdown] = behavior_fields(&instance);
    let expiry = match instance.expires_at_ms {
        0 => "never".to_owned(),
        ms => time(ms),
    };
    Ok(titled_form(&instance, "Edit server", "Save", command)
        .field(name)
        .field(launch::protection_field().initially(if is_protected { "1" } else { "" }))
        .field(launch::expiry_field().example(expiry))
        .field(tokens)
        .field(hops)
        .field(shutdown))
}

pub async fn edit(visit: Visit) -> Result<Done> {
    let expiry = visit.parse("expires", Expiry::parse)?;
    let request = UpdateInstanceRequest {
        name: visit.get("name"),
        delete_protection: Some(visit.is_checked("delete_protection")),
        behavior: behavior(&visit).await?,
        expires_at_ms: expiry.map(|expiry| expiry.at_ms),
        expires_in_seconds: expiry.unwrap_or_default().in_seconds,
        ..Default::default()
    };
    update(&visit, request, "Saved").await
}

pub async fn attach_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let mut keys = ssh_key::all(&visit).await?;
    keys.retain(|key| !instance.ssh_key_ids.contains(&key.id));
    let field = Field::select("add_ssh_keys", "SSH key", keys.iter().map(ssh_key::choice));
    let none = keys
        .is_empty()
        .then(|| Choice::new("", "Add an SSH key first"));
    let field = field.choices(none).required().filled(&visit);
    let key = Some(field.value()).filter(|name| !name.is_empty());
    let command = Command::new("ssh-key attach")
        .argument(key.unwrap_or("KEY"))
        .argument(&instance.name);
    let mut form = titled_form(&instance, "Add a key to", "Add key", command)
        .summary("A running guest gets it within seconds, and a stopped one at its next start.");
    if keys.is_empty() {
        form = form.note(ssh_key::offer("The project has no other key."));
    }
    Ok(form.field(field))
}

pub async fn attach(visit: Visit) -> Result<Done> {
    let request = UpdateInstanceRequest {
        add_ssh_keys: vec![visit.get("add_ssh_keys")],
        ..Default::default()
    };
    update(&visit, request, "Added the key to").await
}

pub async fn detach_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let id = visit.parameter("key");
    let keys = ssh_key::all(&visit).await?;
    let key = keys
        .iter()
        .find(|key| key.id == id)
        .map_or(&id, |key| &key.name);
    let command = Command::new("ssh-key detach")
        .argument(key)
        .argument(&instance.name);
    let force = Field::checkbox("force", "Even if it is the last key").flag("--force");
    let warning = "The key can no longer log in to this server. Open sessions continue.";
    let title = format!("Remove key {key} from");
    Ok(titled_form(&instance, &title, "Remove key", command)
        .warning(warning)
        .field(force)
        .danger())
}

pub async fn detach(visit: Visit) -> Result<Done> {
    let request = UpdateInstanceRequest {
        remove_ssh_keys: vec![visit.parameter("key")],
        force: visit.is_checked("force"),
        ..Default::default()
    };
    update(&visit, request, "Removed the key from").await
}

pub async fn update(
    visit: &Visit,
    mut request: UpdateInstanceRequest,
    notice: &str,
) -> Result<Done> {
    request.request_id = visit.request_id();
    request.instance = visit.parameter("id");
    let instance = visit.client.call("update", request).await?;
    Ok(done(&instance, notice))
}

fn behavior_fields(instance: &nube_proto::v1::Instance) -> [Field; 3] {
    let behavior = instance.behavior.unwrap_or_default();
    let either = |name, label, [no, yes]: [&str; 2], is_yes| {
        let current = if is_yes { yes } else { no };
        Field::select(name, label, [no, yes].map(Choice::plain)).initially(current)
    };
    [
        either(
            "tokens",
            "Tokens for the metadata service",
            ["required", "optional"],
            behavior.metadata_without_token(),
        )
        .flag("--metadata-tokens"),
        Field::text("hops", "Hop limit of the metadata service")
            .initially(behavior.metadata_hop_limit.unwrap_or(HOP_LIMIT_DEFAULT))
            .flag("--metadata-hops"),
        either(
            "shutdown",
            "When it powers itself off",
            ["stop", "delete"],
            behavior.delete_on_shutdown(),
        )
        .flag("--on-shutdown"),
    ]
    .map(Field::advanced)
}

/// Returns only the settings that change, so that the form also works during an upgrade.
async fn behavior(visit: &Visit) -> Result<Option<InstanceBehavior>> {
    let old = get(visit).await?.behavior.unwrap_or_default();
    // A choice between two values is `true` if it equals `yes`, and `None` if it is unchanged.
    let changed = |name, yes: &str, was_yes: bool| {
        let choice = visit.get(name);
        let is_yes = choice == yes;
        (!choice.is_empty() && is_yes != was_yes).then_some(is_yes)
    };
    let new = InstanceBehavior {
        metadata_without_token: changed("tokens", "optional", old.metadata_without_token()),
        metadata_hop_limit: visit
            .number("hops")?
            .filter(|hops| *hops != old.metadata_hop_limit.unwrap_or(HOP_LIMIT_DEFAULT)),
        delete_on_shutdown: changed("shutdown", "delete", old.delete_on_shutdown()),
    };
    Ok((new != InstanceBehavior::default()).then_some(new))
}
