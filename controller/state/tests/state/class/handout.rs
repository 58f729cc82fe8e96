//! Which server gets which handout, and when.

use std::collections::BTreeSet;

use nube_state::command::PowerAction;
use nube_state::identity::class::ClassEdit;
use nube_state::identity::class::handout::{self, CopyAttempt, Handout, RecordHandout};
use nube_state::storage::upload::NoteUpload;
use nube_state::{Blob, Command};
use nube_types::ImageId;

use super::{change, collect, term};
use crate::fixture::class::TEACHER;
use crate::fixture::{self, PROJECT, at_ms};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, SPARE, VM};

/// The byte of which the archive's checksum consists.
pub const FILE: u8 = 183;

pub fn sheet(id: u64) -> Handout {
    Handout {
        id,
        name: "sheet".to_owned(),
        folder: "/root".to_owned(),
        archive: Blob {
            sha256: [FILE; 32],
            size_bytes: 2_048,
        },
        recipients: BTreeSet::new(),
        created_at: at_ms(0),
        replaces: true,
    }
}

impl Cloud {
    pub(super) fn hand_out(&mut self, id: u64) {
        self.add_handout(sheet(id));
    }

    fn add_handout(&mut self, handout: Handout) {
        for stored in [false, true] {
            let file = handout.archive.clone();
            self.done(Command::NoteUpload(NoteUpload {
                project: TEACHER,
                file,
                stored,
            }));
        }
        self.done(change(ClassEdit::HandOut(handout)));
    }

    pub(super) fn due_handout(&self) -> Option<u64> {
        handout::next(self.state(), PROJECT).map(|(_, handout)| handout.id)
    }

    fn attempt_command(&self, attempt: CopyAttempt) -> Command {
        Command::RecordHandout(RecordHandout {
            server: VM,
            epoch: self.instance(VM).epoch,
            handout: self.due_handout().expect("a handout is due"),
            attempt,
        })
    }

    pub(super) fn deliver(&mut self, problem: Option<&str>) {
        let attempt = problem.map_or(CopyAttempt::Copied, |cause| {
            CopyAttempt::Failed(cause.to_owned())
        });
        self.done(self.attempt_command(attempt));
    }

    pub(super) fn may_overwrite(&self) -> bool {
        let (server, due) = handout::next(self.state(), PROJECT).expect("a handout is due");
        handout::may_overwrite(self.state(), server, due)
    }
}

#[test]
fn a_stopped_server_gets_its_handouts_in_order_when_it_runs() {
    let mut cloud = term();
    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    cloud.hand_out(9);
    cloud.hand_out(2);
    assert_eq!(cloud.due_handout(), None);

    cloud.done(fixture::action(VM, PowerAction::Start, false));
    cloud.settle();
    for id in [9, 2] {
        assert_eq!(cloud.due_handout(), Some(id));
        cloud.deliver(None);
    }
    assert_eq!(cloud.due_handout(), None);
}

#[test]
fn a_failed_copy_is_repeated_after_a_pause_until_it_is_withdrawn() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(Some("the disk is full"));
    assert_eq!(cloud.due_handout(), None);
    cloud.pass(1_000);
    assert_eq!(cloud.due_handout(), Some(1));
    cloud.done(change(ClassEdit::WithdrawHandout(1)));
    assert_eq!(cloud.due_handout(), None);
}

#[test]
fn a_correction_waits_for_the_handout_that_it_replaces() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.hand_out(2);
    cloud.deliver(Some("the guest agent does not answer"));
    assert_eq!(cloud.due_handout(), None);
    cloud.pass(1_000);
    cloud.deliver(None);
    assert_eq!(cloud.due_handout(), Some(2));
}

#[test]
fn a_class_cannot_hand_out_another_project_s_file() {
    let mut cloud = term();
    cloud.done(fixture::upload(FILE, 2_048, false));
    cloud.done(fixture::upload(FILE, 2_048, true));
    cloud.refuses(change(ClassEdit::HandOut(sheet(1))), "has not uploaded it");
    cloud.hand_out(1);
}

#[test]
fn a_handout_overwrites_only_on_request() {
    let mut cloud = term();
    cloud.add_handout(Handout {
        replaces: false,
        ..sheet(1)
    });
    assert!(!cloud.may_overwrite());

    cloud.done(cloud.attempt_command(CopyAttempt::Skipped));
    let problems = cloud.teacher_problems();
    let command = format!("linux PATH student-{} --to /root --replace", PROJECT.0);
    assert!(problems.contains(&command), "{problems}");
}

#[test]
fn a_copy_that_has_begun_once_overwrites_nothing_afterwards() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(Some("the guest agent does not answer"));
    cloud.pass(1_000);
    assert!(cloud.may_overwrite());

    cloud.done(cloud.attempt_command(CopyAttempt::Begun));
    assert!(!cloud.may_overwrite());
    cloud.refuses(cloud.attempt_command(CopyAttempt::Begun), "has changed");
    cloud.deliver(Some("the connection was lost"));
    cloud.pass(2_000);
    assert!(!cloud.may_overwrite());

    cloud.done(cloud.attempt_command(CopyAttempt::Skipped));
    assert_eq!(cloud.due_handout(), None);
    let problems = cloud.teacher_problems();
    assert!(problems.contains("sheet exists already"), "{problems}");

    let is_overwritten =
        |cloud: &Cloud| handout::is_overwritten(cloud.state(), cloud.instance(VM), &sheet(1));
    cloud.hand_out(2);
    assert!(!is_overwritten(&cloud));
    cloud.deliver(None);
    assert!(is_overwritten(&cloud));
}

#[test]
fn a_handout_that_was_pending_in_a_cluster_s_backup_overwrites_nothing() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    cloud.hand_out(2);
    cloud.restore_cluster();
    cloud.hand_out(3);
    for (id, may_overwrite) in [(2, false), (3, true)] {
        assert_eq!(cloud.due_handout(), Some(id));
        assert_eq!(cloud.may_overwrite(), may_overwrite);
        cloud.deliver(None);
    }
}

#[test]
fn a_recovered_server_gets_the_handouts_that_its_backup_lacks() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    cloud.hand_out(2);
    cloud.pass(1_000);
    cloud.done(collect(1, 0));
    cloud.report_sleep(true);
    cloud.finish_backup();
    cloud.lead(1_000);
    cloud.report_sleep(false);
    cloud.deliver(None);
    cloud.silence(HOME);
    cloud.hand_out(3);

    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    for (id, may_overwrite) in [(2, false), (3, true)] {
        assert_eq!(cloud.due_handout(), Some(id));
        assert_eq!(cloud.may_overwrite(), may_overwrite);
        cloud.deliver(None);
    }
}

#[test]
fn a_server_that_is_recovered_from_its_template_gets_its_handouts_again() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    cloud.silence(HOME);
    cloud.recover(HOME, true);
    cloud.finish_restore(VM, SPARE);
    assert_eq!(cloud.due_handout(), Some(1));
}

#[test]
fn a_server_that_is_rebuilt_from_the_student_s_image_gets_its_handouts_and_keeps_its_files() {
    let mut cloud = term();
    cloud.hand_out(1);
    cloud.deliver(None);
    let own = ImageId(77);
    cloud.done(Command::RegisterImage(fixture::image(own, "own")));
    cloud.done(fixture::settings::rebuild(VM, own, None));
    cloud.settle();
    assert_eq!(cloud.due_handout(), Some(1));
    assert!(!cloud.may_overwrite());
}
