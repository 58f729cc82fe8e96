//! The work that a class collects.

use axum::response::Response;
use nube_client::backup::Download;
use nube_client::error::Result;
use nube_present::resource::identity::class::collection_name;
use nube_present::text::minute;
use nube_proto::v1::{
    CollectRequest, Collection, DeleteCollectionRequest, DownloadCollectionRequest,
};

use super::{path, tab, with_problems};
use crate::action::Done;
use crate::pages::storage::volume::files;
use crate::route::Route;
use crate::values::segment;
use crate::view::{Button, Card, Command, Field, Form, Page, Part, Table};
use crate::visit::{Role, Visit, now_ms};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/classes/{class}/collections", list),
        Route::action("/classes/{class}/collect", collect_form, collect),
        Route::raw(
            "/classes/{class}/collections/{name}/download",
            |visit, _| download(visit),
        ),
        Route::action(
            "/classes/{class}/collections/{name}/delete",
            delete_form,
            delete,
        ),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let (class, page) = tab(&visit).await?;
    let buttons = |collection: &Collection| {
        let link = |verb| {
            path(
                &class.name,
                &format!("/collections/{}/{verb}", segment(&collection.name)),
            )
        };
        let download = collection
            .begun
            .then(|| Button::new("Download", link("download")));
        let label = if collection.begun { "Delete" } else { "Cancel" };
        let delete = visit
            .has(Role::Admin)
            .then(|| Button::new(label, link("delete")));
        Vec::from_iter(download.into_iter().chain(delete))
    };
    let table = Table::with_actions("Collections", &class.collections, buttons);
    let mut card = Card::new("Collected work")
        .button(Button::new("Collect", path(&class.name, "/collect")).primary())
        .with(table.or(Part::text("Nothing has been collected.")));
    for collection in &class.collections {
        card = with_problems(card, &collection.name, &collection.problems);
    }
    let text = "A download has a folder for each student, and `RESULTS.txt` lists what is missing. A \
                student's work is deleted with their project, so download it before that.";
    Ok(page.card(card.with(Part::text(text))))
}

async fn collect_form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let folder = Field::text("folder", "Folder in the servers")
        .required()
        .example("exercise-1")
        .help("A relative path begins in `/root`.");
    let deadline = Field::text("deadline_ms", "Deadline")
        .help("A time such as `14:30` or `2030-02-01 12:00`, in your time zone. A date means the end of that day. Empty means now.");
    let name = Field::text("name", "Name").help("Empty takes the folder's name and the time. A planned collection with this name is replaced.");
    let form = Form::new("Collect work", "Collect", Command::new("class collect").argument(&class))
        .summary("At the deadline each server pauses until it is backed up. The backups are billed until you delete the collection.")
        .parent(&class, path(&class, "/collections"))
        .field(folder.argument())
        .field(deadline.flag("--at"))
        .field(name.flag("--name"));
    Ok(match visit.future_time("deadline_ms", now_ms()) {
        Ok(Some(deadline_ms)) => form.preview(Part::text(format!(
            "The deadline is {}.",
            minute(deadline_ms)
        ))),
        Ok(None) | Err(_) => form,
    })
}

async fn collect(visit: Visit) -> Result<Done> {
    let deadline_ms = visit.future_time("deadline_ms", now_ms())?;
    let time = jiff::Timestamp::from_millisecond(deadline_ms.unwrap_or_else(now_ms).cast_signed());
    let time = time
        .unwrap_or(jiff::Timestamp::MAX)
        .to_zoned(visit.zone.clone());
    let request = CollectRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        name: match visit.get("name") {
            name if name.is_empty() => collection_name(&visit.get("folder"), &time),
            name => name,
        },
        folder: visit.get("folder"),
        deadline_ms: deadline_ms.unwrap_or(0),
    };
    let class = visit.client.call("collect", request).await?;
    let notice = if deadline_ms.is_some() {
        "Planned the collection."
    } else {
        "Collecting."
    };
    Ok(Done::go(path(&class.name, "/collections"), notice))
}

async fn download(visit: Visit) -> Result<Response> {
    let request = DownloadCollectionRequest {
        class_name: visit.parameter("class"),
        name: visit.parameter("name"),
    };
    Ok(files::attachment(
        Download::of_collection(&visit.client.without_deadline(), request).await?,
    ))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let name = visit.parameter("name");
    let command = Command::new("class delete-collection")
        .argument(&class)
        .argument(&name);
    Ok(Form::new(format!("Delete {name}"), "Delete", command)
        .summary("What was collected is deleted, and cannot be downloaded again. The students' servers keep their files.")
        .parent(&class, path(&class, "/collections"))
        .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteCollectionRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        name: visit.parameter("name"),
    };
    let class = visit.client.call("delete collection", request).await?;
    Ok(Done::go(
        path(&class.name, "/collections"),
        "Deleted the collection.",
    ))
}
