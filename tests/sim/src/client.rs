//! Simulated API clients. Each makes one call at a time and, like `cloudctl`, retries it with the
//! same request id on other controllers until it gets an answer.

pub mod billing;
mod children;
mod classes;
mod draw;
pub mod groups;
mod labs;
mod names;
pub mod networks;
pub mod ops;
pub mod restores;
mod room;
pub mod settings;
pub mod site;
mod snapshots;
pub mod storage;
mod tools;
mod upkeep;
mod uplink;
pub mod watch;

use nube_state::{Outcome, Quota, Request};
use nube_types::{InstanceId, ProjectId, RequestId};
use rand::Rng;

use crate::checker::fail;
use crate::numbers::Owner;
use crate::world::{Event, World};
use ops::{Op, Value};

/// How long a client waits for the answer to one attempt.
const PATIENCE_MS: u64 = 12_000;
/// Number of attempts before the client gives up and the outcome counts as unknown.
const ATTEMPTS: u32 = 6;

pub struct Client {
    id: usize,
    number: u64,
    call: Option<Pending>,
    pub(crate) known: Known,
}

/// What a client has learned from answers.
#[derive(Default)]
pub struct Known {
    pub projects: Vec<ProjectId>,
    /// Instances that were launched, with their projects.
    pub instances: Vec<(ProjectId, InstanceId)>,
    /// Counter for unique resource names.
    pub names: u64,
}

struct Pending {
    call: Call,
    began_ms: u64,
    /// Call time for `checker::registers`.
    stamp: u64,
    maybe: bool,
}

#[derive(Clone, Debug)]
pub struct Call {
    pub client: usize,
    pub number: u64,
    pub attempt: u32,
    pub op: Op,
    request: RequestId,
}

#[derive(Clone, Debug)]
pub enum Answer {
    /// The mutation was committed. The index is that of its log entry.
    Done(u64, Outcome),
    /// What a read saw, and at which revision.
    Read(u64, Value),
    /// The request was refused and changed nothing.
    Refused,
    /// This controller has no leader. Nothing was done.
    Unavailable,
    /// The outcome is unknown.
    Unknown,
}

pub struct Reply {
    pub(crate) number: u64,
    pub(crate) attempt: u32,
    pub(crate) answer: Answer,
}

impl Call {
    /// Project, id and parameters of the request, as the log records them.
    pub fn request(&self) -> Request {
        Request {
            project: self.op.project(),
            id: self.request,
            parameters: self.op.parameters(),
        }
    }
}

impl Client {
    /// A client that knows only the first project.
    pub fn new(id: usize) -> Self {
        let known = Known {
            projects: vec![crate::controller::leader::PROJECT],
            ..Known::default()
        };
        Self {
            id,
            number: 0,
            call: None,
            known,
        }
    }
}

impl World {
    /// Starts a client's next call, or times out its current attempt.
    pub(crate) fn client_due(&mut self, at: usize, number: u64) {
        match &self.clients[at].call {
            Some(pending) if pending.call.number == number => self.again(at, true),
            Some(_) => {}
            None if number == self.clients[at].number && self.busy => self.begin(at),
            None => {}
        }
    }

    fn begin(&mut self, at: usize) {
        self.clients[at].number += 1;
        let number = self.clients[at].number;
        let op = self.drawing_as(Owner::Call(at, number), |world| {
            let client = &mut world.clients[at];
            draw::draw(&mut world.random, client, &world.check, &world.scenario)
        });
        let client = &mut self.clients[at];
        let call = Call {
            client: client.id,
            number,
            attempt: 0,
            op,
            request: RequestId(self.random.random()),
        };
        client.call = Some(Pending {
            call,
            began_ms: self.now_ms,
            stamp: self.check.registers.stamp(),
            maybe: false,
        });
        self.note("call", at as u64, number);
        self.launch_attempt(at);
    }

    fn launch_attempt(&mut self, at: usize) {
        let to = self.random.random_range(0..self.controllers.len());
        let Some(pending) = &self.clients[at].call else {
            return;
        };
        let call = Box::new(pending.call.clone());
        let number = pending.call.number;
        let ms = self.random.random_range(1..5);
        self.after(ms, Event::Call { at: to, call });
        self.after(PATIENCE_MS, Event::Client { client: at, number });
    }

    /// Starts the next attempt, or gives up.
    fn again(&mut self, at: usize, maybe: bool) {
        let Some(pending) = &mut self.clients[at].call else {
            return;
        };
        pending.maybe |= maybe;
        pending.call.attempt += 1;
        if pending.call.attempt < ATTEMPTS || (self.calm && pending.call.attempt < 100) {
            return self.launch_attempt(at);
        }
        let maybe = pending.maybe && !pending.call.op.is_read();
        if maybe {
            self.check.calls.unknown += 1;
            self.check.marks.hit("a mutation had an unknown outcome");
            self.note_limit(at, None);
        }
        self.next(at);
    }

    fn next(&mut self, at: usize) {
        self.clients[at].call = None;
        let ms = self.random.random_range(5..800);
        let number = self.clients[at].number;
        self.after(ms, Event::Client { client: at, number });
    }

    /// Handles an answer, which counts even if the client has started another attempt since.
    pub(crate) fn replied(&mut self, at: usize, reply: Reply) {
        let Some(pending) = &self.clients[at].call else {
            return;
        };
        if pending.call.number != reply.number {
            return;
        }
        let began_ms = pending.began_ms;
        let call = pending.call.clone();
        let maybe = pending.maybe;
        let span = (began_ms, self.now_ms);
        match reply.answer {
            Answer::Unavailable if reply.attempt == call.attempt => return self.again(at, false),
            Answer::Unknown if reply.attempt == call.attempt => return self.again(at, true),
            Answer::Unavailable | Answer::Unknown => return,
            Answer::Read(revision, value) => {
                self.check.calls.read(span, revision);
                if let Value::Quota(project, limit) = value {
                    let who = self.asking(at);
                    self.check.registers.read(who, project, limit);
                }
                self.clients[at].known.learn(&value);
            }
            // An earlier attempt may have taken effect, or may still do so.
            Answer::Refused | Answer::Done(_, Outcome::Refused(_)) if maybe => {
                self.note_limit(at, None);
            }
            Answer::Refused => self.check.calls.refused(call.request()),
            Answer::Done(_, Outcome::Refused(refusal)) => {
                if refusal == nube_state::Refusal::RequestIdReused {
                    fail(
                        "A3",
                        format!("{:?} was never used before", call.request().id),
                    );
                }
                self.check.calls.refused(call.request());
            }
            Answer::Done(_, outcome) => {
                self.clients[at].known.made(&call.op, &outcome);
                self.note_limit(at, Some(&outcome));
                self.check.calls.wrote(span, call.request(), outcome);
            }
        }
        self.note("answered", at as u64, reply.number);
        self.next(at);
    }

    fn asking(&self, at: usize) -> (u64, u64) {
        let stamp = self.clients[at].call.as_ref().map_or(0, |call| call.stamp);
        (at as u64, stamp)
    }

    /// Records that a limit was set, or that its project was created or deleted. `None` means that
    /// the outcome is unknown.
    fn note_limit(&mut self, at: usize, outcome: Option<&Outcome>) {
        let Some(op) = self.clients[at].call.as_ref().map(|p| p.call.op.clone()) else {
            return;
        };
        let (project, limit) = match (op, outcome) {
            (Op::SetQuota { project, instances }, _) => (project, Some(instances)),
            (Op::DeleteProject { project }, _) => (project, None),
            (Op::CreateProject { .. }, Some(Outcome::Project(project))) => {
                (*project, Some(Quota::DEFAULT.instances))
            }
            _ => return,
        };
        let who = self.asking(at);
        let done = outcome.is_some();
        self.check.registers.wrote(who, project, limit, done);
    }

    /// The simulation may end while calls are under way. They may have taken effect, and others may
    /// have seen it, so the checks must know of them.
    pub(crate) fn note_open_calls(&mut self) {
        for at in 0..self.clients.len() {
            self.note_limit(at, None);
        }
    }

    /// Number of calls without an answer.
    pub fn open_calls(&self) -> usize {
        self.clients.iter().filter(|c| c.call.is_some()).count()
    }
}
