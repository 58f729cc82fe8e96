//! Client operations of a teacher on a class, and of a tenant on a timetable.

use std::collections::BTreeSet;

use nube_controller::wire::timetable::period_at;
use nube_state::cluster::version;
use nube_state::compute::timetable::{Lesson, Owner, WEEK_S, Week};
use nube_state::identity::child::{self, Child};
use nube_state::identity::class::collection::Collection;
use nube_state::identity::class::exam::Exam;
use nube_state::identity::class::handout::Handout;
use nube_state::identity::class::reset::{self, Replacement};
use nube_state::identity::class::{self, ChangeClass, ClassEdit};
use nube_state::storage::upload::NoteUpload;
use nube_state::{Blob, Command, State};
use nube_types::{ProjectId, TimestampMs};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::children::people;
use super::ops::name;
use crate::checker::hours::second_of_week;

const SHEET: Blob = Blob {
    sha256: [101; 32],
    size_bytes: 10_240,
};

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let student = child::get(state, project).filter(|_| version::current(state) >= version::V4)?;
    let class = student.seat.as_ref()?.class.clone();
    if !random.random_bool(0.25) {
        return None;
    }
    let parent = student.parent;
    Some(match random.random_range(0..16) {
        0..4 => timetable(random, state, Owner::Class(parent, class)),
        4 => {
            let instance = state.instances_of(project, None).choose(random)?;
            timetable(random, state, Owner::Instance(project, instance.id))
        }
        5 | 6 => Command::ResetSeat(project, replacement(random, state, project)?, None),
        7 if student.removed.is_none() => Command::RemoveSeat(project),
        7 | 8 => Command::Reseat(project, String::new(), people(fresh)),
        9 | 10 => Command::NoteUpload(NoteUpload {
            project: parent,
            file: SHEET,
            stored: random.random(),
        }),
        _ => {
            let change = change(random, state, student, fresh)?;
            Command::ChangeClass(Box::new(ChangeClass {
                parent,
                class,
                change,
            }))
        }
    })
}

fn soon(random: &mut StdRng, state: &State) -> TimestampMs {
    TimestampMs(state.time.0 + random.random_range(0..15_000))
}

/// The lessons last seconds, so that a run sees several of them.
fn timetable(random: &mut StdRng, state: &State, owner: Owner) -> Command {
    let now_s = second_of_week(state.time);
    let lessons = (0..4).map(|number| Lesson {
        start_s: (now_s + number * 20 + random.random_range(0..5)) % WEEK_S,
        length_s: random.random_range(3..18),
    });
    let week = Week {
        zone: "UTC".to_owned(),
        lessons: lessons.collect(),
        lead_s: random.random_range(0..5),
        is_binding: matches!(owner, Owner::Class(..)) && random.random_bool(0.7),
    };
    let period = period_at(&week, state.time).expect("UTC is a time zone");
    Command::SetTimetable(owner, random.random_bool(0.8).then_some((week, period)))
}

fn replacement(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Replacement> {
    Some(match reset::previous_disk(state, project) {
        Some(disk) if random.random() => Replacement::Backup(disk.backup),
        _ => {
            let (_, server) = *class::servers(state, project).first()?;
            Replacement::Template(server.image, Vec::new().into())
        }
    })
}

fn change(random: &mut StdRng, state: &State, student: &Child, fresh: &str) -> Option<ClassEdit> {
    let class = class::of_child(state, student.project);
    let folder = "/srv/work".to_owned();
    Some(match random.random_range(0..10) {
        0 => ClassEdit::AddAssistant(format!("{fresh}@example.com")),
        1 => ClassEdit::RemoveAssistant(class?.assistants.first()?.clone()),
        2 | 3 => ClassEdit::HandOut(Handout {
            id: random.random(),
            name: fresh.to_owned(),
            folder,
            archive: SHEET,
            recipients: BTreeSet::new(),
            created_at: state.time,
            replaces: true,
        }),
        4 => ClassEdit::WithdrawHandout(class?.handouts.first()?.id),
        5..8 => ClassEdit::Collect(Collection {
            id: random.random(),
            name: name(fresh),
            folder,
            deadline: soon(random, state),
            has_begun: false,
            late_since: None,
        }),
        8 => ClassEdit::DeleteCollection(class?.collections.first()?.id),
        _ => {
            let begins_at = soon(random, state);
            let exam = Exam {
                begins_at,
                ends_at: TimestampMs(begins_at.0 + 10_000),
                is_running: false,
            };
            ClassEdit::SetExam(BTreeSet::new(), random.random_bool(0.8).then_some(exam))
        }
    })
}
