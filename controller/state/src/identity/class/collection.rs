//! Collects the students' work. At the deadline each server is held asleep until it is backed up, so
//! that the last in the queue gets no more time than the first. A download reads those backups.
//!
//! ```text
//! planned ──► waiting ──► collected
//!              │  ▲ retry
//!              └──┴─────► missing
//! ```

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::COLLECTIONS_PER_CLASS_MAX;
use nube_types::{BackupId, Name, ProjectId, TimestampMs};

use super::{Class, Coursework, Purpose};
use crate::cluster::node::bounded;
use crate::cluster::{problem, trust};
use crate::compute::instance::sleep::hold;
use crate::storage::backup;
use crate::{Instance, Outcome, Refusal, State, resource};

const RETRY_MS: u64 = 10_000;
/// A server whose host answers is released after this time, even if no backup has succeeded.
const RETRY_WINDOW_MS: u64 = 10 * 60_000;
/// A collection waits this long for a host that is down.
const HOST_WAIT_MS: u64 = 24 * 3_600_000;
/// A deadline that lies further ahead is taken for a mistyped year.
const AHEAD_MS_MAX: u64 = 366 * 86_400_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Collection {
    /// The proposer generates the id.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub folder: String,
    /// A time in the past means at once.
    #[n(3)]
    pub deadline: TimestampMs,
    /// The state machine sets this, and ignores it in a command.
    #[n(4)]
    pub has_begun: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Submission {
    #[n(0)]
    Waiting {
        #[n(0)]
        since: TimestampMs,
        #[n(1)]
        retry_at: TimestampMs,
        /// The problem of the last attempt, or empty.
        #[n(2)]
        problem: String,
    },
    #[n(1)]
    Collected(#[n(0)] BackupId),
    /// The text is the cause.
    #[n(2)]
    Missing(#[n(0)] String),
}

impl Collection {
    /// Returns a project's result, or `None` if it was not in the class at the deadline.
    pub fn submission<'a>(&self, state: &'a State, project: ProjectId) -> Option<&'a Submission> {
        state.coursework.get(&project)?.submissions.get(&self.id)
    }
}

impl Coursework {
    /// Returns when the longest wait began, and when its next attempt is due.
    fn waiting(&self) -> Option<(TimestampMs, TimestampMs)> {
        let times = self
            .submissions
            .values()
            .filter_map(|submission| match submission {
                Submission::Waiting {
                    since, retry_at, ..
                } => Some((*since, *retry_at)),
                _ => None,
            });
        times.min()
    }
}

/// Returns whether the instance must stay as it is, because its work is not collected yet.
pub fn is_being_collected(state: &State, instance: &Instance) -> bool {
    let coursework = state.coursework.get(&instance.project);
    coursework.is_some_and(|coursework| coursework.waiting().is_some())
        && super::server(state, instance.project).is_some_and(|server| server.id == instance.id)
}

/// Plans a collection. One that has the same name and has not begun is replaced.
pub(super) fn add(
    state: &mut State,
    mut class: Class,
    collection: &Collection,
) -> Result<(), Refusal> {
    super::check_folder(&collection.folder)?;
    if collection.deadline.since_ms(state.time) > AHEAD_MS_MAX {
        return Err(Refusal::invalid("deadline_ms", "at most a year ahead"));
    }
    class
        .collections
        .retain(|other| other.has_begun || other.name != collection.name);
    if class
        .collections
        .iter()
        .any(|other| other.name == collection.name)
    {
        let rule = format!(
            "`{}` was collected already; choose another name",
            collection.name
        );
        return Err(Refusal::invalid("name", rule));
    }
    if class
        .collections
        .iter()
        .any(|other| other.id == collection.id)
    {
        return Err(Refusal::IdTaken(collection.id.to_string()));
    }
    let limit_name = "collections in a class; download and delete one first";
    resource::check_room(
        limit_name,
        class.collections.len(),
        COLLECTIONS_PER_CLASS_MAX,
    )?;
    class.collections.push(Collection {
        deadline: collection.deadline.max(state.time),
        has_begun: false,
        ..collection.clone()
    });
    begin_due(state, class);
    Ok(())
}

pub(super) fn is_due(state: &State, class: &Class) -> bool {
    let mut collections = class.collections.iter();
    collections.any(|collection| !collection.has_begun && collection.deadline <= state.time)
}

pub(crate) fn begin(state: &mut State, parent: ProjectId, name: Name) -> Result<Outcome, Refusal> {
    let class = super::find(state, parent, &name)?;
    begin_due(state, class);
    Ok(Outcome::Done)
}

/// Stores the class, and begins its collections that are due.
fn begin_due(state: &mut State, mut class: Class) {
    let now = state.time;
    let mut due = Vec::new();
    for collection in &mut class.collections {
        if !collection.has_begun && collection.deadline <= now {
            collection.has_begun = true;
            due.push(collection.id);
        }
    }
    let students = class.students(state);
    super::store(state, class);
    if due.is_empty() {
        return;
    }
    let waiting = Submission::Waiting {
        since: now,
        retry_at: now,
        problem: String::new(),
    };
    for project in students {
        super::update_coursework(state, project, |coursework| {
            coursework
                .submissions
                .extend(due.iter().map(|id| (*id, waiting.clone())));
        });
        let server =
            super::server(state, project).filter(|server| hold::is_possible(state, server));
        if let Some(server) = server.cloned() {
            crate::billing::budget::close_unproven(state, &server);
            hold::begin(state, server);
        }
        attempt(state, project);
    }
}

pub(super) fn needs_attempt(state: &State, coursework: &Coursework) -> bool {
    coursework
        .waiting()
        .is_some_and(|(_, retry_at)| retry_at <= state.time)
        && super::running_backup(state, coursework.project).is_none()
}

/// Starts the backup that the project's waiting submissions need, or gives them up.
pub(super) fn attempt(state: &mut State, project: ProjectId) {
    let coursework = state.coursework.get(&project);
    if !coursework.is_some_and(|coursework| needs_attempt(state, coursework)) {
        return;
    }
    let Some(server) = super::server(state, project).cloned() else {
        return give_up(state, project, "there was no server");
    };
    if trust::is_stranded(state, &server) {
        return give_up(state, project, "the server was lost with its host");
    }
    // A disk that has not been used since its restore cannot be backed up, and need not be.
    if let Some(backup) = server.pending_backup() {
        return mark_collected(state, project, backup);
    }
    if !super::reset::has_data(state, &server) {
        return give_up(
            state,
            project,
            "the server had no disk, or had never run with it",
        );
    }
    if !state
        .nodes
        .get(&server.node)
        .is_some_and(|host| host.reachable)
    {
        return retry_or_give_up(state, project, "its host does not answer");
    }
    if let Err(refusal) = super::start_backup(state, &server, Purpose::Collection) {
        retry_or_give_up(state, project, &refusal.to_string());
    }
}

/// Plans the next attempt, unless the time for attempts is over.
fn retry_or_give_up(state: &mut State, project: ProjectId, problem: &str) {
    let Some((since, _)) = state.coursework.get(&project).and_then(Coursework::waiting) else {
        return;
    };
    let host = super::server(state, project).and_then(|server| state.nodes.get(&server.node));
    let waited_ms = state.time.since_ms(since);
    let has_tried_enough = host.is_some_and(|host| {
        host.reachable && state.time.since_ms(since.max(host.reachable_since)) > RETRY_WINDOW_MS
    });
    if has_tried_enough || waited_ms > HOST_WAIT_MS {
        return give_up(state, project, problem);
    }
    // The pause grows with the wait, so that a host that is down causes few entries.
    let pause_ms = RETRY_MS.max(waited_ms / 20);
    let waiting = Submission::Waiting {
        since,
        retry_at: TimestampMs(state.time.0.saturating_add(pause_ms)),
        problem: bounded(problem),
    };
    replace_waiting(state, project, &waiting);
}

fn give_up(state: &mut State, project: ProjectId, cause: &str) {
    replace_waiting(state, project, &Submission::Missing(bounded(cause)));
    let name = format!(
        "work of {}",
        crate::billing::account::project_name(state, project)
    );
    let parent = crate::identity::child::payer(state, project);
    problem::record_incident(
        state,
        parent,
        name,
        format!("it was not collected: {cause}"),
    );
}

fn replace_waiting(state: &mut State, project: ProjectId, result: &Submission) {
    state.coursework.update(&project, |coursework| {
        for submission in coursework.submissions.values_mut() {
            if matches!(submission, Submission::Waiting { .. }) {
                *submission = result.clone();
            }
        }
    });
}

/// Makes the backup the result of the project's waiting submissions.
pub(crate) fn mark_collected(state: &mut State, project: ProjectId, backup: BackupId) {
    replace_waiting(state, project, &Submission::Collected(backup));
}

/// Returns whether a collection or an undo needs the backup.
pub(crate) fn is_needed(state: &State, backup: &crate::Backup) -> bool {
    let coursework = state.coursework.get(&backup.project);
    coursework.is_some_and(|coursework| needed_backups(coursework).contains(&backup.id))
}

pub(super) fn after_backup(state: &mut State, project: ProjectId, result: Result<BackupId, &str>) {
    match result {
        Ok(backup) => mark_collected(state, project, backup),
        Err(problem) => retry_or_give_up(state, project, problem),
    }
}

/// Returns the backups of the project that its class still needs.
pub(crate) fn needed_backups(coursework: &Coursework) -> BTreeSet<BackupId> {
    let collected = coursework
        .submissions
        .values()
        .filter_map(|submission| match submission {
            Submission::Collected(backup) => Some(*backup),
            _ => None,
        });
    collected
        .chain(coursework.replaced_disks.iter().map(|disk| disk.backup))
        .collect()
}

/// Deletes a collection with its backups, or cancels one that is planned or under way.
pub(super) fn delete(state: &mut State, mut class: Class, id: u64) {
    class.collections.retain(|collection| collection.id != id);
    let seats = super::seats(state, class.parent, &class.name);
    for project in Vec::from_iter(seats.map(|child| child.project)) {
        state.coursework.update(&project, |coursework| {
            drop(coursework.submissions.remove(&id))
        });
        backup::delete_unneeded_of_class(state, project);
    }
    super::store(state, class);
}
