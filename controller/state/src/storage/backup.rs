//! Backups of volumes and of instances' root disks. `job` creates one, and `schedule` says when.
//!
//! A backup is an index file and the packs that hold its data. Later backups of the same disk reuse
//! those packs, but each lists all that it needs, so any of them can be deleted. A pack is billed
//! once, to the oldest backup that has it.

pub mod job;
pub mod protection;
pub mod retention;
pub mod schedule;
pub mod setup;

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::{
    BackupId, ImageId, InstanceId, KeyBytes, Mib, Name, ProjectId, TimestampMs, VolumeId,
};

use crate::billing::{ledger, usage};
use crate::cluster::event::Note;
use crate::identity::class::collection;
use crate::identity::project::ProjectUse;
use crate::label;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{OnDelete, Reference};
use crate::resource::{self, owned_resource};
use crate::state::{Derived, State};
use crate::storage::image::{Blob, DiskUse, Image};
use crate::storage::volume::{self, Content};
use crate::storage::{loss, released};

/// An instance, which stands for its root disk, or a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Origin {
    #[n(0)]
    Instance(#[n(0)] InstanceId),
    #[n(1)]
    Volume(#[n(0)] VolumeId),
}

impl Origin {
    pub fn digits(self) -> u64 {
        match self {
            Self::Instance(id) => id.0,
            Self::Volume(id) => id.0,
        }
    }

    pub fn kind(self) -> Kind {
        match self {
            Self::Instance(_) => Kind::Instance,
            Self::Volume(_) => Kind::Volume,
        }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Instance(id) => id.fmt(f),
            Self::Volume(id) => id.fmt(f),
        }
    }
}

impl std::str::FromStr for Origin {
    type Err = nube_types::ParseIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let instance = text.parse().map(Self::Instance);
        instance.or_else(|_| text.parse().map(Self::Volume))
    }
}

impl KeyBytes for Origin {
    type Plain = Self;

    fn plain(&self) -> Self::Plain {
        *self
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        // The leading number tells the variants apart in the stored key.
        match self {
            Self::Instance(id) => (0_u32, *id).append_to(bytes),
            Self::Volume(id) => (1_u32, *id).append_to(bytes),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Backup {
    #[n(0)]
    pub id: BackupId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    /// The origin may no longer exist.
    #[n(3)]
    pub origin: Origin,
    #[n(4)]
    pub origin_name: Name,
    #[n(5)]
    pub content: Content,
    /// The image whose settings an instance boots a restored volume with.
    #[n(6)]
    pub image: Option<ImageId>,
    /// The size of the disk that was backed up, not of the stored files.
    #[n(7)]
    pub size: Mib,
    #[n(8)]
    pub index: Blob,
    #[n(9)]
    pub packs: Vec<Blob>,
    /// The size of the files that no older backup of the disk has.
    #[n(10)]
    pub stored: Mib,
    #[n(11)]
    pub is_scheduled: bool,
    #[n(12)]
    pub disk_use: DiskUse,
    #[n(13)]
    pub created_at: TimestampMs,
    /// Log index of its creation, which orders backups.
    #[n(14)]
    pub created_index: u64,
    /// Log index of the last change.
    #[n(15)]
    pub revision: u64,
    /// The value is `None` if the disk boots as its image does.
    #[n(16)]
    pub boot: Option<crate::compute::hardware::Boot>,
    /// Only the backup of a root disk has a setup, from cluster version 2 on.
    #[n(17)]
    pub setup: Option<Box<setup::Setup>>,
    /// The backup of the root disk that was copied at the same instant. It may no longer exist.
    #[n(18)]
    pub part_of: Option<BackupId>,
    /// Its volume was empty and had never been attached, so `content` does not apply.
    #[cbor(n(19), skip_if = "std::ops::Not::not")]
    pub is_blank: bool,
    /// One of its files has no intact copy; see [`crate::storage::damage`].
    #[cbor(n(20), skip_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// A recovery has used it, so no schedule deletes it until the project has acknowledged that.
    #[cbor(n(21), skip_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// For a backup from a dirty bitmap, the time at which the disk was last read in full.
    #[n(22)]
    pub full_read_at: Option<TimestampMs>,
    /// A later full read has found changes that the disk's dirty bitmap had missed.
    #[cbor(n(23), skip_if = "std::ops::Not::not")]
    pub is_suspect: bool,
    /// The project's class has made it and deletes it. It does not count against the quota.
    #[cbor(n(24), skip_if = "std::ops::Not::not")]
    pub is_of_class: bool,
    #[n(25)]
    pub brought_back: Option<BroughtBack>,
}

/// The last time that the undo of a class's reset has put a backup in place of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct BroughtBack {
    /// Log index at which the restore began.
    #[n(0)]
    pub index: u64,
    /// Another reset or undo has replaced the disk before it was used.
    #[n(1)]
    pub is_replaced_again: bool,
}

owned_resource!(Backup, BackupId, by_name: by_name, takes: takes, refers: references);

fn references(backup: &Backup) -> Vec<Reference> {
    let image = backup
        .image
        .map(|id| OnDelete::Blocks.reference_to(Kind::Image, id.0));
    let origin = OnDelete::Outlives.reference_to(backup.origin.kind(), backup.origin.digits());
    image.into_iter().chain([origin]).collect()
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of `Record::takes`")]
fn takes(backup: &Backup) -> Option<ProjectUse> {
    let counted = if backup.is_of_class {
        Mib(0)
    } else {
        backup.stored
    };
    Some(ProjectUse::disk(counted))
}

impl Backup {
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        std::iter::once(&self.index).chain(&self.packs)
    }

    /// Returns whether a restore may choose it by itself.
    pub fn is_trusted(&self) -> bool {
        !self.is_damaged && !self.is_suspect
    }

    /// Returns the log index at which its disk last had this data.
    pub(crate) fn current_at_index(&self) -> u64 {
        self.brought_back
            .map_or(self.created_index, |back| back.index)
    }

    /// Returns whether an undo has brought it back, and no reset has kept it again since.
    pub(crate) fn is_back(&self) -> bool {
        self.brought_back
            .is_some_and(|back| !back.is_replaced_again)
    }

    /// Returns it as the initial contents of a volume, which are `None` for a blank one.
    pub(crate) fn as_source(&self) -> Option<volume::Source> {
        (!self.is_blank).then(|| volume::Source::Backup {
            index: self.index.clone(),
            packs: self.packs.clone(),
        })
    }
}

impl Derived {
    pub(crate) fn index_backup(&mut self, backup: &Backup, is_present: bool) {
        let index = &mut self.storage;
        let id = backup.id;
        volume::mark(&mut index.backups, Some((backup.project, id)), is_present);
        if let Some(image) = backup.image {
            self.files.count_use(backup.project, image, is_present);
        }
    }
}

/// Returns the content of the root disk of an instance of this image.
pub(crate) fn content_of(image: &Image) -> Content {
    match image.is_for_containers() {
        true => Content::ContainerRoot,
        false => Content::Block,
    }
}

/// Returns a project's backups, ordered by id and not by age.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Backup> {
    let keys = (project, BackupId(0))..=(project, BackupId(u64::MAX));
    let ids = state.derived.storage.backups.range(keys);
    ids.filter_map(|(_, id)| state.backups.get(id))
}

fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Backup> {
    of_project(state, project).find(|backup| backup.name.as_str() == name)
}

/// Returns the backups of one disk, oldest first.
pub fn of_origin(state: &State, project: ProjectId, origin: Origin) -> Vec<&Backup> {
    let mut backups: Vec<_> = of_project(state, project)
        .filter(|backup| backup.origin == origin)
        .collect();
    backups.sort_by_key(|backup| backup.created_index);
    backups
}

/// Returns the backups of one disk, the one that a restore prefers last. A backup that an undo has
/// brought back is as new as that undo.
pub fn in_restore_order(state: &State, project: ProjectId, origin: Origin) -> Vec<&Backup> {
    let mut backups = of_origin(state, project, origin);
    backups.sort_by_key(|backup| backup.current_at_index());
    backups
}

/// Returns the size of the files that are not in `seen` yet, and adds them to it.
fn unseen<'a>(files: impl Iterator<Item = &'a Blob>, seen: &mut BTreeSet<[u8; 32]>) -> Mib {
    let sizes = files
        .filter(|file| seen.insert(file.sha256))
        .map(|file| file.size_bytes);
    Mib(sizes.fold(0, u64::saturating_add).div_ceil(1 << 20))
}

/// Meters the backups of one disk after some were added or removed. Call it once per entry.
pub(crate) fn meter(state: &mut State, project: ProjectId, origin: Origin) {
    state.derived.files.touched.insert(project);
    let mut seen = BTreeSet::new();
    let backups = of_origin(state, project, origin).into_iter();
    let sizes = backups.map(|backup| {
        let stored = match backup.is_damaged {
            true => Mib(0),
            false => unseen(backup.blobs(), &mut seen).max(Mib(1)),
        };
        (backup.id, backup.stored, stored)
    });
    for (id, before, stored) in sizes.collect::<Vec<_>>() {
        if before != stored {
            let index = state.index;
            state.backups.update(&id, |backup| {
                backup.stored = stored;
                backup.revision = index;
            });
        }
        match stored {
            Mib(0) => usage::close(state, id, state.time, EndReason::Failed),
            Mib(size) => usage::begin_metering(state, id, project, nube_billing::SNAPSHOT, size),
        }
    }
}

fn remove(state: &mut State, backup: &Backup) {
    usage::close(state, backup.id, state.time, EndReason::DeleteRequested);
    ledger::keep_description(state, backup.id);
    label::forget(state, Kind::Backup, backup.id.0);
    state.derived.index_backup(backup, false);
    state.backups.remove(&backup.id);
    let others = of_origin(state, backup.project, backup.origin).into_iter();
    let mut seen = others
        .flat_map(Backup::blobs)
        .map(|file| file.sha256)
        .collect();
    let bytes = unseen(backup.blobs(), &mut seen).0.saturating_mul(1 << 20);
    released::note(state, backup.project, released::Files::Backups, bytes);
}

/// Deletes up to `count_max` of a project's backups that nothing uses, and returns their number.
/// Repeating [`delete`] in one entry would meter a disk twice, and lose a transition.
pub(crate) fn delete_unused(state: &mut State, project: ProjectId, count_max: usize) -> usize {
    let unused = of_project(state, project)
        .filter(|backup| crate::reference::check_unused(state, *backup).is_ok());
    let batch = Vec::from_iter(unused.take(count_max).cloned());
    for backup in &batch {
        remove(state, backup);
    }
    for origin in BTreeSet::from_iter(batch.iter().map(|backup| backup.origin)) {
        meter(state, project, origin);
    }
    batch.len()
}

/// Removes the backups that the project's class no longer needs. Returns their disks, which the
/// caller meters. One that a restore has put to use stays until a later call, and so does one
/// that an undo has brought back, while its disk has no newer backup.
pub(crate) fn remove_unneeded_of_class(state: &mut State, project: ProjectId) -> BTreeSet<Origin> {
    let needed = state
        .coursework
        .get(&project)
        .map(collection::needed_backups)
        .unwrap_or_default();
    let is_last_and_back = |backup: &Backup| {
        backup.is_back()
            && loss::last_backup(state, backup.origin).is_some_and(|last| last.id == backup.id)
    };
    let unneeded = of_project(state, project).filter(|backup| {
        backup.is_of_class
            && !needed.contains(&backup.id)
            && !backup.is_held
            && !is_last_and_back(backup)
            && crate::reference::check_unused(state, *backup).is_ok()
    });
    let unneeded = Vec::from_iter(unneeded.cloned());
    for backup in &unneeded {
        remove(state, backup);
    }
    unneeded.iter().map(|backup| backup.origin).collect()
}

/// Like [`remove_unneeded_of_class`], for an entry that changes no other backup of the project.
pub(crate) fn delete_unneeded_of_class(state: &mut State, project: ProjectId) {
    for origin in remove_unneeded_of_class(state, project) {
        meter(state, project, origin);
    }
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: BackupId,
) -> Result<Outcome, Refusal> {
    let backup = resource::owned::<Backup>(state, project, &id)?.clone();
    crate::reference::check_unused(state, &backup)?;
    if collection::is_needed(state, &backup) {
        let why = "belongs to the class; it goes with its collection, or some days after its reset";
        return Err(Refusal::conflict(Kind::Backup, &backup.name, why));
    }
    remove(state, &backup);
    meter(state, project, backup.origin);
    Ok(Outcome::Done)
}

/// Keeps the schedule from deleting a backup that a recovery has used.
pub(crate) fn pin(state: &mut State, id: BackupId) {
    set_pinned(state, id, true);
}

fn set_pinned(state: &mut State, id: BackupId, is_held: bool) {
    let backup = state
        .backups
        .get(&id)
        .filter(|backup| backup.is_held != is_held);
    if let Some(mut backup) = backup.cloned() {
        backup.is_held = is_held;
        backup.revision = state.index;
        state.backups.put(backup);
    }
}

/// Lets the schedule delete a held backup again, and those of the volumes that were copied with it.
pub(crate) fn acknowledge(
    state: &mut State,
    project: ProjectId,
    id: BackupId,
) -> Result<Outcome, Refusal> {
    let backup = resource::owned::<Backup>(state, project, &id)?;
    let parts = backup.setup.iter().flat_map(|setup| setup.parts());
    for id in Vec::from_iter(parts.chain([id])) {
        set_pinned(state, id, false);
    }
    Ok(Outcome::Made(id.0))
}

pub(crate) fn note_acknowledge(state: &State, project: ProjectId, id: BackupId) -> Note {
    Note::about::<Backup>("backup.acknowledge", state, &id).in_project(project)
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: BackupId) -> Note {
    Note::about::<Backup>("backup.delete", state, &id).in_project(project)
}
