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
/// Some of these directories are links to others.
const INITS: [&[u8]; 4] = [b"usr/sbin/init", b"usr/bin/init", b"sbin/init", b"bin/init"];
/// An unprivileged container owns a range of this many IDs.
const IDS: u64 = 65_536;

/// Where the root file system is in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// Empty, or with a slash at its end.
    prefix: Vec<u8>,
    /// The user and group that stand for root.
    shift: (u64, u64),
}

/// Looks for an init program among the members of an archive.
#[derive(Default)]
pub struct RootFinder {
    found: Option<Root>,
    has_passwd: bool,
    has_pax_sparse: bool,
}

impl RootFinder {
    pub fn see(&mut self, member: &Member<'_, impl Read>) -> Result<()> {
        let Some(path) = archive::normalize(&member.entry.path_bytes()) else {
            return Ok(());
        };
        self.has_pax_sparse |= archive::is_pax_sparse(&member.records);
        self.has_passwd |= path == b"etc/passwd" || path == b"rootfs/etc/passwd";
        let prefixes = INITS.iter().filter_map(|init| path.strip_suffix(*init));
        let mut prefixes = prefixes.filter(|prefix| prefix.is_empty() || prefix.ends_with(b"/"));
        let depth = |prefix: &[u8]| prefix.iter().filter(|byte| **byte == b'/').count();
        // The root is one folder, or `rootfs/`, `NAME/rootfs/` or `backup/container/rootfs/`.
        let is_root = |prefix: &&[u8]| {
            depth(prefix) <= 1 || (depth(prefix) <= 3 && prefix.ends_with(b"/rootfs/"))
        };
        let Some(prefix) = prefixes.find(is_root) else {
            return Ok(());
        };
        if self
            .found
            .as_ref()
            .is_none_or(|root| depth(prefix) < depth(&root.prefix))
        {
            let header = member.entry.header();
            // An empty field means root.
            let shift = |id: std::io::Result<u64>| id.ok().filter(|id| *id >= IDS).unwrap_or(0);
            self.found = Some(Root {
                prefix: prefix.to_vec(),
                shift: (shift(header.uid()), shift(header.gid())),
            });
        }
        Ok(())
    }

    pub fn finish(self, archive: &Part) -> Result<Option<Root>> {
        if self.found.is_none() && self.has_passwd {
            let text = format!("{archive} is a root file system without /sbin/init");
            let hint = "install an init system in it; for an application use `docker save`, \
                        not `docker export`";
            return Err(Error::failed(text).hint(hint));
        }
        if self.found.is_some() && self.has_pax_sparse {
            let text = format!("{archive} has sparse files in a format that hosts do not unpack");
            return Err(Error::failed(text).hint("pack it again without `--sparse`"));
        }
        Ok(self.found)
    }
}

pub fn convert(
    work: &Workspace<'_>,
    mut archive: Part,
    root: &Root,
    options: &Options,
) -> Result<Converted> {
    let mut image = describe(v1::DiskFormat::Rootfs, options)?;
    work.progress
        .print("a root file system: its instances are containers");
    if !root.prefix.is_empty() || root.shift != (0, 0) {
        archive = rewrite(work, &archive, root)?;
    }
    let mut configs = BTreeMap::new();
    let mut programs = BTreeMap::new();
    let mut signs = BTreeMap::new();
    archive::each_member(&archive, |member| {
        let path = archive::path_in(&archive, &member.entry.path_bytes())?;
        let path = String::from_utf8_lossy(&path);
        let blocks = member.entry.size().div_ceil(BLOCK_BYTES) + 1;
        let bytes = blocks.saturating_mul(BLOCK_BYTES);
        image.virtual_size_bytes = image.virtual_size_bytes.saturating_add(bytes);
        let ranked_signs = system::USER_DATA_SIGNS.into_iter().enumerate();
        signs.extend(ranked_signs.filter(|(_, (sign, _))| *sign == path));
        if system::is_cloud_config(&path) && configs.len() < system::CLOUD_CFG_FILES_MAX {
            let text = member.data.read(0, system::CLOUD_CFG_BYTES_MAX)?;
            configs.insert(path.into_owned(), text);
        } else if let Some(rank) = system::PROGRAMS.iter().position(|program| *program == path) {
            let head = member.data.read(0, architecture::ELF_BYTES)?;
            programs.extend(architecture::of_elf(&head).map(|name| (rank, name)));
        }
        Ok(())
    })?;
    system::check_architecture(&archive, programs.into_values().next())?;
    if let Some((_, support)) = signs.into_values().next() {
        image.set_user_data_support(support);
    }
    if let (None, Some(user)) = (&options.user, system::login_user(&configs)) {
        image.user = user;
    }
    Ok((image, archive))
}

/// What images of system containers and of applications have in common.
pub fn describe(format: v1::DiskFormat, options: &Options) -> Result<v1::Image> {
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

fn rewrite(work: &Workspace<'_>, archive: &Part, root: &Root) -> Result<Part> {
    let meter = work.progress.meter("repacking", archive.len());
    let mut to = Builder::new(BufWriter::with_capacity(1 << 20, work.create(archive)?));
    let inside = |path: &[u8]| {
        let path = archive::path_in(archive, path)?;
        let rest = path.strip_prefix(&root.prefix[..]);
        Ok::<_, Error>(rest.filter(|rest| !rest.is_empty()).map(<[u8]>::to_vec))
    };
    archive::each_member(archive, |member| {
        meter.set(member.entry.raw_file_position());
        let entry = &mut member.entry;
        let Some(path) = inside(&entry.path_bytes())? else {
            return Ok(());
        };
        let mut header = entry.header().clone();
        let link_to = match entry.link_name_bytes() {
            Some(target) if header.entry_type() == EntryType::Link => {
                let outside = "a hard link leads out of the root file system";
                Some(inside(&target)?.ok_or(outside).context(archive)?)
            }
            _ => None,
        };
        let unshift = |id: u64, by: u64| id.checked_sub(by).unwrap_or(id);
        header.set_uid(unshift(header.uid().context(archive)?, root.shift.0));
        header.set_gid(unshift(header.gid().context(archive)?, root.shift.1));
        let place = (&path[..], link_to.as_deref());
        archive::copy((entry, header), &member.records, place, &mut to).context(archive)
    })?;
    let written = to.into_inner().context(archive)?.into_inner();
    written.context(archive)?.finish()
}
