//! An exam begins and ends by itself, and the hosts hear of both.

use std::collections::BTreeSet;

use nube_state::Command;
use nube_state::identity::class::ClassEdit;
use nube_state::identity::class::exam::{self, Exam};

use super::{DAY_MS, HOUR_MS, change, term};
use crate::fixture::class::TEACHER;
use crate::fixture::{self, PROJECT, at_ms};
use crate::storage::restore::HOME;

fn exam(begins_ms: u64, ends_ms: u64) -> Exam {
    Exam {
        begins_at: at_ms(begins_ms),
        ends_at: at_ms(ends_ms),
        is_running: false,
    }
}

fn plan(begins_ms: u64, ends_ms: u64) -> Command {
    change(ClassEdit::SetExam(
        BTreeSet::new(),
        Some(exam(begins_ms, ends_ms)),
    ))
}

#[test]
fn an_exam_runs_for_its_time() {
    let mut cloud = term();
    cloud.done(plan(HOUR_MS, 2 * HOUR_MS));
    assert!(!exam::is_running(cloud.state(), PROJECT));
    for is_running in [true, false] {
        cloud.lead(HOUR_MS);
        assert_eq!(exam::is_running(cloud.state(), PROJECT), is_running);
        assert!(fixture::has_network_news(cloud.state(), HOME));
    }
}

#[test]
fn planning_the_next_exam_does_not_end_this_one() {
    let mut cloud = term();
    cloud.done(plan(0, HOUR_MS));
    cloud.refuses(plan(DAY_MS, DAY_MS + HOUR_MS), "is in an exam");
    cloud.done(plan(0, 2 * HOUR_MS));
    cloud.lead(HOUR_MS);
    assert!(exam::is_running(cloud.state(), PROJECT));
    cloud.done(change(ClassEdit::SetExam(BTreeSet::new(), None)));
    assert!(!exam::is_running(cloud.state(), PROJECT));
}

#[test]
fn an_exam_needs_a_length_and_students_of_the_class() {
    let mut cloud = term();
    cloud.refuses(plan(HOUR_MS, HOUR_MS), "ends after its beginning");
    cloud.refuses(plan(0, 8 * DAY_MS), "within 168 hours");
    let outsider = ClassEdit::SetExam([TEACHER].into(), Some(exam(0, HOUR_MS)));
    cloud.refuses(change(outsider), "not in this class");
}

#[test]
fn a_planned_exam_is_not_replaced_by_one_on_another_day() {
    let mut cloud = term();
    cloud.done(plan(HOUR_MS, 2 * HOUR_MS));
    cloud.refuses(plan(DAY_MS, DAY_MS + HOUR_MS), "an exam at another time");
    cloud.done(change(ClassEdit::SetExam(BTreeSet::new(), None)));
    cloud.done(plan(DAY_MS, DAY_MS + HOUR_MS));
}

#[test]
fn a_moved_exam_keeps_extra_time_and_covers_a_late_student() {
    let late = nube_types::ProjectId(183);
    let mut cloud = term();
    cloud.done(plan(HOUR_MS, 3 * HOUR_MS));
    cloud.done(change(ClassEdit::SetExam(
        [PROJECT].into(),
        Some(exam(HOUR_MS, 4 * HOUR_MS)),
    )));
    cloud.done(plan(2 * HOUR_MS, 4 * HOUR_MS));
    assert_eq!(
        exam::get(cloud.state(), PROJECT),
        Some(exam(2 * HOUR_MS, 5 * HOUR_MS))
    );

    cloud.lead(3 * HOUR_MS);
    cloud.done(fixture::class::seat(TEACHER, late));
    assert!(exam::is_running(cloud.state(), late));
    cloud.lead(HOUR_MS);
    assert!(!exam::is_running(cloud.state(), late) && exam::is_running(cloud.state(), PROJECT));
}

#[test]
fn the_end_of_the_class_s_exam_keeps_a_make_up_exam() {
    let make_up = exam(DAY_MS, DAY_MS + HOUR_MS);
    let mut cloud = term();
    cloud.done(plan(0, HOUR_MS));
    for own in [None, Some(make_up)] {
        cloud.done(change(ClassEdit::SetExam([PROJECT].into(), own)));
    }
    cloud.done(change(ClassEdit::SetExam(BTreeSet::new(), None)));
    assert_eq!(exam::get(cloud.state(), PROJECT), Some(make_up));
}
