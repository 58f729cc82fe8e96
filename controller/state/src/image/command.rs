//! Commands about images, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{ImageId, InstanceId, Mib, Name, ProjectId};

use crate::event::Note;
use crate::image::ExposedPort;
use crate::{Blob, Datasource, DiskFormat, DiskUse, Firmware, Image, Kind, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegisterImage {
    /// Owner.
    #[n(0)]
    pub project: ProjectId,
    /// Drawn by the proposer.
    #[n(1)]
    pub id: ImageId,
    /// With the version, unique in the project.
    #[n(2)]
    pub name: Name,
    /// Free text.
    #[n(3)]
    pub version: String,
    /// `x86_64`.
    #[n(4)]
    pub architecture: String,
    /// Login user.
    #[n(5)]
    pub user: String,
    /// Root disk.
    #[n(6)]
    pub disk: Blob,
    /// How it is stored.
    #[n(7)]
    pub disk_format: DiskFormat,
    /// As the guest sees it.
    #[n(8)]
    pub virtual_size_bytes: u64,
    /// Direct boot when both are here.
    #[n(9)]
    pub kernel: Option<Blob>,
    /// See `kernel`.
    #[n(10)]
    pub initrd: Option<Blob>,
    /// Printable ASCII.
    #[n(11)]
    pub cmdline: String,
    /// Smaller types are refused.
    #[n(12)]
    pub memory_min: Mib,
    /// Smaller types are refused.
    #[n(13)]
    pub disk_min: Mib,
    /// Where its guests look for what they are told.
    #[n(14)]
    pub datasource: Datasource,
    /// Made for clones or a snapshot of this instance: it goes with the last of them.
    #[n(15)]
    pub clones_of: Option<InstanceId>,
    /// What starts its disk.
    #[cbor(n(16), skip_if = "Firmware::is_bios")]
    pub firmware: Firmware,
    /// Where its application listens.
    #[cbor(n(17), skip_if = "Vec::is_empty")]
    pub exposed_ports: Vec<ExposedPort>,
    /// What the instance did whose disk was copied for this image.
    #[cbor(n(18), skip_if = "DiskUse::is_unknown")]
    pub disk_use: DiskUse,
    /// Absent if it was registered before cluster version [`crate::version::IMAGE_HINTS`], or
    /// copied from an instance of such an image.
    #[n(19)]
    pub hints: Option<crate::image::Hints>,
}

pub(crate) fn note_register(_: &State, c: &RegisterImage) -> Note {
    Note::new("image.register", Kind::Image, c.id, &c.name)
        .of(c.project)
        .saying(&c.version)
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: ImageId) -> Note {
    Note::about::<Image>("image.delete", state, &id).of(project)
}
