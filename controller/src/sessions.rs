//! The agents that are connected to this controller: their health, leases and streams. `agents` has
//! the protocol.

mod ask;
pub mod attach;
pub mod lease;
mod overlay;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nube_proto::agent::v1::controller_message::Message;
use nube_proto::agent::v1::{ControllerMessage, OpenStream, StreamTraffic, open_stream};
use nube_scheduler::{Driver, Request};
use nube_state::Instance;
use nube_types::ability::{Abilities, Ability};
use nube_types::{InstanceId, NetworkId, NodeId, ProjectId};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tonic::Status;

use crate::placement;
use attach::{Attached, Waiting};
use lease::Leases;

/// Messages queued for one agent. A session that falls further behind is closed.
pub const SESSION_QUEUE: usize = 64;

pub type Down = Result<ControllerMessage, Status>;

/// Host problems and capabilities. The agent sends them to every controller, so they need no log
/// entry.
#[derive(Debug, Clone, Default)]
pub struct HostHealth {
    pub problems: Vec<nube_proto::v1::HostProblem>,
    pub capabilities: Vec<String>,
    pub processor: String,
    pub host_cpu_features: String,
    pub guest_cpu_features: String,
    pub overlay_address: String,
    pub name: String,
    /// The overlay addresses of the hosts with which this host's `WireGuard` handshakes fail.
    pub silent_peers: Vec<String>,
    /// The networks that the host has confirmed to be cut off for an exam.
    pub cut_off_networks: BTreeSet<NetworkId>,
    /// The instances that the host lists as running on a disk whose file was deleted.
    pub on_deleted_files: Vec<InstanceId>,
    /// This is `None` until the agent has listed its devices.
    pub pci_devices: Option<Vec<nube_proto::v1::PciDevice>>,
}

impl HostHealth {
    /// Returns whether the agent has an ability that it reports among its capabilities.
    pub fn can(&self, ability: Ability) -> bool {
        ability.is_among(Abilities::default(), &self.capabilities)
    }
}

/// The time since an agent's last message.
#[derive(Debug, Clone, Copy)]
pub struct Silence {
    pub lasts: Duration,
    /// The agent was registered when it sent the message. A new agent proves that its host is
    /// alive, but not that earlier guests are. Counting it would bill them for the host's downtime.
    pub is_known: bool,
}

struct Session {
    /// Distinguishes a newer session of the same node from an older one.
    number: u64,
    /// Stream requests have their own queue, and senders wait while it is full. Otherwise tenants
    /// could overflow the session queue and close the session.
    streams: mpsc::Sender<Down>,
    /// Makes the session look at the newest view.
    woken: Arc<Notify>,
    /// Absent before the agent's first message.
    health: Option<HostHealth>,
    opened_at: Instant,
    /// The agent is the host's current one, and has proved that it has the host's data.
    is_accepted: bool,
}

struct Registry {
    /// Origin of the lease clock.
    begun: Instant,
    leases: Leases,
    sessions: BTreeMap<NodeId, Session>,
    /// Connected nodes that have a problem or lack a capability.
    impaired: BTreeSet<NodeId>,
    /// Time of the last message, and whether the state knew the agent that sent it. It outlives the
    /// session, so a restarting agent is not yet silent. The clock is monotonic, so a wall clock
    /// jump has no effect.
    heard: BTreeMap<NodeId, (Instant, bool)>,
    opened: u64,
}

impl Registry {
    fn health(&self, node: NodeId) -> Option<HostHealth> {
        let mut health = self.sessions.get(&node)?.health.clone()?;
        health.problems.extend(self.overlay_problem(node));
        Some(health)
    }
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

/// The agent sessions of this controller. Cheap to clone.
#[derive(Clone, Default)]
pub struct Agents {
    registry: Arc<Mutex<Registry>>,
    waiting: Waiting,
}

impl Agents {
    fn with<T>(&self, action: impl FnOnce(&mut Registry) -> T) -> T {
        action(&mut self.registry.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers a session, replacing an older one of the same node, and returns its number.
    pub(crate) fn enter(
        &self,
        node: NodeId,
        streams: mpsc::Sender<Down>,
        woken: Arc<Notify>,
    ) -> u64 {
        self.with(|registry| {
            registry.opened += 1;
            let number = registry.opened;
            registry.sessions.insert(
                node,
                Session {
                    number,
                    streams,
                    woken,
                    health: None,
                    opened_at: Instant::now(),
                    is_accepted: false,
                },
            );
            number
        })
    }

    /// Removes the session with this number, unless a newer one has replaced it.
    pub(crate) fn leave(&self, node: NodeId, number: u64) {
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

    pub(crate) fn wake(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.with(|registry| {
            let sessions = nodes
                .into_iter()
                .filter_map(|node| registry.sessions.get(&node));
            sessions.for_each(|session| session.woken.notify_one());
        });
    }

    pub(crate) fn wake_all(&self) {
        self.with(|registry| {
            registry
                .sessions
                .values()
                .for_each(|session| session.woken.notify_one())
        });
    }

    pub(crate) fn record_contact(&self, node: NodeId, number: u64, is_known: bool) {
        self.with(|registry| {
            let session = registry.sessions.get_mut(&node);
            if let Some(session) = session.filter(|session| session.number == number) {
                session.is_accepted = true;
                registry.heard.insert(node, (Instant::now(), is_known));
            }
        });
    }

    pub(crate) fn set_health(&self, node: NodeId, number: u64, health: HostHealth) {
        self.with(|registry| {
            let session = registry.sessions.get_mut(&node);
            let Some(session) = session.filter(|session| session.number == number) else {
                return;
            };
            let is_current = health.can(Ability::RequiresKvm) && health.can(Ability::RunsHardware3);
            let is_sound = health.problems.is_empty() && health.silent_peers.is_empty();
            match is_sound && is_current {
                true => registry.impaired.remove(&node),
                false => registry.impaired.insert(node),
            };
            session.health = Some(health);
        });
    }

    /// Returns whether the host's agent has a session with this controller.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.with(|registry| registry.sessions.contains_key(&node))
    }

    /// Returns a host's health, which is empty if its agent is not connected to this controller.
    pub fn health(&self, node: NodeId) -> HostHealth {
        let health = self.with(|registry| registry.health(node));
        health.unwrap_or_default()
    }

    /// Returns whether the host is connected, and has confirmed that the network is cut off.
    pub fn has_cut_off(&self, node: NodeId, network: NetworkId) -> bool {
        self.with(|registry| {
            let health = registry
                .sessions
                .get(&node)
                .and_then(|session| session.health.as_ref());
            health.is_some_and(|health| health.cut_off_networks.contains(&network))
        })
    }

    /// Hosts to use only if no other fits: they cannot start such an instance, or their agent is
    /// too old to protect it or to give it the latest hardware.
    pub fn to_avoid(&self, request: &Request) -> Vec<NodeId> {
        let is_container = request.driver == Driver::Container;
        let needs_kvm = !is_container && placement::needs(request).requires_kvm();
        let is_avoided = |health: &HostHealth| {
            let mut problems = health.problems.iter();
            let is_stopped = problems.any(|problem| problem.avoided && problem.harms(is_container));
            let cannot_require_kvm = needs_kvm && !health.can(Ability::RequiresKvm);
            let has_old_hardware = !is_container && !health.can(Ability::RunsHardware3);
            is_stopped || cannot_require_kvm || has_old_hardware
        };
        self.with(|registry| {
            let impaired = registry.impaired.iter().copied();
            let harmed = impaired.filter(|node| {
                let health = registry
                    .sessions
                    .get(node)
                    .and_then(|session| session.health.as_ref());
                let is_cut_off = registry
                    .overlay_problem(*node)
                    .is_some_and(|problem| problem.avoided);
                is_cut_off || health.is_some_and(is_avoided)
            });
            harmed.collect()
        })
    }

    /// Calls `work` with the leases and the lease clock. It must be quick: it blocks all sessions.
    pub(crate) fn leases<T>(&self, work: impl FnOnce(&mut Leases, u64) -> T) -> T {
        self.with(|registry| {
            let now_ms = u64::try_from(registry.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
            work(&mut registry.leases, now_ms)
        })
    }

    pub fn connected(&self) -> usize {
        self.with(|registry| registry.sessions.len())
    }

    /// Time since the last message of each node that has ever sent one.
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
        let place = (instance.node, instance.project, instance.id);
        self.open_stream_to(place, kind, wait).await
    }

    pub async fn open_stream_to(
        &self,
        place: (NodeId, ProjectId, InstanceId),
        kind: open_stream::Kind,
        wait: Duration,
    ) -> Result<Attached, Status> {
        self.open_metered_stream(place, kind, None, wait).await
    }

    /// With `traffic`, the host bills and limits the stream's bytes.
    pub async fn open_metered_stream(
        &self,
        (node, project, instance): (NodeId, ProjectId, InstanceId),
        kind: open_stream::Kind,
        traffic: Option<StreamTraffic>,
        wait: Duration,
    ) -> Result<Attached, Status> {
        let absent = || Status::unavailable("the instance's host is not connected; try again");
        // A host with the wrong data must not serve backups or copies of its disks.
        let is_inventory = matches!(kind, open_stream::Kind::Inventory(_));
        let streams = self.with(|registry| {
            registry
                .sessions
                .get(&node)
                .filter(|session| session.is_accepted || is_inventory)
                .map(|session| session.streams.clone())
        });
        let streams = streams.ok_or_else(absent)?;
        let ticket = self.waiting.register(node, project)?;
        let message = Message::OpenStream(OpenStream {
            stream_id: ticket.id().to_owned(),
            instance_id: instance.to_string(),
            kind: Some(kind),
            project_id: project.to_string(),
            traffic,
        });
        let message = ControllerMessage {
            message: Some(message),
        };
        streams.send(Ok(message)).await.map_err(|_| absent())?;
        ticket.attached(wait + attach::GRACE).await
    }

    pub fn waiting(&self) -> &Waiting {
        &self.waiting
    }
}
