//! The first tab of an instance: what it is, how to reach it, and what can be done with it.

use nube_client::error::Result;
use nube_present::instance::{key_state, state_line, user_data_line};
use nube_present::operation::summary;
use nube_present::text::{bytes, mib};
use nube_proto::v1::{
    GetInstanceRequest, GetOperationRequest, HostFailurePolicy, Instance, InstanceKind,
    InstanceState, ListVolumesRequest, SshKeyState, Volume,
};

use super::{PROTECTED, action, command, frame, kind, state};
use crate::pages::{label, launch, ssh_key, volume};
use crate::values::segment;
use crate::view::{Button, Card, Meter, Page, Part, Table, Tone, Value};
use crate::visit::Visit;

pub async fn show(visit: Visit) -> Result<Page> {
    let request = GetInstanceRequest {
        instance: visit.parameter("id"),
        with_user_data_state: true,
        with_boot_state: false,
    };
    let instance = visit.client.call("show instance", request).await?;
    let mut page = frame(&visit, &instance).command(command("show", &instance));
    if !instance.reason.is_empty() {
        let is_failed = instance.state() == InstanceState::Failed;
        let tone = if is_failed { Tone::Bad } else { Tone::Warning };
        page = page.card(Card::untitled().with(Part::note(tone, &instance.reason)));
    }
    // Neither the progress of a move nor that of user-data has a revision.
    if !instance.move_operation_id.is_empty() {
        page = page.card(moving(&visit, &instance).await?).every(2);
    } else if instance.has_user_data {
        page = page.every(10);
    }
    Ok(page
        .card(facts(&visit, &instance))
        .card(network(&instance))
        .card(login(&visit, &instance).await?)
        .card(volumes(&visit, &instance).await?)
        .card(manage(&visit, &instance))
        .watch(&["volume", "ssh_key"]))
}

async fn moving(visit: &Visit, instance: &Instance) -> Result<Card> {
    let operation = instance.move_operation_id.clone();
    let cancel = format!("/move/{}/cancel", segment(&operation));
    let request = GetOperationRequest { operation };
    let now = visit.client.call("show move", request).await?;
    let total = Some(now.total_bytes).filter(|it| *it > 0);
    let meter = Meter::new("Progress", now.done_bytes, total, summary(&now));
    Ok(Card::new("Moving to another host")
        .button(action(visit, instance, "Cancel the move", &cancel))
        .with(Part::Meters(vec![meter])))
}

fn facts(visit: &Visit, it: &Instance) -> Card {
    let price = Value::from(launch::hourly(it.price_nanos_per_hour, &it.currency));
    let image = format!("/images/{}", segment(&it.image_id));
    let group = format!("/groups/{}", segment(&it.scaling_group_id));
    let on_failure = match it.on_host_failure() {
        HostFailurePolicy::Replace => "If it is lost, the instance gets another, with a new disk",
        _ => "",
    };
    let protection = if it.delete_protection {
        "Cannot be deleted or rebuilt"
    } else {
        ""
    };
    // The heading already shows the plain state.
    let progress = Some(state_line(it)).filter(|line| *line != state(it).text);
    let (memory, disk) = (mib(it.memory_mib), mib(it.disk_mib));
    let size = format!("{} vCPU, {memory} memory, {disk} disk", it.vcpus);
    let facts = [
        ("State", Value::from(progress.unwrap_or_default())),
        ("Type", Value::from(&it.instance_type).detail(size)),
        ("Type at next start", Value::from(&it.next_instance_type)),
        ("Price", price.detail("while it runs")),
        ("Image", Value::link(&it.image_name, image).detail(kind(it))),
        ("Hardware", nube_present::hardware::line(it.hardware).into()),
        ("Host", Value::from(&it.node_name).detail(on_failure)),
        ("Zone", Value::from(&it.zone)),
        ("Scaling group", Value::link(&it.scaling_group_id, group)),
        ("User-data", user_data_line(it).into()),
        ("Protection", protection.into()),
        ("Is deleted at", Value::time(it.expires_at_ms)),
        ("Labels", Value::labels(&it.labels)),
        ("Created", Value::time(it.created_at_ms)),
        ("Id", Value::code(&it.id)),
    ];
    Card::new("Instance")
        .half()
        .button(action(visit, it, "Edit", "/edit"))
        .button(label::button(visit, "instance", &it.id))
        .with(Part::facts(facts))
}

fn network(it: &Instance) -> Card {
    let network = format!("/networks/{}", segment(&it.network_id));
    let public = match it.elastic_address.as_str() {
        "" => Value::link("Associate an address", "/addresses"),
        address => Value::code(address),
    };
    let (out, into) = (it.internet_bytes_out, it.internet_bytes_in);
    Card::new("Network").half().with(Part::facts([
        ("Private address", Value::code(&it.private_ip)),
        ("Elastic address", public),
        ("IPv6 address", Value::code(&it.ipv6)),
        ("MAC address", Value::code(&it.mac_address)),
        ("Network", Value::link(&it.network_name, network)),
        (
            "Security groups",
            Value::link(it.security_groups.join(", "), "/firewall"),
        ),
        (
            "Internet traffic",
            format!("{} out, {} in", bytes(out), bytes(into)).into(),
        ),
    ]))
}

async fn login(visit: &Visit, instance: &Instance) -> Result<Card> {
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
            .find(|it| it.id == *id)
            .map_or(id, |it| &it.name);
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
    let update = match instance.ssh_key_state() {
        SshKeyState::Unspecified | SshKeyState::Current => String::new(),
        _ => key_state(instance),
    };
    Ok(card
        .button(action(visit, instance, "Add a key", "/keys"))
        .with(Part::Command(command("ssh", instance)))
        .with(Part::facts([
            ("User", Value::code(&instance.user)),
            ("Host key", Value::code(&instance.ssh_host_key_fingerprint)),
            ("Key update", update.into()),
        ]))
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
    let row = |it: &Volume| {
        let place = if it.is_root { "boot volume" } else { &it.path };
        vec![
            Value::link(&it.name, format!("/volumes/{}", segment(&it.id))).detail(place),
            volume::state(it),
            mib(it.size_mib).into(),
        ]
    };
    let next = "Attach one for data that must outlive the instance.";
    let all = Button::new("Show volumes", "/volumes");
    let table = Table::new("Volumes", &["Name", "State", ">Size"])
        .rows(volumes.iter().map(row))
        .or(Part::empty("No volumes", next, Some(all)));
    Ok(Card::new("Volumes").half().with(table))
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
    let place = [
        offer("Resize", "/resize"),
        offer("Move", "/move").disabled_if(is_moving, "It is being moved"),
    ];
    Card::new("Manage").with(Part::facts([
        ("Size and host", Value::buttons(place)),
        ("Disk", Value::buttons(disk)),
    ]))
}
