//! Counts the edits that took effect. The state's own invariant C13 checks them.

use nube_state::billing::archive::Dropped;
use nube_state::{Command, Outcome, Refusal, State};

use crate::marks::Marks;

/// Call after every entry.
pub fn mark(state: &State, command: &Command, outcome: &Outcome, marks: &mut Marks) {
    let newest = state.events.iter().rev();
    let mut own = newest.take_while(|event| event.index == state.index);
    if own.any(|event| event.action == "instance.expire") {
        marks.hit("an instance expired");
    }
    marks.hit(match (command, outcome) {
        (_, Outcome::Refused(Refusal::Protected(_))) => "delete protection refused a call",
        (_, Outcome::Refused(_)) => return,
        (Command::SetLabels(_), _) => "labels were changed",
        (Command::RebuildInstance(_), _) => "an instance was rebuilt",
        (Command::ChangeMedia(_), _) => "a disc or a rescue system was changed",
        (Command::RevokeSshKey(_), _) => "an SSH key was revoked",
        (Command::ReportKeys(_), _) => "a host reported on SSH keys",
        (Command::OnboardProject(_), _) => "a project was onboarded",
        (Command::EndSession(..), _) => "a login session was ended",
        (Command::ArchiveRows(rows), _) if matches!(rows.dropped, Dropped::Labels(..)) => {
            "earlier labels were archived"
        }
        _ => return,
    });
}
