//! Hosts: the sessions of agents with this controller, what they are told and
//! what they say. Every agent has a session with every controller; only the
//! leader speaks of wishes and listens to reports.

pub mod attach;
pub mod desired;
pub mod facts;
pub mod lease;
pub mod networks;
mod news;
pub mod protocol;
pub mod service;
pub mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nube_proto::agent::v1::controller_message::Message;
use nube_proto::agent::v1::{ControllerMessage, OpenStream, open_stream};
use nube_proto::host::{CAPABILITIES, REQUIRES_KVM};
use nube_scheduler::{Driver, Request};
use nube_state::Instance;
use nube_types::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use crate::placement;
use crate::reconcile::Silence;
use attach::{Attached, Waiting};
use lease::Leases;

/// Messages that may wait for one agent; a session that is further behind is
/// broken and ends.
pub const SESSION_QUEUE: usize = 64;

/// What an agent is sent in its session.
pub type Down = Result<ControllerMessage, Status>;

/// What an agent reports beside its node's facts. Every controller hears it from the agent
/// itself, so it needs no log entry.
#[derive(Debug, Clone, Default)]
pub struct HostHealth {
    pub problems: Vec<nube_proto::v1::HostProblem>,
    pub capabilities: Vec<String>,
}

/// One live session.
struct Session {
    /// Tells a newer session of the same node from an older one.
    number: u64,
    /// Requests for streams have a queue of their own. Tenants fill it, and whoever finds
    /// it full waits; in the session's own queue they would end the session.
    streams: mpsc::Sender<Down>,
    /// Absent before the agent's first message.
    health: Option<HostHealth>,
}

struct Registry {
    /// Zero of the clock that leases count by.
    begun: Instant,
    leases: Leases,
    sessions: BTreeMap<NodeId, Session>,
    /// Those of `sessions` whose host has a problem or lacks a capability.
    impaired: BTreeSet<NodeId>,
    /// Outlives the session: an agent that restarts is not silent yet. By the
    /// monotonic clock: a jump of the wall clock silences nobody. With it, whether the
    /// state knew the agent that spoke.
    heard: BTreeMap<NodeId, (Instant, bool)>,
    opened: u64,
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            begun: Instant::now(),
            leases: Leases::default(),
            sessions: BTreeMap::new(),
            impaired: BTreeSet::new(),
            heard: BTreeMap::new(),
            opened: 0,
        }
    }
}

/// The sessions with this controller; cheap to clone.
#[derive(Clone, Default)]
pub struct Agents {
    registry: Arc<Mutex<Registry>>,
    waiting: Waiting,
}

impl Agents {
    fn with<T>(&self, look: impl FnOnce(&mut Registry) -> T) -> T {
        look(&mut self.registry.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A new session takes the place of an older one of the same node.
    fn enter(&self, node: NodeId, streams: mpsc::Sender<Down>) -> u64 {
        self.with(|registry| {
            registry.opened += 1;
            let number = registry.opened;
            registry.sessions.insert(
                node,
                Session {
                    number,
                    streams,
                    health: None,
                },
            );
            number
        })
    }

    fn leave(&self, node: NodeId, number: u64) {
        self.with(|registry| {
            if registry
                .sessions
                .get(&node)
                .is_some_and(|session| session.number == number)
            {
                registry.sessions.remove(&node);
                registry.impaired.remove(&node);
            }
        });
    }

    fn heard(&self, node: NodeId, number: u64, is_known: bool) {
        self.with(|registry| {
            if registry
                .sessions
                .get(&node)
                .is_some_and(|session| session.number == number)
            {
                registry.heard.insert(node, (Instant::now(), is_known));
            }
        });
    }

    fn set_health(&self, node: NodeId, number: u64, health: HostHealth) {
        self.with(|registry| {
            let session = registry.sessions.get_mut(&node);
            let Some(session) = session.filter(|session| session.number == number) else {
                return;
            };
            let has = |name: &&str| health.capabilities.iter().any(|has| has == name);
            match health.problems.is_empty() && CAPABILITIES.iter().all(has) {
                true => registry.impaired.remove(&node),
                false => registry.impaired.insert(node),
            };
            session.health = Some(health);
        });
    }

    /// Empty if the agent is not connected to this controller.
    #[must_use]
    pub fn health(&self, node: NodeId) -> HostHealth {
        let health = self.with(|registry| registry.sessions.get(&node)?.health.clone());
        health.unwrap_or_default()
    }

    /// The hosts that get such an instance only if no other fits: those that cannot start
    /// it, and those whose agent is too old to protect it.
    #[must_use]
    pub fn to_avoid(&self, request: &Request) -> Vec<NodeId> {
        let is_container = request.driver == Driver::Container;
        let needs_kvm = !is_container && placement::needs(request).requires_kvm();
        let is_avoided = |health: &HostHealth| {
            let mut problems = health.problems.iter();
            problems.any(|problem| problem.avoided && problem.stops(is_container))
                || needs_kvm && !health.capabilities.iter().any(|has| has == REQUIRES_KVM)
        };
        self.with(|registry| {
            let health = |node: &NodeId| registry.sessions.get(node)?.health.as_ref();
            let impaired = registry.impaired.iter().copied();
            impaired
                .filter(|node| health(node).is_some_and(is_avoided))
                .collect()
        })
    }

    /// The leases, and what time it is for them. Keep it short: all sessions wait.
    pub(crate) fn leases<T>(&self, work: impl FnOnce(&mut Leases, u64) -> T) -> T {
        self.with(|registry| {
            let now_ms = u64::try_from(registry.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
            work(&mut registry.leases, now_ms)
        })
    }

    /// How many agents have a session with this controller.
    #[must_use]
    pub fn connected(&self) -> usize {
        self.with(|registry| registry.sessions.len())
    }

    /// For how long each node that ever spoke has been silent.
    #[must_use]
    pub fn silence(&self) -> BTreeMap<NodeId, Silence> {
        let silence = |(at, is_known): &(Instant, bool)| Silence {
            lasts: at.elapsed(),
            is_known: *is_known,
        };
        self.with(|registry| {
            let heard = registry.heard.iter();
            heard.map(|(node, heard)| (*node, silence(heard))).collect()
        })
    }

    /// Asks a node's agent for a byte stream and waits until it attaches.
    pub async fn open_stream(
        &self,
        instance: &Instance,
        kind: open_stream::Kind,
        wait: Duration,
    ) -> Result<Attached, Status> {
        let absent = || Status::unavailable("the instance's host is not connected; try again");
        let node = instance.node;
        let streams = self.with(|r| r.sessions.get(&node).map(|s| s.streams.clone()));
        let streams = streams.ok_or_else(absent)?;
        let ticket = self.waiting.register(node, instance.project)?;
        let message = Message::OpenStream(OpenStream {
            stream_id: ticket.id().to_owned(),
            instance_id: instance.id.to_string(),
            kind: Some(kind),
        });
        let message = ControllerMessage {
            message: Some(message),
        };
        streams.send(Ok(message)).await.map_err(|_| absent())?;
        ticket.attached(wait + attach::GRACE).await
    }

    /// Where agents attach.
    #[must_use]
    pub fn waiting(&self) -> &Waiting {
        &self.waiting
    }
}
