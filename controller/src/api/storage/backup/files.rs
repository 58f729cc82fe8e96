//! Lists and downloads the files of a backup.

use nube_proto::agent::v1::reader_message::Message;
use nube_proto::v1::{self, BackupFileKind, DownloadBackupFilesResponse as Part};
use nube_state::Backup;
use nube_state::storage::volume::Content;
use nube_types::limits::BACKUP_DOWNLOAD_ENTRIES_MAX;
use tonic::Status;

use super::archive::safe_name;
use super::download::Download;
use super::reader::{ONLY_CHANGES, Reader, Wanted};
use crate::api::warning;
use crate::context::SharedContext;
use crate::wire::stream::BoxStream;

/// The archive has this file if it lacks something, because a browser shows no warnings.
const LEFT_OUT_FILE: &str = "LEFT-OUT.txt";

fn warn_of_gaps(backup: &Backup) {
    if backup.content == Content::ContainerRoot {
        warning::add(ONLY_CHANGES);
    }
    if backup
        .setup
        .as_ref()
        .is_some_and(|setup| setup.parts().next().is_some())
    {
        warning::add(
            "the files of its volumes are in backups of their own, which `cloudctl backup show` names",
        );
    }
}

pub async fn list(
    context: &SharedContext,
    backup: &Backup,
    request: &v1::BackupFilesRequest,
) -> Result<v1::BackupFiles, Status> {
    warn_of_gaps(backup);
    let mut reader = Reader::start(context, backup, request, Wanted::Listing).await?;
    match reader.next().await? {
        Some(Message::Listing(listing)) => Ok(listing),
        _ => Err(reader.failed("the reader has sent no listing")),
    }
}

/// Fails before the first part if the path is missing or too large.
pub async fn download(
    context: &SharedContext,
    backup: &Backup,
    request: &v1::BackupFilesRequest,
) -> Result<BoxStream<Part>, Status> {
    warn_of_gaps(backup);
    let (reader, top) = Reader::open(context, backup, request, Wanted::Everything).await?;
    let name = match top.name.as_str() {
        "" => backup.name.to_string(),
        name => safe_name(name),
    };
    let (mut download, parts) = Download::new(top.kind() == BackupFileKind::Folder);
    tokio::spawn(async move {
        let sending = async {
            download.send_name(&name).await?;
            // An entry may come with a note on what it lacks.
            let entries_max = 2 * BACKUP_DOWNLOAD_ENTRIES_MAX;
            let left_out = download
                .copy(reader, &top, &[&name], entries_max)
                .await?
                .left_out;
            if !left_out.is_empty() {
                download.add_text(&name, LEFT_OUT_FILE, &left_out).await?;
            }
            download.finish(left_out).await
        };
        let result = sending.await;
        download.conclude(result);
    });
    Ok(parts)
}
