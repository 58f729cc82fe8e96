//! Images and snapshots in words.

use nube_proto::v1::{DiskFormat, DiskUse, Firmware, Image, Snapshot};

pub fn boot(image: &Image) -> &'static str {
    match (&image.kernel, &image.initrd) {
        _ if image.disk_format() == DiskFormat::Rootfs => "container",
        _ if image.disk_format() == DiskFormat::Application => "application",
        _ if image.disk_format() == DiskFormat::Cd => "installer",
        (Some(_), Some(_)) => "direct",
        _ if image.firmware() == Firmware::Uefi => "uefi",
        _ => "bios",
    }
}

/// The owner, or who may launch it; empty for a private image.
pub fn sharing(image: &Image) -> String {
    let public = image.public.then(|| "with all projects".to_owned());
    let some = image.shared_with.join(", ");
    let some = (!some.is_empty()).then(|| format!("with {some}"));
    let from = &image.offered_by;
    let from = (!from.is_empty()).then(|| format!("from {from}"));
    let all: Vec<String> = [from, public, some].into_iter().flatten().collect();
    all.join(", ")
}

pub fn file_mib(snapshot: &Snapshot) -> u64 {
    let bytes = snapshot.disk.as_ref().map_or(0, |disk| disk.size_bytes);
    bytes.div_ceil(1 << 20)
}

/// Describes the consistency of a disk copy.
pub fn consistency(of: DiskUse) -> &'static str {
    match of {
        DiskUse::Unspecified => "",
        DiskUse::AtRest => "made while the disk was at rest",
        DiskUse::WrittenTo => "as a power cut would have left the disk",
        DiskUse::Off => "made while the instance was off",
    }
}
