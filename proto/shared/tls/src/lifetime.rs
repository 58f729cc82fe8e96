//! A certificate's validity period, and when to renew it. Times are in seconds since the epoch.

use std::time::Duration;

use x509_parser::parse_x509_certificate;

use crate::Error;

/// Certificates are backdated by this much, because the peer's clock may be behind. Larger: wrong
/// clocks are noticed later. Smaller: connections fail right after a renewal.
pub const SLACK_S: u64 = 300;
/// Clock checks per validity period. Sleeping until the renewal time would not work, because the
/// host may be suspended in between.
const LOOKS_PER_LIFE: u64 = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Life {
    /// When it was issued, without `SLACK_S`.
    pub issued_s: u64,
    pub expires_s: u64,
}

impl Life {
    pub fn from_certificate(der: &[u8]) -> Result<Self, Error> {
        let (_, certificate) = parse_x509_certificate(der).map_err(|_| Error::Certificate)?;
        let validity = certificate.validity();
        let seconds = |at: i64| u64::try_from(at).map_err(|_| Error::Certificate);
        Ok(Self {
            issued_s: seconds(validity.not_before.timestamp())?.saturating_add(SLACK_S),
            expires_s: seconds(validity.not_after.timestamp())?,
        })
    }

    pub fn seconds(&self) -> u64 {
        self.expires_s.saturating_sub(self.issued_s)
    }

    pub fn left(&self, now_s: u64) -> Duration {
        Duration::from_secs(self.expires_s.saturating_sub(now_s))
    }

    /// False before its start too, as for one that was issued while the clock was ahead.
    pub fn is_valid(&self, now_s: u64) -> bool {
        (self.issued_s.saturating_sub(SLACK_S)..self.expires_s).contains(&now_s)
    }

    /// Whether to renew now: if it is not valid yet, or after about two thirds of the validity
    /// period, which leaves a third for retries. `jitter`, from 0 to 1 and chosen once per holder,
    /// spreads the renewals of certificates that were issued together over a tenth of the period.
    pub fn is_due(&self, now_s: u64, jitter: f64) -> bool {
        let jitter_s = (self.seconds() as f64 / 10.0 * jitter.clamp(0.0, 1.0)) as u64;
        let renewal_age_s = (self.seconds() / 3 * 2).saturating_sub(jitter_s);
        !self.is_valid(now_s) || now_s >= self.issued_s + renewal_age_s
    }

    /// The time until the next check of the clock.
    pub fn look_again_after(&self) -> Duration {
        Duration::from_secs((self.seconds() / LOOKS_PER_LIFE).clamp(1, 60))
    }

    /// The pause after this many failed renewals. It doubles each time, but stays short enough for
    /// several attempts in the last third of the validity period.
    pub fn retry_after(&self, failures: u32) -> Duration {
        let pause_max = self.look_again_after();
        pause_max.min(Duration::from_secs(1) * 2_u32.saturating_pow(failures.min(10)))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const DAY: Life = Life {
        issued_s: 1_000_000,
        expires_s: 1_000_000 + 86_400,
    };

    #[test]
    fn a_day_is_renewed_in_its_second_half_and_never_late() {
        for (after_s, jitter, due) in [
            (0, 1.0, false),
            (48_000, 1.0, false),
            (49_000, 1.0, true),
            (49_000, 0.0, false),
            (57_599, 0.0, false),
            (57_600, 0.0, true),
            (90_000, 0.0, true),
        ] {
            assert_eq!(DAY.is_due(DAY.issued_s + after_s, jitter), due, "{after_s}");
        }
    }

    #[test]
    fn a_certificate_from_the_future_is_due() {
        assert!(!DAY.is_due(DAY.issued_s - SLACK_S, 1.0));
        assert!(DAY.is_due(DAY.issued_s - SLACK_S - 1, 0.0));
    }

    #[test]
    fn many_checks_and_attempts_fit_in_the_last_third() {
        for seconds in [60, 600, 86_400, 34_300_800] {
            let life = Life {
                issued_s: 500,
                expires_s: 500 + seconds,
            };
            let third = seconds / 3;
            assert!(life.look_again_after().as_secs() * 9 <= third, "{seconds}");
            assert!(life.retry_after(99).as_secs() * 9 <= third, "{seconds}");
            assert!(life.retry_after(0).as_secs() >= 1);
        }
    }

    #[test]
    fn what_is_past_has_nothing_left() {
        assert_eq!(DAY.left(DAY.expires_s + 5), Duration::ZERO);
        assert_eq!(DAY.left(DAY.expires_s - 5), Duration::from_secs(5));
    }
}
