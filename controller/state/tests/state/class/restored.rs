//! A restored cluster deletes nothing by the clock in its first day, and reports what it has lost.

use nube_state::identity::child::UpdateChild;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::class::reset::Replacement;
use nube_state::identity::project::closure;
use nube_state::storage::backup::Origin;
use nube_state::{Command, InstanceState, Quota};

use super::{DAY_MS, HOUR_MS, term};
use crate::fixture::class::{QUOTA, limits};
use crate::fixture::{self, IMAGE, PROJECT, at_ms};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, VM};

/// Restores the cluster from a backup of its present state, and applies the first entry.
fn restore_cluster(cloud: &mut Cloud) {
    cloud.restore_cluster();
    cloud.lead(1);
}

#[test]
fn a_child_that_has_ended_or_is_about_to_stays_for_a_day() {
    for is_removed in [false, true] {
        let mut cloud = term();
        cloud.done(Command::UpdateChild(Box::new(UpdateChild {
            project: PROJECT,
            quota: Quota {
                image_mib: Some(4_096),
                ..QUOTA
            },
            limits: Limits {
                ends_at: Some(at_ms(HOUR_MS)),
                grace_s: 60,
                ..limits()
            },
        })));
        if is_removed {
            cloud.done(Command::RemoveSeat(PROJECT));
        }
        restore_cluster(&mut cloud);
        cloud.lead(HOUR_MS);
        cloud.lead(DAY_MS - HOUR_MS - 1);
        assert!(closure::running(cloud.state(), PROJECT).is_none());
        cloud.lead(1);
        assert!(closure::running(cloud.state(), PROJECT).is_some());
    }
}

#[test]
fn a_replaced_disk_stays_for_a_day() {
    let mut cloud = term();
    let template = Replacement::Template(IMAGE, Vec::new().into());
    cloud.done(Command::ResetSeat(PROJECT, template, None));
    cloud.finish_backup();
    cloud.settle();
    (0..6).for_each(|_| cloud.lead(DAY_MS));
    cloud.lead(DAY_MS - HOUR_MS);
    restore_cluster(&mut cloud);
    cloud.lead(DAY_MS - 1);
    assert_eq!(cloud.state().backups.len(), 1);
    cloud.lead(1);
    assert!(cloud.state().backups.is_empty());
}

#[test]
fn a_schedule_keeps_its_earlier_backups_for_a_day() {
    let disk = Origin::Instance(VM);
    let mut cloud = term();
    cloud.schedule(disk, 1, None);
    let earlier = cloud.run_schedule(disk, 0);
    restore_cluster(&mut cloud);
    cloud.run_schedule(disk, HOUR_MS);
    let newest = cloud.run_schedule(disk, HOUR_MS);
    assert_eq!(cloud.backups_of(disk), [earlier, newest]);
    let next_day = cloud.run_schedule(disk, DAY_MS - HOUR_MS);
    assert_eq!(cloud.backups_of(disk), [next_day]);
}

#[test]
fn the_teacher_learns_of_a_reset_that_cannot_be_undone() {
    let mut cloud = term();
    restore_cluster(&mut cloud);
    let server = cloud.instance(VM).clone();
    for later_placements in [0, 1] {
        let mut running = fixture::observed(VM, InstanceState::Running, server.generation);
        running.epoch.0 = server.epoch.0 + later_placements;
        cloud.report(HOME, vec![running], false);
        let is_told = cloud.teacher_problems().contains("cannot bring it back");
        assert_eq!(is_told, later_placements > 0);
    }
}
