//! The rule for the pause before failed work is tried again. The caller counts the failures, and
//! decides when to give up.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub enum Backoff {
    /// The pause doubles with each failure.
    Doubling { first_ms: u64, max_ms: u64 },
    /// The pauses are listed, in seconds. The last one repeats.
    Steps(&'static [u64]),
}

impl Backoff {
    /// Returns the pause after a failure that follows this many others in a row.
    pub fn pause_ms(self, earlier_failures: u32) -> u64 {
        match self {
            Self::Doubling { first_ms, max_ms } => {
                let factor = 2u64.saturating_pow(earlier_failures);
                first_ms.saturating_mul(factor).min(max_ms)
            }
            Self::Steps(seconds) => {
                let step = seconds.get(earlier_failures as usize).or(seconds.last());
                step.map_or(0, |seconds| seconds * 1000)
            }
        }
    }

    pub fn pause(self, earlier_failures: u32) -> Duration {
        Duration::from_millis(self.pause_ms(earlier_failures))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit_and_stay_there() {
        let failures = [0, 1, 2, 3, 64, u32::MAX];
        let doubling = Backoff::Doubling {
            first_ms: 100,
            max_ms: 500,
        };
        let pauses = failures.map(|count| doubling.pause_ms(count));
        assert_eq!(pauses, [100, 200, 400, 500, 500, 500]);
        let pauses = failures.map(|count| Backoff::Steps(&[1, 7]).pause_ms(count));
        assert_eq!(pauses, [1_000, 7_000, 7_000, 7_000, 7_000, 7_000]);
    }
}
