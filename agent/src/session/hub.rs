//! Decides which leader to follow and what to report. No I/O; both the shell (`session.rs`) and the
//! simulator run it.
//!
//! Outputs are executed in order and have no result. A message that cannot be sent is dropped,
//! because reports and heartbeats are repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use nube_proto::agent::v1::ProxySettings;
use nube_proto::agent::v1::controller_message::Message;
use nube_proto::agent::v1::{
    AgentMessage, Desired, DesiredNetworks, Heartbeat, HeartbeatAck, NetworkChanges, agent_message,
};
use nube_types::InstanceId;
use nube_types::limits::HEARTBEAT_MS;

use super::data::{self, Data};
use super::roster::Roster;
use super::rules::{Leadership, LinkId};
use super::streams::{Streams, Taken};
use crate::guest::GuestSpec;
use crate::network::mirror;
use crate::reconciler::convert;
use crate::reconciler::instance::DesiredInstance;
use crate::reconciler::lease::{Held, Lease};
use crate::reconciler::report::{Outbox, View};
use crate::sleep::SleepSettings;
use crate::storage;

/// Required interval of [`HubInput::Tick`], which drives heartbeats, resends and the ageing of
/// leadership claims.
pub const TICK_MS: u64 = 250;

#[derive(Debug)]
pub enum HubInput<'a> {
    /// A session has opened, and only the agent's `Hello` has been sent.
    LinkUp(LinkId),
    LinkDown(LinkId),
    Received(LinkId, Message),
    /// The state to report has changed.
    View(&'a View),
    /// A message for the leader. Dropped if there is none.
    Tell(Box<agent_message::Message>),
    /// The result of [`HubOutput::Data`].
    Data(data::Answer),
    Tick,
}

/// Actions, to be executed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum HubOutput {
    /// Send to this controller, unless its queue is full.
    Send(LinkId, Box<AgentMessage>),
    /// The leader's list of this node's instances, for the reconciler.
    Obey {
        desired_list: Vec<DesiredInstance>,
        /// If the list has only changes: the instances that have left it.
        unlisted: Option<Vec<InstanceId>>,
        /// How often this node had been fenced when the list was read.
        fence_epoch: u64,
    },
    /// The volumes and moves of the same list, before `Obey`. Left out while there are none, and
    /// if the leader says that they are the same.
    Storage(Arc<storage::Desired>),
    /// For each instance of the same list, before both.
    Sleep(Vec<(InstanceId, SleepSettings)>),
    /// The VMs whose boot snapshots to build.
    Warm(Vec<GuestSpec>),
    /// For the network task.
    Networks(NetworkChanges),
    /// The leader has sent new settings, which the proxy's task stores and applies.
    Proxy(ProxySettings),
    /// The digest of the named stream is not the leader's.
    Mismatch(&'static str),
    /// A lease from the leader, for the reconciler.
    Lease(Held),
    /// The leader has committed that these instances were found dead.
    Told(Vec<InstanceId>),
    /// Store the leader's term. A failure can be ignored: the term only guards against a deposed
    /// leader right after a restart.
    NoteTerm(u64),
    /// Store the controllers' addresses.
    NoteControllers(Vec<String>),
    /// Do this with the host's files, and answer with [`HubInput::Data`].
    Data(data::Request),
}

pub struct Hub {
    leadership: Leadership,
    streams: Streams,
    outbox: Outbox,
    links: BTreeMap<LinkId, Link>,
    leader: Option<LinkId>,
    roster: Roster,
    view: View,
    /// Sequence of the last heartbeat, counted across all links.
    beats: u64,
    lease: Lease,
    has_storage: bool,
    /// Without it, heartbeats carry no proof, like those of an agent before 0.5.0.
    data: Option<Data>,
    outputs: Vec<HubOutput>,
}

#[derive(Default)]
struct Link {
    /// The latest complete list from this controller. Held until the link becomes the leader, which
    /// may happen after the list arrives.
    desired: Option<Desired>,
    /// The same for networks.
    networks: Option<DesiredNetworks>,
    /// Its list of controllers.
    controllers: Vec<String>,
    /// False for a controller of 0.2.0.
    sends_changes: bool,
    /// When the next heartbeat is due.
    beat_at_ms: u64,
}

impl Hub {
    /// Starts without a leader. `obeyed_term` is the stored term and `view` the recovered state.
    pub fn recover(agent_epoch: u64, obeyed_term: u64, roster: Roster, view: View) -> Self {
        Self {
            leadership: Leadership::new(obeyed_term),
            streams: Streams::default(),
            outbox: Outbox::new(agent_epoch),
            links: BTreeMap::new(),
            leader: None,
            roster,
            view,
            beats: 0,
            lease: Lease::default(),
            has_storage: false,
            data: None,
            outputs: Vec::new(),
        }
    }

    /// Lets the heartbeats prove the host's data.
    pub fn with_data(self, data: Data) -> Self {
        Self {
            data: Some(data),
            ..self
        }
    }

    /// See [`Data::on_deleted_files`].
    pub fn on_deleted_files(&self) -> Vec<InstanceId> {
        let data = self.data.as_ref();
        data.map_or_else(Vec::new, |data| data.on_deleted_files(&self.view))
    }

    pub fn leader(&self) -> Option<LinkId> {
        self.leader
    }

    pub fn obeyed_term(&self) -> u64 {
        self.leadership.obeyed_term()
    }

    /// See [`Streams::revisions`].
    pub fn revisions(&self) -> [u64; 2] {
        self.streams.revisions()
    }

    pub fn awaits_acknowledgement(&self) -> bool {
        self.outbox.is_under_way()
    }

    /// Handles one input. `now_ms` must not decrease.
    pub fn handle(&mut self, now_ms: u64, input: HubInput<'_>) -> Vec<HubOutput> {
        match input {
            HubInput::LinkUp(link) => {
                self.forget_link(link);
                let beat_at_ms = now_ms;
                self.links.insert(
                    link,
                    Link {
                        beat_at_ms,
                        ..Link::default()
                    },
                );
            }
            HubInput::LinkDown(link) => self.forget_link(link),
            HubInput::Received(link, message) => self.handle_message(now_ms, link, message),
            HubInput::View(view) => self.view.clone_from(view),
            HubInput::Tell(for_leader) => {
                let send = |link| HubOutput::Send(link, message(*for_leader));
                self.outputs.extend(self.leader.map(send));
            }
            HubInput::Data(answer) => {
                if let Some(data) = &mut self.data {
                    data.take(now_ms, answer);
                }
            }
            HubInput::Tick => {}
        }
        self.elect(now_ms);
        let check = self.data.as_mut().and_then(|data| data.due_check(now_ms));
        self.outputs.extend(check.map(HubOutput::Data));
        self.update_roster(now_ms);
        self.send_heartbeats(now_ms);
        self.report(now_ms);
        std::mem::take(&mut self.outputs)
    }

    fn forget_link(&mut self, link: LinkId) {
        self.links.remove(&link);
        self.leadership.closed(link);
        if self.leader == Some(link) {
            self.leader = None;
            self.lease.obey_another();
        }
    }

    fn handle_message(&mut self, now_ms: u64, from: LinkId, message: Message) {
        let Some(link) = self.links.get_mut(&from) else {
            // A late message from a closed session.
            return;
        };
        let leads = self.leader == Some(from);
        match message {
            Message::Leadership(claim) => {
                link.controllers = claim.controllers;
                link.sends_changes = claim.sends_changes;
                self.leadership
                    .record_claim(from, claim.leader, claim.term, now_ms);
            }
            Message::Desired(desired) if leads => self.accept_desired(desired),
            Message::Desired(desired) => {
                link.desired = Some(desired).filter(|desired| desired.since == 0)
            }
            Message::NetworkChanges(changes) if leads => self.obey_networks(changes),
            Message::Networks(networks) if leads => {
                self.obey_networks(mirror::from_complete(networks))
            }
            Message::Networks(networks) => link.networks = Some(networks),
            // The link handles it, because it needs a connection of its own.
            Message::RenewNow(_) => {}
            // These are taken from any link: only a leader sends them, and this host may not have
            // chosen that leader yet.
            Message::Proxy(settings) => self.outputs.push(HubOutput::Proxy(settings)),
            Message::WarmImages(warm) => {
                let specs = warm.specs.into_iter().map(convert::warm);
                // A newer controller may list an image that this agent cannot use.
                self.outputs
                    .push(HubOutput::Warm(specs.flatten().collect()));
            }
            Message::ReportAck(ack) if leads && self.has_desired(ack.desired_revision) => {
                let told_dead = self.outbox.acked(ack.agent_epoch, ack.sequence);
                if !told_dead.is_empty() {
                    self.outputs.push(HubOutput::Told(told_dead));
                }
            }
            Message::HeartbeatAck(ack) if leads => self.handle_heartbeat_ack(&ack),
            // A former leader's messages do not count. The link handles streams.
            Message::ReportAck(_)
            | Message::HeartbeatAck(_)
            | Message::NetworkChanges(_)
            | Message::OpenStream(_) => {}
        }
    }

    /// Returns whether the desired state has reached this revision. A lease or an acknowledgement
    /// lets guests start, so it counts only with the list that it came after.
    fn has_desired(&self, revision: u64) -> bool {
        let [desired_revision, _] = self.revisions();
        desired_revision >= revision
    }

    fn handle_heartbeat_ack(&mut self, ack: &HeartbeatAck) {
        if let Some(grant) = ack.lease
            && self.has_desired(ack.desired_revision())
            && self
                .lease
                .granted(ack.sequence, grant.fence_epoch, grant.duration_ms)
        {
            self.outputs.extend(self.lease.held().map(HubOutput::Lease));
        }
        if let (Some(data), Some(count)) = (&mut self.data, ack.renew_mark_after) {
            self.outputs
                .extend(data.renewal(count).map(HubOutput::Data));
        }
        self.resume(Some(ack));
    }

    fn leader_sends_changes(&self) -> bool {
        let link = self.leader.and_then(|link| self.links.get(&link));
        link.is_some_and(|link| link.sends_changes)
    }

    /// Asks the leader to continue the streams from this host's revisions, if that is needed.
    fn resume(&mut self, answer: Option<&HeartbeatAck>) {
        if let Some(link) = self.leader.filter(|_| self.leader_sends_changes())
            && let Some(resume) = self.streams.resume(self.beats, answer)
        {
            let resume = message(agent_message::Message::Resume(resume));
            self.outputs.push(HubOutput::Send(link, resume));
        }
    }

    /// Handles a stream's verdict on a message, and returns whether to act on the message.
    fn should_apply(&mut self, stream: &'static str, revision: u64, taken: Taken) -> bool {
        match taken {
            Taken::No => tracing::warn!(stream, revision, "ignored a message that is out of order"),
            Taken::WithMismatch => self.outputs.push(HubOutput::Mismatch(stream)),
            // A message of 0.2.0 has no checksums.
            Taken::Yes if !self.leader_sends_changes() => self.streams.interrupt(),
            Taken::Yes => {}
        }
        taken != Taken::No
    }

    /// Chooses the leader to follow. A new one gets a full report, and its held lists are applied.
    fn elect(&mut self, now_ms: u64) {
        let before = self.leadership.obeyed_term();
        let leader = self
            .leadership
            .leader(now_ms)
            .filter(|link| self.links.contains_key(link));
        let term = self.leadership.obeyed_term();
        if term != before {
            self.outputs.push(HubOutput::NoteTerm(term));
            self.lease.obey_another();
            if term < before {
                tracing::warn!(
                    term,
                    before,
                    "following an unchallenged leader with a lower term: the cluster was restored"
                );
                self.streams.reset();
            }
        }
        let is_same = std::mem::replace(&mut self.leader, leader) == leader;
        if !is_same || term != before {
            self.resume(None);
        }
        if is_same {
            return;
        }
        self.lease.obey_another();
        self.outbox.restart();
        let Some(link) = leader else {
            tracing::warn!("no leader: guests keep running");
            return;
        };
        tracing::info!(link, term, "following a leader");
        let Some(waiting) = self.links.get_mut(&link) else {
            return;
        };
        let desired = waiting.desired.take();
        let networks = waiting.networks.take();
        if let Some(networks) = networks {
            self.obey_networks(mirror::from_complete(networks));
        }
        if let Some(desired) = desired {
            self.accept_desired(desired);
        }
    }

    fn obey_networks(&mut self, changes: NetworkChanges) {
        let taken = self.streams.take_networks(&changes);
        if self.should_apply("networks", changes.revision, taken) {
            self.outputs.push(HubOutput::Networks(changes));
        }
    }

    fn accept_desired(&mut self, desired: Desired) {
        let taken = self.streams.take_desired(&desired);
        if !self.should_apply("instances", desired.revision, taken) {
            return;
        }
        if let Some(data) = &mut self.data {
            data.follow(&desired);
        }
        self.outputs.push(HubOutput::Sleep(
            desired
                .instances
                .iter()
                .filter_map(SleepSettings::from_desired)
                .collect(),
        ));
        let has_storage = !desired.volumes.is_empty() || !desired.moves.is_empty();
        // An empty list is passed on once, after the last volume or move has gone.
        if !desired.same_storage
            && (std::mem::replace(&mut self.has_storage, has_storage) || has_storage)
        {
            let storage = storage::convert::desired(desired.volumes, desired.moves);
            self.outputs.push(HubOutput::Storage(Arc::new(storage)));
        }
        let mut desired_list = Vec::with_capacity(desired.instances.len());
        for instance in desired.instances {
            match convert::desired_instance(instance) {
                Ok(desired) => desired_list.push(desired),
                Err(reason) => tracing::error!(reason, "ignored an instance without a valid id"),
            }
        }
        let unlisted = desired.unlisted.into_iter().map(InstanceId);
        self.outputs.push(HubOutput::Obey {
            desired_list,
            unlisted: (desired.since > 0).then(|| unlisted.collect()),
            fence_epoch: desired.fence_epoch,
        });
    }

    /// Updates the roster from the leader's list of controllers.
    fn update_roster(&mut self, now_ms: u64) {
        let leader = self.leader.and_then(|link| self.links.get(&link));
        let from_leader = leader.map(|link| link.controllers.as_slice());
        let others: Vec<&[String]> = self
            .links
            .values()
            .map(|link| link.controllers.as_slice())
            .collect();
        if let Some(list) = self.roster.follow(from_leader, &others, now_ms) {
            self.outputs.push(HubOutput::NoteControllers(list));
        }
    }

    /// Heartbeats go to all controllers, because any of them may lead next.
    fn send_heartbeats(&mut self, now_ms: u64) {
        for (link, state) in &mut self.links {
            if now_ms < state.beat_at_ms {
                continue;
            }
            // Keep the schedule even if this tick is late. After a long pause, send one heartbeat
            // rather than all that were missed.
            let next_ms = state.beat_at_ms.saturating_add(HEARTBEAT_MS);
            state.beat_at_ms = if next_ms > now_ms {
                next_ms
            } else {
                now_ms.saturating_add(HEARTBEAT_MS)
            };
            self.beats += 1;
            let sequence = self.beats;
            if self.leader == Some(*link) {
                self.lease.sent(sequence, now_ms);
            }
            let data = self.data.as_ref().map(|data| data.proof(&self.view));
            let beat = agent_message::Message::Heartbeat(Heartbeat { sequence, data });
            self.outputs.push(HubOutput::Send(*link, message(beat)));
        }
    }

    fn report(&mut self, now_ms: u64) {
        let Some(link) = self.leader else {
            return;
        };
        if let Some(report) = self.outbox.next(&self.view, now_ms) {
            let report = message(agent_message::Message::Report(report));
            self.outputs.push(HubOutput::Send(link, report));
        }
    }
}

fn message(message: agent_message::Message) -> Box<AgentMessage> {
    Box::new(AgentMessage {
        message: Some(message),
    })
}
