//! Runs an [`AgentSession`] on a gRPC stream and performs its outputs.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nube_proto::agent::v1::controller_message::Message;
use nube_proto::agent::v1::{AgentMessage, ControllerMessage, RenewNow, agent_message};
use nube_state::cluster::ca;
use nube_state::{Command, Envelope};
use nube_types::NodeId;
use tokio::sync::{Notify, mpsc};
use tonic::{Status, Streaming};

use super::cache::Cache;
use super::full_reports::Place;
use super::protocol::{AgentSession, ControllerView, Input, Output, Proposed};
use super::service::check_current;
use crate::context::SharedContext;
use crate::metrics;
use crate::replica::clock::mono_ms;
use crate::sessions::Down;

/// Without messages, a session looks at the view this often, to notice that its host was removed.
const IDLE: Duration = Duration::from_millis(1_500);
/// The heartbeats of all hosts within this time share one confirmation of leadership.
const CONFIRM_EVERY_MS: u64 = 50;
/// A host needs two renewals to confirm a CA: one to get its certificate, and one to show it.
const RENEW_AGAIN: Duration = Duration::from_secs(2);

pub struct Session {
    pub context: SharedContext,
    pub cache: Arc<Cache>,
    pub(super) place: Arc<Place>,
    /// From the agent's certificate, as is `installation`.
    pub node: NodeId,
    pub installation: u64,
    /// The CA that has signed the agent's certificate.
    pub signer: Option<ca::Fingerprint>,
    pub down: mpsc::Sender<Down>,
    /// Requests to the agent to open streams to its guests.
    pub streams: mpsc::Sender<Down>,
}

type Work<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

/// Operations in flight. They are polled alongside the stream, so they never block the agent's
/// messages.
#[derive(Default)]
struct UnderWay {
    proposal: Work<Proposed>,
    confirmation: Work<bool>,
}

enum Event {
    LeaderView,
    Received(Box<AgentMessage>),
    Proposed(Proposed),
    Confirmed(bool),
    Over,
}

/// Waits for the work and clears it. Without work it never returns, so `select!` ignores it.
async fn completion<T>(work: &mut Work<T>) -> T {
    let answer = match work {
        Some(work) => work.await,
        None => pending().await,
    };
    *work = None;
    answer
}

impl Session {
    /// Runs until either side ends.
    pub async fn run(self, mut up: Streaming<AgentMessage>) {
        let woken = Arc::new(Notify::new());
        let number = self
            .context
            .agents
            .enter(self.node, self.streams.clone(), Arc::clone(&woken));
        tracing::info!(node = %self.node, "agent connected");
        let ended = self.serve(&mut up, number, &woken).await;
        self.context.agents.leave(self.node, number);
        match ended {
            Ok(()) => tracing::info!(node = %self.node, "agent disconnected"),
            Err(status) => {
                tracing::info!(node = %self.node, "agent session ended: {status}");
                // Best effort: the agent may be gone already.
                let _ = self.down.try_send(Err(status));
            }
        }
    }

    async fn serve(
        &self,
        up: &mut Streaming<AgentMessage>,
        number: u64,
        woken: &Notify,
    ) -> Result<(), Status> {
        let context = &self.context;
        let mut agent_session = AgentSession::new(self.node, context.config.id, context.secret());
        agent_session.console_url = context.config.console_url().unwrap_or_default();
        let mut under_way = UnderWay::default();
        let mut event = Event::LeaderView;
        let mut asked_to_renew: Option<Instant> = None;
        loop {
            check_current(&context.views.now(), self.node, self.installation)?;
            if let Event::Received(received) = &event
                && let Some(message) = &received.message
            {
                self.place.note_received(message);
                if let agent_message::Message::Hello(hello) = message {
                    let health = super::facts::health_of_host(hello);
                    context.agents.set_health(self.node, number, health);
                }
            }
            let Some(outputs) = self.handle(&mut agent_session, event) else {
                return Ok(());
            };
            for output in outputs {
                self.perform(output, number, &mut under_way)?;
            }
            if self.must_renew() && asked_to_renew.is_none_or(|at| at.elapsed() >= RENEW_AGAIN) {
                asked_to_renew = Some(Instant::now());
                self.send(Message::RenewNow(RenewNow {}))?;
            }
            event = tokio::select! {
                message = up.message() => message?.map_or(Event::Over, |m| Event::Received(Box::new(m))),
                proposed = completion(&mut under_way.proposal) => Event::Proposed(proposed),
                confirmed = completion(&mut under_way.confirmation) => Event::Confirmed(confirmed),
                () = woken.notified() => Event::LeaderView,
                () = tokio::time::sleep(IDLE) => Event::LeaderView,
                () = self.down.closed() => Event::Over,
            };
        }
    }

    /// Returns whether the host has yet to confirm the newest CA, and can do so by a renewal.
    fn must_renew(&self) -> bool {
        let state = self.context.views.now();
        let Some((rotation, host)) = ca::last(&state).zip(state.nodes.get(&self.node)) else {
            return false;
        };
        let can_get_new = !rotation.is_after_leak || self.signer == Some(rotation.new_ca);
        rotation.awaits(host) && can_get_new && self.context.raft.status().leader_ready
    }

    /// Passes an event to the state machine. Returns `None` if the session is over.
    fn handle(&self, agent_session: &mut AgentSession, event: Event) -> Option<Vec<Output>> {
        let context = &self.context;
        let status = context.raft.status();
        let state = context.views.now();
        agent_session.secret = context.keyring.in_state(&state);
        let controller_view = ControllerView {
            state: &state,
            cache: &self.cache,
            leader_ready: status.leader_ready,
            term: status.term,
        };
        Some(match event {
            Event::LeaderView => agent_session.handle(controller_view, Input::LeaderView),
            Event::Received(message) => agent_session.handle(controller_view, Input::Up(message)),
            Event::Proposed(proposed) => {
                agent_session.handle(controller_view, Input::Proposed(proposed))
            }
            Event::Confirmed(confirmed) => context.agents.leases(|leases, now_ms| {
                let confirmed = Input::Confirmed {
                    confirmed,
                    leases,
                    now_ms,
                };
                agent_session.handle(controller_view, confirmed)
            }),
            Event::Over => return None,
        })
    }

    fn perform(&self, output: Output, number: u64, under_way: &mut UnderWay) -> Result<(), Status> {
        match output {
            Output::Down(message) => {
                if matches!(&message, Message::HeartbeatAck(ack) if ack.lease.is_some()) {
                    metrics::events().leases_granted.inc();
                }
                self.place.note_sent(&message);
                self.send(message)?;
            }
            Output::Heard { is_known } => self
                .context
                .agents
                .record_contact(self.node, number, is_known),
            Output::Propose(command) => {
                let context = Arc::clone(&self.context);
                let place = Arc::clone(&self.place);
                let node = self.node;
                under_way.proposal = Some(Box::pin(async move {
                    let _turn = place.turn(&command).await;
                    propose(context, node, *command).await
                }));
            }
            Output::Confirm => {
                let raft = self.context.raft.clone();
                // Wait for the next multiple of the interval, as every other session does.
                let wait_ms = CONFIRM_EVERY_MS - mono_ms() % CONFIRM_EVERY_MS;
                let confirmation = async move {
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    raft.read_index().await.is_ok()
                };
                under_way.confirmation = Some(Box::pin(confirmation));
            }
            Output::End(status) => return Err(status),
        }
        Ok(())
    }

    fn send(&self, message: Message) -> Result<(), Status> {
        let message = ControllerMessage {
            message: Some(message),
        };
        // A full queue means that the agent is not reading. Make it reconnect.
        self.down
            .try_send(Ok(message))
            .map_err(|_| Status::resource_exhausted("agent too slow"))
    }
}

async fn propose(context: SharedContext, node: NodeId, command: Command) -> Proposed {
    let envelope = Envelope {
        source: None,
        request: None,
        at: context.clock.now(),
        actor: format!("agent/{node}"),
        command,
    };
    match context.proposer.append(envelope).await {
        Ok(committed) => Proposed::Applied(committed.outcome),
        Err(error) => {
            tracing::debug!(%node, "not committed: {error}");
            Proposed::Lost
        }
    }
}
