//! The leader's list of problems, by itself and among the checks of `doctor`.

use nube_proto::v1::{Problem, ProblemSeverity};

use super::{Check, Verdict, upkeep};
use crate::text::{or_dash, time};
use crate::view::{Fields, Heading, Tone, Value, View};

fn verdict(problem: &Problem) -> Verdict {
    match problem.severity() {
        ProblemSeverity::Warning => Verdict::Warn,
        ProblemSeverity::Failure | ProblemSeverity::Unspecified => Verdict::Fail,
    }
}

impl From<&Problem> for Check {
    fn from(problem: &Problem) -> Self {
        Self {
            area: "cell",
            name: problem.name.clone(),
            verdict: verdict(problem),
            found: problem.cause.clone(),
            todo: problem.next_step.clone(),
            commands: problem.commands.clone(),
            affected: problem.affected.clone(),
            since_ms: problem.since_ms,
        }
    }
}

/// Returns whether a client that can list hosts, instances and the site repeats this check itself.
fn is_repeated(name: &str) -> bool {
    let mut leader_only_prefixes = upkeep::NAMES
        .iter()
        .chain(&[super::load::LESSONS, "controller "]);
    !leader_only_prefixes.any(|prefix| name.starts_with(prefix))
}

/// Adds the leader's problems to a client's checks. Of a check that both run, the client's result
/// counts, because it is newer.
pub fn merge(checks: &mut Vec<Check>, problems: &[Problem]) {
    for problem in problems {
        match checks.iter_mut().find(|check| check.name == problem.name) {
            Some(check) if check.verdict != Verdict::Ok => {
                check.since_ms = problem.since_ms;
                check.affected.clone_from(&problem.affected);
            }
            None if !is_repeated(&problem.name) => checks.push(problem.into()),
            Some(_) | None => {}
        }
    }
}

impl View for Problem {
    const NONE: &str = "no problems";

    fn columns(&self, _: u64) -> Fields {
        let severity = match verdict(self) {
            Verdict::Warn => Value::new("warning", Tone::Warning),
            Verdict::Ok | Verdict::Fail => Value::new("failure", Tone::Bad),
        };
        Fields::new("PROBLEM", &self.name)
            .with("SEVERITY", severity)
            .with(Heading::new("SINCE").wide_or_console(), time(self.since_ms))
            .with("AFFECTS", or_dash(&self.affected))
            .with(Heading::new("Cause").console_only(), &self.cause)
            .with(Heading::new("Next step").console_only(), &self.next_step)
    }

    fn footnote(&self) -> Option<String> {
        // The step of a host's own problem begins with its cause.
        Some(match self.next_step.starts_with(&self.cause) {
            true => format!("{}: {}", self.name, self.next_step),
            false => format!("{}: {}; {}", self.name, self.cause, self.next_step),
        })
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::health::load;

    #[test]
    fn a_client_shows_the_checks_that_only_the_leader_runs() {
        let names = ["lab/web".to_owned()];
        let checks = [
            Some(load::lessons_without_room(1, &names)),
            Some(upkeep::failing_loop("mail", 3, "refused")),
            upkeep::missing_disks("h1", &names),
            upkeep::stray_copies("h1", &names),
            upkeep::unrestorable(&names),
        ];
        for check in checks.map(|check| check.expect("a problem")) {
            assert!(!is_repeated(&check.name), "{}", check.name);
        }
        assert!(is_repeated("host h1"));
    }
}
