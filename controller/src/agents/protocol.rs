//! The controller side of the agent protocol, as a sans-I/O state machine. `session` runs it on a
//! gRPC stream, and the simulator runs it in a single thread.
//!
//! ```text
//!  Up, LeaderView,      ──► AgentSession ──► Down, Heard, Propose,
//!  Proposed, Confirmed                       Confirm, End
//! ```
//! At most one proposal and one confirmation are in flight. Of the messages that arrive meanwhile,
//! only the newest of each kind is kept: agents resend what was not acknowledged.

mod data;
mod heartbeat;
mod io;
mod send;

use nube_proto::agent::v1::agent_message::Message as Up;
use nube_proto::agent::v1::controller_message::Message as Down;
use nube_proto::agent::v1::{
    AgentMessage, HealthReport, KeyReport, Leadership, Report, ReportAck, Resume, SleepReport,
    StorageReport, TrafficReport, WarmImages,
};
use nube_state::cluster::{member, trust, version};
use nube_state::compute::instance::keys;
use nube_state::{Command, NodeFacts, Outcome, State};
use nube_types::NodeId;
use tonic::Status;

pub use self::io::{Input, Output, Proposed};
use super::cache::Cache;
use super::streams::{DesiredStream, NetworkStream};
use super::{facts, news, storage};
use crate::auth::secret::Secret;

/// The controller's current state and Raft status.
#[derive(Clone, Copy)]
pub struct ControllerView<'a> {
    pub state: &'a State,
    pub cache: &'a Cache,
    /// Raft reports this member as ready to lead.
    pub leader_ready: bool,
    pub term: u64,
}

impl ControllerView<'_> {
    /// A new cluster must apply its first entry before it handles agent messages.
    fn leads(&self) -> bool {
        self.leader_ready && self.state.cluster.is_some()
    }
}

pub struct AgentSession {
    node: NodeId,
    member_id: u64,
    pub secret: Secret,
    /// The address of this controller's console, or empty.
    pub console_url: String,
    /// The host's facts from the newest hello.
    facts: Option<NodeFacts>,
    /// What the newest heartbeat has said about the data directory.
    data: Option<data::DataReport>,
    /// Leader flag, term and members table digest of the last `Leadership` message.
    sent_leadership: Option<(bool, u64, [u64; 4])>,
    /// Whether the hello announced that the agent starts the streams itself.
    accepts_changes: bool,
    /// Both streams end with the term.
    desired: Option<DesiredStream>,
    networks: Option<NetworkStream>,
    /// The proposal in flight. The reports below it wait for their turn.
    under_way: Option<UnderWay>,
    waiting: Option<Report>,
    traffic: Option<TrafficReport>,
    health: Option<HealthReport>,
    keys: Option<KeyReport>,
    /// The report stays until all of its entries are applied.
    sleep: Option<SleepReport>,
    storage: Option<StorageReport>,
    /// The digest of the images table when the list was built, and the list.
    sent_warm: ([u64; 4], WarmImages),
    sent_proxy: Option<nube_proto::agent::v1::ProxySettings>,
    /// Sequence number of the heartbeat being confirmed, and the term in which that started.
    confirming: Option<(u64, u64)>,
    /// A newer heartbeat that waits for the next confirmation.
    beat: Option<u64>,
}

enum UnderWay {
    Registration,
    Report {
        agent_epoch: u64,
        sequence: u64,
    },
    /// Traffic totals, or results of sleep, health checks, key updates or storage work. They get no
    /// `ReportAck`.
    Results,
}

impl AgentSession {
    pub fn new(node: NodeId, member_id: u64, secret: Secret) -> Self {
        Self {
            node,
            member_id,
            secret,
            console_url: String::new(),
            facts: None,
            data: None,
            sent_leadership: None,
            accepts_changes: false,
            desired: None,
            networks: None,
            under_way: None,
            waiting: None,
            traffic: None,
            health: None,
            keys: None,
            sleep: None,
            storage: None,
            sent_warm: Default::default(),
            sent_proxy: None,
            confirming: None,
            beat: None,
        }
    }

    pub fn handle(&mut self, controller_view: ControllerView<'_>, input: Input<'_>) -> Vec<Output> {
        let mut out = Vec::new();
        let done = self.dispatch(controller_view, input, &mut out);
        if let Err(status) = done {
            out.push(Output::End(status));
        }
        out
    }

    fn dispatch(
        &mut self,
        controller_view: ControllerView<'_>,
        input: Input<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        self.send_leadership(controller_view, out);
        match input {
            Input::LeaderView => {}
            Input::Up(message) => {
                let is_heartbeat = matches!(message.message, Some(Up::Heartbeat(_)));
                self.receive(controller_view, *message, out)?;
                // One message of changes per heartbeat is enough, and its confirmation sends it.
                if is_heartbeat && controller_view.leads() {
                    return Ok(());
                }
            }
            Input::Proposed(Proposed::Applied(outcome)) => {
                self.applied(controller_view, outcome, out)?;
            }
            Input::Proposed(Proposed::Lost) => {
                self.under_way = None;
                // Do not retry at once. The next input reevaluates the state.
                return Ok(());
            }
            Input::Confirmed {
                confirmed,
                leases,
                now_ms,
            } => {
                // Send the desired state before the lease, which is granted on the same view.
                self.advance(controller_view, out)?;
                self.confirmed(controller_view, confirmed, leases, now_ms, out);
                return Ok(());
            }
        }
        self.advance(controller_view, out)
    }

    /// Does the leader's pending work, or drops the waiting reports on a follower.
    fn advance(
        &mut self,
        controller_view: ControllerView<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        if controller_view.leads() {
            self.lead(controller_view, out)?;
        } else {
            // The agent keeps its reports for the leader and resends the rest.
            self.waiting = None;
            self.traffic = None;
            self.health = None;
            self.keys = None;
            self.storage = None;
        }
        Ok(())
    }

    fn receive(
        &mut self,
        controller_view: ControllerView<'_>,
        message: AgentMessage,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        let is_heartbeat = matches!(message.message, Some(Up::Heartbeat(_)));
        match message.message {
            Some(Up::Hello(hello)) => {
                self.facts = Some(facts::node(self.node, &hello)?);
                self.accepts_changes = hello.accepts_changes;
            }
            Some(Up::Resume(resume)) if self.facts.is_some() => {
                self.resume(controller_view.state, &resume);
            }
            Some(Up::Heartbeat(beat)) if self.facts.is_some() => {
                self.data = beat.data.as_ref().map(data::DataReport::new).transpose()?;
                self.heartbeat(controller_view, beat.sequence, out);
            }
            Some(Up::Sleep(report)) if self.facts.is_some() => self.sleep = Some(report),
            Some(Up::Report(mut report)) if self.facts.is_some() => {
                self.sleep = report.sleep.take().or(self.sleep.take());
                self.waiting = Some(report);
            }
            Some(Up::Traffic(report)) if self.facts.is_some() => self.traffic = Some(report),
            Some(Up::Health(report)) if self.facts.is_some() => self.health = Some(report),
            Some(Up::Keys(report)) if self.facts.is_some() => self.keys = Some(report),
            Some(Up::Storage(report)) if self.facts.is_some() => self.storage = Some(report),
            _ => {
                return Err(Status::invalid_argument("the first message must be hello"));
            }
        }
        if !self.has_proved_data(controller_view.state) {
            // Only a new heartbeat can show a fault. An earlier one may predate the confirmed mark.
            if is_heartbeat && controller_view.leads() {
                self.report_fault(controller_view.state, out);
            }
            return Ok(());
        }
        // Only a valid message from the current agent proves that the host is alive. An idle stream
        // or a superseded agent does not.
        self.check_epoch(controller_view.state)?;
        let stored_epoch = controller_view.state.nodes.get(&self.node);
        let stored_epoch = stored_epoch.map(|node| node.facts.agent_epoch);
        let is_known = stored_epoch == self.facts.as_ref().map(|facts| facts.agent_epoch);
        out.push(Output::Heard { is_known });
        if controller_view.leads() && self.is_marked_unreachable(controller_view.state) {
            self.register(controller_view.state, out);
        }
        Ok(())
    }

    fn resume(&mut self, state: &State, resume: &Resume) {
        if let revision @ Some(_) = resume.desired_revision {
            self.desired = Some(DesiredStream::new(state, self.node, revision));
        }
        if resume.networks_revision.is_some() {
            self.networks = Some(NetworkStream::new(state, self.node, Some(resume)));
        }
    }

    /// Returns the revision of the desired state that was sent, if it is still current.
    fn sent_revision(&self, state: &State) -> Option<u64> {
        let current = self
            .desired
            .as_ref()
            .filter(|stream| stream.is_current(state));
        current.map(DesiredStream::revision)
    }

    /// Handles the outcome of the proposal in flight, and acknowledges it if it was a report.
    fn applied(
        &mut self,
        controller_view: ControllerView<'_>,
        outcome: Outcome,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        let ended = self.under_way.take();
        if let Outcome::Refused(refusal) = outcome {
            return Err(Status::failed_precondition(refusal.to_string()));
        }
        if let Some(UnderWay::Report {
            agent_epoch,
            sequence,
        }) = ended
            && controller_view.leads()
            && self.has_proved_data(controller_view.state)
        {
            // The acknowledgement lets the host boot a guest, which may have moved meanwhile.
            self.send_networks(controller_view, out);
            self.send_desired(controller_view.state, out);
            if let Some(desired_revision) = self.sent_revision(controller_view.state) {
                out.push(Output::Down(Down::ReportAck(ReportAck {
                    agent_epoch,
                    sequence,
                    desired_revision,
                })));
                // The agent may have repeated it while it waited.
                self.waiting.take_if(|report| {
                    (report.agent_epoch, report.sequence) == (agent_epoch, sequence)
                });
            }
        }
        Ok(())
    }

    /// Tells the agent of a change of leader, term or members. The first two also end both streams.
    fn send_leadership(&mut self, controller_view: ControllerView<'_>, out: &mut Vec<Output>) {
        let leader = controller_view.leads();
        let term = controller_view.term;
        let leadership = (leader, term, controller_view.state.members.digest());
        if self.sent_leadership == Some(leadership) {
            return;
        }
        let before = self.sent_leadership.replace(leadership);
        if before.is_some_and(|(was_leader, old_term, _)| (was_leader, old_term) != (leader, term))
        {
            self.desired = None;
            self.networks = None;
            self.sent_proxy = None;
            // The times in a sleep report are only right while it is new. The agent sends both
            // reports again.
            if self.sleep.take().is_some() {
                self.waiting = None;
            }
            if !leader {
                controller_view.cache.clear();
            }
        }
        let controllers = member::present(controller_view.state).map(|m| m.for_agents().to_owned());
        out.push(Output::Down(Down::Leadership(Leadership {
            member_id: self.member_id,
            leader,
            term,
            controllers: controllers.collect(),
            sends_changes: true,
        })));
    }

    /// The leader's work, in order: register the host, send its desired state, propose its reports.
    fn lead(
        &mut self,
        controller_view: ControllerView<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        if !self.has_proved_data(controller_view.state) {
            return Ok(());
        }
        if self.owes_registration(controller_view.state)? {
            self.register(controller_view.state, out);
            return Ok(());
        }
        if self.facts.is_none() {
            return Ok(());
        }
        self.send_networks(controller_view, out);
        if self.has_reported_disks(controller_view.state) {
            self.send_desired(controller_view.state, out);
        }
        self.send_warm_images(controller_view, out);
        self.send_proxy(controller_view.state, out);
        if self.under_way.is_some() {
            return Ok(());
        }
        // A journal ends with a stop or a move, so it comes before their reports.
        if let Some(changes) = self
            .sleep
            .as_ref()
            .and_then(|report| super::sleep::next_entries(controller_view.state, self.node, report))
        {
            self.under_way = Some(UnderWay::Results);
            out.push(Output::Propose(Box::new(Command::ReportSleep(changes))));
            return Ok(());
        }
        self.sleep = None;
        // Storage comes next, because a guest may be paused until its move is decided.
        if let Some(report) = self.storage.take()
            && let Some(report) =
                storage::changed_results(controller_view.state, self.node, &report)?
        {
            self.under_way = Some(UnderWay::Results);
            out.push(Output::Propose(Box::new(Command::ReportStorage(report))));
            return Ok(());
        }
        if let Some(report) = self.waiting.take() {
            let version = version::current(controller_view.state);
            let command = Command::ReportInstances(facts::report(self.node, &report, version)?);
            self.under_way = Some(UnderWay::Report {
                agent_epoch: report.agent_epoch,
                sequence: report.sequence,
            });
            out.push(Output::Propose(Box::new(command)));
            return Ok(());
        }
        if let Some(command) = self.results_command(controller_view.state)? {
            self.under_way = Some(UnderWay::Results);
            out.push(Output::Propose(Box::new(command)));
        }
        Ok(())
    }

    /// The command for changed results, marks or traffic totals. Health comes first, because
    /// connections depend on it.
    fn results_command(&mut self, state: &State) -> Result<Option<Command>, Status> {
        if let Some(report) = self.health.take() {
            let report = facts::health(self.node, &report)?;
            if news::changes_health(state, &report) {
                return Ok(Some(Command::ReportTargetHealth(report)));
            }
        }
        if let Some(command) = self.data_command(state) {
            return Ok(Some(command));
        }
        if let Some(report) = self.keys.take() {
            let mut report = facts::keys(self.node, &report)?;
            report
                .results
                .retain(|result| keys::changes_state(state, self.node, result));
            if !report.results.is_empty() {
                return Ok(Some(Command::ReportKeys(report)));
            }
        }
        if let Some(report) = self.traffic.take() {
            let report = news::grown_traffic(state, facts::traffic(self.node, &report)?);
            if !report.instances.is_empty() {
                return Ok(Some(Command::ReportTraffic(report)));
            }
        }
        Ok(None)
    }

    /// A new agent first reports which instances it still has. Told to run one that it has lost, as
    /// after a restore, it would create a blank one.
    fn has_reported_disks(&self, state: &State) -> bool {
        let has_reported = state
            .nodes
            .get(&self.node)
            .is_some_and(|node| node.last_sequence > 0);
        has_reported
            || state
                .instances_on(self.node)
                .all(|instance| instance.applied_generation == 0)
    }

    /// Whether the stored facts differ from those that the agent sent.
    fn owes_registration(&self, state: &State) -> Result<bool, Status> {
        let Some(facts) = self.facts_to_log(state) else {
            return Ok(false);
        };
        let Some(stored) = state.nodes.get(&self.node) else {
            return Ok(true);
        };
        self.check_epoch(state)?;
        // Full reports also update `unknown`, so it is not compared.
        let unknown = stored.facts.unknown.clone();
        let facts = trust::believed(state, Some(stored), facts);
        Ok(stored.facts != NodeFacts { unknown, ..facts })
    }

    /// Fails if a newer agent of this node has registered since this one started.
    fn check_epoch(&self, state: &State) -> Result<(), Status> {
        let stored_epoch = state
            .nodes
            .get(&self.node)
            .map(|node| node.facts.agent_epoch);
        let session_epoch = self.facts.as_ref().map(|facts| facts.agent_epoch);
        match stored_epoch > session_epoch && session_epoch.is_some() {
            true => Err(Status::failed_precondition(
                "a newer agent of this node is known",
            )),
            false => Ok(()),
        }
    }

    /// Whether the node is committed as unreachable. Only a new message changes that, and an open
    /// session does not.
    fn is_marked_unreachable(&self, state: &State) -> bool {
        let stored = state.nodes.get(&self.node);
        self.facts.is_some() && stored.is_some_and(|node| !node.reachable)
    }

    /// Returns the host's facts without those that the cluster version cannot log yet.
    fn facts_to_log(&self, state: &State) -> Option<NodeFacts> {
        let mut facts = self.facts.clone()?;
        facts
            .abilities
            .take_if(|_| version::current(state) < version::V4);
        Some(facts)
    }

    fn register(&mut self, state: &State, out: &mut Vec<Output>) {
        if let (None, Some(facts)) = (&self.under_way, self.facts_to_log(state)) {
            self.under_way = Some(UnderWay::Registration);
            out.push(Output::Propose(Box::new(Command::RegisterNode(facts))));
        }
    }
}

#[cfg(test)]
mod test;
