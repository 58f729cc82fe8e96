//! The periods of an instance's usage history, on which hosts and clients must agree.

use nube_types::limits::METRICS_INTERVAL_MS;

use crate::v1::MetricsPeriod;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

impl MetricsPeriod {
    /// The shortest period comes first.
    pub const ALL: [Self; 4] = [Self::Hour, Self::Day, Self::Week, Self::Month];

    /// Returns how far the history reaches back.
    pub fn span_ms(self) -> u64 {
        match self {
            Self::Unspecified | Self::Hour => HOUR_MS,
            Self::Day => DAY_MS,
            Self::Week => 7 * DAY_MS,
            Self::Month => 30 * DAY_MS,
        }
    }

    /// Returns the time that one sample covers. Steps count from the Unix epoch. Hosts store their
    /// samples by step, so a change loses the stored history.
    pub fn step_ms(self) -> u64 {
        match self {
            Self::Unspecified | Self::Hour => METRICS_INTERVAL_MS,
            Self::Day => 5 * MINUTE_MS,
            Self::Week => 30 * MINUTE_MS,
            Self::Month => 2 * HOUR_MS,
        }
    }

    /// Returns the value for a request. The hour is left unspecified, because a client refuses to
    /// send a period to a controller before 0.4.0.
    pub fn for_request(self) -> i32 {
        match self {
            Self::Hour => Self::Unspecified.into(),
            period => period.into(),
        }
    }
}
