//! Displaced disks: those that were left on a lost host. They may be newer than any backup, so they
//! become volumes of their projects if the host returns, also under a new identity.
//!
//! ```text
//!  recorded ── the leader finds it on a host ──► volume, unfilled ── the host's report ──► volume
//! ```
//!
//! A host takes no new work from its return until it has made those volumes. Otherwise a new
//! placement of the same instance or volume could overwrite the old data.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::limits::{VOLUME_IOPS, VOLUME_MIB, VOLUME_MIB_PER_S};
use nube_types::{
    ImageId, InstanceId, Mib, Name, NodeId, PlacementEpoch, ProjectId, TimestampMs, VolumeId,
};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::{adoption, node, problem, version};
use crate::compute::hardware::{self, Boot};
use crate::storage::backup::{self, Origin};
use crate::storage::loss::{self, OwnDisk};
use crate::storage::stray;
use crate::storage::volume::{self, Backend, Content, Volume};
use crate::table::Record;
use crate::{Instance, Kind, Node, Outcome, Refusal, State, resource};

/// A record is kept this long. A host that returns later has its disks only listed, by
/// `cloudctl cluster differences`.
const KEPT_MS: u64 = 400 * 86_400_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Displaced {
    /// The host that had the disk.
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub disk: Origin,
    #[n(2)]
    pub project: ProjectId,
    #[n(3)]
    pub name: Name,
    #[n(4)]
    pub size: Mib,
    /// It is `None` for an instance without data of its own, whose copy only has to be removed.
    #[n(5)]
    pub content: Option<Content>,
    /// The image may be deleted meanwhile, and the disk is then no longer bootable.
    #[n(6)]
    pub image: Option<ImageId>,
    #[n(7)]
    pub boot: Option<Boot>,
    #[n(8)]
    pub at: TimestampMs,
    /// An instance's last placement on the host, or 0 for a volume.
    #[n(9)]
    pub last_epoch: PlacementEpoch,
}

impl Record for Displaced {
    type Key = (NodeId, Origin);

    fn key(&self) -> Self::Key {
        (self.node, self.disk)
    }
}

/// The displaced disk that a volume is made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DisplacedFrom {
    /// The host that was lost. It has another id now if it was removed.
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub disk: Origin,
    /// The placement of an instance that the host has.
    #[n(2)]
    pub epoch: PlacementEpoch,
}

/// Ends the inspection of a host. If none is due, it only drops the stray copies that it omits.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct InspectNode {
    #[n(0)]
    pub node: NodeId,
    /// The displaced disks that the host has, each with a new id for its volume.
    #[n(1)]
    pub found: Vec<(DisplacedFrom, VolumeId)>,
    /// The value is `None` before cluster version 4.
    #[n(2)]
    pub copies: Option<Copies>,
}

/// The other copies of disks that an inspection has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Copies {
    /// These displaced disks have nothing that the copy in use lacks, and are deleted.
    #[n(0)]
    pub superseded: Vec<DisplacedFrom>,
    /// See [`stray`].
    #[n(1)]
    pub strays: Vec<Origin>,
    /// The log index of the state on which the leader has compared them.
    #[n(2)]
    pub as_of: u64,
}

impl Volume {
    /// Returns the displaced disk that its host still has to turn into this volume.
    pub fn pending_displacement(&self) -> Option<DisplacedFrom> {
        self.displaced
            .filter(|_| self.refill.is_none() && !self.is_filled && !self.is_lost)
    }
}

/// Returns the records of the disks that were left on this host.
pub fn left_on(state: &State, node: NodeId) -> impl Iterator<Item = &Displaced> {
    let records = state
        .displaced
        .range_from((node, Origin::Instance(InstanceId(0))));
    records.take_while(move |record| record.node == node)
}

/// Returns the records of the disks that a host may have: its own, and those of removed hosts.
pub fn expected_on(state: &State, node: NodeId) -> impl Iterator<Item = &Displaced> {
    let is_removed = |id: &NodeId| state.nodes.get(id).is_some_and(|host| host.trust.gone);
    let records = state.displaced.iter();
    records.filter(move |record| record.node == node || is_removed(&record.node))
}

/// Returns whether the host's copy of a disk is about to become a volume.
pub(crate) fn is_in_transit(state: &State, node: NodeId, disk: Origin) -> bool {
    let awaits_inspection = state
        .nodes
        .get(&node)
        .is_some_and(|host| host.awaits_inspection);
    (awaits_inspection && expected_on(state, node).any(|record| record.disk == disk))
        || has_pending_volume(state, node, disk)
}

/// Returns whether the host still has to make a volume of this disk.
pub fn has_pending_volume(state: &State, node: NodeId, disk: Origin) -> bool {
    let mut pending = volume::on_node(state, node).filter_map(Volume::pending_displacement);
    pending.any(|from| from.disk == disk)
}

/// Records an instance that is left on its host.
pub(crate) fn record_instance(state: &mut State, instance: &Instance) {
    loss::pin_last_backup(state, Origin::Instance(instance.id));
    // A disk that is still pending counts too, because its guest may have started unreported.
    let has_own_data = volume::root_of(state, instance.id).is_none();
    let image = state.images.get(&instance.image).filter(|_| has_own_data);
    let record = Displaced {
        node: instance.node,
        disk: Origin::Instance(instance.id),
        project: instance.project,
        name: instance.name.clone(),
        size: instance.disk,
        content: image.map(backup::content_of),
        image: Some(instance.image),
        boot: Some(hardware::boot_of(state, instance)),
        at: state.time,
        last_epoch: instance.epoch,
    };
    state.displaced.put(record);
}

/// Records a local volume that is left on its host.
pub(crate) fn record_volume(state: &mut State, volume: &Volume) {
    // A volume that is still to be made of a displaced disk needs no record: that disk has one.
    let Some(node) = volume
        .node
        .filter(|_| volume.pending_displacement().is_none())
    else {
        return;
    };
    loss::pin_last_backup(state, Origin::Volume(volume.id));
    state.displaced.put(Displaced {
        node,
        disk: Origin::Volume(volume.id),
        project: volume.project,
        name: volume.name.clone(),
        size: volume.size,
        content: volume.content,
        image: volume.image,
        boot: volume.boot.clone(),
        at: state.time,
        last_epoch: PlacementEpoch(0),
    });
}

/// Drops the records that are too old. Call it before a host's disks are recorded.
pub(crate) fn expire(state: &mut State) {
    let old = state
        .displaced
        .iter()
        .filter(|record| state.time.since_ms(record.at) > KEPT_MS);
    for key in Vec::from_iter(old.map(Record::key)) {
        state.displaced.remove(&key);
    }
}

/// Keeps new work from a host until the leader has looked for displaced disks on it.
pub(crate) fn await_inspection(state: &mut State, node: NodeId) {
    let index = state.index;
    state.nodes.update(&node, |host| {
        host.awaits_inspection = true;
        host.revision = index;
    });
    state.placement_revision = index;
}

/// Returns whether a host that connects for the first time may be a removed one with its disks.
pub(crate) fn may_have_returned(state: &State, host: &Node) -> bool {
    version::current(state) >= version::V3
        && host.can(Ability::Restores)
        && expected_on(state, host.facts.id).next().is_some()
}

/// Turns the displaced disks that a host has into volumes, and ends its inspection.
pub(crate) fn inspect(state: &mut State, command: &InspectNode) -> Result<Outcome, Refusal> {
    let node = command.node;
    let host = resource::get::<Node>(state, &node)?;
    let copies = command.copies.as_ref();
    // The leader has not looked for a copy that the operator has asked to keep meanwhile, nor for
    // the displaced disks that a host may get when it is fenced again.
    let is_outdated = copies.is_some_and(|copies| copies.as_of < host.revision);
    if host.fenced || host.trust.gone || is_outdated {
        return Ok(Outcome::Done);
    }
    if !host.awaits_inspection {
        // An unreachable host may have answered from a faulty data directory.
        if let Some(copies) = copies.filter(|_| host.reachable) {
            stray::retain(state, node, |disk| copies.strays.contains(disk));
        }
        return Ok(Outcome::Done);
    }
    let index = state.index;
    state.nodes.update(&node, |host| {
        host.awaits_inspection = false;
        host.revision = index;
    });
    state.placement_revision = index;

    for (from, id) in &command.found {
        let key = (from.node, from.disk);
        let record = expected_on(state, node).find(|record| record.key() == key);
        let is_new_id =
            state.volumes.get(id).is_none() && usage::newest(state, (*id).into()).is_none();
        if let Some(record) = record.cloned()
            && is_new_id
            && !is_in_use(state, node, *from)
            && !has_pending_volume(state, node, from.disk)
        {
            claim(state, node, &record, *from, *id);
        }
    }
    if let Some(copies) = &command.copies {
        for from in &copies.superseded {
            if state.displaced.get(&(from.node, from.disk)).is_some() {
                release(state, node, *from, true);
            }
        }
        let is_left = |disk: &&Origin| !adoption::is_in_transit(state, node, **disk);
        let strays = Vec::from_iter(copies.strays.iter().filter(is_left).copied());
        stray::record(state, node, strays);
    }
    // The disks that a returning host lacks are gone for good.
    let lacking =
        left_on(state, node).filter(|record| !has_pending_volume(state, node, record.disk));
    for key in Vec::from_iter(lacking.map(Record::key)) {
        state.displaced.remove(&key);
    }
    node::review(state, node);
    Ok(Outcome::Done)
}

/// Returns whether the state uses this copy. It does not use the disk of an earlier placement, which
/// an older data directory may have in place of a missing one.
fn is_in_use(state: &State, node: NodeId, from: DisplacedFrom) -> bool {
    let is_of_earlier_placement = match from.disk {
        Origin::Instance(id) => state.instances.get(&id).is_some_and(|instance| {
            instance.own_disk == Some(OwnDisk::Missing) && from.epoch < instance.epoch
        }),
        Origin::Volume(_) => false,
    };
    adoption::is_placed_on(state, node, from.disk) && !is_of_earlier_placement
}

/// Creates the volume for a disk that a host has. Neither quotas nor limits apply.
fn claim(state: &mut State, node: NodeId, record: &Displaced, from: DisplacedFrom, id: VolumeId) {
    if record.content.is_none() {
        return release(state, node, from, true);
    }
    let fits = record.size.0 <= *VOLUME_MIB.end();
    let name = free_name(state, record);
    // A disk that cannot become a volume is left to the operator.
    let Some(name) = name.filter(|_| fits && state.projects.get(&record.project).is_some()) else {
        return;
    };
    let image = record
        .image
        .filter(|image| state.images.get(image).is_some());
    let mut volume = Volume {
        content: record.content,
        image,
        boot: image.and(record.boot.clone()),
        displaced: Some(from),
        iops: VOLUME_IOPS,
        mib_per_s: VOLUME_MIB_PER_S,
        ..Volume::empty(state, id, record.project, name, record.size, Backend::Local)
    };
    volume::assign(state, &mut volume, node);
    usage::begin_metering(state, id, record.project, nube_billing::DISK, record.size.0);
    let detail = format!(
        "the disk that `{}` had on a host that has returned",
        record.name
    );
    let note = Note::new("volume.displaced", Kind::Volume, id, &volume.name);
    state
        .notes
        .push(note.in_project(record.project).detail(detail));
    if version::current(state) >= version::V4 {
        let cause = format!(
            "this new volume is another copy of `{}`, and may have data that the one in use lacks; \
             it is billed until you delete it",
            record.name
        );
        problem::record_incident(
            state,
            record.project,
            format!("volume {}", volume.name),
            cause,
        );
    }
    volume::store(state, volume);
}

/// Returns `NAME-displaced`, with a number if the project has such a volume.
fn free_name(state: &State, record: &Displaced) -> Option<Name> {
    let numbers = (2_u32..).map(|number| format!("-{number}"));
    let mut names = std::iter::once(String::new())
        .chain(numbers)
        .map_while(|suffix| {
            Name::general(&format!("{:.40}-displaced{suffix}", record.name.as_str())).ok()
        });
    names.find(|name| volume::of_project(state, record.project).all(|other| other.name != *name))
}

/// Has the host remove what is left of a displaced disk, once its volume is made or deleted.
/// `has_old_file` is false after a volume's file was renamed.
pub(crate) fn release(state: &mut State, node: NodeId, from: DisplacedFrom, has_old_file: bool) {
    let key = (from.node, from.disk);
    // A stopped instance keeps the disk of an earlier placement until it starts, and its host
    // ignores an order for any placement before the last that it was told of.
    let record = state.displaced.get(&key);
    let epoch = record.map_or(from.epoch, |record| record.last_epoch.max(from.epoch));
    state.displaced.remove(&key);
    let is_left = has_old_file || matches!(from.disk, Origin::Instance(_));
    if is_left && !adoption::is_placed_on(state, node, from.disk) {
        adoption::order_discard(state, node, from.disk, epoch);
    }
}
