//! What a controller says in one agent's session, and what it makes of what the
//! agent says. Sans-I/O: `session` runs it on a gRPC stream, the simulator in one
//! thread.
//!
//! ```text
//!  Up, Look, Proposed, Confirmed ──► Talk ──► Down, Heard, Propose, Confirm, End
//! ```
//! At most one proposal and one confirmation are under way. What comes meanwhile
//! waits, and only the newest of it: agents repeat what was not acknowledged.

use nube_proto::agent::v1::agent_message::Message as Up;
use nube_proto::agent::v1::controller_message::Message as Down;
use nube_proto::agent::v1::{
    AgentMessage, HealthReport, HeartbeatAck, Leadership, LeaseGrant, Report, ReportAck,
    TrafficReport,
};
use nube_state::{Command, NodeFacts, Outcome, State, member, trust};
use nube_types::NodeId;
use nube_types::limits::LEASE_MS;
use tonic::Status;

use super::lease::{Grant, Leases};
use super::{desired, facts, networks, news};
use crate::auth::secret::Secret;

/// What is so at this moment.
#[derive(Clone, Copy)]
pub struct ControllerView<'a> {
    /// The newest view.
    pub state: &'a State,
    /// This member is ready to lead, as consensus says.
    pub leader_ready: bool,
    /// Consensus' term.
    pub term: u64,
}

impl ControllerView<'_> {
    /// A new cluster's first entry comes before anything an agent says.
    fn leads(&self) -> bool {
        self.leader_ready && self.state.cluster.is_some()
    }
}

/// What became of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposed {
    /// Committed and applied here; it may be a refusal.
    Applied(Outcome),
    /// Nobody can tell; it may still take effect.
    Lost,
}

/// What happens to the session.
pub enum Input<'a> {
    /// View, term or leadership may have changed. Also the first input.
    LeaderView,
    /// The agent said something.
    Up(Box<AgentMessage>),
    /// The proposal under way ended.
    Proposed(Proposed),
    /// The confirmation under way ended. `true`: a ReadIndex that began when it
    /// was asked for came back, and the view shows all that it promises.
    Confirmed {
        /// Whether it came back well.
        confirmed: bool,
        /// Those of this controller.
        leases: &'a mut Leases,
        /// By the controller's monotonic clock.
        now_ms: u64,
    },
}

/// What to do, in this order.
#[derive(Debug)]
pub enum Output {
    /// To the agent.
    Down(Down),
    /// The agent is alive.
    Heard {
        /// The state knows this very agent. A new one proves nothing of guests that ran
        /// before it: they may have ended with their host.
        is_known: bool,
    },
    /// Begin this proposal; answer with [`Input::Proposed`].
    Propose(Box<Command>),
    /// Begin a ReadIndex; answer with [`Input::Confirmed`].
    Confirm,
    /// The session is over.
    End(Status),
}

/// One session.
pub struct AgentSession {
    node: NodeId,
    member_id: u64,
    secret: Secret,
    /// From the newest hello.
    facts: Option<NodeFacts>,
    /// Leader, term, and the digest of the members table it was said under.
    told_leadership: Option<(bool, u64, [u64; 4])>,
    /// Term and log index of the wish.
    sent_revision: Option<(u64, u64)>,
    /// Term and log index of what it must know of networks.
    told_networks: Option<(u64, u64)>,
    under_way: Option<UnderWay>,
    waiting: Option<Report>,
    traffic: Option<TrafficReport>,
    health: Option<HealthReport>,
    /// The heartbeat whose confirmation is under way, and in which term it began.
    confirming: Option<(u64, u64)>,
    /// A newer heartbeat, for the next one.
    beat: Option<u64>,
}

/// The proposal under way.
enum UnderWay {
    Registration,
    Report {
        agent_epoch: u64,
        sequence: u64,
    },
    /// Of networks: nobody waits for an answer.
    News,
}

impl AgentSession {
    /// A session of `node` with member `member_id`.
    #[must_use]
    pub fn new(node: NodeId, member_id: u64, secret: Secret) -> Self {
        Self {
            node,
            member_id,
            secret,
            facts: None,
            told_leadership: None,
            sent_revision: None,
            told_networks: None,
            under_way: None,
            waiting: None,
            traffic: None,
            health: None,
            confirming: None,
            beat: None,
        }
    }

    /// Takes what happened; answers with what is to be done.
    pub fn handle(&mut self, controller_view: ControllerView<'_>, input: Input<'_>) -> Vec<Output> {
        let mut out = Vec::new();
        let done = self.take(controller_view, input, &mut out);
        if let Err(status) = done {
            out.push(Output::End(status));
        }
        out
    }

    fn take(
        &mut self,
        controller_view: ControllerView<'_>,
        input: Input<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        match input {
            Input::LeaderView => {}
            Input::Up(message) => self.listen(controller_view, *message, out)?,
            Input::Proposed(Proposed::Applied(outcome)) => self.applied(outcome, out)?,
            Input::Proposed(Proposed::Lost) => {
                self.under_way = None;
                // Not again at once: what is so will show at the next look.
                return Ok(());
            }
            Input::Confirmed {
                confirmed,
                leases,
                now_ms,
            } => {
                // First the list that the lease belongs to: what it grants was
                // decided on this view.
                self.look(controller_view, out)?;
                self.confirmed(controller_view, confirmed, leases, now_ms, out);
                return Ok(());
            }
        }
        self.look(controller_view, out)
    }

    fn look(
        &mut self,
        controller_view: ControllerView<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        self.tell_leadership(controller_view, out);
        if controller_view.leads() {
            self.go_on(controller_view, out)?;
        } else {
            // The agent keeps its reports for the leader, and tells the rest again.
            self.waiting = None;
            self.traffic = None;
            self.health = None;
        }
        Ok(())
    }

    fn listen(
        &mut self,
        controller_view: ControllerView<'_>,
        message: AgentMessage,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        match message.message {
            Some(Up::Hello(hello)) => self.facts = Some(facts::node(self.node, &hello)?),
            Some(Up::Heartbeat(beat)) if self.facts.is_some() => {
                self.heartbeat(controller_view, beat.sequence, out);
            }
            Some(Up::Report(report)) if self.facts.is_some() => {
                self.waiting = Some(report);
            }
            Some(Up::Traffic(report)) if self.facts.is_some() => self.traffic = Some(report),
            Some(Up::Health(report)) if self.facts.is_some() => self.health = Some(report),
            Some(Up::Heartbeat(_) | Up::Report(_) | Up::Traffic(_) | Up::Health(_)) | None => {
                return Err(Status::invalid_argument("the first message must be hello"));
            }
        }
        // Not before: a stream that says nothing proves no host alive, nor does an agent
        // whose place another one has taken.
        self.check_epoch(controller_view.state)?;
        let known = controller_view.state.nodes.get(&self.node);
        let known = known.map(|node| node.facts.agent_epoch);
        let is_known = known == self.facts.as_ref().map(|facts| facts.agent_epoch);
        out.push(Output::Heard { is_known });
        if controller_view.leads() && self.is_silent_in(controller_view.state) {
            self.register(out);
        }
        Ok(())
    }

    fn heartbeat(
        &mut self,
        controller_view: ControllerView<'_>,
        sequence: u64,
        out: &mut Vec<Output>,
    ) {
        if !controller_view.leads() {
            out.push(ack(sequence, None));
        } else if self.confirming.is_none() {
            self.confirming = Some((sequence, controller_view.term));
            out.push(Output::Confirm);
        } else if let Some(older) = self.beat.replace(sequence) {
            out.push(ack(older, None));
        }
    }

    fn confirmed(
        &mut self,
        controller_view: ControllerView<'_>,
        confirmed: bool,
        leases: &mut Leases,
        now_ms: u64,
        out: &mut Vec<Output>,
    ) {
        let Some((sequence, term)) = self.confirming.take() else {
            return;
        };
        // A ReadIndex is answered on followers, too, by another leader: it speaks
        // of this one's leadership only if that stands in the same term.
        let led = confirmed && controller_view.leads() && controller_view.term == term;
        let told = self.sent_revision == Some(self.desired_now(controller_view));
        // A host that is committed silent may be fenced or replaced at any entry:
        // it is heard first. A view on which it answers is one after its return.
        let node = controller_view.state.nodes.get(&self.node);
        let node = node.filter(|node| led && told && node.reachable);
        let grant = node.and_then(|node| leases.grant(self.node, term, node.fence_epoch, now_ms));
        out.push(ack(sequence, grant));
        if let Some(newer) = self.beat.take() {
            self.heartbeat(controller_view, newer, out);
        }
    }

    fn applied(&mut self, outcome: Outcome, out: &mut Vec<Output>) -> Result<(), Status> {
        let ended = self.under_way.take();
        if let Outcome::Refused(refusal) = outcome {
            return Err(Status::failed_precondition(refusal.to_string()));
        }
        if let Some(UnderWay::Report {
            agent_epoch,
            sequence,
        }) = ended
        {
            out.push(Output::Down(Down::ReportAck(ReportAck {
                agent_epoch,
                sequence,
            })));
        }
        Ok(())
    }

    fn tell_leadership(&mut self, controller_view: ControllerView<'_>, out: &mut Vec<Output>) {
        let (leader, term) = (controller_view.leads(), controller_view.term);
        let now = (leader, term, controller_view.state.members.digest());
        if self.told_leadership == Some(now) {
            return;
        }
        self.told_leadership = Some(now);
        let controllers = member::present(controller_view.state).map(|m| m.for_agents().to_owned());
        out.push(Output::Down(Down::Leadership(Leadership {
            member_id: self.member_id,
            leader,
            term,
            controllers: controllers.collect(),
        })));
    }

    /// The leader's part: first the host is known as it is, then it hears what it
    /// should have, then its reports count.
    fn go_on(
        &mut self,
        controller_view: ControllerView<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Status> {
        if self.owes_registration(controller_view.state)? {
            self.register(out);
            return Ok(());
        }
        if self.facts.is_none() {
            return Ok(());
        }
        self.tell_networks(controller_view, out);
        self.tell_desired(controller_view, out);
        if self.under_way.is_some() {
            return Ok(());
        }
        if let Some(report) = self.waiting.take() {
            let version = nube_state::version::of(controller_view.state);
            let command = Command::ReportInstances(facts::report(self.node, &report, version)?);
            self.under_way = Some(UnderWay::Report {
                agent_epoch: report.agent_epoch,
                sequence: report.sequence,
            });
            out.push(Output::Propose(Box::new(command)));
            return Ok(());
        }
        if let Some(command) = self.news(controller_view.state)? {
            self.under_way = Some(UnderWay::News);
            out.push(Output::Propose(Box::new(command)));
        }
        Ok(())
    }

    /// What the agent says of networks, if it is new: verdicts first, connections
    /// wait for them.
    fn news(&mut self, state: &State) -> Result<Option<Command>, Status> {
        if let Some(report) = self.health.take() {
            let report = facts::health(self.node, &report)?;
            if news::of_health(state, &report) {
                return Ok(Some(Command::ReportTargetHealth(report)));
            }
        }
        if let Some(report) = self.traffic.take() {
            let report = news::of_traffic(state, facts::traffic(self.node, &report)?);
            if !report.instances.is_empty() {
                return Ok(Some(Command::ReportTraffic(report)));
            }
        }
        Ok(None)
    }

    /// The state knows the host otherwise than its agent described it.
    fn owes_registration(&self, state: &State) -> Result<bool, Status> {
        let Some(facts) = &self.facts else {
            return Ok(false);
        };
        let Some(known) = state.nodes.get(&self.node) else {
            return Ok(true);
        };
        self.check_epoch(state)?;
        // What is unknown on the host comes with full reports as well.
        let unknown = known.facts.unknown.clone();
        let facts = trust::believed(state, Some(known), facts.clone());
        Ok(known.facts != NodeFacts { unknown, ..facts })
    }

    fn check_epoch(&self, state: &State) -> Result<(), Status> {
        let known = state
            .nodes
            .get(&self.node)
            .map(|node| node.facts.agent_epoch);
        let own = self.facts.as_ref().map(|facts| facts.agent_epoch);
        match known > own && own.is_some() {
            true => Err(Status::failed_precondition(
                "a newer agent of this node is known",
            )),
            false => Ok(()),
        }
    }

    /// The state takes it for silent. Only what it says now proves otherwise: a
    /// session that merely stands does not.
    fn is_silent_in(&self, state: &State) -> bool {
        let known = state.nodes.get(&self.node);
        self.facts.is_some() && known.is_some_and(|node| !node.reachable)
    }

    fn register(&mut self, out: &mut Vec<Output>) {
        if let (None, Some(facts)) = (&self.under_way, &self.facts) {
            self.under_way = Some(UnderWay::Registration);
            out.push(Output::Propose(Box::new(Command::RegisterNode(
                facts.clone(),
            ))));
        }
    }

    fn desired_now(&self, controller_view: ControllerView<'_>) -> (u64, u64) {
        let desired = controller_view
            .state
            .derived
            .desired_revision
            .get(&self.node)
            .copied();
        (controller_view.term, desired.unwrap_or_default())
    }

    /// Before the wish that needs them: a guest's port is let through only when its
    /// rules are known.
    fn tell_networks(&mut self, controller_view: ControllerView<'_>, out: &mut Vec<Output>) {
        let changed = controller_view
            .state
            .derived
            .node_networks
            .get(&self.node)
            .copied();
        let now = (controller_view.term, changed.unwrap_or_default());
        if self.told_networks == Some(now) {
            return;
        }
        self.told_networks = Some(now);
        let networks = networks::of_node(controller_view.state, self.node);
        out.push(Output::Down(Down::Networks(networks)));
    }

    /// Sends the whole wish when it changed, or when this controller has just
    /// begun to lead.
    fn tell_desired(&mut self, controller_view: ControllerView<'_>, out: &mut Vec<Output>) {
        let now = self.desired_now(controller_view);
        if self.sent_revision == Some(now) {
            return;
        }
        self.sent_revision = Some(now);
        let desired = desired::of_node(controller_view.state, &self.secret, self.node);
        out.push(Output::Down(Down::Desired(desired)));
    }
}

fn ack(sequence: u64, grant: Option<Grant>) -> Output {
    let duration_ms = u32::try_from(LEASE_MS).expect("seconds");
    Output::Down(Down::HeartbeatAck(HeartbeatAck {
        sequence,
        lease: grant.map(|grant| LeaseGrant {
            fence_epoch: grant.fence_epoch,
            duration_ms,
        }),
    }))
}

#[cfg(test)]
mod test;
