//! Images: the names and digests of stored files. The files themselves are in the object store.
//!
//! Images with the same name in one project are versions of each other. Each has its own files and
//! id and is billed separately. The plain name refers to the newest.

pub(crate) mod command;
pub(crate) mod offer;

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::limits::IMAGES_MAX;
use nube_types::{ImageId, Mib, Name, ProjectId, TimestampMs};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::command::RegisterImage;
use crate::identity::project::{self, ProjectUse};
use crate::network::security_group::Protocol;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{self, Deleted};
use crate::resource;
use crate::state::State;
use crate::storage::{kept, released};
use crate::table::Record;

pub use offer::{OfferImage, Share, candidates, find};

/// A stored file, named by its content.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Blob {
    /// Digest of the bytes.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub sha256: [u8; 32],
    /// Length of the file.
    #[n(1)]
    pub size_bytes: u64,
}

/// How long an unused image for clones is kept, such as after a refused launch or a controller
/// crash. A shorter time could remove it from a launch in progress.
const UNUSED_MS_MAX: u64 = 10 * 60 * 1000;

/// The format of a disk image. It is always declared and never probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DiskFormat {
    #[n(0)]
    Raw,
    /// QEMU copy-on-write without references to other files.
    #[n(1)]
    Qcow2,
    /// An archive of a root file system, for containers.
    #[n(2)]
    Rootfs,
    /// A root file system archive of one application, with a file that specifies its command.
    #[n(3)]
    Application,
    /// Installation media that install a system on an empty disk.
    #[n(4)]
    Cd,
}

/// Where an image's guests get their host name, keys and user-data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Datasource {
    /// In a seed that the host attaches.
    #[default]
    #[n(0)]
    Seed,
    /// At EC2's metadata service alone.
    #[n(1)]
    Ec2,
    /// On a NoCloud volume, also with direct boot.
    #[n(2)]
    NoCloud,
    /// At the metadata service, without a token.
    #[n(3)]
    NoCloudNet,
    /// On an OpenStack config drive. From cluster version [`crate::cluster::version::HARDWARE`].
    #[n(4)]
    ConfigDrive,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Firmware {
    /// Runs the boot sector.
    #[default]
    #[n(0)]
    Bios,
    /// Starts a program on the EFI system partition.
    #[n(1)]
    Uefi,
}

impl Firmware {
    pub(crate) fn is_bios(&self) -> bool {
        *self == Self::Bios
    }
}

/// A port that an application image declares. It is informational and opens nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ExposedPort {
    /// TCP or UDP.
    #[n(0)]
    pub protocol: Protocol,
    /// 1 to 65535.
    #[n(1)]
    pub port: u16,
}

/// The state of an instance's disk when it was copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DiskUse {
    /// The image is not a copy, or predates this field.
    #[default]
    #[n(0)]
    Unknown,
    /// The instance was running with its file systems frozen.
    #[n(1)]
    AtRest,
    /// The instance was running, so the copy is only crash-consistent.
    #[n(2)]
    WrittenTo,
    /// The instance was not running.
    #[n(3)]
    Off,
}

impl DiskUse {
    pub(crate) fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Image {
    #[n(0)]
    pub id: ImageId,
    #[n(1)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(2)]
    pub revision: u64,
    #[n(3)]
    pub spec: RegisterImage,
    /// Every project may launch from it.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub public: bool,
    /// Projects that may launch from it.
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub shares: Vec<Share>,
    /// Orders the versions of a name: the newest has the highest, the first has `None`. Timestamps
    /// cannot do this, because entries may share one.
    #[n(6)]
    pub edition: Option<u32>,
    /// Its owner has deleted it. It stays for the other projects that use it, and they pay.
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The owner's children may launch from it.
    #[cbor(n(8), skip_if = "std::ops::Not::not")]
    pub for_children: bool,
    /// It is part of a lab's snapshot, or was adopted for a child. Only its owner pays for its files.
    #[cbor(n(9), skip_if = "std::ops::Not::not")]
    pub for_lab: bool,
}

impl Record for Image {
    type Key = ImageId;
    fn key(&self) -> ImageId {
        self.id
    }
    fn takes(&self) -> Option<ProjectUse> {
        Some(ProjectUse::default())
    }
}

impl crate::Resource for Image {
    const KIND: Kind = Kind::Image;
    fn project(&self) -> Option<ProjectId> {
        (!self.deleted).then_some(self.spec.project)
    }
    fn name(&self) -> &str {
        self.spec.name.as_str()
    }
    fn revision(&self) -> u64 {
        self.revision
    }
}

impl Image {
    pub fn name(&self) -> &Name {
        &self.spec.name
    }

    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let boot = self.spec.kernel.iter().chain(self.spec.initrd.iter());
        let disks = std::iter::once(&self.spec.disk).chain(&self.spec.layer);
        let memory = self.spec.memory.iter().map(|memory| &memory.file);
        disks.chain(boot).chain(memory)
    }

    pub fn is_for_containers(&self) -> bool {
        matches!(
            self.spec.disk_format,
            DiskFormat::Rootfs | DiskFormat::Application
        )
    }

    pub fn devices(&self) -> nube_types::hardware::Devices {
        self.spec
            .boot
            .as_ref()
            .map(|boot| boot.devices)
            .unwrap_or_default()
    }

    /// Its files without the disk below a layer, which belongs to another image.
    pub(crate) fn own_blobs(&self) -> impl Iterator<Item = &Blob> {
        let base_disk_count = usize::from(self.spec.layer.is_some());
        self.blobs().skip(base_disk_count)
    }

    /// An image for clones or a snapshot is not billed as an image.
    pub fn is_billed(&self) -> bool {
        self.spec.clones_of.is_none() && !self.deleted
    }

    /// The billed size of its files.
    pub fn stored(&self) -> Mib {
        let sizes = self.own_blobs().map(|blob| blob.size_bytes);
        Mib(sizes.fold(0, u64::saturating_add).div_ceil(1024 * 1024))
    }

    /// The smallest root disk that an instance of it can have.
    pub fn disk_min(&self) -> Mib {
        let virtual_mib = self.spec.virtual_size_bytes.div_ceil(1024 * 1024);
        Mib(virtual_mib.max(self.spec.disk_min.0))
    }
}

/// Hints about guests from the image's source. They never cause a refusal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Hints {
    /// The memory for a launch without a type, or 0 if it is unknown.
    #[n(0)]
    pub memory: Mib,
    #[n(1)]
    pub vcpus: u32,
    #[n(2)]
    pub user_data: Option<UserDataSupport>,
    /// cloud-init finds the interface by its MAC address, and does not rename it to `eth0`.
    #[cbor(n(3), skip_if = "std::ops::Not::not")]
    pub keeps_interface_name: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum UserDataSupport {
    #[n(0)]
    None,
    #[n(1)]
    Scripts,
    #[n(2)]
    CloudInit,
}

/// A project's images in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Image> {
    let keys = (project, ImageId(0))..=(project, ImageId(u64::MAX));
    let ids = state.derived.files.images.range(keys);
    ids.filter_map(|(_, id)| state.images.get(id))
}

/// Returns all versions of a project's image.
pub fn versions<'a>(
    state: &'a State,
    project: ProjectId,
    name: &'a Name,
) -> impl Iterator<Item = &'a Image> {
    of_project(state, project).filter(move |image| image.spec.name == *name)
}

/// The edition of a new image among the versions of its name. If the name exists, an empty or
/// duplicate version is refused, because it would not identify the image.
pub fn edition(
    state: &State,
    project: ProjectId,
    name: &Name,
    version: &str,
) -> Result<Option<u32>, Refusal> {
    let Some(newest) = versions(state, project, name)
        .map(|image| image.edition)
        .max()
    else {
        return Ok(None);
    };
    let mut existing = versions(state, project, name);
    if version.is_empty() || existing.any(|image| image.spec.version == version) {
        return Err(Refusal::NameTaken {
            kind: Kind::Image,
            name: name.clone(),
        });
    }
    Ok(Some(newest.unwrap_or_default().saturating_add(1)))
}

pub(crate) fn register(state: &mut State, command: &RegisterImage) -> Result<Outcome, Refusal> {
    crate::billing::budget::admit(state, command.project)?;
    let image = new_record(state, command)?;
    let project = command.project;
    let count = of_project(state, project).count();
    project::check_one_more(state, project, "images", count as u64, |quota| quota.images)?;
    insert(state, image);
    Ok(Outcome::Image(command.id))
}

/// Returns the record of a new image. It checks neither its project's quota nor its budget.
pub fn new_record(state: &State, command: &RegisterImage) -> Result<Image, Refusal> {
    resource::check_id::<Image>(state, &command.id)?;
    let edition = edition(state, command.project, &command.name, &command.version)?;
    resource::check_room("images", state.images.len(), IMAGES_MAX)?;
    Ok(Image {
        id: command.id,
        created_at: state.time,
        revision: state.index,
        spec: command.clone(),
        public: false,
        for_children: false,
        shares: Vec::new(),
        edition,
        deleted: false,
        for_lab: false,
    })
}

/// Stores a new image, and begins to bill it.
pub(crate) fn insert(state: &mut State, image: Image) {
    let project = image.spec.project;
    if image.is_billed() {
        let size = image.stored().0;
        usage::begin_metering(state, image.id, project, nube_billing::IMAGE, size);
    }
    let files: Vec<Blob> = image.blobs().cloned().collect();
    kept::index_image(state, &image, true);
    state.images.put(image);
    // These uploads now belong to an image.
    state.projects.update(&project, |project| {
        project
            .uploads
            .retain(|upload| !files.contains(&upload.file));
    });
}

/// Makes a dry run of uploading an image's files and registering it.
pub fn preview(state: &State, command: &RegisterImage) -> Result<(), Refusal> {
    let mut state = state.clone();
    let files = command.kernel.iter().chain(&command.initrd);
    for file in files.chain([&command.disk]) {
        let upload = crate::storage::upload::NoteUpload {
            project: command.project,
            file: file.clone(),
            stored: false,
        };
        crate::storage::upload::record(&mut state, &upload)?;
    }
    register(&mut state, command).map(drop)
}

/// Returns whether it was made for clones or a snapshot, and nothing uses it.
pub(crate) fn is_spare(state: &State, image: &Image) -> bool {
    image.spec.clones_of.is_some() && !reference::is_used(state, (Kind::Image, image.id.0))
}

/// Removes images for clones or a snapshot once nothing uses them.
pub(crate) fn expire(state: &mut State) {
    let is_expired = |image: &&Image| {
        is_spare(state, image) && state.time.0 >= image.created_at.0.saturating_add(UNUSED_MS_MAX)
    };
    let expired: Vec<ImageId> = state
        .images
        .iter()
        .filter(is_expired)
        .map(|image| image.id)
        .collect();
    for id in expired {
        forget(state, id);
    }
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: ImageId,
) -> Result<Outcome, Refusal> {
    let image = resource::owned::<Image>(state, project, &id)?;
    check_unused(state, image)?;
    remove(state, id);
    Ok(Outcome::Done)
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DeleteImageVersions {
    /// Another project's image is not found.
    #[n(0)]
    pub project: ProjectId,
    /// Any version: the others are found by its name.
    #[n(1)]
    pub image: ImageId,
}

pub(crate) fn delete_versions(
    state: &mut State,
    command: &DeleteImageVersions,
) -> Result<Outcome, Refusal> {
    let name = &resource::owned::<Image>(state, command.project, &command.image)?
        .spec
        .name;
    let images: Vec<&Image> = versions(state, command.project, name).collect();
    images
        .iter()
        .try_for_each(|image| check_unused(state, image))?;
    let ids: Vec<ImageId> = images.into_iter().map(|image| image.id).collect();
    ids.into_iter().for_each(|id| remove(state, id));
    Ok(Outcome::Done)
}

/// Ends an image's billing and deletes it. If other projects still use it, a record that is marked
/// as deleted stays for them.
fn remove(state: &mut State, id: ImageId) {
    usage::close(state, id, state.time, EndReason::DeleteRequested);
    crate::billing::ledger::keep_description(state, id);
    if state.derived.files.users(id).next().is_none() {
        return forget(state, id);
    }
    // Removed first, so that the owner's watches see it go.
    if let Some(image) = take(state, id) {
        let image = Image {
            public: false,
            for_children: false,
            shares: Vec::new(),
            deleted: true,
            ..image
        };
        kept::index_image(state, &image, true);
        notify_users(state, &image);
        state.images.put(image);
    }
}

/// The other projects that use a deleted image pay for it from now on.
fn notify_users(state: &mut State, image: &Image) {
    if crate::cluster::version::current(state) < crate::cluster::version::V3 {
        return;
    }
    let users = state.derived.files.users(image.id);
    let others: Vec<_> = users.filter(|user| *user != image.spec.project).collect();
    for project in others {
        let note = Note::new("image.withdrawn", Kind::Image, image.id, image.name());
        let detail = "its owner has deleted it; this project pays for it while it uses it";
        state.notes.push(note.in_project(project).detail(detail));
        crate::site::mail::notify(
            state,
            project,
            crate::site::mail::Topic::ImageWithdrawn(image.name().clone()),
        );
    }
}

/// Removes an image's record, labels and index entries, and returns the record.
fn take(state: &mut State, id: ImageId) -> Option<Image> {
    let image = state.images.get(&id)?.clone();
    kept::index_image(state, &image, false);
    state.images.remove(&id);
    crate::label::forget(state, Kind::Image, id.0);
    Some(image)
}

/// Removes an image for good, and counts its files that nothing else holds as released.
pub(crate) fn forget(state: &mut State, id: ImageId) {
    if let Some(image) = take(state, id) {
        let unheld = image
            .blobs()
            .filter(|file| !state.derived.files.is_held(file.sha256));
        let bytes = unheld
            .map(|file| file.size_bytes)
            .fold(0, u64::saturating_add);
        released::note(state, image.spec.project, released::Files::Images, bytes);
    }
}

/// Refuses to delete an image that its project uses, because a host may have to fetch it again.
fn check_unused(state: &State, image: &Image) -> Result<(), Refusal> {
    let deleted = Deleted::new(Kind::Image, image.id.0, image.spec.project, image.name());
    reference::check_unused(state, deleted)?;
    crate::identity::child::template::check_unused(state, image)
}
