//! A student's server that has moved to [`SPARE`] since the cluster's backup.

use nube_state::cluster::adoption::NewRecord;
use nube_state::command::{AdoptInstance, InspectNode, LaunchOptions, RegisterImage};
use nube_state::compute::instance::sleep::Request;
use nube_state::network::network;
use nube_state::storage::backup::Origin;
use nube_state::storage::displaced::Copies;
use nube_state::storage::kept;
use nube_state::storage::loss::explanation;
use nube_state::{Blob, Command, DesiredState, HostFailurePolicy};
use nube_types::{ImageId, InstanceId, PlacementEpoch};

use super::reset::to_template;
use super::{HOUR_MS, set_hours, term};
use crate::fixture::class::TEACHER;
use crate::fixture::{self, IMAGE, PROJECT};
use crate::storage::restore::cloud::{Cloud, new_launch};
use crate::storage::restore::{SPARE, VM, loss};

const DISK: Origin = Origin::Instance(VM);

fn adopt(cloud: &Cloud, is_running: bool) -> Command {
    Command::AdoptInstance(Box::new(AdoptInstance {
        node: SPARE,
        id: VM,
        epoch: PlacementEpoch(2),
        image: IMAGE,
        disk: cloud.instance(VM).disk,
        is_running,
        volumes: Vec::new(),
        new_image: None,
        new: None,
    }))
}

#[test]
fn a_guest_that_is_adopted_between_lessons_is_put_to_sleep() {
    for is_running in [true, false] {
        let mut cloud = term();
        cloud.done(set_hours(false, HOUR_MS));
        cloud.report_sleep(true);
        loss::report(&mut cloud, DISK, false);
        cloud.done(adopt(&cloud, is_running));
        cloud.lead(1_000);

        let server = cloud.instance(VM);
        assert_eq!(server.desired == DesiredState::Running, is_running);
        assert_eq!(server.is_held_asleep(), is_running);
        let sleep = server.sleep.as_ref().expect("it has slept");
        let is_asked = sleep.pending.is_some() && sleep.request == Request::SleepUntilWoken;
        assert_eq!(is_asked, is_running);
        assert!(!server.is_metered(cloud.state()));
    }
}

/// Has [`SPARE`] inspected, which finds a stray copy of the server's disk.
fn find_stray(cloud: &mut Cloud) {
    let nodes = &mut cloud.cluster.state.nodes;
    assert!(nodes.update(&SPARE, |host| host.awaits_inspection = true));
    let copies = Copies {
        strays: vec![DISK],
        as_of: cloud.state().index,
        ..Copies::default()
    };
    cloud.done(Command::InspectNode(InspectNode {
        node: SPARE,
        found: Vec::new(),
        copies: Some(copies),
    }));
}

#[test]
fn the_advice_on_a_missing_disk_names_its_stray_copy() {
    let mut cloud = term();
    loss::report(&mut cloud, DISK, false);
    find_stray(&mut cloud);
    let advice = explanation(cloud.state(), cloud.instance(VM)).expect("it lacks its disk");
    assert!(advice.contains("another host has a copy"), "{advice}");
    assert!(!advice.contains("--from-image"), "{advice}");
}

#[test]
fn no_disk_is_replaced_until_its_stray_copy_is_settled() {
    for is_at_home_too in [false, true] {
        let mut cloud = term();
        loss::report(&mut cloud, DISK, is_at_home_too);
        find_stray(&mut cloud);
        for command in [to_template(), fixture::settings::rebuild(VM, IMAGE, None)] {
            cloud.refuses(command, "has a copy on another host");
        }
        cloud.done(adopt(&cloud, true));
        let strays = cloud.host(SPARE).strays.as_ref().expect("it was inspected");
        assert!(strays.disks.is_empty(), "it would count again after a move");
        cloud.settle();
        cloud.done(to_template());
        assert!(cloud.running_backup().is_some());
    }
}

#[test]
fn a_reset_from_before_the_copy_was_found_does_not_touch_the_adopted_disk() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    cloud.done(to_template());
    cloud.refuses(adopt(&cloud, true), "is being reset");

    cloud.finish_backup();
    cloud.settle();
    assert_eq!(cloud.due_handout(), Some(1));
    cloud.done(adopt(&cloud, true));
    cloud.settle();
    assert!(cloud.instance(VM).is_metered(cloud.state()));
    assert_eq!(cloud.due_handout(), Some(1));
    assert!(!cloud.may_overwrite());
}

#[test]
fn an_unknown_server_brings_its_template_back_without_offering_it() {
    let (id, template) = (InstanceId(77), ImageId(77));
    let mut cloud = term();
    let disk = cloud.instance(VM).disk;
    let mut launch = new_launch(id, SPARE, HostFailurePolicy::Keep);
    launch.image = template;
    launch.options = Some(LaunchOptions {
        disk: Some(disk),
        ..LaunchOptions::default()
    });
    cloud.done(Command::AdoptInstance(Box::new(AdoptInstance {
        node: SPARE,
        id,
        epoch: PlacementEpoch(1),
        image: template,
        disk,
        is_running: true,
        volumes: Vec::new(),
        new: Some(NewRecord {
            launch,
            mac: network::mac(77),
            hardware: cloud.instance(VM).hardware(),
            mtu: None,
            prefix: None,
            root: None,
        }),
        new_image: Some(RegisterImage {
            project: TEACHER,
            ..fixture::image(template, "adopted")
        }),
    })));
    assert_eq!(cloud.instance(id).image, template);
    let image = cloud.state().images.get(&template).expect("it is recorded");
    assert!(!image.is_for(cloud.state(), PROJECT));
}

#[test]
fn the_parent_keeps_the_files_of_an_adopted_snapshot() {
    let mut cloud = term();
    let file = |byte, mib: u64| Blob {
        sha256: [byte; 32],
        size_bytes: mib << 20,
    };
    let kept_mib = |cloud: &Cloud, project| kept::metered_mib(cloud.state(), project);
    let before_mib = kept_mib(&cloud, TEACHER);
    let snapshot = RegisterImage {
        project: TEACHER,
        disk: file(77, 30),
        layer: Some(file(78, 2)),
        kernel: None,
        initrd: None,
        clones_of: Some(VM),
        ..fixture::image(ImageId(77), "adopted")
    };
    let server = cloud.instance(VM).clone();
    cloud.done(Command::AdoptInstance(Box::new(AdoptInstance {
        node: server.node,
        id: VM,
        epoch: server.epoch,
        image: snapshot.id,
        disk: server.disk,
        is_running: true,
        volumes: Vec::new(),
        new: None,
        new_image: Some(snapshot),
    })));
    assert_eq!(kept_mib(&cloud, PROJECT), 0);
    assert_eq!(kept_mib(&cloud, TEACHER), before_mib + 32);
}
