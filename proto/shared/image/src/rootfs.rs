//! A root file system in a tar archive: an image for system containers. It is uploaded
//! unchanged unless it is below a prefix, as in LXC and Incus exports, or has shifted owners.

pub mod squashfs;

use std::collections::BTreeMap;
use std::io::{BufWriter, Read};

use nube_disk::architecture;
use nube_proto::v1;
use tar::{Builder, EntryType};

use crate::archive::{self, Member};
use crate::error::{Context, Error, Result};
use crate::import::Converted;
use crate::options::Options;
use crate::part::Part;
use crate::system;
use crate::workspace::Workspace;

/// A host rounds each file up to this.
const BLOCK_BYTES: u64 = 4096;
/// The usual paths of the init program. Some of these directories are links to others.
const INITS: [&[u8]; 4] = [b"usr/sbin/init", b"usr/bin/init", b"sbin/init", b"bin/init"];
/// An unprivileged container owns a range of this many IDs. An init program whose owner is at least
/// this high was archived with the host's IDs.
const IDS_PER_CONTAINER: u64 = 65_536;
/// The depth of `backup/container/rootfs/`, the longest prefix in an export.
const PREFIX_DEPTH_MAX: usize = 3;
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// Where the root file system is in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// Empty, or with a slash at its end.
    prefix: Vec<u8>,
    /// The user ID that stands for root in the archive.
    uid_shift: u64,
    /// The group ID that stands for root in the archive.
    gid_shift: u64,
}

/// Looks for an init program among the members of an archive.
#[derive(Default)]
pub struct RootFinder {
    root: Option<Root>,
    has_passwd: bool,
    has_pax_sparse: bool,
}

/// Returns the number of folders in a prefix.
fn depth(prefix: &[u8]) -> usize {
    prefix.iter().filter(|byte| **byte == b'/').count()
}

/// Returns the prefix of the root file system if `path` is its init program. The root is the top of
/// the archive, one folder, `NAME/rootfs/` or `backup/container/rootfs/`.
fn root_prefix(path: &[u8]) -> Option<&[u8]> {
    let mut prefixes = INITS.iter().filter_map(|init| path.strip_suffix(*init));
    prefixes.find(|prefix| {
        let is_folder = prefix.is_empty() || prefix.ends_with(b"/");
        let is_export = depth(prefix) <= PREFIX_DEPTH_MAX && prefix.ends_with(b"/rootfs/");
        is_folder && (depth(prefix) <= 1 || is_export)
    })
}

/// Returns how far the archive's IDs are shifted, given the user or group of the init program,
/// which belongs to root. An empty header field means no shift.
fn id_shift(init_owner: std::io::Result<u64>) -> u64 {
    init_owner
        .ok()
        .filter(|id| *id >= IDS_PER_CONTAINER)
        .unwrap_or(0)
}

impl RootFinder {
    /// Examines the next member. The init program nearest to the top determines the root.
    pub fn inspect(&mut self, member: &Member<'_, impl Read>) -> Result<()> {
        let Some(path) = archive::normalize(&member.entry.path_bytes()) else {
            return Ok(());
        };
        self.has_pax_sparse |= archive::is_pax_sparse(&member.records);
        self.has_passwd |= path == b"etc/passwd" || path == b"rootfs/etc/passwd";
        let Some(prefix) = root_prefix(&path) else {
            return Ok(());
        };
        let is_shallowest = self
            .root
            .as_ref()
            .is_none_or(|root| depth(prefix) < depth(&root.prefix));
        if is_shallowest {
            let header = member.entry.header();
            self.root = Some(Root {
                prefix: prefix.to_vec(),
                uid_shift: id_shift(header.uid()),
                gid_shift: id_shift(header.gid()),
            });
        }
        Ok(())
    }

    /// Returns the root, or `None` if the archive is not a root file system.
    pub fn finish(self, archive: &Part) -> Result<Option<Root>> {
        if self.root.is_none() && self.has_passwd {
            let text = format!("{archive} is a root file system without /sbin/init");
            let hint = "install an init system in it; for an application use `docker save`, \
                        not `docker export`";
            return Err(Error::failed(text).hint(hint));
        }
        if self.root.is_some() && self.has_pax_sparse {
            let text = format!("{archive} has sparse files in a format that hosts do not unpack");
            return Err(Error::failed(text).hint("pack it again without `--sparse`"));
        }
        Ok(self.root)
    }
}

/// Makes a system container's image of the archive. It repacks the archive if necessary, and reads
/// the size, the architecture, the user-data support and the login user from its files.
pub fn convert(
    work: &Workspace<'_>,
    mut archive: Part,
    root: &Root,
    options: &Options,
) -> Result<Converted> {
    let mut image = container_image(v1::DiskFormat::Rootfs, options)?;
    work.progress
        .print("a root file system: its instances are containers");
    let is_shifted = root.uid_shift != 0 || root.gid_shift != 0;
    if !root.prefix.is_empty() || is_shifted {
        archive = repack(work, &archive, root)?;
    }

    let mut cloud_configs = BTreeMap::new();
    // The keys of these two maps are positions in `PROGRAMS` and `USER_DATA_MARKERS`, so the first
    // value is the preferred one, whatever the order of the archive.
    let mut architectures = BTreeMap::new();
    let mut user_data_supports = BTreeMap::new();
    archive::each_member(&archive, |member| {
        let path = archive::path_in(&archive, &member.entry.path_bytes())?;
        let path = String::from_utf8_lossy(&path);
        // Each member counts one block more than its content, so empty ones take space too.
        let blocks = member.entry.size().div_ceil(BLOCK_BYTES) + 1;
        let bytes = blocks.saturating_mul(BLOCK_BYTES);
        image.virtual_size_bytes = image.virtual_size_bytes.saturating_add(bytes);

        for (rank, (marker, support)) in system::USER_DATA_MARKERS.into_iter().enumerate() {
            if marker == path {
                user_data_supports.insert(rank, support);
            }
        }
        if system::is_cloud_config(&path) && cloud_configs.len() < system::CLOUD_CFG_FILES_MAX {
            let text = member.data.read(0, system::CLOUD_CFG_BYTES_MAX)?;
            cloud_configs.insert(path.into_owned(), text);
        } else if let Some(rank) = system::PROGRAMS.iter().position(|program| *program == path) {
            let head = member.data.read(0, architecture::ELF_BYTES)?;
            if let Some(name) = architecture::of_elf(&head) {
                architectures.insert(rank, name);
            }
        }
        Ok(())
    })?;

    system::check_architecture(&archive, architectures.into_values().next())?;
    if let Some(support) = user_data_supports.into_values().next() {
        image.set_user_data_support(support);
    }
    if options.user.is_none()
        && let Some(user) = system::login_user(&cloud_configs)
    {
        image.user = user;
    }
    Ok((image, archive))
}

/// Returns an image with the settings that system containers and applications have in common.
/// It refuses the options that apply only to disks.
pub fn container_image(format: v1::DiskFormat, options: &Options) -> Result<v1::Image> {
    if options.firmware.is_some() || options.format.is_some() {
        let text = "--firmware and --format are for disks; this is a root file system";
        return Err(Error::usage(text));
    }
    Ok(v1::Image {
        user: options.user.as_deref().unwrap_or("root").to_owned(),
        disk_format: format.into(),
        datasource: options.datasource.unwrap_or(v1::Datasource::Seed).into(),
        firmware: v1::Firmware::Bios.into(),
        ..v1::Image::default()
    })
}

/// Copies the members below the root to a new archive, without the prefix and the ID shift.
fn repack(work: &Workspace<'_>, archive: &Part, root: &Root) -> Result<Part> {
    let meter = work.progress.meter("repacking", archive.len());
    let mut to = Builder::new(BufWriter::with_capacity(
        WRITE_BUFFER_BYTES,
        work.create(archive)?,
    ));
    let path_below_root = |path: &[u8]| {
        let path = archive::path_in(archive, path)?;
        let rest = path.strip_prefix(&root.prefix[..]);
        Ok::<_, Error>(rest.filter(|rest| !rest.is_empty()).map(<[u8]>::to_vec))
    };
    archive::each_member(archive, |member| {
        meter.set(member.entry.raw_file_position());
        let entry = &mut member.entry;
        let Some(path) = path_below_root(&entry.path_bytes())? else {
            return Ok(());
        };
        let mut header = entry.header().clone();
        let link_to = match entry.link_name_bytes() {
            Some(target) if header.entry_type() == EntryType::Link => {
                let outside = "a hard link leads out of the root file system";
                Some(path_below_root(&target)?.ok_or(outside).context(archive)?)
            }
            _ => None,
        };
        let unshift = |id: u64, by: u64| id.checked_sub(by).unwrap_or(id);
        header.set_uid(unshift(header.uid().context(archive)?, root.uid_shift));
        header.set_gid(unshift(header.gid().context(archive)?, root.gid_shift));
        let place = (&path[..], link_to.as_deref());
        archive::copy((entry, header), &member.records, place, &mut to).context(archive)
    })?;
    let written = to.into_inner().context(archive)?.into_inner();
    written.context(archive)?.finish()
}
