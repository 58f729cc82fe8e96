//! Decides which of a schedule's backups are kept.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::BACKUPS_KEPT_MAX;
use nube_types::{BackupId, TimestampMs};

use crate::Refusal;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The first day of 1970 was a Thursday, and weeks begin on Monday.
const DAYS_AFTER_MONDAY: u64 = 3;

/// For how many hours, days and weeks the newest backup is kept, besides the newest ones overall.
/// Periods are in UTC, and those without a backup do not count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Retention {
    #[n(0)]
    pub hourly: u32,
    #[n(1)]
    pub daily: u32,
    #[n(2)]
    pub weekly: u32,
}

impl Retention {
    pub(super) fn check(self) -> Result<(), Refusal> {
        let counts = [
            ("keep_hourly", self.hourly),
            ("keep_daily", self.daily),
            ("keep_weekly", self.weekly),
        ];
        match counts
            .into_iter()
            .find(|(_, count)| *count > BACKUPS_KEPT_MAX)
        {
            Some((field, count)) => Err(Refusal::invalid(
                field,
                format!("{count} is not 0 to {BACKUPS_KEPT_MAX}"),
            )),
            None => Ok(()),
        }
    }

    /// Returns which of these backups stay, if the `last` newest do in any case.
    pub(super) fn select(
        self,
        last: u32,
        newest_first: &[(BackupId, TimestampMs)],
    ) -> BTreeSet<BackupId> {
        let newest = newest_first.iter().take(last as usize);
        let mut kept: BTreeSet<BackupId> = newest.map(|(id, _)| *id).collect();
        let mut keep_one_per = |count: u32, period: fn(TimestampMs) -> u64| {
            let periods = newest_first.chunk_by(|(_, a), (_, b)| period(*a) == period(*b));
            let firsts = periods.take(count as usize).filter_map(<[_]>::first);
            kept.extend(firsts.map(|(id, _)| *id));
        };
        keep_one_per(self.hourly, |at| at.0 / HOUR_MS);
        keep_one_per(self.daily, |at| at.0 / DAY_MS);
        keep_one_per(self.weekly, |at| (at.0 / DAY_MS + DAYS_AFTER_MONDAY) / 7);
        kept
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_month_of_backups_every_five_minutes_thins_out_to_hours_days_and_weeks() {
        const EVERY_MS: u64 = 300_000;
        let retention = Retention {
            hourly: 3,
            daily: 3,
            weekly: 3,
        };
        // The last backup is taken at 12:00 on day 31, which is a Sunday.
        let end_ms = 31 * DAY_MS + 12 * HOUR_MS;
        let mut backups = Vec::new();
        for at_ms in (0..=end_ms).step_by(EVERY_MS as usize) {
            backups.insert(0, (BackupId(at_ms), TimestampMs(at_ms)));
            let kept = retention.select(2, &backups);
            backups.retain(|(id, _)| kept.contains(id));
        }

        let last_before = |at_ms: u64| at_ms - EVERY_MS;
        let expected = [
            end_ms,
            last_before(end_ms),
            last_before(end_ms - HOUR_MS),
            last_before(31 * DAY_MS),
            last_before(30 * DAY_MS),
            last_before(25 * DAY_MS),
            last_before(18 * DAY_MS),
        ];
        assert_eq!(Vec::from_iter(backups.iter().map(|(_, at)| at.0)), expected);
    }
}
