//! An exam cuts a student's project off from the outside. It changes none of the project's own
//! settings: hosts are only sent its networks without their ways out.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::EXAM_HOURS_MAX;
use nube_types::{ProjectId, TimestampMs};

use super::{Class, Coursework};
use crate::billing::account;
use crate::network::network;
use crate::{Kind, Refusal, State};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Exam {
    /// A time in the past begins the exam at once.
    #[n(0)]
    pub begins_at: TimestampMs,
    #[n(1)]
    pub ends_at: TimestampMs,
    /// The state machine sets this, and ignores it in a command.
    #[n(2)]
    pub is_running: bool,
}

/// Returns the project's running or planned exam.
pub fn get(state: &State, project: ProjectId) -> Option<Exam> {
    state.coursework.get(&project)?.exam
}

pub fn is_running(state: &State, project: ProjectId) -> bool {
    get(state, project).is_some_and(|exam| exam.is_running)
}

impl Exam {
    fn as_of(self, now: TimestampMs) -> Self {
        Self {
            begins_at: self.begins_at.max(now),
            ends_at: self.ends_at,
            is_running: self.begins_at <= now,
        }
    }

    fn overlaps(self, other: Self) -> bool {
        self.begins_at < other.ends_at && other.begins_at < self.ends_at
    }
}

/// Sets or ends the exam of the chosen students, or of the whole class for an empty choice.
pub(super) fn set(
    state: &mut State,
    mut class: Class,
    chosen: &BTreeSet<ProjectId>,
    exam: Option<Exam>,
) -> Result<(), Refusal> {
    let exam = exam.map(|exam| exam.as_of(state.time));
    let is_too_long_or_empty = |exam: Exam| {
        !(1..=EXAM_HOURS_MAX * 3_600_000).contains(&exam.ends_at.since_ms(exam.begins_at))
    };
    if exam.is_some_and(is_too_long_or_empty) {
        let rule = format!("an exam ends after its beginning, and within {EXAM_HOURS_MAX} hours");
        return Err(Refusal::invalid("ends_at_ms", rule));
    }
    // A new exam for the whole class moves the earlier one if their times overlap.
    let moved = class
        .exam
        .filter(|earlier| chosen.is_empty() && exam.is_some_and(|exam| exam.overlaps(*earlier)));
    let ended = class
        .exam
        .filter(|earlier| chosen.is_empty() && exam.is_none() && earlier.ends_at > state.time);
    // The end of the class's exam leaves a student's exam on another day alone.
    let is_separate =
        |own: Exam| ended.is_some_and(|ended| !own.is_running && !own.overlaps(ended));
    let mut changes = Vec::new();
    for project in class.choose(state, chosen)? {
        if get(state, project).is_some_and(is_separate) {
            continue;
        }
        let own = exam.map(|exam| for_student(state, project, exam, moved));
        changes.push((project, own.transpose()?));
    }
    for (project, own) in changes {
        put(state, project, own);
    }
    if chosen.is_empty() {
        class.exam = exam;
        super::store(state, class);
    }
    Ok(())
}

/// Returns the student's exam after a change. If that only moves the class's exam from the times of
/// `moved`, the student keeps their extra time, or their exam on another day.
fn for_student(
    state: &State,
    project: ProjectId,
    exam: Exam,
    moved: Option<Exam>,
) -> Result<Exam, Refusal> {
    let Some(own) = get(state, project) else {
        return Ok(exam);
    };
    if moved.is_some_and(|moved| !own.overlaps(moved)) {
        return Ok(own);
    }
    let why = if own.is_running && !exam.is_running {
        "is in an exam; plan the next one after its end"
    } else if !own.overlaps(exam) {
        "has an exam at another time; plan the next one after its end, or cancel it first with \
         `cloudctl class exam CLASS STUDENT --end`"
    } else {
        let extra_ms = moved.map_or(0, |moved| own.ends_at.since_ms(moved.ends_at));
        let ends_at = TimestampMs(exam.ends_at.0.saturating_add(extra_ms));
        return Ok(Exam { ends_at, ..exam });
    };
    Err(Refusal::blocked(
        Kind::Project,
        account::project_name(state, project),
        why,
    ))
}

/// Gives a student who joins or returns the exam of the whole class.
pub(crate) fn join(state: &mut State, project: ProjectId) {
    let class_exam = super::of_child(state, project).and_then(|class| class.exam);
    let exam = class_exam
        .filter(|exam| exam.ends_at > state.time)
        .map(|exam| exam.as_of(state.time));
    if exam != get(state, project) {
        put(state, project, exam);
    }
}

fn put(state: &mut State, project: ProjectId, exam: Option<Exam>) {
    let was_running = is_running(state, project);
    super::update_coursework(state, project, |coursework| coursework.exam = exam);
    if was_running == is_running(state, project) {
        return;
    }
    for id in Vec::from_iter(network::of_project(state, project).map(|network| network.id)) {
        network::touch(state, id);
    }
    let action = if was_running {
        "exam.end"
    } else {
        "exam.begin"
    };
    state.notes.push(account::note(action, state, project));
}

pub(super) fn is_due(state: &State, coursework: &Coursework) -> bool {
    coursework.exam.is_some_and(|exam| match exam.is_running {
        true => exam.ends_at <= state.time,
        false => exam.begins_at <= state.time,
    })
}

/// Begins or ends the exam, if that is due.
pub(super) fn advance(state: &mut State, project: ProjectId) {
    let due = state
        .coursework
        .get(&project)
        .filter(|coursework| is_due(state, coursework));
    if let Some(exam) = due.and_then(|coursework| coursework.exam) {
        let running = Exam {
            is_running: true,
            ..exam
        };
        put(
            state,
            project,
            (state.time < exam.ends_at).then_some(running),
        );
    }
}
