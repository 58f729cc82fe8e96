//! Converts a class, for its staff or for one of its students.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::v1;
use nube_state::Instance;
use nube_state::billing::account;
use nube_state::identity::child::seat::Attendee;
use nube_state::identity::child::{self, Child};
use nube_state::identity::class::collection::{Collection, Submission};
use nube_state::identity::class::handout::{self, Handout};
use nube_state::identity::class::{self, Class, exam};
use nube_state::identity::project::closure;
use nube_state::network::network;
use nube_state::{InstanceState, State};
use nube_types::ProjectId;

use crate::api::identity::child::{add_links, shown};
use crate::auth::Caller;
use crate::context::Context;
use crate::wire::{convert, timetable};

const PROBLEMS_NAMED_MAX: usize = 50;

pub fn for_staff(context: &Context, state: &State, caller: &Caller, class: &Class) -> v1::Class {
    let (removed, seated): (Vec<_>, Vec<_>) =
        class::seats(state, class.parent, &class.name).partition(|child| child.removed.is_some());
    let assistants = class.assistants.iter().map(|email| {
        let person = Attendee {
            email: email.clone(),
            name: String::new(),
        };
        convert::child::attendee(state, class.parent, &person)
    });
    let mut assistants = Vec::from_iter(assistants);
    add_links(context, state, caller, class.parent, &mut assistants);
    let removed = removed
        .into_iter()
        .filter(|child| closure::running(state, child.project).is_none());
    v1::Class {
        assistants,
        removed: removed
            .map(|child| shown(context, state, caller, child))
            .collect(),
        ..for_seats(context, state, caller, class, &seated)
    }
}

/// Returns `None` if the caller's project belongs to no class.
pub fn for_student(context: &Context, state: &State, caller: &Caller) -> Option<v1::Class> {
    let child = child::get(state, caller.project)?;
    let class = class::find(state, child.parent, &child.seat.as_ref()?.class).ok()?;
    let mut message = for_seats(context, state, caller, &class, &[child]);
    message.handouts.retain(|handout| handout.recipients > 0);
    // A student must not learn that their internet access may still be open.
    message
        .exams
        .iter_mut()
        .for_each(|exam| exam.unconfirmed.clear());
    Some(message)
}

fn for_seats(
    context: &Context,
    state: &State,
    caller: &Caller,
    class: &Class,
    seats: &[&Child],
) -> v1::Class {
    v1::Class {
        name: class.name.to_string(),
        hours: class.hours.as_ref().map(timetable::message),
        handouts: class
            .handouts
            .iter()
            .map(|record| handout(state, record, seats))
            .collect(),
        collections: class
            .collections
            .iter()
            .map(|record| collection(state, record, seats))
            .collect(),
        exams: exams(context, state, caller, seats),
        ..Default::default()
    }
}

/// Returns the child's team, or its one person's address, or else its name.
pub fn student(state: &State, child: &Child) -> String {
    match (child.seat.as_ref().map(|seat| &seat.team), child.people()) {
        (Some(team), _) if !team.is_empty() => team.clone(),
        (_, [person]) => person.email.clone(),
        _ => account::project_name(state, child.project),
    }
}

fn add_problem(
    problems: &mut Vec<v1::StudentProblem>,
    state: &State,
    child: &Child,
    problem: &str,
) {
    if problems.len() < PROBLEMS_NAMED_MAX {
        problems.push(v1::StudentProblem {
            student: student(state, child),
            problem: problem.to_owned(),
        });
    }
}

pub fn handout_id(handout: &Handout) -> String {
    format!("ho-{:016x}", handout.id)
}

fn handout(state: &State, handout: &Handout, seats: &[&Child]) -> v1::Handout {
    let mut message = v1::Handout {
        id: handout_id(handout),
        name: handout.name.clone(),
        folder: handout.folder.clone(),
        size_bytes: handout.archive.size_bytes,
        created_at_ms: handout.created_at.0,
        ..Default::default()
    };
    for child in seats.iter().filter(|child| handout.is_for(child.project)) {
        message.recipients += 1;
        let servers = class::servers(state, child.project);
        let progress = servers
            .iter()
            .filter(|(_, server)| !server.is_aside())
            .map(|(name, server)| progress(state, handout, name, server));
        match progress.max() {
            Some(Progress::Delivered) => message.delivered += 1,
            Some(Progress::Skipped(remark)) => {
                message.delivered += 1;
                add_problem(&mut message.problems, state, child, &remark);
            }
            Some(Progress::Copying) => message.copying += 1,
            Some(Progress::Held(problem)) => {
                add_problem(&mut message.problems, state, child, &problem)
            }
            None => add_problem(&mut message.problems, state, child, "there is no server"),
        }
    }
    message
}

/// How far a handout has come on one server. The worst of a lab's servers stands for the student.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Delivered,
    /// The server had the path already, and has kept what was there.
    Skipped(String),
    Copying,
    Held(String),
}

fn progress(state: &State, handout: &Handout, name: &str, server: &Instance) -> Progress {
    let runs =
        server.state == InstanceState::Running && !server.is_asleep() && !server.is_held_asleep();
    match handout::delivery(state, server, handout) {
        Some(last) if last.has_arrived() && last.problem.is_empty() => Progress::Delivered,
        Some(last) if last.has_arrived() && handout::is_overwritten(state, server, handout) => {
            Progress::Delivered
        }
        Some(last) if last.has_arrived() => Progress::Skipped(of_server(name, &last.problem)),
        Some(last) if runs && last.failures > 0 => Progress::Held(of_server(name, &last.problem)),
        _ if runs => Progress::Copying,
        _ => Progress::Held(of_server(name, "it arrives when the server next runs")),
    }
}

/// Puts the server's name in its lab, if it has one, in front of a problem.
fn of_server(name: &str, problem: &str) -> String {
    match name.is_empty() || problem.is_empty() {
        true => problem.to_owned(),
        false => format!("{name}: {problem}"),
    }
}

fn collection(state: &State, collection: &Collection, seats: &[&Child]) -> v1::Collection {
    let mut message = v1::Collection {
        name: collection.name.to_string(),
        folder: collection.folder.clone(),
        deadline_ms: collection.deadline.0,
        begun: collection.has_begun,
        ..Default::default()
    };
    for child in seats {
        // A server that is still waited for, or else one that is missing, stands for the student.
        let submissions = collection.submissions(state, child.project).into_iter();
        let decisive = submissions.max_by_key(|(_, submission)| match submission {
            Submission::Collected(_) => 0,
            Submission::Missing(_) => 1,
            Submission::Waiting { problem, .. } => 2 + u8::from(!problem.is_empty()),
        });
        let Some((name, submission)) = decisive else {
            continue;
        };
        let (count, problem) = match submission {
            Submission::Collected(_) => (&mut message.collected, ""),
            Submission::Waiting { problem, .. } => {
                message.retrying += u32::from(!problem.is_empty());
                (&mut message.waiting, problem.as_str())
            }
            Submission::Missing(cause) => (&mut message.missing, cause.as_str()),
        };
        *count += 1;
        if !problem.is_empty() {
            add_problem(
                &mut message.problems,
                state,
                child,
                &of_server(name, problem),
            );
        }
    }
    message
}

fn exams(context: &Context, state: &State, caller: &Caller, seats: &[&Child]) -> Vec<v1::Exam> {
    let mut by_times = BTreeMap::new();
    for child in seats {
        let Some(exam) = exam::get(state, child.project) else {
            continue;
        };
        let times = (exam.begins_at, exam.ends_at, exam.is_running);
        let message = by_times.entry(times).or_insert_with(|| v1::Exam {
            begins_at_ms: exam.begins_at.0,
            ends_at_ms: exam.ends_at.0,
            running: exam.is_running,
            ..Default::default()
        });
        message.students.push(student(state, child));
        let hosts = unconfirmed_hosts(context, state, child.project);
        if exam.is_running && !hosts.is_empty() {
            let hosts = match caller.sees_hosts() {
                true => Vec::from_iter(hosts).join(" and "),
                false => nube_present::text::plural(hosts.len(), "host"),
            };
            message.unconfirmed.push(v1::StudentProblem {
                student: student(state, child),
                problem: format!("no confirmation from {hosts}, so the internet may still be open"),
            });
        }
    }
    by_times.into_values().collect()
}

/// Returns the names of the hosts that have one of the project's networks, and have not cut it off.
fn unconfirmed_hosts<'a>(
    context: &Context,
    state: &'a State,
    project: ProjectId,
) -> BTreeSet<&'a str> {
    let networks = network::of_project(state, project);
    let pairs =
        networks.flat_map(|record| network::hosts(state, record.id).map(|node| (node, record.id)));
    pairs
        .filter_map(|(node, network)| Some((state.nodes.get(&node)?, network)))
        .filter(|(host, network)| {
            !host.reachable || !context.agents.has_cut_off(host.facts.id, *network)
        })
        .filter(|(host, _)| !host.trust.gone)
        .map(|(host, _)| host.facts.name.as_str())
        .collect()
}
