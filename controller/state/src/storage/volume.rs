//! Volumes: disks that outlive instances. `change` creates, grows and deletes them, `attach`
//! connects them to instances, and `host` applies what happens to them on hosts.
//!
//! ```text
//!  available ── attach ──► attaching ── report ──► attached
//!      ▲                       │ deadline             │ ▲ deadline, if the guest keeps it
//!      │                       ▼                      ▼ │
//!      └─ report, or deadline ─┴────────────────── detaching
//! ```
//!
//! A volume has one writer even if it becomes available without its host's confirmation. A host
//! gives it to a new guest only after the previous one there has released it, and another host
//! fences the previous one with the volume's new `writer` number.

pub mod attach;
mod backend;
pub mod bound;
pub mod change;
pub mod host;
mod index;
pub mod refill;
mod space;

pub(crate) use space::why_no_space;

use imbl::OrdSet;
use minicbor::{Decode, Encode};
use nube_types::{ImageId, InstanceId, Mib, Name, NodeId, ProjectId, TimestampMs, VolumeId};

pub use self::backend::Backend;
pub use self::index::Index;
pub(crate) use self::index::mark;
use crate::change_log::notify_node;
use crate::cluster::node;
use crate::identity::project::ProjectUse;
use crate::outcome::{Kind, Refusal};
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::state::State;
use crate::storage::image::{Blob, DiskFormat};
use crate::table::Record;

/// The content never changes once it is set: a host must not mount what a VM has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Content {
    #[n(0)]
    Block,
    #[n(1)]
    Filesystem,
    /// A container's changes to its image.
    #[n(2)]
    ContainerRoot,
}

/// The initial contents. The files stay in the object store until a host has copied them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Source {
    #[n(0)]
    Image {
        /// `None` for containers, whose image stays below the volume.
        #[n(0)]
        disk: Option<Blob>,
        #[n(1)]
        format: DiskFormat,
        #[n(2)]
        layer: Option<Blob>,
    },
    #[n(1)]
    Backup {
        #[n(0)]
        index: Blob,
        #[n(1)]
        packs: Vec<Blob>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Phase {
    #[n(0)]
    Attaching,
    #[n(1)]
    Attached,
    #[n(2)]
    Detaching,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Attachment {
    #[n(0)]
    pub instance: InstanceId,
    /// The slot is `None` for a root volume.
    #[n(1)]
    pub slot: Option<u8>,
    /// The mount point in a container, which is empty for a VM.
    #[n(2)]
    pub path: String,
    #[n(3)]
    pub phase: Phase,
    /// The time at which the phase ends without the host. In `Attached`, the time it began.
    #[n(4)]
    pub deadline: TimestampMs,
    /// The guest has had the volume, and may be using it.
    #[n(5)]
    pub was_attached: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Volume {
    #[n(0)]
    pub id: VolumeId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub size: Mib,
    #[n(4)]
    pub backend: Backend,
    #[n(5)]
    pub content: Option<Content>,
    #[n(6)]
    pub source: Option<Source>,
    /// The image whose settings an instance boots it with.
    #[n(7)]
    pub image: Option<ImageId>,
    /// A host has confirmed its initial contents.
    #[n(8)]
    pub is_filled: bool,
    /// The host that has its file or, on Ceph, the last one that opened it.
    #[n(9)]
    pub node: Option<NodeId>,
    #[n(10)]
    pub attachment: Option<Attachment>,
    /// The generation increases with each change that the host must carry out.
    #[n(11)]
    pub generation: u64,
    #[n(12)]
    pub applied_generation: u64,
    /// This number increases with each attachment, and with each placement of the instance.
    #[n(13)]
    pub writer: u64,
    /// Why the host cannot carry out this generation.
    #[n(14)]
    pub problem: String,
    /// Why the owner's last request was abandoned.
    #[n(15)]
    pub abandoned: String,
    #[n(16)]
    pub iops: u32,
    #[n(17)]
    pub mib_per_s: u32,
    /// Its file was on a host that was removed.
    #[n(18)]
    pub is_lost: bool,
    #[n(19)]
    pub created_at: TimestampMs,
    /// The log index of the last change.
    #[n(20)]
    pub revision: u64,
    /// The boot settings, or `None` if it boots as its image does.
    #[n(21)]
    pub boot: Option<crate::compute::hardware::Boot>,
    /// Its host has reported that the running guest lacks it, because the bus has no hot plug.
    #[cbor(n(22), skip_if = "std::ops::Not::not")]
    pub awaits_start: bool,
    #[n(23)]
    pub fate: Option<bound::Fate>,
    /// The instance whose launch created and bound it, until its owner releases or attaches it.
    #[n(24)]
    pub created_for: Option<InstanceId>,
    /// This number increases each time that the volume gets new contents; see [`refill`].
    #[n(25)]
    pub refill: Option<u64>,
    /// Its attachment when its host was removed, which a restore of that instance makes again.
    #[n(26)]
    pub former_attachment: Option<Attachment>,
    #[n(27)]
    pub displaced: Option<crate::storage::displaced::DisplacedFrom>,
    /// Its host lacks its file; see [`crate::storage::loss`].
    #[cbor(n(28), skip_if = "std::ops::Not::not")]
    pub is_missing: bool,
}

owned_resource!(Volume, VolumeId, by_name: by_name, takes: takes, refers: references);

fn references(volume: &Volume) -> Vec<Reference> {
    let image = volume
        .image
        .map(|id| OnDelete::Blocks.reference_to(Kind::Image, id.0));
    let attachment = volume
        .attachment
        .as_ref()
        .filter(|attachment| attachment.phase != Phase::Detaching);
    let instance = attachment
        .map(|attachment| OnDelete::Ends.reference_to(Kind::Instance, attachment.instance.0));
    image.into_iter().chain(instance).collect()
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of `Record::takes`")]
fn takes(volume: &Volume) -> Option<ProjectUse> {
    Some(ProjectUse::disk(volume.size))
}

impl Volume {
    /// Returns a new volume that has neither contents nor limits.
    pub(crate) fn empty(
        state: &State,
        id: VolumeId,
        project: ProjectId,
        name: Name,
        size: Mib,
        backend: Backend,
    ) -> Self {
        Self {
            id,
            project,
            name,
            size,
            backend,
            content: None,
            source: None,
            image: None,
            boot: None,
            awaits_start: false,
            is_filled: false,
            node: None,
            attachment: None,
            generation: 0,
            applied_generation: 0,
            writer: 0,
            problem: String::new(),
            abandoned: String::new(),
            iops: 0,
            mib_per_s: 0,
            is_lost: false,
            created_at: state.time,
            revision: state.index,
            fate: None,
            created_for: None,
            refill: None,
            former_attachment: None,
            displaced: None,
            is_missing: false,
        }
    }

    /// Returns whether its data is gone, with its host or from it. Such a volume is not billed.
    pub fn has_lost_data(&self) -> bool {
        self.is_lost || self.is_missing
    }

    /// Returns its attachment, or the one that it had when its host was removed.
    pub fn last_attachment(&self) -> Option<&Attachment> {
        self.attachment.as_ref().or(self.former_attachment.as_ref())
    }

    /// Returns the space that the volume takes on its host.
    pub fn local_size(&self) -> Mib {
        match self.backend {
            Backend::Local => self.size,
            Backend::Ceph => Mib(0),
        }
    }

    /// Returns whether no attach or detach is under way, and its host has applied every change.
    pub fn is_settled(&self) -> bool {
        let is_in_transition = self.phase().is_some_and(|phase| phase != Phase::Attached);
        !is_in_transition && (self.node.is_none() || self.applied_generation == self.generation)
    }

    /// Returns since when its instance could start. The fill has its own deadline and gives `None`.
    pub(crate) fn ready_since(&self) -> Option<TimestampMs> {
        match &self.attachment {
            Some(attachment) if attachment.phase == Phase::Attached => Some(attachment.deadline),
            Some(attachment)
                if attachment.phase == Phase::Attaching
                    && !self.is_filled
                    && self.problem.is_empty() =>
            {
                None
            }
            _ => Some(TimestampMs(0)),
        }
    }

    pub fn phase(&self) -> Option<Phase> {
        self.attachment.as_ref().map(|attachment| attachment.phase)
    }

    pub fn is_root(&self) -> bool {
        self.attachment
            .as_ref()
            .is_some_and(|attachment| attachment.slot.is_none())
    }

    /// Returns the attachment that its host must make, once the volume is on the instance's host.
    pub fn user(&self, state: &State) -> Option<&Attachment> {
        let attachment = self.attachment.as_ref()?;
        let instance = state.instances.get(&attachment.instance)?;
        let is_wanted = attachment.phase != Phase::Detaching;
        (is_wanted && self.node == Some(instance.node)).then_some(attachment)
    }

    /// Returns the files of its initial contents.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let (first, second, rest): (_, _, &[Blob]) = match &self.source {
            None => (None, None, &[]),
            Some(Source::Image { disk, layer, .. }) => (disk.as_ref(), layer.as_ref(), &[]),
            Some(Source::Backup { index, packs }) => (Some(index), None, packs),
        };
        first.into_iter().chain(second).chain(rest)
    }

    pub(crate) fn next_generation(&mut self) {
        self.generation += 1;
        self.problem.clear();
    }

    pub(crate) fn conflict(&self, why: impl Into<String>) -> Refusal {
        Refusal::conflict(Kind::Volume, &self.name, why)
    }
}

/// The cleanup that a host owes for a volume that was deleted, or has moved to another host.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Remnant {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub volume: VolumeId,
    #[n(2)]
    pub backend: Backend,
    /// This space stays reserved on the host.
    #[n(3)]
    pub local_size: Mib,
    /// Whether the host deletes the data. Otherwise it only closes a Ceph image.
    #[n(4)]
    pub destroy: bool,
    #[n(5)]
    pub generation: u64,
}

impl Record for Remnant {
    type Key = (NodeId, VolumeId);

    fn key(&self) -> Self::Key {
        (self.node, self.volume)
    }
}

fn listed<'a, K: Ord + Copy>(
    state: &'a State,
    index: &'a OrdSet<(K, VolumeId)>,
    key: K,
) -> impl Iterator<Item = &'a Volume> {
    let ids = index.range((key, VolumeId(0))..=(key, VolumeId(u64::MAX)));
    ids.filter_map(|(_, id)| state.volumes.get(id))
}

/// Returns a project's volumes in id order. The following functions use that order too.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Volume> {
    listed(state, &state.derived.storage.owned, project)
}

pub fn on_node(state: &State, node: NodeId) -> impl Iterator<Item = &Volume> {
    listed(state, &state.derived.storage.on_node, node)
}

/// Returns an instance's volumes, including those that are being attached or detached.
pub fn of_instance(state: &State, instance: InstanceId) -> impl Iterator<Item = &Volume> {
    listed(state, &state.derived.storage.attached, instance)
}

/// Returns an instance's volumes, with those that it had when its host was removed.
pub fn last_of_instance(state: &State, instance: InstanceId) -> impl Iterator<Item = &Volume> {
    let project = state
        .instances
        .get(&instance)
        .map(|instance| instance.project);
    let volumes = project
        .into_iter()
        .flat_map(|project| of_project(state, project));
    volumes.filter(move |volume| {
        let attachment = volume.last_attachment();
        attachment.is_some_and(|attachment| attachment.instance == instance)
    })
}

pub fn remnants_on(state: &State, node: NodeId) -> impl Iterator<Item = &Remnant> {
    let remnants = state.remnants.range_from((node, VolumeId(0)));
    remnants.take_while(move |remnant| remnant.node == node)
}

pub fn root_of(state: &State, instance: InstanceId) -> Option<&Volume> {
    of_instance(state, instance).find(|volume| volume.is_root())
}

fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Volume> {
    of_project(state, project).find(|volume| volume.name.as_str() == name)
}

/// Call this after a change to what a host must do, or to what is reserved on it.
pub(crate) fn notify_host(state: &mut State, node: NodeId) {
    notify_node(state, node, None);
    state.placement_revision = state.index;
    node::settle(state, node);
}

/// Stores a volume and updates the indexes. All changes to volumes go through here.
pub(crate) fn store(state: &mut State, mut volume: Volume) {
    let before = state.volumes.get(&volume.id).cloned();
    if before.as_ref() == Some(&volume) {
        return;
    }
    if let Some(before) = &before {
        state.derived.index_volume(before, false);
    }
    state.derived.index_volume(&volume, true);
    super::snapshot::memory::follow_attachment(state, before.as_ref(), &volume);
    if before.as_ref().and_then(|before| before.source.as_ref()) != volume.source.as_ref() {
        state.derived.files.touched.insert(volume.project);
    }
    let desired = |volume: &Volume| (volume.node, volume.generation, volume.is_filled);
    if before.as_ref().map(desired) != Some(desired(&volume)) {
        // An instance's specification names its root volume, and has its UEFI variables.
        let versions = before.iter().chain([&volume]);
        for root in versions.filter(|version| version.is_root()) {
            notify_instance(state, root);
        }
        let old_node = before.and_then(|before| before.node);
        for node in [old_node, volume.node].into_iter().flatten() {
            notify_host(state, node);
        }
    }
    volume.revision = state.index;
    state.volumes.put(volume);
}

fn notify_instance(state: &mut State, volume: &Volume) {
    if let Some(attachment) = &volume.attachment
        && let Some(instance) = state.instances.get(&attachment.instance)
    {
        notify_node(state, instance.node, Some(instance.id));
    }
}

/// Records the cleanup that the volume's host owes when the volume leaves it. Call it before the
/// volume's own reservation ends, so that the host never seems to have more space than it has.
pub(crate) fn leave(state: &mut State, volume: &Volume, destroy: bool) {
    let host = volume.node.and_then(|node| state.nodes.get(&node));
    if let Some(host) = host.filter(|host| !host.trust.gone) {
        let remnant = Remnant {
            node: host.facts.id,
            volume: volume.id,
            backend: volume.backend,
            local_size: volume.local_size(),
            destroy,
            generation: volume.generation + 1,
        };
        owe(state, remnant);
    }
}

/// Records a host's cleanup, in place of any earlier one for the same volume.
pub(crate) fn owe(state: &mut State, remnant: Remnant) {
    let node = remnant.node;
    // The new space is counted first, so that the host never seems to have more than it has.
    state.derived.count_disk(node, remnant.local_size, true);
    forget_remnant(state, remnant.key());
    notify_node(state, node, None);
    state.remnants.put(remnant);
}

pub(crate) fn forget_remnant(state: &mut State, key: (NodeId, VolumeId)) {
    let (node, _) = key;
    if let Some(size) = state.remnants.get(&key).map(|remnant| remnant.local_size) {
        state.derived.count_disk(node, size, false);
        state.remnants.remove(&key);
        notify_host(state, node);
    }
}

/// Makes `node` the volume's host and its only writer. The number is the time where possible, so
/// that it also increases in a cluster that was restored from a backup.
pub(crate) fn assign(state: &mut State, volume: &mut Volume, node: NodeId) {
    if volume.node != Some(node) {
        leave(state, volume, !volume.backend.is_shared());
        forget_remnant(state, (node, volume.id));
    }
    volume.node = Some(node);
    volume.writer = state.time.0.max(volume.writer + 1);
    volume.next_generation();
}
