//! A VMDK whose descriptor and extents are separate files, joined into one raw disk. QEMU
//! never sees the descriptor, because it would open any path in it.

use nube_disk::vmdk::{self, Extent};
use nube_disk::{Refused, tables};

use super::{DESCRIPTOR_BYTES_MAX, sibling};
use crate::container::Container;
use crate::error::{InFile, Result};
use crate::part::Part;
use crate::workspace::{Workspace, Writer};

pub fn join(
    work: &Workspace<'_>,
    files: &Container,
    name: &str,
    descriptor: &Part,
) -> Result<Part> {
    let extents = vmdk::extents(&descriptor.text(DESCRIPTOR_BYTES_MAX)?).in_file(descriptor)?;
    let open = |file: &str| files.file(work, &sibling(files, descriptor, name, file)?);
    let flat = |file: &str, at: u64, bytes: u64| {
        let file = open(file)?;
        let data = file.slice(at, bytes);
        data.ok_or(Refused::Cut("the extent's data")).in_file(&file)
    };
    // ESXi stores a disk as one flat extent, which is the raw disk already.
    if let [(bytes, Extent::Flat { file, at })] = &extents[..] {
        return flat(file, *at, *bytes);
    }
    let total = extents
        .iter()
        .map(|(bytes, _)| *bytes)
        .fold(0, u64::saturating_add);
    let meter = work.progress.meter("joining extents", total);
    let mut disk = work.create(descriptor)?;
    let mut start = 0_u64;
    for (bytes, extent) in &extents {
        let end = start.saturating_add(*bytes);
        // Checks the size before anything is copied.
        disk.seek(end)?;
        disk.seek(start)?;
        match extent {
            Extent::Zero => {}
            Extent::Flat { file, at } => drop(disk.copy(flat(file, *at, *bytes)?.reader())?),
            Extent::Sparse { file } => copy_grains(&open(file)?, *bytes, &mut disk)?,
        }
        start = end;
        meter.set(start);
    }
    disk.seek(start)?;
    disk.finish()
}

/// Copies the allocated grains of a sparse extent of `bytes` to the disk's current position.
fn copy_grains(extent: &Part, bytes: u64, disk: &mut Writer<'_>) -> Result<()> {
    let start = disk.position();
    for grain in tables::vmdk_grains(extent).in_file(extent)? {
        let grain = grain.in_file(extent)?;
        if grain.is_compressed {
            return Err(Refused::Feature("compressed VMDK extent")).in_file(extent);
        }
        let len = grain.len.min(bytes.saturating_sub(grain.guest_at));
        if len > 0 {
            disk.seek(start + grain.guest_at)?;
            disk.write(&extent.read(grain.at, len as usize)?)?;
        }
    }
    Ok(())
}
