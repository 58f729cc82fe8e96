//! Replicated time. The leader stamps it on each command, and it never goes back.

use minicbor::{Decode, Encode};

/// Milliseconds since the Unix epoch, UTC, without leap seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct TimestampMs(#[n(0)] pub u64);

impl TimestampMs {
    /// Whole seconds since the epoch, rounded down. Usage is billed in these seconds,
    /// so that intervals that touch have no gap and no overlap.
    pub fn seconds(self) -> u64 {
        self.0 / 1000
    }

    /// Number of the UTC day that contains this instant, counted from the epoch.
    pub fn day(self) -> u64 {
        self.0 / 86_400_000
    }

    /// Milliseconds since an earlier instant; zero if that one is not earlier.
    pub fn since_ms(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Hours in a billing month for price displays (365 × 24 ÷ 12). Bills use
/// seconds; only the "per month" column of price lists uses this.
pub const HOURS_PER_MONTH: u64 = 730;
