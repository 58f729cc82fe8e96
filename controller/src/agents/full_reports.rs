//! After an election, every host sends a full report, and nearly all of them change nothing. They
//! enter the log a few at a time, so that launches and heartbeats do not queue behind them.

use std::sync::Arc;

use nube_proto::agent::v1::{agent_message, controller_message};
use nube_state::Command;
use tokio::sync::{Notify, Semaphore};

/// A higher limit delays other entries for longer. With a lower one, the log idles between commits.
const IN_FLIGHT_MAX: usize = 8;

/// The queue of full reports, which the sessions of a controller share.
pub struct FullReports {
    permits: Semaphore,
}

impl Default for FullReports {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(IN_FLIGHT_MAX),
        }
    }
}

/// One session's place in the queue. A host that has work to do or to report skips the queue,
/// because its next report waits for the full one.
pub struct Place {
    queue: Arc<FullReports>,
    is_urgent: Notify,
}

impl Place {
    pub fn new(queue: Arc<FullReports>) -> Self {
        let is_urgent = Notify::new();
        Self { queue, is_urgent }
    }

    pub fn note_sent(&self, message: &controller_message::Message) {
        if matches!(message, controller_message::Message::Desired(desired) if desired.since > 0) {
            self.is_urgent.notify_one();
        }
    }

    pub fn note_received(&self, message: &agent_message::Message) {
        if matches!(message, agent_message::Message::Storage(report) if !report.moves.is_empty()) {
            self.is_urgent.notify_one();
        }
    }

    /// Waits for the command's turn. Keep the result until the command is applied.
    pub async fn turn(&self, command: &Command) -> Option<impl Send + use<'_>> {
        if !matches!(command, Command::ReportInstances(report) if report.full) {
            return None;
        }
        tokio::select! {
            permit = self.queue.permits.acquire() => permit.ok(),
            () = self.is_urgent.notified() => None,
        }
    }
}

#[cfg(test)]
mod test {
    use std::pin::pin;

    use futures::poll;
    use nube_proto::agent::v1::{Desired, Report, StorageReport};
    use nube_types::NodeId;

    use super::*;
    use crate::agents::facts;

    fn report(full: bool) -> Command {
        let report = Report {
            full,
            ..Report::default()
        };
        Command::ReportInstances(facts::report(NodeId(1), &report, 0).expect("valid"))
    }

    fn desired(since: u64) -> controller_message::Message {
        controller_message::Message::Desired(Desired {
            since,
            ..Desired::default()
        })
    }

    fn storage(moves: usize) -> agent_message::Message {
        agent_message::Message::Storage(StorageReport {
            moves: vec![Default::default(); moves],
            ..StorageReport::default()
        })
    }

    #[tokio::test]
    async fn full_reports_take_turns_unless_their_host_has_work() {
        let queue = Arc::<FullReports>::default();
        let full = report(true);
        let [other, idle, launching, moving] = [(); 4].map(|()| Place::new(Arc::clone(&queue)));
        let mut in_flight = Vec::new();
        for _ in 0..IN_FLIGHT_MAX {
            in_flight.push(other.turn(&full).await);
        }
        assert!(poll!(pin!(idle.turn(&report(false)))).is_ready());

        let mut idle_turn = pin!(idle.turn(&full));
        idle.note_sent(&desired(0));
        idle.note_received(&storage(0));
        assert!(poll!(&mut idle_turn).is_pending());

        let mut launching_turn = pin!(launching.turn(&full));
        assert!(poll!(&mut launching_turn).is_pending());
        launching.note_sent(&desired(7));
        assert!(poll!(&mut launching_turn).is_ready());
        moving.note_received(&storage(1));
        assert!(poll!(pin!(moving.turn(&full))).is_ready());

        assert!(poll!(&mut idle_turn).is_pending());
        in_flight.pop();
        assert!(poll!(&mut idle_turn).is_ready());
    }
}
