//! Snapshots: point-in-time copies of a disk, and perhaps of a VM's memory, that an instance can be
//! restored to.
//!
//! The data is an image whose id has the same digits as the snapshot's. It counts towards the
//! project's images. It is removed with the snapshot or, later, with the last instance based on it,
//! so only a scaling group's template or a lab prevents a delete.

pub mod lab;
pub mod memory;
pub mod resume;

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::{ImageId, InstanceId, Mib, Name, ProjectId, SnapshotId, TimestampMs};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::command::RegisterImage;
use crate::compute::instance::{self, Instance};
use crate::identity::class::Requester;
use crate::outcome::{Outcome, Refusal};
use crate::reference::{self, Deleted, OnDelete, Reference};
use crate::resource::{name_of, owned_resource};
use crate::state::State;
use crate::storage::image::{self, Image};
use crate::{Kind, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Snapshot {
    /// Its image has the same digits.
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub project: ProjectId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    /// The source instance, which may no longer exist.
    #[n(3)]
    pub instance: InstanceId,
    #[n(4)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(5)]
    pub revision: u64,
    /// The lab that was made with it, if it is part of a [lab's snapshot](lab). That may be gone.
    #[n(6)]
    pub lab: Option<nube_types::LabId>,
}

owned_resource!(Snapshot, SnapshotId, refers: references);

fn references(snapshot: &Snapshot) -> Vec<Reference> {
    vec![
        OnDelete::Blocks.reference_to(Kind::Image, snapshot.image().0),
        OnDelete::Outlives.reference_to(Kind::Instance, snapshot.instance.0),
    ]
}

impl Snapshot {
    /// The image that holds its file.
    pub fn image(&self) -> ImageId {
        ImageId(self.id.0)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateSnapshot {
    /// The name is unique in the project.
    #[n(0)]
    pub name: Name,
    #[n(1)]
    pub instance: InstanceId,
    /// The image of the disk. The snapshot takes its owner and id digits from it.
    #[n(2)]
    pub image: RegisterImage,
}

/// A project's snapshots in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Snapshot> {
    let snapshots = state.snapshots.iter();
    snapshots.filter(move |snapshot| snapshot.project == project)
}

/// The snapshot whose file an image holds.
pub fn of_image(state: &State, image: ImageId) -> Option<&Snapshot> {
    state.snapshots.get(&SnapshotId(image.0))
}

/// Returns how a snapshot brings a lost instance back. Only one of a lab, or one with memory, can be
/// restored without its host.
pub fn advice_after_loss(state: &State, instance: &Instance) -> Option<String> {
    let has_memory = |saved: &Snapshot| {
        let image = state.images.get(&saved.image());
        image.is_some_and(|image| image.spec.memory.is_some())
    };
    let newest = of_project(state, instance.project)
        .filter(|saved| saved.instance == instance.id)
        .filter(|saved| saved.lab.is_some() || has_memory(saved))
        .max_by_key(|saved| saved.created_at)?;
    Some(format!(
        "`cloudctl snapshot restore {}` brings it back",
        newest.name
    ))
}

pub(crate) fn create(state: &mut State, command: &CreateSnapshot) -> Result<Outcome, Refusal> {
    let project = command.image.project;
    resource::check_name(of_project(state, project), &command.name)?;
    // The instance may have been deleted during the copy, so this may be its only remaining data.
    resource::owned::<Instance>(state, project, &command.instance)?;
    let image = RegisterImage {
        clones_of: Some(command.instance),
        ..command.image.clone()
    };
    // This is the last check that can fail, and the first change of the state.
    image::register(state, &image)?;
    let id = SnapshotId(image.id.0);
    let size = state.images.get(&image.id).map_or(Mib(0), Image::stored);
    usage::begin_metering(state, id, project, nube_billing::SNAPSHOT, size.0);
    state.snapshots.put(Snapshot {
        id,
        project,
        name: command.name.clone(),
        instance: command.instance,
        created_at: state.time,
        revision: state.index,
        lab: None,
    });
    Ok(Outcome::Made(id.0))
}

pub(crate) fn restore(
    state: &mut State,
    project: ProjectId,
    id: SnapshotId,
) -> Result<Outcome, Refusal> {
    let snapshot = resource::owned::<Snapshot>(state, project, &id)?;
    let image = snapshot.image();
    let instance = instance::living(state, project, snapshot.instance)?.clone();
    let restored = Note::of_instance("instance.restored", state, project, instance.id)
        .detail(format!("root disk from snapshot {}", snapshot.name));
    let outcome = instance::rebuild::replace_disk(state, instance, image, Requester::Project)?;
    // The command's own event is about the snapshot, so the instance's history lacks the cause.
    if version::current(state) >= version::V3 {
        state.notes.push(restored);
    }
    Ok(outcome)
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: SnapshotId,
) -> Result<Outcome, Refusal> {
    let snapshot = resource::owned::<Snapshot>(state, project, &id)?;
    let image = snapshot.image();
    reference::check_unused(
        state,
        Deleted::new(Kind::Snapshot, id.0, project, &snapshot.name),
    )?;
    if let Some(image) = state.images.get(&image).filter(|image| image.for_lab) {
        crate::identity::child::template::check_unused(state, image)?;
    }

    crate::storage::kept::set_for_lab(state, image, false);
    usage::close(state, id, state.time, EndReason::DeleteRequested);
    crate::billing::ledger::keep_description(state, id);
    state.snapshots.remove(&id);
    state.derived.files.touched.insert(project);
    crate::label::forget(state, Kind::Snapshot, id.0);
    // The image stays while instances, volumes or backups are based on it.
    if !reference::is_used(state, (Kind::Image, image.0)) {
        image::forget(state, image);
    }
    Ok(Outcome::Done)
}

pub(crate) fn note_create(state: &State, command: &CreateSnapshot) -> Note {
    Note::new(
        "snapshot.create",
        Kind::Snapshot,
        SnapshotId(command.image.id.0),
        &command.name,
    )
    .in_project(command.image.project)
    .detail(format!(
        "of {}",
        name_of::<Instance>(state, &command.instance)
    ))
}

pub(crate) fn note_restore(state: &State, project: ProjectId, id: SnapshotId) -> Option<Note> {
    let instance = name_of::<Instance>(state, &state.snapshots.get(&id)?.instance);
    let note = Note::about::<Snapshot>("snapshot.restore", state, &id);
    Some(note.in_project(project).detail(format!("to {instance}")))
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: SnapshotId) -> Note {
    Note::about::<Snapshot>("snapshot.delete", state, &id).in_project(project)
}
