//! The first tab of an instance: what it is, how to reach it, and what can be done with it.

use nube_client::error::Result;
use nube_present::resource::compute::instance::image_title;
use nube_present::text::mib;
use nube_present::text::shell_word;
use nube_present::view::{Fields, View};
use nube_proto::v1::{
    GetInstanceRequest, GetOperationRequest, Instance, InstanceKind, InstanceState,
};

use super::{action, command, frame, is_container, screen};
use super::{activity, network, path};
use crate::pages::billing::bill::cost;
use crate::pages::cluster::operation;
use crate::pages::compute::launch;
use crate::pages::identity::project::{NO_IMAGES, allows_no_images};
use crate::pages::identity::ssh_key;
use crate::pages::label;
use crate::values::segment;
use crate::values::with_query;
use crate::view::{Button, Card, Page, Part, Table, Tone, Value};
use crate::view::{Tile, system_mark};
use crate::visit::Visit;

/// The length of an average month, as in the prices of types.
const HOURS_PER_MONTH: i64 = 730;
const SSH_PORT: u32 = 22;

pub async fn show(visit: Visit) -> Result<Page> {
    let request = GetInstanceRequest {
        instance: visit.parameter("id"),
        with_user_data_state: true,
        with_boot_state: false,
        with_sleep_state: true,
    };
    let instance = visit.client.call("show server", request).await?;
    let mut page = frame(&visit, &instance).command(command("show", &instance));
    if !instance.reason.is_empty() {
        let is_failed = instance.state() == InstanceState::Failed;
        let tone = if is_failed { Tone::Bad } else { Tone::Warning };
        page = page.card(Card::untitled().note(tone, crate::view::for_browser(&instance.reason)));
    }
    for note in nube_present::hardware::notes(&instance) {
        let note = crate::view::for_browser(&note);
        page =
            page.card(Card::untitled().note(Tone::Warning, nube_present::text::capitalized(&note)));
    }
    // The watch reports neither graphs nor the progress of a move or of user-data, so the page polls.
    if !instance.move_operation_id.is_empty() {
        page = page.card(move_card(&visit, &instance).await?).every(2);
    } else if instance.has_user_data || instance.state() == InstanceState::Running {
        page = page.every(10);
    }
    // These facts appear on other cards and tabs, so they are taken out of the Details card.
    let mut details = instance.details();
    details.take(&network::FACTS);
    details.take(&["price"]);
    let access = details.take(&["login user", "host key", "key update"]);
    page = page
        .card(summary(&instance))
        .card(network::internet(&visit, &instance).await?);
    page.cards
        .extend(activity::main_graphs(&visit, &instance).await);
    page = page.card(login(&visit, &instance, access).await?);
    if !is_container(&instance) {
        page = page.card(screen::card(&visit, &instance));
    }
    let lacks_image_quota = allows_no_images(&visit).await?;
    Ok(page
        .card(settings(&visit, &instance, lacks_image_quota).with(details))
        .watch(&[
            "ssh_key",
            "security_group",
            "exposed_port",
            "published_name",
        ]))
}

fn summary(instance: &Instance) -> Card {
    let currency = &instance.currency;
    let ports = instance
        .exposed_ports
        .iter()
        .map(|port| port.price_nanos_per_hour);
    let hour_nanos = ports.fold(instance.price_nanos_per_hour, i64::saturating_add);
    let month_nanos = hour_nanos.saturating_mul(HOURS_PER_MONTH);
    let bill = with_query("/bill", [("instance", instance.id.as_str())]);
    let hourly = launch::hourly(hour_nanos, currency);
    let size = format!(
        "{} vCPU, {} memory, {} disk",
        instance.vcpus,
        mib(instance.memory_mib),
        mib(instance.disk_mib)
    );
    let system = Value {
        mark: Some(system_mark(&instance.image_name)),
        ..image_title(instance).into()
    };
    Card::untitled().with(Part::Tiles(vec![
        Tile::new("System", system),
        Tile::new("Size", Value::from(&instance.instance_type).detail(size)),
        Tile::new(
            "Private address",
            Value::from(&instance.private_ip)
                .detail(format!("in the network {}", instance.network_name)),
        ),
        Tile::new(
            "Cost per month",
            Value::link(cost(month_nanos, currency), bill).detail(format!(
                "{hourly} while it runs, without VAT, backups and traffic"
            )),
        ),
    ]))
}

fn settings(visit: &Visit, instance: &Instance, lacks_image_quota: bool) -> Card {
    let offer = |label, rest| action(visit, instance, label, rest);
    let is_moving = !instance.move_operation_id.is_empty();
    Card::new("Details")
        .button(offer("Edit", "/edit"))
        .button(label::button(visit, "instance", &instance.id))
        .button(offer("Sleep settings", "/sleep-policy"))
        .button(offer("Timetable", "/timetable"))
        .button(offer("Resize", "/resize"))
        .button(offer("Clone", "/clone").disabled_if(lacks_image_quota, NO_IMAGES))
        .button(offer("Make a template", "/template").disabled_if(lacks_image_quota, NO_IMAGES))
        .button(offer("Move", "/move").disabled_if(is_moving, "It is being moved"))
}

async fn move_card(visit: &Visit, instance: &Instance) -> Result<Card> {
    let operation = instance.move_operation_id.clone();
    let cancel = format!("/move/{}/cancel", segment(&operation));
    let request = GetOperationRequest { operation };
    let running = visit.client.call("show move", request).await?;
    Ok(Card::new("Moving to another host")
        .button(action(visit, instance, "Cancel the move", &cancel))
        .with(operation::progress(&running)))
}

async fn login(visit: &Visit, instance: &Instance, details: Fields) -> Result<Card> {
    let terminal = Button::new("Open the terminal", path(instance, "/terminal"));
    let card = Card::new("Log in").half().button(terminal);
    if instance.kind() == InstanceKind::Application {
        let text = "An application has no login. This runs a shell, if its image has one:";
        let shell = Part::Command(command("exec", instance).argument("sh"));
        return Ok(card.with(Part::text(text)).with(shell));
    }
    let keys = ssh_key::all(visit).await?;
    let row = |id: &String| {
        let name = keys
            .iter()
            .find(|key| key.id == *id)
            .map_or(id, |key| &key.name);
        let remove = format!("/keys/{}/remove", segment(id));
        vec![
            name.into(),
            Value::buttons([action(visit, instance, "Remove", &remove)]),
        ]
    };
    let none = "It has no SSH key. Add one, or use the terminal.";
    let table = Table::new("SSH keys", &["SSH key", "Actions"])
        .rows(instance.ssh_key_ids.iter().map(row))
        .or(Part::text(none));
    Ok(card
        .button(action(visit, instance, "Add a key", "/keys"))
        .with(ssh_line(instance).unwrap_or(Part::Command(command("ssh", instance))))
        .with(details)
        .with(table))
}

/// Returns the line for a plain SSH client, if the instance has a public address or port for it.
fn ssh_line(instance: &Instance) -> Option<Part> {
    let login = |address: &str| shell_word(&format!("{}@{address}", instance.user));
    let mut exposed = instance.exposed_ports.iter();
    let line = match exposed.find(|port| port.port == SSH_PORT && port.protocol == "tcp") {
        Some(port) => format!(
            "ssh -p {} {}",
            port.public_port,
            login(&port.public_address)
        ),
        None if instance.elastic_address.is_empty() => return None,
        None => format!("ssh {}", login(&instance.elastic_address)),
    };
    Some(Part::code("SSH command", line))
}
