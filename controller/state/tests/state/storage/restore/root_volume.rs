//! Restores, rebuilds and adoptions of instances that boot from a volume.

use nube_state::cluster::adoption::NewRecord;
use nube_state::cluster::version;
use nube_state::command::{AdoptInstance, AdoptVolume, LaunchOptions, RegisterImage};
use nube_state::network::network;
use nube_state::storage::backup::Origin;
use nube_state::storage::volume::{self, Backend, Content, Source};
use nube_state::{Command, DiskFormat, HostFailurePolicy, InstanceState};
use nube_types::hardware::Hardware;
use nube_types::{BackupId, ImageId, Mib, PlacementEpoch, VolumeId};

use super::cloud::{Cloud, new_launch, new_volume};
use super::{DATA, HOME, SPARE, VM};
use crate::fixture::{self, IMAGE, settings};

const ROOT: VolumeId = VolumeId(95);
const ROOT_DISK: Origin = Origin::Volume(ROOT);
const OTHER_IMAGE: ImageId = ImageId(2);

fn booted(backend: Backend) -> Cloud {
    let mut cloud = Cloud::new();
    cloud.done(Command::RegisterImage(fixture::image(OTHER_IMAGE, "other")));
    cloud.launch_from_volume(VM, (ROOT, backend), HostFailurePolicy::Keep);
    cloud
}

#[track_caller]
fn assert_awaits_image(cloud: &Cloud, image: ImageId) {
    let root = cloud.volume(ROOT);
    assert!(root.awaits_refill() && matches!(root.source, Some(Source::Image { .. })));
    assert_eq!((root.image, cloud.instance(VM).image), (Some(image), image));
}

#[test]
fn a_restore_after_a_rebuild_brings_the_earlier_image_back() {
    let mut cloud = booted(Backend::Local);
    let backup = cloud.back_up(ROOT_DISK);
    cloud.done(settings::rebuild(VM, OTHER_IMAGE, None));
    assert_awaits_image(&cloud, OTHER_IMAGE);
    cloud.settle();
    let refill = cloud.volume(ROOT).refill;

    let restore = cloud.start_restore(VM, None);
    cloud.begin(restore, HOME);
    assert_eq!(cloud.source_of(ROOT), Some(backup));
    assert!(cloud.volume(ROOT).refill > refill);
    let instance = cloud.instance(VM);
    assert_eq!((instance.image, instance.restored), (IMAGE, None));
    assert_eq!(cloud.volume(ROOT).image, Some(IMAGE));
    cloud.settle();
    assert_eq!(cloud.instance(VM).state, InstanceState::Running);
    assert_eq!(cloud.billed_s(ROOT), [(0, None)]);
}

#[test]
fn a_snapshot_refills_the_root_volume_on_either_backend() {
    for backend in [Backend::Local, Backend::Ceph] {
        let mut cloud = booted(backend);
        cloud.done(fixture::snapshot(70, "before", VM));
        cloud.done(fixture::restore(70));
        assert_awaits_image(&cloud, ImageId(70));
        cloud.done(fixture::delete_snapshot(70));
        cloud.settle();
        assert!(cloud.volume(ROOT).is_filled);
    }
}

#[test]
fn a_rebuild_from_too_large_an_image_changes_nothing() {
    let mut cloud = booted(Backend::Local);
    cloud.done(Command::RegisterImage(RegisterImage {
        disk_min: Mib(2_048),
        ..fixture::image(ImageId(3), "large")
    }));
    cloud.refuses(settings::rebuild(VM, ImageId(3), None), "volume resize");
}

#[test]
fn a_backup_that_a_rebuild_overtakes_is_still_of_a_containers_root() {
    let mut cloud = Cloud::new();
    let mut host = cloud.host(HOME).facts.clone();
    host.drivers.push("container".to_owned());
    cloud.done(Command::RegisterNode(host));
    cloud.done(Command::RegisterImage(RegisterImage {
        disk_format: DiskFormat::Rootfs,
        kernel: None,
        cmdline: String::new(),
        ..fixture::image(OTHER_IMAGE, "box")
    }));
    cloud.done(new_volume(ROOT, Backend::Local, Some(OTHER_IMAGE)));
    let mut launch = new_launch(VM, HOME, HostFailurePolicy::Keep);
    launch.image = OTHER_IMAGE;
    launch.instance_type = "c1.micro".to_owned();
    let with_root = nube_state::command::LaunchWithVolumes {
        launch,
        root: Some(ROOT),
        volumes: Vec::new(),
    };
    cloud.done(Command::LaunchWithVolumes(Box::new(with_root)));
    cloud.settle();

    let (operation, start) = cloud.backup_command(ROOT_DISK);
    cloud.done(start);
    cloud.done(settings::rebuild(VM, OTHER_IMAGE, None));
    let backup = cloud.store(operation, |_| ());
    assert_eq!(cloud.backup(backup).content, Content::ContainerRoot);
}

#[test]
fn a_ceph_root_is_never_rolled_back_and_its_local_volume_gets_the_chosen_backup() {
    let mut cloud = booted(Backend::Ceph);
    cloud.back_up(ROOT_DISK);
    let without_local_disk = cloud.restore_command(VM, None);
    cloud.refuses(without_local_disk, "does not roll back");

    cloud.add_volume(DATA, Backend::Local, VM);
    let chosen = cloud.back_up(ROOT_DISK);
    cloud.back_up(ROOT_DISK);
    let restore = cloud.start_restore(VM, Some(chosen));
    cloud.begin(restore, HOME);
    assert_eq!(cloud.source_of(DATA), Some(BackupId(chosen.0 + 1)));
    assert_eq!(cloud.volume(ROOT).refill, None);
}

#[test]
fn a_recovery_keeps_a_ceph_root_and_refills_a_local_one() {
    for (backend, has_backup) in [
        (Backend::Ceph, false),
        (Backend::Ceph, true),
        (Backend::Local, false),
        (Backend::Local, true),
    ] {
        let mut cloud = booted(backend);
        let backup = has_backup.then(|| cloud.back_up(ROOT_DISK));
        cloud.silence(HOME);
        cloud.recover(HOME, true);
        let restore = cloud.restore_of(VM).expect("a restore");
        cloud.begin(restore, SPARE);
        match (backend, backup) {
            (Backend::Ceph, _) => assert_eq!(cloud.volume(ROOT).refill, None),
            (Backend::Local, Some(_)) => assert_eq!(cloud.source_of(ROOT), backup),
            (Backend::Local, None) => assert_awaits_image(&cloud, IMAGE),
        }
        cloud.settle();
        let root = volume::root_of(cloud.state(), VM).expect("a root volume");
        assert_eq!((root.id, root.node), (ROOT, Some(SPARE)));
    }
}

#[test]
fn an_unknown_instance_is_adopted_after_its_root_volume() {
    let mut cloud = Cloud::new();
    let disk = Mib(1_024);
    let mut launch = new_launch(VM, HOME, HostFailurePolicy::Keep);
    launch.options = Some(LaunchOptions {
        disk: Some(disk),
        ..LaunchOptions::default()
    });
    let adopt = Command::AdoptInstance(Box::new(AdoptInstance {
        node: HOME,
        id: VM,
        epoch: PlacementEpoch(3),
        image: IMAGE,
        disk,
        is_running: true,
        volumes: vec![ROOT],
        new_image: None,
        new: Some(NewRecord {
            launch,
            mac: network::mac(7),
            hardware: Hardware::default(),
            mtu: None,
            prefix: None,
            root: Some(ROOT),
        }),
    }));
    assert_eq!(version::needed(&adopt), version::V3);
    cloud.refuses(adopt.clone(), "adopt it into the instance's project first");

    let Command::CreateVolume(new) = new_volume(ROOT, Backend::Local, None) else {
        unreachable!("the fixture creates a volume");
    };
    cloud.done(Command::AdoptVolume(Box::new(AdoptVolume {
        node: HOME,
        id: ROOT,
        size: disk,
        content: Content::Filesystem,
        new: Some(new),
    })));
    cloud.done(adopt);
    let root = volume::root_of(cloud.state(), VM).expect("a root volume");
    assert!(root.is_filled && root.source.is_none(), "its data stays");
    assert_eq!(root.content, Some(Content::Block));
    cloud.settle();
    assert_eq!(cloud.instance(VM).state, InstanceState::Running);
}

#[test]
fn an_adopted_root_volume_is_not_outdated_by_an_earlier_rebuild() {
    let mut cloud = booted(Backend::Local);
    cloud.done(fixture::raise_version(4));
    cloud.done(settings::rebuild(VM, IMAGE, None));
    assert!(cloud.volume(ROOT).refill.is_some());
    cloud.settle();
    cloud.done(Command::AdoptInstance(Box::new(AdoptInstance {
        node: SPARE,
        id: VM,
        epoch: cloud.instance(VM).epoch,
        image: IMAGE,
        disk: cloud.instance(VM).disk,
        is_running: true,
        volumes: vec![ROOT],
        new_image: None,
        new: None,
    })));
    let root = cloud.volume(ROOT);
    assert_eq!((root.node, root.refill), (Some(SPARE), None));
}
