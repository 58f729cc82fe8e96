//! Files that a class hands out. The leader copies each to a student's server once it runs.
//! Students work in those files, so only the first copy of a handout with `replaces` overwrites any.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::{HANDOUT_BYTES_MAX, HANDOUTS_PER_CLASS_MAX};
use nube_types::retry::Backoff;
use nube_types::{ImageId, InstanceId, OperationId, PlacementEpoch, ProjectId, TimestampMs};

use super::{Class, Purpose};
use crate::billing::account;
use crate::cluster::node::bounded;
use crate::cluster::problem;
use crate::compute::instance::admission::{self, Action};
use crate::identity::child;
use crate::storage::{released, restore, upload};
use crate::{
    Backup, Blob, DesiredState, Instance, InstanceState, Outcome, Refusal, State, resource,
};

/// The first attempts follow each other closely, because a VM's guest agent may still be starting.
const RETRIES: Backoff = Backoff::Doubling {
    first_ms: 1_000,
    max_ms: 15 * 60_000,
};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Handout {
    /// The proposer generates the id.
    #[n(0)]
    pub id: u64,
    /// The name of the archive's only top entry, as the client has stated it.
    #[n(1)]
    pub name: String,
    /// The folder of the servers into which the archive is unpacked.
    #[n(2)]
    pub folder: String,
    /// A tar archive that the parent has uploaded.
    #[n(3)]
    pub archive: Blob,
    /// An empty set stands for the whole class, with those who join later.
    #[n(4)]
    pub recipients: BTreeSet<ProjectId>,
    /// The state machine sets this, and ignores it in a command.
    #[n(5)]
    pub created_at: TimestampMs,
    /// The teacher has asked to overwrite what the servers have at its path.
    #[n(6)]
    pub replaces: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Delivery {
    #[n(0)]
    pub server: InstanceId,
    #[n(1)]
    pub at: TimestampMs,
    /// The number of failures in a row, which is 0 once the files have arrived.
    #[n(2)]
    pub failures: u32,
    /// The cause of the last failure, or a remark for the teacher once the files have arrived.
    #[n(3)]
    pub problem: String,
    /// The server may have the files, although no copy is known to have succeeded.
    #[n(4)]
    pub is_unconfirmed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum CopyAttempt {
    /// The leader is about to overwrite files. It is refused if they may have been sent before.
    #[n(0)]
    Begun,
    #[n(1)]
    Copied,
    /// The copy was not allowed to overwrite, and the server has the handout's path already.
    #[n(2)]
    Skipped,
    #[n(3)]
    Failed(#[n(0)] String),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RecordHandout {
    #[n(0)]
    pub server: InstanceId,
    /// The result of a copy to an earlier disk is ignored.
    #[n(1)]
    pub epoch: PlacementEpoch,
    #[n(2)]
    pub handout: u64,
    #[n(3)]
    pub attempt: CopyAttempt,
}

impl Delivery {
    fn arrived(server: InstanceId, at: TimestampMs) -> Self {
        Self {
            server,
            at,
            failures: 0,
            problem: String::new(),
            is_unconfirmed: false,
        }
    }

    fn unconfirmed(server: InstanceId, at: TimestampMs) -> Self {
        Self {
            is_unconfirmed: true,
            ..Self::arrived(server, at)
        }
    }

    pub fn has_arrived(&self) -> bool {
        self.failures == 0 && !self.is_unconfirmed
    }
}

impl Handout {
    /// Returns its path in the servers, with a trailing slash.
    pub fn path(&self) -> String {
        format!("{}/{}/", self.folder.trim_end_matches('/'), self.name)
    }

    /// Returns whether it may write to files at another handout's [path](Self::path).
    pub fn overlaps(&self, other_path: &str) -> bool {
        let path = self.path();
        path.starts_with(other_path) || other_path.starts_with(&path)
    }

    pub fn is_for(&self, project: ProjectId) -> bool {
        self.recipients.is_empty() || self.recipients.contains(&project)
    }
}

/// Returns the handouts for a student's project, oldest first.
pub fn of_student(state: &State, project: ProjectId) -> impl Iterator<Item = &Handout> {
    let handouts = super::of_child(state, project)
        .into_iter()
        .flat_map(|class| &class.handouts);
    handouts.filter(move |handout| handout.is_for(project))
}

fn key(server: &Instance, handout: u64) -> (u64, String) {
    let name = server.member().map(|member| member.server.to_string());
    (handout, name.unwrap_or_default())
}

/// Returns the last attempt to copy the handout to this server.
pub fn delivery<'a>(
    state: &'a State,
    server: &Instance,
    handout: &Handout,
) -> Option<&'a Delivery> {
    let coursework = state.coursework.get(&server.project)?;
    let delivery = coursework.deliveries.get(&key(server, handout.id));
    delivery.filter(|delivery| delivery.server == server.id)
}

/// Returns whether a later handout has overwritten what the server had at this one's path.
pub fn is_overwritten(state: &State, server: &Instance, handout: &Handout) -> bool {
    let is_copied = |last: &Delivery| last.has_arrived() && last.problem.is_empty();
    of_student(state, server.project)
        .skip_while(|other| other.id != handout.id)
        .skip(1)
        .filter(|later| later.replaces && later.path() == handout.path())
        .any(|later| delivery(state, server, later).is_some_and(is_copied))
}

/// Returns whether a copy to this server may be a repeat.
fn may_have_arrived(state: &State, server: &Instance, handout: &Handout) -> bool {
    delivery(state, server, handout).is_some_and(|last| last.is_unconfirmed || last.has_arrived())
}

/// Returns whether the next copy may overwrite what the server has at the handout's path.
pub fn may_overwrite(state: &State, server: &Instance, handout: &Handout) -> bool {
    handout.replaces && !may_have_arrived(state, server, handout)
}

/// Returns a server of the project, with the handout that it should get now.
pub fn next(state: &State, project: ProjectId) -> Option<(&Instance, &Handout)> {
    let mut servers = super::servers(state, project).into_iter();
    servers.find_map(|(_, server)| Some((server, next_for(state, server)?)))
}

fn next_for<'a>(state: &'a State, server: &Instance) -> Option<&'a Handout> {
    let project = server.project;
    let is_due = |handout: &&Handout| match delivery(state, server, handout) {
        None => true,
        Some(last) if last.failures == 0 => last.is_unconfirmed,
        Some(last) => {
            last.at < server.state_changed_at
                || state.time.since_ms(last.at) >= RETRIES.pause_ms(last.failures - 1)
        }
    };
    let has_arrived =
        |handout: &&Handout| delivery(state, server, handout).is_some_and(Delivery::has_arrived);
    // A later handout waits for an earlier one at its path, whose retry would overwrite it.
    let is_first_at_its_place = |handout: &&Handout| {
        let mut earlier = of_student(state, project).take_while(|other| other.id != handout.id);
        earlier.all(|other| has_arrived(&other) || !handout.overlaps(&other.path()))
    };
    let handout = of_student(state, project)
        .filter(is_due)
        .find(is_first_at_its_place)?;
    let is_awake = (server.desired, server.state)
        == (DesiredState::Running, InstanceState::Running)
        && !server.is_asleep()
        && !server.is_hibernated();
    let loses_its_disk = matches!(
        super::running_backup(state, server),
        Some(Purpose::Reset(..))
    ) || restore::of_instance(state, server.id).is_some();
    let is_open = admission::check(state, server, Action::Connect).is_ok();
    (is_awake && is_open && !loses_its_disk).then_some(handout)
}

pub(super) fn add(state: &mut State, mut class: Class, handout: &Handout) -> Result<(), Refusal> {
    super::check_folder(&handout.folder)?;
    class.choose(state, &handout.recipients)?;
    let limit_name = "handouts in a class; withdraw one first";
    resource::check_room(limit_name, class.handouts.len(), HANDOUTS_PER_CLASS_MAX)?;
    if class.handouts.iter().any(|other| other.id == handout.id) {
        return Err(Refusal::IdTaken(handout.id.to_string()));
    }
    if upload::owned(state, class.parent, &handout.archive.sha256).as_ref()
        != Some(&handout.archive)
    {
        return Err(Refusal::invalid(
            "archive",
            "this project has not uploaded it, or too long ago",
        ));
    }
    if handout.archive.size_bytes > HANDOUT_BYTES_MAX {
        let rule = format!(
            "at most {} MiB; put more into the template",
            HANDOUT_BYTES_MAX >> 20
        );
        return Err(Refusal::invalid("archive", rule));
    }
    upload::consume(state, class.parent, &handout.archive);
    class.handouts.push(Handout {
        created_at: state.time,
        ..handout.clone()
    });
    super::store(state, class);
    Ok(())
}

/// Ends a handout. The servers that have its files keep them.
pub(super) fn withdraw(state: &mut State, mut class: Class, id: u64) {
    for handout in class.handouts.extract_if(.., |handout| handout.id == id) {
        released::note(
            state,
            class.parent,
            released::Files::Images,
            handout.archive.size_bytes,
        );
    }
    let seats = super::seats(state, class.parent, &class.name);
    for project in Vec::from_iter(seats.map(|child| child.project)) {
        state.coursework.update(&project, |coursework| {
            coursework
                .deliveries
                .retain(|(handout, _), _| *handout != id);
        });
    }
    super::store(state, class);
}

/// Returns the command's server and handout, unless that delivery is over.
fn pending<'a>(state: &'a State, command: &RecordHandout) -> Option<(&'a Instance, &'a Handout)> {
    let server = state.instances.get(&command.server)?;
    let handout =
        of_student(state, server.project).find(|handout| handout.id == command.handout)?;
    let has_arrived = delivery(state, server, handout).is_some_and(Delivery::has_arrived);
    (server.epoch == command.epoch && !has_arrived).then_some((server, handout))
}

pub(crate) fn record(state: &mut State, command: &RecordHandout) -> Result<Outcome, Refusal> {
    let subject = pending(state, command);
    let may_begin = subject.is_some_and(|(server, handout)| may_overwrite(state, server, handout));
    if command.attempt == CopyAttempt::Begun && !may_begin {
        return Err(Refusal::invalid(
            "handout",
            "its delivery has changed meanwhile",
        ));
    }
    let Some((server, handout)) = subject else {
        return Ok(Outcome::Done);
    };
    let arrived = Delivery::arrived(server.id, state.time);
    // Without an earlier attempt, `arrived` serves as a record without failures.
    let last = delivery(state, server, handout).unwrap_or(&arrived).clone();
    let delivery = match &command.attempt {
        CopyAttempt::Begun => Delivery {
            is_unconfirmed: true,
            ..last
        },
        CopyAttempt::Copied => arrived,
        CopyAttempt::Skipped => Delivery {
            problem: remark_on_skip(state, server.project, handout, &last),
            ..arrived
        },
        CopyAttempt::Failed(cause) => {
            let is_since_start = last.at >= server.state_changed_at;
            let earlier_failures = if is_since_start { last.failures } else { 0 };
            Delivery {
                at: state.time,
                failures: earlier_failures.saturating_add(1),
                problem: bounded(cause),
                ..last
            }
        }
    };
    let project = server.project;
    let key = key(server, handout.id);
    if command.attempt == CopyAttempt::Skipped {
        let student = account::project_name(state, project);
        let name = format!("handout {} for {student}", handout.name);
        let teacher = child::payer(state, project);
        problem::record_incident(state, teacher, name, delivery.problem.clone());
    }
    super::update_coursework(state, project, |coursework| {
        coursework.deliveries.insert(key, delivery);
    });
    Ok(Outcome::Done)
}

fn remark_on_skip(state: &State, project: ProjectId, handout: &Handout, last: &Delivery) -> String {
    let path = handout.path();
    let class = super::of_child(state, project).map_or("CLASS", |class| class.name.as_str());
    let student = account::project_name(state, project);
    // `--replace` comes last, so that a command that is cut short overwrites nothing.
    let mut remark = format!(
        "{} exists already and may have answers, so it was left as it is; if it is old or \
         incomplete, overwrite it for this student with `cloudctl class hand-out {class} PATH \
         {student} --to {} --replace`",
        path.trim_end_matches('/'),
        handout.folder
    );
    if last.failures > 0 {
        remark += &format!(" (an earlier attempt: {})", last.problem);
    }
    bounded(&remark)
}

/// Marks the handouts that the project's servers may have got in a history that the state lacks.
pub(super) fn mark_pending_unconfirmed(state: &mut State, project: ProjectId) {
    let mut marks = Vec::new();
    for (_, server) in super::servers(state, project) {
        for handout in of_student(state, project) {
            if !may_have_arrived(state, server, handout) {
                let mark = Delivery::unconfirmed(server.id, state.time);
                marks.push((key(server, handout.id), mark));
            }
        }
    }
    if !marks.is_empty() {
        super::update_coursework(state, project, |coursework| {
            coursework.deliveries.extend(marks);
        });
    }
}

/// Makes a server that has got a new disk from an image get the handouts again.
pub(crate) fn note_rebuild(state: &mut State, id: InstanceId, image: ImageId) {
    let Some(server) = state.instances.get(&id) else {
        return;
    };
    let project = server.project;
    let Some(seat) = child::get(state, project).and_then(|child| child.seat.as_ref()) else {
        return;
    };
    let owner = state.images.get(&image).map(|image| image.spec.project);
    let may_have_answers =
        owner == Some(project) && image != seat.image && super::name_of(state, server).is_some();
    state.coursework.update(&project, |coursework| {
        coursework
            .deliveries
            .retain(|_, delivery| delivery.server != id);
    });
    if may_have_answers {
        mark_pending_unconfirmed(state, project);
    }
}

/// Makes a restored server get the handouts that its backup lacks, without replacing the student's work.
/// An undo gets none, because the later ones belong to the work that is undone.
pub(crate) fn note_restore(
    state: &mut State,
    server: &Instance,
    backup: &Backup,
    is_after_loss: bool,
) {
    if super::name_of(state, server).is_none() || of_student(state, server.project).next().is_none()
    {
        return;
    }
    let is_undo = !is_after_loss && super::reset::has_replaced(state, backup);
    // A backup is dated by its end, and may lack what has arrived since its beginning.
    let operation = state.operations.get(&OperationId(backup.id.0));
    let begun_at = operation.map_or(backup.created_at, |operation| operation.created_at);
    let after_restore = |handout: &Handout| {
        let last = delivery(state, server, handout);
        let in_backup = last.filter(|last| last.has_arrived() && last.at < begun_at);
        let restored = match in_backup {
            Some(last) => last.clone(),
            None if is_undo => Delivery::arrived(server.id, state.time),
            None if handout.created_at > backup.created_at => return None,
            None => Delivery::unconfirmed(server.id, state.time),
        };
        Some((key(server, handout.id), restored))
    };
    let deliveries = Vec::from_iter(of_student(state, server.project).filter_map(after_restore));
    super::update_coursework(state, server.project, |coursework| {
        coursework
            .deliveries
            .retain(|_, delivery| delivery.server != server.id);
        coursework.deliveries.extend(deliveries);
    });
}
