//! A VM's devices and their addresses, which never change: guests name interfaces by them, and a
//! live move matches devices by them. Version 1 left them to QEMU, which counted from slot 1.
//!
//! | PCI slot | device |
//! |---|---|
//! | 1 | the root disk or the disk controller; 16 on i440FX, whose chipset has slot 1 |
//! | 2 | the seed, if it is a virtio disk. Without a seed, the next seven are one lower |
//! | 3 | the network card |
//! | 4 to 7 | virtio volumes, behind root ports on q35 |
//! | 8, 9 | the entropy source, and the guest agent's port |
//! | 17 | the display adapter, from version 2 |
//! | 18 | the balloon, which only reports free pages, from version 2 |
//! | 19, 20 | the tablet and the controller of the CD drives, from version 2; see `peripherals` |
//! | 21 to 28 | the cards of the further interfaces |
//! | 29 | the root ports of the host's devices; see `passthrough` |
//!
//! In rescue, the rescue system's disk has slot 1, and the root disk 16. New devices take slots
//! from 30 on, with a new version.

use nube_types::hardware::{Devices, DiskBus, MachineType, NetworkCard, VERSION_DEVICES};
use nube_types::limits::VOLUMES_PER_INSTANCE_MAX;
use serde_json::{Value, json};

use super::{Descriptors, GUEST_AGENT, Line};
use crate::guest::seed::{self, mac_text};
use crate::guest::{DiskFormat, GuestSpec};
use crate::volume::Disk;

const SEED_SLOT: u8 = 2;
const OTHER_DISK_SLOT: u8 = 16;
const DISPLAY_SLOT: u8 = 17;
const BALLOON_SLOT: u8 = 18;
/// The script of a lab's VM finds its interfaces by these slots.
const FURTHER_CARD_SLOTS: std::ops::RangeInclusive<u8> = 21..=28;
/// Each queue costs the guest two interrupts and their buffers, and the host a thread.
const NETWORK_QUEUES_MAX: u32 = 8;
const IO_THREAD: &str = "io";
/// The slots of the volumes are part of the layout above.
const _: () = assert!(VOLUMES_PER_INSTANCE_MAX == 4);

/// The place of a disk on its bus.
#[derive(Clone, Copy)]
enum Port {
    Root,
    Volume(u8),
    Seed,
}

fn disk_slot(devices: Devices) -> u8 {
    match devices.machine {
        MachineType::Q35 => 1,
        MachineType::I440fx => OTHER_DISK_SLOT,
    }
}

fn network_slot(spec: &GuestSpec) -> u8 {
    SEED_SLOT + u8::from(seed::has_volume(spec))
}

fn volume_slot(spec: &GuestSpec, number: u8) -> u8 {
    network_slot(spec) + 1 + number
}

pub fn network_queues(spec: &GuestSpec) -> u32 {
    match spec.hardware.devices.network_card {
        NetworkCard::Virtio if spec.hardware.version >= VERSION_DEVICES => {
            spec.vcpus.clamp(1, NETWORK_QUEUES_MAX)
        }
        _ => 1,
    }
}

/// QEMU's other controllers can run only in its main loop.
fn has_io_thread(spec: &GuestSpec) -> bool {
    spec.hardware.version >= VERSION_DEVICES && spec.hardware.devices.disk_bus == DiskBus::Virtio
}

pub(super) fn pci(driver: &str, slot: u8) -> Value {
    json!({ "driver": driver, "addr": format!("{slot:x}") })
}

/// Adds the properties in `more` to a device.
pub(super) fn with(mut device: Value, more: Value) -> Value {
    if let (Some(device), Value::Object(more)) = (device.as_object_mut(), more) {
        device.extend(more);
    }
    device
}

/// The systems that need i440FX often have only the drivers from before virtio 1.0.
fn virtio(spec: &GuestSpec, device: Value) -> Value {
    match spec.hardware.devices.machine {
        MachineType::Q35 => with(device, json!({ "disable-legacy": "on" })),
        MachineType::I440fx => device,
    }
}

/// QEMU has no read-only ATA disks, and nuageinit mounts its drive for writing. The seed is a file
/// in memory that only this VM has.
pub fn is_seed_writable(spec: &GuestSpec) -> bool {
    let bus = spec.hardware.devices.disk_bus;
    !seed::is_cd(spec) && (spec.config_drive || matches!(bus, DiskBus::Sata | DiskBus::Ide))
}

/// Returns a disk's device at its place on the VM's disk bus, with the properties in `more`.
fn disk(spec: &GuestSpec, port: Port, more: Value) -> Value {
    let devices = spec.hardware.devices;
    let number = match port {
        Port::Root => 0,
        Port::Volume(number) => 1 + number,
        Port::Seed => 1 + VOLUMES_PER_INSTANCE_MAX,
    };
    let mut device = match (devices.disk_bus, port) {
        (DiskBus::Virtio, Port::Volume(number)) if devices.machine == MachineType::Q35 => virtio(
            spec,
            json!({ "driver": "virtio-blk-pci", "bus": format!("spare{number}") }),
        ),
        (DiskBus::Virtio, _) => {
            let slot = match port {
                Port::Root if spec.rescue().is_some() => OTHER_DISK_SLOT,
                Port::Root => disk_slot(devices),
                Port::Volume(number) => volume_slot(spec, number),
                Port::Seed => SEED_SLOT,
            };
            virtio(spec, pci("virtio-blk-pci", slot))
        }
        (DiskBus::Sata, _) => json!({ "driver": "ide-hd", "bus": format!("disks.{number}") }),
        (DiskBus::Ide, _) => {
            // IDE has two channels with two units each, so 3 is the last place.
            let number = number.min(3);
            json!({ "driver": "ide-hd", "bus": format!("ide.{}", number / 2), "unit": number % 2 })
        }
        (DiskBus::Pvscsi, _) => json!({ "driver": "scsi-hd", "bus": "disks.0", "scsi-id": number }),
        (DiskBus::LsiSas, _) => {
            // Linux ignores a SAS disk without an address. This is NAA 5 with QEMU's prefix.
            let wwn = 0x5525_4000_0000_0001 + u64::from(number);
            json!({ "driver": "scsi-hd", "bus": "disks.0", "scsi-id": number, "wwn": wwn })
        }
    };
    if has_io_thread(spec) && !matches!(port, Port::Seed) {
        device["iothread"] = json!(IO_THREAD);
    }
    with(device, more)
}

/// Returns a volume's device. Its ID is the serial number, and has exactly the 20 bytes that virtio
/// and ATA allow.
pub fn volume(spec: &GuestSpec, volume: &Disk) -> Value {
    let id = volume.spec.id;
    let number = volume.user.slot.unwrap_or_default();
    let names = json!({ "id": id, "drive": id, "serial": id });
    disk(spec, Port::Volume(number), names)
}

/// Returns the devices of the disk controller and of all disks but the data volumes.
fn disks(spec: &GuestSpec, descriptors: &Descriptors) -> Vec<Value> {
    let devices = spec.hardware.devices;
    let controller = match devices.disk_bus {
        DiskBus::Virtio | DiskBus::Ide => None,
        // The chipset's own controller stays free for CD drives.
        DiskBus::Sata => Some("ich9-ahci"),
        DiskBus::Pvscsi => Some("pvscsi"),
        DiskBus::LsiSas => Some("mptsas1068"),
    };
    let controller =
        controller.map(|driver| with(pci(driver, disk_slot(devices)), json!({ "id": "disks" })));
    let mut entries = Vec::from_iter(controller);
    let root = json!({ "id": "disk0", "drive": "root", "serial": "root", "bootindex": 1 });
    entries.push(disk(spec, Port::Root, root));
    if spec.image.disk_format == DiskFormat::Cd && descriptors.own_disk.is_some() {
        let bus = match devices.machine {
            MachineType::Q35 => "ide.0",
            // This is the port that a second IDE volume would have.
            MachineType::I440fx => "ide.1",
        };
        // The disk is tried first, so the CD boots only until a system is installed.
        entries.push(json!({
            "driver": "ide-cd", "id": "cd0", "drive": "base", "bus": bus, "unit": 0, "bootindex": 2,
        }));
    }
    let seed = json!({ "id": "disk1", "drive": "seed", "serial": "seed" });
    if !seed::is_cd(spec) {
        entries.extend(descriptors.cidata.map(|_| disk(spec, Port::Seed, seed)));
    }
    if descriptors.rescue.is_some() {
        let names = json!({ "drive": "rescue", "serial": "rescue" });
        entries.push(virtio(
            spec,
            with(pci("virtio-blk-pci", disk_slot(devices)), names),
        ));
    }
    entries
}

fn card(spec: &GuestSpec, slot: u8) -> Value {
    match spec.hardware.devices.network_card {
        NetworkCard::Virtio => virtio(spec, pci("virtio-net-pci", slot)),
        NetworkCard::E1000e => pci("e1000e", slot),
        NetworkCard::E1000 => pci("e1000", slot),
        NetworkCard::Vmxnet3 => pci("vmxnet3", slot),
    }
}

fn network_card(spec: &GuestSpec) -> Value {
    let mut card = card(spec, network_slot(spec));
    if let queues @ 2.. = network_queues(spec) {
        // Each queue has a vector per direction. The control queue and changes of the
        // configuration need two more.
        card = with(card, json!({ "mq": true, "vectors": 2 * queues + 2 }));
    }
    if spec.hardware.devices.network_card == NetworkCard::Virtio {
        card = with(card, json!({ "host_mtu": spec.port.mtu }));
    }
    let mac = mac_text(spec.port.mac);
    with(
        card,
        json!({ "id": "net0", "netdev": "port0", "mac": mac, "romfile": "" }),
    )
}

/// Returns the cards of the further interfaces, which are of the same model as the first.
fn further_cards(spec: &GuestSpec) -> impl Iterator<Item = Value> {
    let interfaces = spec.wiring.interfaces.iter().zip(FURTHER_CARD_SLOTS);
    interfaces.zip(1..).map(|((interface, slot), number): (_, u8)| {
        let names = json!({ "id": format!("net{number}"), "netdev": format!("port{number}"), "mac": mac_text(interface.mac), "romfile": "" });
        with(card(spec, slot), names)
    })
}

pub(super) fn add(line: &mut Line, spec: &GuestSpec, descriptors: &Descriptors) {
    if has_io_thread(spec) {
        line.pair("-object", format!("iothread,id={IO_THREAD}"));
    }
    let mut entries = disks(spec, descriptors);
    entries.push(network_card(spec));
    entries.extend(further_cards(spec));
    // On q35, a volume can be hot-plugged only behind a root port.
    if spec.hardware.devices.machine == MachineType::Q35 {
        entries.extend((0..VOLUMES_PER_INSTANCE_MAX).map(|number| {
            let names =
                json!({ "id": format!("spare{number}"), "bus": "pcie.0", "chassis": number + 1 });
            with(pci("pcie-root-port", volume_slot(spec, number)), names)
        }));
    }
    let is_plugged =
        |disk: &&Disk| disk.user.slot.is_some() && !descriptors.unplugged.contains(&disk.spec.id);
    let volumes = descriptors.volumes.iter().map(|(disk, _)| disk);
    entries.extend(volumes.filter(is_plugged).map(|disk| volume(spec, disk)));
    let rng_slot = volume_slot(spec, VOLUMES_PER_INSTANCE_MAX);
    line.pair("-object", "rng-builtin,id=rng");
    entries.push(virtio(
        spec,
        with(pci("virtio-rng-pci", rng_slot), json!({ "rng": "rng" })),
    ));
    // Every port costs the guest memory, so there is only the one that the guest agent looks for.
    let ports = json!({ "id": "ports", "max_ports": 2 });
    entries.push(virtio(
        spec,
        with(pci("virtio-serial-pci", rng_slot + 1), ports),
    ));
    entries.push(json!({
        "driver": "virtserialport", "chardev": GUEST_AGENT, "bus": "ports.0", "nr": 1,
        "name": "org.qemu.guest_agent.0",
    }));
    if spec.hardware.version >= VERSION_DEVICES {
        entries.push(pci("VGA", DISPLAY_SLOT));
        // QEMU frees a page of a mapped file by punching a hole, and other VMs share that file.
        let reporting = json!({ "free-page-reporting": !descriptors.has_snapshot_memory });
        entries.push(virtio(
            spec,
            with(pci("virtio-balloon-pci", BALLOON_SLOT), reporting),
        ));
    }
    for device in &entries {
        line.device(device);
    }
}

/// Returns the PCI slot of each network card: the port's, and then those of the further interfaces.
pub fn card_slots(spec: &GuestSpec) -> impl Iterator<Item = u8> {
    std::iter::once(network_slot(spec)).chain(FURTHER_CARD_SLOTS)
}
