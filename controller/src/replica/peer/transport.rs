//! Sends Raft messages to the other members, with one task, stream and bounded queue for each. A
//! full queue drops messages, which Raft resends. The set of peers follows the members table.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use nube_consensus::{Handle, OutgoingSnapshot, Sent, Transport};
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_proto::peer::v1::{PeerMessages, SnapshotChunk};
use nube_state::Outcome;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::directory::{self, Directory};
use crate::auth::tls::Tls;
use crate::config::Config;
use crate::replica::view::Views;
use crate::wire::status;

/// Batches queued per peer. More would hold memory and stale messages on a slow link. Fewer would
/// drop messages in a burst, which Raft must resend.
const QUEUE: usize = 1_024;
/// Reconnect delay: a fraction of the election timeout.
const RECONNECT: Duration = Duration::from_millis(100);
/// Total size of the messages in one frame, far below the decoding limit.
const FRAME_BYTES_MAX: usize = 2 << 20;
/// Frames buffered between a peer's task and its gRPC stream.
const FRAMES_BUFFERED: usize = 4;
/// Snapshot chunks that are read ahead of the gRPC stream.
const CHUNKS_BUFFERED: usize = 2;

struct Peer {
    address: String,
    channel: Channel,
    queue: mpsc::Sender<Vec<Bytes>>,
}

struct Shared {
    own_address: String,
    /// The handle exists only after consensus was started with this transport.
    handle: OnceLock<Handle<Outcome>>,
    /// Set when this controller learns that it was removed.
    removed: watch::Sender<bool>,
}

impl Shared {
    fn refused_by(&self, peer: u64, status: &tonic::Status) {
        if status::is_member_removed(status) {
            tracing::error!(peer, "refused: {}", status.message());
            self.removed.send_replace(true);
        }
    }
}

/// Connections and queues to the other members.
pub struct Peers {
    tls: Tls,
    peers: RwLock<BTreeMap<u64, Peer>>,
    directory: Mutex<Directory>,
    introduced: Notify,
    shared: Arc<Shared>,
    runtime: tokio::runtime::Handle,
}

impl Peers {
    /// Opens no connection yet. Must be called within a Tokio runtime.
    pub fn new(config: &Config, tls: Tls) -> Self {
        let own = config.members.iter().find(|member| member.id == config.id);
        Self {
            tls,
            peers: RwLock::default(),
            directory: Mutex::new(Directory::new(config.id, config.members.clone())),
            introduced: Notify::new(),
            shared: Arc::new(Shared {
                own_address: own.map(|own| own.address.clone()).unwrap_or_default(),
                handle: OnceLock::new(),
                removed: watch::Sender::new(false),
            }),
            runtime: tokio::runtime::Handle::current(),
        }
    }

    /// Supplies the Raft handle and starts following the members table.
    pub fn attach(self: &Arc<Self>, handle: Handle<Outcome>, views: Views) {
        // Called once, at startup.
        let _ = self.shared.handle.set(handle.clone());
        self.refresh(&handle, &views);
        tokio::spawn(Arc::clone(self).follow(handle, views));
    }

    /// Refreshes the peers whenever the membership changes or a handshake brings a new address.
    async fn follow(self: Arc<Self>, handle: Handle<Outcome>, views: Views) {
        let mut raft = handle.watch_status();
        let mut last_membership = None;
        loop {
            let (members, let_go) = {
                let status = raft.borrow_and_update();
                let members: Vec<u64> = status.members.iter().map(|m| m.id).collect();
                (members, status.let_go)
            };
            let membership = Some((views.now().members.digest(), members, let_go));
            if membership != last_membership {
                last_membership = membership;
                self.refresh(&handle, &views);
            }
            // The status changes within a tick of each view, and far less often under load.
            tokio::select! {
                changed = raft.changed() => if changed.is_err() { return },
                () = self.introduced.notified() => self.refresh(&handle, &views),
            }
        }
    }

    /// Updates the set of peers, and signals the removal of this controller.
    fn refresh(&self, handle: &Handle<Outcome>, views: &Views) {
        let state = views.now();
        let raft = handle.status();
        let wanted = self.directory(|directory| directory.peers(&state, &raft));
        self.connect_to(&wanted);
        if directory::may_end(&state, &raft) {
            self.shared.removed.send_replace(true);
        }
    }

    fn directory<T>(&self, action: impl FnOnce(&mut Directory) -> T) -> T {
        action(
            &mut self
                .directory
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Records the address from a peer's handshake.
    pub fn introduce(&self, id: u64, address: &str) {
        if self.directory(|directory| directory.introduce(id, address)) {
            self.introduced.notify_one();
        }
    }

    /// Drops the peers that are no longer wanted or have moved, and starts a task for each new one.
    fn connect_to(&self, wanted: &BTreeMap<u64, String>) {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        // A dropped queue ends its task.
        peers.retain(|id, peer| wanted.get(id) == Some(&peer.address));
        for (id, address) in wanted {
            if peers.contains_key(id) {
                continue;
            }
            let channel = match self.tls.channel(address) {
                Ok(channel) => channel,
                Err(error) => {
                    tracing::error!(peer = id, "cannot be dialled: {error:#}");
                    continue;
                }
            };
            let (queue, receiver) = mpsc::channel(QUEUE);
            let shared = Arc::clone(&self.shared);
            self.runtime
                .spawn(run(*id, channel.clone(), receiver, shared));
            tracing::info!(peer = id, address, "talking to a member");
            let address = address.clone();
            peers.insert(
                *id,
                Peer {
                    address,
                    channel,
                    queue,
                },
            );
        }
    }

    /// The shared connection to a member.
    pub fn channel(&self, id: u64) -> Option<Channel> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.get(&id).map(|peer| peer.channel.clone())
    }

    /// A new connection to a member, so that large blobs do not delay commands.
    pub fn dial(&self, id: u64) -> Option<Channel> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        self.tls.channel(&peers.get(&id)?.address).ok()
    }

    /// The members that this controller can call.
    pub fn ids(&self) -> Vec<u64> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.keys().copied().collect()
    }

    /// Checks whether a peer rejected a call because this controller was removed.
    pub fn refused_by(&self, peer: u64, status: &tonic::Status) {
        self.shared.refused_by(peer, status);
    }

    /// Waits until this controller has learned that it was removed.
    pub async fn removed(&self) {
        let mut removed = self.shared.removed.subscribe();
        if removed.wait_for(|removed| *removed).await.is_err() {
            // The sender lives in `self`.
            std::future::pending::<()>().await;
        }
    }
}

impl Transport for Peers {
    fn send(&self, to: u64, messages: Vec<Bytes>) -> Sent {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        match peers.get(&to).map(|peer| peer.queue.try_send(messages)) {
            Some(Ok(())) => Sent::Queued,
            Some(Err(_)) | None => Sent::Dropped,
        }
    }

    fn send_snapshot(&self, to: u64, snapshot: OutgoingSnapshot) {
        let Some(channel) = self.channel(to) else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        self.runtime.spawn(async move {
            let Some(handle) = shared.handle.get() else {
                return;
            };
            if let Err(error) = send_snapshot(to, channel, handle, snapshot).await {
                tracing::warn!(peer = to, "snapshot was not delivered: {error:#}");
            }
        });
    }
}

/// Sends a peer's queued messages, and reconnects after each failure until the queue is dropped.
async fn run(
    peer: u64,
    channel: Channel,
    mut queue: mpsc::Receiver<Vec<Bytes>>,
    shared: Arc<Shared>,
) {
    while let Some(first) = queue.recv().await {
        let Some(handle) = shared.handle.get() else {
            continue;
        };
        let address = shared.own_address.clone();
        if let Err(error) = stream(peer, &channel, first, &mut queue, handle, address).await {
            tracing::debug!(peer, "stream to peer ended: {error}");
            shared.refused_by(peer, &error);
        }
        handle.report_unreachable(peer);
        tokio::time::sleep(RECONNECT).await;
        // Discard stale messages. Raft resends what is still needed.
        while queue.try_recv().is_ok() {}
    }
}

/// Sends frames on one stream until it fails, or until the queue is dropped. Only the first frame
/// carries the handshake and this controller's `address`.
async fn stream(
    peer: u64,
    channel: &Channel,
    first: Vec<Bytes>,
    queue: &mut mpsc::Receiver<Vec<Bytes>>,
    handle: &Handle<Outcome>,
    mut address: String,
) -> Result<(), tonic::Status> {
    let (sender, receiver) = mpsc::channel(FRAMES_BUFFERED);
    let mut client = PeerServiceClient::new(channel.clone());
    let mut call =
        tokio::spawn(async move { client.messages(ReceiverStream::new(receiver)).await });
    let mut waiting: VecDeque<Bytes> = first.into();
    let mut hello = handle.hello(peer).encode();
    loop {
        if waiting.is_empty() {
            tokio::select! {
                answer = &mut call => return Err(closing_error(answer)),
                batch = queue.recv() => match batch {
                    Some(batch) => waiting.extend(batch),
                    None => return Ok(()),
                },
            }
        }
        let messages = frame(&mut waiting, queue);
        let frame = PeerMessages {
            hello: std::mem::take(&mut hello),
            messages,
            address: std::mem::take(&mut address),
        };
        tokio::select! {
            answer = &mut call => return Err(closing_error(answer)),
            sent = sender.send(frame) => if sent.is_err() {
                return Err(tonic::Status::unavailable("the stream is closed"));
            },
        }
    }
}

/// The error for a stream that the peer closed. Only this side should close it.
fn closing_error<T>(
    answer: Result<Result<T, tonic::Status>, tokio::task::JoinError>,
) -> tonic::Status {
    match answer {
        Ok(Err(status)) => status,
        Ok(Ok(_)) | Err(_) => tonic::Status::unavailable("the peer ended it"),
    }
}

/// Batches queued messages up to the frame size, for fewer writes under load without exceeding the
/// receiver's limit.
fn frame(waiting: &mut VecDeque<Bytes>, queue: &mut mpsc::Receiver<Vec<Bytes>>) -> Vec<Bytes> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    loop {
        if waiting.is_empty() {
            match queue.try_recv() {
                Ok(more) => waiting.extend(more),
                Err(_) => return messages,
            }
        }
        let Some(next_bytes) = waiting.front().map(Bytes::len) else {
            continue;
        };
        if !messages.is_empty() && bytes + next_bytes > FRAME_BYTES_MAX {
            return messages;
        }
        bytes += next_bytes;
        messages.extend(waiting.pop_front());
    }
}

/// Streams a snapshot, which a blocking task reads from disk. The first chunk has only the
/// handshake and the preamble, and the others have only data.
async fn send_snapshot(
    to: u64,
    channel: Channel,
    handle: &Handle<Outcome>,
    mut snapshot: OutgoingSnapshot,
) -> anyhow::Result<()> {
    let (sender, receiver) = mpsc::channel(CHUNKS_BUFFERED);
    let hello = handle.hello(to).encode();
    let preamble = snapshot.preamble();
    let reading = tokio::task::spawn_blocking(move || {
        let mut chunk = SnapshotChunk {
            hello,
            preamble,
            data: Bytes::new(),
        };
        while sender.blocking_send(std::mem::take(&mut chunk)).is_ok() {
            match snapshot.next_chunk()? {
                Some(data) => chunk.data = data,
                None => return Ok(snapshot),
            }
        }
        anyhow::bail!("the peer stopped reading")
    });
    let mut client = PeerServiceClient::new(channel);
    let answer = client.install_snapshot(ReceiverStream::new(receiver)).await;
    reading.await??.finish(answer.is_ok());
    answer?;
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn frames_keep_order_and_size() {
        let (sender, mut queue) = mpsc::channel(8);
        let message = |n: u8| Bytes::from(vec![n; 900 << 10]);
        let mut waiting: VecDeque<Bytes> = (0..4).map(message).collect();
        sender.try_send(vec![message(4), message(5)]).expect("room");
        let mut seen = Vec::new();
        while !waiting.is_empty() || seen.len() < 6 {
            let messages = frame(&mut waiting, &mut queue);
            assert!(messages.iter().map(Bytes::len).sum::<usize>() <= FRAME_BYTES_MAX);
            seen.extend(messages.iter().map(|m| m[0]));
        }
        assert_eq!(seen, [0, 1, 2, 3, 4, 5]);
        // A message larger than a frame is sent alone.
        waiting.push_back(Bytes::from(vec![9; 3 << 20]));
        waiting.push_back(message(1));
        assert_eq!(frame(&mut waiting, &mut queue).len(), 1);
    }
}
