//! Labs: their list, the drawing of each, and what acts on a whole lab.

mod settings;
mod up;

use nube_client::error::Result;
use nube_present::lab::picture::{self, Links};
use nube_present::text::capitalized;
use nube_present::view::View;
use nube_proto::v1::start_copy_request::Work;
use nube_proto::v1::{
    ControlLabRequest, CreateSnapshotRequest, DeleteLabRequest, GetLabRequest, Instance,
    InstanceKind, Interface, Lab, LabAction, LabServer, ListLabsRequest,
};

use crate::action::Done;
use crate::pages::cluster::operation;
use crate::pages::identity::project::{NO_IMAGES, allows_no_images};
use crate::pages::network::segment as cable;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::{
    Button, Card, Choice, Command, Field, Form, Page, Part, Table, Tone, Value, for_browser,
};
use crate::visit::{Role, Visit};

const TITLE: &str = "Labs";
const LIST: &str = "/labs";
/// A lab's page also refreshes by time, because the end of a start script changes no record.
const REFRESH_SECONDS: u32 = 10;

pub fn routes() -> Vec<Route> {
    let control = |path, action| Route::variant(path, action, (control_form, control));
    let mut routes = vec![
        Route::page(LIST, list).menu(Menu::Servers, 15, TITLE),
        Route::page("/labs/{id}", show).shows("lab"),
        control("/labs/{id}/wake", LabAction::Wake),
        control("/labs/{id}/sleep", LabAction::Sleep),
        control("/labs/{id}/stop", LabAction::Stop),
        control("/labs/{id}/reset", LabAction::Reset),
        Route::action("/labs/{id}/delete", delete_form, delete),
        Route::action("/labs/{id}/snapshot", snapshot_form, snapshot),
    ];
    routes.extend(up::routes());
    routes.extend(settings::routes());
    routes
}

fn path(lab: &Lab) -> String {
    format!("{LIST}/{}", segment(&lab.id))
}

async fn get(visit: &Visit) -> Result<Lab> {
    visit
        .client
        .call(
            "show lab",
            GetLabRequest {
                lab: visit.parameter("id"),
            },
        )
        .await
}

/// Returns the field with which a class gets one of the project's labs, if it has any.
pub async fn choice(visit: &Visit) -> Result<Option<Field>> {
    let labs = match visit
        .client
        .all("list labs", ListLabsRequest::default())
        .await
    {
        Err(error) if error.is_unimplemented() => Vec::new(),
        list => list?.labs,
    };
    let field = Field::select("lab", "Or a lab", [Choice::new("", "None")])
        .choices(labs.iter().map(|lab| Choice::plain(&lab.name)))
        .help("Each student gets all of its servers in place of one, and can read their files.")
        .flag("--lab");
    Ok((!labs.is_empty()).then_some(field))
}

async fn list(visit: Visit) -> Result<Page> {
    let list = visit.list("list labs", ListLabsRequest::default()).await?;
    let table = Table::from_views(TITLE, &list.labs).paged(&visit, &list.next_page_token);
    let add = visit.button(Role::Member, "Create a lab", up::CREATE);
    let page = Page::new(TITLE)
        .summary("Several servers with Ethernet cables between them, from one file.")
        .list(
            table,
            add,
            "No labs yet",
            "Paste a lab file, or upload a Kathará folder as a ZIP archive.",
        )
        .command(Command::new("lab list"))
        .watch(&["lab", "instance"]);
    Ok(match visit.has(Role::ClusterAdmin) {
        true => page.card(settings::card(&visit).await?),
        false => page,
    })
}

async fn show(visit: Visit) -> Result<Page> {
    let lab = get(&visit).await?;
    let lacks_quota = allows_no_images(&visit).await?;
    let button = |label: &str, verb: &str| {
        visit.button(Role::Member, label, format!("{}/{verb}", path(&lab)))
    };
    let mut page = Page::new(&lab.name)
        .parent(TITLE, LIST)
        .status(Value::from_view(lab.summary()));
    page.buttons = vec![
        button("Start", "wake"),
        button("Sleep", "sleep"),
        button("Stop", "stop"),
        button("Reset", "reset"),
        button("Take a snapshot", "snapshot").disabled_if(lacks_quota, NO_IMAGES),
    ];
    if !lab.of_class {
        page.buttons.extend([
            button("Upload a new version", "update"),
            button("Delete", "delete").danger(),
        ]);
    }

    let actions = |server: &LabServer| {
        let open = |instance: &Instance| {
            let button =
                |label, tab| Button::new(label, format!("/instances/{}/{tab}", instance.id));
            let screen =
                (instance.kind() == InstanceKind::Machine).then(|| button("Screen", "screen"));
            [button("Terminal", "terminal")].into_iter().chain(screen)
        };
        Vec::from_iter(server.instance.iter().flat_map(open))
    };
    let differences = lab.servers.iter().filter_map(View::footnote);
    let servers = differences.fold(Card::new("Servers"), |card, text| {
        card.note(Tone::Warning, for_browser(&text))
    });
    page.cards.extend(drawing(&visit, &lab));
    page.cards
        .push(servers.with(Table::with_actions("Servers", &lab.servers, actions)));
    let instances = lab
        .servers
        .iter()
        .filter_map(|server| server.instance.as_ref());
    page.cards.extend(cable::card(&visit, instances));
    Ok(page
        .command(Command::new("lab show").argument(&lab.name))
        .watch(&["lab", "instance"])
        .every(REFRESH_SECONDS))
}

/// Returns the card with the lab's drawing, unless it has no instance.
pub fn drawing(visit: &Visit, lab: &Lab) -> Option<Card> {
    lab.servers
        .iter()
        .find(|server| server.instance.is_some())?;
    let links = Links {
        server: &|instance: &Instance| visit.link(&format!("/instances/{}/terminal", instance.id)),
        cable: &|instance: &Instance, interface: &Interface| {
            visit.link(&cable::toggle_path(instance, interface))
        },
    };
    let drawing = Part::Drawing {
        label: format!("Drawing of {}", lab.name),
        svg: picture::svg(lab, &links),
    };
    let help =
        Part::text("Click a server for its terminal, or a cable to unplug it or to plug it in.");
    Some(Card::untitled().with(drawing).with(help))
}

async fn control_form(visit: Visit, action: LabAction) -> Result<Form> {
    let lab = get(&visit).await?;
    let (verb, command, summary) = match action {
        LabAction::Sleep => (
            "put to sleep",
            "lab sleep",
            "Its programs continue when any of its servers is used again.",
        ),
        LabAction::Stop => (
            "stop",
            "lab stop",
            "Its files stay. Its programs end, and what was not saved in a file is lost.",
        ),
        LabAction::Reset => (
            "reset",
            "lab reset",
            "Each server gets the disk and the cables of the lab's file or snapshot, and missing servers are launched.",
        ),
        LabAction::Wake | LabAction::Unspecified => {
            ("start", "lab wake", "Its servers are woken or started.")
        }
    };
    let form = Form::new(
        format!("{}: {}", capitalized(verb), lab.name),
        capitalized(verb),
        Command::new(command).argument(&lab.name),
    )
    .summary(summary)
    .parent(&lab.name, path(&lab));
    Ok(match action {
        LabAction::Reset => form
            .warning("All files on its servers are lost for good.")
            .danger(),
        _ => form,
    })
}

async fn control(visit: Visit, action: LabAction) -> Result<Done> {
    let request = ControlLabRequest {
        request_id: visit.request_id(),
        lab: visit.parameter("id"),
        action: action.into(),
    };
    let lab = visit.client.call("change lab", request).await?;
    Ok(Done::go(path(&lab), "The servers follow shortly."))
}

async fn snapshot_form(visit: Visit) -> Result<Form> {
    let lab = get(&visit).await?;
    let command = Command::new("snapshot create").option("--lab", &lab.name);
    let memory = Field::checkbox("memory", "With the memory of its VMs")
        .help("Their programs and connections then continue in each copy, with the secrets that they hold.")
        .flag("--memory");
    Ok(Form::new(format!("Take a snapshot of {}", lab.name), "Take snapshot", command)
        .summary("Saves all servers. The snapshot appears as a lab that a class can start from. Its storage is billed.")
        .parent(&lab.name, path(&lab))
        .field(Field::new_name("exercise-2"))
        .field(memory))
}

async fn snapshot(visit: Visit) -> Result<Done> {
    let request = CreateSnapshotRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        lab: visit.parameter("id"),
        memory: visit.is_checked("memory"),
        incremental: true,
        ..Default::default()
    };
    operation::copy(&visit, Work::Snapshot(request)).await
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let lab = get(&visit).await?;
    Ok(Form::new(
        format!("Delete {}", lab.name),
        "Delete the lab",
        Command::new("lab delete").argument(&lab.name),
    )
    .warning("Its servers and all their files are deleted for good.")
    .parent(&lab.name, path(&lab))
    .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteLabRequest {
        request_id: visit.request_id(),
        lab: visit.parameter("id"),
    };
    visit.client.call("delete lab", request).await?;
    Ok(Done::go(LIST, "Deleted the lab."))
}
