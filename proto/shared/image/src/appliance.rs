//! Finds the boot disk and the VM settings in the exports of other hypervisors.

mod ovf;
mod split;
pub mod xva;

use nube_disk::format::{self, Descriptor, Wrapper};
use nube_disk::machine::Machine;
use nube_disk::{Refused, vbox, vmx};
use serde::Deserialize;

use crate::container::Container;
use crate::error::{Context, Error, InFile, Result};
use crate::part::Part;
use crate::unpack;
use crate::workspace::Workspace;

const DESCRIPTOR_BYTES_MAX: usize = 1 << 20;
/// An error lists at most this many file names.
const LISTED_FILES_MAX: usize = 10;
/// The descriptors in the order of preference, because an exported VM's folder may hold several.
const DESCRIPTORS: [(&str, Descriptor); 3] = [
    (".ovf", Descriptor::Ovf),
    (".vmx", Descriptor::Vmx),
    (".vbox", Descriptor::Vbox),
];
/// The disk in an Incus or LXD image of a VM, and in a backup.
const INCUS_DISK: &str = "rootfs.img";
const INCUS_BACKUP_DISK: &str = "backup/virtual-machine.img";

/// Returns the one file to import, and its VM's settings if a descriptor or metadata states them.
pub fn find(work: &Workspace<'_>, files: &Container) -> Result<(Part, Option<Machine>)> {
    // A backup has links among its other files, which `names` refuses.
    if files.has(INCUS_BACKUP_DISK) {
        return Ok((files.file(work, INCUS_BACKUP_DISK)?, None));
    }
    let names = files.names()?;
    let vagrant = vagrant(work, files)?;
    let (disk, mut machine) = match descriptor(files, &names)? {
        Some((name, kind)) => {
            let (disk, machine) = described(work, files, name, kind)?;
            (disk, Some(machine))
        }
        None => {
            // Without a descriptor, try a Vagrant box's first disk, then Incus's disk.
            let first = vagrant.as_ref().and_then(|vagrant| vagrant.disks.first());
            let listed = first.map(|disk| &*disk.path).into_iter();
            match listed.chain([INCUS_DISK]).find(|name| files.has(name)) {
                Some(name) => (files.file(work, name)?, None),
                None => (only_image(work, files, &names)?, None),
            }
        }
    };
    if let Some(vagrant) = vagrant {
        vagrant.apply(machine.get_or_insert_default());
    }
    if let Some(architecture) = incus_architecture(work, files)? {
        machine.get_or_insert_default().architecture = Some(architecture);
    }
    Ok((disk, machine))
}

/// Returns the name and kind of the preferred descriptor. Two of that kind are an error.
fn descriptor<'a>(files: &Container, names: &'a [String]) -> Result<Option<(&'a str, Descriptor)>> {
    for (ending, kind) in DESCRIPTORS {
        let has_ending = |name: &&String| name.to_ascii_lowercase().ends_with(ending);
        match names.iter().filter(has_ending).collect::<Vec<_>>()[..] {
            [] => {}
            [name] => return Ok(Some((name, kind))),
            ref several => return Err(ambiguous(files, several)),
        }
    }
    Ok(None)
}

/// Returns the boot disk and the VM settings that the descriptor `name` refers to.
pub fn described(
    work: &Workspace<'_>,
    files: &Container,
    name: &str,
    kind: Descriptor,
) -> Result<(Part, Machine)> {
    let descriptor = files.file(work, name)?;
    let text = || descriptor.text(DESCRIPTOR_BYTES_MAX);
    let (disk, machine) = match kind {
        Descriptor::Ovf => return ovf::open(work, files, name),
        Descriptor::Vmdk => (name.to_owned(), Machine::default()),
        Descriptor::Vmx | Descriptor::Vbox => {
            let (disk, machine) = match kind {
                Descriptor::Vmx => vmx::read(&text()?),
                _ => vbox::read(&text()?),
            }
            .in_file(&descriptor)?;
            (sibling(files, &descriptor, name, &disk)?, machine)
        }
    };
    Ok((disk_file(work, files, &disk)?, machine))
}

/// A disk; if it is a VMDK descriptor, its extents joined.
fn disk_file(work: &Workspace<'_>, files: &Container, name: &str) -> Result<Part> {
    let file = files.file(work, name)?;
    match format::wrapper(&file.read(0, format::DETECT_BYTES)?) {
        Some(Wrapper::Descriptor(Descriptor::Vmdk)) => split::join(work, files, name, &file),
        _ => Ok(file),
    }
}

/// The name of a file that the descriptor `name` refers to. It must be beside the descriptor,
/// and not hidden: anything else could bring this machine's files into a guest.
fn sibling(files: &Container, descriptor: &Part, name: &str, reference: &str) -> Result<String> {
    let file = reference.strip_prefix("./").unwrap_or(reference);
    let is_plain = !file.is_empty() && !file.starts_with('.') && !file.contains(['/', '\\', '\0']);
    let path = match name.rsplit_once('/') {
        Some((folder, _)) => format!("{folder}/{file}"),
        None => file.to_owned(),
    };
    match is_plain && files.has(&path) {
        true => Ok(path),
        false => Err(Refused::NotBeside(
            reference
                .chars()
                .take(crate::archive::QUOTED_NAME_LEN_MAX)
                .collect(),
        ))
        .in_file(descriptor),
    }
}

/// Without a descriptor there must be exactly one file that can be imported.
fn only_image(work: &Workspace<'_>, files: &Container, names: &[String]) -> Result<Part> {
    let mut images = Vec::new();
    let mut descriptors = Vec::new();
    let mut kernel = None;
    for name in names.iter().filter(|name| !is_incus_metadata(name)) {
        let head = files.head(work, name, format::DETECT_BYTES)?;
        match format::wrapper(&head) {
            Some(Wrapper::Descriptor(Descriptor::Vmdk)) => descriptors.push(name),
            _ if is_kernel(&head) => kernel = Some(name),
            _ if unpack::identify(&head).is_ok() => images.push(name),
            _ => {}
        }
    }
    // If there is a VMDK descriptor, the other files are its extents.
    let candidates = if descriptors.is_empty() {
        images
    } else {
        descriptors
    };
    match (&candidates[..], names) {
        ([name], _) => disk_file(work, files, name),
        ([], _) if files.has("metadata.yaml") => {
            let text = format!("{files} holds only the metadata of an Incus or LXD image");
            let hint = "import the other file of the export: .squashfs, .qcow2 or rootfs.tar.xz";
            Err(Error::failed(text).hint(hint))
        }
        // The only file is passed on: its own error is the most useful, and --format may help.
        ([], [name]) => files.file(work, name),
        ([], _) => {
            let hint = match files {
                Container::Folder(path) if path.join("etc").is_dir() => {
                    "pack a root file system: `tar -C DIR --xattrs -c . | cloudctl image import - \
                     --name NAME`"
                }
                _ => "`cloudctl image import --help` lists the formats",
            };
            let text = format!("{files} holds no disk, VM descriptor or container image");
            Err(Error::failed(text).hint(hint))
        }
        (several, _) => Err(match kernel {
            Some(kernel) => needs_kernel_options(files, kernel, several),
            None => ambiguous(files, several),
        }),
    }
}

/// Linux's boot protocol puts this magic number at offset 0x202.
fn is_kernel(head: &[u8]) -> bool {
    head.get(0x202..0x206) == Some(b"HdrS")
}

fn needs_kernel_options(files: &Container, kernel: &str, others: &[&String]) -> Error {
    let error = Error::failed(format!(
        "{files} holds the kernel `{kernel}`, and these files"
    ));
    let error = others
        .iter()
        .take(LISTED_FILES_MAX)
        .fold(error, Error::detail);
    error.hint("import the disk by its own path, with --kernel FILE and --initrd FILE")
}

fn ambiguous(files: &Container, names: &[&String]) -> Error {
    let error = Error::failed(format!("{files} holds {} images", names.len()));
    let error = names
        .iter()
        .take(LISTED_FILES_MAX)
        .fold(error, Error::detail);
    error.hint("import one of them by its own path; unpack an archive first")
}

/// Returns whether this is the metadata file of a split Incus or LXD image.
fn is_incus_metadata(name: &str) -> bool {
    let mut starts = ["meta-", "meta.", "incus.tar", "lxd.tar"].iter();
    name.contains(".tar") && starts.any(|start| name.starts_with(start))
}

fn incus_architecture(work: &Workspace<'_>, files: &Container) -> Result<Option<String>> {
    #[derive(Deserialize)]
    struct Metadata {
        architecture: Option<String>,
    }
    if !(files.has("metadata.yaml") && files.has(INCUS_DISK)) {
        return Ok(None);
    }
    let file = files.file(work, "metadata.yaml")?;
    let text = file.text(DESCRIPTOR_BYTES_MAX)?;
    let metadata: Metadata = serde_yaml_ng::from_slice(&text).context(&file)?;
    Ok(metadata.architecture)
}

/// `metadata.json` of a Vagrant box.
#[derive(Deserialize)]
struct Vagrant {
    provider: Option<String>,
    architecture: Option<String>,
    /// The size in GiB. It is a number, or in some boxes a string.
    #[serde(default)]
    virtual_size: serde_json::Value,
    #[serde(default)]
    disks: Vec<VagrantDisk>,
}

#[derive(Deserialize)]
struct VagrantDisk {
    path: String,
}

/// Reads a Vagrant box's metadata, and drops the disks that are hidden or in another folder.
fn vagrant(work: &Workspace<'_>, files: &Container) -> Result<Option<Vagrant>> {
    if !files.has("metadata.json") {
        return Ok(None);
    }
    let text = files.head(work, "metadata.json", DESCRIPTOR_BYTES_MAX)?;
    // Other archives have files of this name too.
    let vagrant = serde_json::from_slice::<Vagrant>(&text).ok();
    let mut vagrant = vagrant.filter(|vagrant| vagrant.provider.is_some());
    if let Some(vagrant) = &mut vagrant {
        vagrant
            .disks
            .retain(|disk| !disk.path.contains('/') && !disk.path.starts_with('.'));
    }
    Ok(vagrant)
}

impl Vagrant {
    /// Adds the box's settings to `machine`. A descriptor's size and architecture take precedence.
    fn apply(self, machine: &mut Machine) {
        let size = &self.virtual_size;
        let gib = size.as_u64().or_else(|| size.as_str()?.parse().ok());
        let bytes = gib.map(|gib| gib.saturating_mul(1 << 30));
        machine.disk_bytes = machine.disk_bytes.or(bytes);
        machine.more_disks += self.disks.len().saturating_sub(1);
        machine.architecture = machine.architecture.take().or(self.architecture);
        machine.user = Some("vagrant");
    }
}
