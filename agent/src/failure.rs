//! The lasting failures of the agent's background work, which no caller would see. `health` reports
//! them to the leader. Like the metrics, they belong to the process.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use nube_os::problem::{Effect, Problem};

/// Most work is retried within seconds, and a failure that a retry cures is no problem.
const TOLERATED: Duration = Duration::from_secs(10);

/// A kind of background work, and what its failure means.
#[derive(Debug, Clone, Copy)]
pub struct Work {
    pub check: &'static str,
    pub effect: Effect,
    pub advice: &'static str,
}

/// Each failing check, with the time of its first failure and its latest problem.
#[derive(Default)]
struct Failures(BTreeMap<&'static str, (Instant, Problem)>);

static FAILURES: Mutex<Failures> = Mutex::new(Failures(BTreeMap::new()));

impl Failures {
    fn track(&mut self, work: Work, cause: Option<String>, now: Instant) {
        let before = self.0.remove(work.check);
        let Some(cause) = cause else {
            return;
        };
        if before
            .as_ref()
            .is_none_or(|(_, problem)| problem.cause != cause)
        {
            tracing::warn!(check = work.check, "{cause}");
        }
        let since = before.map_or(now, |(since, _)| since);
        let problem = Problem::new(work.check, work.effect, cause).advise(work.advice, []);
        self.0.insert(work.check, (since, problem));
    }

    fn lasting(&self, now: Instant) -> Vec<Problem> {
        let lasting = self
            .0
            .values()
            .filter(|(since, _)| now - *since >= TOLERATED);
        lasting.map(|(_, problem)| problem.clone()).collect()
    }
}

/// Records the result of an attempt, and logs a new cause. A success ends the problem.
pub fn track<T>(work: Work, result: &Result<T, impl Display>) {
    let cause = result.as_ref().err().map(ToString::to_string);
    let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.track(work, cause, Instant::now());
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
        failures.track(work, Some("busy".to_owned()), begun);
        failures.track(work, Some("denied".to_owned()), begun + TOLERATED / 2);
        assert_eq!(failures.lasting(begun + TOLERATED / 2), []);
        assert_eq!(failures.lasting(begun + TOLERATED)[0].cause, "denied");
        failures.track(work, None, begun + TOLERATED);
        assert_eq!(failures.lasting(begun + 2 * TOLERATED), []);
    }
}
