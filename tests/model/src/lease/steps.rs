//! Enumerates the enabled steps of the lease model.

use super::Model;
use super::point::{Command, Point};

/// Most messages from one controller that are on their way at the same time.
const DOWN_MAX: usize = 2;
/// Most log entries that are under way at the same time.
const FLIGHT_MAX: usize = 2;

/// A transition. A leading `usize` is the index of a controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Tick,
    /// The agent sends a heartbeat to the leader that it follows.
    Beat,
    Dies,
    /// A new agent starts, and finds the guest if there is one.
    Lives,
    /// The stream to this controller breaks.
    Breaks(usize),
    /// The agent receives the next message from this controller.
    Hears(usize),
    /// The heartbeat arrives at this controller.
    Arrives(usize),
    /// A quorum confirms that this controller leads.
    Confirms(usize),
    /// The controller answers the confirmed heartbeat, based on the newest view or on
    /// an older one.
    Grants(usize, bool),
    /// This leader sends its list of instances.
    Lists(usize),
    /// The newest leader proposes a log entry.
    Proposes(Command),
    /// The oldest log entry under way is committed.
    Commits,
    /// This controller is elected. The number is how many of the entries under way are in its log.
    Elects(usize, usize),
}

impl Point {
    pub(super) fn steps(&self, model: &Model, out: &mut Vec<Step>) {
        if self.tick < model.bounds.ticks {
            out.push(Step::Tick);
        }
        self.agent_steps(model, out);
        for at in 0..self.controllers.len() {
            self.controller_steps(model, at, out);
        }
        self.log_steps(model, out);
    }

    fn agent_steps(&self, model: &Model, out: &mut Vec<Step>) {
        let Some(agent) = &self.agent else {
            out.push(Step::Lives);
            return;
        };
        let may_beat = |leader: usize| self.controllers[leader].up.is_none();
        if self.beats < model.bounds.beats && agent.obeys.is_some_and(may_beat) {
            out.push(Step::Beat);
        }
        if self.deaths < model.bounds.deaths {
            out.push(Step::Dies);
        }
    }

    fn controller_steps(&self, model: &Model, at: usize, out: &mut Vec<Step>) {
        let controller = &self.controllers[at];
        let lives = self.agent.is_some();
        let busy = controller.up.is_some()
            || controller.confirming.is_some()
            || !controller.down.is_empty();
        if lives && busy && self.broken < model.bounds.breaks {
            out.push(Step::Breaks(at));
        }
        if lives && !controller.down.is_empty() {
            out.push(Step::Hears(at));
        }
        if controller.up.is_some() {
            out.push(Step::Arrives(at));
        }
        let Some(term) = controller.leads else {
            return;
        };
        let room = controller.down.len() < DOWN_MAX;
        match controller.confirming {
            Some((_, None)) if term == self.term || !model.rules.confirms => {
                out.push(Step::Confirms(at));
            }
            Some((_, Some(then))) if room => {
                out.push(Step::Grants(at, true));
                if then != self.view(at) {
                    out.push(Step::Grants(at, false));
                }
            }
            _ => {}
        }
        if lives && room && controller.told != Some((term, self.view(at).revision)) {
            out.push(Step::Lists(at));
        }
    }

    fn log_steps(&self, model: &Model, out: &mut Vec<Step>) {
        if !self.flight.is_empty() {
            out.push(Step::Commits);
        }
        if self.term < model.bounds.terms {
            for survive in 0..=self.flight.len() {
                out.push(Step::Elects(1 - self.leader, survive));
            }
        }
        let entries = usize::from(self.committed.revision) + self.flight.len();
        let full = self.flight.len() >= FLIGHT_MAX || entries >= usize::from(model.bounds.entries);
        if full || self.committed.moved {
            return;
        }
        let mut propose = |command| {
            if !self.flight.contains(&command) {
                out.push(Step::Proposes(command));
            }
        };
        if self.committed.reachable {
            propose(Command::Silent);
        } else if self.committed.fence_epoch < model.bounds.fences {
            propose(Command::Fence(self.committed.fence_epoch + 1));
        }
        if self.committed.fenced {
            propose(Command::Replace);
        }
        if self.committed.fenced {
            propose(Command::Answers);
        }
    }
}
