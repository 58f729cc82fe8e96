//! A VM's disk in any format, converted to the compressed qcow2 that hosts take.
//!
//! ```text
//! headers and tables ─► raw ─► partitions, architecture, login user ─► qcow2
//! ```

use nube_disk::boot::Firmware;
use nube_disk::machine::Machine;
use nube_disk::{Format, Refused, format, qcow2, tables};
use nube_proto::v1;
use nube_types::Mib;
use nube_types::limits::IMAGE_DISK_BYTES_MAX;

use crate::convert;
use crate::error::{Error, InFile, Kind, Result};
use crate::import::Converted;
use crate::options::Options;
use crate::part::Part;
use crate::system::{self, System};
use crate::workspace::Workspace;

pub struct Vm {
    pub disk: Part,
    pub machine: Machine,
}

pub fn convert(work: &Workspace<'_>, vm: Vm, options: &Options) -> Result<Converted> {
    let Vm { disk, machine } = vm;
    let say = |text: &str| work.progress.say(text);
    system::check_architecture(&disk, machine.architecture.as_deref())?;
    let (format, bytes, has_snapshots) = disk.inspect(|pieces| {
        let format = options.format.map_or_else(|| format::detect(pieces), Ok)?;
        let bytes = nube_disk::inspect(format, pieces, IMAGE_DISK_BYTES_MAX)?;
        let has_snapshots = format == Format::Qcow2 && qcow2::has_snapshots(pieces.head);
        Ok((format, bytes.next_multiple_of(512), has_snapshots))
    })?;
    tables::check(format, &disk).in_file(&disk)?;
    say(&format!(
        "{format} with a disk of {}",
        Mib(bytes.div_ceil(1 << 20))
    ));
    if has_snapshots {
        say("left out: its internal snapshots; the current state is imported");
    }
    if machine.more_disks > 0 {
        say(&format!("left out: {} more disks", machine.more_disks));
    }
    let raw = match format {
        Format::Raw => disk.clone(),
        _ => convert::to_raw(work, &disk, format, bytes)?,
    };
    let mut image = describe(options, &machine, &system::of_disk(&raw)?)?;
    image.virtual_size_bytes = bytes;
    if let Some(wanted) = machine.disk_bytes.filter(|wanted| *wanted > bytes) {
        if wanted > IMAGE_DISK_BYTES_MAX {
            let (bytes, bytes_max) = (wanted, IMAGE_DISK_BYTES_MAX);
            return Err(Refused::TooLarge { bytes, bytes_max }).in_file(&disk);
        }
        image.disk_mib_min = wanted.div_ceil(1 << 20);
    }
    // Compressing a compressed qcow2 again gains nothing. Hosts refuse snapshots.
    let is_compressed = format == Format::Qcow2 && disk.len() < raw.allocated()? / 10 * 7;
    if is_compressed && !has_snapshots {
        return Ok((image, disk));
    }
    drop(disk);
    Ok((image, convert::to_qcow2(work, &raw, bytes)?))
}

/// A disk that need not boot, and its size.
pub fn convert_data(work: &Workspace<'_>, disk: &Part) -> Result<(Part, u64)> {
    let (format, bytes) = disk.inspect(|pieces| {
        let format = format::detect(pieces)?;
        let bytes = nube_disk::inspect(format, pieces, IMAGE_DISK_BYTES_MAX)?;
        Ok((format, bytes.next_multiple_of(512)))
    })?;
    tables::check(format, disk).in_file(disk)?;
    let raw = match format {
        Format::Raw => disk.clone(),
        _ => convert::to_raw(work, disk, format, bytes)?,
    };
    Ok((convert::to_qcow2(work, &raw, bytes)?, bytes))
}

fn describe(options: &Options, machine: &Machine, system: &System) -> Result<v1::Image> {
    let missing = |text: &str, hint: &str| Error::new(Kind::MissingOption, text).hint(hint);
    // A descriptor states the firmware that the VM has really booted with, but a disk that
    // only the other one can start overrules it.
    let described = machine
        .firmware
        .filter(|wanted| system.firmwares.contains(wanted));
    let firmware = options.firmware.or(described);
    let firmware = firmware
        .or(system.firmwares.first().copied())
        .or(machine.firmware);
    let firmware = firmware.ok_or_else(|| {
        missing(
            "nothing on this disk can be started: no boot sector, no EFI partition",
            "if it boots elsewhere, pass --firmware bios or --firmware uefi",
        )
    })?;
    let user = options.user.as_deref().or(system.user.as_deref());
    let user = user.or(machine.user).ok_or_else(|| {
        missing(
            "cannot detect which user gets the SSH keys on this disk",
            "pass --user NAME",
        )
    })?;
    Ok(v1::Image {
        user: user.to_owned(),
        disk_format: v1::DiskFormat::Qcow2.into(),
        datasource: options.datasource.unwrap_or(v1::Datasource::Nocloud).into(),
        firmware: wire(firmware).into(),
        default_memory_mib: machine.memory_bytes.unwrap_or(0).div_ceil(1 << 20),
        default_vcpus: machine.vcpus.unwrap_or(0),
        user_data_support: system.user_data.into(),
        ..v1::Image::default()
    })
}

pub fn wire(firmware: Firmware) -> v1::Firmware {
    match firmware {
        Firmware::Bios => v1::Firmware::Bios,
        Firmware::Uefi => v1::Firmware::Uefi,
    }
}
