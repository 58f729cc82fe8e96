//! Instances' behavior, resizes that keep the disk, and the places and templates of scaling groups.

use nube_state::compute::instance::behavior::Behavior;
use nube_state::compute::instance::resize::ResizeInstance;
use nube_state::compute::scaling_group::Extras;
use nube_state::storage::volume;
use nube_state::{Command, DesiredState, InstanceState};
use nube_types::text::POWERED_OFF;
use nube_types::{ImageId, InstanceId, NodeId, SubnetId};

use super::{BEHAVIOR, HOST, VM, after, host, launch, launch_with_behavior, refuses};
use crate::fixture::{
    self, IMAGE, NETWORK, PROJECT, groups, networks as net, observed, settings, storage,
};

pub fn resize(keeps_disk: bool) -> Command {
    Command::ResizeInstance(ResizeInstance {
        project: PROJECT,
        instance: VM,
        instance_type: Some("n1.small".to_owned()),
        disk: None,
        keeps_disk,
    })
}

#[test]
fn only_the_power_off_of_an_unprotected_guest_deletes_it() {
    for (reason, is_protected, delete_on_shutdown, expected) in [
        (POWERED_OFF, false, None, DesiredState::Deleted),
        (POWERED_OFF, true, None, DesiredState::Stopped),
        (POWERED_OFF, false, Some(false), DesiredState::Stopped),
        ("killed", false, None, DesiredState::Stopped),
    ] {
        let update = settings::update(VM, |update| {
            update.protected = Some(is_protected);
            update.behavior = Some(Behavior {
                delete_on_shutdown,
                ..Behavior::default()
            });
        });
        let mut cluster = after([launch_with_behavior(), update]);
        let generation = cluster.instance(VM).generation;
        cluster.report(HOST, vec![observed(VM, InstanceState::Running, generation)]);
        let mut stopped = observed(VM, InstanceState::Stopped, generation);
        stopped.reason = reason.to_owned();
        cluster.report(HOST, vec![stopped]);
        cluster.pass(1_000);
        assert_eq!(
            cluster.instance(VM).desired,
            expected,
            "{reason} {is_protected} {delete_on_shutdown:?}"
        );
    }
}

#[test]
fn a_resize_can_keep_the_disk() {
    for keeps_disk in [false, true] {
        let mut cluster = after([launch(|_| ())]);
        for state in [InstanceState::Running, InstanceState::Stopped] {
            cluster.report(HOST, vec![observed(VM, state, 1)]);
        }
        let before = cluster.instance(VM).disk;
        cluster.done(resize(keeps_disk));
        let now = cluster.instance(VM);
        assert_eq!(
            (now.instance_type.as_str(), now.disk == before),
            ("n1.small", keeps_disk)
        );
    }
}

#[test]
fn a_member_takes_the_place_of_its_zone() {
    let place = |zone: &str, subnet| (Some(zone.to_owned()), Some(SubnetId(subnet)));
    let mut template = groups::template();
    template.extras = Some(Box::new(Extras {
        behavior: Some(BEHAVIOR),
        new_volumes: vec![storage::new_volume(true)],
        places: vec![place("a", 30), place("b", 31)],
        ..Extras::default()
    }));
    let mut cluster = after([
        host(NodeId(2), "b"),
        host(NodeId(3), "c"),
        net::subnet(NETWORK.0, 30, "near", net::range("172.16.10.0/24")),
        net::subnet(NETWORK.0, 31, "far", net::range("172.16.20.0/24")),
        groups::create(2, |group| group.template = template.clone()),
        groups::step(&template, &[(5, 3)], false),
    ]);
    assert!(cluster.state.instances.is_empty());
    refuses(&mut cluster, net::delete_subnet(31), "web");
    cluster.now_ms += 10_000;
    cluster.done(groups::step(&template, &[(10, HOST.0), (20, 2)], false));
    for (number, zone) in [(10_u8, "a"), (20, "b")] {
        let member = cluster.instance(InstanceId(number.into()));
        assert_eq!(member.address.to_be_bytes()[..3], [172, 16, number]);
        assert_eq!(
            (member.needs.zone.as_deref(), member.behavior),
            (Some(zone), Some(BEHAVIOR))
        );
        assert_eq!(volume::of_instance(&cluster.state, member.id).count(), 1);
    }
}

#[test]
fn a_whole_template_is_only_for_later_members() {
    let (old, mut new) = (groups::template(), groups::template());
    new.image = ImageId(2);
    let mut cluster = after([
        Command::RegisterImage(fixture::image(new.image, "newer")),
        groups::create(1, |_| ()),
        groups::step(&old, &[(10, HOST.0)], false),
    ]);
    cluster.report(
        HOST,
        vec![observed(InstanceId(10), InstanceState::Running, 1)],
    );
    for (command, images) in [
        (
            groups::update(|update| update.template = Some(new.clone())),
            vec![IMAGE],
        ),
        (groups::scale(2), vec![IMAGE, new.image]),
    ] {
        cluster.done(command);
        cluster.pass(1_000);
        cluster.done(groups::step(&new, &[(20, HOST.0), (30, HOST.0)], false));
        assert_eq!(
            Vec::from_iter(
                cluster
                    .state
                    .instances
                    .iter()
                    .map(|instance| instance.image)
            ),
            images
        );
        let group = cluster
            .state
            .scaling_groups
            .get(&groups::GROUP)
            .expect("created");
        assert_eq!((group.counts.healthy, group.counts.outdated), (1, 0));
    }
}
