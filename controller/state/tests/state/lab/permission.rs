//! The operator's permission for containers to configure their network, and the names of images.

use nube_state::command::{LaunchInstances, RegisterImage};
use nube_state::compute::lab::settings::{self, Change};
use nube_state::{Command, DesiredState, DiskFormat};
use nube_types::{ImageId, InstanceId, ProjectId, SegmentId};

use crate::fixture::class::TEACHER;
use crate::fixture::lab::{create_segment, launch_on};
use crate::fixture::{self, OTHER, PROJECT};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, VM};

const WIRED: InstanceId = InstanceId(1);
const PLAIN: InstanceId = InstanceId(2);

fn allow(project: ProjectId, is_allowed: bool) -> Command {
    Command::ChangeLabSettings(Change::AllowNetworkAdmin(project, is_allowed))
}

/// A student runs [`VM`] and the container [`WIRED`] on a segment, and the container [`PLAIN`] on none.
fn guests() -> Cloud {
    let (image, segment) = (ImageId(2), SegmentId(1));
    let mut cloud = Cloud::in_class().carrying_segments();
    cloud.done(Command::RegisterImage(RegisterImage {
        disk_format: DiskFormat::Rootfs,
        ..fixture::image(image, "box")
    }));
    cloud.done(create_segment(segment));
    cloud.done(Command::LaunchInstances(launch_on(VM, HOME, &[segment])));
    for (id, segments) in [(WIRED, Some(vec![segment])), (PLAIN, None)] {
        cloud.done(Command::LaunchInstances(LaunchInstances {
            image,
            instance_type: "c1.micro".to_owned(),
            segments,
            ..launch_on(id, HOME, &[])
        }));
    }
    cloud.settle();
    cloud
}

fn privileged(cloud: &Cloud) -> Vec<InstanceId> {
    let instances = cloud.state().instances.iter();
    let admins = instances.filter(|instance| settings::is_network_admin(cloud.state(), instance));
    admins.map(|instance| instance.id).collect()
}

fn stopped(cloud: &Cloud) -> Vec<InstanceId> {
    let instances = cloud.state().instances.iter();
    let stopped = instances.filter(|instance| instance.desired == DesiredState::Stopped);
    stopped.map(|instance| instance.id).collect()
}

#[test]
fn taking_the_permission_back_stops_exactly_the_containers_that_had_it() {
    let mut cloud = guests();
    cloud.refuses(allow(OTHER, true), "not found");
    cloud.done(allow(PROJECT, false));
    assert!(privileged(&cloud).is_empty() && stopped(&cloud).is_empty());

    cloud.done(allow(PROJECT, true));
    assert_eq!(privileged(&cloud), [WIRED]);
    let reboots = cloud.instance(WIRED).reboot_count;
    cloud.done(allow(PROJECT, false));
    assert!(privileged(&cloud).is_empty());
    assert_eq!(stopped(&cloud), [WIRED]);
    assert!(cloud.instance(WIRED).reason.contains("no longer lets"));
    // A start that overtakes the stop gets a new process.
    assert!(cloud.instance(WIRED).reboot_count > reboots);
}

#[test]
fn a_child_keeps_the_permission_while_it_or_its_parent_has_it() {
    for [first, last] in [[PROJECT, TEACHER], [TEACHER, PROJECT]] {
        let mut cloud = guests();
        cloud.done(allow(first, true));
        cloud.done(allow(last, true));
        cloud.done(allow(first, false));
        assert_eq!(privileged(&cloud), [WIRED]);
        assert!(stopped(&cloud).is_empty());
        cloud.done(allow(last, false));
        assert_eq!(stopped(&cloud), [WIRED]);
    }
}

#[test]
fn a_full_list_of_image_names_still_takes_changes() {
    let mut cloud = Cloud::new().carrying_segments();
    let map = |number: u32, image: Option<&str>| {
        let change = Change::MapImage(format!("kathara/{number}"), image.map(str::to_owned));
        Command::ChangeLabSettings(change)
    };
    (0..100).for_each(|number| cloud.done(map(number, Some("debian"))));
    cloud.refuses(map(100, Some("debian")), "at most 100");
    cloud.done(map(0, Some("alpine")));
    cloud.done(map(1, None));
    cloud.done(map(100, Some("debian")));
}

#[test]
fn a_start_that_overtakes_a_stop_does_not_keep_a_revoked_permission() {
    use nube_state::command::PowerAction;
    let mut cloud = guests();
    cloud.done(allow(PROJECT, true));
    let reboots = cloud.instance(WIRED).reboot_count;
    cloud.done(fixture::action(WIRED, PowerAction::Stop, false));
    cloud.done(allow(PROJECT, false));
    cloud.done(fixture::action(WIRED, PowerAction::Start, false));
    assert!(cloud.instance(WIRED).reboot_count > reboots);
}
