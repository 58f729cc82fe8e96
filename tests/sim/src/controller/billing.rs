//! The leader's billing loops, using the real plans. Each takes one step per round, so that faults
//! fall between the steps. A step that commits late is proposed again.

use nube_controller::reconcile::timetables;
use nube_state::billing::{archive, budget, closing};
use nube_state::identity::class::handout::{self, CopyAttempt, RecordHandout};
use nube_state::site::webhook::{self, RecordDelivery};
use nube_state::{Command, codec};
use rand::Rng;

use crate::world::World;

impl World {
    /// Replaces the loops in `nube_controller::reconcile::{billing, handouts, timetables, webhook}`.
    pub(crate) fn bill(&mut self, at: usize, leading_ms: u64) {
        let state = &self.controllers[at].state;
        let mut commands = closing::plan(state, leading_ms);
        if commands.is_empty()
            && let Some(batch) = archive::plan(state)
        {
            let books = &mut self.check.reference.books;
            let bytes = (!batch.is_empty()).then(|| codec::encode_archive(&batch.contents));
            commands.push(batch.command(bytes.map(|bytes| books.store(bytes))));
        }
        commands.extend(budget::plan(state));
        commands.extend(timetables::due(state).map(|step| step.expect("UTC is a time zone")));
        for (server, handout) in state
            .children
            .iter()
            .filter_map(|child| handout::next(state, child.project))
        {
            commands.push(Command::RecordHandout(RecordHandout {
                server: server.id,
                epoch: server.epoch,
                handout: handout.id,
                attempt: match self.random.random_bool(0.3) {
                    true => CopyAttempt::Failed("the disk is full".to_owned()),
                    false => CopyAttempt::Copied,
                },
            }));
        }
        for delivery in webhook::due(state) {
            let key = delivery.key;
            let fails = self.random.random_bool(0.4);
            let error = fails.then(|| "HTTP 503".to_owned());
            commands.push(Command::RecordDelivery(RecordDelivery { key, error }));
        }
        for command in commands {
            self.propose_own(at, command);
        }
    }
}
