//! The first tab of an instance: what it is, how to reach it, and what can be done with it.

use nube_client::error::Result;
use nube_present::view::{Fields, View};
use nube_proto::v1::{
    GetInstanceRequest, GetOperationRequest, Instance, InstanceKind, InstanceState,
    ListVolumesRequest,
};

use super::{PROTECTED, action, command, frame, is_container, media, screen};
use crate::pages::cluster::operation;
use crate::pages::identity::ssh_key;
use crate::pages::label;
use crate::values::segment;
use crate::view::{Button, Card, Page, Part, Table, Tone, Value};
use crate::visit::Visit;

pub async fn show(visit: Visit) -> Result<Page> {
    let request = GetInstanceRequest {
        instance: visit.parameter("id"),
        with_user_data_state: true,
        with_boot_state: false,
        with_sleep_state: true,
    };
    let instance = visit.client.call("show instance", request).await?;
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
    // The watch reports the progress of neither a move nor user-data, so the page polls for them.
    if !instance.move_operation_id.is_empty() {
        page = page.card(move_card(&visit, &instance).await?).every(2);
    } else if instance.has_user_data {
        page = page.every(10);
    }
    // The network and login cards take their facts out of the details, and the rest remains.
    let mut details = instance.details();
    let network_facts = [
        "address",
        "network",
        "ipv6",
        "elastic",
        "exposed",
        "depends on",
        "groups",
        "internet",
        "mac",
    ];
    let mut network = Card::new("Network")
        .half()
        .with(details.take(&network_facts));
    if instance.elastic_address.is_empty() {
        network = network.button(crate::pages::network::exposed_port::button(
            &visit,
            &instance.name,
        ));
        network = network.button(Button::new("Associate an address", "/addresses"));
    }
    let access = details.take(&["login user", "host key", "key update"]);
    let overview = Card::new("Instance")
        .half()
        .button(action(&visit, &instance, "Edit", "/edit"))
        .button(action(&visit, &instance, "Sleep settings", "/sleep-policy"))
        .button(label::button(&visit, "instance", &instance.id));
    page = page
        .card(overview.with(details))
        .card(network)
        .card(login(&visit, &instance, access).await?);
    if !is_container(&instance) {
        page = page
            .card(screen::card(&visit, &instance))
            .card(media::card(&visit, &instance));
    }
    Ok(page
        .card(volumes(&visit, &instance).await?)
        .card(manage(&visit, &instance))
        .watch(&["volume", "ssh_key"]))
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
    let card = Card::new("Log in").half();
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
        .or(Part::note(Tone::Warning, none));
    Ok(card
        .button(action(visit, instance, "Add a key", "/keys"))
        .with(Part::Command(command("ssh", instance)))
        .with(details)
        .with(table))
}

async fn volumes(visit: &Visit, instance: &Instance) -> Result<Card> {
    let mut volumes = Vec::new();
    if !instance.volume_ids.is_empty() {
        let request = ListVolumesRequest {
            instance: instance.id.clone(),
            ..Default::default()
        };
        volumes = visit.client.all("list volumes", request).await?.volumes;
    }
    let next = "Attach one for data that must outlive the instance.";
    let show_all = Button::new("Show volumes", "/volumes");
    let table = Table::from_views("Volumes", &volumes).or_empty("No volumes", next, Some(show_all));
    Ok(Card::new("Volumes").with(table))
}

fn manage(visit: &Visit, instance: &Instance) -> Card {
    let offer = |label, rest| action(visit, instance, label, rest);
    let is_moving = !instance.move_operation_id.is_empty();
    let rebuild = offer("Rebuild", "/rebuild").disabled_if(instance.delete_protection, PROTECTED);
    let disk = [
        offer("Take a snapshot", "/snapshot"),
        offer("Clone", "/clone"),
        rebuild.danger(),
    ];
    let size_and_host = [
        offer("Resize", "/resize"),
        offer("Move", "/move").disabled_if(is_moving, "It is being moved"),
    ];
    let rescue = match instance.rescue_image_id.as_str() {
        "" => offer("Rescue", "/rescue"),
        _ => offer("End the rescue", "/unrescue"),
    };
    let disk = (!is_container(instance))
        .then_some(rescue)
        .into_iter()
        .chain(disk);
    Card::new("Manage").with(Part::facts([
        ("Size and host", Value::buttons(size_and_host)),
        ("Disk", Value::buttons(disk)),
    ]))
}
