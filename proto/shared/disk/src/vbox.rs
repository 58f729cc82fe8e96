//! VirtualBox's settings file (`.vbox`), which is in the folder of each of its VMs.

use roxmltree::Node;

use crate::machine::{self, Machine, all, attribute};
use crate::{Refused, architecture};

/// The file of the boot disk, and the VM.
pub fn read(text: &[u8]) -> Result<(String, Machine), Refused> {
    let wrong = |text: &str| Refused::Description("VirtualBox", text.to_owned());
    let document = machine::xml("VirtualBox", text)?;
    let root = document.root();
    let value = |element: &str, name: &str| attribute(all(root, element).next()?, name);
    // The base disk holds the state of the first snapshot, not the current one.
    if value("Machine", "currentSnapshot").is_some() {
        return Err(wrong("has snapshots; export the VM as an appliance (OVA)"));
    }
    let drives =
        all(root, "AttachedDevice").filter(|device| attribute(*device, "type") == Some("HardDisk"));
    let images = drives.filter_map(|drive| attribute(machine::child(drive, "Image")?, "uuid"));
    let images: Vec<&str> = images.collect();
    let first = images.first().copied();
    let disk = all(root, "HardDisk").find(|disk| attribute(*disk, "uuid") == first);
    let disk = disk.and_then(|disk| attribute(disk, "location"));
    let disk = disk.ok_or_else(|| wrong("names no disk with a file"))?;
    let memory_mib = value("Memory", "RAMSize").and_then(|mib| mib.parse::<u64>().ok());
    let os = value("Machine", "OSType").and_then(architecture::in_text);
    let machine = Machine {
        firmware: value("Firmware", "type").and_then(machine::firmware),
        memory_bytes: memory_mib.and_then(|mib| mib.checked_mul(1 << 20)),
        vcpus: value("CPU", "count").and_then(|count| count.parse().ok()),
        architecture: os.map(Into::into),
        more_disks: images.len().saturating_sub(1),
        ..devices(root)
    };
    Ok((disk.to_owned(), machine))
}

/// The devices of a `Machine` element, which VirtualBox also puts into its OVF descriptors. It
/// leaves out what has its default value.
pub(crate) fn devices(vm: Node<'_, '_>) -> Machine {
    let value = |element: &str, name: &str| attribute(all(vm, element).next()?, name);
    let is_disk = |device: &Node<'_, '_>| attribute(*device, "type") == Some("HardDisk");
    let controller = all(vm, "AttachedDevice")
        .find(is_disk)
        .and_then(|device| device.parent());
    let card = all(vm, "Adapter").find(|adapter| attribute(*adapter, "enabled") == Some("true"));
    Machine {
        disk_controller: controller
            .and_then(|controller| attribute(controller, "type"))
            .map(Into::into),
        network_card: card
            .map(|adapter| attribute(adapter, "type").unwrap_or("Am79C973").to_owned()),
        system: value("Machine", "OSType").map(Into::into),
        is_i440fx: value("Chipset", "type") != Some("ICH9"),
        has_local_clock: Some(value("RTC", "localOrUTC") != Some("UTC")),
        has_tpm: value("TrustedPlatformModule", "type").map(|kind| kind != "None"),
        ..Machine::default()
    }
}
