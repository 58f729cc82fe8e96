//! What an instance takes on its host while it runs, is stopped and sleeps.

use nube_state::cluster::node::overcommit::Overcommit;
use nube_state::command::{LaunchWithVolumes, PowerAction};
use nube_state::compute::instance::sleep::Request;
use nube_state::storage::volume::attach::Wanted;
use nube_state::{Command, InstanceState, InstanceType};
use nube_types::{InstanceId, Mib, PlacementEpoch, VolumeId};

use super::{FIRST, RUNNING_MIB, SECOND, THIRD, empty};
use crate::fixture::room::{self, CONTAINER, ORDINARY, WHOLE, WHOLE_MIB};
use crate::fixture::{self, PROJECT};
use crate::storage::restore::HOME;

#[test]
fn a_stop_frees_vcpus_and_memory_only_for_a_releasing_type() {
    for (size, running_mib, stopped) in [
        (WHOLE, RUNNING_MIB, (0, Mib(0))),
        (CONTAINER, WHOLE_MIB, (0, Mib(0))),
        (ORDINARY, WHOLE_MIB, (1, Mib(WHOLE_MIB))),
    ] {
        let mut cloud = empty();
        cloud.run_on_home(PROJECT, FIRST, size);
        let disk = cloud.state().node_use(HOME).disk;
        cloud.done(cloud.power_command(FIRST, PowerAction::Stop));
        assert_eq!(
            cloud.memory_used_mib(HOME),
            running_mib,
            "{size} shuts down"
        );
        cloud.settle();
        let used = cloud.state().node_use(HOME);
        assert_eq!(
            ((used.vcpus, used.memory), used.disk),
            (stopped, disk),
            "{size}"
        );
    }
}

#[test]
fn a_sleeper_that_runs_in_a_newer_placement_takes_its_room_again() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.sleep_and_release(FIRST);
    assert_eq!(cloud.memory_used_mib(HOME), 0);
    let sleeper = cloud.instance(FIRST);
    let mut rebuilt = fixture::observed(FIRST, InstanceState::Running, sleeper.generation);
    rebuilt.epoch = PlacementEpoch(sleeper.epoch.0 + 1);
    cloud.report(HOME, vec![rebuilt], false);
    assert!(!cloud.instance(FIRST).is_asleep());
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
}

#[test]
fn a_guest_that_powers_itself_off_releases_its_room() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    let generation = cloud.instance(FIRST).generation;
    let off = fixture::observed(FIRST, InstanceState::Stopped, generation);
    cloud.report(HOME, vec![off], false);
    assert_eq!((cloud.memory_used_mib(HOME), cloud.waiting()), (0, vec![]));
}

#[test]
fn a_sleeping_vm_releases_its_room_only_with_its_hosts_promise() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.fall_asleep(FIRST);
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
    cloud.release(FIRST);
    assert_eq!(cloud.memory_used_mib(HOME), 0);
    assert!(cloud.instance(FIRST).sleeps_without_room());
}

#[test]
fn an_ordinary_vm_keeps_its_room_whatever_its_host_promises() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, ORDINARY);
    cloud.sleep_and_release(FIRST);
    assert_eq!(cloud.memory_used_mib(HOME), WHOLE_MIB);
    assert_promise_is_undone(&cloud);
}

#[track_caller]
fn assert_promise_is_undone(cloud: &super::Cloud) {
    let instance = cloud.instance(FIRST);
    let released = instance.sleep.as_ref().map(|sleep| sleep.last.released);
    assert_eq!(Some(instance.undone_release()), released);
}

#[test]
fn a_release_that_crosses_a_wake_is_undone_at_once() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.fall_asleep(FIRST);
    cloud.done(cloud.sleep_command(FIRST, Request::Wake));
    cloud.release(FIRST);
    assert_eq!(
        (cloud.memory_used_mib(HOME), cloud.waiting()),
        (RUNNING_MIB, vec![])
    );
    assert_promise_is_undone(&cloud);
}

#[test]
fn qemus_overhead_must_fit_the_host() {
    let mut cloud = empty();
    // With the overhead, 914 MiB are exactly the host's 1,024.
    let [fitting, too_large] = [(FIRST, 914), (SECOND, 915)].map(|(id, memory_mib)| {
        let name = format!("r1.m{memory_mib}");
        cloud.done(room::create_type(InstanceType {
            memory: Mib(memory_mib),
            ..room::size(&name)
        }));
        Command::LaunchInstances(room::launch(PROJECT, id, &name, HOME))
    });
    cloud.refuses(too_large, "too small");
    cloud.done(fitting);
    cloud.grant(FIRST, HOME);
    assert_eq!(cloud.memory_used_mib(HOME), 1_024);
}

#[test]
fn saved_memory_has_its_disk_space_from_the_launch_on() {
    let mut cloud = empty();
    cloud.launch_on_home(PROJECT, FIRST, WHOLE);
    let with_one = cloud.state().node_use(HOME).disk.0;
    cloud.launch_on_home(PROJECT, SECOND, WHOLE);
    assert_eq!(
        cloud.state().node_use(HOME).disk.0 - with_one,
        1_024 + WHOLE_MIB
    );

    for id in 3..=9 {
        cloud.launch_on_home(PROJECT, InstanceId(id), WHOLE);
    }
    let tenth = room::launch(PROJECT, InstanceId(10), WHOLE, HOME);
    cloud.refuses(Command::LaunchInstances(tenth), "disk MiB: needs 1664");
}

#[test]
fn the_volumes_of_a_launch_must_fit_beside_its_saved_memory() {
    let mut cloud = empty();
    for id in 1..=7 {
        cloud.launch_on_home(PROJECT, InstanceId(id), WHOLE);
    }
    let free_mib = cloud.host(HOME).disk_promised_max().0 - cloud.state().node_use(HOME).disk.0;
    let spare_mib = free_mib - 1_024 - WHOLE_MIB;
    let (too_large, fitting) = (VolumeId(1), VolumeId(2));
    cloud.done(fixture::storage::create(too_large, spare_mib + 1));
    cloud.done(fixture::storage::create(fitting, spare_mib));
    let launch_with = |volume| {
        let path = String::new();
        Command::LaunchWithVolumes(Box::new(LaunchWithVolumes {
            launch: room::launch(PROJECT, InstanceId(8), WHOLE, HOME),
            root: None,
            volumes: vec![Wanted { volume, path }],
        }))
    };
    cloud.refuses(launch_with(too_large), "its disk has no space");
    cloud.done(launch_with(fitting));
}

#[test]
fn overcommit_sells_an_ordinary_sleepers_memory_again_but_not_released_memory() {
    for (size, promised_mib) in [(ORDINARY, 1_024 + WHOLE_MIB), (WHOLE, 1_024)] {
        let mut cloud = empty();
        let oversell = Overcommit {
            sleeping: Some(200),
            ..Overcommit::default()
        };
        cloud.done(Command::SetNodeOvercommit(HOME, oversell));
        cloud.run_on_home(PROJECT, FIRST, size);
        cloud.sleep_and_release(FIRST);
        assert_eq!(
            cloud.host(HOME).memory_promised_max(),
            Mib(promised_mib),
            "{size}"
        );
        cloud.run_on_home(PROJECT, SECOND, ORDINARY);
        let third = room::launch(PROJECT, THIRD, ORDINARY, HOME);
        cloud.refuses(Command::LaunchInstances(third), "memory MiB");
    }
}

#[test]
fn a_stopped_instance_releases_and_regains_its_room_with_its_type() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, ORDINARY);
    cloud.power_and_settle(FIRST, PowerAction::Stop);
    cloud.done(fixture::resize(FIRST, Some(WHOLE), None));
    assert_eq!(cloud.memory_used_mib(HOME), 0);

    cloud.done(fixture::resize(FIRST, Some(ORDINARY), None));
    assert_eq!(cloud.memory_used_mib(HOME), WHOLE_MIB);
    cloud.power_and_settle(FIRST, PowerAction::Start);
    assert_eq!(cloud.instance(FIRST).state, InstanceState::Running);
}
