//! Instances and volumes that hosts have, and that the state places elsewhere or does not know.

use nube_state::cluster::adoption::NewRecord;
use nube_state::cluster::version;
use nube_state::command::{AdoptInstance, AdoptVolume, DiscardDisk, LaunchOptions};
use nube_state::network::network;
use nube_state::storage::backup::Origin;
use nube_state::storage::volume::Content;
use nube_state::{Command, DesiredState, InstanceState, Refusal};
use nube_types::hardware::Hardware;
use nube_types::{InstanceId, Mib, NodeId, PlacementEpoch, VolumeId};

use crate::fixture::recorded::record;
use crate::fixture::storage::{self, SOURCE, TARGET, VM, VOLUME};
use crate::fixture::{self, IMAGE, TestCluster, observed};

const DISK: Mib = Mib(4_096);

fn adopt(id: InstanceId, node: NodeId, epoch: u32) -> AdoptInstance {
    AdoptInstance {
        node,
        id,
        epoch: PlacementEpoch(epoch),
        image: IMAGE,
        disk: DISK,
        is_running: true,
        volumes: vec![VOLUME],
        new_image: None,
        new: None,
    }
}

fn adopt_new(id: InstanceId, node: NodeId, mac: u64) -> Command {
    let mut launch = fixture::launch(vec![fixture::new_instance(
        id,
        &format!("found-{}", id.0),
        node,
    )]);
    launch.options = Some(LaunchOptions {
        disk: Some(DISK),
        ..LaunchOptions::default()
    });
    Command::AdoptInstance(Box::new(AdoptInstance {
        new: Some(NewRecord {
            launch,
            mac: network::mac(mac),
            hardware: Hardware::default(),
            mtu: None,
            prefix: None,
            root: None,
        }),
        ..adopt(id, node, 3)
    }))
}

fn adopt_volume(id: VolumeId, node: NodeId, is_new: bool) -> Command {
    let Command::CreateVolume(new) = storage::create(id, 128) else {
        unreachable!("a create");
    };
    Command::AdoptVolume(Box::new(AdoptVolume {
        node,
        id,
        size: Mib(128),
        content: Content::Block,
        new: is_new.then_some(new),
    }))
}

fn discard(disk: Origin, node: NodeId) -> Command {
    let epoch = PlacementEpoch(2);
    Command::DiscardDisk(DiscardDisk { node, disk, epoch })
}

/// A running instance with a volume on `SOURCE`.
fn cloud() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all([storage::host(SOURCE), storage::host(TARGET)]);
    cluster.all([fixture::raise_version(2), fixture::launch_one(VM, SOURCE)]);
    cluster.report(SOURCE, vec![observed(VM, InstanceState::Running, 1)]);
    cluster.all([storage::create(VOLUME, 64), storage::attach(VM)]);
    cluster.done(storage::applied(SOURCE, cluster.volume().generation));
    cluster
}

#[test]
fn the_commands_of_a_restore_are_recorded() {
    let host = NodeId(66);
    let commands = [
        storage::host(host),
        adopt_volume(VolumeId(66), host, true),
        adopt_new(InstanceId(66), host, 1_000),
        discard(Origin::Volume(VolumeId(67)), host),
        Command::ConfirmClock(),
        Command::SetNodeCeiling(host, nube_state::cluster::trust::Ceiling::default()),
    ];
    record("restore", &commands);
    for command in &commands[1..] {
        assert_eq!(version::needed(command), version::V2);
    }
}

#[test]
fn a_moved_instance_is_adopted_with_its_volumes_and_nothing_is_deleted() {
    let mut cluster = cloud();
    let older = cluster.refused(Command::AdoptInstance(adopt(VM, TARGET, 1).into()));
    assert!(older.to_string().contains("older copy"), "{older}");

    cluster.done(Command::AdoptInstance(adopt(VM, TARGET, 2).into()));
    assert_eq!(cluster.owners(), (TARGET, Some(TARGET)));
    assert!(cluster.state.evictions.is_empty() && cluster.state.remnants.is_empty());
    let mut seen = observed(VM, InstanceState::Running, cluster.instance(VM).generation);
    seen.epoch = PlacementEpoch(2);
    cluster.report(TARGET, vec![seen]);
    assert!(cluster.instance(VM).is_metered(&cluster.state));
    assert_eq!(cluster.instance(VM).disk, DISK);
}

#[test]
fn a_volume_that_stayed_behind_is_detached() {
    let mut cluster = cloud();
    cluster.done(Command::AdoptInstance(Box::new(AdoptInstance {
        volumes: Vec::new(),
        is_running: false,
        ..adopt(VM, TARGET, 2)
    })));
    assert_eq!(cluster.owners(), (TARGET, Some(SOURCE)));
    assert_eq!(cluster.volume().attachment, None);
    assert_eq!(cluster.instance(VM).desired, DesiredState::Stopped);
}

#[test]
fn an_unknown_instance_keeps_its_mac_unless_that_is_taken() {
    let mut cluster = cloud();
    let [free, taken, later] = [50, 51, 52].map(InstanceId);
    cluster.all([adopt_new(free, TARGET, 3), adopt_new(taken, TARGET, 1)]);
    cluster.done(fixture::launch_one(later, SOURCE));
    let macs = [free, taken, later].map(|id| cluster.instance(id).mac);
    assert_eq!(macs, [3, 4, 5].map(network::mac));
    assert_eq!(cluster.instance(free).epoch, PlacementEpoch(3));
}

#[test]
fn an_adopted_volume_is_never_created_blank_and_is_billed_at_its_size() {
    let mut cluster = cloud();
    let unused = VolumeId(2);
    cluster.all([
        storage::create(unused, 64),
        adopt_volume(unused, TARGET, false),
    ]);
    let volume = cluster.state.volumes.get(&unused).expect("created");
    assert_eq!((volume.node, volume.is_filled), (Some(TARGET), true));
    let sizes: Vec<u64> = cluster.runs(unused).iter().map(|run| run.size).collect();
    assert_eq!(sizes, [64, 128]);
    cluster.conflicts(adopt_volume(unused, TARGET, false), "needs no adoption");
}

#[test]
fn only_copies_that_do_not_count_are_discarded() {
    let mut cluster = cloud();
    for disk in [Origin::Instance(VM), Origin::Volume(VOLUME)] {
        let refusal = cluster.refused(discard(disk, SOURCE));
        assert!(matches!(refusal, Refusal::Blocked { .. }), "{refusal}");
        cluster.done(discard(disk, TARGET));
    }
    assert_eq!(cluster.owners(), (SOURCE, Some(SOURCE)));
    let mut gone = observed(VM, InstanceState::Deleted, 0);
    gone.epoch = PlacementEpoch(2);
    cluster.report(TARGET, vec![gone]);
    cluster.done(storage::applied(TARGET, u64::MAX));
    assert!(cluster.state.evictions.is_empty() && cluster.state.remnants.is_empty());
    assert_eq!(cluster.instance(VM).state, InstanceState::Running);
}

#[test]
fn a_discard_is_not_older_than_any_placement_that_the_host_may_know() {
    // The copy on the host is of placement 2.
    for (cluster_version, expected) in [(version::V3, 2), (version::V4, 4)] {
        let mut cluster = cloud();
        cluster.done(Command::AdoptInstance(adopt(VM, TARGET, 4).into()));
        cluster.done(fixture::raise_version(cluster_version));
        cluster.done(discard(Origin::Instance(VM), SOURCE));
        let eviction = cluster.state.evictions.get(&(VM, SOURCE));
        assert_eq!(eviction.expect("a discard").epoch, PlacementEpoch(expected));
    }
}
