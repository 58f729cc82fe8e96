//! Proposes commands. Any controller accepts one: the leader appends it, and a follower forwards it
//! and waits until it is applied locally. If the leader is lost, the outcome is unknown and the
//! envelope is resent until the deadline. The request id makes that idempotent.

use std::sync::Arc;
use std::time::Duration;

use nube_consensus::{Handle, Member, ProposeError};
use nube_proto::peer::v1::ProposeRequest;
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_state::cluster::version;
use nube_state::{Command, Envelope, Outcome, Request, codec};
use nube_telemetry::trace;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::ErrorDetails;

use crate::metrics;
use crate::replica::clock::Clock;
use crate::replica::peer::forward::Forwarder;
use crate::replica::peer::transport::Peers;
use crate::replica::view::Views;
use crate::wire::status;

/// A voter is silent after this long without contact, which is longer than any election.
pub const MEMBER_SILENT_MS: u64 = 1_500;
/// A Raft status is up to one tick old and counts whole ticks. One more tick is added as slack.
const STATUS_AGE_MS: u64 = 150;

/// Longer than an election, and shorter than a client's timeout.
const DEADLINE: Duration = Duration::from_secs(10);
/// Retry delay: a fraction of the election timeout.
const PAUSE: Duration = Duration::from_millis(30);
/// A proposal fails after this long without a leader. It spans several elections, yet lets the
/// client of a partitioned controller try another one soon.
const LEADERLESS: Duration = Duration::from_secs(3);
/// A response from the leader that takes longer may never arrive. Above the latency of a loaded
/// disk, and below the election timeout.
const LATE: Duration = Duration::from_millis(300);
/// From this cluster version on, every leader serves the stream for forwarded commands.
const STREAM_VERSION: u32 = 2;
/// A larger command gets its own call, so that its refusal or its transfer affects no other.
const STREAMED_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It may or may not take effect later; safe to send again.
    #[error("no leader answered in time; the outcome is unknown, repeat the request")]
    Unknown,
    /// No leader received the command.
    #[error("this controller knows no leader; nothing was changed, try again or ask another one")]
    NoLeader,
    /// An older controller would stop at this entry.
    #[error("this needs cluster version {0}: upgrade every controller first (`cloudctl status`)")]
    TooNew(u32),
    #[error("{0}")]
    Refused(ProposeError),
}

impl Error {
    /// Why a command was not committed.
    pub fn status(&self) -> Status {
        match self {
            Self::Unknown => status::with_reason(
                Code::Unavailable,
                "OUTCOME_UNKNOWN",
                self.to_string(),
                ErrorDetails::new(),
            ),
            Self::TooNew(_) => status::precondition("UPGRADE_PENDING", self.to_string()),
            Self::NoLeader => status::unavailable(self),
            Self::Refused(ProposeError::StorageFull) => {
                status::full("the controllers' disk is full; nothing was changed".to_owned())
            }
            Self::Refused(ProposeError::BadSize { limit, .. }) => status::invalid(
                "request",
                format!("larger than the {limit} bytes of a log entry"),
            ),
            Self::Refused(cause) => status::with_reason(
                Code::Unavailable,
                "OVERLOADED",
                cause.to_string(),
                ErrorDetails::new(),
            ),
        }
    }
}

/// Whether the leader definitely rejected the command, so that the error is returned at once.
fn is_final(error: &ProposeError) -> bool {
    matches!(
        error,
        ProposeError::StorageFull | ProposeError::Overloaded | ProposeError::BadSize { .. }
    )
}

/// Encodes the error of a forwarded proposal so that the sender can apply [`is_final`].
pub fn forwarded(error: &ProposeError) -> Status {
    let code = match error {
        ProposeError::Overloaded => Code::ResourceExhausted,
        ProposeError::StorageFull => Code::FailedPrecondition,
        _ => Code::Unavailable,
    };
    Status::new(code, error.to_string())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub index: u64,
    pub outcome: Outcome,
}

/// Proposes locally or through the leader.
#[derive(Clone)]
pub struct Proposer {
    raft: Handle<Outcome>,
    views: Views,
    peers: Arc<Peers>,
    clock: Arc<Clock>,
    forwarder: Arc<Forwarder>,
}

impl Proposer {
    pub fn new(raft: Handle<Outcome>, views: Views, peers: Arc<Peers>, clock: Arc<Clock>) -> Self {
        Self {
            raft,
            views,
            peers,
            clock,
            forwarder: Arc::default(),
        }
    }

    /// Commits a command and waits until it is applied locally, so that the caller reads its own
    /// write.
    #[tracing::instrument(name = "propose", skip_all)]
    pub async fn submit(
        &self,
        (actor, source): (String, Option<String>),
        request: Option<Request>,
        command: Command,
    ) -> Result<Committed, Error> {
        let needed = version::needed(&command);
        if needed > version::current(&self.views.now()) {
            return Err(Error::TooNew(needed));
        }
        let envelope = Envelope {
            source,
            request,
            at: self.clock.now(),
            actor,
            command,
        };
        let deadline = Instant::now() + DEADLINE;
        let mut leader_seen_at = Instant::now();
        // Whether a leader may have received the command.
        let mut may_be_sent = false;
        loop {
            let attempt = tokio::time::timeout_at(deadline, self.attempt(&envelope)).await;
            match attempt {
                Ok(Ok(committed)) => {
                    if envelope.request.is_some() {
                        nube_failpoint::reach("request-committed");
                    }
                    return Ok(committed);
                }
                Ok(Err(error)) if is_final(&error) => return Err(Error::Refused(error)),
                Ok(Err(ProposeError::NotLeader { .. }))
                    if leader_seen_at.elapsed() >= LEADERLESS =>
                {
                    return Err(if may_be_sent {
                        Error::Unknown
                    } else {
                        Error::NoLeader
                    });
                }
                Ok(Err(ProposeError::NotLeader { .. })) => {}
                Ok(Err(_)) => {
                    may_be_sent = true;
                    leader_seen_at = Instant::now();
                }
                Err(_) => return Err(Error::Unknown),
            }
            if Instant::now() + PAUSE >= deadline {
                return Err(Error::Unknown);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Makes one attempt: appends if this member leads, and otherwise forwards to the leader.
    async fn attempt(&self, envelope: &Envelope) -> Result<Committed, ProposeError> {
        let status = self.raft.status();
        if status.is_leader() {
            return self.append(envelope.clone()).await;
        }
        let no_leader = ProposeError::NotLeader {
            leader: status.leader,
        };
        let route = status
            .leader
            .and_then(|id| Some((id, self.peers.channel(id)?)));
        let (leader, channel) = route.ok_or(no_leader)?;
        let committed = tokio::select! {
            committed = self.forward((leader, channel), envelope) => committed?,
            () = self.wait_until_deposed(leader) => return Err(ProposeError::UnknownOutcome),
        };
        // The caller must read its own write.
        self.views.applied(committed.index).await;
        Ok(committed)
    }

    /// Waits until `leader` is no longer the leader. A host that lost power does not close its
    /// connections, so its response would never arrive.
    async fn wait_until_deposed(&self, leader: u64) {
        tokio::time::sleep(LATE).await;
        let mut raft = self.raft.watch_status();
        let is_other = |status: &nube_consensus::Status| status.leader != Some(leader);
        let has_stopped = raft.wait_for(is_other).await.is_err();
        if has_stopped {
            // The deadline ends the call.
            std::future::pending::<()>().await;
        }
    }

    /// Returns the voters, and those of them without contact since this call started. Earlier
    /// contact does not count, because the member may have failed since.
    async fn find_silent_voters(&self) -> (Vec<u64>, Vec<u64>) {
        let begun = Instant::now();
        loop {
            tokio::time::sleep(PAUSE).await;
            let elapsed_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
            let status = self.raft.status();
            let voters: Vec<_> = status.members.iter().filter(|m| m.voter).collect();
            let is_silent = |member: &&&Member| {
                member
                    .last_contact_ms
                    .is_none_or(|age_ms| age_ms + STATUS_AGE_MS >= elapsed_ms)
            };
            let silent: Vec<u64> = voters.iter().filter(is_silent).map(|m| m.id).collect();
            if silent.is_empty() || elapsed_ms >= MEMBER_SILENT_MS {
                return (voters.iter().map(|m| m.id).collect(), silent);
            }
        }
    }

    /// Appends locally, if this member leads. The leader sets the timestamp and, for a member
    /// removal, the lists of voters.
    pub async fn append(&self, envelope: Envelope) -> Result<Committed, ProposeError> {
        self.append_when(None, envelope).await
    }

    /// Appends only while leading in `term`. A decision based on one term's heartbeats and leases
    /// must not be proposed in another term, even by the same member.
    pub async fn append_in(
        &self,
        term: u64,
        envelope: Envelope,
    ) -> Result<Committed, ProposeError> {
        self.append_when(Some(term), envelope).await
    }

    async fn append_when(
        &self,
        term: Option<u64>,
        mut envelope: Envelope,
    ) -> Result<Committed, ProposeError> {
        let at = self.clock.stamp(&self.views.now());
        envelope.at = at.ok_or(ProposeError::NotLeader { leader: None })?;
        if let Command::RemoveMember(command) = &mut envelope.command {
            (command.voters, command.silent) = self.find_silent_voters().await;
        }
        let begun = Instant::now();
        let bytes = codec::encode_envelope(&envelope).into();
        let answer = match term {
            Some(term) => self.raft.propose_in(term, bytes).await,
            None => self.raft.propose(bytes).await,
        };
        let result = match &answer {
            Ok(applied) if matches!(applied.reply, Outcome::Refused(_)) => "refused",
            Ok(_) => "committed",
            Err(_) => "failed",
        };
        metrics::events().proposed(result, begun.elapsed());
        let applied = answer?;
        Ok(Committed {
            index: applied.index,
            outcome: applied.reply,
        })
    }

    /// Sends the envelope to the leader over the shared stream. A traced or large command, or one
    /// in a cluster that is too old for the stream, gets a call of its own.
    async fn forward(
        &self,
        to: (u64, Channel),
        envelope: &Envelope,
    ) -> Result<Committed, ProposeError> {
        let proposal = ProposeRequest {
            envelope: codec::encode_envelope(envelope).into(),
        };
        let parent = trace::parent_of(&tracing::Span::current()).and_then(|text| text.parse().ok());
        let is_streamed = parent.is_none()
            && proposal.envelope.len() <= STREAMED_BYTES_MAX
            && version::current(&self.views.now()) >= STREAM_VERSION;
        let answer = if is_streamed {
            self.forwarder.propose(to, proposal).await
        } else {
            let mut request = tonic::Request::new(proposal);
            if let Some(parent) = parent {
                request.metadata_mut().insert(trace::TRACEPARENT, parent);
            }
            let (_, channel) = to;
            let answer = PeerServiceClient::new(channel).propose(request).await;
            answer.map(tonic::Response::into_inner)
        };
        let answer = answer.map_err(|status| {
            tracing::debug!("forwarding to the leader: {status}");
            // These two codes mean that nothing was appended. Any other error is inconclusive.
            match status.code() {
                Code::ResourceExhausted => ProposeError::Overloaded,
                Code::FailedPrecondition => ProposeError::StorageFull,
                _ => ProposeError::UnknownOutcome,
            }
        })?;
        let outcome = codec::decode_outcome(&answer.outcome).map_err(|error| {
            tracing::error!("the leader's answer cannot be read: {error}");
            ProposeError::UnknownOutcome
        })?;
        Ok(Committed {
            index: answer.index,
            outcome,
        })
    }
}
