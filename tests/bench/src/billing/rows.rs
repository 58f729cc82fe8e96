//! Writes the ledger of deleted instances directly into the tables, which is far quicker than
//! applying their entries. The rows are written in key order, so they lie in memory as after a
//! restart. As with random ids, instances that are adjacent by id belong to different projects.

use std::ops::Range;

use nube_billing::{EndReason, Subject, Transition, TransitionKind, UsageInterval, UtcMonth};
use nube_state::State;
use nube_state::billing::ledger::Description;
use nube_state::state::Derived;
use nube_types::{InstanceId, Labels, ProjectId, TimestampMs};

use crate::cluster::{name, scattered};

const TYPES: [&str; 3] = ["n1.micro", "n1.small", "n1.medium"];
/// A prime that divides no project count, so that stepping by it visits every project.
const STRIDE: u64 = 7_919;

/// Runs that are spread over a month. One in 16 is shorter than the minimum charge.
pub struct Rows {
    pub month: UtcMonth,
    pub projects: Range<u64>,
    /// The number of instances in each project.
    pub instances: u64,
    /// The number of runs of each instance, each of which is one usage row.
    pub runs: u32,
}

impl Rows {
    pub fn fill(&self, state: &mut State) -> anyhow::Result<()> {
        let base = state.index + 1;
        for number in 0..self.subjects() {
            for run in 0..self.runs {
                state.usage.put(self.interval(base, number, run));
            }
            state.descriptions.put(Description {
                subject: self.subject(number),
                name: name(&format!("job-{number}"))?,
                labels: Labels::new(),
                project: Some(self.interval(base, number, 0).project),
            });
            state.take_changes();
        }
        for step in 0..2 * self.runs {
            for number in 0..self.subjects() {
                let run = self.interval(base, number, step / 2);
                let (index, at, kind) = match (step % 2, run.end_index, run.end) {
                    (1, Some(index), Some(at)) => (index, at, TransitionKind::Stopped),
                    _ => (run.start_index, run.start, TransitionKind::Started),
                };
                state.index = index;
                state.transitions.put(Transition {
                    index,
                    at,
                    subject: run.subject,
                    project: run.project,
                    resource: run.resource,
                    kind,
                    size: run.size,
                });
                if number.is_multiple_of(1_024) {
                    state.take_changes();
                }
            }
        }
        state.take_changes();
        state.derived = Derived::rebuild(state);
        Ok(())
    }

    fn project_count(&self) -> u64 {
        self.projects.end - self.projects.start
    }

    fn subjects(&self) -> u64 {
        self.project_count() * self.instances
    }

    /// Ascends with `number`, and differs between ranges of projects.
    fn subject(&self, number: u64) -> Subject {
        Subject::Instance(InstanceId(((number + 1) << 32) + self.projects.start))
    }

    /// `run` counts from 0. Log indexes count from `base`: one for each start and each stop.
    fn interval(&self, base: u64, number: u64, run: u32) -> UsageInterval {
        let slot_ms = self.month.end().since_ms(self.month.start()) / u64::from(self.runs);
        let drawn = u128::from_be_bytes(scattered(number * 1_000 + u64::from(run), 6));
        let offset = (drawn >> 64) as u64;
        let length = drawn as u64;
        let start = self.month.start().0 + u64::from(run) * slot_ms + offset % (slot_ms / 2);
        let length_max = if offset >> 60 == 0 {
            60_000
        } else {
            slot_ms / 2
        };
        let index = base + 2 * u64::from(run) * self.subjects() + number;
        let mut interval = UsageInterval::open(
            self.subject(number),
            ProjectId(self.projects.start + number * STRIDE % self.project_count()),
            run + 1,
            TYPES[number as usize % TYPES.len()],
            TimestampMs(start),
            index,
        );
        let end = TimestampMs(start + length % length_max);
        interval.close(end, index + self.subjects(), EndReason::Stopped);
        interval
    }
}
