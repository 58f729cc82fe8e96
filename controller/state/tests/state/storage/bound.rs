//! Volumes that are created or deleted with an instance, and backups of unused ones.

use nube_state::command::PowerAction;
use nube_state::storage::volume;
use nube_state::{Command, InstanceState, Kind, Quota, Refusal, label};
use nube_types::{BackupId, InstanceId, VolumeId};

use super::{SECOND_VM, attached};
use crate::fixture::storage::{self, SOURCE, VM, VOLUME};
use crate::fixture::{self, PROJECT, TestCluster, action, at_ms, observed, raise_version, routes};

fn bound() -> TestCluster {
    let mut cluster = attached();
    cluster.all([raise_version(2), storage::bind(VOLUME, true)]);
    confirm(&mut cluster);
    cluster
}

fn confirm(cluster: &mut TestCluster) {
    cluster.done(storage::applied(SOURCE, cluster.volume().generation));
}

fn delete(cluster: &mut TestCluster, id: InstanceId) {
    cluster.done(action(id, PowerAction::Delete, true));
    cluster.pass(1_000);
    let generation = cluster.instance(id).generation;
    cluster.report(
        SOURCE,
        vec![observed(id, InstanceState::Deleted, generation)],
    );
    confirm(cluster);
    cluster.pass(1_000);
}

#[test]
fn a_launch_creates_all_of_its_volumes_or_nothing() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all([raise_version(2), storage::host(SOURCE)]);
    let ids = [10, 20].map(InstanceId);
    let mut launch = fixture::launch(
        ids.map(|id| fixture::new_instance(id, &format!("db{}", id.0), SOURCE))
            .into(),
    );
    launch.new_volumes = Some([true, false].map(storage::new_volume).into());
    let launch = Command::LaunchInstances(launch);
    let needed = cluster.state.project_use(PROJECT).disk_mib + 2 * (1_024 + 2 * 64);
    let quota = |disk_mib| {
        Command::SetProjectQuota(
            PROJECT,
            Quota {
                disk_mib,
                ..Quota::UNLIMITED
            },
        )
    };
    cluster.done(quota(needed - 1));
    let refusal = cluster.refused(launch.clone());
    assert!(
        matches!(refusal, Refusal::QuotaExceeded { .. }),
        "{refusal}"
    );
    cluster.all([quota(needed), launch]);
    let state = &cluster.state;
    for id in ids {
        assert_eq!(
            Vec::from_iter(volume::of_instance(state, id).map(volume::Volume::is_bound)),
            [true, false]
        );
        assert!(label::selects(
            state,
            Kind::Volume,
            id.0 + 1,
            &routes::team()
        ));
    }
}

#[test]
fn a_bound_volume_and_its_bill_end_with_the_instance() {
    let mut cluster = bound();
    delete(&mut cluster, VM);
    assert!(cluster.state.volumes.is_empty());
    assert_eq!(
        cluster.runs(VOLUME).last().and_then(|run| run.end),
        Some(at_ms(2_000))
    );
}

#[test]
fn a_failed_attachment_releases_a_volume_of_the_launch_only_on_a_detach() {
    let mut cluster = TestCluster::with_nodes(&[]);
    let id = InstanceId(10);
    let mut launch = fixture::launch(vec![fixture::new_instance(id, "db", SOURCE)]);
    launch.new_volumes = Some(vec![storage::new_volume(true); 2]);
    let detached = VolumeId(id.0 + 2);
    cluster.all([
        raise_version(2),
        storage::host(SOURCE),
        Command::LaunchInstances(launch),
        storage::create(VOLUME, 64),
        storage::attach(id),
        storage::bind(VOLUME, true),
    ]);
    for _ in 0..3 {
        cluster.pass(24 * 3_600_000);
    }
    assert_eq!(
        Vec::from_iter(cluster.state.volumes.iter().map(volume::Volume::phase)),
        [None; 3]
    );
    cluster.done(Command::DetachVolume(PROJECT, detached));
    delete(&mut cluster, id);
    assert_eq!(
        Vec::from_iter(cluster.state.volumes.iter().map(|volume| volume.id)),
        [VOLUME, detached]
    );
}

#[test]
fn an_unbound_or_detaching_volume_survives() {
    for command in [storage::bind(VOLUME, false), storage::detach()] {
        let mut cluster = bound();
        cluster.done(command);
        delete(&mut cluster, VM);
        assert_eq!(cluster.volume().attachment, None);
        cluster.conflicts(storage::bind(VOLUME, true), "attach it first");
    }
}

#[test]
fn a_detached_volume_is_not_bound_to_its_next_instance() {
    let mut cluster = bound();
    cluster.done(storage::detach());
    confirm(&mut cluster);
    cluster.all([
        fixture::launch_one(SECOND_VM, SOURCE),
        storage::attach(SECOND_VM),
    ]);
    delete(&mut cluster, VM);
    delete(&mut cluster, SECOND_VM);
    assert_eq!(cluster.volume().attachment, None);
}

#[test]
fn the_delete_of_a_bound_volume_waits_for_its_backup() {
    let mut cluster = bound();
    cluster.all([
        fixture::launch_one(SECOND_VM, SOURCE),
        storage::start_backup(1),
    ]);
    delete(&mut cluster, VM);
    cluster.conflicts(storage::attach(SECOND_VM), "is being deleted");
    cluster.all(storage::store_backup(1, &[]));
    cluster.pass(1_000);
    assert!(cluster.state.volumes.is_empty());
    assert_eq!(cluster.backups(), [(1, 3)]);
}

#[test]
fn a_restored_ceph_volume_is_not_backed_up_as_blank() {
    for version in [1, 2] {
        let mut cluster = TestCluster::with_nodes(&[]);
        cluster.all([
            raise_version(version),
            storage::host(SOURCE),
            storage::create(VOLUME, 64),
        ]);
        let mut volume = cluster.state.volumes.get(&VOLUME).expect("created").clone();
        volume.backend = nube_state::storage::volume::Backend::Ceph;
        cluster.state.volumes.put(volume);
        let known = cluster.state.cluster.as_mut().expect("initialised");
        known.restored_at = Some(cluster.state.index);
        cluster.done(raise_version(2));
        cluster.conflicts(storage::start_backup(1), "attach it first");
    }
}

#[test]
fn from_version_2_an_unused_volume_is_backed_up_without_a_host() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all([
        raise_version(1),
        storage::host(SOURCE),
        storage::create(VOLUME, 64),
    ]);
    cluster.conflicts(storage::start_backup(1), "has no data yet");
    cluster.all([raise_version(2), storage::start_backup(1)]);
    cluster.pass(1_000);
    cluster.all(storage::store_backup(1, &[]));
    assert_eq!(cluster.backups(), [(1, 3)]);
    assert_eq!(
        (cluster.volume().node, cluster.volume().content),
        (None, None)
    );

    let id = VolumeId(VOLUME.0 + 1);
    let Command::CreateVolume(mut restore) = storage::create(id, 64) else {
        panic!("another command");
    };
    (restore.size, restore.backup) = (None, Some(BackupId(1)));
    cluster.done(Command::CreateVolume(restore));
    let restored = cluster.state.volumes.get(&id).expect("restored");
    assert_eq!((restored.size.0, restored.content), (64, None));
    assert!(restored.source.is_none());
}
