//! Validates the leader's desired instances and converts them from protobuf. An invalid one becomes
//! [`Desire::Refused`], with a reason for the owner. If even its id is invalid, the caller logs it
//! and ignores it.

mod media;
mod wiring;

use std::net::Ipv4Addr;
use std::sync::Arc;

use nube_proto::agent::v1::{self, InstanceSpec, Port};
use nube_proto::v1::{
    Blob, Datasource, DesiredState, DiskFormat as WireFormat, Firmware, HostFailurePolicy, Image,
};
use nube_types::hardware::{Hardware, Os, VERSION_FIRST, VERSION_LATEST};
use nube_types::limits::{
    CMDLINE_BYTES_MAX, IMAGE_FILE_BYTES_MAX, SSH_KEYS_PER_INSTANCE_MAX, STOP_GRACE_MS,
    USER_DATA_BYTES_MAX,
};
use nube_types::{InstanceId, Name, PlacementEpoch};

use crate::guest::keys::Login;
use crate::guest::{
    DirectBoot, DiskFormat, GuestSpec, ImageSpec, PortSpec, SavedMemory, Tpm, Windows,
};
use crate::host::pci::PciSpec;
use crate::network::spec::mac;
use crate::reconciler::instance::{Desire, DesiredInstance, Version};

/// No host is larger, so a larger number is a mistake.
const VCPUS_MAX: u32 = 1_024;
/// The same for memory and disk: 64 TiB.
const MIB_MAX: u64 = 64 * 1024 * 1024;

/// An ed25519 key in OpenSSH's format has 400 bytes.
const HOST_KEY_BYTES_MAX: usize = 4_096;
/// Every IPv4 host must accept packets of this size.
const MTU_MIN: u16 = 576;

/// Fails only if the instance's id is invalid.
pub fn desired_instance(mut desired: v1::DesiredInstance) -> Result<DesiredInstance, String> {
    let instance: InstanceId = desired.instance_id.parse().map_err(|e| format!("{e}"))?;
    let epoch = PlacementEpoch(desired.placement_epoch);
    let desire = match DesiredState::try_from(desired.state) {
        Ok(DesiredState::Running) => match guest_of(&mut desired) {
            Ok(spec) => Desire::Running(Arc::new(spec)),
            Err(reason) => Desire::Refused(reason),
        },
        Ok(DesiredState::Stopped) => Desire::Stopped,
        Ok(DesiredState::Deleted) => Desire::Deleted,
        Ok(DesiredState::Unspecified) | Err(_) => Desire::Refused(format!(
            "this agent does not know the desired state {}",
            desired.state
        )),
    };
    Ok(DesiredInstance {
        instance,
        version: Version {
            epoch,
            generation: desired.generation,
        },
        desire,
        reboot_count: desired.reboot_count,
        force: desired.force,
        awaits_turn: desired.awaits_turn,
        has_disk: desired.has_disk,
        stop_grace_ms: (u64::from(desired.stop_timeout_seconds) * 1000).max(STOP_GRACE_MS),
    })
}

/// Takes the specification out of a desired state.
pub fn guest_of(desired: &mut v1::DesiredInstance) -> Result<GuestSpec, String> {
    let leased = match HostFailurePolicy::try_from(desired.on_host_failure) {
        Ok(HostFailurePolicy::Unspecified | HostFailurePolicy::Keep) => false,
        Ok(HostFailurePolicy::Replace | HostFailurePolicy::Restore) => true,
        // A newer controller's policy may demand what this agent cannot do.
        Err(_) => return Err("this agent does not know the instance's host failure policy".into()),
    };
    let instance = desired.instance_id.parse().map_err(|e| format!("{e}"))?;
    let spec = desired
        .spec
        .take()
        .ok_or("the request to run has no spec")?;
    Ok(GuestSpec {
        leased,
        lease_extension_ms: desired.lease_extension_ms,
        ..guest(instance, PlacementEpoch(desired.placement_epoch), spec)?
    })
}

/// The VM of a boot snapshot. Its name, port and ids are placeholders that no guest ever sees.
pub fn warm(mut spec: InstanceSpec) -> Result<GuestSpec, String> {
    spec.hostname = "nobody".to_owned();
    spec.port = spec.port.map(|port| Port {
        network_id: nube_types::NetworkId(0).to_string(),
        network_name: "none".to_owned(),
        address: "192.0.2.2".to_owned(),
        gateway: "192.0.2.1".to_owned(),
        mac_address: "02:00:00:00:00:00".to_owned(),
        ..port
    });
    guest(InstanceId(0), PlacementEpoch(0), spec)
}

fn check_limits(spec: &InstanceSpec) -> Result<(), String> {
    if spec.vcpus == 0 || spec.vcpus > VCPUS_MAX {
        return Err(format!("{} vCPUs are not 1 to {VCPUS_MAX}", spec.vcpus));
    }
    if spec.memory_mib == 0 || spec.memory_mib > MIB_MAX || spec.disk_mib > MIB_MAX {
        return Err("memory or disk is out of range".to_owned());
    }
    if spec.user_data.len() > USER_DATA_BYTES_MAX {
        return Err(format!(
            "user data is longer than {USER_DATA_BYTES_MAX} bytes"
        ));
    }
    let is_one_line = |key: &String| !key.chars().any(char::is_control);
    let keys = &spec.authorized_keys;
    if keys.len() > SSH_KEYS_PER_INSTANCE_MAX || !keys.iter().all(is_one_line) {
        return Err("SSH keys are too many or not one line each".to_owned());
    }
    let host_key = &spec.ssh_host_private_key;
    let is_key_text = |byte: u8| byte == b'\n' || (b' '..=b'~').contains(&byte);
    if host_key.len() > HOST_KEY_BYTES_MAX || !host_key.bytes().all(is_key_text) {
        return Err("the host key is too long or not ASCII text".to_owned());
    }
    Ok(())
}

fn guest(
    instance: InstanceId,
    epoch: PlacementEpoch,
    spec: InstanceSpec,
) -> Result<GuestSpec, String> {
    let hostname = Name::new(&spec.hostname).map_err(|e| format!("hostname: {e}"))?;
    check_limits(&spec)?;
    let wiring = wiring::check(&spec)?;
    let hardware = hardware(spec.hardware.unwrap_or_default())?;
    let windows = (hardware.devices.os == Os::Windows).then_some(Windows {
        password: spec.password,
        disk_generation: spec.disk_generation,
    });
    let has_tpm = hardware.devices.tpm.is_on();
    let tpm = has_tpm.then(|| tpm(&spec.tpm_key, &spec.tpm_state));
    let image_wire = spec.image.ok_or("no image was named")?;
    // Windows always reads a config drive, whatever its image names.
    let datasource = windows
        .as_ref()
        .map_or(image_wire.datasource(), |_| Datasource::ConfigDrive);
    let login = login(&image_wire, spec.key_changes.unwrap_or_default())?;
    let guest = GuestSpec {
        login,
        instance,
        epoch,
        hostname: hostname.as_str().to_owned(),
        vcpus: spec.vcpus,
        memory_mib: spec.memory_mib,
        disk_mib: spec.disk_mib,
        image: image(image_wire, spec.base_format)?,
        root_volume: (!spec.root_volume_id.is_empty())
            .then(|| spec.root_volume_id.parse())
            .transpose()
            .map_err(|e| format!("{e}"))?,
        port: port(spec.port.ok_or("no network port was named")?)?,
        authorized_keys: spec.authorized_keys,
        user_data: spec.user_data.to_vec(),
        ssh_host_private_key: spec.ssh_host_private_key,
        leased: false,
        lease_extension_ms: 0,
        backup_index: spec
            .backup_index
            .map(|index| blob("backup", Some(index)))
            .transpose()?,
        metadata_only: datasource == Datasource::Ec2,
        cold: spec.cold,
        without_token: datasource == Datasource::NocloudNet,
        requires_kvm: spec.requires_kvm,
        hardware,
        uefi_variables: spec.uefi_variables.to_vec(),
        config_drive: datasource == Datasource::ConfigDrive,
        project: spec.project_id.parse().ok(),
        disk_limits: Some((spec.disk_iops, spec.disk_mib_per_second))
            .filter(|limits| *limits != (0, 0)),
        without_nesting: spec.without_nesting,
        media: None,
        tpm: tpm.transpose()?,
        windows,
        wiring,
        pci_devices: spec.pci_devices.into_iter().map(pci_device).collect(),
        saved_memory: spec
            .saved_memory
            .map(|memory| saved_memory(*memory).map(Box::new))
            .transpose()?,
    };
    media::add(guest, spec.media)
}

fn tpm(key: &[u8], state: &[u8]) -> Result<Tpm, String> {
    Ok(Tpm {
        key: key.try_into().map_err(|_| "the TPM has no key")?,
        state: state.to_vec(),
    })
}

pub fn saved_memory(memory: v1::SavedMemory) -> Result<SavedMemory, String> {
    let (disk_sha256, disk_size_bytes) = blob("memory", memory.file)?;
    let file = ImageSpec {
        disk_sha256,
        disk_size_bytes,
        disk_format: DiskFormat::Raw,
        boot: None,
        seed_volume: false,
        uefi: false,
        layer: None,
    };
    let key = memory.key[..]
        .try_into()
        .map_err(|_| "the memory has no key")?;
    Ok(SavedMemory { file, key })
}

fn pci_device(device: nube_proto::v1::PciDevice) -> PciSpec {
    PciSpec {
        address: device.address,
        model: device.model,
        serial: device.serial,
    }
}

fn hardware(wanted: nube_proto::v1::Hardware) -> Result<Hardware, String> {
    let unknown = |what: String| format!("this agent does not know {what}; upgrade it");
    let devices = wanted.devices();
    let devices = devices.map_err(|(field, rule)| unknown(format!("the {field} ({rule})")))?;
    match wanted.version.max(VERSION_FIRST) {
        version @ ..=VERSION_LATEST => Ok(Hardware { version, devices }),
        version => Err(unknown(format!("hardware version {version}"))),
    }
}

fn login(image: &Image, changes: v1::KeyChanges) -> Result<Login, String> {
    let base64 = |b: u8| b.is_ascii_alphanumeric() || b"+/=".contains(&b);
    // An empty marker would match every key.
    let is_marker = |key: &String| !key.is_empty() && key.bytes().all(base64);
    if !changes
        .removed
        .keys()
        .chain(&changes.revoked)
        .all(is_marker)
    {
        return Err("a removed SSH key is not base64 text".to_owned());
    }
    Ok(Login {
        user: image.user.clone(),
        version: changes.version,
        removed: changes.removed,
        revoked: changes.revoked,
    })
}

/// Converts an image, and checks digests, sizes and the kernel's command line.
pub fn image(mut image: Image, base_format: i32) -> Result<ImageSpec, String> {
    let layer = image
        .layer
        .take()
        .map(|layer| blob("layer", Some(layer)))
        .transpose()?;
    // With a layer, the disk is the base below it, whose format comes separately.
    let format = if layer.is_some() {
        base_format
    } else {
        image.disk_format
    };
    let disk_format = match WireFormat::try_from(format) {
        Ok(WireFormat::Raw) => DiskFormat::Raw,
        Ok(WireFormat::Qcow2) => DiskFormat::Qcow2,
        Ok(WireFormat::Cd) => DiskFormat::Cd,
        // A file in the archive distinguishes application images from system images.
        Ok(WireFormat::Rootfs | WireFormat::Application) => DiskFormat::Rootfs,
        _ => return Err("the image's disk format is unknown to this agent".to_owned()),
    };
    let seed_volume = matches!(
        image.datasource(),
        Datasource::Nocloud | Datasource::ConfigDrive
    );
    let uefi = image.firmware() == Firmware::Uefi;
    let (disk_sha256, disk_size_bytes) = blob("disk", image.disk)?;
    let boot = match (image.kernel, image.initrd) {
        (None, None) => None,
        (kernel, initrd) => {
            let (kernel_sha256, kernel_size_bytes) = blob("kernel", kernel)?;
            let (initrd_sha256, initrd_size_bytes) = blob("initrd", initrd)?;
            let printable = |b: u8| (b' '..=b'~').contains(&b);
            if image.cmdline.len() > CMDLINE_BYTES_MAX || !image.cmdline.bytes().all(printable) {
                return Err("the image's kernel command line is too long or not ASCII".to_owned());
            }
            Some(DirectBoot {
                kernel_sha256,
                kernel_size_bytes,
                initrd_sha256,
                initrd_size_bytes,
                cmdline: image.cmdline,
            })
        }
    };
    Ok(ImageSpec {
        disk_sha256,
        disk_size_bytes,
        disk_format,
        boot,
        seed_volume,
        uefi,
        layer,
    })
}

pub(crate) fn blob(what: &str, blob: Option<Blob>) -> Result<(String, u64), String> {
    let blob = blob.ok_or_else(|| format!("the image has no {what}"))?;
    // The digest becomes a file name: nothing but hexadecimal digits passes.
    if !is_digest(&blob.sha256) {
        return Err(format!(
            "the {what}'s digest is not 64 lower-case hexadecimal digits"
        ));
    }
    if blob.size_bytes == 0 || blob.size_bytes > IMAGE_FILE_BYTES_MAX {
        return Err(format!(
            "the {what}'s size of {} bytes is out of range",
            blob.size_bytes
        ));
    }
    Ok((blob.sha256, blob.size_bytes))
}

/// Whether a text is a SHA-256 in lower-case hexadecimal.
pub fn is_digest(text: &str) -> bool {
    text.len() == 64
        && text
            .bytes()
            .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

fn port(port: Port) -> Result<PortSpec, String> {
    let address = |text: &str| {
        text.parse::<Ipv4Addr>()
            .map_err(|_| "an address of the port is not IPv4".to_owned())
    };
    let prefix_length = u8::try_from(port.prefix_length)
        .ok()
        .filter(|length| *length <= 32);
    Ok(PortSpec {
        is_eth0: port.is_eth0,
        is_confined: port.confined,
        network: port.network_id.parse().map_err(|e| format!("{e}"))?,
        network_number: port.network_number,
        address: address(&port.address)?,
        prefix_length: prefix_length.ok_or("the port's prefix length is not 0 to 32")?,
        gateway: address(&port.gateway)?,
        mac: mac(&port.mac_address).ok_or("the port's MAC is not six hexadecimal bytes")?,
        mtu: u16::try_from(port.mtu)
            .ok()
            .filter(|mtu| *mtu >= MTU_MIN)
            .ok_or("the port's MTU is out of range")?,
        address_v6: (!port.ipv6_address.is_empty())
            .then(|| port.ipv6_address.parse())
            .transpose()
            .map_err(|_| "the port's IPv6 address is invalid")?,
        network_name: Name::new(&port.network_name)
            .map_err(|e| format!("network_name: {e}"))?
            .to_string(),
    })
}

#[cfg(test)]
mod test {
    use super::*;

    fn desired() -> v1::DesiredInstance {
        let blob = |digit: &str| {
            Some(Blob {
                sha256: digit.repeat(64),
                size_bytes: 10,
            })
        };
        v1::DesiredInstance {
            instance_id: "i-0000000000000001".to_owned(),
            placement_epoch: 1,
            generation: 2,
            state: DesiredState::Running.into(),
            spec: Some(InstanceSpec {
                hostname: "web".to_owned(),
                vcpus: 1,
                memory_mib: 128,
                disk_mib: 512,
                image: Some(Image {
                    disk: blob("a"),
                    disk_format: WireFormat::Raw.into(),
                    kernel: blob("b"),
                    initrd: blob("c"),
                    cmdline: "console=ttyS0".to_owned(),
                    ..Default::default()
                }),
                port: Some(Port {
                    confined: false,
                    is_eth0: false,
                    network_id: "net-0000000000000001".to_owned(),
                    network_number: 1,
                    address: "10.0.0.5".to_owned(),
                    prefix_length: 24,
                    gateway: "10.0.0.1".to_owned(),
                    mac_address: "02:00:00:00:00:05".to_owned(),
                    mtu: 1450,
                    ipv6_address: "fd12:3456:789a::a00:5".to_owned(),
                    network_name: "default".to_owned(),
                }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn spoiled(spoil: impl FnOnce(&mut InstanceSpec)) -> Desire {
        let mut desired = desired();
        spoil(desired.spec.as_mut().expect("spec"));
        desired_instance(desired).expect("the id is fine").desire
    }

    #[test]
    fn a_valid_desired_instance_passes() {
        let Desire::Running(spec) = desired_instance(desired()).expect("valid").desire else {
            panic!("refused");
        };
        assert_eq!(spec.port.mac, [2, 0, 0, 0, 0, 5]);
        assert!(spec.image.boot.is_some());
    }

    #[test]
    fn what_could_leave_its_field_is_refused() {
        let port = |spec: &mut InstanceSpec, change: fn(&mut Port)| {
            change(spec.port.as_mut().expect("port"));
        };
        let image = |spec: &mut InstanceSpec, change: fn(&mut Image)| {
            change(spec.image.as_mut().expect("image"));
        };
        let cases = [
            spoiled(|s| s.hostname = "web,file=/etc/shadow".to_owned()),
            spoiled(|s| s.vcpus = 0),
            spoiled(|s| s.memory_mib = u64::MAX),
            spoiled(|s| s.user_data = vec![0; USER_DATA_BYTES_MAX + 1].into()),
            spoiled(|s| s.authorized_keys = vec!["ssh-ed25519 A\nroot".to_owned()]),
            spoiled(|s| port(s, |p| p.mac_address = "03:00:00:00:00:05".to_owned())),
            spoiled(|s| port(s, |p| p.mac_address = "+2:00:00:00:00:05".to_owned())),
            spoiled(|s| port(s, |p| p.prefix_length = 33)),
            spoiled(|s| port(s, |p| p.network_id = "../x".to_owned())),
            spoiled(|s| image(s, |i| i.cmdline = "a\nb".to_owned())),
            spoiled(|s| image(s, |i| i.disk_format = 9)),
            spoiled(|s| image(s, |i| i.initrd = None)),
            spoiled(|s| {
                image(s, |i| {
                    i.disk.as_mut().expect("disk").sha256 = "../".repeat(21) + "x"
                })
            }),
            spoiled(|s| s.port = None),
            spoiled(|s| s.image = None),
            spoiled(|s| s.hardware.get_or_insert_default().version = VERSION_LATEST + 1),
            spoiled(|s| s.hardware.get_or_insert_default().disk_bus = 99),
        ];
        for (n, case) in cases.into_iter().enumerate() {
            assert!(matches!(case, Desire::Refused(_)), "case {n}: {case:?}");
        }
        let nameless = v1::DesiredInstance {
            instance_id: "i-x".to_owned(),
            ..desired()
        };
        let error = desired_instance(nameless).map(drop).expect_err("a bad id");
        assert!(error.contains("`i-x` is not an id"), "{error}");
    }
}
