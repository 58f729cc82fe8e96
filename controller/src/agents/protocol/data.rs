//! Holds an agent back until it has proved that it has its host's data directory, and proposes its
//! reports of marks and disks. `nube_state::cluster::node::data` has the rules.

use nube_proto::agent::v1::{DataProof, DiskPresence};
use nube_state::cluster::node::data::{self, Fault, Proof};
use nube_state::cluster::version;
use nube_state::storage::loss::Presence;
use nube_state::{Command, Node, State};
use nube_types::ability::Ability;
use nube_types::limits::INSTANCES_MAX;
use nube_types::lineage::{Lineage, Mark};
use nube_types::{NodeId, TimestampMs};
use tonic::Status;

use super::{AgentSession, Output, UnderWay};

/// A validated `DataProof`.
pub(super) struct DataReport {
    proof: Proof,
    /// The agent has compared its disks with the desired state, and agrees with the leader.
    agrees: bool,
    corrections: Vec<Presence>,
}

impl DataReport {
    pub(super) fn new(sent: &DataProof) -> Result<Self, Status> {
        let presence = |sent: &DiskPresence| {
            let malformed = |_| Status::invalid_argument("corrections.id: malformed");
            Ok(Presence {
                disk: sent.id.parse().map_err(malformed)?,
                version: sent.version,
                exists: sent.exists,
            })
        };
        let corrections = sent.corrections.iter().take(INSTANCES_MAX).map(presence);
        Ok(Self {
            proof: Proof {
                lineage: sent.lineage.as_ref().map(Lineage::from),
                owner: NodeId(sent.owner),
                marked_at: TimestampMs(sent.marked_at_ms),
                is_blank: sent.blank,
            },
            agrees: sent.disks_checked && sent.corrections.is_empty(),
            corrections: corrections.collect::<Result<_, Status>>()?,
        })
    }

    fn newest_mark(&self) -> Option<Mark> {
        self.proof.lineage.as_ref().map(Lineage::newest)
    }
}

impl AgentSession {
    /// Returns the host if its agent must prove its data. A host without a record has none yet.
    fn proving_host<'a>(&self, state: &'a State) -> Option<&'a Node> {
        let abilities = self.facts.as_ref()?.abilities?;
        let must_prove =
            abilities.contains(Ability::ProvesData) && version::current(state) >= version::V4;
        state.nodes.get(&self.node).filter(|_| must_prove)
    }

    fn fault(&self, state: &State) -> Option<Fault> {
        data::find_fault(state, self.proving_host(state)?, &self.data.as_ref()?.proof)
    }

    /// Returns whether the agent may be registered, sent orders and granted leases.
    pub(super) fn has_proved_data(&self, state: &State) -> bool {
        self.proving_host(state).is_none() || (self.data.is_some() && self.fault(state).is_none())
    }

    /// Proposes the fault of the data directory, unless the state already has it.
    pub(super) fn report_fault(&mut self, state: &State, out: &mut Vec<Output>) {
        let recorded = state.nodes.get(&self.node).and_then(Node::data_fault);
        if let Some(fault) = self.fault(state).filter(|fault| Some(*fault) != recorded)
            && self.under_way.is_none()
        {
            self.under_way = Some(UnderWay::Results);
            let command = Command::ReportDataFault(self.node, fault);
            out.push(Output::Propose(Box::new(command)));
        }
    }

    /// Returns the command for the corrections of a registered agent, or else for its new mark.
    pub(super) fn data_command(&mut self, state: &State) -> Option<Command> {
        let host = self.proving_host(state).filter(|host| host.reachable)?;
        let agent_epoch = host.facts.agent_epoch;
        let report = self.data.as_mut()?;
        let mut corrections = std::mem::take(&mut report.corrections);
        corrections.retain(|presence| presence.changes_state(state, self.node));
        if !corrections.is_empty() {
            return Some(Command::ReportDisks(self.node, agent_epoch, corrections));
        }
        let confirmed = host.confirmed_mark().map(|confirmed| confirmed.mark);
        // The marks of a removed host's directory count only once this host has added one.
        let is_own = report.proof.owner == self.node;
        let mark = report.newest_mark();
        let mark = mark.filter(|mark| is_own && Some(*mark) != confirmed)?;
        Some(Command::ConfirmMark(self.node, agent_epoch, mark))
    }

    /// Returns the number of the agent's newest mark, or 0 without one, if it should add the next now.
    pub(super) fn due_renewal(&self, state: &State) -> Option<u64> {
        let host = self.proving_host(state)?;
        let report = self.data.as_ref()?;
        let newest = report.newest_mark();
        let is_settled = match host.confirmed_mark() {
            Some(confirmed) => newest == Some(confirmed.mark),
            None => newest.is_none() || report.proof.owner != self.node,
        };
        (is_settled && data::is_renewal_due(state, host, report.agrees))
            .then(|| newest.map_or(0, |mark| mark.number))
    }
}
