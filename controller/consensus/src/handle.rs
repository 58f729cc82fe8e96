//! The cloneable handle of a running member. Its calls become messages to the driver.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::entry::MembershipChange;
use crate::error::{Error, MembershipError, ProposeError, ReadError};
use crate::inbox::{Control, Full, Inbox, Proposal};
use crate::status::Status;
use crate::storage::{SnapshotStore, Space};
use crate::transport::{PeerHello, PeerRefused, ReceiveError, SnapshotReceiver};
use crate::wire;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied<R> {
    /// Its position in the log, which is also the revision of what it changed.
    pub index: u64,
    pub term: u64,
    pub reply: R,
}

pub(crate) struct Shared<R> {
    pub(crate) inbox: Arc<Inbox<R>>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) id: u64,
    pub(crate) cluster_id: [u8; 16],
    pub(crate) incarnation: u64,
    pub(crate) dir: PathBuf,
    pub(crate) max_entry_bytes: usize,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) space: Space,
    /// The newest incarnation seen of each peer, by member id.
    pub(crate) peers: Mutex<BTreeMap<u64, u64>>,
    pub(crate) driver: Mutex<Option<JoinHandle<()>>>,
}

/// A running member. All clones share it, and it runs until [`Handle::shutdown`].
pub struct Handle<R: Send + 'static> {
    pub(crate) shared: Arc<Shared<R>>,
}

impl<R: Send + 'static> Clone for Handle<R> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<R: Send + 'static> Handle<R> {
    pub fn id(&self) -> u64 {
        self.shared.id
    }

    /// How often this member has started with its directory, this start included.
    pub fn incarnation(&self) -> u64 {
        self.shared.incarnation
    }

    pub fn dir(&self) -> &std::path::Path {
        &self.shared.dir
    }

    /// Proposes `data` and waits until it is applied **on this member**. Any member may be asked,
    /// but only the leader accepts. Dropping the future does not withdraw the proposal.
    ///
    /// There is no timeout: without a quorum this waits until leadership is lost, which takes about
    /// one election timeout. A caller with a deadline must treat its own timeout as an unknown
    /// outcome.
    pub async fn propose(&self, data: Bytes) -> Result<Applied<R>, ProposeError> {
        self.propose_when(None, data).await
    }

    /// Like [`Handle::propose`], but only while this member leads in `term`. Use it for decisions
    /// based on what the leader of that term knew. If leadership was lost and won again since then,
    /// it refuses.
    pub async fn propose_in(&self, term: u64, data: Bytes) -> Result<Applied<R>, ProposeError> {
        self.propose_when(Some(term), data).await
    }

    async fn propose_when(
        &self,
        term: Option<u64>,
        data: Bytes,
    ) -> Result<Applied<R>, ProposeError> {
        let limit = self.shared.max_entry_bytes;
        if data.is_empty() || data.len() > limit {
            return Err(ProposeError::BadSize {
                bytes: data.len(),
                limit,
            });
        }
        if self.shared.space.full.load(Ordering::Relaxed) {
            return Err(ProposeError::StorageFull);
        }
        let (reply, answer) = oneshot::channel();
        self.shared
            .inbox
            .proposal(Proposal { data, term, reply })
            .map_err(|full| match full {
                Full::Overloaded => ProposeError::Overloaded,
                Full::Stopped => ProposeError::Stopped,
            })?;
        // The driver answers every proposal that it did not pass on. Without an answer it stopped
        // in between.
        answer.await.unwrap_or(Err(ProposeError::UnknownOutcome))
    }

    /// Asks a quorum whether anything newer was committed elsewhere, and waits until all that was
    /// committed when this call started is applied here. State that is read afterwards is
    /// linearizable (invariant A2). This works on followers and learners too. Returns the confirmed
    /// index.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let (reply, answer) = oneshot::channel();
        self.shared.inbox.read(reply).map_err(|full| match full {
            Full::Overloaded => ReadError::Overloaded,
            Full::Stopped => ReadError::Stopped,
        })?;
        answer.await.unwrap_or(Err(ReadError::Stopped))
    }

    pub fn status(&self) -> Status {
        self.shared.status.borrow().clone()
    }

    /// The status as a channel, for code that reacts to changes of leader or membership.
    pub fn watch_status(&self) -> watch::Receiver<Status> {
        self.shared.status.clone()
    }

    /// Hands leadership to `to`, or to the voter with the longest log. Returns the id of the new
    /// leader once it leads; proposals are refused until then. Use it before a planned stop: a
    /// transfer costs a round trip, a crash an election timeout.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, MembershipError> {
        let (reply, answer) = oneshot::channel();
        self.request(Control::Transfer { to, reply })?;
        answer.await.unwrap_or(Err(MembershipError::Stopped))
    }

    /// Adds a member that receives the log but does not vote. Only the leader can do it.
    pub async fn add_learner(&self, id: u64) -> Result<(), MembershipError> {
        self.change(MembershipChange::AddLearner(id)).await
    }

    /// Makes a learner that has caught up a voter. Only the leader can do it.
    pub async fn promote(&self, id: u64) -> Result<(), MembershipError> {
        self.change(MembershipChange::Promote(id)).await
    }

    /// Removes a member. Only the leader can do it, and it cannot remove itself: transfer
    /// leadership first. raft does not notify the removed member, so refuse its streams (see
    /// [`Status::is_member`]).
    pub async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        self.change(MembershipChange::Remove(id)).await
    }

    async fn change(&self, change: MembershipChange) -> Result<(), MembershipError> {
        let (reply, answer) = oneshot::channel();
        self.request(Control::Membership { change, reply })?;
        answer.await.unwrap_or(Err(MembershipError::UnknownOutcome))
    }

    fn request(&self, control: Control) -> Result<(), MembershipError> {
        self.shared
            .inbox
            .control(control)
            .map_err(|full| match full {
                Full::Overloaded => MembershipError::Busy,
                Full::Stopped => MembershipError::Stopped,
            })
    }

    /// Writes a snapshot of the applied state and returns its index once it is verified on disk. It
    /// contains everything that was applied when the call came in.
    pub async fn snapshot_now(&self) -> Result<u64, Error> {
        let (reply, answer) = oneshot::channel();
        self.shared
            .inbox
            .control(Control::SnapshotNow(reply))
            .map_err(|_| Error::Stopped)?;
        answer.await.unwrap_or(Err(Error::Stopped))
    }

    /// Writes and syncs what is queued for the log, then stops the member's threads. Waiting
    /// callers get `Stopped` or `UnknownOutcome`. Idempotent.
    pub async fn shutdown(&self) {
        // The flag is set directly, because the driver may be waiting behind a log that waits for
        // disk space.
        self.shared.space.stopping.store(true, Ordering::Relaxed);
        // An error means that the driver has stopped already.
        let _ = self.shared.inbox.control(Control::Stop);
        let driver = self
            .shared
            .driver
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(driver) = driver {
            let joined = tokio::task::spawn_blocking(move || driver.join()).await;
            if !matches!(joined, Ok(Ok(()))) {
                tracing::error!("consensus driver did not stop cleanly");
            }
        }
        // Another clone may be joining the thread. In that case wait for the last status.
        let _ = self
            .shared
            .status
            .clone()
            .wait_for(|status| status.stopped)
            .await;
    }

    /// The handshake that opens a stream to member `to`.
    pub fn hello(&self, to: u64) -> PeerHello {
        PeerHello {
            cluster_id: self.shared.cluster_id,
            from: self.shared.id,
            to,
            incarnation: self.shared.incarnation,
        }
    }

    /// Checks the handshake of an incoming stream: the cluster and the addressee must be right, and
    /// the incarnation must not be older than the newest one seen. Call it before
    /// [`Handle::step_peer`], and again when the same peer may have opened a newer stream.
    pub fn check_peer(&self, hello: &PeerHello) -> Result<(), PeerRefused> {
        if hello.cluster_id != self.shared.cluster_id {
            return Err(PeerRefused::WrongCluster);
        }
        if hello.to != self.shared.id || hello.from == self.shared.id || hello.from == 0 {
            return Err(PeerRefused::WrongMember {
                meant: hello.to,
                own: self.shared.id,
            });
        }
        let mut peers = self
            .shared
            .peers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let incarnation = peers.entry(hello.from).or_insert(hello.incarnation);
        if hello.incarnation < *incarnation {
            return Err(PeerRefused::OldIncarnation {
                from: hello.from,
                found: hello.incarnation,
                known: *incarnation,
            });
        }
        *incarnation = hello.incarnation;
        Ok(())
    }

    /// Takes raft messages from `from`, which the transport has authenticated. Messages that name
    /// another sender or addressee are dropped. Returns how many did not fit into the inbox.
    pub fn step_peer(&self, from: u64, messages: impl IntoIterator<Item = Bytes>) -> usize {
        self.shared.inbox.messages(from, messages)
    }

    /// Reports that messages to `peer` were lost, because a connection broke or a queue was full.
    pub fn report_unreachable(&self, peer: u64) {
        // Fails only after a stop.
        let _ = self.shared.inbox.control(Control::Unreachable(peer));
    }

    /// Starts to receive a snapshot from `from`. `preamble` is what the sender got from
    /// [`crate::OutgoingSnapshot::preamble`]. Pass on the chunks in order, then call
    /// [`SnapshotReceiver::finish`].
    pub fn receive_snapshot(
        &self,
        from: u64,
        preamble: Bytes,
    ) -> Result<SnapshotReceiver, ReceiveError> {
        let expected =
            wire::snapshot_meta(&preamble, from, self.shared.id).ok_or(ReceiveError::Malformed)?;
        let inbox = Arc::clone(&self.shared.inbox);
        let deliver = Box::new(move |file, message| {
            let (seen, seen_receiver) = oneshot::channel();
            let control = Control::SnapshotArrived {
                file,
                from,
                message,
                seen,
            };
            inbox.control(control).ok().map(|()| seen_receiver)
        });
        SnapshotReceiver::new(self.shared.snapshots.clone(), expected, preamble, deliver)
    }
}
