//! Checks what clients saw. Every acknowledged mutation is in the history (A1). No operation saw an
//! older state than one that had completed before it started; because the log orders everything,
//! this is all that linearizability demands (A2). A repeated request gets its first answer (A3).

use nube_state::{Outcome, Request};

use super::hold;
use super::reference::Reference;

struct Done {
    began_ms: u64,
    ended_ms: u64,
    /// For a mutation its log index, for a read the revision that it saw.
    revision: u64,
    write: bool,
}

struct Write {
    request: Request,
    outcome: Outcome,
    done: Done,
}

#[derive(Default)]
pub struct Calls {
    writes: Vec<Write>,
    reads: Vec<Done>,
    refused: Vec<Request>,
    /// Number of mutations without an answer.
    pub unknown: u64,
}

impl Calls {
    pub fn wrote(&mut self, (began_ms, ended_ms): (u64, u64), request: Request, outcome: Outcome) {
        let done = Done {
            began_ms,
            ended_ms,
            revision: 0,
            write: true,
        };
        self.writes.push(Write {
            request,
            outcome,
            done,
        });
    }

    pub fn read(&mut self, (began_ms, ended_ms): (u64, u64), revision: u64) {
        self.reads.push(Done {
            began_ms,
            ended_ms,
            revision,
            write: false,
        });
    }

    /// Records a mutation whose final answer guaranteed no effect.
    pub fn refused(&mut self, request: Request) {
        self.refused.push(request);
    }

    pub fn acknowledged(&self) -> usize {
        self.writes.len()
    }

    pub fn reads(&self) -> usize {
        self.reads.len()
    }

    /// Call at the end of a run.
    pub fn check(&mut self, reference: &Reference) {
        for write in &mut self.writes {
            let Some(index) = reference.effect(&write.request) else {
                super::fail("A1", format!("acknowledged {:?} is lost", write.request.id));
            };
            let first = reference.outcome(index);
            hold("A3", first == Some(&write.outcome), || {
                format!(
                    "{:?} answered {:?}, first {first:?}",
                    write.request.id, write.outcome
                )
            });
            write.done.revision = index;
        }
        for request in &self.refused {
            let effect = reference.effect(request);
            hold("A3", effect.is_none(), || {
                format!("refused {:?} took effect at {effect:?}", request.id)
            });
        }
        self.check_order();
    }

    fn check_order(&self) {
        let writes = self.writes.iter().map(|write| &write.done);
        let all: Vec<&Done> = writes.chain(&self.reads).collect();
        let mut ends: Vec<_> = all.iter().map(|d| (d.ended_ms, d.revision)).collect();
        ends.sort_unstable();
        let mut begins = all;
        begins.sort_unstable_by_key(|done| done.began_ms);
        let mut at = 0;
        let mut newest = 0;
        for done in begins {
            while at < ends.len() && ends[at].0 < done.began_ms {
                newest = newest.max(ends[at].1);
                at += 1;
            }
            let fine = if done.write {
                done.revision > newest
            } else {
                done.revision >= newest
            };
            hold("A2", fine, || {
                let what = if done.write { "a write" } else { "a read" };
                format!(
                    "{what} that began at {} saw {}, although {newest} was answered before",
                    done.began_ms, done.revision
                )
            });
        }
    }
}
