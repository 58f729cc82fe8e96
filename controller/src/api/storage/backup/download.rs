//! Streams files from readers of backups to a client, as one file or in a ZIP archive.

use std::time::Duration;

use bytes::Bytes;
use nube_proto::agent::v1::reader_message::Message;
use nube_proto::v1::{BackupFile, BackupFileKind, DownloadBackupFilesResponse as Part};
use nube_types::limits::{BACKUP_DOWNLOAD_BYTES_MAX, BACKUP_PATH_BYTES_MAX, CHUNK_BYTES};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::archive::Archive;
use super::reader::Reader;
use crate::wire::status;
use crate::wire::stream::BoxStream;

const LEFT_OUT_NAMED_MAX: usize = 100;
const LEFT_OUT_CHARS_MAX: usize = 400;
/// A client that reads nothing for this long loses its reader, of which a host has only a few.
const STALL_MAX: Duration = Duration::from_secs(60);

pub struct Download {
    /// `None` for a single file.
    archive: Option<Archive>,
    parts: mpsc::Sender<Result<Part, Status>>,
    /// A place in `parts`, so that an error need not wait for a client that has stopped reading.
    place_for_error: mpsc::OwnedPermit<Result<Part, Status>>,
    has_stalled: bool,
}

/// A summary of the files that were copied from one reader.
#[derive(Default)]
pub struct Copied {
    pub files: usize,
    pub bytes: u64,
    pub left_out: Vec<String>,
}

fn archive_fault(error: std::io::Error) -> Status {
    status::fault("writing an archive", &error)
}

impl Download {
    /// Returns a download, and the stream that its client reads.
    pub fn new(is_archive: bool) -> (Self, BoxStream<Part>) {
        let (parts, queue) = mpsc::channel(2);
        let place_for_error = parts.clone().try_reserve_owned();
        let download = Self {
            archive: is_archive.then(Archive::new),
            parts,
            place_for_error: place_for_error.expect("a new channel has room"),
            has_stalled: false,
        };
        (download, Box::pin(ReceiverStream::new(queue)))
    }

    /// Returns whether the client has left, or has stopped reading.
    pub fn has_stalled(&self) -> bool {
        self.has_stalled
    }

    /// Passes an error on, without which a cut download would look complete.
    pub fn conclude(self, result: Result<(), Status>) {
        if let Err(error) = result {
            self.place_for_error.send(Err(error));
        }
    }

    async fn send(&mut self, part: Part) -> Result<(), Status> {
        self.has_stalled = self.parts.send_timeout(Ok(part), STALL_MAX).await.is_err();
        match self.has_stalled {
            true => Err(Status::aborted("the download has stalled; start it again")),
            false => Ok(()),
        }
    }

    async fn send_bytes(&mut self, mut data: Bytes) -> Result<(), Status> {
        while !data.is_empty() {
            let data = data.split_to(data.len().min(CHUNK_BYTES));
            self.send(Part {
                data,
                ..Part::default()
            })
            .await?;
        }
        Ok(())
    }

    /// Adds data to the current file.
    async fn write(&mut self, data: Bytes) -> Result<(), Status> {
        let data = match &mut self.archive {
            Some(archive) => archive.write(&data).map_err(archive_fault)?,
            None => data,
        };
        self.send_bytes(data).await
    }

    pub async fn send_name(&mut self, name: &str) -> Result<(), Status> {
        let suffix = if self.archive.is_some() { ".zip" } else { "" };
        self.send(Part {
            name: format!("{name}{suffix}"),
            ..Part::default()
        })
        .await
    }

    /// Sends all that the reader has below `top`, or `top` itself if that is a file. `folder` has
    /// the parts of their path in the archive.
    pub async fn copy(
        &mut self,
        mut reader: Reader,
        top: &BackupFile,
        folder: &[&str],
        entries_max: usize,
    ) -> Result<Copied, Status> {
        let mut copied = Copied::default();
        if let Some(archive) = self
            .archive
            .as_mut()
            .filter(|_| top.kind() == BackupFileKind::File)
        {
            archive.add(folder, top).map_err(archive_fault)?;
            copied.files += 1;
        }
        // The reader enforces these limits too, with clearer errors, but it is not trusted.
        let mut entries = 0;
        while let Some(message) = reader.next().await? {
            entries += usize::from(!matches!(message, Message::Data(_)));
            if entries > entries_max {
                return Err(reader.failed(&format!(
                    "it was cut off after {entries_max} files and folders"
                )));
            }
            match (message, &mut self.archive) {
                (Message::Data(data), _)
                    if copied.bytes + data.len() as u64 <= BACKUP_DOWNLOAD_BYTES_MAX =>
                {
                    copied.bytes += data.len() as u64;
                    self.write(data).await?;
                }
                (Message::Entry(entry), Some(archive))
                    if entry.name.len() <= BACKUP_PATH_BYTES_MAX =>
                {
                    copied.files += usize::from(entry.kind() == BackupFileKind::File);
                    let path = archive.add(folder, &entry).map_err(archive_fault)?;
                    if !path.ends_with(&entry.name) {
                        let name = entry.name.escape_debug();
                        copied.left_out.push(format!(
                            "the name {name}, whose file is {path} in the archive"
                        ));
                    }
                }
                (Message::LeftOut(text), Some(_)) => {
                    let line = text.chars().filter(|letter| !letter.is_control());
                    copied
                        .left_out
                        .push(line.take(LEFT_OUT_CHARS_MAX).collect());
                }
                _ => return Err(reader.failed("the reader's answer is malformed")),
            }
        }
        Ok(copied)
    }

    /// Adds a text file to the archive, if this is one.
    pub async fn add_text(
        &mut self,
        folder: &str,
        name: &str,
        lines: &[String],
    ) -> Result<(), Status> {
        let Some(archive) = &mut self.archive else {
            return Ok(());
        };
        let file = BackupFile {
            name: name.to_owned(),
            mode: 0o644,
            modified_at_ms: crate::time::wall().0,
            ..Default::default()
        };
        archive.add(&[folder], &file).map_err(archive_fault)?;
        self.write((lines.join("\n") + "\n").into()).await
    }

    /// Ends the archive, and tells the client what it lacks.
    pub async fn finish(&mut self, mut left_out: Vec<String>) -> Result<(), Status> {
        let Some(archive) = self.archive.take() else {
            return Ok(());
        };
        self.send_bytes(archive.finish().map_err(archive_fault)?)
            .await?;
        left_out.truncate(LEFT_OUT_NAMED_MAX);
        self.send(Part {
            left_out,
            ..Part::default()
        })
        .await
    }
}

#[cfg(test)]
mod test {
    use futures::StreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_download_ends_without_its_client_who_still_gets_the_error() {
        let (mut download, mut parts) = Download::new(false);
        download.send_name("notes").await.expect("it is queued");
        let result = download.write(Bytes::from_static(b"text")).await;
        download.conclude(result);

        let first = parts.next().await.expect("a part").expect("the name");
        assert_eq!(first.name, "notes");
        let error = parts.next().await.expect("a part").expect_err("a stall");
        assert_eq!(error.code(), tonic::Code::Aborted);
        assert!(parts.next().await.is_none());
    }
}
