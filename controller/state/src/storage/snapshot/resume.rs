//! Restores snapshots with their memory, all in one entry, also of instances whose host is lost.

use minicbor::{Decode, Encode};
use nube_types::{NodeId, ProjectId, SnapshotId};

use super::{Snapshot, lab, memory};
use crate::cluster::event::Note;
use crate::compute::instance;
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::restore::place;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ResumeSnapshots {
    #[n(0)]
    pub project: ProjectId,
    /// Each snapshot has the new host of its instance, if the present one is lost.
    #[n(1)]
    pub snapshots: Vec<(SnapshotId, Option<NodeId>)>,
    /// The disks boot, and the memory is not used.
    #[n(2)]
    pub boots: bool,
}

/// The end of each refusal to resume.
pub const WAY_OUT: &str = "pass --boot to boot the snapshot's disk";

pub(crate) fn resume(state: &mut State, command: &ResumeSnapshots) -> Result<Outcome, Refusal> {
    let project = command.project;
    state.atomically(|state| {
        let mut instances = Vec::new();
        for &(id, new_host) in &command.snapshots {
            let snapshot = resource::owned::<Snapshot>(state, project, &id)?.clone();
            match new_host {
                Some(to) => {
                    let lost = instance::living(state, project, snapshot.instance)?.clone();
                    place::recover_from_image(state, &lost, snapshot.image(), to)?;
                }
                None => drop(super::restore(state, project, id)?),
            }
            lab::restore_cables(state, &snapshot)?;
            if !command.boots {
                memory::require(state, snapshot.instance, WAY_OUT)?;
            }
            instances.push(snapshot.instance);
        }
        Ok(Outcome::Instances(instances))
    })
}

pub(crate) fn note(state: &State, command: &ResumeSnapshots) -> Option<Note> {
    let (first, _) = command.snapshots.first()?;
    let note = super::note_restore(state, command.project, *first)?;
    Some(match command.snapshots.len() {
        1 => note,
        count => note.detail(format!("to {count} servers of its lab")),
    })
}
