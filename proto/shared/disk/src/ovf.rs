//! OVF descriptors (DMTF DSP0243), with the extensions of VMware and VirtualBox.

use roxmltree::Node;

use crate::machine::{self, Machine, all, attribute, child};
use crate::{Refused, architecture, vbox};

/// Resource types of CIM.
const PROCESSOR: &str = "3";
const MEMORY: &str = "4";
const IDE_CONTROLLER: &str = "5";
const NETWORK_CARD: &str = "10";
const DISK_DRIVE: &str = "17";
/// The names of VMware's setting, in its newer and older exports.
const SECURE_BOOT_KEYS: [&str; 2] = [
    "bootOptions.efiSecureBootEnabled",
    "uefi.secureBoot.enabled",
];

/// The file of a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub href: String,
    /// As stored, so with its compression.
    pub size: Option<u64>,
    /// Stored as `HREF.000000000` and following.
    pub is_chunked: bool,
}

fn wrong(text: &str) -> Refused {
    Refused::Description("OVF", text.to_owned())
}

/// The boot disk, and the other disks that have a file.
fn disks<'a, 'b>(root: Node<'a, 'b>) -> Result<(Node<'a, 'b>, Vec<Node<'a, 'b>>), Refused> {
    if all(root, "VirtualSystem").nth(1).is_some() {
        return Err(wrong("has several VMs; export one at a time"));
    }
    let disks = all(root, "Disk").filter(|disk| attribute(*disk, "fileRef").is_some());
    let mut disks: Vec<_> = disks.collect();
    // The first drive is the boot disk. It names its disk as `ovf:/disk/vmdisk1`.
    let drive = item(root, DISK_DRIVE).and_then(|drive| field(drive, "HostResource"));
    let boot_disk_id = drive.and_then(|text| text.rsplit('/').next());
    if disks.is_empty() {
        return Err(wrong("names no disk with a file"));
    }
    let boot_position = disks
        .iter()
        .position(|disk| attribute(*disk, "diskId") == boot_disk_id);
    Ok((disks.remove(boot_position.unwrap_or(0)), disks))
}

fn file_of(root: Node<'_, '_>, disk: Node<'_, '_>) -> Result<File, Refused> {
    let reference = attribute(disk, "fileRef");
    let file = all(root, "File").find(|file| attribute(*file, "id") == reference);
    let file = file.ok_or_else(|| wrong("names a file that it does not list"))?;
    let href = attribute(file, "href").ok_or_else(|| wrong("gives its disk no name"))?;
    Ok(File {
        href: href.to_owned(),
        size: attribute(file, "size").and_then(|size| size.parse().ok()),
        is_chunked: attribute(file, "chunkSize").is_some(),
    })
}

/// The files of the first `count_max` disks besides the boot disk.
pub fn data_files(text: &[u8], count_max: usize) -> Result<Vec<File>, Refused> {
    let document = machine::xml("OVF", text)?;
    let root = document.root();
    let (_, data_disks) = disks(root)?;
    let others = data_disks.into_iter().take(count_max);
    others.map(|disk| file_of(root, disk)).collect()
}

/// The file of the boot disk, and the VM.
pub fn read(text: &[u8]) -> Result<(File, Machine), Refused> {
    let document = machine::xml("OVF", text)?;
    let root = document.root();
    let (disk, others) = disks(root)?;
    let file = file_of(root, disk)?;
    let capacity = |amount| bytes(amount, attribute(disk, "capacityAllocationUnits"), 1);
    let memory = |item| {
        let amount = field(item, "VirtualQuantity")?;
        bytes(amount, field(item, "AllocationUnits"), 1 << 20)
    };
    let vcpus = |item| field(item, "VirtualQuantity")?.parse().ok();
    let machine = Machine {
        firmware: root.descendants().find_map(firmware),
        memory_bytes: item(root, MEMORY).and_then(memory),
        vcpus: item(root, PROCESSOR).and_then(vcpus),
        disk_bytes: attribute(disk, "capacity").and_then(capacity),
        architecture: root.descendants().find_map(os_architecture).map(Into::into),
        more_disks: others.len(),
        ..devices(root)
    };
    Ok((file, machine))
}

/// Returns the VM's devices. VirtualBox's own section takes precedence over the standard items,
/// which name no virtio network card.
fn devices(root: Node<'_, '_>) -> Machine {
    // The boot drive's `Parent` is the ID of its controller.
    let parent = item(root, DISK_DRIVE).and_then(|drive| field(drive, "Parent"));
    let is_parent = |node: &Node<'_, '_>| {
        parent.is_some()
            && field(*node, "InstanceID").or_else(|| field(*node, "InstanceId")) == parent
    };
    let controller = root.descendants().find(is_parent);
    let controller = controller.and_then(|controller| match field(controller, "ResourceType")? {
        IDE_CONTROLLER => Some("IDE"),
        _ => field(controller, "ResourceSubType").or_else(|| field(controller, "ElementName")),
    });
    let card = item(root, NETWORK_CARD).and_then(|card| field(card, "ResourceSubType"));
    let system = all(root, "OperatingSystemSection")
        .next()
        .and_then(|section| {
            attribute(section, "osType")
                .or_else(|| field(section, "OSType"))
                .or_else(|| field(section, "Description"))
        });
    let from_vbox = all(root, "Machine")
        .next()
        .map(vbox::devices)
        .unwrap_or_default();
    let secure_boot = all(root, "Config")
        .find(|config| SECURE_BOOT_KEYS.contains(&attribute(*config, "key").unwrap_or_default()))
        .and_then(|config| attribute(config, "value"));
    let has_tpm =
        all(root, "Item").any(|item| field(item, "ResourceSubType") == Some("vmware.vtpm"));
    let nube_settings = all(root, "NubeHardware")
        .flat_map(|hardware| hardware.attributes())
        .map(|setting| (setting.name().to_owned(), setting.value().to_owned()));
    Machine {
        disk_controller: from_vbox.disk_controller.or(controller.map(Into::into)),
        network_card: from_vbox.network_card.or(card.map(Into::into)),
        system: from_vbox.system.or(system.map(Into::into)),
        has_secure_boot: secure_boot.map(|value| value.eq_ignore_ascii_case("true")),
        has_tpm: from_vbox.has_tpm.or(has_tpm.then_some(true)),
        nube_settings: nube_settings.collect(),
        ..from_vbox
    }
}

/// The first hardware item of a resource type.
fn item<'a, 'b>(root: Node<'a, 'b>, kind: &str) -> Option<Node<'a, 'b>> {
    let mut nodes = root.descendants();
    nodes.find(|node| field(*node, "ResourceType") == Some(kind))
}

fn field<'a>(item: Node<'a, '_>, name: &str) -> Option<&'a str> {
    Some(child(item, name)?.text()?.trim())
}

/// Converts an amount to bytes. Without a unit, it is multiplied by `default`. The standard writes
/// units as `byte * 2^20`; VirtualBox writes `MegaBytes`.
fn bytes(amount: &str, unit: Option<&str>, default: u64) -> Option<u64> {
    let unit = unit.map(|unit| unit.replace(' ', "").to_ascii_lowercase());
    let factor = match unit.as_deref() {
        None => default,
        Some("byte" | "bytes") => 1,
        Some("kilobytes" | "kb") => 1 << 10,
        Some("megabytes" | "mb") => 1 << 20,
        Some("gigabytes" | "gb") => 1 << 30,
        Some(unit) => {
            let (base, exponent) = unit.strip_prefix("byte*")?.split_once('^')?;
            let base: u64 = base.parse().ok()?;
            base.checked_pow(exponent.parse().ok()?)?
        }
    };
    amount.trim().parse::<u64>().ok()?.checked_mul(factor)
}

/// VMware writes `key="firmware" value="efi"`, VirtualBox `<Firmware type="EFI"/>`.
fn firmware(node: Node<'_, '_>) -> Option<crate::boot::Firmware> {
    machine::firmware(match node.tag_name().name() {
        "Config" if attribute(node, "key") == Some("firmware") => attribute(node, "value"),
        "Firmware" => attribute(node, "type"),
        _ => None,
    }?)
}

/// VMware writes `osType="arm-ubuntu-64"`, VirtualBox `<OSType>Ubuntu_arm64</OSType>`.
fn os_architecture(node: Node<'_, '_>) -> Option<&'static str> {
    architecture::in_text(match node.tag_name().name() {
        "OperatingSystemSection" => attribute(node, "osType"),
        "OSType" => node.text(),
        _ => None,
    }?)
}
