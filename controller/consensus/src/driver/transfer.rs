//! Tracks callers that wait for a leadership transfer. raft performs the transfer.

use tokio::sync::oneshot::Sender;

use super::Driver;
use crate::core::Input;
use crate::error::MembershipError;
use crate::state_machine::StateMachine;
use crate::status::Role;

type Reply = Sender<Result<u64, MembershipError>>;

/// Ticks until a transfer counts as failed. raft gives up after one election timeout; the rest is
/// time for the new leader's first message.
const TICKS_MAX: u64 = 40;

#[derive(Default)]
pub(super) struct Transfers {
    now: u64,
    /// The intended leader, the tick at which the caller gives up, and the caller's channel.
    waiting: Vec<(u64, u64, Reply)>,
}

impl Transfers {
    /// Answers the callers that waited for this leader.
    pub(super) fn leader_is(&mut self, leader: Option<u64>) {
        let (done, waiting) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition::<Vec<_>, _>(|(to, ..)| leader == Some(*to));
        self.waiting = waiting;
        for (to, _, reply) in done {
            // The caller may be gone, here and below.
            let _ = reply.send(Ok(to));
        }
    }

    /// Advances the clock, and fails the transfers that have timed out.
    pub(super) fn tick(&mut self) {
        self.now += 1;
        let now = self.now;
        let (timed_out, waiting) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition::<Vec<_>, _>(|(_, gives_up_at, _)| *gives_up_at <= now);
        self.waiting = waiting;
        for (.., reply) in timed_out {
            let _ = reply.send(Err(MembershipError::TimedOut));
        }
    }
}

impl<S: StateMachine> Driver<S> {
    /// Transfers leadership while the log waits for disk space. Such a leader can apply nothing but
    /// still sends heartbeats, so the healthy majority would never elect another one.
    pub(super) fn lead_elsewhere(&mut self) {
        if self.core.leader_ready()
            && self.transfers.now.is_multiple_of(TICKS_MAX)
            && let Some(to) = self.core.best_successor()
        {
            tracing::warn!(to, "disk full: handing leadership over");
            self.core.step(Input::TransferLeader(to));
        }
    }

    /// Starts a transfer to `to` or else to the best successor, or answers `reply` at once.
    pub(super) fn begin_transfer(&mut self, to: Option<u64>, reply: Reply) {
        let status = self.core.status();
        let target = to.or_else(|| self.core.best_successor());
        let refusal = match target {
            _ if status.role != Role::Leader => MembershipError::NotLeader {
                leader: status.leader,
            },
            None => MembershipError::Refused("no other voter answers".to_owned()),
            Some(id) if !self.core.membership().voters.contains(&id) => {
                MembershipError::Refused(format!("{id} is not a voter"))
            }
            Some(id) if id == status.id => {
                let _ = reply.send(Ok(id));
                return;
            }
            Some(id) => {
                self.core.step(Input::TransferLeader(id));
                self.transfers
                    .waiting
                    .push((id, self.transfers.now + TICKS_MAX, reply));
                return;
            }
        };
        let _ = reply.send(Err(refusal));
    }
}
