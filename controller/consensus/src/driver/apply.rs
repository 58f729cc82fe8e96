//! Applies committed entries to the state machine, publishes the result, answers callers and
//! restores snapshots.

use std::path::Path;

use super::Driver;
use crate::core::{Committed, Input};
use crate::entry::SnapshotMeta;
use crate::error::Error;
use crate::handle::Applied;
use crate::state_machine::StateMachine;
use crate::storage::SnapshotStore;

impl<S: StateMachine> Driver<S> {
    pub(super) fn apply(&mut self, committed: Vec<Committed>, applied_to: Option<u64>) {
        let Some(to) = applied_to else { return };
        let mut answers = Vec::new();
        for Committed {
            index,
            term,
            data,
            ticket,
        } in committed
        {
            self.job.count(data.len());
            let reply = self.state_machine.apply(index, term, &data);
            if let Some(ticket) = ticket {
                answers.push((ticket, Applied { index, term, reply }));
            }
        }
        self.handed_out = to;
        // While a restart catches up, `to` lies behind the recovered state, which never goes back.
        self.applied = self.applied.max(to);
        self.state_machine.applied(self.applied);
        self.core.step(Input::Applied(to));
        // Callers are answered after the views are published, so that a caller finds its own write.
        for (ticket, applied) in answers {
            self.callers.answer_proposal(ticket, Ok(applied));
        }
    }

    /// Restores a verified, durable snapshot from the leader. If the state machine rejects it, this
    /// version is incompatible with the cluster and the process aborts.
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) {
        let path = self.snapshots.believed_path(meta);
        if let Err(error) = restore_from(&self.snapshots, &path, &mut self.state_machine) {
            crate::fatal::die_of("restore the received snapshot", &error);
        }
        tracing::info!(
            index = meta.index,
            "state restored from the leader's snapshot"
        );
        self.applied = meta.index;
        self.job.restored(meta.index);
    }
}

pub(super) fn restore_from<S: StateMachine>(
    snapshots: &SnapshotStore,
    path: &Path,
    state_machine: &mut S,
) -> Result<(), Error> {
    let (file, body) = snapshots.load(path)?;
    let index = file.meta.index;
    state_machine
        .restore(index, &body)
        .map_err(|reason| Error::Restore { index, reason })
}
