//! Read-only queries of the core, for status calls and snapshot metadata.

use raft::StateRole;
use raft::Storage as _;

use super::{Core, RoleChange, known};
use crate::entry::{Membership, SnapshotMeta};
use crate::status::{Member, Status};

impl Core {
    pub fn leader(&self) -> Option<u64> {
        known(self.raw.raft.leader_id)
    }

    /// Whether this member leads and has committed an entry of its own term.
    pub fn leader_ready(&self) -> bool {
        self.raw.raft.state == StateRole::Leader && self.raw.raft.commit_to_current_term()
    }

    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub fn applied(&self) -> u64 {
        self.raw.raft.raft_log.applied
    }

    /// The membership after all changes applied here.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Position and membership for a snapshot of the state at `applied`. Valid only right after
    /// applying everything that the core handed out.
    pub fn snapshot_meta_at(&self, applied: u64) -> Option<SnapshotMeta> {
        let term = self.raw.store().term(applied).ok()?;
        Some(SnapshotMeta {
            index: applied,
            term,
            membership: self.membership.clone(),
        })
    }

    /// Returns the term in which this member leads, or `None` if it does not lead.
    pub fn leads_in(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        (raft.state == StateRole::Leader).then_some(raft.term)
    }

    /// The status of this member. Fields that the core cannot know keep their defaults.
    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        let member = |id: u64, voter: bool| {
            let progress = raft.prs().get(id).filter(|_| leads);
            let silent_ticks = if id == self.config.id {
                Some(0)
            } else {
                self.peers.silent_for(id, self.now)
            };
            Member {
                id,
                voter,
                matched: progress.map(|progress| progress.matched),
                last_contact_ms: silent_ticks
                    .filter(|_| leads)
                    .map(|ticks| ticks * self.config.tick_ms),
            }
        };
        let voters = self.membership.voters.iter().map(|id| member(*id, true));
        let learners = self.membership.learners.iter().map(|id| member(*id, false));
        let mut members: Vec<Member> = voters.chain(learners).collect();
        members.sort_unstable_by_key(|member| member.id);
        let RoleChange { role, term, leader } = self.current_role();
        Status {
            id: self.config.id,
            incarnation: self.incarnation,
            role,
            term,
            leader,
            leader_ready: self.leader_ready(),
            commit: raft.raft_log.committed,
            applied: self.applied(),
            last_index: raft.raft_log.last_index(),
            first_index: self.raw.store().first(),
            members,
            let_go: self.is_let_go(),
            snapshot_index: self.raw.store().snapshot_meta().index,
            log_bytes: self.raw.store().bytes(),
            storage_full: false,
            stopped: false,
        }
    }
}
