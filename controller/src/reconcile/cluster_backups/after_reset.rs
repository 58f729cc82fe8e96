//! Brings the cluster's backup forward after a class reset. The disk backup that a reset makes is the
//! only copy of the student's work, and a restore from an earlier cluster backup does not have it.
//!
//! Students can reset all day. So such an early backup replaces the previous early one, or they would
//! soon push the scheduled backups out of the target.

use nube_state::State;
use nube_state::cluster::backup_schedule::ClusterBackupSchedule;

use crate::images::target::Listed;

/// The least time after the previous attempt. A whole class is reset in less.
const PAUSE_MS: u64 = 10 * 60_000;

/// Returns whether a reset has kept a disk since the last attempt, and the pause has passed.
pub fn is_due(state: &State, schedule: &ClusterBackupSchedule) -> bool {
    let Some(attempt) = &schedule.attempt else {
        return false;
    };
    let coursework = state.coursework.iter();
    let mut kept_disks = coursework.flat_map(|coursework| &coursework.replaced_disks);
    !schedule.is_paused(state)
        && state.time.since_ms(attempt.started_at) >= PAUSE_MS
        && kept_disks.any(|disk| disk.replaced_at >= attempt.started_at)
}

/// Returns whether the newest of `backups` replaces `early`. That must be the one before it, and its
/// removal must leave no gap that is longer than the schedule's interval.
pub fn is_replaced(early: Listed, backups: &[Listed], every_s: u64) -> bool {
    let [.., before, previous, newest] = backups else {
        return false;
    };
    *previous == early && newest.time_ms.saturating_sub(before.time_ms) / 1000 <= every_s
}

#[cfg(test)]
mod test {
    use std::collections::BTreeMap;

    use nube_state::billing::invoice::numbering;
    use nube_state::cluster::backup_schedule::{Attempt, Plan};
    use nube_state::identity::class::Coursework;
    use nube_state::identity::class::reset::ReplacedDisk;
    use nube_types::{BackupId, TimestampMs};

    use super::*;
    use crate::fixture::{ClusterFixture, PROJECT};
    use crate::images::target::Form;

    const EVERY_S: u64 = 6 * 3600;

    #[test]
    fn a_reset_since_the_last_backup_brings_the_next_forward() {
        let mut state = ClusterFixture::new().state.clone();
        let backed_up_at = state.time;
        let schedule = ClusterBackupSchedule {
            plan: Plan {
                target: "/backups".to_owned(),
                s3: None,
                every_s: EVERY_S,
                keep: 28,
                is_encrypted: false,
            },
            revision: state.index,
            attempt: Some(Attempt {
                started_at: backed_up_at,
                next_invoice: numbering::next(&state),
                problem: String::new(),
            }),
            last_backup_at: Some(backed_up_at),
        };
        let mut is_due_after = |reset_ms: u64, now_ms: u64| {
            state.time = TimestampMs(now_ms);
            state.coursework.put(Coursework {
                project: PROJECT,
                exam: None,
                deliveries: BTreeMap::new(),
                submissions: BTreeMap::new(),
                replaced_disks: vec![ReplacedDisk {
                    backup: BackupId(1),
                    replaced_at: TimestampMs(reset_ms),
                }],
                reset_problem: String::new(),
                replaced_cables: BTreeMap::new(),
                server_before_lab: None,
            });
            assert!(!schedule.is_due(&state));
            is_due(&state, &schedule)
        };
        let TimestampMs(start) = backed_up_at;
        assert!(is_due_after(start + 1, start + PAUSE_MS));
        assert!(!is_due_after(start + 1, start + PAUSE_MS - 1));
        assert!(!is_due_after(start - 1, start + PAUSE_MS));
    }

    fn listed(time_ms: u64) -> Listed {
        let form = Form::Plain;
        Listed { time_ms, form }
    }

    #[test]
    fn a_day_of_resets_leaves_one_backup_for_each_interval() {
        let mut backups = vec![listed(0)];
        let mut last_early = None;
        for time_ms in (1..=24 * 6).map(|pauses| pauses * PAUSE_MS) {
            backups.push(listed(time_ms));
            let early = last_early.replace(listed(time_ms));
            if early.is_some_and(|early| is_replaced(early, &backups, EVERY_S)) {
                backups.remove(backups.len() - 2);
            }
        }
        let hours = [0, 6, 12, 18, 24];
        assert_eq!(backups, hours.map(|hour| listed(hour * 3_600_000)));
    }

    #[test]
    fn a_backup_that_was_not_early_stays() {
        let backups = [0, 1, 2, 3].map(listed);
        assert!(is_replaced(listed(2), &backups, EVERY_S));
        assert!(!is_replaced(listed(1), &backups, EVERY_S));
    }
}
