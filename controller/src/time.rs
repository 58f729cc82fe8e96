//! This host's wall clock. `replica::clock` has the cluster's time.

use std::time::{SystemTime, UNIX_EPOCH};

use nube_types::TimestampMs;

/// Milliseconds since the epoch by this host's wall clock.
pub fn wall() -> TimestampMs {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    TimestampMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
