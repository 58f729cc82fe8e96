//! `ova.xml` of an XVA: an XML-RPC value that lists XenAPI objects as `class`, `id` and
//! `snapshot`, the record. A VBD attaches a disk (VDI) to a VM.

use roxmltree::Node;

use crate::Refused;
use crate::machine::{self, Machine, child};

/// The folder of the boot disk's blocks, such as `Ref:12`, and the VM.
pub fn read(text: &[u8]) -> Result<(String, Machine), Refused> {
    let document = machine::xml("XVA", text)?;
    let list = member(document.root_element(), "objects");
    let list = list.and_then(|list| child(child(list, "array")?, "data"));
    // Returns the ID and the record of each object of a class.
    let objects = |class: &'static str| {
        let objects = list.into_iter().flat_map(|list| list.children());
        let of_class = objects.filter(move |object| field(*object, "class") == Some(class));
        of_class.filter_map(|object| Some((field(object, "id")?, member(object, "snapshot")?)))
    };
    let no_disk = || Refused::Foreign {
        what: "a Xen export (XVA) that describes no bootable VM",
        next: "export the VM again with `xe vm-export`, or its disk with `xe vdi-export format=vhd`",
    };
    // The VM itself is preferred to its snapshots.
    let vm = objects("VM").min_by_key(|(_, vm)| is_set(*vm, "is_a_snapshot"));
    let (id, vm) = vm.ok_or_else(no_disk)?;
    let drives = objects("VBD").map(|(_, drive)| drive);
    let drives = drives
        .filter(|drive| (field(*drive, "VM"), field(*drive, "type")) == (Some(id), Some("Disk")));
    let drives: Vec<_> = drives.collect();
    // The boot disk is the bootable drive with the lowest device number.
    let order = |drive: &&Node<'_, '_>| {
        let number = number(**drive, "userdevice");
        (!is_set(**drive, "bootable"), number.unwrap_or(u64::MAX))
    };
    let boot_disk_id = drives
        .iter()
        .min_by_key(order)
        .and_then(|drive| field(*drive, "VDI"));
    let disk = objects("VDI").find(|(id, _)| Some(*id) == boot_disk_id);
    let (folder, disk) = disk.ok_or_else(no_disk)?;
    let firmware =
        member(vm, "HVM_boot_params").and_then(|parameters| field(parameters, "firmware"));
    let platform = |key| member(vm, "platform").and_then(|platform| field(platform, key));
    // What XenServer emulates until the guest's Xen drivers take over.
    let (controller, card) = match platform("device-model") {
        Some("qemu-upstream-uefi") => ("nvme", "e1000"),
        _ => ("ide", "rtl8139"),
    };
    let template =
        member(vm, "other_config").and_then(|config| field(config, "base_template_name"));
    let machine = Machine {
        firmware: firmware.and_then(machine::firmware),
        memory_bytes: number(vm, "memory_static_max"),
        vcpus: number(vm, "VCPUs_at_startup").and_then(|count| count.try_into().ok()),
        disk_bytes: number(disk, "virtual_size"),
        more_disks: drives.len() - 1,
        disk_controller: Some(platform("disk_type").unwrap_or(controller).to_owned()),
        network_card: Some(platform("nic_type").unwrap_or(card).to_owned()),
        system: template
            .or_else(|| field(vm, "reference_label"))
            .map(Into::into),
        has_local_clock: platform("timeoffset")
            .filter(|offset| *offset != "0")
            .map(|_| true),
        has_secure_boot: platform("secureboot").and_then(|word| word.parse().ok()),
        has_tpm: objects("VTPM").next().map(|_| true),
        ..Machine::default()
    };
    Ok((folder.to_owned(), machine))
}

/// Returns the named member of a `<value>` that holds a `<struct>`.
fn member<'a, 'b>(value: Node<'a, 'b>, name: &str) -> Option<Node<'a, 'b>> {
    let mut members = child(value, "struct")?.children();
    let has_name = |member: &Node<'_, '_>| {
        child(*member, "name").and_then(|element| element.text()) == Some(name)
    };
    child(members.find(has_name)?, "value")
}

/// Returns a scalar member, which may or may not have an element for its type.
fn field<'a>(value: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let value = member(value, name)?;
    Some(value.first_element_child().unwrap_or(value).text()?.trim())
}

fn is_set(value: Node<'_, '_>, name: &str) -> bool {
    field(value, name) == Some("1")
}

fn number(value: Node<'_, '_>, name: &str) -> Option<u64> {
    field(value, name)?.parse().ok()
}
