//! [`Class`] holds a class's settings, and [`Coursework`] each student's results. Both records appear
//! at their first use, and end with the students' projects.

pub mod assistant;
pub mod collection;
pub mod exam;
pub mod handout;
pub mod reset;

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use nube_types::{BackupId, InstanceId, Name, OperationId, ProjectId};

use self::collection::{Collection, Submission};
use self::exam::Exam;
use self::handout::{Delivery, Handout};
use self::reset::{ReplacedDisk, Replacement};
use crate::billing::account;
use crate::cluster::event::Note;
use crate::compute::lab;
use crate::compute::timetable::Timetable;
use crate::identity::child::{self, Child};
use crate::identity::project::closure;
use crate::storage::backup::job::{self, StartBackup};
use crate::storage::backup::protection;
use crate::table::Record;
use crate::{Command, DesiredState, Instance, Outcome, Refusal, State};

const FOLDER_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Class {
    #[n(0)]
    pub parent: ProjectId,
    #[n(1)]
    pub name: Name,
    /// The e-mail addresses of its assistants.
    #[n(2)]
    pub assistants: BTreeSet<String>,
    #[n(3)]
    pub hours: Option<Timetable>,
    /// The oldest comes first, so that a later file replaces an earlier one.
    #[n(4)]
    pub handouts: Vec<Handout>,
    #[n(5)]
    pub collections: Vec<Collection>,
    /// The last exam that was set for the whole class. Students who join later get its times.
    #[n(6)]
    pub exam: Option<Exam>,
    /// When binding hours were last replaced or removed.
    #[n(7)]
    pub binding_changed_at: Option<nube_types::TimestampMs>,
}

impl Record for Class {
    type Key = (ProjectId, String);

    fn key(&self) -> Self::Key {
        (self.parent, self.name.to_string())
    }
}

/// What its class has done with one student's or team's project.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Coursework {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub exam: Option<Exam>,
    /// The last attempt for each handout, by the handout's id and the [server's name](servers).
    #[n(2)]
    pub deliveries: BTreeMap<(u64, String), Delivery>,
    /// The result of each collection that has begun, by its id and the [server's name](servers).
    #[n(3)]
    pub submissions: BTreeMap<(u64, String), Submission>,
    /// The oldest comes first.
    #[n(4)]
    pub replaced_disks: Vec<ReplacedDisk>,
    /// The cause, if the last reset has failed.
    #[n(5)]
    pub reset_problem: String,
    /// The cables that each replaced disk of a lab's server had.
    #[n(6)]
    pub replaced_cables: BTreeMap<nube_types::BackupId, lab::Server>,
    /// The server that the student had when the class changed from an image to a lab. It keeps its quota.
    #[n(7)]
    pub server_before_lab: Option<InstanceId>,
}

impl Record for Coursework {
    type Key = ProjectId;

    fn key(&self) -> ProjectId {
        self.project
    }
}

/// Who asks to replace a disk. Neither a student's delete protection nor their running operations
/// prevent what the class asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    Project,
    Class,
}

/// Why a class backs a server up. Neither the student's quota nor their limits prevent that.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Purpose {
    /// The text is the [server's name](servers).
    #[n(0)]
    Collection(#[n(0)] String),
    #[n(1)]
    Reset(#[n(0)] InstanceId, #[n(1)] Replacement),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeClass {
    #[n(0)]
    pub parent: ProjectId,
    #[n(1)]
    pub class: Name,
    #[n(2)]
    pub change: ClassEdit,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ClassEdit {
    #[n(0)]
    AddAssistant(#[n(0)] String),
    #[n(1)]
    RemoveAssistant(#[n(0)] String),
    #[n(2)]
    HandOut(#[n(0)] Handout),
    #[n(3)]
    WithdrawHandout(#[n(0)] u64),
    #[n(4)]
    Collect(#[n(0)] Collection),
    #[n(5)]
    DeleteCollection(#[n(0)] u64),
    /// An empty set of children stands for all. `None` ends the chosen students' exam.
    #[n(6)]
    SetExam(#[n(0)] BTreeSet<ProjectId>, #[n(1)] Option<Exam>),
}

impl ClassEdit {
    pub fn only_removes(&self) -> bool {
        matches!(
            self,
            Self::RemoveAssistant(_)
                | Self::WithdrawHandout(_)
                | Self::DeleteCollection(_)
                | Self::SetExam(_, None)
        )
    }
}

/// Returns the records of a project's classes. A class that has used none of this has no record.
pub fn of_parent(state: &State, parent: ProjectId) -> impl Iterator<Item = &Class> {
    let classes = state.classes.range_from((parent, String::new()));
    classes.take_while(move |class| class.parent == parent)
}

/// Returns the record of the class in which the project has a seat.
pub fn of_child(state: &State, project: ProjectId) -> Option<&Class> {
    let child = child::get(state, project)?;
    let name = &child.seat.as_ref()?.class;
    state.classes.get(&(child.parent, name.to_string()))
}

/// Returns the class's children, with those that were removed and are not deleted yet.
pub fn seats<'a>(
    state: &'a State,
    parent: ProjectId,
    name: &Name,
) -> impl Iterator<Item = &'a Child> + use<'a> {
    let name = name.clone();
    child::living(state, parent)
        .filter(move |child| child.seat.as_ref().is_some_and(|seat| seat.class == name))
}

/// Returns the class's record, which is empty if it has none yet.
pub fn find(state: &State, parent: ProjectId, name: &Name) -> Result<Class, Refusal> {
    if seats(state, parent, name).next().is_none() {
        let rule = format!("this project has no class `{name}`");
        return Err(Refusal::invalid("class_name", rule));
    }
    let stored = state.classes.get(&(parent, name.to_string()));
    Ok(stored.cloned().unwrap_or(Class {
        parent,
        name: name.clone(),
        assistants: BTreeSet::new(),
        hours: None,
        handouts: Vec::new(),
        collections: Vec::new(),
        exam: None,
        binding_changed_at: None,
    }))
}

/// Returns the servers that the class acts on, with their names in its lab. Without a lab, that is the
/// one [`server`], whose name is empty.
pub fn servers(state: &State, project: ProjectId) -> Vec<(&str, &Instance)> {
    match lab::copy_in(state, project) {
        Some(copy) => lab::members(state, copy.id),
        None => Vec::from_iter(server(state, project).map(|server| ("", server))),
    }
}

fn server_named<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Instance> {
    let mut servers = servers(state, project).into_iter();
    servers.find_map(|(listed, server)| (listed == name).then_some(server))
}

/// Returns the instance's name among [`servers`], if it is one of them.
pub(crate) fn name_of<'a>(state: &'a State, instance: &Instance) -> Option<&'a str> {
    let mut servers = servers(state, instance.project).into_iter();
    servers.find_map(|(name, server)| (server.id == instance.id).then_some(name))
}

/// Returns the server of a class without a lab: the project's oldest instance.
pub fn server(state: &State, project: ProjectId) -> Option<&Instance> {
    let instances = state.instances_of(project, None);
    instances
        .filter(|instance| instance.desired != DesiredState::Deleted)
        .min_by_key(|instance| instance.created_at)
}

impl Class {
    /// Returns the projects of those who are in the class now.
    pub fn students(&self, state: &State) -> Vec<ProjectId> {
        let seated = seats(state, self.parent, &self.name).filter(|child| child.removed.is_none());
        seated
            .map(|child| child.project)
            .filter(|project| closure::running(state, *project).is_none())
            .collect()
    }

    /// Returns the chosen students, or all for an empty choice.
    fn choose(
        &self,
        state: &State,
        chosen: &BTreeSet<ProjectId>,
    ) -> Result<Vec<ProjectId>, Refusal> {
        let mut students = self.students(state);
        students.retain(|project| chosen.is_empty() || chosen.contains(project));
        if students.len() < chosen.len() {
            return Err(Refusal::invalid(
                "children",
                "one of them is not in this class",
            ));
        }
        Ok(students)
    }
}

pub(crate) fn store(state: &mut State, class: Class) {
    let before = state.classes.get(&class.key());
    for key in before.into_iter().flat_map(Class::assistances) {
        state.derived.assistances.remove(&key);
    }
    state.derived.assistances.extend(class.assistances());
    // The parent pays for the files of handouts.
    state.derived.files.touched.insert(class.parent);
    state.classes.put(class);
}

fn update_coursework(state: &mut State, project: ProjectId, edit: impl FnOnce(&mut Coursework)) {
    let mut coursework = state
        .coursework
        .get(&project)
        .cloned()
        .unwrap_or(Coursework {
            project,
            exam: None,
            deliveries: BTreeMap::new(),
            submissions: BTreeMap::new(),
            replaced_disks: Vec::new(),
            reset_problem: String::new(),
            replaced_cables: BTreeMap::new(),
            server_before_lab: None,
        });
    edit(&mut coursework);
    state.coursework.put(coursework);
}

/// Remembers the one server of a student whose class gets its first lab.
pub(crate) fn note_first_lab(state: &mut State, project: ProjectId) {
    if let Some(id) = server(state, project).map(|server| server.id) {
        update_coursework(state, project, |coursework| {
            coursework.server_before_lab = Some(id);
        });
    }
}

fn check_folder(folder: &str) -> Result<(), Refusal> {
    let is_plain = folder.starts_with('/')
        && folder.len() <= FOLDER_BYTES_MAX
        && !folder.contains(char::is_control)
        && folder.split('/').all(|part| part != ".." && part != ".");
    if is_plain {
        return Ok(());
    }
    let rule = format!(
        "`{:.60}` is not a whole path in the servers, such as /srv/work, of at most \
         {FOLDER_BYTES_MAX} bytes and without `..`",
        folder.escape_debug().to_string()
    );
    Err(Refusal::invalid("folder", rule))
}

pub(crate) fn change(state: &mut State, command: &ChangeClass) -> Result<Outcome, Refusal> {
    let class = find(state, command.parent, &command.class)?;
    match &command.change {
        ClassEdit::AddAssistant(email) => assistant::add(state, class, email)?,
        ClassEdit::RemoveAssistant(email) => assistant::remove(state, class, email)?,
        ClassEdit::HandOut(handout) => handout::add(state, class, handout)?,
        ClassEdit::WithdrawHandout(id) => handout::withdraw(state, class, *id),
        ClassEdit::Collect(collection) => collection::add(state, class, collection)?,
        ClassEdit::DeleteCollection(id) => collection::delete(state, class, *id),
        ClassEdit::SetExam(chosen, exam) => exam::set(state, class, chosen, *exam)?,
    }
    Ok(Outcome::Done)
}

/// Returns the commands that the leader must propose.
pub(crate) fn plan(state: &State) -> impl Iterator<Item = Command> {
    let classes = state.classes.iter();
    let collecting = classes
        .filter(|class| collection::is_due(state, class))
        .map(|class| Command::BeginCollections(class.parent, class.name.clone()));
    let due = state.coursework.iter().filter(|coursework| {
        exam::is_due(state, coursework)
            || !collection::due_servers(state, coursework).is_empty()
            || reset::expired(state, coursework).is_some()
    });
    collecting.chain(due.map(|coursework| Command::AdvanceCoursework(coursework.project)))
}

/// Takes the steps that are due in a student's project.
#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn advance(state: &mut State, project: ProjectId) -> Result<Outcome, Refusal> {
    exam::advance(state, project);
    collection::attempt(state, project);
    reset::expire(state, project);
    Ok(Outcome::Done)
}

/// Returns an id for an operation that the state machine starts by itself.
fn operation_id(state: &State, server: InstanceId) -> OperationId {
    // The factor is odd, so that different log indexes give different ids.
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    OperationId(server.0 ^ state.index.wrapping_mul(SPREAD))
}

fn start_backup(state: &mut State, server: &Instance, purpose: Purpose) -> Result<(), Refusal> {
    let command = StartBackup {
        operation: operation_id(state, server.id),
        project: server.project,
        origin: protection::root_disk(state, server.id),
        name: None,
        all_disks: false,
        reads_all: false,
    };
    job::start_for_class(state, &command, purpose)
}

/// Returns the purpose of the backup that the class is making of the server.
fn running_backup<'a>(state: &'a State, server: &Instance) -> Option<&'a Purpose> {
    let disk = protection::root_disk(state, server.id);
    crate::cluster::operation::running(state)
        .filter(|operation| operation.disk == disk)
        .find_map(|operation| operation.as_backup()?.purpose.as_ref())
}

/// Continues after a class's backup has ended. The error is its problem.
pub(crate) fn after_backup(
    state: &mut State,
    project: ProjectId,
    purpose: &Purpose,
    result: Result<BackupId, &str>,
) {
    match purpose {
        Purpose::Collection(server) => collection::after_backup(state, project, server, result),
        Purpose::Reset(server, replacement) => {
            reset::after_backup(state, project, (*server, replacement), result);
        }
    }
}

/// Allows for what has happened in the servers between the cluster's backup and its restore.
pub(crate) fn review_restore(state: &mut State) {
    for class in Vec::from_iter(state.classes.iter().cloned()) {
        for project in class.students(state) {
            handout::mark_pending_unconfirmed(state, project);
        }
        collection::review_restore(state, &class);
    }
}

/// Allows for what has happened in an adopted instance while the state did not know its disk.
pub(crate) fn note_adoption(state: &mut State, id: InstanceId) {
    let Some(server) = state.instances.get(&id).cloned() else {
        return;
    };
    handout::mark_pending_unconfirmed(state, server.project);
    collection::reopen(state, &server);
}

/// Drops what belongs to a deleted child, and the class with its last child.
pub(crate) fn forget_seat(state: &mut State, parent: ProjectId, name: &Name, project: ProjectId) {
    state.coursework.remove(&project);
    let key = (parent, name.to_string());
    let is_last = || seats(state, parent, name).next().is_none();
    let Some(mut class) = state.classes.get(&key).filter(|_| is_last()).cloned() else {
        return;
    };
    let assistants = std::mem::take(&mut class.assistants);
    store(state, class);
    state.classes.remove(&key);
    for email in assistants {
        assistant::end_unless_needed(state, parent, &email);
    }
}

pub(crate) fn note(state: &State, command: &ChangeClass) -> Note {
    let class = state
        .classes
        .get(&(command.parent, command.class.to_string()));
    let (action, subject) = match &command.change {
        ClassEdit::AddAssistant(email) => ("class.assistant", format!("{email} added")),
        ClassEdit::RemoveAssistant(email) => ("class.assistant", format!("{email} removed")),
        ClassEdit::HandOut(handout) => ("class.hand_out", handout.name.clone()),
        ClassEdit::WithdrawHandout(id) => {
            let mut handouts = class.into_iter().flat_map(|class| &class.handouts);
            let name = handouts
                .find(|handout| handout.id == *id)
                .map(|handout| handout.name.clone());
            ("class.withdraw", name.unwrap_or_default())
        }
        ClassEdit::Collect(collection) => ("class.collect", collection.name.to_string()),
        ClassEdit::DeleteCollection(id) => {
            let mut collections = class.into_iter().flat_map(|class| &class.collections);
            let deleted = collections.find(|collection| collection.id == *id);
            let name = deleted.map(|collection| collection.name.to_string());
            ("class.delete_collection", name.unwrap_or_default())
        }
        ClassEdit::SetExam(_, Some(_)) => ("class.exam", "set".to_owned()),
        ClassEdit::SetExam(_, None) => ("class.exam", "ended".to_owned()),
    };
    account::note(action, state, command.parent).detail(format!("{}: {subject}", command.class))
}
