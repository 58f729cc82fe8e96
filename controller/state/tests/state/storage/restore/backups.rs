//! Which backups a schedule keeps, and what damage and doubt do to them.

use nube_billing::Subject;
use nube_state::billing::usage;
use nube_state::command::{CreateVolume, MarkFiles, SetBackupSchedule};
use nube_state::storage::backup::job::Files;
use nube_state::storage::backup::retention::Retention;
use nube_state::storage::restore::plan;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy};
use nube_types::{BackupId, Mib, VolumeId};

use super::cloud::{Cloud, EVERY_S, new_volume};
use super::{DATA, DATA_DISK, HOME, MINUTE_MS, OWN_DISK, SPARE, VM, server};
use crate::billing::archives::archive_all;
use crate::fixture::{self, PROJECT};

const EVERY_MS: u64 = EVERY_S * 1_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

fn default_backup(cloud: &Cloud) -> Option<BackupId> {
    plan::newest_backup(cloud.state(), cloud.instance(VM)).map(|backup| backup.id)
}

#[test]
fn the_backups_of_a_recovery_outlast_their_schedule_until_they_are_acknowledged() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.schedule(OWN_DISK, 1, None);
    let used = cloud.run_schedule(OWN_DISK, 0);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    cloud.run_schedule(OWN_DISK, 0);
    let newest = cloud.run_schedule(OWN_DISK, EVERY_MS);
    assert_eq!(cloud.backups_of(OWN_DISK), [used, newest]);
    assert_eq!(cloud.backups_of(DATA_DISK).len(), 2);

    cloud.refuses(Command::AcknowledgeBackup(fixture::OTHER, used), "");
    cloud.done(Command::AcknowledgeBackup(PROJECT, used));
    let newest = cloud.run_schedule(OWN_DISK, EVERY_MS);
    assert_eq!(cloud.backups_of(OWN_DISK), [newest]);
    assert_eq!(cloud.backups_of(DATA_DISK).len(), 1);
}

#[test]
fn a_schedule_keeps_the_newest_backup_of_each_hour_day_and_week() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let retention = Retention {
        hourly: 2,
        daily: 3,
        weekly: 2,
    };
    cloud.schedule(OWN_DISK, 1, Some(retention));
    // The scenario begins on a Sunday at midnight.
    let minutes = [
        (0, false),
        (23 * 60, true),
        (24 * 60, false),
        (48 * 60, false),
        (49 * 60, true),
        (72 * 60, true),
        (96 * 60, false),
        (97 * 60, false),
        (97 * 60 + 5, true),
        (98 * 60, false),
        (98 * 60 + 5, true),
    ];
    let mut expected = Vec::new();
    for (minute, is_kept) in minutes {
        let backup = cloud.run_schedule(OWN_DISK, minute * MINUTE_MS - cloud.cluster.now_ms);
        expected.extend(is_kept.then_some(backup));
    }
    assert_eq!(cloud.backups_of(OWN_DISK), expected);
    assert_eq!(cloud.backups_of(DATA_DISK).len(), expected.len());
}

#[test]
fn a_schedule_runs_every_five_minutes_only_from_version_3() {
    let set = |origin, every_s, retention| {
        Command::SetBackupSchedule(SetBackupSchedule {
            project: PROJECT,
            origin,
            plan: Some((every_s, 1)),
            all_disks: false,
            retention,
        })
    };
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.refuses(set(OWN_DISK, 299, None), "not 5 minutes");
    let too_many = Retention {
        weekly: 101,
        ..Retention::default()
    };
    cloud.refuses(set(OWN_DISK, 300, Some(too_many)), "101 is not 0 to 100");

    let mut older = crate::storage::attached();
    older.done(fixture::raise_version(2));
    let refusal = older.refused(set(fixture::storage::ORIGIN, 300, None));
    assert!(refusal.to_string().contains("not 15 minutes"), "{refusal}");
}

#[test]
fn a_damaged_backup_is_free_until_it_is_repaired() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let backup = cloud.back_up(DATA_DISK);
    cloud.pass(MINUTE_MS);
    cloud.damage(backup);
    cloud.damage(backup);
    let Command::CreateVolume(blank) = new_volume(VolumeId(91), Backend::Local, None) else {
        unreachable!("the fixture creates a volume");
    };
    let from_backup = Command::CreateVolume(CreateVolume {
        backup: Some(backup),
        ..blank
    });
    cloud.refuses(from_backup.clone(), "is damaged");

    cloud.pass(MINUTE_MS);
    cloud.repair(backup);
    cloud.done(from_backup);
    assert_eq!(cloud.billed_s(backup), [(0, Some(60)), (120, None)]);
    assert_eq!(cloud.events("backup.damaged").len(), 1);
    assert_eq!(cloud.events("backup.repaired").len(), 1);

    cloud.damage(backup);
    cloud.pass(MINUTE_MS);
    cloud.done(Command::DeleteBackup(PROJECT, backup));
    assert_eq!(cloud.billed_s(backup), [(0, Some(60)), (120, Some(120))]);
}

#[test]
fn a_shared_pack_is_billed_to_the_oldest_intact_backup_and_damages_all_that_have_it() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let first = cloud.back_up(DATA_DISK);
    let shared = cloud.backup(first).packs.clone();
    let reuse = |files: &mut Files| files.reused_packs.clone_from(&shared);
    let second = cloud.back_up_with(DATA_DISK, reuse);
    let stored = |cloud: &Cloud| [first, second].map(|id| cloud.backup(id).stored);
    assert_eq!(stored(&cloud), [Mib(3), Mib(3)]);

    let index = vec![cloud.backup(first).index.clone()];
    cloud.done(Command::MarkFiles(MarkFiles {
        damaged: index.clone(),
        cleared: Vec::new(),
    }));
    assert_eq!(stored(&cloud), [Mib(0), Mib(5)]);
    cloud.done(Command::MarkFiles(MarkFiles {
        damaged: shared.clone(),
        cleared: index,
    }));
    assert_eq!(stored(&cloud), [Mib(0), Mib(0)]);

    let third = cloud.back_up_with(DATA_DISK, reuse);
    assert!(cloud.backup(third).is_damaged && cloud.billed_s(third).is_empty());
    cloud.repair(first);
    assert_eq!(stored(&cloud), [Mib(3), Mib(3)]);
    assert_eq!(cloud.billed_s(third), [(0, None)]);
}

#[test]
fn a_damaged_backup_does_not_take_the_place_of_an_intact_one() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.schedule(OWN_DISK, 2, None);
    let intact = cloud.run_schedule(OWN_DISK, 0);
    let damaged = cloud.run_schedule(OWN_DISK, EVERY_MS);
    cloud.damage(BackupId(damaged.0 + 1));
    assert_eq!(default_backup(&cloud), Some(intact));
    let third = cloud.run_schedule(OWN_DISK, EVERY_MS);
    assert_eq!(cloud.backups_of(OWN_DISK), [intact, damaged, third]);
    let fourth = cloud.run_schedule(OWN_DISK, EVERY_MS);
    assert_eq!(cloud.backups_of(OWN_DISK), [third, fourth]);
}

#[test]
fn a_full_read_that_contradicts_the_bitmap_casts_doubt_back_to_the_last_full_read() {
    let mut cloud = Cloud::new();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    let mut backups = Vec::new();
    for is_from_bitmap in [false, true, false, true, true] {
        cloud.pass(MINUTE_MS);
        backups.push(cloud.back_up_with(OWN_DISK, |files| files.is_from_bitmap = is_from_bitmap));
    }
    let full = cloud.back_up_with(OWN_DISK, |files| files.contradicts_bitmap = true);
    let doubts = backups.iter().map(|id| cloud.backup(*id).is_suspect);
    assert!(doubts.eq([false, false, false, true, true]));
    assert_eq!(cloud.events("backup.suspect").len(), 2);
    assert_eq!(default_backup(&cloud), Some(full));

    cloud.done(Command::DeleteBackup(PROJECT, full));
    assert_eq!(default_backup(&cloud), Some(backups[2]));
    // Its owner may still choose a suspect backup.
    cloud.start_restore(VM, Some(backups[4]));
    cloud.finish_restore(VM, HOME);
}

#[test]
fn runs_that_begin_again_after_their_month_was_archived_continue_their_numbers() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let backup = cloud.back_up(OWN_DISK);
    for _ in 0..2 {
        cloud.repair(backup);
        cloud.pass(MINUTE_MS);
        cloud.damage(backup);
    }
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.pass(217 * HOUR_MS);
    cloud.done(Command::ConfirmClock());
    cloud.cluster.close();
    cloud.archives = archive_all(&mut cloud.cluster);
    assert_eq!(cloud.billed_s(backup), [(60, Some(120))]);

    cloud.repair(backup);
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    let run_of = |subject: Subject| usage::newest(cloud.state(), subject).map(|run| run.run);
    let runs = [backup.into(), DATA.into(), VM.into()].map(run_of);
    assert_eq!(runs, [Some(3), Some(2), Some(2)]);
}
