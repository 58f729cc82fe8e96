//! Records client calls and results for the checkers of `nube-history`. Times are microseconds on
//! the test host's monotonic clock.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use nube_history::model::{register, set};
use nube_history::{Ack, Event, Observation};

/// A call on a register (a label of a host).
pub type RegisterEvent = Event<register::Op<String, String>, register::Outcome<String>>;
/// A call that creates or deletes an SSH key.
pub type KeyEvent = Event<set::Op<String>, set::Outcome>;

/// The result of listing all SSH keys.
#[derive(Debug, Clone)]
pub struct KeyList {
    pub client: u64,
    pub called_at: u64,
    pub returned_at: u64,
    pub names: BTreeSet<String>,
}

/// The calls of one round.
#[derive(Debug, Default)]
pub struct History {
    pub registers: Vec<RegisterEvent>,
    pub keys: Vec<KeyEvent>,
    pub lists: Vec<KeyList>,
    pub observations: Vec<Observation>,
    /// Responses that included the created resource and its revision.
    pub acks: Vec<Ack>,
    /// Ids of requests that were acknowledged without those details.
    pub acknowledged: Vec<String>,
    /// Errors that no injected fault explains.
    pub failures: Vec<String>,
}

impl History {
    pub fn calls(&self) -> usize {
        self.registers.len() + self.keys.len() + self.lists.len()
    }
}

/// Clones record into the same history.
#[derive(Clone)]
pub struct Recorder {
    began: Instant,
    history: Arc<Mutex<History>>,
}

/// Identifies a recorded call until its response arrives.
#[derive(Debug, Clone, Copy)]
pub struct Ticket(usize);

impl Recorder {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            history: Arc::default(),
        }
    }

    pub fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn open(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the start of a register read or write.
    pub fn touch(&self, client: u64, op: register::Op<String, String>) -> Ticket {
        let mut history = self.open();
        let now = self.now();
        history.registers.push(Event::unknown(client, op, now));
        Ticket(history.registers.len() - 1)
    }

    /// Records the result of a register call.
    pub fn touched(&self, ticket: Ticket, outcome: register::Outcome<String>) {
        let now = self.now();
        self.open().registers[ticket.0].returned = Some((now, outcome));
    }

    /// Records the start of a key creation or deletion.
    pub fn change(&self, client: u64, op: set::Op<String>) -> Ticket {
        let mut history = self.open();
        let now = self.now();
        history.keys.push(Event::unknown(client, op, now));
        Ticket(history.keys.len() - 1)
    }

    /// Records a successful key call. Names are never reused, so it always changed the set.
    pub fn changed(&self, ticket: Ticket) {
        let now = self.now();
        self.open().keys[ticket.0].returned = Some((now, set::Outcome::Changed(true)));
    }

    /// Records a list and the revision that it reflects.
    pub fn listed(&self, list: KeyList, revision: u64) {
        let observation = Observation {
            client: list.client,
            called_at: list.called_at,
            returned_at: list.returned_at,
            revision,
            wrote: false,
        };
        let mut history = self.open();
        history.observations.push(observation);
        history.lists.push(list);
    }

    /// Records a response with the log index of the created resource.
    pub fn made(&self, observation: Observation, request: uuid::Uuid, id: &str) {
        let mut history = self.open();
        history.acks.push(Ack {
            request: request.simple().to_string(),
            at: observation.revision,
            made: id.to_owned(),
        });
        history.observations.push(observation);
    }

    /// Records the response to a repeated request.
    pub fn made_again(&self, request: uuid::Uuid, revision: u64, id: &str) {
        self.open().acks.push(Ack {
            request: request.simple().to_string(),
            at: revision,
            made: id.to_owned(),
        });
    }

    pub fn acknowledged(&self, request: uuid::Uuid) {
        let request = request.simple().to_string();
        self.open().acknowledged.push(request);
    }

    pub fn failed(&self, what: &str, why: &dyn std::fmt::Display) {
        self.open().failures.push(format!("{what}: {why}"));
    }

    /// Returns the history and starts an empty one.
    pub fn take(&self) -> History {
        std::mem::take(&mut *self.open())
    }
}
