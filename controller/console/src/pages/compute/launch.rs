//! The launch form. Its price and quota come from a preview of the request as it is typed.

pub mod size;

use nube_client::error::{Error, Exit, Result};
use nube_client::instance::LAUNCH_ATTEMPT_MAX;
use nube_present::expiry::Expiry;
use nube_present::resource::storage::backup::default_schedule;
use nube_present::text::{cents, money, plural};
use nube_proto::rpc;
use nube_proto::v1::{
    GetPricesRequest, HostFailurePolicy, Image, Instance, IsolationClass, LaunchInstancesRequest,
    LaunchPreview, ListNetworksRequest, ListSecurityGroupsRequest, PriceBook,
};
use nube_types::Mib;
use nube_types::limits::SSH_KEYS_PER_INSTANCE_MAX;

use super::instance;
use crate::action::Done;
use crate::pages::billing::budget;
use crate::pages::identity::{project, ssh_key};
use crate::pages::label;
use crate::pages::network::published_name;
use crate::pages::network::security_group;
use crate::pages::network::security_group::public;
use crate::pages::storage::image;
use crate::pages::storage::volume::schedule;
use crate::route::Route;
use crate::values::with_query;
use crate::view::for_browser;
use crate::view::{Button, Choice, Command, Control, Field, Form, Part, Tone, Value};
use crate::visit::{Role, Visit};

/// More tiles would push the rest of the form out of sight, so they become a menu.
const SYSTEM_TILES_MAX: usize = 18;

pub fn routes() -> Vec<Route> {
    vec![Route::action("/instances/launch", form, launch)]
}

/// Returns a button for the launch form. `image` is a name or id to preselect, or empty.
pub fn button(visit: &Visit, label: &str, image: &str) -> Button {
    visit.button(
        Role::Member,
        label,
        with_query("/instances/launch", [("image", image)]),
    )
}

pub fn hourly(nanos: i64, currency: &str) -> String {
    format!("{} {currency} per hour", money(nanos, 4))
}

pub async fn prices(visit: &Visit) -> Result<PriceBook> {
    visit.client.call("show prices", GetPricesRequest {}).await
}

pub fn count_field() -> Field {
    Field::new(Control::Number, "count", "Number of servers")
        .example(1)
        .help("Several are named `NAME-1`, `NAME-2` and so on. All are created, or none.")
        .flag("--count")
        .advanced()
}

pub fn count(visit: &Visit) -> Result<u32> {
    let count = visit.number::<std::num::NonZeroU32>("count")?;
    Ok(count.map_or(1, u32::from))
}

pub fn disk_field() -> Field {
    Field::text("disk_mib", "Disk size").flag("--disk")
}

pub fn sleep_field() -> Field {
    Field::text("sleep_after", "Sleep when idle for")
        .example("never")
        .help("Such as 15m. A connection wakes it, and you pay for the seconds awake.")
        .flag("--sleep-after")
}

pub fn protection_field() -> Field {
    Field::checkbox("delete_protection", "Protect it")
        .help("A protected server cannot be deleted, rebuilt or restored.")
        .flag("--protect")
}

pub fn expiry_field() -> Field {
    Field::text("expires", "Delete it automatically")
        .help("A duration such as `8h` or `7d`, a time such as `2027-01-31T18:00Z`, or `never`.")
        .flag("--expires")
}

/// Redirects to the instance's page if there is one instance, and otherwise to the list.
pub fn launched(instances: &[Instance]) -> Done {
    match instances {
        [only] => instance::done(only, "Launched"),
        several => Done::go(
            "/instances",
            format!("Launched {}.", plural(several.len(), "server")),
        ),
    }
}

fn request(visit: &Visit) -> Result<LaunchInstancesRequest> {
    let expiry = visit.parse("expires", Expiry::parse)?.unwrap_or_default();
    let on_host_failure = match visit.values.get("on_host_failure") {
        "replace" => HostFailurePolicy::Replace,
        "restore" => HostFailurePolicy::Restore,
        _ => HostFailurePolicy::Keep,
    };
    let has_own_address = visit.is_checked("public_address");
    let exposed = if has_own_address {
        Vec::new()
    } else {
        public_ports(visit)?
    };
    let volume = visit.parse("new_volume", |text| Mib::parse(text, Mib::GIB))?;
    let user_data = match visit.get("user_data") {
        text if text.is_empty() => text,
        text => text + "\n",
    };
    Ok(LaunchInstancesRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        image: visit.get("image"),
        instance_type: visit.get("instance_type"),
        ssh_keys: visit.all("ssh_keys"),
        count: count(visit)?,
        disk_mib: visit.size_mib("disk_mib")?,
        new_volumes: Vec::from_iter(volume.map(|size| nube_proto::v1::NewVolume {
            size_mib: size.0,
            delete_with_instance: true,
            ..Default::default()
        })),
        network: visit.get("network"),
        security_groups: visit.all("security_groups"),
        zone: visit.get("zone"),
        public_address: has_own_address.then_some(true),
        expose: exposed.iter().map(ToString::to_string).collect(),
        publish_port: published_port(visit)?.unwrap_or_default().into(),
        publish_with_login: published_port(visit)?.is_some() && visit.is_checked("publish_login"),
        user_data: user_data.into(),
        labels: label::parse(visit)?,
        on_host_failure: on_host_failure.into(),
        delete_protection: visit.is_checked("delete_protection"),
        expires_at_ms: expiry.at_ms,
        sleep_policy: visit
            .parse("sleep_after", nube_present::sleep::parse_after)?
            .map(|seconds| nube_proto::v1::SleepPolicy {
                after_seconds: Some(seconds),
                ..Default::default()
            }),
        expires_in_seconds: expiry.in_seconds,
        ..Default::default()
    })
}

fn public_ports(visit: &Visit) -> Result<Vec<public::Port>> {
    Ok(visit.parse("expose", public::parse)?.unwrap_or_default())
}

fn published_port(visit: &Visit) -> Result<Option<u16>> {
    visit.parse("publish_port", nube_types::port::parse)
}

async fn launch(visit: Visit) -> Result<Done> {
    let mut request = request(&visit)?;
    let mut ports = public_ports(&visit)?;
    let public_site = published_port(&visit)?.filter(|_| !request.publish_with_login);
    ports.extend(public_site.map(|number| public::Port {
        number,
        protocol: "tcp",
    }));
    ports.sort();
    ports.dedup();
    let mut open_group = None;
    if !ports.is_empty() {
        if request.security_groups.is_empty() {
            request
                .security_groups
                .push(public::default_group(&visit, &request.network).await?);
        }
        let group = public::prepare_group(&visit, &ports).await?;
        request.security_groups.retain(|name| *name != group);
        request.security_groups.push(group.clone());
        open_group = Some(group);
    }
    let instances = match visit
        .client
        .slow(LAUNCH_ATTEMPT_MAX)
        .call("launch", request)
        .await
    {
        Ok(response) => response.instances,
        Err(error) => {
            // Without an answer the launch may have succeeded, and its retry needs the same group.
            if let Some(group) = open_group.filter(|_| error.exit() != Exit::Unavailable) {
                public::discard_group(&visit, group).await;
            }
            return Err(error);
        }
    };
    for instance in instances.iter().filter(|_| visit.is_checked("backups")) {
        if let Err(error) = schedule::set_daily(&visit, &instance.id).await {
            visit.warnings.add_error(
                &format!("`{}` has no automatic backups", instance.name),
                &error,
            );
        }
    }
    Ok(launched(&instances))
}

/// Previews the form's launch. If that fails, as for a field that is not valid yet, it previews
/// only the sizes, and reports the error as the refusal.
async fn preview(visit: &Visit, image: &str) -> LaunchPreview {
    let call_preview = |request: Result<LaunchInstancesRequest>| async move {
        let request = LaunchInstancesRequest {
            image: image.to_owned(),
            ..request?
        };
        visit
            .client
            .call("launch", rpc::PreviewLaunch(request))
            .await
    };
    let error: Error = match call_preview(request(visit)).await {
        Ok(preview) => return preview,
        Err(error) => error,
    };
    let sizes = LaunchInstancesRequest {
        instance_type: visit.get("instance_type"),
        count: count(visit).unwrap_or(1),
        disk_mib: visit.size_mib("disk_mib").unwrap_or(0),
        ..Default::default()
    };
    LaunchPreview {
        refusal: error.lines().collect::<Vec<_>>().join("; "),
        ..call_preview(Ok(sizes)).await.unwrap_or_default()
    }
}

fn summary(preview: &LaunchPreview) -> Vec<Part> {
    let mut parts = Vec::new();
    if !preview.refusal.is_empty() {
        parts.push(Part::note(Tone::Warning, for_browser(&preview.refusal)));
    }
    if !preview.instance_type.is_empty() {
        let currency = &preview.currency;
        let hour = Value::from(hourly(preview.price_nanos_per_hour, currency));
        let month = format!(
            "{} {currency} per month (730 h), without VAT",
            cents(preview.price_nanos_per_month)
        );
        let funds = preview
            .runway
            .as_ref()
            .map(budget::funds)
            .unwrap_or_default();
        let backups = preview.backup_schedule.as_ref().map(default_schedule);
        parts.push(Part::facts([
            ("Size", Value::from(&preview.instance_type)),
            ("Price while running", hour.detail(month)),
            (
                "Price while stopped",
                hourly(preview.always_nanos_per_hour, currency).into(),
            ),
            ("Backups", backups.unwrap_or_default().into()),
            ("Room", Value::from(&preview.room_note)),
            ("Funds", funds.into()),
        ]));
        let meters: Vec<_> = preview.quota.iter().filter_map(size::meter).collect();
        if !meters.is_empty() {
            parts.extend([Part::text("After the launch:"), Part::Meters(meters)]);
        }
    }
    parts
}

/// The part of the equivalent command that no single field gives.
fn command(visit: &Visit) -> Command {
    let file = if visit.get("user_data").is_empty() {
        ""
    } else {
        "FILE"
    };
    let mut command = Command::new("launch").option("--user-data", file);
    for port in request(visit)
        .map(|request| request.expose)
        .unwrap_or_default()
    {
        command = command.option("--expose", port);
    }
    command
}

/// Returns the choice of the image. It starts with one for VMs if the project refuses containers.
async fn system_field(visit: &Visit, images: &[Image]) -> Result<Field> {
    let systems = image::choices(images);
    let control = match systems.len() {
        1..=SYSTEM_TILES_MAX => Control::Radios,
        _ => Control::Select,
    };
    let field = Field::new(control, "image", "System")
        .choices(systems)
        .required()
        .argument();
    let project = project::get(visit, String::new()).await?;
    let minimums = [project.isolation_min(), project.isolation_min_binding()];
    Ok(match image::first_for_vms(images) {
        Some(name) if minimums.contains(&IsolationClass::Hardware) => field.initially(name),
        _ => field,
    })
}

async fn form(visit: Visit) -> Result<Form> {
    let mut form =
        Form::new("Launch a server", "Launch", command(&visit)).parent("Servers", "/instances");
    // `images` is narrowed down to the versions of the chosen image, which decide the types.
    let mut images = image::launchable(&visit).await?;
    let mut image = system_field(&visit, &images).await?;
    let chosen = image.clone().filled(&visit).value().to_owned();
    if chosen.is_empty() {
        form = form.note(image::none());
    } else if images.iter().all(|candidate| candidate.name != chosen) {
        // The choice came from a link, which names one version or the image of a snapshot.
        let named = image::get(&visit, &chosen).await.ok();
        let title = named.as_ref().map_or_else(|| chosen.clone(), image::title);
        image = image.choices([Choice::new(&chosen, title)]);
        images = named.into_iter().collect();
    } else {
        images.retain(|candidate| candidate.name == chosen);
    }
    let preview = match chosen.as_str() {
        "" => LaunchPreview::default(),
        chosen => preview(&visit, chosen).await,
    };
    let size =
        size::field_for_launch(&visit, &images, &preview.quota, count(&visit).unwrap_or(1)).await?;
    let name = Field::text("name", "Name")
        .example("web")
        .help("Also the guest's host name. Empty for a generated one.")
        .flag("--name");
    form = form.field(name).field(image).field(size);
    form = match keys_field(&visit).await? {
        Some(keys) => form.field(keys),
        None => form.note(ssh_key::offer(
            "Without one, you log in through the terminal in your browser.",
        )),
    };
    if let Some(domain) = published_name::domain(&visit).await? {
        form = publish_fields(&domain).into_iter().fold(form, Form::field);
    }
    form = main_fields(&visit)
        .await?
        .into_iter()
        .fold(form, Form::field);
    let advanced = advanced_fields(&visit)
        .await?
        .into_iter()
        .map(Field::advanced);
    let form = advanced.fold(form, Form::field);
    let mut summary = summary(&preview);
    if ["expose", "publish_port", "backups"]
        .iter()
        .any(|name| visit.is_checked(name))
    {
        summary.push(Part::text(
            "Unlike this form, the command neither opens the firewall nor schedules backups.",
        ));
    }
    Ok(summary.into_iter().fold(form, Form::preview))
}

/// Returns the choice of SSH keys, or `None` if the project has no key. All keys start checked,
/// unless there are more than an instance may have.
pub async fn keys_field(visit: &Visit) -> Result<Option<Field>> {
    let keys = ssh_key::all(visit).await?;
    let field = Field::new(Control::Checkboxes, "ssh_keys", "SSH keys")
        .choices(keys.iter().map(ssh_key::choice))
        .flag("--ssh-key");
    Ok(match keys.as_slice() {
        [] => None,
        [only] => Some(
            field
                .initially(&only.name)
                .help("A project's only key is always installed."),
        ),
        many if many.len() > SSH_KEYS_PER_INSTANCE_MAX => Some(field),
        few => Some(
            few.iter()
                .map(|key| &key.name)
                .fold(field, Field::initially),
        ),
    })
}

fn publish_fields(domain: &str) -> [Field; 2] {
    let help = format!(
        "Enter 80 for a web server. It gets a name below `{domain}`. Without a login, the firewall \
         is opened for it."
    );
    let port = Field::text(
        "publish_port",
        "Give its website on this port a web address",
    );
    [
        port.help(help).flag("--publish"),
        published_name::login_field("publish_login", "--publish-login"),
    ]
}

async fn main_fields(visit: &Visit) -> Result<[Field; 3]> {
    let request = nube_proto::v1::GetDefaultBackupScheduleRequest {};
    let has_default_schedule = match visit
        .client
        .call("show the default schedule", request)
        .await
    {
        // `cloudctl web` may talk to an earlier release.
        Err(error) if error.is_unimplemented() => false,
        default => default?.every_seconds > 0,
    };
    let backup_help = match has_default_schedule {
        true => {
            "The last 7 are kept. Without this, the server still gets the site's own schedule, which you can end on its Backups tab. Backups are billed."
        }
        false => "The last 7 backups are kept. Their storage is billed.",
    };
    Ok([
        Field::text("expose", "Reachable from the internet on these ports")
            .help("Enter 80 for a web server, and 22 for SSH. Each gets a public port, and the firewall is opened for it. Empty opens none."),
        Field::checkbox("backups", "Back it up every day")
            .help(backup_help),
        Field::new(Control::FileArea, "user_data", "Setup script (user-data)")
            .help("A script or cloud-config that runs once as root, such as `#!/bin/sh` followed by a line `apt-get update && apt-get install -y nginx`. Empty installs no web server."),
    ])
}

async fn advanced_fields(visit: &Visit) -> Result<Vec<Field>> {
    let request = ListNetworksRequest::default();
    let networks = visit.client.all("list networks", request).await?;
    let networks = networks
        .networks
        .iter()
        .filter(|network| network.name != "default");
    let request = ListSecurityGroupsRequest::default();
    let groups = visit.client.all("list security groups", request).await?;
    let policies = [
        Choice::new("", "Wait for the host, and keep the disk"),
        Choice::new("replace", "Start on another host, with a new disk"),
        Choice::new("restore", "Start on another host, from the newest backup"),
    ];
    Ok(vec![
        count_field(),
        disk_field().help("Such as `20G`. Empty for the size of the type."),
        Field::select("network", "Network", [Choice::new("", "default")])
            .choices(networks.map(|network| Choice::plain(&network.name)))
            .flag("--network"),
        security_group::field(&groups.security_groups)
            .help("Without a choice, the group `default` applies."),
        Field::checkbox("public_address", "Give it a public address of its own")
            .help("Its public ports then keep their numbers. The address is billed.")
            .flag("--public-address"),
        label::field(),
        Field::text("zone", "Zone")
            .help("Empty for any zone.")
            .flag("--zone"),
        Field::select("on_host_failure", "If its host is lost", policies).flag("--on-host-failure"),
        protection_field(),
        Field::text("new_volume", "Size of a further disk")
            .help("Such as `20G`. It is deleted with the server.")
            .flag("--new-volume"),
        expiry_field().example("never"),
        sleep_field(),
    ])
}
