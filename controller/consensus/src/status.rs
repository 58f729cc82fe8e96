//! What a member publishes about itself. `driver` updates it once per tick and at every change of
//! role, term, leader or membership; [`crate::Handle::status`] reads it.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Follower,
    /// Includes pre-vote candidates.
    Candidate,
    Leader,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// False for a learner, which receives the log but does not vote.
    pub voter: bool,
    /// The highest index that is known to be in its log. Only the leader knows it.
    pub matched: Option<u64>,
    /// Milliseconds since its last message, in whole ticks; zero for the leader itself. Only the
    /// leader knows it.
    pub last_contact_ms: Option<u64>,
}

/// The status of one member. Role, term, leader and members are current, the rest is at most one
/// tick old.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    /// How often this member has started with its directory.
    pub incarnation: u64,
    pub role: Role,
    pub term: u64,
    pub leader: Option<u64>,
    /// Whether this member leads and has committed an entry of its own term. Only then does it know
    /// the whole committed log. Work that only the leader does must wait for this, not for `role`.
    pub leader_ready: bool,
    pub commit: u64,
    pub applied: u64,
    /// Last index of this member's log, durable or not.
    pub last_index: u64,
    /// Lowest index that is still in the log.
    pub first_index: u64,
    /// Voters and learners, ordered by id.
    pub members: Vec<Member>,
    /// Whether this member was removed and may exit: a remaining leader knows of the removal.
    pub let_go: bool,
    /// Index of the newest snapshot of this member's state; 0 if there is none.
    pub snapshot_index: u64,
    /// Bytes of the log entries held in memory.
    pub log_bytes: u64,
    /// Whether the log waits for disk space (invariant B3).
    pub storage_full: bool,
    /// Whether the member has stopped. Nothing changes afterwards.
    pub stopped: bool,
}

impl Status {
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether `id` is a voter or a learner in the newest membership applied here.
    pub fn is_member(&self, id: u64) -> bool {
        self.members.iter().any(|m| m.id == id)
    }
}
