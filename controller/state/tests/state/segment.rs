//! Segments, and the further interfaces of instances that belong to no lab.

use std::collections::BTreeSet;

use nube_state::command::{LaunchInstances, PowerAction};
use nube_state::network::segment::wiring::SetCable;
use nube_state::network::segment::{self, Change};
use nube_state::{Command, HostFailurePolicy};
use nube_types::limits::{
    INTERFACES_PER_INSTANCE_MAX, INTERFACES_PER_SEGMENT_MAX, SEGMENTS_PER_PROJECT_MAX,
};
use nube_types::{InstanceId, NetworkId, SegmentId};

use crate::fixture::lab::{
    create_segment, create_segment_in, delete_segment, launch_on, plug, unplug,
};
use crate::fixture::{self, NETWORK, OTHER, PROJECT, networks};
use crate::storage::restore::cloud::{Cloud, OLD_HOST};
use crate::storage::restore::{HOME, SPARE, VM};

const LAN: SegmentId = SegmentId(1);
const WAN: SegmentId = SegmentId(2);

fn with_segments() -> Cloud {
    let mut cloud = Cloud::new().carrying_segments();
    cloud.done(create_segment(LAN));
    cloud.done(create_segment(WAN));
    cloud
}

fn launch(segments: &[SegmentId]) -> Command {
    Command::LaunchInstances(launch_on(VM, HOME, segments))
}

/// Returns the segment of each of [`VM`]'s further interfaces, and whether it is unplugged.
fn cables(cloud: &Cloud) -> Vec<(SegmentId, bool)> {
    let interfaces = cloud.instance(VM).interfaces().iter();
    interfaces
        .map(|interface| (interface.segment, interface.is_unplugged))
        .collect()
}

#[test]
fn a_project_has_a_limited_number_of_segments() {
    let mut cloud = Cloud::new().carrying_segments();
    let limit = SEGMENTS_PER_PROJECT_MAX as u64;
    (1..=limit).for_each(|id| cloud.done(create_segment(SegmentId(id))));
    let extra = create_segment(SegmentId(limit + 1));
    cloud.refuses(extra.clone(), "at most 500 segments");
    cloud.done(delete_segment(LAN));
    cloud.done(extra);
}

#[test]
fn a_name_is_free_after_a_deletion_and_a_number_never_is() {
    let mut cloud = with_segments();
    let first = cloud.state().segments.get(&WAN).expect("created").clone();
    let change = Change::Create {
        name: first.name,
        network: NETWORK,
    };
    let namesake = Command::ChangeSegment(PROJECT, SegmentId(3), change);
    cloud.refuses(namesake.clone(), "exists already");
    cloud.done(delete_segment(WAN));
    cloud.done(namesake);

    let state = cloud.state();
    let second = segment::by_name(state, PROJECT, "wire-2").expect("created");
    assert!(second.number > first.number);
    let mut all_networks = state.networks.iter();
    assert!(all_networks.all(|network| network.number != second.number));
}

#[test]
fn an_instance_and_a_segment_have_a_limited_number_of_interfaces() {
    let mut cloud = with_segments();
    cloud.refuses(
        launch(&[LAN; INTERFACES_PER_INSTANCE_MAX + 1]),
        "at most 8 further interfaces",
    );
    for id in 1..=(INTERFACES_PER_SEGMENT_MAX / INTERFACES_PER_INSTANCE_MAX) as u64 {
        let full = launch_on(InstanceId(id), SPARE, &[LAN; INTERFACES_PER_INSTANCE_MAX]);
        cloud.done(Command::LaunchInstances(full));
    }
    let too_many = "at most 32 interfaces on a segment";
    cloud.refuses(launch(&[LAN]), too_many);
    cloud.done(launch(&[WAN]));
    cloud.refuses(plug(VM, 0, LAN), too_many);
    cloud.done(plug(InstanceId(1), 0, WAN));
    cloud.done(plug(VM, 0, LAN));
}

#[test]
fn a_segment_is_deleted_after_its_instances_and_before_its_network() {
    let mut cloud = with_segments();
    cloud.done(launch(&[LAN]));
    cloud.done(unplug(VM, 0));
    cloud.refuses(delete_segment(LAN), "web-90");
    cloud.done(fixture::action(VM, PowerAction::Delete, false));
    cloud.done(delete_segment(LAN));
    cloud.settle();

    let inner = SegmentId(3);
    cloud.done(networks::network(
        20,
        "inner",
        networks::range("10.9.0.0/24"),
    ));
    cloud.done(create_segment_in(PROJECT, NetworkId(20), inner));
    cloud.refuses(networks::delete_network(20), "wire-3");
    cloud.done(delete_segment(inner));
    cloud.done(networks::delete_network(20));
}

#[test]
fn another_project_s_segment_is_not_found() {
    let mut cloud = with_segments();
    let foreign = SegmentId(3);
    cloud.done(fixture::project(OTHER, "other", None));
    cloud.refuses(create_segment_in(OTHER, NETWORK, foreign), "not found");
    cloud.done(create_segment_in(OTHER, NetworkId(OTHER.0), foreign));

    cloud.refuses(launch(&[LAN, foreign]), "not found");
    cloud.done(launch(&[LAN]));
    cloud.refuses(plug(VM, 0, foreign), "not found");
    let from_other = SetCable {
        project: OTHER,
        instance: VM,
        position: 0,
        segment: None,
        is_unplugged: true,
    };
    cloud.refuses(Command::SetCable(from_other), "not found");
    cloud.refuses(create_segment(foreign), "exists");
    cloud.refuses(delete_segment(foreign), "not found");
    cloud.done(Command::ChangeSegment(OTHER, foreign, Change::Delete));
}

#[test]
fn an_interface_needs_a_segment_of_its_network_and_an_agent_that_carries_it() {
    let mut cloud = with_segments();
    let inner = SegmentId(3);
    cloud.done(networks::network(
        20,
        "inner",
        networks::range("10.9.0.0/24"),
    ));
    cloud.done(create_segment_in(PROJECT, NetworkId(20), inner));
    cloud.refuses(launch(&[inner]), "is not in the network `inner`");
    let on_host = |node| {
        Command::LaunchInstances(LaunchInstances {
            network: Some(NetworkId(20)),
            ..launch_on(VM, node, &[inner])
        })
    };
    cloud.refuses(on_host(OLD_HOST), "agent is too old");
    cloud.done(on_host(HOME));
}

#[test]
fn an_interface_is_added_only_while_its_instance_is_stopped() {
    let mut cloud = with_segments();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.refuses(plug(VM, 0, LAN), "only while it is stopped");
    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.refuses(plug(VM, 0, LAN), "only while it is stopped");
    cloud.settle();
    cloud.refuses(plug(VM, 1, LAN), "no further interface eth2");
    cloud.refuses(plug(VM, u8::MAX, LAN), "no further interface eth256");
    cloud.refuses(unplug(VM, 0), "no further interface eth1");
    cloud.done(plug(VM, 0, LAN));
    cloud.done(plug(VM, 1, WAN));
    assert_eq!(cables(&cloud), [(LAN, false), (WAN, false)]);
}

#[test]
fn a_cable_changes_while_the_guest_runs_and_reaches_its_host() {
    let mut cloud = with_segments();
    cloud.done(launch(&[LAN, WAN]));
    cloud.settle();
    let (macs, generation) = (cloud.macs(VM), cloud.instance(VM).generation);
    assert_eq!(
        BTreeSet::from([cloud.instance(VM).mac, macs[0], macs[1]]).len(),
        3
    );

    cloud.done(unplug(VM, 0));
    assert!(fixture::has_network_news(cloud.state(), HOME));
    assert_eq!(cables(&cloud), [(LAN, true), (WAN, false)]);
    cloud.done(plug(VM, 0, WAN));
    assert!(fixture::has_network_news(cloud.state(), HOME));
    assert_eq!(cables(&cloud), [(WAN, false), (WAN, false)]);
    assert_eq!(cloud.macs(VM), macs);
    assert_eq!(cloud.instance(VM).generation, generation);
}
