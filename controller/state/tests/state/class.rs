//! A class during its term. [`PROJECT`] is a student's, and runs [`VM`]. The invariants and the bill
//! are checked after each entry.

mod access;
mod adoption;
mod collection;
mod exam;
mod handout;
mod hours;
mod lab;
mod reset;
mod restored;

use std::collections::BTreeSet;

use nube_state::billing::budget;
use nube_state::cluster::operation;
use nube_state::compute::instance::sleep::ReportSleep;
use nube_state::compute::timetable::{Lesson, Owner, Period, Week};
use nube_state::identity::class::collection::Collection;
use nube_state::identity::class::{ChangeClass, ClassEdit};
use nube_state::storage::backup::Origin;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy};
use nube_types::limits::OPERATIONS_PER_PROJECT_MAX;
use nube_types::sleep::Entry;
use nube_types::{BackupId, OperationId, VolumeId};

use crate::fixture::class::{CLASS, TEACHER};
use crate::fixture::{self, PROJECT, at_ms};
use crate::storage::restore::cloud::{Cloud, new_volume};
use crate::storage::restore::{HOME, MINUTE_MS, VM, loss};

pub const HOUR_MS: u64 = 60 * MINUTE_MS;
pub const DAY_MS: u64 = 24 * HOUR_MS;

fn term() -> Cloud {
    let mut cloud = Cloud::in_class();
    cloud.done(fixture::raise_version(4));
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    loss::report(&mut cloud, Origin::Instance(VM), true);
    cloud
}

fn change(change: ClassEdit) -> Command {
    Command::ChangeClass(Box::new(ChangeClass {
        parent: TEACHER,
        class: fixture::name(CLASS),
        change,
    }))
}

fn collection(id: u64, deadline_ms: u64) -> Collection {
    Collection {
        id,
        name: fixture::name(&format!("sheet-{id}")),
        folder: "/srv/work".to_owned(),
        deadline: at_ms(deadline_ms),
        has_begun: false,
        late_since: None,
    }
}

pub fn collect(id: u64, deadline_ms: u64) -> Command {
    change(ClassEdit::Collect(collection(id, deadline_ms)))
}

pub fn class_owner() -> Owner {
    Owner::Class(TEACHER, fixture::name(CLASS))
}

pub fn week(is_binding: bool) -> Week {
    Week {
        zone: "UTC".to_owned(),
        lessons: vec![Lesson {
            start_s: 0,
            length_s: 3_600,
        }],
        lead_s: 300,
        is_binding,
    }
}

pub fn period(is_open: bool, until_ms: u64) -> Period {
    Period {
        is_open,
        until: at_ms(until_ms),
    }
}

/// Gives the class binding hours.
pub fn set_hours(is_open: bool, until_ms: u64) -> Command {
    Command::SetTimetable(class_owner(), Some((week(true), period(is_open, until_ms))))
}

impl Cloud {
    /// Lets time pass, and proposes what the leader then plans.
    pub fn lead(&mut self, ms: u64) {
        const ROUNDS_MAX: usize = 10;
        self.pass(ms);
        for _ in 0..ROUNDS_MAX {
            let Some(command) = budget::plan(self.state()).into_iter().next() else {
                return;
            };
            self.done(command);
        }
        panic!("the plan does not end: {:?}", budget::plan(self.state()));
    }

    /// The host reports that [`VM`] has fallen asleep or woken, as it was asked to.
    pub fn report_sleep(&mut self, is_asleep: bool) {
        let instance = self.instance(VM);
        let sleep = instance.sleep.as_ref().expect("it was asked");
        let entry = Entry {
            sequence: self.state().index,
            at_ms: self.cluster.now_ms,
            is_asleep,
            request: sleep.pending.expect("a request"),
            ..Entry::default()
        };
        self.done(Command::ReportSleep(ReportSleep {
            node: HOME,
            sent_at_ms: self.cluster.now_ms,
            entries: [(VM, (instance.epoch, entry))].into(),
        }));
    }

    /// Makes the next entry the first of a cluster that was restored from the present state.
    fn restore_cluster(&mut self) {
        let state = &mut self.cluster.state;
        state.cluster.as_mut().expect("a cluster").restored_at = Some(state.index);
    }

    /// The student starts as many backups of new volumes as a project may have operations.
    fn use_up_operations(&mut self) {
        for _ in 0..OPERATIONS_PER_PROJECT_MAX {
            let volume = VolumeId(self.new_id());
            self.done(new_volume(volume, Backend::Local, None));
            let (_, backup) = self.backup_command(Origin::Volume(volume));
            self.done(backup);
        }
        let (_, one_more) = self.backup_command(Origin::Instance(VM));
        self.refuses(one_more, "running operations");
    }

    /// Returns the running backup of [`VM`].
    fn running_backup(&self) -> Option<OperationId> {
        let mut backups =
            operation::running(self.state()).filter(|operation| operation.as_backup().is_some());
        let backup = backups.find(|operation| operation.disk == Origin::Instance(VM));
        backup.map(|operation| operation.id)
    }

    fn finish_backup(&mut self) -> BackupId {
        self.store(self.running_backup().expect("a backup runs"), |_| ())
    }

    pub fn fail_backup(&mut self) {
        let backup = self.running_backup().expect("a backup runs");
        self.done(Command::FailOperation(
            backup,
            "the disk is full".to_owned(),
        ));
    }

    /// Returns the causes of the teacher's problems.
    fn teacher_problems(&self) -> String {
        let problems = self.state().problems.iter();
        let own = problems.filter(|problem| problem.audience == Some(TEACHER));
        own.map(|problem| problem.finding.cause.as_str()).collect()
    }
}

/// Uses each of the commands 203 to 212. Here, [`PROJECT`] is the teacher's.
#[test]
fn the_commands_of_a_term_are_recorded() {
    use nube_state::identity::child::template::SetClassTemplate;
    use nube_state::identity::class::exam::Exam;
    use nube_state::identity::class::handout::{CopyAttempt, RecordHandout};
    use nube_state::identity::class::reset::Replacement;
    use nube_types::{ImageId, InstanceId, NodeId, PlacementEpoch, ProjectId};

    let (student, server, image) = (ProjectId(183), InstanceId(183), ImageId(183));
    let class = fixture::name(CLASS);
    let parent = PROJECT;
    let change = |change| {
        let class = class.clone();
        Command::ChangeClass(Box::new(ChangeClass {
            parent,
            class,
            change,
        }))
    };
    let mut launch = fixture::launch(vec![fixture::new_instance(server, "student", NodeId(1))]);
    (launch.project, launch.image, launch.ssh_keys) = (student, image, Vec::new());
    let exam = Exam {
        begins_at: at_ms(0),
        ends_at: at_ms(HOUR_MS),
        is_running: false,
    };
    let owner = Owner::Instance(student, server);
    let commands = [
        fixture::raise_version(4),
        Command::AllowChildren(parent, 3, 1),
        fixture::class::seat(parent, student),
        Command::RegisterImage(fixture::image(image, "exam")),
        Command::SetClassTemplate(SetClassTemplate {
            parent,
            class: class.clone(),
            image,
            lab: None,
        }),
        Command::LaunchInstances(launch),
        change(ClassEdit::AddAssistant("tom@example.com".to_owned())),
        change(ClassEdit::RemoveAssistant("tom@example.com".to_owned())),
        fixture::upload(handout::FILE, 2_048, false),
        fixture::upload(handout::FILE, 2_048, true),
        change(ClassEdit::HandOut(handout::sheet(1))),
        Command::RecordHandout(RecordHandout {
            server,
            epoch: PlacementEpoch(1),
            handout: 1,
            attempt: CopyAttempt::Failed("the disk is full".to_owned()),
        }),
        change(ClassEdit::WithdrawHandout(1)),
        change(ClassEdit::Collect(collection(2, HOUR_MS))),
        Command::BeginCollections(parent, class.clone()),
        change(ClassEdit::DeleteCollection(2)),
        change(ClassEdit::SetExam(BTreeSet::from([student]), Some(exam))),
        Command::AdvanceCoursework(student),
        Command::ResetSeat(
            student,
            Replacement::Template(image, Vec::new().into()),
            None,
        ),
        Command::SetTimetable(owner.clone(), Some((week(false), period(false, 0)))),
        Command::AdvanceTimetable(owner, at_ms(0), period(false, HOUR_MS)),
        Command::RemoveSeat(student),
        Command::Reseat(student, "red".to_owned(), Vec::new()),
    ];
    fixture::recorded::record("version_4_with_classes", &commands);
    for number in 203..=212 {
        let command = commands.iter().find(|command| command.number() == number);
        assert_eq!(
            command.map(nube_state::cluster::version::needed),
            Some(4),
            "{number}"
        );
    }
}
