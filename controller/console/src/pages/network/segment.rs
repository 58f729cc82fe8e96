//! Segments, and the cables of instances: plugging, unplugging and capturing.

use axum::body::Body;
use axum::response::Response;
use nube_client::error::Result;
use nube_client::lab::Capture;
use nube_proto::v1::{
    CapturePacketsRequest, CreateSegmentRequest, DeleteSegmentRequest, GetInstanceRequest,
    Instance, Interface, ListSegmentsRequest, Segment, SetCableRequest,
};

use crate::action::Done;
use crate::route::{Route, saved_as};
use crate::sitemap::{Menu, place_of};
use crate::view::{Card, Choice, Command, Field, Form, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

const TITLE: &str = "Segments";
const LIST: &str = "/segments";
const CAPTURE_SECONDS: u32 = 30;

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 95, TITLE)
            .shows("segment"),
        Route::action("/segments/create", create_form, create),
        Route::action("/segments/{id}/delete", delete_form, delete),
        Route::variant(
            "/instances/{id}/cables/{interface}/plug",
            false,
            (cable_form, set_cable),
        ),
        Route::variant(
            "/instances/{id}/cables/{interface}/unplug",
            true,
            (cable_form, set_cable),
        ),
        Route::raw("/instances/{id}/cables/{interface}/capture", |visit, _| {
            capture(visit)
        }),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let list = visit
        .list("list segments", ListSegmentsRequest::default())
        .await?;
    let actions = |segment: &Segment| {
        let delete = visit.button(
            Role::Member,
            "Delete",
            format!("{LIST}/{}/delete", segment.id),
        );
        [delete.disabled_if(!segment.lab_id.is_empty(), "It belongs to a lab")]
    };
    let table =
        Table::with_actions(TITLE, &list.segments, actions).paged(&visit, &list.next_page_token);
    let add = visit.button(Role::Member, "Create a segment", "/segments/create");
    Ok(Page::new(TITLE)
        .summary("Plain Ethernet between further interfaces of servers, without addresses or a firewall.")
        .list(table, add, "No segments yet", "A lab makes its own. Create one to connect single servers.")
        .command(Command::new("segment list"))
        .watch(&["segment", "instance"]))
}

async fn create_form(_: Visit) -> Result<Form> {
    let network =
        Field::text("network", "Network of its servers").help("Empty for the default network.");
    Ok(
        Form::new("Create a segment", "Create segment", "segment create")
            .summary("A stopped server gets an interface on it from its Network tab.")
            .parent(TITLE, LIST)
            .field(Field::new_name("lan"))
            .field(network.flag("--network").advanced()),
    )
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateSegmentRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        network: visit.get("network"),
    };
    let segment = visit.client.call("create segment", request).await?;
    Ok(Done::created(LIST, &segment.name))
}

async fn segments(visit: &Visit) -> Result<Vec<Segment>> {
    Ok(visit
        .client
        .all("list segments", ListSegmentsRequest::default())
        .await?
        .segments)
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let id = visit.parameter("id");
    let segment = segments(&visit)
        .await?
        .into_iter()
        .find(|segment| segment.id == id);
    let name = segment.map_or(id, |segment| segment.name);
    Ok(Form::new(
        format!("Delete {name}"),
        "Delete the segment",
        Command::new("segment delete").argument(&name),
    )
    .parent(TITLE, LIST)
    .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteSegmentRequest {
        request_id: visit.request_id(),
        segment: visit.parameter("id"),
    };
    visit.client.call("delete segment", request).await?;
    Ok(Done::go(LIST, "Deleted the segment."))
}

/// Returns the path of the form that unplugs a plugged cable, or plugs in an unplugged one.
pub fn toggle_path(instance: &Instance, interface: &Interface) -> String {
    cable_path(
        instance,
        &interface.name,
        if interface.unplugged {
            "plug"
        } else {
            "unplug"
        },
    )
}

fn cable_path(instance: &Instance, interface: &str, verb: &str) -> String {
    format!("/instances/{}/cables/{interface}/{verb}", instance.id)
}

/// Returns the card with the cables of these instances, if they have any.
pub fn card<'a>(visit: &Visit, instances: impl Iterator<Item = &'a Instance>) -> Option<Card> {
    let row = |instance: &Instance, interface: &Interface| {
        let (state, verb) = match interface.unplugged {
            true => (Value::badge("unplugged", Tone::Warning), "Plug in"),
            false => (Value::badge("plugged in", Tone::Good), "Unplug"),
        };
        let buttons = [
            visit.button(Role::Member, verb, toggle_path(instance, interface)),
            visit.button(
                Role::Member,
                "Capture",
                cable_path(instance, &interface.name, "capture"),
            ),
        ];
        vec![
            Value::from(&instance.name),
            Value::code(&interface.name),
            Value::from(&interface.segment_name),
            Value::code(&interface.mac_address),
            state,
            Value::buttons(buttons),
        ]
    };
    let rows = Vec::from_iter(instances.flat_map(|instance| {
        instance
            .interfaces
            .iter()
            .map(move |interface| row(instance, interface))
    }));
    rows.first()?;
    let table = Table::new(
        "Cables",
        &[
            "Server",
            "Interface",
            "Segment",
            "MAC address",
            "State",
            "Actions",
        ],
    );
    let help = format!(
        "Capture downloads the packets of the next {CAPTURE_SECONDS} seconds, as a file for Wireshark."
    );
    Some(
        Card::new("Cables")
            .with(table.rows(rows))
            .with(Part::text(help)),
    )
}

/// Returns the card of cables for an instance's own page. For an instance outside a lab, it also
/// offers to add an interface.
pub async fn card_of(visit: &Visit, instance: &Instance) -> Result<Option<Card>> {
    let card = card(visit, [instance].into_iter());
    if !instance.lab_id.is_empty() || !visit.has(Role::Member) {
        return Ok(card);
    }
    let segments = match segments(visit).await {
        Err(error) if error.is_unimplemented() => Vec::new(),
        segments => segments?,
    };
    if segments
        .iter()
        .all(|segment| segment.network_id != instance.network_id)
    {
        return Ok(card);
    }
    let next = format!("eth{}", instance.interfaces.len() + 1);
    let add = visit.button(
        Role::Member,
        "Add an interface",
        cable_path(instance, &next, "plug"),
    );
    let card = card.unwrap_or_else(|| {
        Card::new("Cables").with(Part::text("It has no interface on a segment."))
    });
    Ok(Some(card.button(add)))
}

fn way_back(instance: &Instance) -> String {
    match instance.lab_id.as_str() {
        "" => format!("/instances/{}/network", instance.id),
        lab => place_of("lab", lab),
    }
}

async fn get(visit: &Visit) -> Result<Instance> {
    visit
        .client
        .call(
            "show",
            GetInstanceRequest {
                instance: visit.parameter("id"),
                ..Default::default()
            },
        )
        .await
}

async fn cable_form(visit: Visit, unplugged: bool) -> Result<Form> {
    let instance = get(&visit).await?;
    let name = visit.parameter("interface");
    let form = |verb: &str, words| {
        let command = Command::new(words).argument(&instance.name).argument(&name);
        Form::new(format!("{verb} {name} of {}", instance.name), verb, command)
            .parent(&instance.name, way_back(&instance))
    };
    if unplugged {
        return Ok(form("Unplug", "segment unplug")
            .summary("No frame passes until it is plugged in again."));
    }
    let segments = segments(&visit)
        .await?
        .into_iter()
        .filter(|segment| segment.network_id == instance.network_id);
    let present = instance
        .interfaces
        .iter()
        .find(|interface| interface.name == name);
    let field = Field::select(
        "segment",
        "Segment",
        segments.map(|segment| Choice::plain(segment.name)),
    )
    .argument();
    let field = match present {
        Some(interface) => field.initially(&interface.segment_name),
        None => field,
    };
    Ok(form("Plug in", "segment plug").field(field))
}

async fn set_cable(visit: Visit, unplugged: bool) -> Result<Done> {
    let request = SetCableRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        interface: visit.parameter("interface"),
        segment: visit.get("segment"),
        unplugged,
    };
    let instance = visit.client.call("change cable", request).await?;
    Ok(Done::go(
        way_back(&instance),
        if unplugged {
            "Unplugged the cable."
        } else {
            "Plugged the cable in."
        },
    ))
}

async fn capture(visit: Visit) -> Result<Response> {
    let instance = get(&visit).await?;
    let interface = visit.parameter("interface");
    let name = format!("{}-{interface}.pcap", instance.name);
    let request = CapturePacketsRequest {
        instance: instance.id,
        interface,
        seconds: visit.number("seconds")?.unwrap_or(CAPTURE_SECONDS),
    };
    let capture = Capture::open(&visit.client.without_deadline(), request).await?;
    let parts = futures::stream::try_unfold(capture, async |mut capture| {
        let part = capture
            .next()
            .await
            .map_err(|error| std::io::Error::other(error.render()))?;
        Ok::<_, std::io::Error>(part.map(|part| (part, capture)))
    });
    Ok(saved_as(
        &name,
        "application/vnd.tcpdump.pcap",
        Body::from_stream(parts),
    ))
}
