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
use nube_types::hardware::Os;
use nube_types::limits::IMAGE_DISK_BYTES_MAX;

use crate::error::{Context, Error, InFile, Kind, Result};
use crate::import::Converted;
use crate::options::Options;
use crate::part::Part;
use crate::progress::Progress;
use crate::system::{self, Obstacle, System};
use crate::workspace::Workspace;
use crate::{convert, hardware};

/// The default memory of an image that boots with UEFI or with an initramfs.
const LARGE_BOOT_MEMORY_MIB: u64 = 512;

/// A VM's boot disk, and what its descriptor says about the VM.
pub struct Vm {
    pub disk: Part,
    pub machine: Machine,
}

/// Returns the image's description and its disk as compressed qcow2.
pub fn convert(work: &Workspace<'_>, vm: Vm, options: &Options) -> Result<Converted> {
    let Vm { disk, machine } = vm;
    let print = |text: &str| work.progress.print(text);
    system::check_architecture(&disk, machine.architecture.as_deref())?;
    let (format, bytes, has_snapshots) = disk.inspect(|pieces| {
        let format = options.format.map_or_else(|| format::detect(pieces), Ok)?;
        let bytes = nube_disk::inspect(format, pieces, IMAGE_DISK_BYTES_MAX)?;
        let has_snapshots = format == Format::Qcow2 && qcow2::has_snapshots(pieces.head);
        Ok((
            format,
            bytes.next_multiple_of(convert::SECTOR_BYTES),
            has_snapshots,
        ))
    })?;
    tables::check(format, &disk).in_file(&disk)?;
    print(&format!(
        "{format} with a disk of {}",
        Mib(bytes.div_ceil(1 << 20))
    ));
    if has_snapshots {
        print("left out: its internal snapshots; the current state is imported");
    }
    if machine.more_disks > 0 {
        print(&format!("left out: {} more disks", machine.more_disks));
    }
    let raw = match format {
        Format::Raw => disk.clone(),
        _ => convert::to_raw(work, &disk, format, bytes)?,
    };
    let mut image = describe(options, &machine, &system::inspect(&raw)?, work.progress)?;
    image.virtual_size_bytes = bytes;
    // A descriptor may ask for a larger disk than the file holds.
    if let Some(wanted) = machine.disk_bytes.filter(|wanted| *wanted > bytes) {
        if wanted > IMAGE_DISK_BYTES_MAX {
            return Err(Refused::TooLarge {
                bytes: wanted,
                bytes_max: IMAGE_DISK_BYTES_MAX,
            })
            .in_file(&disk);
        }
        image.disk_mib_min = wanted.div_ceil(1 << 20);
    }
    // A qcow2 below 70% of its data counts as compressed, and packing it again would gain nothing.
    // One with snapshots is always packed again, because hosts refuse it.
    let is_compressed = format == Format::Qcow2 && disk.len() < raw.allocated()? / 10 * 7;
    if is_compressed && !has_snapshots {
        return Ok((image, disk));
    }
    drop(disk);
    Ok((image, convert::to_qcow2(work, &raw, bytes)?))
}

/// Converts a disk that need not boot. Returns the qcow2 file and the disk's size in bytes.
pub fn convert_data(work: &Workspace<'_>, disk: &Part) -> Result<(Part, u64)> {
    let (format, bytes) = disk.inspect(|pieces| {
        let format = format::detect(pieces)?;
        let bytes = nube_disk::inspect(format, pieces, IMAGE_DISK_BYTES_MAX)?;
        Ok((format, bytes.next_multiple_of(convert::SECTOR_BYTES)))
    })?;
    tables::check(format, disk).in_file(disk)?;
    let raw = match format {
        Format::Raw => disk.clone(),
        _ => convert::to_raw(work, disk, format, bytes)?,
    };
    Ok((convert::to_qcow2(work, &raw, bytes)?, bytes))
}

/// Decides the image's firmware, login user, devices and defaults. The user's options take
/// precedence over what the descriptor and the disk show.
fn describe(
    options: &Options,
    machine: &Machine,
    system: &System,
    progress: &dyn Progress,
) -> Result<v1::Image> {
    let missing = |text: &str, hint: &str| Error::new(Kind::MissingOption, text).hint(hint);
    // A descriptor states the firmware that the VM has really booted with, but a disk that
    // only the other one can start overrules it.
    let described = machine
        .firmware
        .filter(|wanted| system.firmwares.contains(wanted));
    let os = hardware::family(machine, system, options.hardware);
    let preferred = hardware::preferred(os, options.hardware)
        .filter(|firmware| system.firmwares.contains(firmware));
    // A kernel that the host starts runs under the BIOS.
    let for_kernel = options.has_kernel.then_some(Firmware::Bios);
    let firmware = for_kernel.or(options.firmware).or(described).or(preferred);
    let firmware = firmware
        .or(system.firmwares.first().copied())
        .or(machine.firmware);
    let firmware = firmware.ok_or_else(|| {
        missing(
            "nothing on this disk can be started: no boot sector, no EFI partition",
            "for a bare file system, pass its kernel with --kernel and --initrd; if the disk boots \
             elsewhere by itself, pass --firmware bios or --firmware uefi",
        )
    })?;
    let user = options.user.as_deref().or(system.user.as_deref());
    let user = user
        .or(machine.user)
        .or_else(|| usual_user(os, machine, system, progress));
    let user = user.ok_or_else(|| {
        missing(
            "cannot detect which user gets the SSH keys on this disk",
            "pass --user NAME",
        )
    })?;
    let is_uefi = firmware == Firmware::Uefi;
    // Neither UEFI's GRUB nor a distribution's initramfs fits into the smallest type's memory.
    let is_large = is_uefi || system.drivers.initramfs.is_some();
    let usual_mib = if is_large { LARGE_BOOT_MEMORY_MIB } else { 0 };
    let devices = hardware::choose(machine, system, is_uefi, options.hardware, progress)?;
    let datasource = options.datasource.unwrap_or(v1::Datasource::Nocloud);
    let obstacle = system
        .obstacle
        .as_ref()
        .and_then(|obstacle| explain(obstacle, datasource));
    if let Some(explanation) = &obstacle {
        progress.print(&format!("warning: {explanation}"));
    }
    let user_data = obstacle.map_or(system.user_data, |_| v1::UserDataSupport::None);
    let variables = uefi_variables(is_uefi, system, progress)?;
    Ok(v1::Image {
        user: user.to_owned(),
        disk_format: v1::DiskFormat::Qcow2.into(),
        datasource: datasource.into(),
        hardware: Some(devices.into()),
        uefi_variables: variables.into(),
        firmware: firmware_to_api(firmware).into(),
        default_memory_mib: machine
            .memory_bytes
            .map_or(usual_mib, |bytes| bytes.div_ceil(1 << 20)),
        default_vcpus: machine.vcpus.unwrap_or(0),
        user_data_support: user_data.into(),
        ..v1::Image::default()
    })
}

/// Returns compressed UEFI variables with a boot entry for each of the disk's loaders, or nothing
/// if the firmware needs no entry.
fn uefi_variables(is_uefi: bool, system: &System, progress: &dyn Progress) -> Result<Vec<u8>> {
    if !is_uefi || system.loaders.is_empty() {
        return Ok(Vec::new());
    }
    let loaders = system.loaders.join(", ");
    progress.print(&format!("UEFI boot entry: {loaders}"));
    let entries = nube_disk::uefi::boot_entries(&system.loaders);
    zstd::bulk::compress(&entries, 1).context("pack the UEFI variables")
}

/// Guesses the login user of an installed system, and warns: such a system has accounts of its own,
/// and usually nothing that would install a key.
fn usual_user(
    os: Os,
    machine: &Machine,
    system: &System,
    progress: &dyn Progress,
) -> Option<&'static str> {
    let is_installed = machine.disk_controller.is_some() || system.drivers.initramfs.is_some();
    let user = match os {
        // Windows 10 and 11 disable `Administrator`. cloudbase-init creates this account.
        Os::Windows => "Admin",
        _ if is_installed && system.user_data != v1::UserDataSupport::CloudInit => "root",
        _ => return None,
    };
    progress.print(&format!(
        "warning: found no cloud-init, so its VMs may get no SSH key; log in with the system's own \
         accounts. The login user is {user}; --user names another"
    ));
    Some(user)
}

/// Explains why the VMs get no key, and how to log in. Returns `None` if cloud-init reads the
/// chosen datasource.
fn explain(obstacle: &Obstacle, datasource: v1::Datasource) -> Option<String> {
    let (cause, setting) = match obstacle {
        Obstacle::Disabled => (
            "is disabled".to_owned(),
            "/etc/cloud/cloud-init.disabled".to_owned(),
        ),
        Obstacle::Datasources(path, list) => {
            let chosen = match datasource {
                v1::Datasource::Ec2 => "Ec2",
                v1::Datasource::ConfigDrive => "ConfigDrive",
                _ => "NoCloud",
            };
            if list.iter().any(|name| name == chosen) {
                return None;
            }
            (
                format!("reads only the datasources {list:?}"),
                format!("`datasource_list` from /{}", path.escape_debug()),
            )
        }
    };
    Some(format!(
        "its cloud-init {cause}, so its VMs get no SSH key and no user-data. Log in with one of the \
         system's own accounts through `cloudctl console NAME`, remove {setting}, run \
         `cloud-init clean`, and reboot"
    ))
}

/// Converts the firmware to the API's type.
pub fn firmware_to_api(firmware: Firmware) -> v1::Firmware {
    match firmware {
        Firmware::Bios => v1::Firmware::Bios,
        Firmware::Uefi => v1::Firmware::Uefi,
    }
}
