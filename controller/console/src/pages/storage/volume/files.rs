//! The files of a backup: a page for each folder, and downloads.

use axum::body::Body;
use axum::response::Response;
use nube_client::backup::{self as calls, Download};
use nube_client::error::Result;
use nube_present::resource::storage::backup::partitions;
use nube_present::text::{bytes, capitalized};
use nube_proto::v1::{BackupFile, BackupFileKind, BackupFilesRequest};

use super::backup::{self, LIST};
use crate::route::{Route, saved_as};
use crate::values::{segment, with_query};
use crate::view::{Button, Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::Visit;

pub fn routes() -> [Route; 2] {
    [
        Route::page("/volumes/backups/{id}/files", show),
        Route::raw("/volumes/backups/{id}/download", |visit, _| download(visit)),
    ]
}

fn request(visit: &Visit) -> Result<BackupFilesRequest> {
    Ok(BackupFilesRequest {
        backup: visit.parameter("id"),
        // A name may begin or end with a space.
        path: visit.values.raw("path").to_owned(),
        partition: visit.number("partition")?.unwrap_or(0),
    })
}

/// Returns the address of the page or the download of a path.
fn link(verb: &str, backup: &str, partition: u32, path: &str) -> String {
    let query = [("partition", &*partition.to_string()), ("path", path)];
    with_query(&format!("{LIST}/{}/{verb}", segment(backup)), query)
}

async fn show(visit: Visit) -> Result<Page> {
    let backup = backup::get(&visit).await?;
    let request = request(&visit)?;
    let folder = request.path.trim_end_matches('/').to_owned();
    let listing = calls::files(&visit.client.without_deadline(), request).await?;
    let link_to = |verb, path: &str| link(verb, &backup.id, listing.partition, path);
    let row = |file: &BackupFile| {
        let path = match listing.is_folder {
            true => format!("{folder}/{}", file.name),
            false => folder.clone(),
        };
        let download = Value::buttons([Button::new("Download", link_to("download", &path))]);
        let (name, size, actions) = match file.kind() {
            BackupFileKind::Folder => {
                let name = Value::link(format!("{}/", file.name), link_to("files", &path));
                (name, String::new(), download)
            }
            BackupFileKind::File => (Value::from(&file.name), bytes(file.size_bytes), download),
            _ => (
                Value::from(&file.name).detail(&file.link_target),
                String::new(),
                Value::default(),
            ),
        };
        vec![name, size.into(), Value::time(file.modified_at_ms), actions]
    };
    let table = Table::new("Files", &["Name", "Size", "Changed", "Actions"])
        .rows(listing.files.iter().map(row));

    let mut card = Card::new(format!("{folder}/"));
    if let Some((parent, _)) = folder.rsplit_once('/') {
        card = card.button(Button::new("Up", link_to("files", parent)));
    }
    card = card.button(Button::new("Download as ZIP", link_to("download", &folder)));
    for warning in visit.warnings.take() {
        card = card.note(Tone::Neutral, warning);
    }
    if listing.truncated {
        let text = format!(
            "The folder has more than these {} entries.",
            listing.files.len()
        );
        card = card.note(Tone::Warning, text);
    }
    let mut page = Page::new(format!("Files of {}", backup.name)).parent("Backups", LIST);
    if let Some(line) = partitions(&listing) {
        page = page.summary(capitalized(&line) + ".");
        let others = listing
            .partitions
            .iter()
            .filter(|other| other.number != listing.partition);
        for other in others.filter(|other| other.file_system == "ext4") {
            let root = link("files", &backup.id, other.number, "");
            page = page.button(Button::new(format!("Partition {}", other.number), root));
        }
    }
    let empty = Part::text("The folder is empty.");
    let command = Command::new("backup files").argument(&backup.name);
    Ok(page
        .card(card.with(table.paged_in_order(&visit, "").or(empty)))
        .command(command.argument(format!("{folder}/")))
        .fixed())
}

async fn download(visit: Visit) -> Result<Response> {
    Ok(attachment(
        Download::start(&visit.client.without_deadline(), request(&visit)?).await?,
    ))
}

pub fn attachment(mut download: Download) -> Response {
    let name = download.name.clone();
    // An error cuts the connection, so the browser reports that the download has failed.
    let parts = async_stream::stream! {
        while let Some(part) = download.next().await.transpose() {
            let is_last = part.is_err();
            yield part.map(|part| part.data).map_err(|error| std::io::Error::other(error.render()));
            if is_last {
                break;
            }
        }
    };
    saved_as(&name, "application/octet-stream", Body::from_stream(parts))
}
