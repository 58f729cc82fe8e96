//! Converts an image's stored disk to a format for other clouds and hypervisors.

pub(crate) mod ova;

use std::path::Path;

use nube_disk::Format;
use nube_proto::v1::{DiskFormat, Firmware, Image};
use nube_types::hardware::{Clock, Devices, MachineType};

use crate::convert::Job;
use crate::error::{Context, Result};
use crate::part::Part;
use crate::progress::Progress;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Disk(Format),
    Ova,
}

/// Writes one flat disk from the stored disk and its layer. `to` appears only when it is complete.
pub fn write(
    image: &Image,
    (stored, layer): (&Path, Option<&Path>),
    target: Target,
    to: &Path,
    progress: &dyn Progress,
) -> Result<()> {
    let output: &[&str] = match target {
        Target::Disk(Format::Qcow2) => &["-O", "qcow2", "-c", "-o", "compression_type=zlib"],
        // Otherwise the disk is rounded up to whole cylinders.
        Target::Disk(Format::Vhd) => &["-O", "vpc", "-o", "force_size=on"],
        Target::Disk(format) => &["-O", format.qemu_driver()],
        Target::Ova => &["-O", "vmdk", "-o", "subformat=streamOptimized"],
    };
    let format = match image.disk_format() {
        DiskFormat::Raw => Format::Raw,
        _ => Format::Qcow2,
    };
    let top = Part::open(layer.unwrap_or(stored))?;
    let job = Job {
        what: "writing",
        input: (&top, layer.map_or(format, |_| Format::Qcow2)),
        base: layer.map(|_| (stored, format)),
        output,
        disk_bytes: image.virtual_size_bytes,
        space_bytes: u64::MAX,
    };
    // The output is written next to `to`, so that a rename can put it in place.
    let parent = std::path::absolute(to).context("resolve the output path")?;
    let parent = parent.parent().unwrap_or(&parent);
    let folder = tempfile::Builder::new()
        .prefix(".export-")
        .tempdir_in(parent);
    let folder = folder.context(format!("`{}`", parent.display()))?;
    let unfinished = folder.path().join("disk");
    if target == Target::Ova {
        let disk = unfinished.with_extension("vmdk");
        job.run(&disk, progress)?;
        ova::write(image, &disk, &unfinished)?;
        let (_, controller, card) = ova::substitutes(devices(image));
        progress.print(&format!(
            "hardware: {controller} controller, {card} network card"
        ));
        if card == "VmxNet3" {
            progress.print("VirtualBox has no VmxNet3; choose its virtio-net adapter there");
        }
    } else {
        job.run(&unfinished, progress)?;
    }
    for what in left_out(image, target) {
        progress.print(&format!("left out: {what}"));
    }
    std::fs::rename(&unfinished, to).context(format!("`{}`", to.display()))
}

fn devices(image: &Image) -> Devices {
    let devices = image.hardware.and_then(|hardware| hardware.devices().ok());
    devices.unwrap_or_default()
}

fn is_uefi(image: &Image) -> bool {
    devices(image).is_uefi(image.firmware() == Firmware::Uefi)
}

/// What another hypervisor does not get from the file.
fn left_out(image: &Image, target: Target) -> Vec<String> {
    let devices = devices(image);
    let mut left_out = Vec::new();
    match target {
        Target::Disk(_) if !devices.is_default() => {
            left_out.push(format!(
                "the hardware, which only an OVA describes: {devices}"
            ));
        }
        Target::Disk(_) => {}
        Target::Ova => {
            if devices.clock == Clock::Local {
                left_out
                    .push("the local clock, except for Nube; choose it at the import".to_owned());
            }
            if devices.machine != MachineType::Q35 {
                left_out.push(format!("the chipset {}, except for Nube", devices.machine));
            }
        }
    }
    if is_uefi(image) {
        left_out
            .push("the UEFI variables; without EFI/BOOT, the disk needs a boot entry".to_owned());
    }
    left_out
}
