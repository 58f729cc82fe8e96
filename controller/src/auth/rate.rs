//! Per-caller rate limits on this controller, with a burst allowance. An excess request gets a
//! retry delay before it costs a linearizable read or a log entry. Certificates of operators, hosts
//! and controllers are exempt, so that the cluster can always be repaired.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use governor::clock::{Clock, MonotonicClock};
use governor::middleware::NoOpMiddleware;
use governor::state::keyed::HashMapStateStore;
use governor::{Quota, RateLimiter};
use nube_types::limits::{REQUESTS_BURST_MAX, REQUESTS_PER_SECOND_MAX};

use super::Caller;

/// Idle callers are evicted after this many requests. A larger value lets a flood from many
/// addresses use more memory.
const FORGET_EVERY: u32 = 10_000;

type Limiter<C> =
    RateLimiter<String, HashMapStateStore<String>, C, NoOpMiddleware<<C as Clock>::Instant>>;

/// Rate limiter state for each caller.
pub struct Rates<C: Clock = MonotonicClock> {
    limiter: Limiter<C>,
    counted: AtomicU32,
}

impl Default for Rates {
    fn default() -> Self {
        Self::new(MonotonicClock)
    }
}

impl Rates {
    pub(super) fn from_quota(quota: Quota) -> Self {
        Self::with(quota, MonotonicClock)
    }
}

impl<C: Clock> Rates<C> {
    fn new(clock: C) -> Self {
        const { assert!(REQUESTS_PER_SECOND_MAX > 0 && REQUESTS_BURST_MAX > 0) };
        let number = |value| NonZeroU32::new(value).unwrap_or(NonZeroU32::MIN);
        let quota = Quota::per_second(number(REQUESTS_PER_SECOND_MAX))
            .allow_burst(number(REQUESTS_BURST_MAX));
        Self::with(quota, clock)
    }

    fn with(quota: Quota, clock: C) -> Self {
        Self {
            limiter: RateLimiter::new(quota, HashMapStateStore::default(), clock),
            counted: AtomicU32::new(0),
        }
    }

    /// Counts an authenticated request. All keys of a principal share one limit. The error is the
    /// time to wait.
    pub fn of_caller(&self, caller: &Caller) -> Result<(), Duration> {
        match caller.principal {
            Some(_) => self.count(&caller.actor),
            None => Ok(()),
        }
    }

    /// Counts an unauthenticated request against its source address. Counting it against the key
    /// that it names would let any caller exhaust that key's limit.
    pub fn of_address(&self, address: Option<&str>) -> Result<(), Duration> {
        self.count(&format!("address/{}", address.unwrap_or_default()))
    }

    /// Counts one request against `key`. The error is the time to wait.
    pub(super) fn count(&self, key: &String) -> Result<(), Duration> {
        if self.counted.fetch_add(1, Ordering::Relaxed) % FORGET_EVERY == FORGET_EVERY - 1 {
            self.limiter.retain_recent();
        }
        let now = || self.limiter.clock().now();
        let counted = self.limiter.check_key(key);
        counted.map_err(|denial| denial.wait_time_from(now()))
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use governor::clock::FakeRelativeClock;

    fn empty(rates: &Rates<FakeRelativeClock>, who: &str) -> u32 {
        let mut passed = 0;
        while rates.of_address(Some(who)).is_ok() {
            passed += 1;
        }
        passed
    }

    #[test]
    fn after_the_burst_each_caller_has_its_own_rate() {
        let clock = FakeRelativeClock::default();
        let rates = Rates::new(clock.clone());
        assert_eq!(empty(&rates, "10.0.0.1"), REQUESTS_BURST_MAX);
        let wait = rates.of_address(Some("10.0.0.1")).expect_err("used up");
        assert!(rates.of_address(Some("10.0.0.2")).is_ok(), "another one");
        clock.advance(wait);
        assert!(rates.of_address(Some("10.0.0.1")).is_ok(), "as it was told");
        clock.advance(Duration::from_secs(1));
        assert_eq!(empty(&rates, "10.0.0.1"), REQUESTS_PER_SECOND_MAX);
    }

    #[test]
    fn those_who_have_been_quiet_are_forgotten() {
        let clock = FakeRelativeClock::default();
        let rates = Rates::new(clock.clone());
        for number in 0..FORGET_EVERY - 1 {
            rates.of_address(Some(&number.to_string())).expect("first");
        }
        clock.advance(Duration::from_secs(60));
        rates.of_address(Some("last")).expect("first");
        assert_eq!(rates.limiter.len(), 1);
    }
}
