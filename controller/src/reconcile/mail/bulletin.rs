//! The wording of a mail about problems.

use nube_present::text::{capitalized, minute, plural};
use nube_state::cluster::problem::{Bulletin, Problem, Severity};

/// Returns the subject, which names the first problem. `owner` is the name of the site or project.
pub fn subject(owner: &str, bulletin: &Bulletin) -> String {
    let Some(first) = bulletin.problems.first() else {
        return owner.to_owned();
    };
    let name = &first.finding.name;
    let is_outage = first.audience.is_some() && first.finding.severity != Severity::Warning;
    let headline = match (first.is_open(), first.finding.severity) {
        (_, Severity::Incident) => name.clone(),
        (true, _) if is_outage => format!("{name} is down"),
        (true, _) => format!("problem with {name}"),
        (false, _) if is_outage => format!("{name} is no longer down"),
        (false, _) => format!("the problem with {name} has ended"),
    };
    match bulletin.problems.len() - 1 + bulletin.omitted as usize {
        0 => format!("{owner}: {headline}"),
        others => format!("{owner}: {headline}, and {others} more"),
    }
}

fn paragraph(problem: &Problem) -> String {
    let finding = &problem.finding;
    let name = capitalized(&finding.name);
    let since = minute(problem.since.0);
    let mut text = match problem.ended_at {
        _ if finding.severity == Severity::Incident => {
            return format!("{name} at {since}: {}.", finding.cause);
        }
        Some(end) => {
            return format!(
                "Ended: {}, from {since} to {}.",
                finding.name,
                minute(end.0)
            );
        }
        None => format!("{name}, since {since}: {}", finding.cause),
    };
    if !finding.affected.is_empty() {
        text += &format!("\nAffected: {}", finding.affected);
    }
    text += &format!("\nNext step: {}", finding.next_step);
    for command in &finding.commands {
        text += &format!("\n    {command}");
    }
    if problem.has_relapsed {
        text += "\nIt has come back, so its end is reported only after an hour without it.";
    }
    text
}

pub fn body(bulletin: &Bulletin) -> String {
    let mut paragraphs = Vec::from_iter(bulletin.problems.iter().map(paragraph));
    if bulletin.omitted > 0 {
        let rest = plural(bulletin.omitted as usize, "other change");
        paragraphs.push(format!("This message leaves out {rest}."));
    }
    paragraphs.join("\n\n")
}
