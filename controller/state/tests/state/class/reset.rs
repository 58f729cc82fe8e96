//! A reset keeps the previous disk, and can be undone.

use nube_state::command::PowerAction;
use nube_state::identity::class::collection::Submission;
use nube_state::identity::class::reset::{self, Replacement};
use nube_state::storage::restore::recovery;
use nube_state::{Command, HostFailurePolicy};
use nube_types::BackupId;
use nube_types::ability::Abilities;

use super::{DAY_MS, term};
use crate::fixture::class::TEACHER;
use crate::fixture::{self, IMAGE, PROJECT};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, SPARE, VM, loss};
use nube_state::storage::backup::Origin;

pub(super) fn to_template() -> Command {
    Command::ResetSeat(
        PROJECT,
        Replacement::Template(IMAGE, Vec::new().into()),
        None,
    )
}

fn to_backup(backup: BackupId) -> Command {
    Command::ResetSeat(PROJECT, Replacement::Backup(backup), None)
}

fn previous_disk(cloud: &Cloud) -> Option<BackupId> {
    reset::previous_disk(cloud.state(), PROJECT).map(|disk| disk.backup)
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
fn a_disk_that_an_upgraded_agent_has_not_reported_yet_is_kept() {
    let mut cloud = Cloud::in_class();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    cloud.done(fixture::raise_version(4));
    let mut facts = cloud.host(HOME).facts.clone();
    facts.abilities = Some(Abilities::all());
    cloud.done(Command::RegisterNode(facts));
    assert_eq!(cloud.instance(VM).own_disk, None);

    cloud.done(to_template());
    let backup = cloud.finish_backup();
    assert_eq!(previous_disk(&cloud), Some(backup));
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

    cloud.done(to_backup(before_reset));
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
    cloud.done(to_backup(backups[0]));
    cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    // The cluster distrusts a clock that jumps by a week.
    (0..6).for_each(|_| cloud.lead(DAY_MS));
    cloud.lead(DAY_MS - 1);
    assert_eq!(cloud.state().backups.len(), 5);
    cloud.lead(1);
    assert_eq!(cloud.backups_of(Origin::Instance(VM)), [backups[0]]);
}

/// Returns a stopped server that has not run since an undo, and the backup that its disk equals.
fn undone() -> (Cloud, BackupId) {
    let mut cloud = term();
    let term_work = reset(&mut cloud);
    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    cloud.done(to_backup(term_work));
    cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    assert_eq!(cloud.instance(VM).pending_backup(), Some(term_work));
    (cloud, term_work)
}

fn pass_days(cloud: &mut Cloud, days: u64) {
    (0..days).for_each(|_| cloud.lead(DAY_MS));
}

#[test]
fn a_reset_of_an_unused_restored_disk_keeps_it_for_another_week() {
    let (mut cloud, term_work) = undone();
    pass_days(&mut cloud, 6);
    cloud.done(to_template());
    cloud.settle();
    pass_days(&mut cloud, 6);
    assert_eq!(previous_disk(&cloud), Some(term_work));
    pass_days(&mut cloud, 1);
    assert!(cloud.state().backups.is_empty());
}

#[test]
fn a_disk_that_an_undo_has_brought_back_stays_until_a_newer_backup() {
    let (mut cloud, term_work) = undone();
    pass_days(&mut cloud, 8);
    assert!(cloud.state().backups.get(&term_work).is_some());
    cloud.done(fixture::action(VM, PowerAction::Start, false));
    cloud.settle();
    cloud.lead(1);
    let disk = Origin::Instance(VM);
    assert_eq!(previous_disk(&cloud), None);
    assert_eq!(cloud.backups_of(disk), [term_work]);
    let newer = cloud.back_up(disk);
    assert_eq!(cloud.backups_of(disk), [newer]);
}

#[test]
fn a_disk_that_an_undo_has_brought_back_expires_after_a_rebuild() {
    let (mut cloud, term_work) = undone();
    cloud.done(fixture::settings::rebuild(VM, IMAGE, None));
    cloud.settle();
    let backup = cloud.state().backups.get(&term_work).expect("it is kept");
    assert!(reset::is_reverted_by(cloud.state(), backup));
    pass_days(&mut cloud, 8);
    assert!(cloud.state().backups.is_empty());
}

#[test]
fn a_recovery_after_an_undo_uses_the_backup_that_the_undo_restored() {
    let mut cloud = term();
    let term_work = reset(&mut cloud);
    cloud.done(to_backup(term_work));
    cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    let restored = cloud.instance(VM).restored.expect("a restore");
    assert_eq!(restored.backup, term_work);
    let problems = cloud.teacher_problems();
    assert!(!problems.contains("from before its reset"), "{problems}");
}

#[test]
fn an_undo_whose_restore_fails_is_reported_as_failed() {
    let mut cloud = term();
    let term_work = reset(&mut cloud);
    cloud.done(to_backup(term_work));
    cloud.finish_backup();
    let restore = nube_state::storage::restore::of_instance(cloud.state(), VM).expect("it runs");
    cloud.done(Command::FailOperation(
        restore.id,
        "a chunk is damaged".to_owned(),
    ));
    let coursework = cloud.state().coursework.get(&PROJECT).expect("a record");
    assert!(coursework.reset_problem.contains("a chunk is damaged"));
}

#[test]
fn an_undo_whose_host_falls_silent_is_reported_as_failed() {
    let mut cloud = term();
    let term_work = reset(&mut cloud);
    cloud.done(to_backup(term_work));
    cloud.finish_backup();
    cloud.silence(HOME);
    cloud.pass(1_000);
    let told = cloud.teacher_problems();
    assert!(
        told.contains("the restore has ended: its host does not answer"),
        "{told}"
    );
}

#[test]
fn a_student_s_operations_prevent_neither_a_reset_nor_its_undo() {
    let mut cloud = term();
    cloud.use_up_operations();
    let term_work = reset(&mut cloud);
    cloud.done(to_backup(term_work));
    let since_reset = cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    assert_eq!(previous_disk(&cloud), Some(since_reset));
}

#[test]
fn delete_protection_outlasts_a_reset_and_its_undo() {
    let mut cloud = term();
    cloud.done(fixture::settings::update(VM, |update| {
        update.protected = Some(true)
    }));
    let term_work = reset(&mut cloud);
    assert_eq!(previous_disk(&cloud), Some(term_work));
    assert!(cloud.instance(VM).protected);

    cloud.done(to_backup(term_work));
    cloud.finish_backup();
    cloud.finish_restore(VM, HOME);
    assert!(cloud.instance(VM).protected);
}

#[test]
fn a_server_that_has_not_run_since_an_undo_is_collected() {
    let (mut cloud, term_work) = undone();
    cloud.done(super::collect(1, 0));
    let coursework = cloud.state().coursework.get(&PROJECT).expect("a record");
    assert_eq!(
        coursework.submissions[&(1, String::new())],
        Submission::Collected(term_work)
    );
    cloud.done(fixture::action(VM, PowerAction::Start, false));
}

#[test]
fn the_teacher_learns_of_a_recovery_that_brings_back_a_replaced_disk() {
    let mut cloud = term();
    reset(&mut cloud);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    let problems = cloud.teacher_problems();
    assert!(problems.contains("from before its reset"), "{problems}");
}

#[test]
fn the_teacher_learns_of_a_lost_server_and_of_its_restore() {
    let lost = |cloud: &Cloud| {
        let servers = recovery::lost_in_children(cloud.state());
        Vec::from_iter(servers.map(|(parent, server)| (parent, server.id)))
    };
    let mut cloud = term();
    cloud.back_up(Origin::Instance(VM));
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    assert_eq!(lost(&cloud), [(TEACHER, VM)]);

    cloud.finish_restore(VM, SPARE);
    assert!(lost(&cloud).is_empty());
    let problems = cloud.teacher_problems();
    assert!(problems.contains("from its backup of"), "{problems}");
}

#[test]
fn the_refused_reset_of_a_lost_server_names_the_way_to_a_new_one() {
    let mut cloud = term();
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.refuses(to_template(), "once it is deleted, `cloudctl class reset`");
}
