//! Pairs a waiting client with the byte stream that an agent opens on request. Each stream id is
//! generated here, is used once and is valid for one node.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use nube_proto::agent::v1::stream_closed::Cause;
use nube_proto::agent::v1::{BackupMade, DiskCopied, StreamDown, StreamUp, stream_up};
use nube_proto::v1::ExecExit;
use nube_types::limits::{CHUNK_BYTES, TUNNELS_MAX};
use nube_types::{NodeId, ProjectId, Share, Shares};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

use crate::metrics::{Held, events};
use crate::wire::status;

/// Added to the client's timeout while waiting for the agent.
pub const GRACE: Duration = Duration::from_secs(10);
/// Chunks queued for the guest. Bounds the memory that a fast client can use.
const DOWN_QUEUE: usize = 8;

/// A message from the agent's end of a stream.
#[derive(Debug, Clone, PartialEq)]
pub enum FromGuest {
    Data(Bytes),
    /// Why the agent is about to close the stream.
    Closed(Cause),
    /// The disk was copied; its bytes follow.
    Copied(DiskCopied),
    /// The files of a backup; the bytes of the new ones follow.
    Backup(Box<BackupMade>),
    Done,
    /// Why copying the disk or fetching the files failed.
    Failed(String),
    /// Standard error of a command; its standard output is `Data`.
    Errors(Bytes),
    Exit(ExecExit),
}

/// The stream from the guest. An error means that the connection to its host was lost.
pub type Up = Pin<Box<dyn Stream<Item = Result<FromGuest, Status>> + Send>>;

/// The stream to the guest. Dropping it closes this direction.
pub struct Down {
    sender: mpsc::Sender<Result<StreamDown, Status>>,
    _counted: Held,
}

impl Down {
    /// False when the agent is gone.
    pub async fn send(&self, data: Bytes) -> bool {
        self.send_message(StreamDown {
            data,
            ..StreamDown::default()
        })
        .await
    }

    /// For data of any size. False when the agent is gone.
    pub async fn send_in_chunks(&self, mut data: Bytes) -> bool {
        while !data.is_empty() {
            if !self.send(data.split_to(data.len().min(CHUNK_BYTES))).await {
                return false;
            }
        }
        true
    }

    /// Sends a full message. Returns false when the agent is gone.
    pub async fn send_message(&self, message: StreamDown) -> bool {
        self.sender.send(Ok(message)).await.is_ok()
    }
}

pub struct Attached {
    pub up: Up,
    pub down: Down,
}

type Result_<T> = Result<T, Status>;
type Entry = (NodeId, oneshot::Sender<Result_<Attached>>);

/// Streams that were requested but are not attached yet. A guest may take minutes to respond.
#[derive(Clone)]
pub struct Waiting {
    entries: Arc<Mutex<BTreeMap<String, Entry>>>,
    places: Shares<ProjectId>,
}

impl Default for Waiting {
    fn default() -> Self {
        Self {
            entries: Arc::default(),
            places: Shares::new(TUNNELS_MAX, TUNNELS_MAX),
        }
    }
}

/// A pending stream request. Dropping it cancels the request.
pub struct Ticket {
    id: String,
    waiting: Waiting,
    answer: Option<oneshot::Receiver<Result_<Attached>>>,
    _place: Share<ProjectId>,
}

impl Waiting {
    fn entries<T>(&self, action: impl FnOnce(&mut BTreeMap<String, Entry>) -> T) -> T {
        action(&mut self.entries.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Generates an id for a stream to `node`, counted against the project's limit.
    pub fn register(&self, node: NodeId, project: ProjectId) -> Result_<Ticket> {
        let place = self.places.take(project);
        let place = place.ok_or_else(|| status::too_many("streams that wait for their guests"))?;
        let id = uuid::Uuid::new_v4().to_string();
        let (sender, receiver) = oneshot::channel();
        self.entries(|entries| entries.insert(id.clone(), (node, sender)));
        Ok(Ticket {
            id,
            waiting: self.clone(),
            answer: Some(receiver),
            _place: place,
        })
    }

    /// Passes an agent's stream to the waiting client, and returns the messages for the agent.
    pub async fn attach(
        &self,
        node: NodeId,
        mut up: Streaming<StreamUp>,
    ) -> Result_<mpsc::Receiver<Result_<StreamDown>>> {
        let first = up.message().await?.and_then(|message| message.message);
        let Some(stream_up::Message::Opened(opened)) = first else {
            return Err(Status::invalid_argument(
                "opened: required in the first message",
            ));
        };
        let entry = self.entries(|entries| match entries.get(&opened.stream_id) {
            Some((owner, _)) if *owner == node => entries.remove(&opened.stream_id),
            _ => None,
        });
        let (_, waiter) =
            entry.ok_or_else(|| Status::not_found("no client is waiting for this stream"))?;
        let (sender, receiver) = mpsc::channel(DOWN_QUEUE);
        let result = if opened.error.is_empty() {
            Ok(Attached {
                up: data_of(up),
                down: Down {
                    sender,
                    _counted: Held::one(&events().streams),
                },
            })
        } else {
            Err(status::guest_unreachable(opened.error))
        };
        // If the client is gone, the agent sees the stream close.
        let _ = waiter.send(result);
        Ok(receiver)
    }
}

fn data_of(mut up: Streaming<StreamUp>) -> Up {
    Box::pin(async_stream::try_stream! {
        // The client sees every transport error as a lost host.
        while let Some(message) = up.message().await.map_err(|cause| {
            tracing::debug!(%cause, "a stream broke");
            Status::unavailable("the instance's host was lost; try again")
        })? {
            match message.message {
                Some(stream_up::Message::Data(data)) => yield FromGuest::Data(data),
                Some(stream_up::Message::Closed(closed)) => {
                    yield FromGuest::Closed(closed.cause());
                }
                Some(stream_up::Message::Copied(copied)) => yield FromGuest::Copied(copied),
                Some(stream_up::Message::Backup(made)) => yield FromGuest::Backup(made),
                Some(stream_up::Message::Done(_)) => yield FromGuest::Done,
                Some(stream_up::Message::Failed(reason)) => yield FromGuest::Failed(reason),
                Some(stream_up::Message::Errors(data)) => yield FromGuest::Errors(data),
                Some(stream_up::Message::Exit(exit)) => yield FromGuest::Exit(exit),
                Some(stream_up::Message::Opened(_)) | None => {}
            }
        }
    })
}

impl Ticket {
    pub fn id(&self) -> &str {
        &self.id
    }

    pub async fn attached(mut self, wait: Duration) -> Result_<Attached> {
        let gone = || Status::unavailable("the instance's host did not open the stream in time");
        let answer = self.answer.take().ok_or_else(gone)?;
        match tokio::time::timeout(wait, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(gone()),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.waiting.entries(|entries| entries.remove(&self.id));
    }
}
