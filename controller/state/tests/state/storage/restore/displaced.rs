//! The disks that a lost host brings back become volumes of their projects.

use nube_state::command::DiscardDisk;
use nube_state::storage::backup::Origin;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy, Quota};
use nube_types::{InstanceId, PlacementEpoch, VolumeId};

use super::cloud::Cloud;
use super::{DATA, DATA_DISK, HOME, MINUTE_MS, OWN_DISK, REJOINED, SPARE, VM, server};
use crate::fixture::{self, IMAGE, PROJECT};

const NEWCOMER: InstanceId = InstanceId(91);
const BOTH_DISKS: [Origin; 2] = [OWN_DISK, DATA_DISK];

/// The server was restored on [`SPARE`], and [`HOME`] has just returned after a minute.
fn returned() -> Cloud {
    let mut cloud = server(HostFailurePolicy::Restore);
    cloud.back_up(OWN_DISK);
    cloud.fence(HOME);
    cloud.expire_lease(VM);
    cloud.finish_restore(VM, SPARE);
    cloud.pass(MINUTE_MS);
    cloud.connect(HOME);
    cloud
}

/// [`HOME`] was removed, and the server was restored on [`SPARE`].
fn removed() -> Cloud {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    cloud
}

fn names(cloud: &Cloud, volumes: &[VolumeId]) -> Vec<String> {
    let name = |id: &VolumeId| cloud.volume(*id).name.to_string();
    volumes.iter().map(name).collect()
}

#[test]
fn a_returning_host_takes_no_work_until_its_disks_are_volumes() {
    let mut cloud = returned();
    let launch = fixture::launch_one(NEWCOMER, HOME);
    cloud.refuses(launch.clone(), "displaced disks");
    let discard = Command::DiscardDisk(DiscardDisk {
        node: HOME,
        disk: OWN_DISK,
        epoch: PlacementEpoch(1),
    });
    cloud.refuses(discard.clone(), "try again later");

    let volumes = cloud.inspect(HOME, HOME, &BOTH_DISKS);
    let expected = ["web-90-displaced", "data-90-displaced"];
    assert_eq!(names(&cloud, &volumes), expected);
    cloud.refuses(launch.clone(), "must first clean up");
    cloud.refuses(discard, "try again later");
    let attach = cloud.attach_command(volumes[1], VM);
    cloud.refuses(attach, "still being made");
    assert!(
        cloud.state().evictions.is_empty(),
        "the disk is still needed"
    );

    cloud.report_volumes(HOME);
    assert!(cloud.state().evictions.get(&(VM, HOME)).is_some());
    assert!(cloud.state().displaced.is_empty() && cloud.state().remnants.is_empty());
    cloud.settle();
    cloud.done(launch);
    assert_eq!(cloud.volume(volumes[0]).image, Some(IMAGE));
    assert_eq!(cloud.billed_s(volumes[0]), [(60, None)]);
    assert_eq!(cloud.volume(DATA).node, Some(SPARE));
    assert_eq!(cloud.events("volume.displaced").len(), 2);
}

#[test]
fn a_removed_host_brings_its_disks_under_a_new_id_and_past_the_quota() {
    let mut cloud = removed();
    let quota = Quota {
        disk_mib: cloud.state().project_use(PROJECT).disk_mib,
        ..Quota::UNLIMITED
    };
    cloud.done(Command::SetProjectQuota(PROJECT, quota));
    cloud.connect(REJOINED);
    assert!(cloud.host(REJOINED).awaits_inspection);
    let volumes = cloud.inspect(REJOINED, HOME, &BOTH_DISKS);
    cloud.settle();
    for id in volumes {
        let volume = cloud.volume(id);
        assert!(volume.is_filled && volume.node == Some(REJOINED));
    }
    assert!(cloud.state().project_use(PROJECT).disk_mib > quota.disk_mib);
    assert!(cloud.state().displaced.is_empty());
}

#[test]
fn only_the_lost_host_itself_proves_that_a_disk_is_gone() {
    let mut cloud = removed();
    cloud.connect(REJOINED);
    cloud.inspect(REJOINED, HOME, &[]);
    assert!(!cloud.host(REJOINED).awaits_inspection);
    assert_eq!(cloud.state().displaced.len(), 2);

    let mut cloud = returned();
    cloud.inspect(HOME, HOME, &[]);
    assert!(cloud.state().displaced.is_empty());
}

#[test]
fn a_repeated_inspection_and_unknown_disks_create_nothing() {
    let mut cloud = returned();
    let unknown = Origin::Volume(VolumeId(7));
    cloud.inspect(HOME, HOME, &[OWN_DISK, OWN_DISK, unknown]);
    cloud.inspect(HOME, HOME, &BOTH_DISKS);
    assert_eq!(cloud.events("volume.displaced").len(), 1);
}

#[test]
fn a_volume_that_is_deleted_before_it_is_made_takes_the_old_disk_along() {
    let mut cloud = returned();
    for id in cloud.inspect(HOME, HOME, &BOTH_DISKS) {
        cloud.done(Command::DeleteVolume(PROJECT, id));
    }
    let state = cloud.state();
    assert!(state.evictions.get(&(VM, HOME)).is_some());
    assert!(state.remnants.get(&(HOME, DATA)).is_some());
    assert!(state.displaced.is_empty());
    cloud.settle();
    assert_eq!(cloud.state().node_use(HOME), Default::default());
    assert!(cloud.volume(DATA).is_filled);
}

#[test]
fn a_host_that_is_removed_before_it_has_made_the_volumes_can_return_again() {
    let mut cloud = returned();
    cloud.inspect(HOME, HOME, &BOTH_DISKS);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.connect(REJOINED);
    let volumes = cloud.inspect(REJOINED, HOME, &BOTH_DISKS);
    let expected = ["web-90-displaced-2", "data-90-displaced-2"];
    assert_eq!(names(&cloud, &volumes), expected);
}

#[test]
fn a_restored_disk_is_kept_although_its_start_was_never_reported() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    let restore = cloud.start_restore(VM, None);
    cloud.begin(restore, HOME);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.connect(REJOINED);
    let volumes = cloud.inspect(REJOINED, HOME, &[OWN_DISK]);
    assert_eq!(names(&cloud, &volumes), ["web-90-displaced"]);
}

#[test]
fn the_old_disk_is_discarded_in_the_last_placement_that_its_host_knows() {
    let mut cloud = server(HostFailurePolicy::Restore);
    cloud.back_up(OWN_DISK);
    cloud.done(fixture::settings::rebuild(VM, IMAGE, None));
    cloud.fence(HOME);
    cloud.expire_lease(VM);
    cloud.finish_restore(VM, SPARE);
    cloud.connect(HOME);
    // The host still has the disk of the first placement.
    cloud.inspect(HOME, HOME, &[OWN_DISK]);
    cloud.report_volumes(HOME);
    let eviction = cloud.state().evictions.get(&(VM, HOME)).expect("a discard");
    assert_eq!(eviction.epoch, PlacementEpoch(2));
}

#[test]
fn an_instance_that_booted_from_a_volume_leaves_only_that_volume() {
    let mut cloud = Cloud::new();
    cloud.launch_from_volume(VM, (DATA, Backend::Local), HostFailurePolicy::Keep);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.connect(REJOINED);
    let volumes = cloud.inspect(REJOINED, HOME, &BOTH_DISKS);
    assert!(cloud.state().volumes.get(&volumes[0]).is_none());
    assert!(cloud.state().evictions.get(&(VM, REJOINED)).is_some());
    assert_eq!(cloud.volume(volumes[1]).image, Some(IMAGE));
}

#[test]
fn a_backup_of_the_displaced_disk_brings_the_newer_data_back() {
    let mut cloud = returned();
    let volumes = cloud.inspect(HOME, HOME, &BOTH_DISKS);
    cloud.settle();
    let of_data = cloud.back_up(Origin::Volume(volumes[1]));
    let wrong_disk = cloud.restore_command(VM, Some(of_data));
    cloud.refuses(wrong_disk, "not of the root disk");

    let of_root = cloud.back_up(Origin::Volume(volumes[0]));
    let restore = cloud.start_restore(VM, Some(of_root));
    cloud.begin(restore, SPARE);
    assert_eq!(cloud.instance(VM).pending_backup(), Some(of_root));
    assert!(cloud.volume(DATA).is_filled);
}
