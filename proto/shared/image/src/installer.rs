//! Installer ISOs. A VM starts with the ISO in its drive and an empty disk, and boots from
//! the disk once something is installed on it.

use nube_disk::boot::Firmware;
use nube_disk::format;
use nube_disk::machine::Machine;
use nube_proto::v1;

use crate::error::Result;
use crate::import::Converted;
use crate::options::Options;
use crate::part::Part;
use crate::workspace::Workspace;
use crate::{disk, hardware, system};

pub fn describe(work: &Workspace<'_>, iso: Part, options: &Options) -> Result<Converted> {
    let label = iso.inspect(format::cd_label)?;
    system::check_architecture(&iso, nube_disk::architecture::in_text(&label))?;
    let next =
        "an installer disc: launch it, then `cloudctl screen NAME` or `cloudctl console NAME`";
    work.progress.print(next);

    let machine = Machine {
        system: Some(label),
        ..Machine::default()
    };
    let os = hardware::family(&machine, &system::System::default(), options.hardware);
    let usual = hardware::preferred(os, options.hardware);
    let firmware = options.firmware.or(usual).unwrap_or(Firmware::Bios);
    let is_uefi = firmware == Firmware::Uefi;
    let system = system::System::default();
    let devices = hardware::choose(&machine, &system, is_uefi, options.hardware, work.progress)?;
    let image = v1::Image {
        user: options.user.as_deref().unwrap_or("root").to_owned(),
        disk_format: v1::DiskFormat::Cd.into(),
        // The installed system needs at least as much space.
        virtual_size_bytes: iso.len(),
        datasource: options.datasource.unwrap_or(v1::Datasource::Nocloud).into(),
        firmware: disk::firmware_to_api(firmware).into(),
        hardware: Some(devices.into()),
        ..v1::Image::default()
    };
    Ok((image, iso))
}
