//! UTC days; each line of a bill belongs to one. There are no time zones or leap seconds, because
//! replicated time has neither.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use nube_types::TimestampMs;

/// Seconds in a UTC day (no leap seconds: see `TimestampMs`).
pub const SECONDS_PER_DAY: u64 = 86_400;
/// A later day could not be turned back into a `TimestampMs`.
const DAY_MAX: u64 = u64::MAX / (SECONDS_PER_DAY * 1000) - 1;
/// Days in 400 Gregorian years: the calendar repeats after them.
const DAYS_PER_ERA: u64 = 146_097;
/// Days from 0000-03-01 to 1970-01-01.
const EPOCH_SHIFT: u64 = 719_468;
/// An error repeats this many characters of the refused text.
const ECHOED_CHARS_MAX: usize = 40;

/// A day in UTC, counted from 1970-01-01. Prints as `2026-11-22`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct UtcDay(#[n(0)] pub u64);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{value}` is not a day of the form 2026-11-22")]
pub struct ParseDayError {
    /// The refused text, escaped and cut to a printable length.
    pub value: String,
}

impl UtcDay {
    /// The day of a second, counted from the beginning of 1970.
    pub fn of_second(second: u64) -> Self {
        Self(second / SECONDS_PER_DAY)
    }

    /// The first second of the day, since the epoch.
    pub fn first_second(self) -> u64 {
        self.0.saturating_mul(SECONDS_PER_DAY)
    }

    /// The first second after the day, since the epoch.
    pub fn end_second(self) -> u64 {
        self.first_second().saturating_add(SECONDS_PER_DAY)
    }

    /// Midnight at the start of the day.
    pub fn start(self) -> TimestampMs {
        TimestampMs(self.first_second().saturating_mul(1000))
    }

    /// Midnight at which the day ends (not part of it).
    pub fn end(self) -> TimestampMs {
        TimestampMs(self.end_second().saturating_mul(1000))
    }

    /// The day of a calendar date; `None` for a date that does not exist or
    /// lies before 1970.
    pub fn from_date(year: u64, month: u64, day: u64) -> Option<Self> {
        if !(1970..=400_000_000).contains(&year) || !(1..=12).contains(&month) {
            return None;
        }
        if !(1..=31).contains(&day) {
            return None;
        }
        // Years start in March here, so that the leap day is a year's last day.
        let shifted = if month <= 2 { year - 1 } else { year };
        let era = shifted / 400;
        let year_of_era = shifted % 400;
        // From March on, every five months have 153 days. `(month + 9) % 12` counts from March.
        let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
        let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
        let days = (era * DAYS_PER_ERA + day_of_era).checked_sub(EPOCH_SHIFT)?;
        // 31 April and 29 February of a common year come back as another date, which is
        // how they are refused.
        let date = Self(days);
        (days <= DAY_MAX && date.date() == (year, month, day)).then_some(date)
    }

    /// Year, month (1-12) and day of the month (1-31).
    pub fn date(self) -> (u64, u64, u64) {
        // This is the inverse of `from_date`, with the same eras and years that start in March.
        let shifted = self.0.min(DAY_MAX) + EPOCH_SHIFT;
        let era = shifted / DAYS_PER_ERA;
        let day_of_era = shifted % DAYS_PER_ERA;
        // Without the leap days (every 4 years, except every 100, but every 400), a year has 365.
        let year_of_era =
            (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month_from_march = (5 * day_of_year + 2) / 153;
        let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
        let month = (month_from_march + 2) % 12 + 1;
        let year = era * 400 + year_of_era + u64::from(month <= 2);
        (year, month, day)
    }
}

impl From<TimestampMs> for UtcDay {
    fn from(instant: TimestampMs) -> Self {
        Self(instant.day())
    }
}

impl fmt::Display for UtcDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = self.date();
        write!(f, "{year:04}-{month:02}-{day:02}")
    }
}

impl FromStr for UtcDay {
    type Err = ParseDayError;

    /// Accepts exactly what `Display` prints.
    fn from_str(text: &str) -> Result<Self, ParseDayError> {
        let refuse = || ParseDayError {
            value: text
                .chars()
                .take(ECHOED_CHARS_MAX)
                .collect::<String>()
                .escape_debug()
                .to_string(),
        };
        let mut numbers = text.splitn(3, '-').map(str::parse::<u64>);
        let mut next = || numbers.next().and_then(Result::ok).ok_or_else(refuse);
        let year = next()?;
        let month = next()?;
        let day = next()?;
        let date = Self::from_date(year, month, day).ok_or_else(refuse)?;
        if date.to_string() == text {
            Ok(date)
        } else {
            Err(refuse())
        }
    }
}

/// In whole seconds, as `2026-11-30T23:59:59Z`.
pub fn rfc3339(time: TimestampMs) -> String {
    let day = UtcDay::from(time);
    let second = time.seconds() % SECONDS_PER_DAY;
    let hour = second / 3600;
    let minute = second / 60 % 60;
    format!("{day}T{hour:02}:{minute:02}:{:02}Z", second % 60)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn known_days_print_and_parse_back() {
        let table = [
            (0, "1970-01-01"),
            (58, "1970-02-28"),
            (59, "1970-03-01"),
            (11_016, "2000-02-29"),
            (20_454, "2026-01-01"),
            (20_779, "2026-11-22"),
            (47_540, "2100-02-28"),
            (47_541, "2100-03-01"),
        ];
        for (days, text) in table {
            assert_eq!(UtcDay(days).to_string(), text);
            assert_eq!(text.parse(), Ok(UtcDay(days)));
        }
    }

    #[test]
    fn every_day_of_four_hundred_years_comes_back_and_in_order() {
        let mut before = (1969, 12, 31);
        for days in 0..=DAYS_PER_ERA {
            let date = UtcDay(days).date();
            assert!(date > before, "{date:?} after {before:?}");
            assert_eq!(
                UtcDay::from_date(date.0, date.1, date.2),
                Some(UtcDay(days))
            );
            before = date;
        }
    }

    #[test]
    fn dates_that_do_not_exist_are_refused() {
        for bad in [
            "",
            "2026",
            "2026-11",
            "2026-11-31",
            "2026-02-29",
            "2026-13-01",
            "2026-00-01",
            "2026-1-1",
            "2026-01-18446744073709551615",
            "+2026-01-01",
            "2026-01-01 ",
            "1969-12-31",
            "99999999999999999999-01-01",
        ] {
            assert!(bad.parse::<UtcDay>().is_err(), "{bad}");
        }
    }
}
