//! Decides when one instance sleeps and wakes.

use std::time::Duration;

use nube_types::limits::STOP_GRACE_MS;
use tokio::time::Instant;

use super::{Journal, SleepSettings, now_ms};

/// The time awake after work of the host, because the next step of that work may follow.
const LINGER: Duration = Duration::from_secs(3);
/// The time awake after a failed attempt to sleep, which may have paused the guest.
const RETRY: Duration = Duration::from_secs(60);

/// A reason to be awake. The variants are ordered from the weakest to the strongest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Work of the host, such as a backup. Afterwards the instance sleeps again.
    Work(&'static str),
    /// Traffic, or CPU use, which any client can cause too.
    Traffic(String),
    /// An action of the instance's owner.
    Owner(&'static str),
}

impl Cause {
    pub fn text(&self) -> &str {
        match self {
            Self::Work(text) | Self::Owner(text) => text,
            Self::Traffic(text) => text,
        }
    }

    pub fn is_work(&self) -> bool {
        matches!(self, Self::Work(_))
    }
}

/// What the agent knows about one instance's sleep: its journal, and what is only in memory.
#[derive(Debug)]
pub struct Status {
    pub journal: Journal,
    /// The instance can sleep. Otherwise it is only held awake, in case its first settings arrive.
    pub(super) is_tracked: bool,
    /// The journal's file is behind.
    pub is_dirty: bool,
    /// This is true from the decision to sleep until the guest is ready again.
    pub is_suspended: bool,
    /// The power button is pressed once the instance is awake.
    pub owes_shutdown: bool,
    /// The number of failed attempts to wake.
    pub failures: u64,
    pub known_since: Instant,
    /// A random number that names the current sleep. It is `None` once a wake has been attempted.
    pub rest_id: Option<u64>,
    holds: Vec<Cause>,
    /// The strongest cause of a hold since the instance was suspended.
    wake_cause: Option<Cause>,
    last_use: LastUse,
    /// Being idle does not put the instance to sleep before this time.
    not_before: Instant,
}

/// What restarted the idle time, and when.
#[derive(Debug)]
struct LastUse {
    at: Instant,
    cause: Cause,
}

impl LastUse {
    fn now(cause: Cause) -> Self {
        Self {
            at: Instant::now(),
            cause,
        }
    }
}

impl Default for Status {
    fn default() -> Self {
        Self {
            journal: Journal::default(),
            is_tracked: false,
            is_dirty: false,
            is_suspended: false,
            owes_shutdown: false,
            failures: 0,
            known_since: Instant::now(),
            rest_id: None,
            holds: Vec::new(),
            wake_cause: None,
            last_use: LastUse::now(Cause::Owner("its start")),
            not_before: Instant::now(),
        }
    }
}

impl Status {
    pub(super) fn apply_settings(&mut self, orders: SleepSettings) {
        if orders.policy != self.journal.orders.policy {
            self.last_use = LastUse::now(Cause::Owner("a change of its settings"));
        }
        self.is_dirty |= orders != self.journal.orders;
        self.journal.apply_settings(orders, now_ms());
    }

    /// Continues the journal of an earlier agent, or of the host that the VM has come from. Settings
    /// that the leader has sent meanwhile stay in force.
    pub fn continue_journal(&mut self, mut journal: Journal, key: Option<[u8; 32]>) {
        journal.orders.key = key;
        journal.resume(now_ms());
        let received = std::mem::replace(&mut self.journal, journal).orders;
        if received.key.is_some() {
            self.apply_settings(received);
        }
        self.is_suspended = self.journal.last.is_asleep;
    }

    pub(super) fn keep_awake(&mut self, cause: Cause) {
        match self.is_suspended {
            true => self.wake_later(cause.clone()),
            false => self.note(cause.clone()),
        }
        self.holds.push(cause);
    }

    pub(super) fn release(&mut self, cause: &Cause) {
        if let Some(index) = self.holds.iter().position(|hold| hold == cause) {
            let cause = self.holds.remove(index);
            self.note(cause);
        }
    }

    /// Returns whether the status can be forgotten.
    pub(super) fn is_vacant(&self) -> bool {
        !self.is_tracked && self.holds.is_empty()
    }

    fn postpone(&mut self, time: Duration) {
        self.not_before = self.not_before.max(Instant::now() + time);
    }

    /// Restarts the idle time. Work of the host, such as a backup, only postpones the sleep.
    pub fn note(&mut self, cause: Cause) {
        if cause.is_work() {
            return self.postpone(LINGER);
        }
        if self.journal.last.is_brief {
            self.journal.add(now_ms(), |entry| entry.is_brief = false);
            self.is_dirty = true;
        }
        self.last_use = LastUse::now(cause);
    }

    /// Keeps the instance awake for its shutdown. Returns whether it must wake first.
    pub fn begin_shutdown(&mut self) -> bool {
        self.owes_shutdown = self.is_suspended;
        self.postpone(Duration::from_millis(STOP_GRACE_MS));
        self.is_suspended
    }

    /// Ends the suspension, and notes why the instance is awake.
    pub fn end_suspension(&mut self, cause: Cause) {
        self.is_suspended = false;
        for cause in self.wake_cause.take().into_iter().chain([cause]) {
            self.note(cause);
        }
    }

    /// Journals a failed attempt to sleep, and postpones the next one.
    pub fn fail_to_sleep(&mut self, problem: String) {
        let is_brief = self.journal.last.is_brief;
        self.journal.answer(true, now_ms(), |entry| {
            entry.is_asleep = false;
            entry.is_brief = is_brief;
            entry.problem = problem;
        });
        self.is_suspended = false;
        self.wake_cause = None;
        self.postpone(RETRY);
    }

    /// Counts a failed attempt to wake. It is journaled if it answers a request or its cause is
    /// new.
    pub fn fail_to_wake(&mut self, problem: String) {
        if self.journal.request() == Some(false) || self.journal.last.problem != problem {
            self.journal
                .answer(false, now_ms(), |entry| entry.problem = problem);
            self.is_dirty = true;
        }
        self.failures += 1;
        self.wake_cause = None;
    }

    /// Notes a cause to wake. It takes effect once the VM has room.
    pub fn wake_later(&mut self, cause: Cause) {
        self.wake_cause = self.wake_cause.take().max(Some(cause));
    }

    /// Answers a request for the state that the instance is already in. A request to sleep also ends a
    /// wait for room.
    pub fn answer_fulfilled_request(&mut self) {
        let is_asleep = self.journal.last.is_asleep;
        if self.journal.request() != Some(is_asleep) {
            return;
        }
        let has_waited = is_asleep && self.journal.last.wants_room;
        self.journal.answer(is_asleep, now_ms(), |_| {});
        if has_waited {
            self.failures += 1;
            self.wake_cause = None;
        }
        self.note(Cause::Owner("a request"));
        self.is_dirty = true;
    }

    /// Releases the room of a VM that nothing wakes, or asks for it again.
    pub fn settle_room(&mut self) {
        self.is_dirty |= match self.should_wake() {
            Some(cause) => self.journal.ask_for_room(now_ms(), cause.is_work()),
            None => self.journal.release_room(now_ms()),
        };
    }

    /// Returns the rest of the idle time, or `None` if being idle never leads to sleep.
    fn idle_left(&self) -> Option<Duration> {
        // Traffic that the instance must ignore does not earn it any idle time.
        if matches!(self.last_use.cause, Cause::Traffic(_)) && !self.journal.heeds_traffic(now_ms())
        {
            return Some(Duration::ZERO);
        }
        let idle_time = Duration::from_secs(self.journal.orders.policy.after_seconds?.into());
        Some(idle_time.saturating_sub(self.last_use.at.elapsed()))
    }

    fn is_idle(&self) -> bool {
        self.holds.is_empty()
            && !self.journal.is_full()
            && self.not_before <= Instant::now()
            && (self.journal.last.is_brief || self.idle_left() == Some(Duration::ZERO))
    }

    /// Journals that the instance has become idle or busy, if the leader decides on its sleep.
    pub fn report_idleness(&mut self) {
        let journal = &self.journal;
        if !journal.orders.reports_idleness || journal.last.is_brief || journal.request().is_some()
        {
            return;
        }
        let is_idle = journal.orders.runs && self.is_idle();
        if is_idle != journal.last.is_idle {
            self.journal.add(now_ms(), |entry| entry.is_idle = is_idle);
            self.is_dirty = true;
        }
    }

    pub fn should_sleep(&self) -> bool {
        let decides_alone = !self.journal.orders.reports_idleness || self.journal.last.is_brief;
        let is_idle = decides_alone && self.is_idle();
        // The host's work defers even the owner's request, which in turn overrides being idle.
        self.journal.orders.runs
            && !self.holds.iter().any(Cause::is_work)
            && self.journal.request().unwrap_or(is_idle)
    }

    /// Returns a reason to wake other than traffic, if there is one.
    pub fn should_wake(&self) -> Option<Cause> {
        if self.owes_shutdown {
            return Some(Cause::Owner("its shutdown"));
        }
        let requested =
            (self.journal.request() == Some(false)).then_some(Cause::Owner("a request"));
        requested
            .or(self.wake_cause.clone())
            .filter(|_| self.journal.orders.runs)
    }

    /// Describes, for the owner, what keeps the instance awake.
    pub fn awake_because(&self) -> String {
        if let Some(cause) = self.holds.iter().max() {
            return cause.text().to_owned();
        }
        if self.journal.last.is_idle {
            return "another server of its lab is in use".to_owned();
        }
        let left = self
            .idle_left()
            .unwrap_or_default()
            .max(self.not_before - Instant::now());
        let LastUse { at, cause } = &self.last_use;
        format!(
            "{}, {} s ago; it sleeps in {} s",
            cause.text(),
            at.elapsed().as_secs(),
            left.as_secs()
        )
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn settings_that_come_before_the_journal_of_an_arriving_vm_stay_in_force() {
        let mut journal = Journal::default();
        journal.add(1, |entry| entry.is_asleep = true);
        let mut received = SleepSettings::default();
        received.key = Some([7; 32]);
        received.runs = true;

        let mut arrived = Status::default();
        arrived.apply_settings(received.clone());
        arrived.continue_journal(journal.clone(), None);
        assert!(arrived.is_suspended);
        assert_eq!(arrived.journal.orders, received);

        let mut restarted = Status::default();
        restarted.continue_journal(journal, Some([9; 32]));
        assert_eq!(restarted.journal.orders.key, Some([9; 32]));
    }
}
