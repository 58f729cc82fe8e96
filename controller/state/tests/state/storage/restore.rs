//! Restores in place, the recovery of hosts, displaced disks and the care of backups. The
//! invariants and the bill are checked after each entry.

mod admission;
mod backups;
pub mod cloud;
mod displaced;
mod in_place;
mod lease;
pub mod loss;
mod random;
mod recovery;
mod root_volume;
mod steps;

use nube_state::cluster::operation::Status;
use nube_state::cluster::version;
use nube_state::command::{LaunchOptions, MarkFiles};
use nube_state::storage::backup::Origin;
use nube_state::storage::backup::retention::Retention;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy, State, codec};
use nube_types::{InstanceId, NodeId, VolumeId};

use self::cloud::Cloud;
use crate::fixture::{self, PROJECT, recorded, settings};

pub const HOME: NodeId = NodeId(91);
pub const SPARE: NodeId = NodeId(92);
pub const THIRD: NodeId = NodeId(93);
/// The id that a removed host gets when it joins again.
const REJOINED: NodeId = NodeId(94);
pub const VM: InstanceId = InstanceId(90);
const DATA: VolumeId = VolumeId(90);
const OWN_DISK: Origin = Origin::Instance(VM);
const DATA_DISK: Origin = Origin::Volume(DATA);
pub const MINUTE_MS: u64 = 60_000;

/// [`VM`] runs on [`HOME`] with the local volume [`DATA`], and has no backup.
fn server(policy: HostFailurePolicy) -> Cloud {
    let mut cloud = Cloud::new();
    cloud.launch(VM, HOME, policy);
    cloud.add_volume(DATA, Backend::Local, VM);
    cloud
}

/// Uses each of the commands 163 to 170, and ends with a damaged file and a displaced disk.
fn scenario() -> Cloud {
    let mut cloud = server(HostFailurePolicy::Restore);
    let backup = cloud.back_up(OWN_DISK);
    let restore = cloud.start_restore(VM, Some(backup));
    cloud.done(Command::ReportRestoreProgress(restore, 1, 2));
    cloud.begin(restore, HOME);
    cloud.settle();
    cloud.schedule(
        OWN_DISK,
        2,
        Some(Retention {
            hourly: 1,
            daily: 2,
            weekly: 3,
        }),
    );

    cloud.fence(HOME);
    let recovery = cloud.expire_lease(VM);
    cloud.begin(recovery, SPARE);
    cloud.connect(HOME);
    cloud.inspect(HOME, HOME, &[OWN_DISK, DATA_DISK]);
    cloud.settle();
    assert_eq!(cloud.operation(recovery).status, Status::Succeeded);
    cloud.done(Command::AcknowledgeBackup(PROJECT, backup));

    cloud.silence(SPARE);
    cloud.recover(SPARE, true);
    cloud.damage(backup);
    cloud
}

/// A state in which every new table and most new fields are in use.
pub fn recovered_state() -> State {
    scenario().cluster.state
}

#[test]
fn the_commands_of_restores_are_recorded_and_need_version_3() {
    let commands = scenario().log;
    recorded::record("version_3_restore", &commands);
    for number in 163..=170 {
        let command = commands.iter().find(|command| command.number() == number);
        assert_eq!(command.map(version::needed), Some(version::V3), "{number}");
    }
}

#[test]
fn a_snapshot_keeps_displaced_disks_and_damaged_files() {
    let state = recovered_state();
    assert_eq!((state.displaced.len(), state.damaged_files.len()), (2, 1));
    let read = codec::decode_snapshot(&codec::encode_snapshot(&state)).expect("own bytes");
    assert_eq!(codec::state_hash(&read), codec::state_hash(&state));
    assert_eq!(read.derived.storage, state.derived.storage);
}

#[test]
fn the_new_fields_of_older_commands_need_version_3() {
    let [mut from_bitmap, ..] = fixture::storage::store_backup(1, &[]);
    let mut contradiction = from_bitmap.clone();
    let mut full_read = fixture::storage::start_backup(1);
    let mut schedule = fixture::storage::schedule(1);
    let mut launch = fixture::launch_one(VM, HOME);
    for command in [&from_bitmap, &full_read, &schedule, &launch] {
        assert!(version::needed(command) < version::V3, "{command:?}");
    }

    if let Command::AnnounceBackup(_, files) = &mut from_bitmap {
        files.is_from_bitmap = true;
    }
    if let Command::AnnounceBackup(_, files) = &mut contradiction {
        files.contradicts_bitmap = true;
    }
    if let Command::StartBackup(start) = &mut full_read {
        start.reads_all = true;
    }
    if let Command::SetBackupSchedule(set) = &mut schedule {
        set.retention = Some(Retention::default());
    }
    if let Command::LaunchInstances(launch) = &mut launch {
        launch.on_host_failure = HostFailurePolicy::Restore;
    }
    let with_delay = |options: &mut LaunchOptions| options.restore_delay_s = Some(60);
    let commands = [
        from_bitmap,
        contradiction,
        full_read,
        schedule,
        launch,
        settings::launch(VM, with_delay),
        settings::update(VM, |update| update.restore_delay_s = Some(60)),
        settings::update(VM, |update| {
            update.on_host_failure = Some(HostFailurePolicy::Keep);
        }),
        Command::MarkFiles(MarkFiles::default()),
    ];
    for command in &commands {
        assert_eq!(version::needed(command), version::V3, "{command:?}");
    }
}
