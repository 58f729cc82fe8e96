//! The rules that the protocol depends on, each of which can be broken, and the bounds
//! of the exploration.

/// Each field is one rule. `Rules::default()` is the protocol as it is built.
#[derive(Clone, Debug)]
pub struct Rules {
    /// The host counts its lease from sending the heartbeat, not from receiving the grant.
    pub counts_from_sending: bool,
    /// A new leader waits as if it had granted a lease when it became ready.
    pub new_leader_waits: bool,
    /// Before it grants a lease, a leader confirms that it still leads. The confirmation must start
    /// after the heartbeat has arrived.
    pub confirms: bool,
    /// By how much the wait of the leader is too short.
    pub wait_cut_ms: u64,
    /// A leader that has decided to fence a host grants it nothing, even before the
    /// fence is committed.
    pub pending_blocks: bool,
    /// A leader that knows of a committed fence grants nothing based on an older view.
    pub fence_is_remembered: bool,
    /// A lease counts only together with a list of instances that has the same fence
    /// epoch.
    pub same_fence: bool,
    /// A leader grants nothing to a host that is recorded as silent.
    pub none_while_silent: bool,
    /// A leader grants nothing based on a view whose list it has not sent yet.
    pub list_goes_first: bool,
    /// The fencer kills the guest when the lease expires, even if the agent is dead.
    pub fencer: bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            counts_from_sending: true,
            new_leader_waits: true,
            confirms: true,
            wait_cut_ms: 0,
            pending_blocks: true,
            fence_is_remembered: true,
            same_fence: true,
            none_while_silent: true,
            list_goes_first: true,
            fencer: true,
        }
    }
}

/// Upper bounds of the exploration. In each tick, the clocks of the controllers and of the host
/// advance by different amounts.
#[derive(Clone, Debug)]
pub struct Bounds {
    pub leader_tick_ms: u64,
    pub host_tick_ms: u64,
    pub ticks: u8,
    pub terms: u8,
    /// Heartbeats to leaders that the agent follows.
    pub beats: u8,
    /// Log entries.
    pub entries: u8,
    pub fences: u64,
    /// Broken streams.
    pub breaks: u8,
    /// Agent crashes.
    pub deaths: u8,
}
