//! Segments: plain Ethernet between the further interfaces of instances.
//!
//! A segment belongs to one network, and hosts learn its cables from that network's ports. So it
//! needs no stream, tunnel or fence of its own.

pub mod wiring;

use minicbor::{Decode, Encode};
use nube_types::limits::SEGMENTS_PER_PROJECT_MAX;
use nube_types::{LabId, Name, NetworkId, ProjectId, SegmentId};

use crate::cluster::event::Note;
use crate::network::network;
use crate::reference::{self, Deleted, OnDelete, Reference};
use crate::resource::{self, owned_resource};
use crate::{Instance, Kind, Outcome, Refusal, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Segment {
    #[n(0)]
    pub id: SegmentId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub network: NetworkId,
    /// The VXLAN identifier. It comes from the counter of networks, so it is never reused.
    #[n(4)]
    pub number: u32,
    #[n(5)]
    pub lab: Option<LabId>,
    #[n(6)]
    pub revision: u64,
}

owned_resource!(Segment, SegmentId, by_name: by_name, refers: references);

fn references(segment: &Segment) -> Vec<Reference> {
    let mut references = vec![OnDelete::Blocks.reference_to(Kind::Network, segment.network.0)];
    references.extend(
        segment
            .lab
            .map(|lab| OnDelete::Ends.reference_to(Kind::Lab, lab.0)),
    );
    references
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    #[n(0)]
    Create {
        #[n(0)]
        name: Name,
        #[n(1)]
        network: NetworkId,
    },
    #[n(1)]
    Delete,
}

/// Returns the project's segments in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Segment> {
    let keys = (project, SegmentId(0))..=(project, SegmentId(u64::MAX));
    let ids = state.derived.network.segments.range(keys);
    ids.filter_map(|(_, id)| state.segments.get(id))
}

pub fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Segment> {
    of_project(state, project).find(|segment| segment.name.as_str() == name)
}

/// Returns the instances that have an interface on the segment, and are not being deleted.
pub fn members(state: &State, id: SegmentId) -> impl Iterator<Item = &Instance> {
    state.instances.blocking((Kind::Segment, id.0))
}

/// Returns whether the network's hosts must be able to carry segments.
pub(crate) fn is_used_in(state: &State, network: NetworkId) -> bool {
    let target = (Kind::Network, network.0);
    state.segments.blocking(target).next().is_some() || state.labs.blocking(target).next().is_some()
}

pub(crate) fn change(
    state: &mut State,
    project: ProjectId,
    id: SegmentId,
    change: Change,
) -> Result<Outcome, Refusal> {
    match change {
        Change::Create { name, network } => create(state, project, id, name, network, None)?,
        Change::Delete => {
            let segment: &Segment = resource::owned(state, project, &id)?;
            if segment.lab.is_some() {
                let why = "belongs to a lab; remove it from the lab's file, or delete the lab";
                return Err(Refusal::conflict(Kind::Segment, &segment.name, why));
            }
            delete(state, project, id)?;
        }
    }
    Ok(Outcome::Made(id.0))
}

pub(crate) fn create(
    state: &mut State,
    project: ProjectId,
    id: SegmentId,
    name: Name,
    network: NetworkId,
    lab: Option<LabId>,
) -> Result<(), Refusal> {
    network::find(state, project, network)?;
    resource::check_id::<Segment>(state, &id)?;
    resource::check_name(of_project(state, project), &name)?;
    resource::check_room(
        "segments",
        of_project(state, project).count(),
        SEGMENTS_PER_PROJECT_MAX,
    )?;
    let number = network::take_number(state)?;

    state.derived.network.segments.insert((project, id));
    state.segments.put(Segment {
        id,
        project,
        name,
        network,
        number,
        lab,
        revision: state.index,
    });
    Ok(())
}

pub(crate) fn delete(state: &mut State, project: ProjectId, id: SegmentId) -> Result<(), Refusal> {
    let segment: &Segment = resource::owned(state, project, &id)?;
    reference::check_unused(
        state,
        Deleted::new(Kind::Segment, id.0, project, &segment.name),
    )?;
    state.derived.network.segments.remove(&(project, id));
    state.segments.remove(&id);
    Ok(())
}

pub(crate) fn note(state: &State, project: ProjectId, id: SegmentId, change: Change) -> Note {
    let note = match change {
        Change::Create { name, .. } => Note::new("segment.create", Kind::Segment, id, name),
        Change::Delete => Note::about::<Segment>("segment.delete", state, &id),
    };
    note.in_project(project)
}
