//! Checks linearizability a second time, in another way (A2). The limit for a project's instances
//! is a register, and `nube_history` searches for an order that explains every answer. It knows
//! nothing of logs and revisions, so it can detect an error that those hide.

use nube_history::model::register::{Op, Outcome, Register};
use nube_history::{Event, check};
use nube_types::ProjectId;

use super::fail;

#[derive(Default)]
pub struct Registers {
    events: Vec<Event<Op<ProjectId, u64>, Outcome<u64>>>,
    stamp: u64,
}

impl Registers {
    /// A unique logical timestamp.
    pub fn stamp(&mut self) -> u64 {
        self.stamp += 1;
        self.stamp
    }

    /// Records that a client set a limit or deleted the project (`None`). `done` is true if that
    /// was acknowledged.
    pub fn wrote(
        &mut self,
        (client, called): (u64, u64),
        project: ProjectId,
        limit: Option<u64>,
        done: bool,
    ) {
        let op = Op::Write(project, limit);
        let now = self.stamp();
        self.events.push(match done {
            true => Event::done(client, op, called, now, Outcome::Done),
            false => Event::unknown(client, op, called),
        });
    }

    pub fn read(&mut self, (client, called): (u64, u64), project: ProjectId, limit: Option<u64>) {
        let now = self.stamp();
        let outcome = Outcome::Value(limit);
        let event = Event::done(client, Op::Read(project), called, now, outcome);
        self.events.push(event);
    }

    /// Call at the end of a run.
    pub fn check(&self) {
        if let Err(violation) = check::linear(&Register::new(), &self.events) {
            fail(
                "A2",
                format!("no order explains the limits that were read: {violation}"),
            );
        }
    }
}
