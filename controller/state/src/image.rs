//! Images: names and digests of stored files. The bytes live in the object
//! store; here is what they are and who uses them.
//!
//! Images of one name in one project are versions of one another. Each is an image of its
//! own, with files, an id and a place on the bill; the plain name means the newest.

pub(crate) mod command;
pub(crate) mod offer;

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::limits::IMAGES_MAX;
use nube_types::{ImageId, Mib, Name, ProjectId, TimestampMs};

use crate::command::RegisterImage;
use crate::event::Note;
use crate::instance::InstanceState;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::project::{self, ProjectUse};
use crate::resource;
use crate::security_group::Protocol;
use crate::snapshot;
use crate::state::State;
use crate::table::Record;
use crate::usage;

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

/// An image that was made for clones and never used: their launch was refused, or its
/// controller died before it. Shorter takes it from a launch that is under way.
const UNUSED_MS_MAX: u64 = 10 * 60 * 1000;

/// How a disk image is stored; always said, never probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DiskFormat {
    /// Plain bytes.
    #[n(0)]
    Raw,
    /// QEMU copy-on-write without references to other files.
    #[n(1)]
    Qcow2,
    /// No disk: an archive of a root file system, for containers.
    #[n(2)]
    Rootfs,
    /// The same of a single application, with a file that says what runs.
    #[n(3)]
    Application,
    /// A disc that installs a system on an empty disk.
    #[n(4)]
    Cd,
}

/// Where an image's guests look for their name, keys and user-data.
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
}

/// What starts an image's disk.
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
    /// What nearly all images have, and none writes down.
    pub(crate) fn is_bios(&self) -> bool {
        *self == Self::Bios
    }
}

/// A port that an application's image says it listens on. It is told to people, and opens
/// nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ExposedPort {
    /// TCP or UDP.
    #[n(0)]
    pub protocol: Protocol,
    /// 1 to 65535.
    #[n(1)]
    pub port: u16,
}

/// What an instance did with its disk when that was copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DiskUse {
    /// The image is no copy, or older than this note.
    #[default]
    #[n(0)]
    Unknown,
    /// It ran, and its file systems were held still.
    #[n(1)]
    AtRest,
    /// It ran, and the copy is as a power cut would leave the disk.
    #[n(2)]
    WrittenTo,
    /// It did not run.
    #[n(3)]
    Off,
}

impl DiskUse {
    /// What uploaded images have, and none writes down.
    pub(crate) fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

/// One image.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Image {
    /// Its id.
    #[n(0)]
    pub id: ImageId,
    /// When it was registered.
    #[n(1)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(2)]
    pub revision: u64,
    /// All that was registered.
    #[n(3)]
    pub spec: RegisterImage,
    /// Every project may launch from it.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub public: bool,
    /// Projects that may launch from it.
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub shares: Vec<Share>,
    /// Counts the versions of a name: the newest has the highest. Absent: the first one.
    /// Times cannot tell them apart, for many entries may have the same.
    #[n(6)]
    pub edition: Option<u32>,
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
        Some(self.spec.project)
    }
    fn name(&self) -> &str {
        self.spec.name.as_str()
    }
    fn revision(&self) -> u64 {
        self.revision
    }
}

impl Image {
    /// The image's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.spec.name
    }

    /// Every stored file it needs.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let boot = self.spec.kernel.iter().chain(self.spec.initrd.iter());
        std::iter::once(&self.spec.disk).chain(boot)
    }

    /// What is launched from it shares its host's kernel.
    #[must_use]
    pub fn is_for_containers(&self) -> bool {
        matches!(
            self.spec.disk_format,
            DiskFormat::Rootfs | DiskFormat::Application
        )
    }

    /// What its files take, as it is billed.
    #[must_use]
    pub fn stored(&self) -> Mib {
        let sizes = self.blobs().map(|blob| blob.size_bytes);
        Mib(sizes.fold(0, u64::saturating_add).div_ceil(1024 * 1024))
    }

    /// The root disk a type must offer at least.
    #[must_use]
    pub fn disk_min(&self) -> Mib {
        let virtual_mib = self.spec.virtual_size_bytes.div_ceil(1024 * 1024);
        Mib(virtual_mib.max(self.spec.disk_min.0))
    }
}

/// What an image's source says about its guests. Nothing is refused because of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Hints {
    /// For a launch without a type; 0 if unknown.
    #[n(0)]
    pub memory: Mib,
    #[n(1)]
    pub vcpus: u32,
    #[n(2)]
    pub user_data: Option<UserDataSupport>,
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
    state
        .images
        .iter()
        .filter(move |image| image.spec.project == project)
}

/// All versions of a project's image.
pub fn versions<'a>(
    state: &'a State,
    project: ProjectId,
    name: &'a Name,
) -> impl Iterator<Item = &'a Image> {
    of_project(state, project).filter(move |image| image.spec.name == *name)
}

/// The place of a new image among the versions of its name. One that is called like an
/// older version, or not at all, is refused: the name alone would tell them apart.
pub fn edition(
    state: &State,
    project: ProjectId,
    name: &Name,
    version: &str,
) -> Result<Option<u32>, Refusal> {
    let Some(newest) = versions(state, project, name)
        .map(|known| known.edition)
        .max()
    else {
        return Ok(None);
    };
    let mut known = versions(state, project, name);
    if version.is_empty() || known.any(|known| known.spec.version == version) {
        let (kind, name) = (Kind::Image, name.clone());
        return Err(Refusal::NameTaken { kind, name });
    }
    Ok(Some(newest.unwrap_or_default().saturating_add(1)))
}

pub(crate) fn register(state: &mut State, command: &RegisterImage) -> Result<Outcome, Refusal> {
    resource::check_id::<Image>(state, &command.id)?;
    let edition = edition(state, command.project, &command.name, &command.version)?;
    resource::check_room("images", state.images.len(), IMAGES_MAX)?;
    let (project, count) = (command.project, of_project(state, command.project).count());
    project::check_one_more(state, project, "images", count as u64, |quota| quota.images)?;
    let image = Image {
        id: command.id,
        created_at: state.time,
        revision: state.index,
        spec: command.clone(),
        public: false,
        shares: Vec::new(),
        edition,
    };
    // What clones rest on is a part of their disks.
    if command.clones_of.is_none() {
        let size = image.stored().0;
        usage::hold(state, image.id, project, nube_billing::IMAGE, size);
    }
    let files: Vec<Blob> = image.blobs().cloned().collect();
    state.images.put(image);
    // They do not wait for an image any more.
    state.projects.update(&project, |project| {
        project
            .uploads
            .retain(|upload| !files.contains(&upload.file));
    });
    Ok(Outcome::Image(command.id))
}

/// Refuses what uploading an image's files and registering it would refuse.
pub fn preview(state: &State, command: &RegisterImage) -> Result<(), Refusal> {
    let mut state = state.clone();
    let files = command.kernel.iter().chain(&command.initrd);
    for file in files.chain([&command.disk]) {
        let upload = crate::upload::NoteUpload {
            project: command.project,
            file: file.clone(),
            stored: false,
        };
        crate::upload::record(&mut state, &upload)?;
    }
    register(&mut state, command).map(drop)
}

/// What was made for clones or a snapshot goes with the last of them.
pub(crate) fn expire(state: &mut State) {
    let is_over = |image: &&Image| {
        image.spec.clones_of.is_some()
            && !state.derived.image_use.contains_key(&image.id)
            && snapshot::of_image(state, image.id).is_none()
            && state.time.0 >= image.created_at.0.saturating_add(UNUSED_MS_MAX)
    };
    let over: Vec<ImageId> = state.images.iter().filter(is_over).map(|i| i.id).collect();
    for id in over {
        state.images.remove(&id);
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
    /// Owner of the image; to other projects it is absent.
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
    let all: Vec<&Image> = versions(state, command.project, name).collect();
    all.iter()
        .try_for_each(|image| check_unused(state, image))?;
    let all: Vec<ImageId> = all.into_iter().map(|image| image.id).collect();
    all.into_iter().for_each(|id| remove(state, id));
    Ok(Outcome::Done)
}

pub(crate) fn note_delete_versions(state: &State, command: &DeleteImageVersions) -> Note {
    let image = state.images.get(&command.image);
    let name = image.map_or_else(String::new, |image| image.name().to_string());
    Note::new("image.delete", Kind::Image, command.image, name)
        .of(command.project)
        .saying("all versions")
}

fn remove(state: &mut State, id: ImageId) {
    usage::close(state, id, state.time, EndReason::DeleteRequested);
    state.images.remove(&id);
}

/// Refuses what machines or a snapshot rest on: a host may have to fetch it again.
fn check_unused(state: &State, image: &Image) -> Result<(), Refusal> {
    let (kind, name) = (Kind::Image, image.spec.name.clone());
    let all = state.derived.image_use.get(&image.id).copied();
    let all = all.unwrap_or_default();
    if all > 0 {
        let own = state.instances_of(image.spec.project, None);
        let own = own.filter(|one| one.image == image.id && one.state != InstanceState::Deleted);
        return Err(match own.count() as u64 {
            0 => Refusal::UsedElsewhere {
                kind,
                name,
                count: all,
            },
            count => Refusal::InUse { kind, name, count },
        });
    }
    match snapshot::of_image(state, image.id) {
        None => Ok(()),
        Some(_) => Err(Refusal::NotEmpty {
            kind,
            name,
            what: "snapshot".to_owned(),
            count: 1,
        }),
    }
}
