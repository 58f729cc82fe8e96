//! Commands about images, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{ImageId, InstanceId, Mib, Name, ProjectId};

use crate::cluster::event::Note;
use crate::storage::image::{DeleteImageVersions, ExposedPort};
use crate::{Blob, Datasource, DiskFormat, DiskUse, Firmware, Image, Kind, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegisterImage {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id.
    #[n(1)]
    pub id: ImageId,
    /// The name and the version together are unique in the project.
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
    #[n(6)]
    pub disk: Blob,
    #[n(7)]
    pub disk_format: DiskFormat,
    /// The size of the disk as the guest sees it.
    #[n(8)]
    pub virtual_size_bytes: u64,
    /// The guest is booted directly if both `kernel` and `initrd` are set.
    #[n(9)]
    pub kernel: Option<Blob>,
    #[n(10)]
    pub initrd: Option<Blob>,
    /// Printable ASCII.
    #[n(11)]
    pub cmdline: String,
    /// Instance types with less memory are refused.
    #[n(12)]
    pub memory_min: Mib,
    /// Instances get at least this much disk.
    #[n(13)]
    pub disk_min: Mib,
    #[n(14)]
    pub datasource: Datasource,
    /// Set if it was made for clones or a snapshot of this instance. It is removed with the last of
    /// them.
    #[n(15)]
    pub clones_of: Option<InstanceId>,
    #[cbor(n(16), skip_if = "Firmware::is_bios")]
    pub firmware: Firmware,
    #[cbor(n(17), skip_if = "Vec::is_empty")]
    pub exposed_ports: Vec<ExposedPort>,
    #[cbor(n(18), skip_if = "DiskUse::is_unknown")]
    pub disk_use: DiskUse,
    /// `None` if it was registered before cluster version [`crate::cluster::version::IMAGE_HINTS`], or
    /// copied from an instance of such an image.
    #[n(19)]
    pub hints: Option<crate::storage::image::Hints>,
    /// Changes on top of `disk`, for an incremental snapshot or clone.
    #[n(20)]
    pub layer: Option<Blob>,
    /// `None` for the defaults.
    #[n(21)]
    pub boot: Option<crate::compute::hardware::Boot>,
    /// The memory of the VM, from the same instant as `layer`.
    #[n(22)]
    pub memory: Option<Box<crate::storage::snapshot::memory::Memory>>,
}

pub(crate) fn note_register(_: &State, command: &RegisterImage) -> Note {
    Note::new("image.register", Kind::Image, command.id, &command.name)
        .in_project(command.project)
        .detail(&command.version)
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: ImageId) -> Note {
    Note::about::<Image>("image.delete", state, &id).in_project(project)
}

pub(crate) fn note_delete_versions(state: &State, command: &DeleteImageVersions) -> Note {
    let image = state.images.get(&command.image);
    let name = image.map_or_else(String::new, |image| image.name().to_string());
    Note::new("image.delete", Kind::Image, command.image, name)
        .in_project(command.project)
        .detail("all versions")
}
