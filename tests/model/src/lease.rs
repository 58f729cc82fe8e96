//! A model of the lease protocol: an instance with the policy `replace` on one host, another host
//! that takes it over, and two controllers that lead in turn.
//!
//! The decisions are made by the code of the product, `nube_controller::sessions::lease::Leases` and
//! `nube_agent::reconciler::lease::Lease`. The model provides the rest: the log, messages that
//! come late, in any order or never, sessions that break, an agent that crashes while its fencer
//! keeps running, leaders that pause and do not know that another one was elected, and clocks that
//! drift as far as is allowed. No step ever has to happen, so every pause is covered as well.
//!
//! The other host is the worst possible one: it runs the instance from the log entry on that gives
//! it the instance. The guest on the first host runs as long as it can, until the very end of the
//! lease, whatever the agent wants. So the invariant is short: once the instance has moved, no
//! guest of it runs on the first host.

mod point;
mod rules;
mod steps;

pub use point::{Command, Committed, Guest, Point};
pub use rules::{Bounds, Rules};

use crate::explore;

#[derive(Clone, Debug)]
pub struct Model {
    /// The rules as built, or with some of them broken.
    pub rules: Rules,
    pub bounds: Bounds,
}

/// Situations that must be reached. Otherwise a protocol that does nothing would pass.
pub const WANTED: [&str; 3] = [
    "the instance ran here, then moved",
    "the host was fenced, answered, and runs the instance again",
    "the instance moved under a later leader",
];

impl explore::Model for Model {
    type State = Point;
    type Step = steps::Step;

    fn start(&self) -> Point {
        Point::start(self)
    }

    fn steps(&self, point: &Point, out: &mut Vec<steps::Step>) {
        point.steps(self, out);
    }

    fn take(&self, point: &Point, step: &steps::Step) -> Point {
        let mut next = point.clone();
        next.take(self, step);
        next
    }

    fn broken(&self, point: &Point) -> Option<String> {
        let guest = point.guest.filter(|_| point.committed.moved)?;
        Some(format!(
            "the instance has moved, and a guest of it runs on the first host until {} ms, at {} ms there",
            guest.stop_at_ms,
            point.host_ms(self)
        ))
    }

    fn reached(&self, point: &Point) -> Vec<usize> {
        let lists = |fence_epoch: u64| fence_epoch > 0 && point.may_run(self);
        let list = point.agent.as_ref().and_then(|agent| agent.list);
        let again = list.is_some_and(|(_, fence_epoch, run)| run && lists(fence_epoch));
        let reached = [
            point.ran && point.committed.moved,
            point.guest.is_some() && again && !point.committed.moved,
            point.committed.moved && point.term > 1,
        ];
        (0..reached.len()).filter(|&at| reached[at]).collect()
    }
}
