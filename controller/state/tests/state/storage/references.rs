//! Deletes of resources that others refer to.

use nube_state::command::{PowerAction, StartBackup};
use nube_state::storage::backup::Origin;
use nube_state::{Command, DesiredState, Instance, InstanceState, invariant};
use nube_types::{ImageId, InstanceId, OperationId};

use crate::fixture::storage::{self, SOURCE, VM};
use crate::fixture::{self, IMAGE, PROJECT, TestCluster, action, at_ms, observed, settings};

const BACKUP: OperationId = OperationId(7);

fn backing_up(version: u32) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all([storage::host(SOURCE), fixture::raise_version(version)]);
    cluster.done(fixture::launch_one(VM, SOURCE));
    cluster.report(SOURCE, vec![observed(VM, InstanceState::Running, 1)]);
    cluster.done(Command::StartBackup(StartBackup {
        operation: BACKUP,
        project: PROJECT,
        origin: Origin::Instance(VM),
        name: None,
        all_disks: false,
        reads_all: false,
    }));
    cluster
}

#[test]
fn a_backup_blocks_a_delete_from_version_2_on() {
    let delete = || action(VM, PowerAction::Delete, false);
    backing_up(1).done(delete());
    let mut cluster = backing_up(2);
    cluster.conflicts(delete(), &format!("operation wait {BACKUP}"));
    cluster.all([Command::CancelOperation(PROJECT, BACKUP), delete()]);
}

#[test]
fn an_expiry_waits_for_a_backup() {
    let mut cluster = backing_up(2);
    cluster.done(settings::update(VM, |update| {
        update.expires_at = Some(at_ms(1_000))
    }));
    cluster.pass(2_000);
    assert_eq!(cluster.instance(VM).desired, DesiredState::Running);
    cluster.done(Command::CancelOperation(PROJECT, BACKUP));
    cluster.pass(1_000);
    assert_eq!(cluster.instance(VM).desired, DesiredState::Deleted);
}

#[test]
fn a_refusal_names_the_first_users_and_counts_the_rest() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all([storage::host(SOURCE), storage::host(storage::TARGET)]);
    for (id, node) in (1..=7).zip([SOURCE, storage::TARGET].into_iter().cycle()) {
        let new = fixture::new_instance(InstanceId(id), &format!("w{id}"), node);
        cluster.done(Command::LaunchInstances(fixture::launch(vec![new])));
    }
    assert_eq!(
        cluster
            .refused(Command::DeleteImage(PROJECT, IMAGE))
            .to_string(),
        "image `debian` is used by 7 instances (`w1`, `w2`, `w3`, `w4`, `w5` and 2 more); delete \
         them first"
    );
}

#[test]
fn the_image_of_a_deleted_clone_goes_with_its_project_from_version_2_on() {
    let with_spare_image = |version| {
        let mut cluster = TestCluster::with_nodes(&[]);
        let mut spare = fixture::image(ImageId(9), "clone-1");
        (spare.project, spare.clones_of) = (fixture::OTHER, Some(VM));
        cluster.all([
            fixture::raise_version(version),
            fixture::project(fixture::OTHER, "other", None),
            Command::RegisterImage(spare),
        ]);
        cluster
    };
    let delete = || Command::DeleteProject(fixture::OTHER);
    let refusal = with_spare_image(1).refused(delete()).to_string();
    assert!(refusal.contains("1 images"), "{refusal}");
    let mut cluster = with_spare_image(2);
    cluster.done(delete());
    assert!(cluster.state.images.get(&ImageId(9)).is_none());
}

#[test]
fn the_invariant_finds_a_dangling_reference() {
    let mut cluster = backing_up(2);
    let dangling = Instance {
        image: ImageId(0xbad),
        ..cluster.instance(VM).clone()
    };
    cluster.state.instances.put(dangling);
    let broken = invariant::broken_in_place(&cluster.state);
    assert!(
        broken
            .iter()
            .any(|violation| violation.starts_with("C18") && violation.ends_with("image bad")),
        "{broken:?}"
    );
}
