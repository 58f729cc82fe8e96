//! Uploads of image files. Space is reserved before the first byte arrives, and counts towards the
//! project's quota together with its images. An upload that no image refers to expires, and its
//! file is removed.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::limits::{UPLOAD_KEPT_MS, UPLOADS_PER_PROJECT_MAX};
use nube_types::{ProjectId, TimestampMs};

use crate::cluster::event::Note;
use crate::cluster::operation;
use crate::identity::project::{self, Project, QuotaRow};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::storage::backup::job::Files;
use crate::storage::image::{self, Blob};
use crate::storage::{kept, released};
use crate::{Backup, Volume};

/// One file that no image refers to yet.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Upload {
    /// The announced digest and size.
    #[n(0)]
    pub file: Blob,
    /// The file arrived, and its digest matched.
    #[n(1)]
    pub stored: bool,
    /// Expiry time.
    #[n(2)]
    pub until: TimestampMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NoteUpload {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub file: Blob,
    /// `false` reserves space; `true` records that the file has arrived.
    #[n(2)]
    pub stored: bool,
}

fn waiting(project: &Project, now: TimestampMs) -> impl Iterator<Item = &Upload> {
    let uploads = project.uploads.iter();
    uploads.filter(move |upload| now < upload.until)
}

/// Total bytes of a project's image files, kept files and pending uploads, each file counted once.
pub fn bytes(state: &State, project: &Project) -> u64 {
    let images = image::of_project(state, project.id).flat_map(image::Image::blobs);
    let files = images.chain(waiting(project, state.time).map(|upload| &upload.file));
    let mut files: BTreeMap<_, _> = files.map(|file| (file.sha256, file.size_bytes)).collect();
    if kept::metered_mib(state, project.id) > 0 {
        files.extend(kept::files(state, project.id));
    }
    files
        .values()
        .fold(0, |sum, size| sum.saturating_add(*size))
}

/// The file, if this project uploaded it. Knowing a digest alone gives no access.
pub fn owned(state: &State, project: ProjectId, sha256: &[u8; 32]) -> Option<Blob> {
    let owner = state.projects.get(&project)?;
    let uploads = waiting(owner, state.time).filter(|upload| upload.stored);
    let images = image::of_project(state, project).flat_map(image::Image::blobs);
    let mut files = images.chain(uploads.map(|upload| &upload.file));
    files.find(|file| file.sha256 == *sha256).cloned()
}

/// Ends the reservation of an upload that a handout refers to from now on.
pub(crate) fn consume(state: &mut State, project: ProjectId, file: &Blob) {
    let index = state.index;
    state.projects.update(&project, |owner| {
        owner.uploads.retain(|upload| upload.file != *file);
        owner.revision = index;
    });
}

/// The files of backups and handouts, and those that volumes are still to be filled from.
fn for_guests(state: &State) -> impl Iterator<Item = &Blob> {
    let backups = state.backups.iter().flat_map(Backup::blobs);
    let handouts = state.classes.iter().flat_map(|class| &class.handouts);
    backups
        .chain(state.volumes.iter().flat_map(Volume::blobs))
        .chain(handouts.map(|handout| &handout.archive))
}

/// Digests of all referenced or announced files. All other files may be deleted.
pub fn referred(state: &State) -> std::collections::BTreeSet<[u8; 32]> {
    let images = state.images.iter().flat_map(image::Image::blobs);
    let projects = state.projects.iter();
    let uploads = projects.flat_map(|project| waiting(project, state.time));
    let files = images.chain(uploads.map(|upload| &upload.file));
    let files = files.chain(state.archives.iter().map(|archive| &archive.file));
    let jobs =
        operation::running(state).filter_map(|operation| operation.as_backup()?.files.as_ref());
    let files = files
        .chain(for_guests(state))
        .chain(jobs.flat_map(Files::blobs));
    files.map(|file| file.sha256).collect()
}

/// The files of images, backups, finished uploads and archives. Every controller keeps each.
pub fn stored(state: &State) -> Vec<Blob> {
    let images = state.images.iter().flat_map(image::Image::blobs);
    let projects = state.projects.iter();
    let uploads = projects.flat_map(|project| waiting(project, state.time));
    let uploads = uploads.filter(|upload| upload.stored);
    let files = images.chain(uploads.map(|upload| &upload.file));
    let files = files.chain(state.archives.iter().map(|archive| &archive.file));
    let files = files.chain(for_guests(state));
    let sizes: BTreeMap<_, _> = files.map(|file| (file.sha256, file.size_bytes)).collect();
    let file = |(sha256, size_bytes)| Blob { sha256, size_bytes };
    sizes.into_iter().map(file).collect()
}

/// Refuses another size for a digest that the project already has, which would falsify its usage.
fn check_size(state: &State, project: &Project, file: &Blob) -> Result<(), Refusal> {
    match owned(state, project.id, &file.sha256) {
        Some(existing) if existing.size_bytes != file.size_bytes => Err(Refusal::Invalid {
            field: "blob.size_bytes".to_owned(),
            rule: format!(
                "the file with this digest has {} bytes",
                existing.size_bytes
            ),
        }),
        _ => Ok(()),
    }
}

pub(crate) fn note_upload(_: &State, command: &NoteUpload) -> Note {
    Note::new("image.upload", Kind::Image, "", "")
        .in_project(command.project)
        .detail(format!("sha256 {}", hex::encode(command.file.sha256)))
}

/// Reserves space for a file, or records that it has arrived. Both renew the upload's expiry.
pub(crate) fn record(state: &mut State, command: &NoteUpload) -> Result<Outcome, Refusal> {
    let mut project = project::find(state, command.project)?.clone();
    if !command.stored {
        crate::billing::budget::admit(state, project.id)?;
    }
    let now = state.time;
    project.uploads.retain(|upload| now < upload.until);
    check_size(state, &project, &command.file)?;
    let has_same_digest = |upload: &Upload| upload.file.sha256 == command.file.sha256;
    let position = project.uploads.iter().position(has_same_digest);
    let earlier = position.map(|position| project.uploads.remove(position));
    // A file that an image already has needs no more space.
    let is_in_image = image::of_project(state, project.id)
        .flat_map(image::Image::blobs)
        .any(|file| *file == command.file);
    let is_reserved = earlier
        .as_ref()
        .is_some_and(|earlier| earlier.file == command.file);
    if command.stored && !is_in_image && !is_reserved {
        return Err(Refusal::Invalid {
            field: "blob".to_owned(),
            rule: "its reservation has expired; upload it again".to_owned(),
        });
    }
    if project.uploads.len() >= UPLOADS_PER_PROJECT_MAX {
        return Err(Refusal::LimitReached {
            what: "uploaded files without an image".to_owned(),
            limit: UPLOADS_PER_PROJECT_MAX as u64,
        });
    }
    if !command.stored && !is_in_image {
        released::check(state, project.id, released::Files::Images)?;
        let mib = |bytes: u64| bytes.div_ceil(1024 * 1024);
        project::check(&[QuotaRow {
            resource: "image_mib",
            limit: project.quota.image_mib_max(),
            used: project::used(state, &project).image_mib_max(),
            asked: mib(command.file.size_bytes),
        }])?;
    }
    project.uploads.push(Upload {
        file: command.file.clone(),
        stored: command.stored || earlier.is_some_and(|earlier| earlier.stored),
        until: TimestampMs(now.0.saturating_add(UPLOAD_KEPT_MS)),
    });
    project.revision = state.index;
    state.projects.put(project);
    Ok(Outcome::Done)
}
