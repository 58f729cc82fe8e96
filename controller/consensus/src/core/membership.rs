//! Validates membership changes before they are proposed, and applies committed ones (invariant
//! A7). The transport handles addresses.
//!
//! One change happens at a time, and each is a single step. If a second one were proposed, raft
//! would silently replace it by an empty entry, so it is refused here instead. New members come in
//! as learners. A learner becomes a voter only when it has caught up, and never while that could
//! cost the quorum: a fourth voter raises the quorum to three, and if one of the old three is down,
//! one more failure stops the cluster.

use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::{Core, Ticket, known};
use crate::entry::{Membership, MembershipChange};
use crate::error::MembershipError;
use crate::wire;

/// Entries that a learner may lack when it is promoted. Larger: after the change the new quorum may
/// have to wait for it. Smaller: under load the learner never gets close enough.
const PROMOTE_LAG_MAX: u64 = 1_000;

/// The change that is proposed and not applied yet.
pub(super) struct Pending {
    ticket: Ticket,
    index: u64,
    term: u64,
    gives_up_at: Option<u64>,
}

impl Core {
    pub(super) fn propose_change(&mut self, ticket: Ticket, change: MembershipChange) {
        let proposed = self
            .check_change(change)
            .and_then(|()| self.place_change(change));
        match proposed {
            Ok((index, term)) => {
                self.change = Some(Pending {
                    ticket,
                    index,
                    term,
                    gives_up_at: None,
                });
            }
            Err(error) => self.out.changes.push((ticket, Err(error))),
        }
    }

    /// Appends the change to the leader's log. Returns the index and term of its entry.
    fn place_change(&mut self, change: MembershipChange) -> Result<(u64, u64), MembershipError> {
        let data = wire::encode_change(change);
        let mut entry = Entry {
            data,
            ..Entry::default()
        };
        entry.set_entry_type(EntryType::EntryConfChange);
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.config.id;
        message.set_entries(vec![entry]);
        let raft = &mut self.raw.raft;
        raft.step(message).map_err(|_| MembershipError::Busy)?;
        Ok((raft.raft_log.last_index(), raft.term))
    }

    fn check_change(&self, change: MembershipChange) -> Result<(), MembershipError> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return Err(MembershipError::NotLeader {
                leader: known(raft.leader_id),
            });
        }
        if raft.lead_transferee.is_some() || raft.has_pending_conf() || self.change.is_some() {
            return Err(MembershipError::Busy);
        }
        let id = change.subject();
        let members = &self.membership;
        let refuse = |reason: String| Err(MembershipError::Refused(reason));
        match change {
            MembershipChange::AddLearner(0) => refuse("0 is not a valid member id".to_owned()),
            MembershipChange::AddLearner(_) if members.contains(id) => {
                refuse(format!("{id} is a member already"))
            }
            MembershipChange::AddLearner(_) => Ok(()),
            MembershipChange::Promote(_) if !members.learners.contains(&id) => {
                refuse(format!("{id} is not a learner"))
            }
            MembershipChange::Promote(_) => self.check_promotion(id),
            MembershipChange::Remove(_) if !members.contains(id) => {
                refuse(format!("{id} is not a member"))
            }
            MembershipChange::Remove(_) if id == self.config.id => {
                refuse("the leader cannot remove itself: transfer leadership first".to_owned())
            }
            MembershipChange::Remove(_) => self.check_removal(id),
        }
    }

    fn check_promotion(&self, id: u64) -> Result<(), MembershipError> {
        let raft = &self.raw.raft;
        let matched = raft.prs().get(id).map_or(0, |progress| progress.matched);
        // In a short log the lag of an empty learner is small too. But it cannot acknowledge a
        // single entry before it has a snapshot, which may take long or fail, for example on a full
        // disk. Two such voters would stop a cluster of two.
        if matched + 1 < raft.raft_log.first_index() {
            return Err(MembershipError::Refused(format!(
                "{id} has not caught up: it waits for a snapshot"
            )));
        }
        let lag = raft.raft_log.last_index() - matched;
        if !self.answers(id) || lag > PROMOTE_LAG_MAX {
            return Err(MembershipError::Refused(format!(
                "{id} has not caught up: {lag} entries behind"
            )));
        }
        let voters = &self.membership.voters;
        let silent = voters.iter().filter(|voter| !self.answers(**voter)).count();
        // With an even number of voters the quorum grows by one, so all old voters must answer.
        if silent > 0 && (voters.len() + 1).is_multiple_of(2) {
            return Err(MembershipError::Refused(format!(
                "{silent} voters do not answer, and an even number of voters raises the quorum"
            )));
        }
        Ok(())
    }

    /// Refuses a removal after which too few of the remaining voters answer to form a quorum.
    fn check_removal(&self, id: u64) -> Result<(), MembershipError> {
        let remaining = Membership::of_voters(
            self.membership
                .voters
                .iter()
                .copied()
                .filter(|voter| *voter != id),
        );
        let answering = remaining
            .voters
            .iter()
            .filter(|voter| self.answers(**voter))
            .count();
        if remaining.voters.is_empty() || answering < remaining.quorum() {
            return Err(MembershipError::Refused(format!(
                "without {id}, only {answering} of {} voters answer, and {} are needed",
                remaining.voters.len(),
                remaining.quorum()
            )));
        }
        Ok(())
    }

    /// Whether `id` is this member or sent a message within an election timeout.
    fn answers(&self, id: u64) -> bool {
        let silent_ticks = self.peers.silent_for(id, self.now);
        id == self.config.id
            || silent_ticks.is_some_and(|ticks| ticks <= self.config.election_ticks_max)
    }

    /// The responsive voter with the longest log.
    pub fn best_successor(&self) -> Option<u64> {
        let matched = |id: &u64| {
            self.raw
                .raft
                .prs()
                .get(*id)
                .map_or(0, |progress| progress.matched)
        };
        let others = self.membership.voters.iter().copied();
        others
            .filter(|id| *id != self.config.id && self.answers(*id))
            .max_by_key(matched)
    }

    /// Applies a committed membership entry. If raft rejects the change, it does so on every
    /// member, because all of them check it against the same membership.
    pub(super) fn apply_change(&mut self, entry: &Entry) {
        let Some(change) = wire::decode_change(&entry.data) else {
            panic!(
                "membership entry {} is not readable by this version",
                entry.index
            );
        };
        let applied = self.raw.apply_conf_change(&change);
        let result = match applied {
            Ok(state) => {
                self.membership = Membership::from_raft(&state);
                self.membership_index = entry.index;
                if !self.membership.contains(change.node_id) {
                    self.peers.forget(change.node_id);
                }
                self.out.membership = Some(self.membership.clone());
                Ok(())
            }
            Err(error) => Err(MembershipError::Refused(error.to_string())),
        };
        if let Some(pending) = &self.change
            && (pending.index, pending.term) == (entry.index, entry.term)
        {
            self.out.changes.push((pending.ticket, result));
            self.change = None;
        }
    }

    /// Records the commit index sent by the leader of the newest term. A leader reports the commit
    /// of a membership change only once that is durable on its own disk (`Core::commits_a_change`).
    pub(super) fn note_commit(&mut self, message: &Message) {
        let committed = match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => message.commit,
            MessageType::MsgSnapshot => message.get_snapshot().get_metadata().index,
            _ => return,
        };
        if message.term >= self.raw.raft.term {
            self.told_commit = self.told_commit.max(committed);
        }
    }

    /// Whether this member was removed and may exit, because a remaining leader knows that the
    /// removal is committed.
    ///
    /// A member that was leader when its own removal committed may be the only one that knows. If
    /// it exited, the others would wait for its vote, in a cluster of two forever. So it stays
    /// until the others have applied the removal and reject it. The same holds after a restart,
    /// because the member no longer knows who reported its removal.
    pub(super) fn is_let_go(&self) -> bool {
        let outside = self.membership_index > 0 && !self.membership.contains(self.config.id);
        outside && self.told_commit >= self.membership_index
    }

    /// Whether this member has applied its own removal as leader. It keeps leading, so that its
    /// heartbeats tell the others of the commit.
    pub(super) fn is_removed_leader(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && raft.prs().get(self.config.id).is_none()
    }

    /// Everything up to `index` is committed. A change that is still pending at or below it was
    /// overwritten by another leader.
    pub(super) fn settle_change(&mut self, index: u64) {
        if let Some(pending) = self.change.take_if(|pending| pending.index <= index) {
            self.out
                .changes
                .push((pending.ticket, Err(MembershipError::UnknownOutcome)));
        }
    }

    /// Starts the timeout of the pending change, after this member has lost its leadership.
    pub(super) fn orphan_change(&mut self, gives_up_at: u64) {
        if let Some(pending) = &mut self.change {
            pending.gives_up_at.get_or_insert(gives_up_at);
        }
    }

    /// Removes the pending change if its timeout has passed, and returns its ticket.
    pub(super) fn expired_change(&mut self) -> Option<Ticket> {
        let now = self.now;
        let has_expired = |pending: &mut Pending| pending.gives_up_at.is_some_and(|at| at <= now);
        self.change
            .take_if(has_expired)
            .map(|pending| pending.ticket)
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::config::Config;
    use crate::core::Input;
    use crate::entry::{EntryKind, HardState, LogEntry, SnapshotMeta};
    use crate::error::ProposeError;
    use crate::storage::Recovered;

    /// The only voter of a cluster, right after its election.
    fn leader() -> Core {
        let mut config = Config::new(1, [1; 16], "unused");
        config.initial_voters = vec![1];
        let recovered = Recovered {
            hard_state: HardState {
                term: 1,
                vote: 0,
                commit: 1,
            },
            snapshot: SnapshotMeta {
                index: 1,
                term: 1,
                membership: Membership::of_voters([1]),
            },
            incarnation: 1,
            ..Recovered::default()
        };
        let mut core = Core::new(&config, recovered, 1, 7).expect("starts");
        while !core.status().leader_ready {
            core.step(Input::Tick);
            settle(&mut core);
        }
        core
    }

    /// Performs the core's output immediately. Returns the results of membership changes.
    fn settle(core: &mut Core) -> Vec<Result<(), MembershipError>> {
        let mut changes = Vec::new();
        loop {
            let output = core.drain();
            for persist in output.persist {
                core.step(Input::Persisted(persist.batch.number));
            }
            if let Some(index) = output.applied_to {
                core.step(Input::Applied(index));
            }
            changes.extend(output.changes.into_iter().map(|(_, result)| result));
            if !core.has_more() {
                return changes;
            }
        }
    }

    /// Member 1 of two, which has its own removal in its log and does not know whether that is
    /// committed.
    fn leaving() -> Core {
        let mut config = Config::new(1, [1; 16], "unused");
        config.initial_voters = vec![1, 2];
        let removal = LogEntry {
            index: 2,
            term: 1,
            kind: EntryKind::Membership,
            data: wire::encode_change(MembershipChange::Remove(1)),
        };
        let recovered = Recovered {
            hard_state: HardState {
                term: 1,
                vote: 0,
                commit: 1,
            },
            snapshot: SnapshotMeta {
                index: 1,
                term: 1,
                membership: Membership::of_voters([1, 2]),
            },
            entries: vec![removal],
            incarnation: 1,
        };
        Core::new(&config, recovered, 1, 7).expect("starts")
    }

    fn change(core: &mut Core, change: MembershipChange) -> Vec<Result<(), MembershipError>> {
        core.step(Input::Change {
            ticket: Ticket(1),
            change,
        });
        settle(core)
    }

    #[test]
    fn only_the_reply_to_a_heartbeat_does_not_wait_for_the_disk() {
        let mut core = leaving();
        for (kind, replies_at_once) in [(MessageType::MsgAppend, 0), (MessageType::MsgHeartbeat, 1)]
        {
            let bytes = encoded(2, 2, kind, 1);
            core.step(Input::Message { from: 2, bytes });
            let output = core.drain();
            let resting: usize = output
                .persist
                .iter()
                .map(|persist| persist.messages.len())
                .sum();
            assert_eq!(
                (output.messages.len(), resting),
                (replies_at_once, 1 - replies_at_once)
            );
        }
    }

    fn encoded(from: u64, term: u64, kind: MessageType, index: u64) -> bytes::Bytes {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to) = (from, 1);
        (message.term, message.index, message.commit) = (term, index, index);
        wire::encode(&message)
    }

    fn message(core: &mut Core, from: u64, term: u64, kind: MessageType, index: u64) {
        let bytes = encoded(from, term, kind, index);
        core.step(Input::Message { from, bytes });
        settle(core);
    }

    fn answer(core: &mut Core, from: u64, kind: MessageType, index: u64) {
        message(core, from, core.raw.raft.term, kind, index);
    }

    #[test]
    fn a7_a_learner_that_waits_for_its_first_snapshot_gets_no_vote() {
        let mut core = leader();
        assert_eq!(change(&mut core, MembershipChange::AddLearner(4)), [Ok(())]);
        answer(&mut core, 4, MessageType::MsgHeartbeatResponse, 0);
        let refused = change(&mut core, MembershipChange::Promote(4));
        assert!(
            matches!(refused.as_slice(), [Err(MembershipError::Refused(_))]),
            "{refused:?}"
        );
        let last = core.raw.raft.raft_log.last_index();
        answer(&mut core, 4, MessageType::MsgAppendResponse, last);
        change(&mut core, MembershipChange::Promote(4));
        assert_eq!(core.membership.voters, [1, 4]);
    }

    fn leaving_leader() -> Core {
        let mut core = leaving();
        while core.raw.raft.state != StateRole::PreCandidate {
            core.step(Input::Tick);
            settle(&mut core);
        }
        message(&mut core, 2, 2, MessageType::MsgRequestPreVoteResponse, 0);
        message(&mut core, 2, 2, MessageType::MsgRequestVoteResponse, 0);
        assert_eq!(core.raw.raft.state, StateRole::Leader);
        core
    }

    #[test]
    fn a_removed_leader_survives_a_late_write_and_confirms_no_read() {
        let mut core = leaving_leader();
        core.step(Input::Propose(vec![(Ticket(2), "slow".into())]));
        let late = core.drain().persist.pop().expect("a write").batch.number;
        let bytes = encoded(2, 2, MessageType::MsgAppendResponse, 3);
        core.step(Input::Message { from: 2, bytes });
        core.drain();
        assert_eq!(core.membership.voters, [2]);
        core.step(Input::Persisted(late));
        core.step(Input::Read(vec![Ticket(3)]));
        assert_eq!(core.drain().reads, []);
        message(&mut core, 2, 3, MessageType::MsgHeartbeat, 3);
        assert_eq!(core.raw.raft.raft_log.persisted, 4);
    }

    #[test]
    fn a10_a_leader_that_commits_its_own_removal_stays_until_another_one_knows() {
        let mut core = leaving_leader();
        answer(&mut core, 2, MessageType::MsgAppendResponse, 3);
        assert_eq!(core.membership.voters, [2]);
        assert!(!core.status().let_go, "member 2 may not know");
        core.step(Input::Propose(vec![(Ticket(2), "late".into())]));
        let refused = core.drain().failed_proposals;
        let nobody = ProposeError::NotLeader { leader: None };
        assert_eq!(refused, [(Ticket(2), nobody)]);
        message(&mut core, 2, 3, MessageType::MsgHeartbeat, 3);
        assert!(core.status().let_go);
    }

    #[test]
    fn a_follower_that_learns_of_its_removal_may_exit() {
        let mut core = leaving();
        assert!(!core.status().let_go);
        message(&mut core, 2, 2, MessageType::MsgHeartbeat, 2);
        assert_eq!(core.membership.voters, [2]);
        assert!(core.status().let_go);
    }
}
