//! The host's clocks and the cluster clock. Only this module reads the wall clock, for certificates
//! and for clock agreement. Log entries are stamped with the cluster clock ([`cluster`]), so no
//! single wall clock enters the log.

pub mod cluster;

use std::sync::{Mutex, PoisonError};

use nube_state::State;
use nube_types::TimestampMs;
use rustix::time::{ClockId, clock_gettime};

use cluster::{ClusterClock, Sample, Steered};

use crate::time::wall;

/// The kernel's time, to the second, if a time service keeps it synchronized.
pub fn synchronized() -> Option<TimestampMs> {
    // SAFETY: the structure has only integers, and with `modes` zero the call only fills it in.
    let (state, status) = unsafe {
        let mut status: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut status), status)
    };
    let seconds = u64::try_from(status.time.tv_sec).ok()?;
    (state != -1 && state != libc::TIME_ERROR).then_some(TimestampMs(seconds * 1_000))
}

/// This host's monotonic clock. It includes suspended time, so a leader that resumes does not use
/// an outdated timestamp.
pub fn mono_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = now.tv_sec.unsigned_abs();
    let nanos = now.tv_nsec.unsigned_abs();
    seconds * 1_000 + nanos / 1_000_000
}

/// This controller's instance of the cluster clock.
pub struct Clock {
    member_id: u64,
    cluster: Mutex<ClusterClock>,
}

/// The local wall clock compared with the majority's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Comparison {
    /// How far it is ahead, if a majority agrees.
    pub own_error_ms: Option<i64>,
    /// Voters whose clocks agree, or 0 if they are no majority.
    pub agreeing: usize,
}

impl Clock {
    pub fn new(member_id: u64, replicated: TimestampMs) -> Self {
        let cluster = Mutex::new(ClusterClock::new(mono_ms(), replicated));
        Self { member_id, cluster }
    }

    fn with<T>(&self, action: impl FnOnce(&mut ClusterClock) -> T) -> T {
        action(&mut self.cluster.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns approximately the timestamp that a new entry would get.
    pub fn now(&self) -> TimestampMs {
        self.with(|cluster| cluster.now(mono_ms()))
    }

    /// See [`ClusterClock::stamp`].
    pub fn stamp(&self, state: &State) -> Option<TimestampMs> {
        self.with(|cluster| cluster.stamp(mono_ms(), state))
    }

    /// See [`ClusterClock::is_set`].
    pub fn is_set(&self) -> bool {
        self.with(|cluster| cluster.is_set())
    }

    /// Records the timestamp of an applied entry.
    pub fn observe(&self, replicated: TimestampMs) {
        self.with(|cluster| cluster.observe(mono_ms(), replicated));
    }

    /// Records a member's wall clock, requested at monotonic time `asked_ms`.
    pub fn sample(&self, member: u64, wall: TimestampMs, asked_ms: u64) {
        let sample = Sample::new(wall, asked_ms, mono_ms());
        self.with(|cluster| cluster.sample(member, sample));
    }

    /// Samples the local wall clock and reevaluates all samples.
    pub fn steer(&self, voters: &[u64], leading: bool) -> Steered {
        self.sample(self.member_id, wall(), mono_ms());
        self.with(|cluster| cluster.steer(mono_ms(), voters, leading))
    }

    /// How far a member's wall clock is ahead of the majority's.
    pub fn error_ms(&self, member: u64) -> Option<i64> {
        self.with(|cluster| cluster.error_ms(member, mono_ms()))
    }

    /// Compares the local wall clock with the majority's, for metrics and warnings.
    pub fn compare(&self) -> Comparison {
        let mono_ms = mono_ms();
        self.with(|cluster| Comparison {
            own_error_ms: cluster.error_ms(self.member_id, mono_ms),
            agreeing: cluster
                .agreement(mono_ms)
                .map_or(0, |agreement| agreement.members),
        })
    }
}
