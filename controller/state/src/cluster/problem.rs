//! What is wrong now, and who has been told. The leader runs the health checks and proposes their
//! changes. A project's problems are its servers that are down.
//!
//! ```text
//! found ── lasts ──► beginning announced ── ends, stays away ──► end announced ──► forgotten
//!   │                        ▲                                        │
//!   └─ ends ──► forgotten    └────────── found again: a relapse ──────┘
//! ```

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::{PROBLEM_BEGINS_MS, PROBLEM_ENDS_MS, PROBLEM_RELAPSE_MS, PROBLEMS_MAX};
use nube_types::{Name, ProjectId, TimestampMs};

use crate::billing::account;
use crate::cluster::node::bounded;
use crate::cluster::version;
use crate::identity::child;
use crate::site::mail::{self, Topic};
use crate::site::webhook::{self, Notice};
use crate::table::Record;
use crate::{Outcome, Refusal, State};

/// A bulletin describes this many problems, and counts the rest.
const DESCRIBED_MAX: usize = 20;
/// A finding suggests at most this many commands.
const COMMANDS_MAX: usize = 4;

/// Who is told: a project's admins, or with `None` the cluster's.
pub type Audience = Option<ProjectId>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Severity {
    /// Something has happened and is over, such as a restart for maintenance.
    #[n(0)]
    Incident,
    #[n(1)]
    Warning,
    #[n(2)]
    Failure,
}

/// The result of a health check that has not passed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Finding {
    /// The name identifies the problem for its audience.
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub severity: Severity,
    #[n(2)]
    pub cause: String,
    #[n(3)]
    pub affected: String,
    #[n(4)]
    pub next_step: String,
    #[n(5)]
    pub commands: Vec<String>,
}

/// What the audience was last told about a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Announced {
    #[n(0)]
    Nothing,
    #[n(1)]
    Beginning(#[n(0)] Severity),
    #[n(2)]
    End,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Problem {
    #[n(0)]
    pub audience: Audience,
    #[n(1)]
    pub finding: Finding,
    #[n(2)]
    pub since: TimestampMs,
    /// The record outlives the problem, so that a relapse is recognized.
    #[n(3)]
    pub ended_at: Option<TimestampMs>,
    #[n(4)]
    pub announced: Announced,
    #[n(5)]
    pub has_relapsed: bool,
}

impl Record for Problem {
    type Key = (Audience, String);

    fn key(&self) -> Self::Key {
        (self.audience, self.finding.name.clone())
    }
}

/// One message about all problems of an audience that have begun or ended since the last one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Bulletin {
    /// The worst come first.
    #[n(0)]
    pub problems: Vec<Problem>,
    #[n(1)]
    pub omitted: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ChangeProblems {
    /// These are new, or have changed.
    #[n(0)]
    Found(#[n(0)] Vec<Finding>),
    /// The checks of these names pass again.
    #[n(1)]
    Ended(#[n(0)] Vec<String>),
    /// Queues a bulletin if one is due, and forgets old problems.
    #[n(2)]
    Announce,
}

impl Finding {
    /// Returns the finding as it is stored.
    pub fn bounded(&self) -> Self {
        let commands = self.commands.iter().take(COMMANDS_MAX);
        Self {
            name: bounded(&self.name),
            severity: self.severity,
            cause: bounded(&self.cause),
            affected: bounded(&self.affected),
            next_step: bounded(&self.next_step),
            commands: commands.map(|command| bounded(command)).collect(),
        }
    }
}

impl Problem {
    pub fn is_open(&self) -> bool {
        self.ended_at.is_none()
    }

    fn has_been_over_for(&self, ms: u64, now: TimestampMs) -> bool {
        self.ended_at.is_some_and(|at| now.since_ms(at) >= ms)
    }

    /// Returns whether the next bulletin mentions it.
    fn is_for_bulletin(&self, now: TimestampMs) -> bool {
        match (self.announced, self.is_open()) {
            (Announced::Beginning(severity), true) => self.finding.severity > severity,
            (Announced::Beginning(_), false) => {
                !self.has_relapsed || self.has_been_over_for(PROBLEM_RELAPSE_MS, now)
            }
            (Announced::Nothing, is_open) => is_open,
            (Announced::End, _) => false,
        }
    }

    /// Returns whether it has waited long enough to cause a bulletin.
    fn is_due(&self, now: TimestampMs) -> bool {
        let has_waited = match self.is_open() {
            true => now.since_ms(self.since) >= PROBLEM_BEGINS_MS,
            false => self.has_been_over_for(PROBLEM_ENDS_MS, now),
        };
        has_waited && self.is_for_bulletin(now)
    }

    fn may_be_forgotten(&self, now: TimestampMs) -> bool {
        match self.announced {
            Announced::Nothing => self.has_been_over_for(PROBLEM_BEGINS_MS, now),
            Announced::Beginning(_) => false,
            Announced::End => self.has_been_over_for(PROBLEM_RELAPSE_MS, now),
        }
    }
}

fn records(state: &State, audience: Audience) -> impl Iterator<Item = &Problem> {
    let from_first = state.problems.range_from((audience, String::new()));
    from_first.take_while(move |problem| problem.audience == audience)
}

/// Returns the problems of an audience that have not ended, by name.
pub fn open(state: &State, audience: Audience) -> impl Iterator<Item = &Problem> {
    records(state, audience).filter(|problem| problem.is_open())
}

/// Returns the audiences for which [`ChangeProblems::Announce`] has something to do.
pub fn due(state: &State) -> BTreeSet<Audience> {
    let now = state.time;
    let problems = state.problems.iter();
    problems
        .filter(|problem| problem.is_due(now) || problem.may_be_forgotten(now))
        .map(|problem| problem.audience)
        .collect()
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn change(
    state: &mut State,
    audience: Audience,
    change: ChangeProblems,
) -> Result<Outcome, Refusal> {
    match change {
        ChangeProblems::Found(findings) => {
            for finding in &findings {
                record(state, audience, finding.bounded());
            }
        }
        ChangeProblems::Ended(names) => {
            let now = state.time;
            for name in names {
                state.problems.update(&(audience, name), |problem| {
                    problem.ended_at.get_or_insert(now);
                });
            }
        }
        ChangeProblems::Announce => announce(state, audience),
    }
    Ok(Outcome::Done)
}

/// Stores a finding as an open problem. A new one is dropped if the audience has too many.
fn record(state: &mut State, audience: Audience, finding: Finding) {
    let known = state.problems.get(&(audience, finding.name.clone()));
    if !known.is_some_and(Problem::is_open) && open(state, audience).count() >= PROBLEMS_MAX {
        return;
    }
    let problem = match known {
        Some(known) if known.announced != Announced::End => Problem {
            finding,
            ended_at: None,
            ..known.clone()
        },
        _ => Problem {
            audience,
            finding,
            since: state.time,
            ended_at: None,
            announced: Announced::Nothing,
            has_relapsed: known.is_some(),
        },
    };
    state.problems.put(problem);
}

/// Tells a project of something that has happened to it, in its next bulletin.
pub(crate) fn record_incident(state: &mut State, project: ProjectId, name: String, cause: String) {
    record_incident_for(state, Some(project), name, cause);
}

/// Tells a project that a disk has lost data, as `TOPIC of DISK`. The parent of a child is told too,
/// because a teacher must know what the students have lost.
pub(crate) fn record_loss(
    state: &mut State,
    project: ProjectId,
    topic: &str,
    disk: &Name,
    cause: String,
) {
    if version::current(state) >= version::V4
        && let Some(parent) = child::parent_of(state, project)
    {
        let name = format!(
            "{topic} of {}/{disk}",
            account::project_name(state, project)
        );
        record_incident(state, parent, name, cause.clone());
    }
    record_incident(state, project, format!("{topic} of {disk}"), cause);
}

/// Like [`record_incident`], for any audience.
pub(crate) fn record_incident_for(
    state: &mut State,
    audience: Audience,
    name: String,
    cause: String,
) {
    if version::current(state) < version::V3 {
        return;
    }
    let finding = Finding {
        name,
        severity: Severity::Incident,
        cause,
        affected: String::new(),
        next_step: String::new(),
        commands: Vec::new(),
    };
    state.problems.put(Problem {
        audience,
        finding: finding.bounded(),
        since: state.time,
        ended_at: Some(state.time),
        announced: Announced::Beginning(Severity::Incident),
        has_relapsed: false,
    });
}

/// Sends one bulletin if any problem of the audience is due, and forgets the old problems.
fn announce(state: &mut State, audience: Audience) {
    let now = state.time;
    let problems = Vec::from_iter(records(state, audience).cloned());
    let is_due = problems.iter().any(|problem| problem.is_due(now));
    let mut mentioned = Vec::new();
    for mut problem in problems {
        if problem.may_be_forgotten(now) {
            state.problems.remove(&problem.key());
        } else if is_due && problem.is_for_bulletin(now) {
            problem.announced = match problem.is_open() {
                true => Announced::Beginning(problem.finding.severity),
                false => Announced::End,
            };
            state.problems.put(problem.clone());
            mentioned.push(problem);
        }
    }
    if mentioned.is_empty() {
        return;
    }
    mentioned
        .sort_by_key(|problem| std::cmp::Reverse((problem.is_open(), problem.finding.severity)));
    let omitted = mentioned.len().saturating_sub(DESCRIBED_MAX);
    mentioned.truncate(DESCRIBED_MAX);
    let bulletin = Bulletin {
        problems: mentioned,
        omitted: u32::try_from(omitted).unwrap_or(u32::MAX),
    };
    send(state, audience, Notice::Problems(bulletin));
}

fn send(state: &mut State, audience: Audience, notice: Notice) {
    match audience {
        Some(project) if state.projects.get(&project).is_none() => {}
        Some(project) => {
            webhook::queue_for_all(state, audience, &notice);
            mail::notify(state, project, Topic::Notice(notice));
        }
        None => {
            webhook::queue_for_all(state, audience, &notice);
            mail::queue(state, None, Topic::Notice(notice));
        }
    }
}
