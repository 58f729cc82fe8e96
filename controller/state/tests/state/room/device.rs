//! The PCI devices of hosts, and the VMs that take turns at them.

use nube_state::cluster::node::device;
use nube_state::command::PowerAction;
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::instance_type::Devices;
use nube_state::{Command, DesiredState, InstanceState, InstanceType, Reason};
use nube_types::InstanceId;
use nube_types::limits::{DEVICE_WARNING_MS, DEVICES_PER_HOST_MAX};

use super::{Cloud, FIRST, SECOND, THIRD, empty};
use crate::fixture::room::{self, CARD, GPU, HALF, SECOND_CARD, TURN_S, observe, offer, withdraw};
use crate::fixture::{self, OTHER, PROJECT};
use crate::storage::restore::{HOME, SPARE};

const TURN_MS: u64 = TURN_S as u64 * 1_000;
const VANISHED: &str = "it has vanished";

/// [`HOME`] offers one device.
fn with_card() -> Cloud {
    let mut cloud = empty();
    cloud.done(offer(HOME, CARD, "gpu"));
    cloud
}

/// [`FIRST`] runs with the only device.
fn in_use() -> Cloud {
    let mut cloud = with_card();
    cloud.run_on_home(PROJECT, FIRST, GPU);
    cloud
}

/// [`FIRST`] runs with the only device, and [`SECOND`] of another project waits for it.
fn contended() -> Cloud {
    let mut cloud = in_use();
    cloud.launch_on_home(OTHER, SECOND, GPU);
    cloud
}

fn addresses(cloud: &Cloud, id: InstanceId) -> Vec<&str> {
    let held = device::of_instance(cloud.state(), cloud.instance(id));
    held.map(|offer| offer.sighting.address.as_str()).collect()
}

fn is_warned(cloud: &Cloud, id: InstanceId) -> bool {
    cloud
        .instance(id)
        .room
        .as_ref()
        .is_some_and(|room| room.stops_at.is_some())
}

#[test]
fn a_launch_needs_a_host_that_offers_a_device_of_that_name() {
    let launch = || Command::LaunchInstances(room::launch(PROJECT, FIRST, GPU, HOME));
    let mut cloud = empty();
    cloud.done(offer(HOME, CARD, "nvme"));
    cloud.refuses(launch(), "lacks the devices");
    cloud.done(offer(HOME, CARD, "gpu"));
    assert_eq!(cloud.host(HOME).devices.len(), 1);
    cloud.done(launch());
}

#[test]
fn a_host_offers_a_limited_number_of_devices() {
    let nth = |number: usize| offer(HOME, &format!("0000:{number:02x}:00.0"), "gpu");
    let mut cloud = empty();
    for number in 0..DEVICES_PER_HOST_MAX {
        cloud.done(nth(number));
    }
    cloud.refuses(nth(DEVICES_PER_HOST_MAX), "devices of a host");
}

#[test]
fn a_type_with_devices_is_checked() {
    let with = |change: fn(&mut Devices)| {
        let mut size = InstanceType {
            name: "g1.other".to_owned(),
            ..room::size(GPU)
        };
        change(size.devices.as_mut().expect("it has devices"));
        size
    };
    let mut cloud = empty();
    for (size, words) in [
        (with(|devices| devices.count = 0), "0 is not 1 to 8"),
        (with(|devices| devices.count = 9), "9 is not 1 to 8"),
        (with(|devices| devices.turn_s = Some(0)), "turn_seconds"),
        (
            with(|devices| devices.idle_s = Some(u32::MAX)),
            "idle_stop_seconds",
        ),
        (
            InstanceType {
                for_containers: true,
                ..with(|_| ())
            },
            "only a type for VMs",
        ),
        (
            InstanceType {
                releases_memory: false,
                ..with(|_| ())
            },
            "releases its memory",
        ),
    ] {
        cloud.refuses(room::create_type(size), words);
    }
    cloud.done(room::create_type(with(|devices| devices.count = 8)));
}

#[test]
fn a_device_in_use_is_neither_withdrawn_nor_renamed() {
    let mut cloud = in_use();
    cloud.done(cloud.power_command(FIRST, PowerAction::Stop));
    cloud.refuses(
        withdraw(HOME, CARD),
        "has given the device 0000:01:00.0 to `web-1`",
    );
    cloud.refuses(offer(HOME, CARD, "nvme"), "stop that first");
    cloud.settle();
    cloud.done(withdraw(HOME, CARD));

    cloud.refuses(
        cloud.power_command(FIRST, PowerAction::Start),
        "which no host offers",
    );
    cloud.done(offer(SPARE, CARD, "gpu"));
    cloud.done(cloud.power_command(FIRST, PowerAction::Start));
}

#[test]
fn the_quota_counts_the_devices_of_stopped_instances_and_of_resizes() {
    let mut cloud = with_card();
    cloud.launch_on_home(OTHER, FIRST, GPU);
    cloud.launch_on_home(OTHER, SECOND, HALF);
    for id in [FIRST, SECOND] {
        cloud.power_and_settle(id, PowerAction::Stop);
    }
    let launch = Command::LaunchInstances(room::launch(OTHER, THIRD, GPU, HOME));
    let resize = cloud.resize_command(SECOND, GPU);
    for (command, limit) in [(launch, 2), (resize, 3)] {
        cloud.refuses(command.clone(), "devices");
        cloud.done(Command::SetProjectQuota(OTHER, room::quota(limit)));
        cloud.done(command);
    }
}

#[test]
fn a_device_passes_on_only_when_its_user_is_off() {
    for action in [PowerAction::Stop, PowerAction::Delete] {
        let mut cloud = contended();
        cloud.done(cloud.power_command(FIRST, action));
        cloud.refuses_grant(&[(SECOND, HOME)], "the room is gone");
        cloud.settle();
        cloud.grant(SECOND, HOME);
        assert_eq!(addresses(&cloud, SECOND), [CARD], "{action:?}");
    }
}

#[test]
fn a_queued_move_has_its_device_on_the_target() {
    let mut cloud = contended();
    cloud.launch_on_home(PROJECT, THIRD, GPU);
    cloud.done(offer(SPARE, SECOND_CARD, "gpu"));
    let operation = cloud.grant(SECOND, SPARE);
    cloud.refuses_grant(&[(THIRD, SPARE)], "the room is gone");
    cloud.refuses(withdraw(SPARE, SECOND_CARD), "to `web-2`");
    cloud.complete_move(operation, SPARE);
    assert_eq!(addresses(&cloud, SECOND), [SECOND_CARD]);
    assert_eq!(cloud.instance(SECOND).state, InstanceState::Running);
}

#[test]
fn a_vm_whose_device_vanishes_during_its_start_waits_for_another() {
    let mut cloud = with_card();
    cloud.launch_on_home(PROJECT, FIRST, GPU);
    cloud.grant(FIRST, HOME);
    cloud.done(observe(HOME, 0, CARD, VANISHED));
    assert!(cloud.instance(FIRST).awaits_start());
    // Its guest may run until the host has confirmed the stop.
    cloud.refuses(withdraw(HOME, CARD), "stop that first");
    assert_ne!(cloud.memory_used_mib(HOME), 0);
    cloud.settle();
    assert_eq!(cloud.memory_used_mib(HOME), 0);
    cloud.refuses_grant(&[(FIRST, HOME)], "the room is gone");
    assert_eq!(cloud.billed_s(FIRST), []);

    cloud.done(offer(HOME, SECOND_CARD, "gpu"));
    cloud.grant(FIRST, HOME);
    assert_eq!(addresses(&cloud, FIRST), [SECOND_CARD]);
}

#[test]
fn a_running_vm_keeps_its_device_whatever_the_host_reports_of_it() {
    let mut cloud = contended();
    for (address, obstacle) in [(CARD, VANISHED), (SECOND_CARD, "")] {
        cloud.done(observe(HOME, 0, address, obstacle));
        assert_eq!(addresses(&cloud, FIRST), [address]);
        cloud.refuses_grant(&[(SECOND, HOME)], "the room is gone");
    }
}

#[test]
fn a_vm_with_a_device_neither_sleeps_nor_moves_live() {
    let mut cloud = in_use();
    cloud.done(offer(SPARE, SECOND_CARD, "gpu"));
    cloud.refuses(
        cloud.sleep_command(FIRST, Request::Sleep),
        "cannot sleep; stop it instead",
    );
    cloud.refuses(room::move_to(FIRST, SPARE, false), "move it with --cold");

    cloud.done(room::move_to(FIRST, SPARE, true));
    cloud.complete_move(room::MOVE, SPARE);
    assert_eq!(cloud.waiting(), [FIRST]);
    assert_eq!(device::users(cloud.state(), HOME).count(), 0);
    cloud.grant(FIRST, SPARE);
    assert_eq!(addresses(&cloud, FIRST), [SECOND_CARD]);
}

#[test]
fn a_turn_ends_after_a_warning_if_another_waits() {
    let mut cloud = contended();
    cloud.pass(TURN_MS - DEVICE_WARNING_MS - 1);
    assert!(!is_warned(&cloud, FIRST));
    cloud.pass(1);
    cloud.assert_notified(FIRST, "shut down in 600 s, because its turn");
    cloud.pass(DEVICE_WARNING_MS - 1);
    assert_eq!(cloud.instance(FIRST).desired, DesiredState::Running);
    cloud.pass(1);
    cloud.settle();
    cloud.assert_stopped_for(FIRST, Reason::TurnOver);
    assert_eq!(cloud.billed_s(FIRST), [(0, Some(3_600))]);
    cloud.grant(SECOND, HOME);
}

#[test]
fn a_turn_goes_on_while_nobody_waits() {
    let mut cloud = in_use();
    cloud.pass(2 * TURN_MS);
    assert!(!is_warned(&cloud, FIRST));
    cloud.launch_on_home(OTHER, SECOND, GPU);
    assert!(is_warned(&cloud, FIRST));
    cloud.power_and_settle(SECOND, PowerAction::Stop);
    assert!(!is_warned(&cloud, FIRST));
    cloud.pass(DEVICE_WARNING_MS);
    assert_eq!(cloud.instance(FIRST).desired, DesiredState::Running);
}

#[test]
fn one_waiting_vm_ends_only_the_longest_turn() {
    let mut cloud = in_use();
    cloud.done(offer(HOME, SECOND_CARD, "gpu"));
    cloud.pass(1_000);
    cloud.run_on_home(PROJECT, SECOND, GPU);
    cloud.pass(2 * TURN_MS);
    cloud.launch_on_home(OTHER, THIRD, GPU);
    cloud.pass(DEVICE_WARNING_MS);
    cloud.pass(1_000);
    cloud.settle();
    cloud.assert_stopped_for(FIRST, Reason::TurnOver);
    assert!(!is_warned(&cloud, SECOND));
}

#[test]
fn a_stop_and_start_does_not_keep_the_device_from_one_who_waits() {
    let mut cloud = contended();
    cloud.pass(1_000);
    cloud.power_and_settle(FIRST, PowerAction::Stop);
    cloud.power_and_settle(FIRST, PowerAction::Start);
    assert_eq!(cloud.waiting(), [SECOND, FIRST]);
}

#[test]
fn a_start_during_the_shutdown_does_not_prolong_a_turn() {
    let mut cloud = contended();
    cloud.pass(TURN_MS - DEVICE_WARNING_MS);
    cloud.pass(DEVICE_WARNING_MS);
    assert_eq!(cloud.instance(FIRST).state, InstanceState::Stopping);
    // The start may be refused or may wait, as long as the device passes on.
    cloud.apply(cloud.power_command(FIRST, PowerAction::Start));
    cloud.settle();
    cloud.grant(SECOND, HOME);
}

#[test]
fn an_idle_vm_is_stopped_after_a_warning_unless_it_is_used_again() {
    let mut cloud = in_use();
    for is_idle in [true, false, true] {
        cloud.journal(FIRST, |entry| entry.is_idle = is_idle);
        cloud.pass(DEVICE_WARNING_MS - 1);
        assert_eq!(is_warned(&cloud, FIRST), is_idle);
    }
    cloud.assert_notified(FIRST, "it is idle, and has a device");
    cloud.pass(DEVICE_WARNING_MS);
    cloud.settle();
    cloud.assert_stopped_for(FIRST, Reason::IdleWithDevice);
}

#[test]
fn a_vm_whose_device_fails_to_reset_gives_it_to_the_next() {
    let mut cloud = with_card();
    cloud.launch_on_home(PROJECT, FIRST, GPU);
    cloud.grant(FIRST, HOME);
    let failed = fixture::observed(
        FIRST,
        InstanceState::Failed,
        cloud.instance(FIRST).generation,
    );
    cloud.report(HOME, vec![failed], false);
    cloud.launch_on_home(OTHER, SECOND, GPU);
    cloud.settle();
    cloud.assert_stopped_for(FIRST, Reason::RoomNeeded);
    assert_eq!(cloud.billed_s(FIRST), []);
    cloud.grant(SECOND, HOME);
}
