//! A reset keeps the previous disk, and can be undone.

use nube_state::Command;
use nube_state::command::PowerAction;
use nube_state::identity::class::collection::Submission;
use nube_state::identity::class::reset::{self, Replacement};
use nube_types::BackupId;

use super::{DAY_MS, term};
use crate::fixture::{self, IMAGE, PROJECT};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, VM, loss};
use nube_state::storage::backup::Origin;

fn to_template() -> Command {
    Command::ResetSeat(PROJECT, Replacement::Template(IMAGE, Vec::new().into()))
}

fn previous_disk(cloud: &Cloud) -> Option<BackupId> {
    reset::previous_disk(cloud.state(), PROJECT).map(|backup| backup.id)
}

/// Returns the backup of the replaced disk, once the server runs with its new one.
fn reset(cloud: &mut Cloud) -> BackupId {
    cloud.done(to_template());
    let backup = cloud.finish_backup();
    cloud.settle();
    loss::report(cloud, Origin::Instance(VM), true);
    backup
}

#[test]
fn a_disk_is_replaced_only_after_its_backup() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    let epoch = cloud.instance(VM).epoch;
    cloud.done(to_template());
    cloud.fail_backup();
    assert_eq!(cloud.instance(VM).epoch, epoch);
    assert!(cloud.teacher_problems().contains("the server is unchanged"));

    let backup = reset(&mut cloud);
    assert_ne!(cloud.instance(VM).epoch, epoch);
    assert_eq!(previous_disk(&cloud), Some(backup));
    assert_eq!(cloud.due_handout(), Some(1));
}

#[test]
fn undoing_keeps_the_work_since_the_reset_and_repeats_no_handout() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    cloud.pass(1_000);
    let before_reset = reset(&mut cloud);
    cloud.pass(1_000);
    cloud.hand_out(2);

    cloud.done(Command::ResetSeat(
        PROJECT,
        Replacement::Backup(before_reset),
    ));
    let since_reset = cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    assert_eq!(previous_disk(&cloud), Some(since_reset));
    assert_eq!(cloud.due_handout(), None);
}

#[test]
fn no_replaced_disk_is_dropped_within_its_week() {
    let mut cloud = term();
    let backups = [(); 4].map(|()| reset(&mut cloud));
    cloud.refuses(to_template(), "keeps 4 replaced disks");
    cloud.done(Command::ResetSeat(PROJECT, Replacement::Backup(backups[0])));
    cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    // The cluster distrusts a clock that jumps by a week.
    (0..6).for_each(|_| cloud.lead(DAY_MS));
    cloud.lead(DAY_MS - 1);
    assert_eq!(cloud.state().backups.len(), 5);
    cloud.lead(1);
    assert!(cloud.state().backups.is_empty());
}

#[test]
fn a_server_that_has_not_run_since_an_undo_is_collected() {
    let mut cloud = term();
    let term_work = reset(&mut cloud);
    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    cloud.done(Command::ResetSeat(PROJECT, Replacement::Backup(term_work)));
    cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    assert_eq!(cloud.instance(VM).pending_backup(), Some(term_work));

    cloud.done(super::collect(1, 0));
    let coursework = cloud.state().coursework.get(&PROJECT).expect("a record");
    assert_eq!(coursework.submissions[&1], Submission::Collected(term_work));
    cloud.done(fixture::action(VM, PowerAction::Start, false));
}
