//! The lasting failures of the agent's background work, which no caller would see. `health` reports
//! them to the leader. Like the metrics, they belong to the process.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use nube_os::problem::{Effect, Problem};
use nube_types::InstanceId;

/// Most work is retried within seconds, and a failure that a retry cures is no problem.
const TOLERATED: Duration = Duration::from_secs(10);

/// A kind of background work, and what its failure means.
#[derive(Debug, Clone, Copy)]
pub struct Work {
    pub check: &'static str,
    pub effect: Effect,
    pub advice: &'static str,
}

struct Failure {
    /// The time of the first attempt that failed.
    since: Instant,
    /// What the latest attempt has found.
    problem: Problem,
    /// The guests that the problem is about, if it is about any.
    guests: Vec<InstanceId>,
}

/// The failing checks, by name.
#[derive(Default)]
struct Failures(BTreeMap<&'static str, Failure>);

static FAILURES: Mutex<Failures> = Mutex::new(Failures(BTreeMap::new()));

impl Failures {
    fn track(&mut self, work: Work, cause: Option<String>, guests: &[InstanceId], now: Instant) {
        let before = self.0.remove(work.check);
        let Some(cause) = cause else {
            return;
        };
        if before
            .as_ref()
            .is_none_or(|before| before.problem.cause != cause)
        {
            tracing::warn!(check = work.check, "{cause}");
        }
        let since = before.map_or(now, |before| before.since);
        let problem = Problem::new(work.check, work.effect, cause).advise(work.advice, []);
        let failure = Failure {
            since,
            problem,
            guests: guests.to_vec(),
        };
        self.0.insert(work.check, failure);
    }

    fn lasting(&self, now: Instant) -> Vec<Problem> {
        let lasting = self.0.values().filter(|failure| failure.is_lasting(now));
        lasting.map(|failure| failure.problem.clone()).collect()
    }

    fn lasting_guests(&self, work: Work, now: Instant) -> Vec<InstanceId> {
        let lasting = self
            .0
            .get(work.check)
            .filter(|failure| failure.is_lasting(now));
        lasting.map_or_else(Vec::new, |failure| failure.guests.clone())
    }
}

impl Failure {
    fn is_lasting(&self, now: Instant) -> bool {
        now - self.since >= TOLERATED
    }
}

/// Records the result of an attempt, and logs a new cause. A success ends the problem.
pub fn track<T>(work: Work, result: &Result<T, impl Display>) {
    let cause = result.as_ref().err().map(ToString::to_string);
    let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.track(work, cause, &[], Instant::now());
}

/// Records the guests that a check objects to. An empty list ends the problem.
pub fn track_guests(work: Work, cause: &str, guests: &[InstanceId]) {
    let ids = Vec::from_iter(guests.iter().map(InstanceId::to_string)).join(", ");
    let cause = (!guests.is_empty()).then(|| format!("{cause}: {ids}"));
    let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.track(work, cause, guests, Instant::now());
}

/// Returns the guests of [`track_guests`], if their problem is among the [`lasting`] ones.
pub fn lasting_guests(work: Work) -> Vec<InstanceId> {
    let failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.lasting_guests(work, Instant::now())
}

/// Returns the problems of the work that has been failing for at least `TOLERATED`.
pub fn lasting() -> Vec<Problem> {
    let failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.lasting(Instant::now())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_failure_counts_from_its_first_attempt_until_a_success() {
        let work = Work {
            check: "rules",
            effect: Effect::NoNetwork,
            advice: "",
        };
        let begun = Instant::now();
        let mut failures = Failures::default();
        failures.track(work, Some("busy".to_owned()), &[], begun);
        let guests = [InstanceId(7)];
        failures.track(
            work,
            Some("denied".to_owned()),
            &guests,
            begun + TOLERATED / 2,
        );
        assert_eq!(failures.lasting(begun + TOLERATED / 2), []);
        assert_eq!(failures.lasting(begun + TOLERATED)[0].cause, "denied");
        assert!(
            failures
                .lasting_guests(work, begun + TOLERATED / 2)
                .is_empty()
        );
        assert_eq!(failures.lasting_guests(work, begun + TOLERATED), guests);
        failures.track(work, None, &[], begun + TOLERATED);
        assert_eq!(failures.lasting(begun + 2 * TOLERATED), []);
    }
}
