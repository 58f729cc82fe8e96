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
use nube_types::{BackupId, Name, ProjectId, TimestampMs, lineage};

use super::{Class, Coursework, Purpose};
use crate::cluster::node::bounded;
use crate::cluster::{operation, problem, trust};
use crate::compute::instance::sleep::hold;
use crate::compute::lab;
use crate::storage::backup::{self, protection};
use crate::storage::loss::OwnDisk;
use crate::table::Record;
use crate::{Instance, Outcome, Refusal, State, resource};

/// A backup that is finished this long after the deadline is late.
const LATE_MS: u64 = 15 * 60_000;
const RETRY_MS: u64 = 10_000;
/// A server whose host answers is released after this time, even if no backup has succeeded.
const RETRY_WINDOW_MS: u64 = 10 * 60_000;
/// A collection waits this long for a host that is down.
const HOST_WAIT_MS: u64 = 24 * 3_600_000;
/// A collection that begins this long after its deadline, as after an outage of the controllers, is late.
const BEGIN_DELAY_MS_MAX: u64 = 60_000;
const DISK_MISSING: &str = "the server's disk was missing on its host";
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
    /// A deadline in the past begins the collection at once.
    #[n(3)]
    pub deadline: TimestampMs,
    /// The state machine sets this, and ignores it in a command.
    #[n(4)]
    pub has_begun: bool,
    /// The servers may have run between the deadline and this time, so each backup from then on is
    /// late. The state machine sets this too.
    #[n(5)]
    pub late_since: Option<TimestampMs>,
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

impl Submission {
    fn waiting_since(now: TimestampMs) -> Self {
        Self::Waiting {
            since: now,
            retry_at: now,
            problem: String::new(),
        }
    }
}

impl Collection {
    /// Returns whether a backup of this time may have changes from after the deadline.
    pub fn is_late(&self, saved_at: TimestampMs) -> bool {
        saved_at.since_ms(self.deadline) > LATE_MS
            || self.late_since.is_some_and(|since| saved_at >= since)
    }

    /// Returns a project's result for each server, by its name in the lab. There is none if the project
    /// was not in the class at the deadline.
    pub fn submissions<'a>(
        &self,
        state: &'a State,
        project: ProjectId,
    ) -> Vec<(&'a str, &'a Submission)> {
        let submissions = state
            .coursework
            .get(&project)
            .into_iter()
            .flat_map(|coursework| &coursework.submissions);
        submissions
            .filter(|((id, _), _)| *id == self.id)
            .map(|((_, server), submission)| (server.as_str(), submission))
            .collect()
    }
}

impl Coursework {
    /// Returns when the server's longest wait began, and when its next attempt is due.
    fn waiting(&self, server: &str) -> Option<(TimestampMs, TimestampMs)> {
        let times =
            self.submissions
                .iter()
                .filter_map(|((_, name), submission)| match submission {
                    Submission::Waiting {
                        since, retry_at, ..
                    } if name == server => Some((*since, *retry_at)),
                    _ => None,
                });
        times.min()
    }
}

/// Returns whether the instance must stay as it is, because its work is not collected yet.
pub fn is_being_collected(state: &State, instance: &Instance) -> bool {
    state
        .coursework
        .get(&instance.project)
        .is_some_and(|coursework| {
            super::name_of(state, instance).is_some_and(|name| coursework.waiting(name).is_some())
        })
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
        late_since: None,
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
            if now.since_ms(collection.deadline) > BEGIN_DELAY_MS_MAX {
                collection.late_since.get_or_insert(now);
            }
            due.push(collection.id);
        }
    }
    let students = class.students(state);
    super::store(state, class);
    if due.is_empty() {
        return;
    }
    let waiting = Submission::waiting_since(now);
    for project in students {
        let names = expected_servers(state, project);
        let to_hold = super::servers(state, project)
            .into_iter()
            .map(|(_, server)| server)
            .filter(|server| hold::is_possible(state, server));
        let to_hold = Vec::from_iter(to_hold.cloned());

        super::update_coursework(state, project, |coursework| {
            for id in &due {
                coursework.submissions.extend(
                    names
                        .iter()
                        .map(|name| ((*id, name.clone()), waiting.clone())),
                );
            }
        });
        for server in to_hold {
            crate::billing::budget::close_unproven(state, &server);
            hold::begin(state, server);
        }
        attempt(state, project);
    }
}

/// Marks the class's collections with these ids as late from now on.
fn mark_late(state: &mut State, class: &Class, ids: &[u64]) {
    let now = state.time;
    state.classes.update(&class.key(), |class| {
        for collection in &mut class.collections {
            if ids.contains(&collection.id) {
                collection.late_since.get_or_insert(now);
            }
        }
    });
}

/// Marks the collections that a restored cluster makes again, after their servers were released.
pub(super) fn review_restore(state: &mut State, class: &Class) {
    let students = class.students(state);
    let is_unfinished = |collection: &&Collection| {
        let mut submissions = students
            .iter()
            .flat_map(|project| collection.submissions(state, *project));
        !collection.has_begun
            || submissions.any(|(_, submission)| matches!(submission, Submission::Waiting { .. }))
    };
    let due = class
        .collections
        .iter()
        .filter(|collection| collection.deadline <= state.time);
    let ids = Vec::from_iter(due.filter(is_unfinished).map(|collection| collection.id));
    mark_late(state, class, &ids);
}

/// Makes the collections wait for an adopted server again, if they have given it up while the state
/// did not know where its disk was, or on which image.
pub(super) fn reopen(state: &mut State, server: &Instance) {
    let project = server.project;
    let class = super::of_child(state, project).cloned();
    let name = super::name_of(state, server).map(str::to_owned);
    let Some((class, name)) = class.zip(name) else {
        return;
    };
    let was_given_up = |collection: &&Collection| {
        let key = (collection.id, name.clone());
        let coursework = state.coursework.get(&project);
        match coursework.and_then(|coursework| coursework.submissions.get(&key)) {
            Some(Submission::Missing(cause)) => {
                let is_settled = cause == DISK_MISSING || cause.contains(lineage::OTHER_IMAGE);
                is_settled || collection.late_since.is_some()
            }
            _ => false,
        }
    };
    let given_up = class.collections.iter().filter(was_given_up);
    let ids = Vec::from_iter(given_up.map(|collection| collection.id));
    mark_late(state, &class, &ids);
    let waiting = Submission::waiting_since(state.time);
    for id in ids {
        super::update_coursework(state, project, |coursework| {
            coursework
                .submissions
                .insert((id, name.clone()), waiting.clone());
        });
    }
}

/// Returns the names under which a collection has results. A server of the lab that the student lacks
/// has one too, and so has a student without any server.
fn expected_servers(state: &State, project: ProjectId) -> BTreeSet<String> {
    let servers = super::servers(state, project).into_iter();
    let mut names = BTreeSet::from_iter(servers.map(|(name, _)| name.to_owned()));
    if let Some(Ok((definition, _))) =
        lab::copy_in(state, project).map(|copy| copy.definition(state))
    {
        let defined = definition.servers.iter();
        names.extend(defined.map(|server| server.name.to_string()));
    }
    if names.is_empty() {
        names.insert(String::new());
    }
    names
}

/// Returns the names of the servers whose backup should be started now.
pub(super) fn due_servers(state: &State, coursework: &Coursework) -> BTreeSet<String> {
    let is_waiting = |submission: &Submission| matches!(submission, Submission::Waiting { .. });
    let waiting = coursework
        .submissions
        .iter()
        .filter(|(_, submission)| is_waiting(submission));
    let is_due = |name: &&String| {
        let server = super::server_named(state, coursework.project, name);
        coursework
            .waiting(name)
            .is_some_and(|(_, retry_at)| retry_at <= state.time)
            && server.is_none_or(|server| super::running_backup(state, server).is_none())
    };
    waiting
        .map(|((_, name), _)| name)
        .filter(is_due)
        .cloned()
        .collect()
}

/// Starts the backups that the project's waiting submissions need, or gives them up.
pub(super) fn attempt(state: &mut State, project: ProjectId) {
    let due = state
        .coursework
        .get(&project)
        .map(|coursework| due_servers(state, coursework));
    for name in due.unwrap_or_default() {
        attempt_server(state, project, &name);
    }
}

fn attempt_server(state: &mut State, project: ProjectId, name: &str) {
    let Some(server) = super::server_named(state, project, name).cloned() else {
        return give_up(state, project, name, "there was no server");
    };
    if trust::is_stranded(state, &server) {
        return give_up(state, project, name, "the server was lost with its host");
    }
    // A disk that has not been used since its restore cannot be backed up, and need not be.
    if let Some(backup) = server.pending_backup() {
        return mark_collected(state, &server, backup);
    }
    if server.own_disk == Some(OwnDisk::Missing) {
        return give_up(state, project, name, DISK_MISSING);
    }
    if !super::reset::has_data(state, &server) {
        return give_up(
            state,
            project,
            name,
            "the server had no disk, or had never run with it",
        );
    }
    if !state
        .nodes
        .get(&server.node)
        .is_some_and(|host| host.reachable)
    {
        return retry_or_give_up(state, project, name, "its host does not answer");
    }
    if let Err(refusal) = super::start_backup(state, &server, Purpose::Collection(name.to_owned()))
    {
        retry_or_give_up(state, project, name, &refusal.to_string());
    }
}

fn is_being_backed_up(state: &State, server: &Instance) -> bool {
    let disk = protection::root_disk(state, server.id);
    operation::running(state).any(|running| running.disk == disk && running.as_backup().is_some())
}

/// Plans the next attempt, unless the time for attempts is over.
fn retry_or_give_up(state: &mut State, project: ProjectId, name: &str, problem: &str) {
    let coursework = state.coursework.get(&project);
    let Some((since, _)) = coursework.and_then(|coursework| coursework.waiting(name)) else {
        return;
    };
    let server = super::server_named(state, project, name);
    let host = server.and_then(|server| state.nodes.get(&server.node));
    let waited_ms = state.time.since_ms(since);
    let has_tried_enough = host.is_some_and(|host| {
        host.reachable && state.time.since_ms(since.max(host.reachable_since)) > RETRY_WINDOW_MS
    });
    // A student's own backup of the disk only delays that of the class.
    let is_delayed = server.is_some_and(|server| is_being_backed_up(state, server));
    if (has_tried_enough && !is_delayed) || waited_ms > HOST_WAIT_MS {
        return give_up(state, project, name, problem);
    }

    // The pause grows with the wait, so that a host that is down causes few entries.
    let pause_ms = RETRY_MS.max(waited_ms / 20);
    let waiting = Submission::Waiting {
        since,
        retry_at: TimestampMs(state.time.0.saturating_add(pause_ms)),
        problem: bounded(problem),
    };
    replace_waiting(state, project, name, &waiting);
}

fn give_up(state: &mut State, project: ProjectId, name: &str, cause: &str) {
    replace_waiting(state, project, name, &Submission::Missing(bounded(cause)));
    let subject = format!(
        "work of {} {name}",
        crate::billing::account::project_name(state, project)
    );
    let parent = crate::identity::child::payer(state, project);
    problem::record_incident(
        state,
        parent,
        subject.trim_end().to_owned(),
        format!("it was not collected: {cause}"),
    );
}

fn replace_waiting(state: &mut State, project: ProjectId, name: &str, result: &Submission) {
    state.coursework.update(&project, |coursework| {
        for ((_, server), submission) in &mut coursework.submissions {
            if server == name && matches!(submission, Submission::Waiting { .. }) {
                *submission = result.clone();
            }
        }
    });
}

/// Makes the backup the result of the server's waiting submissions.
pub(crate) fn mark_collected(state: &mut State, server: &Instance, backup: BackupId) {
    if let Some(name) = super::name_of(state, server).map(str::to_owned) {
        replace_waiting(state, server.project, &name, &Submission::Collected(backup));
    }
}

/// Returns whether a collection or an undo needs the backup.
pub(crate) fn is_needed(state: &State, backup: &crate::Backup) -> bool {
    let coursework = state.coursework.get(&backup.project);
    coursework.is_some_and(|coursework| needed_backups(coursework).contains(&backup.id))
}

pub(super) fn after_backup(
    state: &mut State,
    project: ProjectId,
    name: &str,
    result: Result<BackupId, &str>,
) {
    match result {
        Ok(backup) => replace_waiting(state, project, name, &Submission::Collected(backup)),
        Err(problem) => retry_or_give_up(state, project, name, problem),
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
            coursework
                .submissions
                .retain(|(collection, _), _| *collection != id);
        });
        backup::delete_unneeded_of_class(state, project);
    }
    super::store(state, class);
}
