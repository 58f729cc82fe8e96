//! A conversation with a reader of backups. The reader parses the tenant's file system in a host's
//! sandbox. The controller only sends it the chunks that it asks for, still compressed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt};
use nube_proto::agent::v1::reader_end::Result as Outcome;
use nube_proto::agent::v1::reader_message::Message;
use nube_proto::agent::v1::{
    BackupIndex, ReaderChunk, ReaderMessage, ReaderRequest, ReaderTarget, open_stream,
};
use nube_proto::host::reader::{CHUNK_BYTES, MESSAGE_BYTES_MAX, framed};
use nube_proto::v1;
use nube_state::Backup;
use nube_state::storage::volume::Content;
use nube_types::ability::Ability;
use nube_types::{InstanceId, NodeId, ProjectId, Share};
use prost::Message as _;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::context::{Context, SharedContext};
use crate::replication;
use crate::sessions::attach::{Attached, FromGuest};
use crate::wire::{field, status};

/// A reader answers within this time, which includes the wait for its turn on the host. A crafted
/// file system could otherwise keep it asking for chunks for ever.
const ANSWER_MAX: Duration = Duration::from_secs(120);
const PATH_BYTES_MAX: usize = 4096;

pub const ONLY_CHANGES: &str = "a container's backup has only the files that differ from its image";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Listing,
    /// A folder that is too large is refused before any data.
    Everything,
    /// A folder that is too large is refused after its smaller files.
    WhatFits,
}

/// Where a chunk is stored.
struct Place {
    pack: [u8; 32],
    offset_bytes: u64,
    stored_bytes: usize,
    sha256: Bytes,
}

pub struct Reader {
    context: SharedContext,
    link: Attached,
    received: BytesMut,
    /// The chunks that are not zeros, by position.
    places: HashMap<u32, Arc<Place>>,
    backup_name: String,
    path: String,
    is_container_root: bool,
    _share: Share<ProjectId>,
}

pub fn unreadable(text: String) -> Status {
    status::precondition("UNREADABLE", text)
}

fn choose_host(context: &Context) -> Result<NodeId, Status> {
    let state = context.views.now();
    let able = state.hosts().filter(|host| {
        context.agents.is_connected(host.facts.id)
            && host.impairment.is_none()
            && host.can(Ability::ReadsBackups)
    });
    let text = "no host can read backups now; one needs release 0.5.0, and must answer";
    let chosen = able.choose(&mut rand::rng());
    chosen
        .map(|host| host.facts.id)
        .ok_or_else(|| unreadable(text.to_owned()))
}

/// Reads a part of a stored file. It is shorter if the file ends early.
async fn read_part(
    context: &Context,
    file: &[u8; 32],
    offset_bytes: u64,
    length: usize,
) -> Result<Bytes, Status> {
    let stream = replication::read(context, file, offset_bytes).await;
    let mut stream = stream.map_err(|error| status::blob_status("backup", &error))?;
    let mut bytes = BytesMut::new();
    while bytes.len() < length
        && let Some(part) = stream.try_next().await?
    {
        bytes.extend_from_slice(&part);
    }
    bytes.truncate(length);
    Ok(bytes.freeze())
}

/// Returns the disk's size and the places of its chunks, or `None` if the index is damaged.
fn locate_chunks(backup: &Backup, index: Bytes) -> Option<(u64, HashMap<u32, Arc<Place>>)> {
    // The digest matters, because a chunk that a damaged index lacks would read as zeros.
    let digest = ring::digest::digest(&ring::digest::SHA256, &index);
    let index = (digest.as_ref() == backup.index.sha256)
        .then(|| BackupIndex::decode(index))?
        .ok()?;
    let mut places = HashMap::new();
    for pack in index.packs {
        let file = field::sha256("pack", &pack.file?.sha256).ok()?;
        // A host has written the index, and must not make it lead to another project's files.
        backup.packs.iter().find(|own| own.sha256 == file)?;
        let mut offset_bytes = 0;
        for chunk in pack.chunks {
            let place = Arc::new(Place {
                pack: file,
                offset_bytes,
                stored_bytes: (chunk.stored_bytes as usize).min(2 * CHUNK_BYTES),
                sha256: chunk.sha256,
            });
            offset_bytes += u64::from(chunk.stored_bytes);
            places.extend(
                chunk
                    .positions
                    .iter()
                    .map(|position| (*position, Arc::clone(&place))),
            );
        }
    }
    Some((index.size_bytes, places))
}

impl Reader {
    /// Starts a reader on some host, and sends it the request.
    pub async fn start(
        context: &SharedContext,
        backup: &Backup,
        request: &v1::BackupFilesRequest,
        wanted: Wanted,
    ) -> Result<Self, Status> {
        field::at_most("path", request.path.len(), PATH_BYTES_MAX)?;
        let share = context.backup_readers.take(backup.project);
        let share = share.ok_or_else(|| status::too_many("downloads and listings of backups"))?;
        let host = choose_host(context)?;
        let index_bytes = usize::try_from(backup.index.size_bytes).unwrap_or(usize::MAX);
        let index = read_part(context, &backup.index.sha256, 0, index_bytes).await?;
        let record = backup.clone();
        let located = tokio::task::spawn_blocking(move || locate_chunks(&record, index)).await;
        let located = located.map_err(|error| status::fault("reading a backup's index", &error))?;
        let (disk_bytes, places) = located.ok_or_else(|| {
            let name = &backup.name;
            unreadable(format!(
                "backup `{name}` is damaged; `cloudctl backup verify {name}` repairs it if it can"
            ))
        })?;

        let place = (host, backup.project, InstanceId(backup.project.0));
        let kind = open_stream::Kind::Reader(ReaderTarget {});
        let link = context
            .agents
            .open_stream_to(place, kind, Duration::ZERO)
            .await?;
        let first = ReaderRequest {
            disk_bytes,
            partition: request.partition,
            path: request.path.clone(),
            is_container_root: backup.content == Content::ContainerRoot,
            wants_contents: wanted != Wanted::Listing,
            takes_what_fits: wanted == Wanted::WhatFits,
        };
        link.down.send_in_chunks(framed(&first).into()).await;
        Ok(Self {
            context: Arc::clone(context),
            link,
            received: BytesMut::new(),
            places,
            backup_name: backup.name.to_string(),
            path: request.path.clone(),
            is_container_root: first.is_container_root,
            _share: share,
        })
    }

    /// Starts a reader for the contents of a path, and returns it with that file or folder.
    pub async fn open(
        context: &SharedContext,
        backup: &Backup,
        request: &v1::BackupFilesRequest,
        wanted: Wanted,
    ) -> Result<(Self, v1::BackupFile), Status> {
        let mut reader = Self::start(context, backup, request, wanted).await?;
        match reader.next().await? {
            Some(Message::Entry(top)) => Ok((reader, top)),
            _ => Err(reader.failed("the reader has sent no file")),
        }
    }

    pub fn failed(&self, cause: &str) -> Status {
        let cause: String = cause
            .chars()
            .filter(|letter| !letter.is_control())
            .take(400)
            .collect();
        unreadable(format!(
            "backup `{}` cannot be read: {cause}",
            self.backup_name
        ))
    }

    /// Returns the reader's next result, or `None` after its last one.
    pub async fn next(&mut self) -> Result<Option<Message>, Status> {
        let deadline = Instant::now() + ANSWER_MAX;
        loop {
            let message = timeout_at(deadline, self.receive()).await;
            match message.map_err(|_| self.failed("the reader has not answered in time"))?? {
                Message::NeedsChunk(_) if Instant::now() >= deadline => {
                    return Err(self.failed("the reader has not answered in time"));
                }
                Message::NeedsChunk(position) => self.send_chunk(position).await?,
                Message::End(end) => return self.conclude(end.result(), &end.cause).map(|()| None),
                result => return Ok(Some(result)),
            }
        }
    }

    fn conclude(&self, outcome: Outcome, cause: &str) -> Result<(), Status> {
        match outcome {
            Outcome::Done => Ok(()),
            Outcome::NotFound if self.is_container_root => {
                let missing = status::not_found("path", &self.path);
                let text = format!(
                    "{}; {ONLY_CHANGES}, and `cloudctl launch --backup` has all",
                    missing.message()
                );
                Err(Status::with_details(
                    missing.code(),
                    text,
                    Bytes::copy_from_slice(missing.details()),
                ))
            }
            Outcome::NotFound => Err(status::not_found("path", &self.path)),
            Outcome::Unreadable => Err(self.failed(cause)),
            Outcome::TooLarge => {
                let path = self.path.escape_debug();
                let text = format!(
                    "`{path}` {}; download its parts, or restore the backup as a volume",
                    cause.escape_debug()
                );
                Err(status::precondition("TOO_LARGE", text))
            }
        }
    }

    async fn receive(&mut self) -> Result<Message, Status> {
        loop {
            if let Some((length, rest)) = self.received.split_first_chunk() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > MESSAGE_BYTES_MAX {
                    return Err(self.failed("the reader has sent too much"));
                }
                if rest.len() >= length {
                    self.received.advance(size_of::<u32>());
                    let message = ReaderMessage::decode(self.received.split_to(length).freeze());
                    let message = message.ok().and_then(|message| message.message);
                    return message.ok_or_else(|| self.failed("the reader's answer is malformed"));
                }
            }
            match self.link.up.next().await {
                Some(Ok(FromGuest::Data(data))) => self.received.extend_from_slice(&data),
                Some(Ok(FromGuest::Failed(cause))) => return Err(self.failed(&cause)),
                _ => return Err(self.failed("the reader ran out of memory, or its host was lost")),
            }
        }
    }

    async fn send_chunk(&mut self, position: u32) -> Result<(), Status> {
        let mut chunk = ReaderChunk::default();
        if let Some(place) = self.places.get(&position) {
            chunk.stored = read_part(
                &self.context,
                &place.pack,
                place.offset_bytes,
                place.stored_bytes,
            )
            .await?;
            chunk.sha256 = place.sha256.clone();
        }
        // If the host has left, the next receive says so.
        self.link.down.send_in_chunks(framed(&chunk).into()).await;
        Ok(())
    }
}
