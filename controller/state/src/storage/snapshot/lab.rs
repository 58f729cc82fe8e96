//! Snapshots of whole labs.
//!
//! Such a snapshot is one snapshot for each server, and a lab without servers whose definition names
//! them. A class starts from that lab, and is reset to it, as with any other.

use minicbor::{Decode, Encode};
use nube_types::{LabId, Name, ProjectId, SnapshotId};

use super::{CreateSnapshot, Snapshot};
use crate::cluster::event::Note;
use crate::compute::lab::change::{self, ChangeLab, LabEdit, Up};
use crate::compute::lab::{Definition, Lab, Server};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::kept;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateLabSnapshot {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id of the new lab.
    #[n(1)]
    pub id: LabId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub source: LabId,
    /// Each member as it was wired when it was saved, with its snapshot. They are ordered by name.
    #[n(4)]
    pub servers: Vec<(Server, CreateSnapshot)>,
}

/// Returns the snapshots of the lab's servers, if the lab was made as a snapshot of another.
pub fn parts<'a>(state: &'a State, lab: &Lab) -> Vec<&'a Snapshot> {
    let snapshots = super::of_project(state, lab.project);
    let mut parts = Vec::from_iter(snapshots.filter(|snapshot| snapshot.lab == Some(lab.id)));
    parts.sort_by_key(|snapshot| &snapshot.name);
    parts
}

/// Refuses a name that a lab or a snapshot has, because commands take it for both.
pub fn check_name(state: &State, project: ProjectId, name: &Name) -> Result<(), Refusal> {
    resource::check_name(super::of_project(state, project), name)?;
    resource::check_name(crate::compute::lab::of_project(state, project), name)
}

pub(crate) fn create(state: &mut State, command: &CreateLabSnapshot) -> Result<Outcome, Refusal> {
    let &CreateLabSnapshot { project, id, .. } = command;
    check_name(state, project, &command.name)?;
    resource::check_id::<Lab>(state, &id)?;
    let source: &Lab = resource::owned(state, project, &command.source)?;
    let idle_sleep_s = source.definition(state)?.0.idle_sleep_s;
    let network = source.network;
    state.atomically(|state| {
        let mut servers = Vec::new();
        for (server, snapshot) in &command.servers {
            if snapshot.image.project != project {
                return Err(resource::absent::<crate::Instance>(&snapshot.instance));
            }
            super::create(state, snapshot)?;
            let image = snapshot.image.id;
            kept::set_for_lab(state, image, true);
            state
                .snapshots
                .update(&SnapshotId(image.0), |snapshot| snapshot.lab = Some(id));
            servers.push(Server {
                image,
                digest: image.0,
                is_snapshot: true,
                ..server.clone()
            });
        }
        let up = Up {
            name: command.name.clone(),
            definition: Some(Definition {
                servers,
                idle_sleep_s,
            }),
            network,
            launches: Vec::new(),
            resets: Vec::new(),
        };
        let change = LabEdit::Up(up);
        change::change(
            state,
            &ChangeLab {
                project,
                id,
                change,
            },
        )
    })
}

/// Deletes the lab and its snapshots. Servers that were launched for it are never deleted unasked.
pub(crate) fn delete(state: &mut State, project: ProjectId, id: LabId) -> Result<Outcome, Refusal> {
    let lab: &Lab = resource::owned(state, project, &id)?;
    if !crate::compute::lab::members(state, id).is_empty() {
        let why = format!(
            "has servers; `cloudctl lab delete {}` deletes them, and leaves the snapshots",
            lab.name
        );
        return Err(Refusal::conflict(Kind::Lab, &lab.name, why));
    }
    let parts = Vec::from_iter(parts(state, lab).iter().map(|snapshot| snapshot.id));
    state.atomically(|state| {
        let change = LabEdit::Delete;
        change::change(
            state,
            &ChangeLab {
                project,
                id,
                change,
            },
        )?;
        for snapshot in parts {
            super::delete(state, project, snapshot)?;
        }
        Ok(Outcome::Done)
    })
}

/// Gives a lab's member the cables that it had in the snapshot, if a reset has changed them since.
pub(super) fn restore_cables(state: &mut State, snapshot: &Snapshot) -> Result<(), Refusal> {
    let lab = snapshot.lab.and_then(|id| state.labs.get(&id));
    let definition = lab.and_then(|lab| lab.own_definition.as_ref());
    let mut servers = definition.into_iter().flat_map(|saved| &saved.servers);
    let Some(present) = change::as_wired(state, resource::get(state, &snapshot.instance)?) else {
        return Ok(());
    };
    // A later definition may use the snapshot's image for another server.
    let saved =
        servers.find(|server| server.image == snapshot.image() && server.name == present.name);
    match saved {
        Some(saved) if saved.links != present.links => {
            change::rewire(state, snapshot.instance, Some(saved.clone()))
        }
        _ => Ok(()),
    }
}

pub(crate) fn note_create(state: &State, command: &CreateLabSnapshot) -> Note {
    let source = resource::name_of::<Lab>(state, &command.source);
    Note::new("snapshot.create", Kind::Lab, command.id, &command.name)
        .in_project(command.project)
        .detail(format!("of lab {source}"))
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: LabId) -> Note {
    Note::about::<Lab>("snapshot.delete", state, &id).in_project(project)
}
