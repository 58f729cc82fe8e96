//! Clocks for leases and deadlines. The boot time clock is monotonic and, like the controllers'
//! clocks, keeps running while the host is suspended. Wall-clock time is for periods of days.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Milliseconds since the host booted (`CLOCK_BOOTTIME`).
pub fn boot_time_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    // Both numbers count up from zero, so they are never negative.
    let seconds = now.tv_sec.unsigned_abs();
    let nanos = now.tv_nsec.unsigned_abs();
    seconds
        .saturating_mul(1_000)
        .saturating_add(nanos / 1_000_000)
}

/// Wall-clock seconds since 1970. Not monotonic.
pub fn unix_now_s() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

#[derive(Debug, Clone, Copy)]
pub enum Clock {
    /// Time since the host booted.
    BootTime,
    /// Tokio's clock, which tests can pause and advance. It counts from the given instant.
    #[cfg(test)]
    Tokio(tokio::time::Instant),
}

impl Clock {
    pub fn now_ms(self) -> u64 {
        match self {
            Self::BootTime => boot_time_ms(),
            #[cfg(test)]
            Self::Tokio(start) => u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn it_counts_up_from_the_boot() {
        let uptime = std::fs::read_to_string("/proc/uptime").expect("read");
        let seconds: f64 = uptime
            .split(' ')
            .next()
            .and_then(|text| text.parse().ok())
            .expect("number");
        let first = boot_time_ms();
        let second = boot_time_ms();
        assert!(first <= second && first / 1_000 >= seconds as u64);
    }
}
