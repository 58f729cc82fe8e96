//! Checks that no running time is billed outside a class's binding hours and their lead time (D9).
//! It reads only the weeks that teachers have set, and not the periods derived from them.

use std::collections::BTreeMap;

use nube_billing::{Subject, UsageInterval};
use nube_state::compute::timetable::{WEEK_S, Week};
use nube_state::identity::class;
use nube_state::{Command, State};
use nube_types::{ProjectId, TimestampMs};

use super::hold;

/// Returns the seconds since Monday began, in UTC.
pub fn second_of_week(time: TimestampMs) -> u32 {
    /// The Unix epoch was a Thursday.
    const EPOCH_S: u64 = 3 * 86_400;
    u32::try_from((time.0 / 1_000 + EPOCH_S) % u64::from(WEEK_S)).expect("less than a week")
}

fn allows(week: &Week, time: TimestampMs) -> bool {
    week.lessons.iter().any(|lesson| {
        let since_opening_s =
            (second_of_week(time) + WEEK_S + week.lead_s - lesson.start_s) % WEEK_S;
        since_opening_s < week.lead_s + lesson.length_s
    })
}

/// For each student's project, every change of the week that binds it.
#[derive(Default)]
pub struct Hours(BTreeMap<ProjectId, Vec<(TimestampMs, Option<Week>)>>);

impl Hours {
    pub fn applied(&mut self, state: &State, command: &Command) {
        if !matches!(command, Command::SetTimetable(..) | Command::CreateChild(_)) {
            return;
        }
        for project in state.children.iter().map(|child| child.project) {
            let hours = class::of_child(state, project).and_then(|class| class.hours.as_ref());
            let week = hours
                .map(|hours| hours.week.clone())
                .filter(|week| week.is_binding);
            self.0.entry(project).or_default().push((state.time, week));
        }
    }

    fn week_at(&self, project: ProjectId, time: TimestampMs) -> Option<&Week> {
        let changes = self.0.get(&project)?;
        changes
            .iter()
            .rfind(|(since, _)| *since <= time)?
            .1
            .as_ref()
    }

    /// Checks each second of the runs that have ended. The end of an open run is not decided yet.
    pub fn check(&self, runs: &[UsageInterval]) {
        let student_runs = runs.iter().filter(|run| {
            matches!(run.subject, Subject::Instance(_)) && self.0.contains_key(&run.project)
        });
        for run in student_runs {
            let end = run.end.unwrap_or(run.start);
            for time in (run.start.0..end.0).step_by(1_000).map(TimestampMs) {
                let is_allowed = self
                    .week_at(run.project, time)
                    .is_none_or(|week| allows(week, time));
                hold("D9", is_allowed, || {
                    format!("{run:?} is billed at {time:?}, outside its class's hours")
                });
            }
        }
    }
}
