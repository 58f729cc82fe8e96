//! API calls on a simulated controller: a linearizable read, validation, one proposal (forwarded to
//! the leader if needed) and the answer. Mirrors the controller's proposal path and API handlers,
//! one step per event.

use nube_consensus::ProposeError;
use nube_state::cluster::version;
use nube_state::{Command, Envelope, Outcome, Refusal, Request, codec, request};
use nube_types::TimestampMs;

use super::Waiter;
use crate::client::ops::Made;
use crate::client::{Answer, Call, Reply};
use crate::world::{Event, World};

/// How long a call waits for its outcome, as in the real controller.
const DEADLINE_MS: u64 = 10_000;
/// Pause between attempts, as in the real controller.
const PAUSE_MS: u64 = 30;
/// Attempts of a launch that competes with others, as in the API.
const LAUNCH_ATTEMPTS: u32 = 20;

/// What a call waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// A linearizable view.
    Reading,
    /// The outcome of its proposal, on this controller or at the leader.
    Proposing,
    /// The next attempt.
    Pausing,
    /// The call waits for this controller to apply what the leader has committed.
    ReadingBack(u64, Outcome),
}

pub struct Task {
    call: Call,
    stage: Stage,
    envelope: Option<Envelope>,
    deadline_ms: u64,
    contended: u32,
}

/// A mutation on its way to the leader.
pub struct Forward {
    from: usize,
    life: u64,
    task: u64,
    envelope: Envelope,
}

pub struct Forwarded {
    life: u64,
    task: u64,
    result: Result<(u64, Outcome), ProposeError>,
}

impl World {
    pub(crate) fn called(&mut self, at: usize, call: Call) {
        if self.controllers[at].core.is_none() {
            return self.reply(&call, Answer::Unavailable);
        }
        if call.attempt > 0 {
            self.mark("a call was repeated under its request id", call.number);
        }
        self.tasks += 1;
        let id = self.tasks;
        let task = Task {
            call,
            stage: Stage::Reading,
            envelope: None,
            deadline_ms: self.now_ms + DEADLINE_MS,
            contended: 0,
        };
        self.controllers[at].tasks.insert(id, task);
        let life = self.controllers[at].life;
        self.after(DEADLINE_MS, Event::Task { at, life, task: id });
        if self.is_deposed(at) {
            self.check.marks.hit("a deposed leader was asked to read");
        }
        self.read(at, Waiter::Task(id));
    }

    /// Whether this controller still acts as leader although a newer one exists.
    fn is_deposed(&self, at: usize) -> bool {
        let status = self.controllers[at].status();
        let believes = status.is_some_and(|status| status.is_leader());
        believes && self.leader().is_some_and(|leader| leader != at)
    }

    fn reply(&mut self, call: &Call, answer: Answer) {
        let ms = 1 + call.number % 3;
        let client = call.client;
        let number = call.number;
        let attempt = call.attempt;
        let reply = Box::new(Reply {
            number,
            attempt,
            answer,
        });
        self.after(ms, Event::Reply { client, reply });
    }

    fn finish(&mut self, at: usize, id: u64, answer: Answer) {
        if let Some(task) = self.controllers[at].tasks.remove(&id) {
            self.reply(&task.call, answer);
        }
    }

    pub(crate) fn task_read(&mut self, at: usize, id: u64, confirmed: bool) {
        let Some(task) = self.controllers[at].tasks.get(&id) else {
            return;
        };
        match &task.stage {
            Stage::ReadingBack(index, outcome) => {
                let answer = Answer::Done(*index, outcome.clone());
                self.finish(at, id, answer);
            }
            Stage::Reading if confirmed => self.resolve(at, id),
            Stage::Reading => self.finish(at, id, Answer::Unavailable),
            Stage::Proposing | Stage::Pausing => {}
        }
    }

    /// With a linearizable view, answers a read or turns a mutation into a command.
    fn resolve(&mut self, at: usize, id: u64) {
        let controller = &mut self.controllers[at];
        let Some(task) = controller.tasks.get_mut(&id) else {
            return;
        };
        let state = &controller.state;
        if let Some(value) = task.call.op.read(state) {
            let revision = state.index;
            return self.finish(at, id, Answer::Read(revision, value));
        }
        let request_key = task.call.request();
        if let Some(outcome) = request::recall(state, &request_key) {
            self.check
                .marks
                .hit("a repeated request got its first answer");
            let index = state.index;
            return self.finish(at, id, Answer::Done(index, outcome));
        }
        let made = task
            .call
            .op
            .command(state, &controller.hosts, &mut self.random);
        let command = match made {
            Made::Command(command) if version::needed(&command) > version::current(state) => {
                self.check
                    .marks
                    .hit("a call waited for the cluster version");
                return self.finish(at, id, Answer::Refused);
            }
            Made::Command(command) => *command,
            Made::Refused(mark) => {
                self.check.marks.hit(mark);
                return self.finish(at, id, Answer::Refused);
            }
        };
        let at_ms = controller.clock.wall(self.now_ms);
        task.envelope = Some(envelope(at_ms, request_key, command));
        self.attempt(at, id);
    }

    /// Proposes the command here, or sends it to the leader.
    fn attempt(&mut self, at: usize, id: u64) {
        let Some(status) = self.controllers[at].status() else {
            return;
        };
        let Some(task) = self.controllers[at].tasks.get_mut(&id) else {
            return;
        };
        let Some(mut envelope) = task.envelope.clone() else {
            return;
        };
        task.stage = Stage::Proposing;
        if status.is_leader() {
            envelope.at = self.stamp(at);
            let data = codec::encode_envelope(&envelope);
            return self.propose(at, Waiter::Task(id), data);
        }
        let leader = status.leader.and_then(|leader| self.place_of(leader));
        let Some(to) = leader else {
            return self.pause(at, id);
        };
        self.check.marks.hit("a call was forwarded to the leader");
        let from_id = self.controllers[at].id;
        let to_id = self.controllers[to].id;
        let life = self.controllers[at].life;
        if !self.network.is_open(from_id, to_id) {
            return self.pause(at, id);
        }
        let forward = Box::new(Forward {
            from: at,
            life,
            task: id,
            envelope,
        });
        self.after(2, Event::Forward { at: to, forward });
    }

    fn pause(&mut self, at: usize, id: u64) {
        if let Some(task) = self.controllers[at].tasks.get_mut(&id) {
            task.stage = Stage::Pausing;
        }
        let life = self.controllers[at].life;
        self.after(PAUSE_MS, Event::Task { at, life, task: id });
    }

    pub(crate) fn task_due(&mut self, at: usize, life: u64, id: u64) {
        if self.controllers[at].life != life {
            return;
        }
        let Some(task) = self.controllers[at].tasks.get(&id) else {
            return;
        };
        if self.now_ms >= task.deadline_ms {
            self.finish(at, id, Answer::Unknown);
        } else if task.stage == Stage::Pausing {
            self.attempt(at, id);
        }
    }

    /// Handles a forwarded mutation. The receiver may no longer be the leader.
    pub(crate) fn forward_arrived(&mut self, at: usize, forward: Forward) {
        let to = (forward.from, forward.life, forward.task);
        let leads = self.controllers[at].status().is_some_and(|s| s.is_leader());
        if !leads {
            let leader = None;
            return self.answer_forward(at, to, Err(ProposeError::NotLeader { leader }));
        }
        let mut envelope = forward.envelope;
        envelope.at = self.stamp(at);
        let data = codec::encode_envelope(&envelope);
        self.propose(at, Waiter::Foreign(to.0, to.1, to.2), data);
    }

    pub(crate) fn answer_forward(
        &mut self,
        at: usize,
        (to, life, task): (usize, u64, u64),
        result: Result<(u64, Outcome), ProposeError>,
    ) {
        let from_id = self.controllers[at].id;
        let to_id = self.controllers[to].id;
        let result = match self.network.is_open(from_id, to_id) {
            true => result,
            false => Err(ProposeError::UnknownOutcome),
        };
        let answer = Box::new(Forwarded { life, task, result });
        self.after(2, Event::Forwarded { at: to, answer });
    }

    pub(crate) fn forward_answered(&mut self, at: usize, answer: Forwarded) {
        let controller = &mut self.controllers[at];
        if controller.life != answer.life {
            return;
        }
        let Some(task) = controller.tasks.get_mut(&answer.task) else {
            return;
        };
        match answer.result {
            Ok((_, outcome)) if is_contended(&outcome) => {
                self.task_committed(at, answer.task, 0, outcome);
            }
            Ok((index, outcome)) => {
                task.stage = Stage::ReadingBack(index, outcome);
                self.read(at, Waiter::Task(answer.task));
            }
            Err(error) => self.task_failed(at, answer.task, &error),
        }
    }

    pub(crate) fn task_committed(&mut self, at: usize, id: u64, index: u64, outcome: Outcome) {
        let Some(task) = self.controllers[at].tasks.get_mut(&id) else {
            return;
        };
        if is_contended(&outcome) && task.contended < LAUNCH_ATTEMPTS {
            task.contended += 1;
            task.stage = Stage::Reading;
            self.check
                .marks
                .hit("a placement was stale and chosen again");
            return self.read(at, Waiter::Task(id));
        }
        self.finish(at, id, Answer::Done(index, outcome));
    }

    pub(crate) fn task_failed(&mut self, at: usize, id: u64, error: &ProposeError) {
        let last = matches!(
            error,
            ProposeError::StorageFull | ProposeError::Overloaded | ProposeError::BadSize { .. }
        );
        match last {
            true => self.finish(at, id, Answer::Unknown),
            false => self.pause(at, id),
        }
    }
}

fn is_contended(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Refusal::StalePlacement { .. }))
}

fn envelope(at: TimestampMs, asked: Request, command: Command) -> Envelope {
    Envelope {
        request: Some(asked),
        at,
        actor: "operator/sim".to_owned(),
        command,
        source: None,
    }
}
