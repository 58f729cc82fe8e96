//! A snapshot's memory is resumed once, with the disk of its instant, or not at all.

use nube_state::change_log::Scope;
use nube_state::cluster::version;
use nube_state::command::{PowerAction, RebuildInstance};
use nube_state::compute::lab::change::LabEdit;
use nube_state::storage::kept;
use nube_state::storage::snapshot::memory;
use nube_state::storage::volume::Backend;
use nube_state::{Command, DesiredState, HostFailurePolicy};
use nube_types::{ImageId, InstanceId, LabId, NodeId, SnapshotId, VolumeId};

use super::restore::cloud::{Cloud, new_volume};
use super::restore::{HOME, MINUTE_MS, SPARE, THIRD, VM};
use crate::fixture::lab::{self, LAB, PC, ROUTER};
use crate::fixture::memory::{
    MEMORY_MIB, capable_host, launch_copy, resume, save_lab, saved, scenario,
};
use crate::fixture::{self, OTHER, PROJECT};

const SNAPSHOT: SnapshotId = SnapshotId(70);
const COPY: InstanceId = InstanceId(71);

/// The agent of [`THIRD`] cannot resume memory.
fn capable_cloud() -> Cloud {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    for host in [HOME, SPARE] {
        cloud.done(capable_host(cloud.host(host).facts.clone()));
    }
    cloud
}

/// [`VM`] runs on [`HOME`], and has [`SNAPSHOT`].
fn with_snapshot() -> Cloud {
    let mut cloud = capable_cloud();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.done(Command::CreateSnapshot(saved(cloud.state(), SNAPSHOT, VM)));
    cloud
}

fn restore_to(new_host: Option<NodeId>) -> Command {
    resume(PROJECT, &[(SNAPSHOT, new_host)], false)
}

fn will_resume(cloud: &Cloud, id: InstanceId) -> bool {
    memory::pending(cloud.state(), cloud.instance(id)).is_some()
}

#[test]
fn the_commands_of_memory_snapshots_are_recorded_and_need_version_4() {
    let commands = scenario();
    fixture::recorded::record("version_4_with_memory", &commands);
    let first = commands.iter().position(|command| command.number() == 219);
    for command in &commands[first.expect("a lab's snapshot")..] {
        assert_eq!(version::needed(command), 4, "{command:?}");
    }
}

#[test]
fn memory_is_resumed_only_at_the_first_start_of_its_disk() {
    let mut cloud = with_snapshot();
    assert!(!will_resume(&cloud, VM));
    cloud.done(restore_to(None));
    assert!(will_resume(&cloud, VM));
    cloud.settle();
    assert!(!will_resume(&cloud, VM));

    let rebuild = RebuildInstance {
        project: PROJECT,
        instance: VM,
        image: ImageId(SNAPSHOT.0),
        user_data_sealed: None,
    };
    for boot in [
        resume(PROJECT, &[(SNAPSHOT, None)], true),
        fixture::restore(SNAPSHOT.0),
        Command::RebuildInstance(rebuild),
    ] {
        cloud.done(restore_to(None));
        cloud.done(boot);
        assert!(!will_resume(&cloud, VM), "{:?}", cloud.log.last());
    }
}

#[test]
fn a_host_learns_that_a_volume_makes_its_instance_boot() {
    let volume = VolumeId(5);
    let mut cloud = with_snapshot();
    cloud.done(new_volume(volume, Backend::Local, None));
    cloud.done(restore_to(None));
    let before = cloud.state().index;
    let attach = cloud.attach_command(volume, VM);
    cloud.done(attach);
    assert!(!will_resume(&cloud, VM));
    let changes = &cloud.state().derived.changes;
    let items = Vec::from_iter(changes.items(Scope::Node(HOME), before));
    assert!(items.contains(&Some(VM)), "{items:?}");
}

#[test]
fn memory_is_stored_and_billed_with_the_disk_until_the_snapshot_is_deleted() {
    let mut cloud = with_snapshot();
    cloud.done(fixture::snapshot(72, "plain", VM));
    let stored = |id| {
        cloud
            .state()
            .images
            .get(&ImageId(id))
            .expect("an image")
            .stored()
            .0
    };
    assert_eq!(stored(SNAPSHOT.0), stored(72) + MEMORY_MIB);
    cloud.pass(MINUTE_MS);
    cloud.done(fixture::delete_snapshot(SNAPSHOT.0));
    assert_eq!(cloud.billed_s(SNAPSHOT), [(0, Some(60))]);
    assert!(cloud.state().images.get(&ImageId(SNAPSHOT.0)).is_none());
}

#[test]
fn a_vm_that_has_changed_is_refused_with_its_disk_and_can_boot() {
    let mut cloud = with_snapshot();
    cloud.add_volume(VolumeId(5), Backend::Local, VM);
    let epoch = cloud.instance(VM).epoch;
    cloud.refuses(
        restore_to(None),
        "which no snapshot holds; change that, or pass --boot",
    );
    assert_eq!(cloud.instance(VM).epoch, epoch);
    cloud.done(resume(PROJECT, &[(SNAPSHOT, None)], true));

    let mut cloud = with_snapshot();
    cloud.done(fixture::resize(VM, Some("n1.small"), None));
    cloud.refuses(restore_to(None), "has another size than n1.micro");
}

#[test]
fn a_lost_vm_resumes_only_on_a_host_that_can() {
    let mut cloud = with_snapshot();
    cloud.refuses(restore_to(Some(SPARE)), "has its host back");
    cloud.pass(MINUTE_MS);
    cloud.silence(HOME);
    cloud.pass(2 * MINUTE_MS);
    cloud.recover(HOME, false);
    let plan = nube_state::storage::restore::plan::for_instance(
        cloud.state(),
        cloud.instance(VM),
        None,
        false,
    );
    let refusal = plan
        .expect("a plan")
        .check(cloud.state())
        .expect_err("it has no backup");
    assert!(
        refusal.to_string().contains("`cloudctl snapshot restore"),
        "{refusal}"
    );
    cloud.refuses(restore_to(Some(THIRD)), "older than 0.5.0");
    cloud.done(restore_to(Some(SPARE)));
    assert_eq!(cloud.instance(VM).node, SPARE);
    assert!(will_resume(&cloud, VM));
    cloud.settle();
    assert_eq!(cloud.instance(VM).state, nube_state::InstanceState::Running);
}

#[test]
fn only_its_own_project_copies_a_guest_that_can_take_an_identity() {
    let mut cloud = with_snapshot();
    cloud.refuses(
        launch_copy(PROJECT, SNAPSHOT, COPY, THIRD),
        "older than 0.5.0",
    );
    cloud.done(fixture::project(OTHER, "other", None));
    cloud.refuses(launch_copy(OTHER, SNAPSHOT, COPY, SPARE), "not found");

    let mut stubborn = saved(cloud.state(), SnapshotId(72), VM);
    stubborn.image.memory.as_mut().expect("saved").copy_problem = "it has no perl".to_owned();
    cloud.done(Command::CreateSnapshot(stubborn));
    cloud.refuses(
        launch_copy(PROJECT, SnapshotId(72), COPY, SPARE),
        "it has no perl; a plain clone",
    );

    cloud.done(launch_copy(PROJECT, SNAPSHOT, COPY, SPARE));
    assert!(will_resume(&cloud, COPY));
    assert_ne!(cloud.instance(COPY).mac, cloud.instance(VM).mac);
}

#[test]
fn a_lab_is_restored_whole_or_not_at_all_and_its_snapshot_is_deleted_whole() {
    let exercise = LabId(2 << 32);
    let mut cloud = capable_cloud();
    cloud.done(lab::up(lab::whole(HOME)));
    cloud.settle();
    cloud.done(save_lab(cloud.state(), LAB, exercise));
    let restore = resume(
        PROJECT,
        &[PC, ROUTER].map(|id| (SnapshotId(id.0), None)),
        false,
    );
    cloud.done(restore.clone());
    assert!(will_resume(&cloud, PC) && will_resume(&cloud, ROUTER));
    cloud.settle();

    cloud.add_volume(VolumeId(5), Backend::Local, ROUTER);
    let epoch = cloud.instance(PC).epoch;
    cloud.refuses(restore, "which no snapshot holds");
    assert_eq!(cloud.instance(PC).epoch, epoch);

    cloud.refuses(fixture::delete_snapshot(PC.0), "exercise");
    cloud.done(lab::edit(LabEdit::Delete));
    cloud.settle();
    cloud.done(Command::DeleteLabSnapshot(PROJECT, exercise));
    assert!(cloud.state().snapshots.is_empty() && cloud.state().labs.is_empty());
}

#[test]
fn a_reset_to_a_running_lab_starts_a_stopped_server_only_beside_running_ones() {
    for (stopped, desired) in [
        (&[PC][..], DesiredState::Running),
        (&[PC, ROUTER], DesiredState::Stopped),
    ] {
        let mut cloud = capable_cloud();
        cloud.done(lab::up(lab::whole(HOME)));
        cloud.settle();
        let exercise = LabId(2 << 32);
        cloud.done(save_lab(cloud.state(), LAB, exercise));
        for id in stopped {
            cloud.done(fixture::action(*id, PowerAction::Stop, false));
        }
        cloud.settle();
        let saved_lab = cloud.state().labs.get(&exercise).expect("the saved lab");
        let mut reset = lab::reset(saved_lab.own_definition.clone(), &[PC]);
        reset.resets[0].image = ImageId(PC.0);
        cloud.done(lab::up(reset));
        assert!(will_resume(&cloud, PC));
        assert_eq!(cloud.instance(PC).desired, desired);
    }
}

#[test]
fn a_restore_renames_no_server_if_another_is_defined_with_its_snapshot() {
    let exercise = LabId(2 << 32);
    let mut cloud = capable_cloud();
    cloud.done(lab::up(lab::whole(HOME)));
    cloud.settle();
    cloud.done(save_lab(cloud.state(), LAB, exercise));
    let mut definition = lab::definition();
    definition.servers[0].image = ImageId(ROUTER.0);
    let mut redefine = lab::define(Some(definition));
    redefine.name = fixture::name("exercise");
    cloud.done(lab::edit_in(PROJECT, exercise, LabEdit::Up(redefine)));

    cloud.done(resume(PROJECT, &[(SnapshotId(ROUTER.0), None)], true));
    let member = cloud.instance(ROUTER).member().expect("it is in the lab");
    assert_eq!(member.server.as_str(), "router");
}

#[test]
fn a_deleted_snapshot_is_billed_while_a_lab_is_defined_with_it() {
    let mut cloud = with_snapshot();
    let mut definition = lab::definition();
    definition.servers[0].image = ImageId(SNAPSHOT.0);
    cloud.done(lab::up(lab::define(Some(definition))));
    cloud.done(fixture::delete_snapshot(SNAPSHOT.0));
    assert!(kept::metered_mib(cloud.state(), PROJECT) >= MEMORY_MIB);
    cloud.done(lab::edit(LabEdit::Delete));
    assert_eq!(kept::metered_mib(cloud.state(), PROJECT), 0);
}
