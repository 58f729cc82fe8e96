//! Copies a guest's disk into the image cache and streams it to a controller. The copy is discarded
//! if the controller disconnects early. Also prefetches image files on request.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::agent::v1::{
    DiskCopied, DiskTarget, OpenStream, StreamDone, StreamDown, StreamUp, stream_up,
};
use nube_types::{InstanceId, PlacementEpoch, ProjectId, Queue};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::Status;

use super::serial::{finish_stream, until_closed};
use super::{CHUNK_BYTES, send};
use crate::driver::Driver;
use crate::error::DriverError;
use crate::guest::{GuestSpec, ImageSpec, SavedMemory};
use crate::image::CopyStore;
use crate::reconciler::report::shorten;
use crate::runtime::DiskCopy;
use crate::volume::DiskId;

/// Concurrent copies would only compete for the disk with each other and with guests.
const COPIES_MAX: usize = 1;
/// A copy that takes longer holds up all that wait behind it.
pub(super) const COPYING_MAX: Duration = Duration::from_secs(3600);

pub struct Copies {
    pub(super) copies: Arc<dyn CopyStore>,
    turns: Queue<Option<ProjectId>>,
}

impl Copies {
    pub fn new(copies: Arc<dyn CopyStore>) -> Self {
        let turns = Queue::new(COPIES_MAX, 0);
        Self { copies, turns }
    }

    /// Runs a copy when it is the project's turn.
    pub(super) async fn in_turn<T>(
        &self,
        project: Option<ProjectId>,
        copy: impl Future<Output = Result<T, DriverError>>,
    ) -> Result<T, String> {
        let _turn = self.turns.take(project).await;
        let copied = timeout(COPYING_MAX, copy).await;
        let copied = copied.map_err(|_| "the copying took too long".to_owned())?;
        copied.map_err(|error| error.to_string())
    }

    /// Copies the disk and sends the copy, or why there is none.
    pub async fn send<D: Driver>(
        &self,
        driver: &D,
        disk: (InstanceId, DiskTarget, Option<ProjectId>),
        up: mpsc::Sender<StreamUp>,
        mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
    ) -> Result<(), String> {
        let (id, ..) = disk;
        let sending = async {
            let (file, copied, mut kept) = match self.make(driver, disk).await {
                Ok(copy) => copy,
                Err(error) => {
                    tracing::warn!(instance = %id, error = %error.escape_debug(), "no copy of its disk");
                    return send_message(&up, stream_up::Message::Failed(shorten(&error))).await;
                }
            };
            tracing::info!(instance = %id, sha256 = copied.sha256, "copied its disk");
            send_message(&up, stream_up::Message::Copied(copied)).await?;
            send_file(file, &up).await?;
            kept.is_wanted = true;
            Ok(())
        };
        tokio::select! {
            sent = sending => sent?,
            () = until_closed(&mut down) => return Err("the controller left".to_owned()),
        }
        finish_stream(up, down).await
    }

    /// Fetches an image's files and its memory, and checks that this host can resume that.
    pub async fn fetch<D: Driver>(
        &self,
        driver: &D,
        image: ImageSpec,
        memory: Option<Box<SavedMemory>>,
    ) -> Result<(), String> {
        self.copies.image(&image).await?;
        let Some(memory) = memory else { return Ok(()) };
        let cached = self.copies.image(&memory.file).await?;
        let checked = driver.check_memory(cached.disk, memory.key).await;
        checked.map_err(|error| format!("{error:#}"))
    }

    /// Copies the disk in the project's turn, and stores the copy in the cache.
    async fn make<D: Driver>(
        &self,
        driver: &D,
        (id, request, project): (InstanceId, DiskTarget, Option<ProjectId>),
    ) -> Result<(File, DiskCopied, Stored), String> {
        let space = |bytes| self.copies.scratch(bytes).map_err(|e| e.to_string());
        let epoch = PlacementEpoch(request.placement_epoch);
        let copying = async {
            let variables = driver.uefi_variables(DiskId::Own(id, epoch))?;
            let copy = match request.layer {
                true => driver.copy_layer(id, epoch, &space).await?,
                false => driver.copy_disk(id, epoch, &space).await?,
            };
            Ok((copy, variables))
        };
        let (copy, variables) = self.in_turn(project, copying).await?;
        self.keep(copy, variables).await
    }

    /// Hashes a copy and adds it to the cache, on a thread that may block.
    pub(super) async fn keep(
        &self,
        copy: DiskCopy,
        variables: Vec<u8>,
    ) -> Result<(File, DiskCopied, Stored), String> {
        let copies = Arc::clone(&self.copies);
        let finish = move || finish(copy, variables, copies);
        let finished = tokio::task::spawn_blocking(finish).await;
        finished.map_err(|e| e.to_string())?
    }
}

/// Returns whether a copy would be recorded with another image than the one that its disk is based
/// on, as after a restore of the cluster. The copy itself refuses a missing or another placement.
pub(super) fn is_of_other_image(
    open: &OpenStream,
    recorded_spec: impl FnOnce() -> Option<GuestSpec>,
) -> bool {
    let (epoch, expected) = match &open.kind {
        Some(Kind::Disk(target)) => (target.placement_epoch, &target.image_digests),
        Some(Kind::Backup(target)) => (target.placement_epoch, &target.image_digests),
        Some(Kind::Memory(target)) => (target.placement_epoch, &target.image_digests),
        _ => return false,
    };
    let Some(spec) = recorded_spec().filter(|spec| spec.epoch == PlacementEpoch(epoch)) else {
        return false;
    };
    let layer = spec.image.layer.iter().map(|(sha256, _)| sha256);
    let digests = std::iter::once(&spec.image.disk_sha256).chain(layer);
    !expected.is_empty() && digests.ne(expected)
}

/// Runs `work` and reports its success or error.
pub async fn answer(
    work: impl Future<Output = Result<(), String>>,
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let answer = tokio::select! {
        done = work => match done {
            Ok(()) => stream_up::Message::Done(StreamDone {}),
            Err(error) => stream_up::Message::Failed(shorten(&error)),
        },
        () = until_closed(&mut down) => return Err("the controller left".to_owned()),
    };
    send_message(&up, answer).await?;
    finish_stream(up, down).await
}

/// A copy in the image cache, where clones find it. It is discarded on drop unless it was sent
/// completely; a controller without space for it disconnects early.
pub(super) struct Stored {
    copies: Arc<dyn CopyStore>,
    sha256: String,
    pub(super) is_wanted: bool,
}

impl Drop for Stored {
    fn drop(&mut self) {
        if !self.is_wanted {
            self.copies.discard(&self.sha256);
        }
    }
}

/// Hashes a copy and adds it to the cache. Returns its file, rewound, and its description.
fn finish(
    copy: DiskCopy,
    uefi_variables: Vec<u8>,
    copies: Arc<dyn CopyStore>,
) -> Result<(File, DiskCopied, Stored), String> {
    let mut file = copy.file;
    let mut hasher = Sha256::new();
    let size_bytes = io::copy(&mut file, &mut hasher).map_err(|e| e.to_string())?;
    let sha256 = hex::encode(hasher.finalize());
    let is_new = copies.keep(&file, &sha256, copy.format);
    let kept = Stored {
        // A file that was already cached may be in use, so never discard it.
        is_wanted: !is_new.map_err(|e| e.to_string())?,
        sha256: sha256.clone(),
        copies,
    };
    file.rewind().map_err(|e| e.to_string())?;
    let copied = DiskCopied {
        sha256,
        size_bytes,
        virtual_size_bytes: copy.virtual_size_bytes,
        disk_use: copy.disk_use.into(),
        uefi_variables: uefi_variables.into(),
        memory: None,
    };
    Ok((file, copied, kept))
}

pub(super) async fn send_message(
    up: &mpsc::Sender<StreamUp>,
    message: stream_up::Message,
) -> Result<(), String> {
    let message = StreamUp {
        message: Some(message),
    };
    let sent = up.send(message).await;
    sent.map_err(|_| "the controller left".to_owned())
}

pub(super) async fn send_file(mut file: File, up: &mpsc::Sender<StreamUp>) -> Result<(), String> {
    loop {
        let read = move || -> io::Result<(File, Bytes)> {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            Read::by_ref(&mut file)
                .take(CHUNK_BYTES as u64)
                .read_to_end(&mut chunk)?;
            Ok((file, chunk.into()))
        };
        let read = tokio::task::spawn_blocking(read).await;
        let (rest, chunk) = read
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())?;
        if chunk.is_empty() {
            return Ok(());
        }
        send(up, chunk).await?;
        file = rest;
    }
}
