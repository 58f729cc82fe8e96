//! The screen's server and tablet, the CD drives, and the devices that Windows asks for.
//!
//! A VM with only virtio devices gets its tablet and drives on virtio too: cloud kernels have
//! neither USB nor AHCI, and an operator may have forbidden emulated devices.

use nube_types::hardware::{Devices, DiskBus, MachineType, VERSION_DEVICES};
use nube_types::limits::CD_DRIVES;
use serde_json::{Value, json};

use super::devices::{pci, with};
use super::{Descriptors, Line};
use crate::guest::{GuestSpec, seed};
use crate::runtime::qemu::cd;

const TABLET_SLOT: u8 = 19;
const CD_SLOT: u8 = 20;

pub(super) fn add(line: &mut Line, spec: &GuestSpec, descriptors: &Descriptors) {
    if spec.hardware.version < VERSION_DEVICES {
        return;
    }
    let devices = spec.hardware.devices;
    // Otherwise a viewer that asks for exclusive access disconnects the others.
    line.pair("-vnc", "none,share=ignore");
    tablet(line, devices);
    drives(line, spec, descriptors);
    if devices.secure_boot.is_on() {
        line.pair("-machine", "smm=on");
        line.pair("-global", "driver=cfi.pflash01,property=secure,value=on");
        // Later builds of the firmware cannot resume with SMM.
        line.pair("-global", "ICH9-LPC.disable_s3=1");
    }
    if let Some(number) = descriptors.tpm {
        line.pair("-chardev", format!("socket,id=swtpm,fd={number}"));
        line.pair("-tpmdev", "emulator,id=tpm,chardev=swtpm");
        line.device(&json!({ "driver": "tpm-crb", "tpmdev": "tpm" }));
    }
    if let Some(windows) = &spec.windows {
        // Windows sees a new generation ID whenever the disk's generation changes.
        let id = uuid::Uuid::from_u64_pair(
            spec.instance.0,
            spec.instance.0 ^ u64::from(windows.disk_generation),
        );
        line.device(&json!({ "driver": "vmgenid", "guid": id.to_string() }));
    }
}

fn tablet(line: &mut Line, devices: Devices) {
    if !devices.are_emulated() {
        return line.device(&pci("virtio-tablet-pci", TABLET_SLOT));
    }
    let controller = match devices.machine {
        MachineType::Q35 => "qemu-xhci",
        MachineType::I440fx => "piix3-usb-uhci",
    };
    line.device(&with(pci(controller, TABLET_SLOT), json!({ "id": "usb" })));
    line.device(&json!({ "driver": "usb-tablet", "bus": "usb.0" }));
}

fn drives(line: &mut Line, spec: &GuestSpec, descriptors: &Descriptors) {
    let devices = spec.hardware.devices;
    if !devices.are_emulated() {
        let options = json!({ "id": "cds", "num_queues": 1, "disable-legacy": "on" });
        line.device(&with(pci("virtio-scsi-pci", CD_SLOT), options));
    } else if devices.disk_bus == DiskBus::Ide {
        line.device(&with(pci("ich9-ahci", CD_SLOT), json!({ "id": "cds" })));
    }
    for number in 0..CD_DRIVES {
        let mut device = with(drive(devices, number), json!({ "id": cd::device(number) }));
        if let (Some(disc), Some(Some(file))) = (spec.disc(number), descriptors.discs.get(number)) {
            line.fdset(cd::fd_set(number), *file);
            line.blockdev(&cd::node(number, disc, cd::fd_set(number)));
            device["drive"] = json!(cd::node_name(number, disc));
        }
        if spec.boot_drive() == Some(number) {
            device["bootindex"] = json!(0);
        }
        line.device(&device);
    }
    if seed::is_cd(spec) && descriptors.cidata.is_some() {
        line.device(&with(drive(devices, CD_DRIVES), json!({ "drive": "seed" })));
    }
}

/// Returns the device of a CD drive. The drive after the owner's drives has the seed.
fn drive(devices: Devices, number: usize) -> Value {
    let (bus, unit) = match devices.machine {
        _ if !devices.are_emulated() => {
            return json!({ "driver": "scsi-cd", "bus": "cds.0", "scsi-id": number });
        }
        MachineType::Q35 => (format!("ide.{}", 1 + number), 0),
        MachineType::I440fx if number == CD_DRIVES => ("ide.1".to_owned(), 1),
        // The disks have the chipset's ports.
        MachineType::I440fx if devices.disk_bus == DiskBus::Ide => (format!("cds.{number}"), 0),
        MachineType::I440fx => ("ide.0".to_owned(), number),
    };
    json!({ "driver": "ide-cd", "bus": bus, "unit": unit })
}
