//! Golden files for QEMU's arguments, and checks that no user input reaches them.

use std::net::Ipv4Addr;
use std::path::Path;

use nube_types::{InstanceId, NetworkId, PlacementEpoch};

use super::*;
use crate::guest::{DirectBoot, ImageSpec, PortSpec};

const HOSTILE: &str = ",file=/etc/shadow";

fn spec() -> GuestSpec {
    GuestSpec {
        root_volume: None,
        instance: InstanceId(0x00c0_ffee),
        epoch: PlacementEpoch(1),
        hostname: format!("web{HOSTILE}"),
        vcpus: 2,
        memory_mib: 512,
        disk_mib: 4096,
        image: ImageSpec {
            layer: None,
            disk_sha256: "ab".repeat(32),
            disk_size_bytes: 1 << 20,
            disk_format: DiskFormat::Qcow2,
            boot: Some(DirectBoot {
                kernel_sha256: "cd".repeat(32),
                kernel_size_bytes: 1,
                initrd_sha256: "ef".repeat(32),
                initrd_size_bytes: 1,
                cmdline: "console=ttyS0 root=/dev/vda rw, quiet".to_owned(),
            }),
            seed_volume: false,
            uefi: false,
        },
        port: PortSpec {
            is_eth0: false,
            network: NetworkId(7),
            network_number: 7,
            address: Ipv4Addr::new(10, 0, 0, 5),
            prefix_length: 16,
            gateway: Ipv4Addr::new(10, 0, 0, 1),
            mac: [0x02, 0, 0, 0, 0, 5],
            mtu: 1450,
            address_v6: None,
            network_name: String::new(),
            is_confined: false,
        },
        authorized_keys: vec![format!("ssh-ed25519 AAAA {HOSTILE}")],
        user_data: HOSTILE.as_bytes().to_vec(),
        ssh_host_private_key: format!("key {HOSTILE}"),
        leased: false,
        lease_extension_ms: 0,
        backup_index: None,
        metadata_only: false,
        cold: false,
        without_token: false,
        requires_kvm: false,
        project: None,
        disk_limits: None,
        without_nesting: false,
        login: crate::guest::keys::Login::default(),
        config_drive: false,
        hardware: nube_types::hardware::Hardware::default(),
        uefi_variables: Vec::new(),
        media: None,
        tpm: None,
        windows: None,
        wiring: crate::guest::Wiring::default(),
        pci_devices: Vec::new(),
        saved_memory: None,
    }
}

fn descriptors(spec: &GuestSpec) -> Descriptors {
    Descriptors {
        tap: vec![10],
        vhost: Vec::new(),
        own_disk: Some(Chain {
            base: 11,
            base_format: spec.image.disk_format,
            layer: None,
            overlay: DiskFile {
                number: 12,
                is_direct: false,
            },
        }),
        volumes: Vec::new(),
        boot: spec.image.boot.as_ref().map(|_| (13, 14)),
        cidata: spec.image.boot.is_none().then_some(15),
        uefi: spec.image.uefi.then_some((21, 22)),
        discs: Vec::new(),
        rescue: None,
        tpm: spec.tpm.as_ref().map(|_| 40),
        serial: 16,
        serial_log: 20,
        qmp: 17,
        guest_agent: 23,
        seed: vec![("meta-data", 18), ("entropy", 19)],
        ignition: None,
        local_time: None,
        unplugged: Vec::new(),
        cpu: None,
        qemu_version: "QEMU 10.0.2".to_owned(),
        has_snapshot_memory: false,
        segment_taps: Vec::new(),
        host_devices: HostDevices::default(),
    }
}

fn line(spec: &GuestSpec, accelerator: Accelerator) -> Vec<OsString> {
    arguments(spec, accelerator, &descriptors(spec)).expect("arguments")
}

/// One argument a line. `UPDATE_EXPECT=1` writes what is now; review the diff.
fn check(name: &str, line: &[OsString]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/{name}.txt"));
    let mut text = String::new();
    for argument in line {
        text.push_str(argument.to_str().expect("utf-8"));
        text.push('\n');
    }
    nube_golden::check(path, &text);
}

#[test]
fn direct_boot_under_emulation() {
    check("direct_boot_tcg", &line(&spec(), Accelerator::Tcg));
}

#[test]
fn an_old_qemu_emulates_all_vcpus_in_one_thread() {
    for (version, vcpus, threads) in [
        ("QEMU 7.2.22", 2, "single"),
        ("", 2, "single"),
        ("QEMU 7.2.22", 1, "multi"),
        ("QEMU 8.2.0", 2, "multi"),
    ] {
        let spec = GuestSpec { vcpus, ..spec() };
        let descriptors = Descriptors {
            qemu_version: version.to_owned(),
            ..descriptors(&spec)
        };
        let line = arguments(&spec, Accelerator::Tcg, &descriptors).expect("arguments");
        let expected = format!("tcg,thread={threads},tb-size=128");
        assert!(line.contains(&expected.into()), "{version}: {line:?}");
    }
}

#[test]
fn disk_boot_with_uefi() {
    let mut spec = spec();
    spec.image.boot = None;
    spec.image.uefi = true;
    check("uefi_boot_tcg", &line(&spec, Accelerator::Tcg));
}

#[test]
fn disk_boot_of_a_raw_image_on_hardware() {
    let mut spec = spec();
    spec.image.boot = None;
    spec.image.disk_format = DiskFormat::Raw;
    let with_vhost = Descriptors {
        vhost: vec![24],
        ..descriptors(&spec)
    };
    let line = arguments(&spec, Accelerator::Kvm, &with_vhost).expect("arguments");
    check("disk_boot_kvm", &line);
}

#[test]
fn version_2_has_a_queue_for_each_vcpu_and_reports_no_shared_pages() {
    let mut spec = spec();
    assert_eq!(network_queues(&spec), 1, "version 1 keeps its card");
    spec.hardware.version = 2;
    for (vcpus, queues) in [(1, 1), (64, 8), (2, 2)] {
        spec.vcpus = vcpus;
        assert_eq!(network_queues(&spec), queues);
    }
    for has_snapshot_memory in [false, true] {
        let descriptors = Descriptors {
            tap: vec![10, 24],
            vhost: vec![25, 26],
            has_snapshot_memory,
            ..descriptors(&spec)
        };
        let line = arguments(&spec, Accelerator::Kvm, &descriptors).expect("arguments");
        assert!(line.contains(&"tap,id=port0,fds=10:24,vhost=on,vhostfds=25:26".into()));
        let reports = |argument: &OsString| {
            argument
                .to_string_lossy()
                .contains(r#""free-page-reporting":true"#)
        };
        assert_eq!(line.iter().any(reports), !has_snapshot_memory);
    }
}

/// Guests name their disks and interfaces by these addresses, so they never change.
#[test]
fn the_devices_of_hardware_version_2() {
    check("devices_version_2", &devices_of_each_bus(2));
}

#[test]
fn the_devices_of_hardware_version_3() {
    check("devices_version_3", &devices_of_each_bus(3));
}

#[test]
fn only_new_vms_lose_their_sleep_states_and_nesting() {
    let text = |spec: &GuestSpec| {
        line(spec, Accelerator::Kvm)
            .join(" ".as_ref())
            .display()
            .to_string()
    };
    let mut spec = spec();
    spec.hardware.version = 2;
    let old = text(&spec);
    assert!(
        old.contains("-cpu host ") && !old.contains("disable_s"),
        "{old}"
    );

    spec.hardware.version = 3;
    spec.without_nesting = true;
    let new = text(&spec);
    assert!(new.contains("-cpu host,vmx=off,svm=off "), "{new}");
    assert!(
        new.contains("-global ICH9-LPC.disable_s3=1 -global ICH9-LPC.disable_s4=1"),
        "{new}"
    );

    spec.hardware.devices = Os::Solaris.devices();
    let solaris = text(&spec);
    assert!(
        solaris.contains(",x2apic=off ") && solaris.contains("PIIX4_PM.disable_s4=1"),
        "{solaris}"
    );
}

fn devices_of_each_bus(version: u32) -> Vec<OsString> {
    use nube_types::hardware::{Devices, DiskBus, MachineType, NetworkCard};
    let mut devices = Vec::new();
    for (disk_bus, network_card, machine) in [
        (DiskBus::Virtio, NetworkCard::Virtio, MachineType::Q35),
        (DiskBus::Virtio, NetworkCard::Virtio, MachineType::I440fx),
        (DiskBus::Sata, NetworkCard::E1000e, MachineType::Q35),
        (DiskBus::Sata, NetworkCard::E1000e, MachineType::I440fx),
        (DiskBus::Ide, NetworkCard::E1000, MachineType::I440fx),
        (DiskBus::Pvscsi, NetworkCard::Vmxnet3, MachineType::Q35),
        (DiskBus::LsiSas, NetworkCard::E1000, MachineType::Q35),
    ] {
        let mut spec = spec();
        spec.image.boot = None;
        spec.hardware.version = version;
        spec.hardware.devices = Devices {
            disk_bus,
            network_card,
            machine,
            ..Devices::default()
        };
        devices.push(format!("# {}", spec.hardware.devices).into());
        let line = line(&spec, Accelerator::Kvm);
        let pairs = line.windows(2).filter(|pair| pair[0] == "-device");
        devices.extend(pairs.map(|pair| pair[1].clone()));
    }
    devices
}

#[test]
fn the_windows_profile() {
    let mut spec = spec();
    (spec.image.boot, spec.image.uefi, spec.config_drive) = (None, true, true);
    (spec.hardware.version, spec.hardware.devices) =
        (2, nube_types::hardware::Os::Windows.devices());
    spec.tpm = Some(crate::guest::Tpm {
        key: [7; 32],
        state: Vec::new(),
    });
    spec.windows = Some(crate::guest::Windows {
        password: "secret".to_owned(),
        disk_generation: 1,
    });
    check("windows_kvm", &line(&spec, Accelerator::Kvm));
}

#[test]
fn no_text_of_a_user_reaches_the_arguments() {
    for accelerator in [Accelerator::Kvm, Accelerator::Tcg] {
        for argument in line(&spec(), accelerator) {
            let text = argument.to_str().expect("utf-8");
            assert!(!text.contains("shadow"), "{text}");
            assert!(!text.contains("web"), "{text}");
        }
    }
}

#[test]
fn a_command_line_is_one_element_and_printable() {
    let spec = spec();
    let line = line(&spec, Accelerator::Tcg);
    let at = line
        .iter()
        .position(|argument| argument == "-append")
        .expect("appended");
    assert_eq!(
        line[at + 1],
        "console=ttyS0 root=/dev/vda rw, quiet systemd.machine_id=69c64e5119c58cd1b4571fe14140342b"
    );

    for bad in [
        "a\nb",
        "a\0b",
        "caf\u{e9}",
        &"x".repeat(CMDLINE_BYTES_MAX + 1),
    ] {
        let mut spec = spec.clone();
        spec.image.boot.as_mut().expect("direct").cmdline = bad.to_owned();
        let result = arguments(&spec, Accelerator::Tcg, &descriptors(&spec));
        assert_eq!(result, Err(Error::CmdlineNotPrintable), "{bad:?}");
    }
}

#[test]
fn a_vm_that_uses_the_metadata_service_has_an_ec2_serial_number() {
    let mut spec = spec();
    spec.metadata_only = true;
    let uuid = uuid_of(&spec);
    assert!(uuid.starts_with("ec2"), "{uuid}");
    let line = line(&spec, Accelerator::Tcg);
    let smbios = format!("uuid={uuid},serial={uuid}");
    let says = |argument: &&OsString| argument.to_string_lossy().ends_with(&smbios);
    assert_eq!(line.iter().filter(says).count(), 1);
    let at = line.iter().position(|argument| argument == "-uuid");
    assert_eq!(line[at.expect("a uuid") + 1], OsString::from(uuid));
}

#[test]
fn translation_grows_with_the_guest_within_bounds() {
    let sizes: Vec<u64> = [64, 128, 512, 8192].map(translation_mib).into();
    assert_eq!(sizes, [32, 32, 128, 256]);
}
