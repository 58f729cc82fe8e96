//! A class with a lab: the student's copy has [`PC`] and [`ROUTER`], and the class acts on each.

use nube_state::Command;
use nube_state::HostFailurePolicy;
use nube_state::cluster::operation;
use nube_state::command::{PowerAction, RegisterImage};
use nube_state::compute::lab::change::{LabEdit, Up};
use nube_state::identity::child::template::SetClassTemplate;
use nube_state::identity::class::collection::Submission;
use nube_state::identity::class::handout::{self, CopyAttempt, RecordHandout};
use nube_state::identity::class::reset::{self, Replacement};
use nube_state::storage::backup::Origin;
use nube_types::{BackupId, ImageId, InstanceId, LabId, NetworkId, OperationId};

use super::{collect, collection};
use crate::fixture::class::{CLASS, TEACHER};
use crate::fixture::lab::{self, LAB, PC, ROUTER};
use crate::fixture::{self, PROJECT};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, VM, loss};

const ORIGINAL: LabId = LabId(2 << 32);
/// The teacher's images for [`PC`] and [`ROUTER`]. The seat names only the first.
const IMAGES: [ImageId; 2] = [ImageId(2), ImageId(3)];

fn define_original(id: LabId, name: &str) -> Command {
    let mut definition = lab::definition();
    for (server, image) in definition.servers.iter_mut().zip(IMAGES) {
        server.image = image;
    }
    let up = Up {
        name: fixture::name(name),
        network: NetworkId(70),
        ..lab::define(Some(definition))
    };
    lab::edit_in(TEACHER, id, LabEdit::Up(up))
}

fn set_template(lab: Option<LabId>) -> Command {
    Command::SetClassTemplate(SetClassTemplate {
        parent: TEACHER,
        class: fixture::name(CLASS),
        image: IMAGES[0],
        lab,
    })
}

/// The student's copy runs. The student's older instance [`VM`] is no part of it.
fn term_with_lab() -> Cloud {
    let mut cloud = Cloud::in_class().carrying_segments();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    for id in IMAGES {
        let image = fixture::image(id, &format!("course-{}", id.0));
        cloud.done(Command::RegisterImage(RegisterImage {
            project: TEACHER,
            ..image
        }));
    }
    cloud.done(define_original(ORIGINAL, "routing"));
    cloud.done(set_template(Some(ORIGINAL)));

    let mut copy = Up {
        definition: None,
        ..lab::whole(HOME)
    };
    for ((_, launch), image) in copy.launches.iter_mut().zip(IMAGES) {
        launch.image = image;
    }
    cloud.done(lab::up(copy));
    cloud.settle();
    for server in [PC, ROUTER] {
        loss::report(&mut cloud, Origin::Instance(server), true);
    }
    cloud
}

fn running_backup(cloud: &Cloud, server: InstanceId) -> Option<OperationId> {
    let mut backups =
        operation::running(cloud.state()).filter(|operation| operation.as_backup().is_some());
    let backup = backups.find(|operation| operation.disk == Origin::Instance(server));
    backup.map(|operation| operation.id)
}

fn finish_backup(cloud: &mut Cloud, server: InstanceId) -> BackupId {
    cloud.store(
        running_backup(cloud, server).expect("a backup runs"),
        |_| (),
    )
}

/// Delivers every handout that is due, and returns the servers that got one.
fn deliver_all(cloud: &mut Cloud) -> Vec<InstanceId> {
    let mut servers = Vec::new();
    while let Some((server, handout)) = handout::next(cloud.state(), PROJECT) {
        assert!(!servers.contains(&server.id), "a delivery was not recorded");
        servers.push(server.id);
        cloud.done(Command::RecordHandout(RecordHandout {
            server: server.id,
            epoch: server.epoch,
            handout: handout.id,
            attempt: CopyAttempt::Copied,
        }));
    }
    servers
}

#[test]
fn the_lab_of_a_class_is_deleted_only_once_the_class_has_another() {
    let mut cloud = term_with_lab();
    let delete = lab::edit_in(TEACHER, ORIGINAL, LabEdit::Delete);
    cloud.refuses(delete.clone(), "is the lab of class `linux`");
    cloud.refuses(set_template(None), "this class has a lab");
    cloud.refuses(set_template(Some(LAB)), "not found");

    let next = LabId(3 << 32);
    cloud.done(define_original(next, "firewalls"));
    cloud.done(set_template(Some(next)));
    cloud.done(delete);
}

#[test]
fn a_student_cannot_redefine_the_copy() {
    let mut cloud = term_with_lab();
    let own = lab::define(Some(lab::definition()));
    cloud.refuses(lab::up(own.clone()), "is the name of the class's lab");
    let renamed = Up {
        name: fixture::name("mine"),
        ..own
    };
    cloud.refuses(lab::up(renamed.clone()), "is the name of the class's lab");
    cloud.done(lab::edit_in(PROJECT, LabId(3 << 32), LabEdit::Up(renamed)));
}

#[test]
fn each_server_is_held_until_its_own_work_is_collected() {
    let mut cloud = term_with_lab();
    let held = |cloud: &Cloud| [PC, ROUTER, VM].map(|id| cloud.instance(id).is_held_asleep());
    cloud.done(collect(1, 0));
    assert_eq!(held(&cloud), [true, true, false]);

    let of_pc = Submission::Collected(finish_backup(&mut cloud, PC));
    let failing = running_backup(&cloud, ROUTER).expect("a backup runs");
    cloud.done(Command::FailOperation(
        failing,
        "the disk is full".to_owned(),
    ));
    cloud.lead(super::MINUTE_MS);
    assert_eq!(held(&cloud), [false, true, false]);
    assert_eq!(running_backup(&cloud, PC), None);
    cloud.refuses(lab::edit(LabEdit::Delete), "collects the work");

    let of_router = Submission::Collected(finish_backup(&mut cloud, ROUTER));
    cloud.lead(1_000);
    assert_eq!(held(&cloud), [false; 3]);
    let submissions = collection(1, 0).submissions(cloud.state(), PROJECT);
    assert_eq!(submissions, [("pc", &of_pc), ("router", &of_router)]);
    cloud.done(lab::edit(LabEdit::Delete));
}

#[test]
fn a_server_that_the_student_has_deleted_is_listed_as_missing() {
    let mut cloud = term_with_lab();
    cloud.done(fixture::action(PC, PowerAction::Delete, false));
    cloud.done(collect(1, 0));
    let of_router = Submission::Collected(finish_backup(&mut cloud, ROUTER));
    let of_pc = Submission::Missing("there was no server".to_owned());
    let submissions = collection(1, 0).submissions(cloud.state(), PROJECT);
    assert_eq!(submissions, [("pc", &of_pc), ("router", &of_router)]);
}

#[test]
fn a_backup_records_that_its_server_has_no_way_out() {
    let mut cloud = term_with_lab();
    cloud.done(collect(1, 0));
    let backup = finish_backup(&mut cloud, PC);
    let setup = cloud.backup(backup).setup.as_ref();
    assert!(setup.is_some_and(|setup| setup.is_confined));
}

#[test]
fn each_server_gets_a_handout_once() {
    let mut cloud = term_with_lab();
    cloud.hand_out(1);
    assert_eq!(deliver_all(&mut cloud), [PC, ROUTER]);
}

#[test]
fn a_reset_of_one_server_and_its_undo_leave_the_others_alone() {
    let mut cloud = term_with_lab();
    cloud.hand_out(1);
    deliver_all(&mut cloud);
    cloud.done(lab::unplug(PC, 0));
    cloud.done(lab::unplug(ROUTER, 1));
    cloud.pass(1_000);
    let (pc, macs) = (cloud.instance(PC).clone(), cloud.macs(ROUTER));
    let to_template = |server| {
        let template = Replacement::Template(IMAGES[1], Vec::new().into());
        Command::ResetSeat(PROJECT, template, Some(server))
    };
    cloud.refuses(to_template(VM), "has no server");

    cloud.done(to_template(ROUTER));
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan"]);
    let term_work = finish_backup(&mut cloud, ROUTER);
    cloud.settle();
    loss::report(&mut cloud, Origin::Instance(ROUTER), true);
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan", "lab.wan"]);
    assert_eq!(deliver_all(&mut cloud), [ROUTER]);

    let undo = |server| Command::ResetSeat(PROJECT, Replacement::Backup(term_work), Some(server));
    cloud.cluster.refused(undo(PC));
    cloud.done(undo(ROUTER));
    let since_reset = finish_backup(&mut cloud, ROUTER);
    cloud.finish_restore(ROUTER, HOME);
    let previous = reset::previous_disk(cloud.state(), PROJECT);
    assert_eq!(previous.map(|disk| disk.backup), Some(since_reset));
    assert!(deliver_all(&mut cloud).is_empty());
    assert_eq!(cloud.macs(ROUTER), macs);
    assert_eq!(cloud.instance(PC), &pc);
}

#[test]
fn an_undo_changes_the_cables_only_with_the_disk() {
    let mut cloud = term_with_lab();
    let reset_to = |replacement| Command::ResetSeat(PROJECT, replacement, Some(ROUTER));
    cloud.done(reset_to(Replacement::Template(
        IMAGES[1],
        Vec::new().into(),
    )));
    let term_work = finish_backup(&mut cloud, ROUTER);
    cloud.settle();
    loss::report(&mut cloud, Origin::Instance(ROUTER), true);
    cloud.done(lab::unplug(ROUTER, 1));

    cloud.done(reset_to(Replacement::Backup(term_work)));
    finish_backup(&mut cloud, ROUTER);
    let restore = cloud.restore_of(ROUTER).expect("a restore");
    cloud.done(Command::FailOperation(
        restore,
        "a chunk is damaged".to_owned(),
    ));
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan"]);

    cloud.done(reset_to(Replacement::Backup(term_work)));
    finish_backup(&mut cloud, ROUTER);
    cloud.finish_restore(ROUTER, HOME);
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan", "lab.wan"]);
}
