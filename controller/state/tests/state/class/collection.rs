//! Collections: the deadline, what holds a server, and what a student cannot prevent.

use nube_state::command::{AdoptInstance, PowerAction};
use nube_state::identity::child::UpdateChild;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::class::collection::Submission;
use nube_state::identity::class::{self, ClassEdit, Coursework};
use nube_state::storage::backup::Origin;
use nube_state::storage::backup::job::Files;
use nube_state::{Command, Quota};
use nube_types::BackupId;

use super::{DAY_MS, HOUR_MS, change, collect, collection, term};
use crate::fixture::class::{QUOTA, limits};
use crate::fixture::{self, PROJECT, at_ms};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, MINUTE_MS, SPARE, VM, loss};

fn submission(cloud: &Cloud) -> Option<&Submission> {
    let Coursework { submissions, .. } = cloud.state().coursework.get(&PROJECT)?;
    submissions.get(&(1, String::new()))
}

fn is_waiting(cloud: &Cloud) -> bool {
    matches!(submission(cloud), Some(Submission::Waiting { .. }))
}

#[test]
fn a_server_is_held_from_the_deadline_until_its_backup_exists() {
    let mut cloud = term();
    cloud.done(collect(1, HOUR_MS));
    cloud.lead(HOUR_MS - 1);
    assert!(submission(&cloud).is_none() && !cloud.instance(VM).is_held_asleep());

    cloud.lead(1);
    assert!(is_waiting(&cloud) && cloud.instance(VM).is_held_asleep());
    cloud.refuses(fixture::exec(VM), "collects the work");
    cloud.refuses(
        fixture::action(VM, PowerAction::Delete, false),
        "collects the work",
    );
    cloud.report_sleep(true);
    let backup = cloud.finish_backup();
    cloud.lead(1_000);
    assert_eq!(submission(&cloud), Some(&Submission::Collected(backup)));
    assert!(!cloud.instance(VM).is_held_asleep());
    cloud.report_sleep(false);
    cloud.done(fixture::exec(VM));

    cloud.refuses(collect(1, 0), "was collected already");
    cloud.refuses(Command::DeleteBackup(PROJECT, backup), "class");
    cloud.done(change(ClassEdit::DeleteCollection(1)));
    assert!(cloud.state().backups.is_empty());
}

#[test]
fn work_is_collected_after_the_end_and_without_quota() {
    let mut cloud = term();
    cloud.done(Command::UpdateChild(Box::new(UpdateChild {
        project: PROJECT,
        quota: Quota {
            // The student's image takes all of this.
            image_mib: Some(309),
            ..QUOTA
        },
        limits: Limits {
            ends_at: Some(at_ms(MINUTE_MS)),
            ..limits()
        },
    })));
    cloud.lead(MINUTE_MS);
    cloud.settle();
    let (_, own_backup) = cloud.backup_command(Origin::Instance(VM));
    cloud.cluster.refused(own_backup);

    cloud.done(collect(1, 0));
    let backup = cloud.finish_backup();
    assert_eq!(submission(&cloud), Some(&Submission::Collected(backup)));
}

fn with_size(mib: u64) -> impl Fn(&mut Files) {
    move |files: &mut Files| files.new_packs[0].size_bytes = mib << 20
}

#[test]
fn only_the_class_can_release_enough_backups_to_delay_a_collection() {
    let mut cloud = term();
    for _ in 0..5 {
        let own = cloud.back_up_with(Origin::Instance(VM), with_size(QUOTA.disk_mib * 45 / 100));
        cloud.done(Command::DeleteBackup(PROJECT, own));
    }
    let (_, own_backup) = cloud.backup_command(Origin::Instance(VM));
    cloud.refuses(own_backup, "await removal");

    cloud.done(collect(1, 0));
    let running = cloud.running_backup().expect("a backup runs");
    let backup = cloud.store(running, with_size(QUOTA.disk_mib * 25));
    assert_eq!(submission(&cloud), Some(&Submission::Collected(backup)));

    cloud.lead(1_000);
    cloud.done(change(ClassEdit::DeleteCollection(1)));
    cloud.done(collect(1, 0));
    assert!(is_waiting(&cloud) && cloud.running_backup().is_none());
}

#[test]
fn a_student_s_slow_backup_is_waited_for() {
    let mut cloud = term();
    let (_, own_backup) = cloud.backup_command(Origin::Instance(VM));
    cloud.done(own_backup);
    cloud.done(collect(1, 0));
    cloud.lead(11 * MINUTE_MS);
    assert!(is_waiting(&cloud));

    cloud.finish_backup();
    cloud.lead(MINUTE_MS);
    let backup = cloud.finish_backup();
    assert_eq!(submission(&cloud), Some(&Submission::Collected(backup)));
}

#[test]
fn a_host_that_is_down_at_the_deadline_is_waited_for() {
    let mut cloud = term();
    cloud.silence(HOME);
    cloud.done(collect(1, 0));
    cloud.lead(HOUR_MS);
    assert!(is_waiting(&cloud) && cloud.running_backup().is_none());

    cloud.connect(HOME);
    cloud.lead(5 * MINUTE_MS);
    let backup = cloud.finish_backup();
    assert_eq!(submission(&cloud), Some(&Submission::Collected(backup)));
}

#[test]
fn a_host_that_stays_down_for_a_day_leaves_the_work_missing() {
    let mut cloud = term();
    cloud.silence(HOME);
    cloud.done(collect(1, 0));
    cloud.lead(DAY_MS + 1);
    let missing = Submission::Missing("its host does not answer".to_owned());
    assert_eq!(submission(&cloud), Some(&missing));
    assert!(cloud.teacher_problems().contains("was not collected"));
}

#[test]
fn a_server_whose_backups_fail_is_released_after_ten_minutes() {
    let mut cloud = term();
    cloud.done(collect(1, 0));
    cloud.report_sleep(true);
    cloud.fail_backup();
    cloud.lead(11 * MINUTE_MS);
    assert!(is_waiting(&cloud) && cloud.instance(VM).is_held_asleep());
    for advice in ["after 10 minutes", "class stop", "class delete-collection"] {
        cloud.refuses(fixture::exec(VM), advice);
    }

    cloud.fail_backup();
    cloud.lead(0);
    assert!(!cloud.instance(VM).is_held_asleep());
    assert!(cloud.teacher_problems().contains("the disk is full"));
}

#[test]
fn a_folder_must_be_a_whole_plain_path() {
    let mut cloud = term();
    for folder in ["work", "/srv/../etc", "/srv/a\nb", "", &"/a".repeat(200)] {
        let mut bad = collection(1, HOUR_MS);
        folder.clone_into(&mut bad.folder);
        cloud.refuses(change(ClassEdit::Collect(bad)), "whole path");
    }
    cloud.refuses(collect(1, 400 * DAY_MS), "a year ahead");
    cloud.done(collect(1, HOUR_MS));
}

fn is_late(cloud: &Cloud, backup: BackupId) -> bool {
    let class = class::of_child(cloud.state(), PROJECT).expect("a class");
    class.collections[0].is_late(cloud.backup(backup).created_at)
}

#[test]
fn a_deadline_before_the_restore_of_the_cluster_is_collected_late() {
    for (restored_after_ms, expected) in [(1_000, false), (3_000, true)] {
        let mut cloud = term();
        cloud.done(collect(1, 2_000));
        cloud.restore_cluster();
        cloud.lead(restored_after_ms);
        cloud.lead(2_000);
        let backup = cloud.finish_backup();
        assert_eq!(is_late(&cloud, backup), expected);
    }
}

#[test]
fn a_disk_that_is_found_on_another_host_is_collected_after_its_adoption() {
    let mut cloud = term();
    loss::report(&mut cloud, Origin::Instance(VM), false);
    cloud.done(collect(1, 0));
    assert!(cloud.teacher_problems().contains("missing on its host"));

    let server = cloud.instance(VM).clone();
    cloud.done(Command::AdoptInstance(Box::new(AdoptInstance {
        node: SPARE,
        id: VM,
        epoch: server.epoch,
        image: server.image,
        disk: server.disk,
        is_running: true,
        volumes: Vec::new(),
        new_image: None,
        new: None,
    })));
    assert!(is_waiting(&cloud));
    cloud.settle();
    cloud.lead(1_000);
    let backup = cloud.finish_backup();
    assert_eq!(submission(&cloud), Some(&Submission::Collected(backup)));
    assert!(is_late(&cloud, backup));
}

#[test]
fn a_disk_of_another_image_is_collected_after_its_adoption() {
    let mut cloud = term();
    cloud.done(collect(1, 0));
    cloud.report_sleep(true);
    cloud.fail_backup();
    cloud.lead(11 * MINUTE_MS);
    let backup = cloud.running_backup().expect("a backup runs");
    let cause = nube_types::lineage::OTHER_IMAGE.to_owned();
    cloud.done(Command::FailOperation(backup, cause));
    assert!(matches!(submission(&cloud), Some(Submission::Missing(_))));

    let server = cloud.instance(VM).clone();
    cloud.done(Command::AdoptInstance(Box::new(AdoptInstance {
        node: HOME,
        id: VM,
        epoch: server.epoch,
        image: server.image,
        disk: server.disk,
        is_running: true,
        volumes: Vec::new(),
        new_image: None,
        new: None,
    })));
    assert!(is_waiting(&cloud));
}
