//! Simulated clocks, each with its own drift and offset.

use nube_types::TimestampMs;

/// The wall clock time at which a simulation starts: 2026-01-01 00:00:00 UTC.
const BEGIN_MS: i64 = 1_767_225_600_000;

/// The time after a month's end from which it may close.
const SKIPPED_MS: u64 = 3_600_000;

/// Translates between the cluster clock and the timestamps in the log, so that a month can end and
/// close within a short run. To the state machine, the skip looks like an outage of an hour. The
/// clocks themselves are not affected. The default changes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calendar {
    /// When December ends, unless the skip comes first.
    pub month_ends_at_ms: u64,
    /// When log time skips to more than an hour after that.
    pub skips_at_ms: Option<u64>,
}

impl Calendar {
    pub fn log_time(self, clock: TimestampMs) -> TimestampMs {
        match self.has_skipped(clock) {
            None => clock,
            Some(false) => TimestampMs(clock.0 - self.month_ends_at_ms),
            Some(true) => TimestampMs(clock.0 + SKIPPED_MS),
        }
    }

    /// The inverse of [`Self::log_time`].
    pub fn clock_time(self, log: TimestampMs) -> TimestampMs {
        match self.has_skipped(log) {
            None => log,
            Some(false) => TimestampMs(log.0 + self.month_ends_at_ms),
            Some(true) => TimestampMs(log.0 - SKIPPED_MS),
        }
    }

    /// Returns `None` without a skip, and for a cluster clock that is not set yet.
    fn has_skipped(self, time: TimestampMs) -> Option<bool> {
        let begin_ms = BEGIN_MS.unsigned_abs();
        let skips_at_ms = self.skips_at_ms.filter(|_| time.0 > begin_ms / 2)?;
        Some(time.0 >= begin_ms + skips_at_ms)
    }
}

/// How the clocks of one host or controller differ from true (virtual) time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// How much too fast the clock runs, in parts per million; negative if it is slow. The lease
    /// protocol tolerates one percent between any two clocks.
    pub drift_ppm: i64,
    pub wall_offset_ms: i64,
}

impl Clock {
    /// Whether the wall clock has jumped, so that it disagrees with all others.
    pub fn is_wrong(&self) -> bool {
        self.wall_offset_ms.abs() > 500
    }

    /// Milliseconds since the start of the run, with drift.
    pub fn monotonic_ms(&self, now_ms: u64) -> u64 {
        let now = i128::from(now_ms);
        let drifted = now + now * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(drifted).unwrap_or(0)
    }

    pub fn wall(&self, now_ms: u64) -> TimestampMs {
        let mono = i64::try_from(self.monotonic_ms(now_ms)).unwrap_or(i64::MAX);
        let wall = BEGIN_MS
            .saturating_add(mono)
            .saturating_add(self.wall_offset_ms);
        TimestampMs(u64::try_from(wall).unwrap_or(0))
    }

    /// True time, as an exact wall clock would show it.
    pub fn truth(now_ms: u64) -> TimestampMs {
        Self::default().wall(now_ms)
    }
}
