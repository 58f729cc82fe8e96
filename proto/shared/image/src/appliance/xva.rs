//! XVA, the export of XenServer and XCP-ng: a tar archive with `ova.xml` and, per disk,
//! numbered blocks `Ref:N/00000000`, each followed by its checksum.
//!
//! A missing number is a block of zeros. An empty block only keeps the connection alive: it
//! takes a number and no space. The first and last block are always present.

use nube_disk::machine::Machine;
use nube_disk::{Refused, xva};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use xxhash_rust::xxh64::xxh64;

use crate::archive;
use crate::error::{COPY_AGAIN, Error, InFile, Result};
use crate::part::Part;
use crate::workspace::{Workspace, Writer};

/// The size limit of `ova.xml`, which lists every object that the VM refers to.
const METADATA_BYTES_MAX: usize = 8 << 20;
/// The size limit of a block. Real blocks have 1 MiB.
const BLOCK_BYTES_MAX: usize = 16 << 20;
/// The size limit of a checksum file, which holds at most 40 digits and some white space.
const CHECKSUM_BYTES_MAX: usize = 128;

/// Joins the blocks of the boot disk into a raw disk, and returns it with the VM settings.
pub fn assemble(work: &Workspace<'_>, file: &Part) -> Result<(Part, Machine)> {
    let meter = work.progress.meter("unpacking", file.len());
    let mut blocks = Blocks {
        disk: work.create(file)?,
        block_bytes: 0,
        next: 0,
        last: Vec::new(),
    };
    let mut described: Option<(String, Machine)> = None;
    archive::each_member(file, |member| {
        meter.set(member.entry.raw_file_position());
        let path = archive::path_in(file, &member.entry.path_bytes())?;
        let path = String::from_utf8_lossy(&path);
        let data = member.data.clone().named(format!("`{path}` in {file}"));
        // The first member is `ova.xml`. It names the folder with the boot disk's blocks.
        let Some((disk_folder, _)) = &described else {
            described = Some(xva::read(&data.text(METADATA_BYTES_MAX)?).in_file(file)?);
            return Ok(());
        };
        match path.split_once('/') {
            Some((folder, name)) if folder == disk_folder => blocks.add(name, &data),
            _ => Ok(()),
        }
    })?;
    let (_, machine) = described.ok_or(Refused::Cut("ova.xml")).in_file(file)?;
    if blocks.next == 0 {
        let text = format!("{file} is a Xen export of metadata only, without its disk");
        return Err(Error::failed(text).hint("export the VM again, with its disks"));
    }
    if Some(blocks.disk.position()) < machine.disk_bytes {
        return Err(Refused::Cut("the last block of the disk")).in_file(file);
    }
    Ok((blocks.disk.finish()?, machine))
}

struct Blocks<'a> {
    disk: Writer<'a>,
    /// The size of the largest block so far, which is also that of a missing one.
    block_bytes: u64,
    /// The number of the next block if none is missing.
    next: u64,
    /// The block that the next checksum is for.
    last: Vec<u8>,
}

impl Blocks<'_> {
    /// Writes the block `NUMBER`, or checks the last one against `NUMBER.checksum` or `.xxhash`.
    fn add(&mut self, name: &str, data: &Part) -> Result<()> {
        let actual = match name.split_once('.') {
            None => return self.write(name, data),
            Some((_, "checksum")) => hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &self.last)),
            Some((_, "xxhash")) => format!("{:016x}", xxh64(&self.last, 0)),
            Some(_) => return Ok(()),
        };
        if data
            .text(CHECKSUM_BYTES_MAX)?
            .trim_ascii()
            .eq_ignore_ascii_case(actual.as_bytes())
        {
            return Ok(());
        }
        Err(
            Error::failed(format!("{data}: the block does not match this checksum"))
                .hint(COPY_AGAIN),
        )
    }

    fn write(&mut self, name: &str, data: &Part) -> Result<()> {
        let number = name.parse::<u32>().ok().map(u64::from);
        let number = number.filter(|number| *number >= self.next);
        let disorder = Refused::Archive("its blocks are not numbered in order");
        let number = number.ok_or(disorder).in_file(data)?;
        self.last = data.text(BLOCK_BYTES_MAX)?;
        self.block_bytes = self.block_bytes.max(data.len());
        let zeros = (number - self.next) * self.block_bytes;
        self.disk.seek(self.disk.position() + zeros)?;
        self.next = number + 1;
        self.disk.write(&self.last)
    }
}
