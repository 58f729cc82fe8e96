//! Simulated clocks, each with its own drift and offset.

use nube_types::TimestampMs;

/// The wall clock time at which a simulation starts: 2026-01-01 00:00:00 UTC.
const BEGIN_MS: i64 = 1_767_225_600_000;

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
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        self.wall_offset_ms.abs() > 500
    }

    /// Milliseconds since the start of the run, with drift.
    #[must_use]
    pub fn monotonic_ms(&self, now_ms: u64) -> u64 {
        let now = i128::from(now_ms);
        let drifted = now + now * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(drifted).unwrap_or(0)
    }

    #[must_use]
    pub fn wall(&self, now_ms: u64) -> TimestampMs {
        let mono = i64::try_from(self.monotonic_ms(now_ms)).unwrap_or(i64::MAX);
        let wall = BEGIN_MS
            .saturating_add(mono)
            .saturating_add(self.wall_offset_ms);
        TimestampMs(u64::try_from(wall).unwrap_or(0))
    }

    /// True time, as an exact wall clock would show it.
    #[must_use]
    pub fn truth(now_ms: u64) -> TimestampMs {
        Self::default().wall(now_ms)
    }
}
