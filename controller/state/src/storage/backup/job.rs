//! The operation that creates a backup. The leader has the disk's host copy it, announces the
//! files, stores them, reads them back, and then finishes the operation.
//!
//! A backup of all of an instance's disks has an operation for each. They start and end together.

mod begin;

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::{BackupId, ImageId, Mib, Name, NodeId, OperationId, ProjectId};

use super::setup::Setup;
use super::{Backup, Origin, schedule};
use crate::cluster::event::Note;
use crate::cluster::operation::{self, Operation, Status, Work};
use crate::cluster::trust;
use crate::compute::hardware::{self, Boot};
use crate::compute::instance::{self};
use crate::identity::class::{self, Purpose};
use crate::identity::project;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::damage;
use crate::storage::image::{Blob, DiskUse, Image};
use crate::storage::loss::{self, OwnDisk};
use crate::storage::volume::{self, Content, Volume};
use crate::storage::{backup, released};

pub(super) use begin::start_as;
pub(crate) use begin::{start, start_for_class};

/// The limit is enough for the largest volume, and small enough for a log entry.
const PACKS_MAX: usize = 2_048;

/// The work of a backup operation. The backup's id has the digits of the operation's.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BackupJob {
    #[n(0)]
    pub name: Name,
    #[n(1)]
    pub is_scheduled: bool,
    /// The object store keeps these files while the operation is running.
    #[n(2)]
    pub files: Option<Files>,
    /// The size of the files that are new.
    #[n(3)]
    pub reserved: Mib,
    #[n(4)]
    pub setup: Option<Box<Setup>>,
    /// The operation for the root disk, which the leader carries this one out with.
    #[n(5)]
    pub part_of: Option<OperationId>,
    /// See [`StartBackup::reads_all`].
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub reads_all: bool,
    /// The purpose is set if a class makes the backup.
    #[n(7)]
    pub purpose: Option<Purpose>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Files {
    #[n(0)]
    pub index: Blob,
    #[n(1)]
    pub new_packs: Vec<Blob>,
    #[n(2)]
    pub reused_packs: Vec<Blob>,
    /// The size of the disk that was backed up, not of the stored files.
    #[n(3)]
    pub size: Mib,
    #[n(4)]
    pub disk_use: DiskUse,
    /// The image of an instance when its disk was copied.
    #[n(5)]
    pub image: Option<ImageId>,
    /// What the disk booted with when it was copied; `None` if that is what its image says.
    #[n(6)]
    pub boot: Option<Boot>,
    /// The host has read only what the disk's dirty bitmap lists.
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub is_from_bitmap: bool,
    /// The host has read the whole disk, and found changes that the dirty bitmap lacks.
    #[cbor(n(8), skip_if = "std::ops::Not::not")]
    pub contradicts_bitmap: bool,
}

impl Files {
    /// Returns the files to upload, in the order in which the host sends them.
    pub fn new_blobs(&self) -> impl Iterator<Item = &Blob> {
        std::iter::once(&self.index).chain(&self.new_packs)
    }

    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        self.new_blobs().chain(&self.reused_packs)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StartBackup {
    /// The proposer generates the id.
    #[n(0)]
    pub operation: OperationId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub origin: Origin,
    /// With `None`, the backup is named after its origin and the time.
    #[n(3)]
    pub name: Option<Name>,
    /// If `origin` is an instance's root disk, its volumes are backed up too.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub all_disks: bool,
    /// The host reads the whole disk, and compares it with what a dirty bitmap would have given.
    #[cbor(n(5), skip_if = "std::ops::Not::not")]
    pub reads_all: bool,
}

/// The disk that a backup copies.
pub struct Disk<'a> {
    pub name: &'a Name,
    /// The host is `None` for a volume that no host has.
    pub node: Option<NodeId>,
    pub content: Option<Content>,
    pub image: Option<ImageId>,
}

/// Returns the disk that a backup of `origin` would copy, or why there is none.
pub fn disk(state: &State, project: ProjectId, origin: Origin) -> Result<Disk<'_>, Refusal> {
    let lost_with_host = |name| Refusal::conflict(origin.kind(), name, "was lost with its host");
    match origin {
        Origin::Instance(id) => {
            let instance = instance::living(state, project, id)?;
            volume::attach::check_own_disk(state, instance)?;
            if instance.keeps_disks() && trust::is_stranded(state, instance) {
                return Err(lost_with_host(&instance.name));
            }
            if instance.own_disk == Some(OwnDisk::Missing) {
                loss::check_disks(state, instance)?;
            }
            Ok(Disk {
                name: &instance.name,
                node: Some(instance.node),
                content: Some(backup::content_of(resource::get(state, &instance.image)?)),
                image: Some(instance.image),
            })
        }
        Origin::Volume(id) => match resource::owned::<Volume>(state, project, &id)? {
            volume if volume.is_lost => Err(lost_with_host(&volume.name)),
            volume if volume.is_missing => {
                let advice = loss::volume_advice(state, volume);
                Err(volume.conflict(format!("is missing on its host; {advice}")))
            }
            volume => Ok(Disk {
                name: &volume.name,
                node: volume.node,
                // An unused volume is backed up as a blank disk. Any other must have been filled.
                content: match unused(state, origin) {
                    Some(_) => volume.content.or(Some(Content::Block)),
                    // A backup that began before a refill has copied the earlier contents.
                    None if volume.refill.is_some() => volume.content,
                    None => volume.content.filter(|_| volume.is_filled),
                },
                image: volume.image,
            }),
        },
    }
}

/// Returns the volume if no host has ever had it. Such a volume is empty or equals a backup, so
/// its own backup needs no host.
pub fn unused(state: &State, origin: Origin) -> Option<&Volume> {
    let Origin::Volume(id) = origin else {
        return None;
    };
    let volume = state
        .volumes
        .get(&id)
        .filter(|_| crate::cluster::version::current(state) >= crate::cluster::version::V2);
    volume.filter(|volume| {
        volume.writer == 0
            && !volume.is_filled
            && !matches!(volume.source, Some(volume::Source::Image { .. }))
    })
}

/// Returns what the disk boots with, or `None` if that equals its image's settings. `variables` and
/// `tpm_state` are what the host has sent, or empty.
pub fn boot(state: &State, origin: Origin, variables: &[u8], tpm_state: &[u8]) -> Option<Boot> {
    let (image, boot) = match origin {
        Origin::Instance(id) => {
            let instance = state.instances.get(&id)?;
            let image = state.images.get(&instance.image)?;
            (image, hardware::boot_of(state, instance))
        }
        Origin::Volume(id) => {
            let volume = state.volumes.get(&id)?;
            let image = state.images.get(&volume.image?)?;
            (image, hardware::boot_of_volume(volume, image))
        }
    };
    let boot = boot.updated(variables, tpm_state);
    (boot != image.spec.boot.clone().unwrap_or_default()).then_some(boot)
}

/// Returns the running operations whose disks are copied with this one's, the root disk's first.
pub fn together<'a>(state: &'a State, operation: &Operation) -> Vec<&'a Operation> {
    let root = operation.as_backup().and_then(|job| job.part_of);
    let root = state.operations.get(&root.unwrap_or(operation.id));
    let setup = root.and_then(|operation| operation.as_backup()?.setup.as_ref());
    let parts = setup.into_iter().flat_map(|setup| setup.parts());
    let parts = parts.filter_map(|id| state.operations.get(&OperationId(id.0)));
    let operations = root.into_iter().chain(parts);
    operations
        .filter(|operation| operation.is_running())
        .collect()
}

/// Returns why a backup cannot go on, if it cannot.
pub(crate) fn obstacle(state: &State, operation: &Operation) -> Option<&'static str> {
    let Ok(disk) = disk(state, operation.project, operation.disk) else {
        return Some("the disk was deleted or lost");
    };
    let node = disk.node.and_then(|node| state.nodes.get(&node));
    let is_reachable = node.is_some_and(|node| node.reachable);
    let needs_host = unused(state, operation.disk).is_none();
    (needs_host && !is_reachable).then_some("its host does not answer")
}

fn running(state: &State, id: OperationId) -> Result<(Operation, BackupJob), Refusal> {
    let operation = state
        .operations
        .get(&id)
        .filter(|operation| operation.is_running());
    let operation_and_job =
        operation.and_then(|operation| Some((operation.clone(), operation.as_backup()?.clone())));
    operation_and_job.ok_or_else(|| resource::absent::<Operation>(&id))
}

/// Reserves the quota for the files, before they are uploaded. A new leader announces new ones.
pub(crate) fn announce(
    state: &mut State,
    id: OperationId,
    files: Files,
) -> Result<Outcome, Refusal> {
    let (mut operation, mut job) = running(state, id)?;
    let earlier = backup::of_origin(state, operation.project, operation.disk);
    let earlier_files = earlier.iter().flat_map(|backup| backup.blobs());
    let earlier_files: BTreeSet<_> = earlier_files
        .map(|file| (file.sha256, file.size_bytes))
        .collect();
    if !files
        .reused_packs
        .iter()
        .all(|file| earlier_files.contains(&(file.sha256, file.size_bytes)))
    {
        return Err(Refusal::invalid(
            "packs",
            "the previous backup was deleted meanwhile",
        ));
    }
    let count = files.new_packs.len() + files.reused_packs.len();
    resource::check_room("files in a backup", count, PACKS_MAX)?;
    let mut seen = earlier_files
        .into_iter()
        .map(|(sha256, _)| sha256)
        .collect();
    let reserved = backup::unseen(files.new_blobs(), &mut seen);
    if job.purpose.is_none() {
        let more = Mib(reserved.0.saturating_sub(job.reserved.0));
        project::check_disk(state, operation.project, more)?;
    }
    let sizes = files.new_blobs().map(|file| file.size_bytes);
    operation.done_bytes = 0;
    operation.total_bytes = sizes.fold(0, u64::saturating_add);
    job.files = Some(files);
    job.reserved = reserved;
    operation.work = Work::Backup(job);
    operation::store(state, operation);
    Ok(Outcome::Done)
}

pub(crate) fn progress(
    state: &mut State,
    id: OperationId,
    done_bytes: u64,
) -> Result<Outcome, Refusal> {
    let (mut operation, _) = running(state, id)?;
    operation.done_bytes = done_bytes.min(operation.total_bytes);
    operation::store(state, operation);
    Ok(Outcome::Done)
}

/// Creates the backups of all disks. `index` identifies the announcement of the first one's files.
pub(crate) fn finish(state: &mut State, id: OperationId, index: Blob) -> Result<Outcome, Refusal> {
    let (operation, job) = running(state, id)?;
    if job.files.is_none_or(|files| files.index != index) || job.part_of.is_some() {
        return Err(unannounced());
    }
    let operations = together(state, &operation);
    let contradicted = operations.iter().filter(|operation| {
        let files = operation.as_backup().and_then(|job| job.files.as_ref());
        files.is_some_and(|files| files.contradicts_bitmap)
    });
    let contradicted: Vec<Origin> = contradicted.map(|operation| operation.disk).collect();
    let results = operations
        .into_iter()
        .map(|operation| build_backup(state, operation.id));
    let (operations, backups): (Vec<_>, Vec<_>) = results.collect::<Result<_, _>>()?;
    let mut changed = BTreeSet::new();
    for origin in contradicted {
        suspect_earlier(state, operation.project, origin);
    }
    for backup in backups {
        changed.insert(backup.origin);
        state.derived.index_backup(&backup, true);
        state.backups.put(backup);
    }
    if job.is_scheduled {
        changed.extend(schedule::succeeded(state, operation.disk));
    }
    for operation in operations {
        operation::end(state, operation, Status::Succeeded, "");
    }
    if let Some(purpose) = &job.purpose {
        class::after_backup(state, operation.project, purpose, Ok(BackupId(id.0)));
    }
    changed.extend(backup::remove_unneeded_of_class(state, operation.project));
    for origin in changed {
        backup::meter(state, operation.project, origin);
    }
    Ok(Outcome::Made(id.0))
}

/// Marks the disk's backups since its last full read, any of which may lack the missed changes.
fn suspect_earlier(state: &mut State, project: ProjectId, origin: Origin) {
    let backups = backup::of_origin(state, project, origin);
    let full_read_at = backups.last().and_then(|newest| newest.full_read_at);
    let since_full_read = backups
        .into_iter()
        .filter(|backup| full_read_at.is_some() && backup.full_read_at == full_read_at);
    for mut backup in Vec::from_iter(since_full_read.cloned()) {
        backup.is_suspect = true;
        backup.revision = state.index;
        let note = Note::new("backup.suspect", Kind::Backup, backup.id, &backup.name);
        state.notes.push(note.in_project(project));
        state.backups.put(backup);
    }
}

fn unannounced() -> Refusal {
    Refusal::invalid("index", "it was not announced")
}

/// Returns the operation without its files, and the backup that has them.
fn build_backup(state: &State, id: OperationId) -> Result<(Operation, Backup), Refusal> {
    let (mut operation, mut job) = running(state, id)?;
    let project = operation.project;
    let origin = operation.disk;
    let files = job.files.take().ok_or_else(unannounced)?;
    let disk = disk(state, project, origin)?;
    let image = files.image.or(disk.image);
    if let Some(image_id) = image {
        resource::get::<Image>(state, &image_id)?;
    }
    let previous = backup::of_origin(state, project, origin).pop();
    let full_read_at = previous
        .filter(|_| files.is_from_bitmap)
        .map(|previous| previous.full_read_at.unwrap_or(previous.created_at));
    let backup = Backup {
        is_damaged: damage::has_marked(state, files.blobs()),
        is_held: false,
        is_suspect: false,
        is_of_class: job.purpose.is_some(),
        brought_back: None,
        full_read_at,
        id: BackupId(id.0),
        project,
        name: job.name.clone(),
        origin,
        origin_name: disk.name.clone(),
        content: disk.content.unwrap_or(Content::Block),
        is_blank: unused(state, origin).is_some_and(|volume| volume.content.is_none()),
        image,
        size: files.size,
        boot: files.boot,
        setup: job.setup.take(),
        part_of: job.part_of.map(|root| BackupId(root.0)),
        index: files.index,
        packs: [files.reused_packs, files.new_packs].concat(),
        stored: Mib(0),
        is_scheduled: job.is_scheduled,
        disk_use: files.disk_use,
        created_at: state.time,
        created_index: state.index,
        revision: state.index,
    };
    operation.work = Work::Backup(job);
    Ok((operation, backup))
}

/// Ends the operations of all disks of a backup without a result, and releases their files.
pub(crate) fn abort(state: &mut State, operation: &Operation, status: Status, problem: &str) {
    let operations = together(state, operation).into_iter().cloned();
    for mut operation in Vec::from_iter(operations) {
        if let Work::Backup(job) = &mut operation.work {
            job.files = None;
            let bytes = job.reserved.0.saturating_mul(1 << 20);
            released::note(state, operation.project, released::Files::Backups, bytes);
            crate::label::forget(state, Kind::Backup, operation.id.0);
            // A failure is reported once, for the root disk.
            if job.part_of.is_none() && job.purpose.is_none() && status == Status::Failed {
                if job.is_scheduled {
                    schedule::failed(state, operation.disk, problem);
                } else {
                    schedule::report(state, operation.disk, problem);
                }
            }
        }
        operation::end(state, operation, status, problem);
    }
    if let Some(purpose) = operation.as_backup().and_then(|job| job.purpose.as_ref()) {
        let problem = if problem.is_empty() {
            "its backup was cancelled"
        } else {
            problem
        };
        class::after_backup(state, operation.project, purpose, Err(problem));
    }
}

pub(crate) fn note_start(state: &State, command: &StartBackup) -> Option<Note> {
    let operation = state.operations.get(&command.operation)?;
    let name = &operation.as_backup()?.name;
    let note = Note::new(
        "backup.create",
        Kind::Backup,
        BackupId(command.operation.0),
        name,
    );
    Some(
        note.in_project(command.project)
            .detail(format!("of {}", operation.name)),
    )
}
