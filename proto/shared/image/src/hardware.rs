//! Chooses an image's devices, in this order: the user's options, virtio if the disk shows its
//! drivers, what the source's descriptor names, what else the disk has drivers for, and the nearest.

use nube_disk::boot;
use nube_disk::machine::Machine;
use nube_types::hardware::{
    Choice, Clock, Devices, DiskBus, Firmware, MachineType, NetworkCard, Os, Switch,
};

use crate::error::{Error, Result};
use crate::progress::Progress;
use crate::system::System;
use crate::system::drivers::Drivers;

/// The disk buses besides virtio in the order of preference, each with its Linux module.
const BUSES: [(DiskBus, &str); 4] = [
    (DiskBus::Sata, "ahci"),
    (DiskBus::Pvscsi, "vmw_pvscsi"),
    (DiskBus::LsiSas, "mptsas"),
    (DiskBus::Ide, "ata_piix"),
];
/// The network cards besides virtio in the order of preference, each with its Linux module.
const CARDS: [(NetworkCard, &str); 3] = [
    (NetworkCard::E1000e, "e1000e"),
    (NetworkCard::Vmxnet3, "vmxnet3"),
    (NetworkCard::E1000, "e1000"),
];

/// Returns the name in lower case, without spaces and punctuation.
fn normalize(name: &str) -> String {
    name.chars()
        .filter(char::is_ascii_alphanumeric)
        .collect::<String>()
        .to_ascii_lowercase()
}

fn has_any(name: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| name.contains(part))
}

/// Returns the guest's operating system. The user's choice comes first, then the name in a
/// descriptor or on an installer disc, then the disk's file systems.
pub fn family(machine: &Machine, system: &System, choice: Choice) -> Os {
    let name = normalize(machine.system.as_deref().unwrap_or_default());
    if let Some(os) = choice.os {
        return os;
    }
    let is_solaris = ["sol1", "oihipster"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
        || has_any(
            &name,
            &["solaris", "illumos", "openindiana", "omnios", "smartos"],
        );
    let is_windows = name.starts_with("win")
        || has_any(&name, &["windows", "longhorn", "x64fre"])
        || system.is_windows;
    if is_solaris {
        Os::Solaris
    } else if is_windows {
        Os::Windows
    } else {
        Os::Other
    }
}

/// Returns the firmware to take if the disk can boot with both.
pub fn preferred(os: Os, choice: Choice) -> Option<boot::Firmware> {
    (os == Os::Windows || choice.secure_boot == Some(Switch::On)).then_some(boot::Firmware::Uefi)
}

/// Returns the bus for a descriptor's controller. If Nube lacks it, `Err` has the nearest bus.
fn bus_named(controller: &str) -> Result<DiskBus, DiskBus> {
    match normalize(controller) {
        name if name.contains("virtio") => Err(DiskBus::Virtio),
        name if has_any(&name, &["sata", "ahci"]) => Ok(DiskBus::Sata),
        name if has_any(&name, &["pvscsi", "virtualscsi"]) => Ok(DiskBus::Pvscsi),
        name if has_any(&name, &["lsisas", "lsilogicsas"]) => Ok(DiskBus::LsiSas),
        name if name == "ide" || has_any(&name, &["piix", "ich6"]) => Ok(DiskBus::Ide),
        // Systems that used BusLogic are too old to have a driver for AHCI.
        name if name == "buslogic" => Err(DiskBus::Ide),
        _ => Err(DiskBus::Sata),
    }
}

/// Returns the card for a descriptor's model. If Nube lacks it, `Err` has the nearest card.
fn card_named(model: &str) -> Result<NetworkCard, NetworkCard> {
    match normalize(model) {
        name if name.contains("virtio") => Ok(NetworkCard::Virtio),
        name if name.contains("e1000e") => Ok(NetworkCard::E1000e),
        name if has_any(&name, &["e1000", "8254"]) => Ok(NetworkCard::E1000),
        name if name.contains("vmxnet3") => Ok(NetworkCard::Vmxnet3),
        _ => Err(NetworkCard::E1000),
    }
}

/// Chooses the disk bus from the drivers that the system has at boot and the `source`'s bus.
fn choose_bus(source: Option<DiskBus>, drivers: &Drivers, is_uefi: bool) -> DiskBus {
    let usable = || {
        BUSES
            .iter()
            .filter(|(bus, _)| !is_uefi || bus.can_boot_uefi())
    };
    let supported: Vec<_> = usable()
        .filter(|(_, module)| drivers.has_at_boot(module))
        .map(|(bus, _)| *bus)
        .collect();
    let has_virtio = drivers.has_at_boot("virtio_blk") && drivers.has_at_boot("virtio_pci");
    // Virtio would rename the disks in `/etc/fstab`, so another supported bus is better then.
    let must_keep_names = drivers.names_disks && !supported.is_empty();
    match (source, supported.first()) {
        _ if has_virtio && !must_keep_names => DiskBus::Virtio,
        (Some(bus), _) if supported.contains(&bus) => bus,
        (_, Some(other)) if drivers.is_complete() => *other,
        (Some(bus), other) if is_uefi && !bus.can_boot_uefi() => *other.unwrap_or(&DiskBus::Sata),
        (source, _) => source.unwrap_or_default(),
    }
}

fn choose_card(source: Option<NetworkCard>, drivers: &Drivers) -> NetworkCard {
    let supported: Vec<_> = CARDS
        .iter()
        .filter(|(_, module)| drivers.has(module))
        .map(|(card, _)| *card)
        .collect();
    // Without the root file system's modules, a driver may be there although it was not found.
    let is_known = !drivers.installed.is_empty();
    match (source, supported.first()) {
        _ if drivers.has("virtio_net") && drivers.has("virtio_pci") => NetworkCard::Virtio,
        (Some(card), _) if supported.contains(&card) => card,
        (_, Some(other)) if is_known || source.is_some() => *other,
        (source, _) => source.unwrap_or_default(),
    }
}

/// Returns the devices, and a warning for each of the source's devices that the VM cannot get.
fn detect(
    machine: &Machine,
    system: &System,
    is_uefi: bool,
    choice: Choice,
) -> (Devices, Vec<String>) {
    let family = family(machine, system, choice);
    let drivers = &system.drivers;
    let usual = (family != Os::Other).then(|| family.devices());
    let (usual_bus, usual_card) = usual
        .map(|devices| (devices.disk_bus, devices.network_card))
        .unzip();
    let source_bus = machine
        .disk_controller
        .as_deref()
        .map(|name| bus_named(name).unwrap_or_else(|nearest| nearest));
    let source_card = machine
        .network_card
        .as_deref()
        .map(|name| card_named(name).unwrap_or_else(|nearest| nearest));
    // Windows boots only from a controller that it has booted from, or from SATA.
    let source_bus = source_bus.filter(|bus| family != Os::Windows || *bus != DiskBus::Virtio);
    let disk_bus = choose_bus(source_bus.or(usual_bus), drivers, is_uefi);
    let disk_bus = choice.disk_bus.unwrap_or(disk_bus);
    let network_card = choose_card(source_card.or(usual_card), drivers);
    let keeps_i440fx =
        machine.is_i440fx && disk_bus != DiskBus::Virtio && machine.has_secure_boot != Some(true);
    let is_i440fx = disk_bus == DiskBus::Ide || family == Os::Solaris || keeps_i440fx;
    let is_local = machine.has_local_clock.unwrap_or(family == Os::Windows);
    let devices = Devices {
        disk_bus,
        network_card,
        machine: if is_i440fx {
            MachineType::I440fx
        } else {
            MachineType::Q35
        },
        clock: if is_local { Clock::Local } else { Clock::Utc },
        ..family.devices()
    };
    // The descriptor's exact settings, and then the user's, override what was detected. They are
    // applied with the real firmware, and the result leaves the firmware to the image.
    let firmware = Some(if is_uefi {
        Firmware::Uefi
    } else {
        Firmware::Bios
    });
    let described = Choice {
        firmware,
        ..described(machine)
    };
    let devices = Devices {
        firmware: Firmware::Image,
        ..devices.with(described).with(Choice { firmware, ..choice })
    };
    (
        devices,
        substitution_warnings(machine, drivers, devices, is_uefi, choice),
    )
}

/// Returns the settings that a descriptor states exactly. The pattern is exhaustive, so a new field
/// of a descriptor needs a decision here.
fn described(machine: &Machine) -> Choice {
    let Machine {
        has_secure_boot,
        has_tpm,
        nube_settings,
        // `detect` weighs these against the disk's drivers.
        disk_controller: _,
        network_card: _,
        system: _,
        is_i440fx: _,
        has_local_clock: _,
        // These describe the image, and not its devices.
        firmware: _,
        memory_bytes: _,
        vcpus: _,
        disk_bytes: _,
        architecture: _,
        user: _,
        more_disks: _,
    } = machine;
    let setting = |name: &str| nube_settings.get(name).map_or("", String::as_str);
    let switch = |is_on| if is_on { Switch::On } else { Switch::Off };
    Choice {
        disk_bus: setting("diskBus").parse().ok(),
        network_card: setting("networkCard").parse().ok(),
        machine: setting("machine").parse().ok(),
        clock: setting("clock").parse().ok(),
        secure_boot: has_secure_boot.map(switch),
        tpm: setting("tpm").parse().ok().or(has_tpm.map(switch)),
        // `family` and the image decide these.
        os: None,
        firmware: None,
    }
}

/// Lists the source's settings and state that the image does not get.
fn left_out(machine: &Machine, devices: Devices, choice: Choice) -> Vec<&'static str> {
    let loses_secure_boot = machine.has_secure_boot == Some(true)
        && !devices.secure_boot.is_on()
        && choice.secure_boot.is_none();
    [
        (loses_secure_boot, "Secure Boot, which needs UEFI and q35"),
        (
            machine.has_tpm == Some(true),
            "the TPM's contents; an encrypted disk will ask for its recovery key",
        ),
        (
            machine.firmware == Some(boot::Firmware::Uefi),
            "the source's UEFI variables, such as its own Secure Boot keys",
        ),
    ]
    .into_iter()
    .filter_map(|(applies, description)| applies.then_some(description))
    .collect()
}

/// Returns a warning for the source's disk controller and network card, if they are replaced.
fn substitution_warnings(
    machine: &Machine,
    drivers: &Drivers,
    devices: Devices,
    is_uefi: bool,
    choice: Choice,
) -> Vec<String> {
    let Devices {
        disk_bus,
        network_card,
        ..
    } = devices;
    let had_bus = machine
        .disk_controller
        .as_deref()
        .map(|name| (name, bus_named(name)));
    let had_card = machine
        .network_card
        .as_deref()
        .map(|name| (name, card_named(name)));
    let mut warnings = Vec::new();
    let lacks = |name: &str| format!("Nube has no `{:.40}`", name.escape_debug().to_string());
    let boots_from_virtio = disk_bus == DiskBus::Virtio && drivers.has_at_boot("virtio_blk");
    let reason = match had_bus.filter(|_| choice.disk_bus.is_none() && !boots_from_virtio) {
        Some((name, Err(_))) => Some(lacks(name)),
        Some((_, Ok(bus))) if is_uefi && !bus.can_boot_uefi() => {
            Some(format!("the UEFI firmware cannot boot from {bus}"))
        }
        _ => None,
    };
    warnings.extend(reason.map(|why| {
        format!("{why}, so the disk is on {disk_bus}; if the system does not find it, try another --disk-bus")
    }));
    if let Some((name, Err(_))) =
        had_card.filter(|_| choice.network_card.is_none() && network_card != NetworkCard::Virtio)
    {
        warnings.push(format!(
            "{}, so the network card is {network_card}; if the system has no driver for it, try another --network-card",
            lacks(name)
        ));
    }
    warnings
}

/// Chooses the devices and prints them.
pub fn choose(
    machine: &Machine,
    system: &System,
    is_uefi: bool,
    choice: Choice,
    progress: &dyn Progress,
) -> Result<Devices> {
    let (devices, warnings) = detect(machine, system, is_uefi, choice);
    devices.check(is_uefi).map_err(Error::usage)?;
    progress.print(&format!("hardware: {devices}"));
    warnings
        .iter()
        .for_each(|note| progress.print(&format!("warning: {note}")));
    for description in left_out(machine, devices, choice) {
        progress.print(&format!("left out: {description}"));
    }
    Ok(devices)
}

#[cfg(test)]
mod test {
    use super::*;

    /// `source` is the controller, the card and the system; `modules` are in a known initramfs.
    fn chosen(source: [&str; 3], modules: &[&'static str], is_uefi: bool) -> (String, Vec<String>) {
        let [disk_controller, network_card, system] =
            source.map(|name| (!name.is_empty()).then(|| name.to_owned()));
        let machine = Machine {
            disk_controller,
            network_card,
            system,
            ..Machine::default()
        };
        let mut system = System::default();
        if !modules.is_empty() {
            system.drivers.built_in = Some([].into());
            system.drivers.initramfs = Some(modules.iter().copied().collect());
        }
        let (devices, notes) = detect(&machine, &system, is_uefi, Choice::default());
        (devices.to_string(), notes)
    }

    #[test]
    fn the_source_s_devices_are_kept_unless_the_disk_shows_virtio() {
        let virtio = ["virtio_pci", "virtio_blk", "virtio_net", "ahci"];
        for (source, modules, expected) in [
            (
                ["", "", ""],
                &[][..],
                "virtio disks, virtio network, q35, utc clock",
            ),
            (
                ["sata", "e1000e", ""],
                &[],
                "sata disks, e1000e network, q35, utc clock",
            ),
            (
                ["sata", "e1000e", ""],
                &virtio,
                "virtio disks, virtio network, q35, utc clock",
            ),
            (
                ["lsilogic", "vlance", ""],
                &virtio,
                "virtio disks, virtio network, q35, utc clock",
            ),
            (
                ["VirtualSCSI", "VmxNet3", ""],
                &["vmw_pvscsi", "ahci"],
                "pvscsi disks, vmxnet3 network, q35, utc clock",
            ),
            (
                ["PIIX4", "82540EM", ""],
                &[],
                "ide disks, e1000 network, i440fx, utc clock",
            ),
            (
                ["", "", ""],
                &["mptsas"],
                "lsi-sas disks, virtio network, q35, utc clock",
            ),
            (
                ["lsisas1068", "", "windows9-64"],
                &[],
                "lsi-sas disks, e1000e network, q35, local clock, TPM, for windows",
            ),
            (
                ["", "", "CCCOMA_X64FRE_EN-US_DV9"],
                &[],
                "sata disks, e1000e network, q35, local clock, TPM, for windows",
            ),
            (
                ["", "", "solaris11-64"],
                &[],
                "sata disks, e1000 network, i440fx, utc clock, for solaris",
            ),
            (
                ["", "", "darwin19-64"],
                &[],
                "virtio disks, virtio network, q35, utc clock",
            ),
        ] {
            assert_eq!(
                chosen(source, modules, false),
                (expected.to_owned(), Vec::new()),
                "{source:?}"
            );
        }
    }

    #[test]
    fn a_device_that_cannot_be_offered_is_named_with_its_substitute() {
        let (devices, notes) = chosen(["nvme", "rtl\n8139", ""], &["ata_piix"], false);
        assert_eq!(devices, "ide disks, e1000 network, i440fx, utc clock");
        assert!(
            notes[0].starts_with("Nube has no `nvme`, so the disk is on ide"),
            "{notes:?}"
        );
        assert!(notes[1].starts_with("Nube has no `rtl\\n8139`, so the network card is e1000"));
        let (devices, notes) = chosen(["pvscsi", "vmxnet3", ""], &[], true);
        assert_eq!(devices, "sata disks, vmxnet3 network, q35, utc clock");
        assert!(notes[0].starts_with("the UEFI firmware cannot boot from pvscsi"));
    }

    #[test]
    fn disks_that_are_mounted_by_name_keep_their_bus() {
        let drivers = Drivers {
            initramfs: Some(["virtio_pci", "virtio_blk", "ahci"].into()),
            names_disks: true,
            ..Drivers::default()
        };
        assert_eq!(
            choose_bus(Some(DiskBus::Sata), &drivers, false),
            DiskBus::Sata
        );
    }

    #[test]
    fn each_descriptor_carries_secure_boot_and_the_tpm() {
        let vmx = "firmware = \"efi\"\nuefi.secureBoot.enabled = \"TRUE\"\nvtpm.present = \"TRUE\"\n\
               sata0:0.fileName = \"a.vmdk\"\n";
        let (_, machine) = nube_disk::vmx::read(vmx.as_bytes()).expect("a VMX file");
        let (devices, _) = detect(&machine, &System::default(), true, Choice::default());
        assert!(devices.secure_boot.is_on() && devices.tpm.is_on());
        assert_eq!(left_out(&machine, devices, Choice::default()).len(), 2);

        let (devices, _) = detect(&machine, &System::default(), false, Choice::default());
        let left_out = left_out(&machine, devices, Choice::default());
        assert!(left_out[0].starts_with("Secure Boot"), "{left_out:?}");
    }

    #[test]
    fn every_setting_survives_an_export_as_ova() {
        let changed = |os: Os, choice| os.devices().with(choice);
        let secured = Choice {
            secure_boot: Some(Switch::On),
            tpm: Some(Switch::On),
            clock: Some(Clock::Local),
            ..Choice::default()
        };
        let plain = Choice {
            secure_boot: Some(Switch::Off),
            tpm: Some(Switch::Off),
            disk_bus: Some(DiskBus::Virtio),
            ..Choice::default()
        };
        for devices in [
            Devices::default(),
            changed(Os::Other, secured),
            Os::Windows.devices(),
            changed(Os::Windows, plain),
            Os::Solaris.devices(),
        ] {
            let image = nube_proto::v1::Image {
                name: "vm".to_owned(),
                hardware: Some(devices.into()),
                ..Default::default()
            };
            let descriptor = crate::export::ova::describe(&image, 1);
            let (_, machine) =
                nube_disk::ovf::read(descriptor.as_bytes()).expect("an OVF descriptor");
            let is_uefi = machine.firmware == Some(boot::Firmware::Uefi);
            assert_eq!(is_uefi, devices.is_uefi(false));
            let (imported, _) = detect(&machine, &System::default(), is_uefi, Choice::default());
            assert_eq!(
                imported,
                Devices {
                    firmware: Firmware::Image,
                    ..devices
                }
            );
        }
    }
}
