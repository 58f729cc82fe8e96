//! The virtual hardware of VMs, and what a bootable disk takes along when it is copied.
//!
//! A VM's hardware changes only while it is stopped, or with its disk. So a running VM always has
//! the devices that the state lists, and the target of a live move can create the same.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::hardware::{
    self, Choice, Devices, Hardware, Os, Switch, VERSION_DEVICES, VERSION_FIRST, VERSION_SEED_CD,
};
use nube_types::{InstanceId, NodeId};

use crate::cluster::node::Node;
use crate::cluster::version;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{DesiredState, Instance, InstanceState};
use crate::outcome::{Kind, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::image::{DiskFormat, Firmware, Image};
use crate::storage::volume;

/// What a disk needs to boot, besides its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Boot {
    #[n(0)]
    pub devices: Devices,
    /// The variables are opaque here, and empty if there are none.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub uefi_variables: Vec<u8>,
    /// The state is encrypted for the project. Images have none, so each VM gets a new TPM.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub tpm_state: Vec<u8>,
}

impl Boot {
    /// Returns it with what a host has reported. An empty argument changes nothing.
    pub fn updated(mut self, uefi_variables: &[u8], tpm_state: &[u8]) -> Self {
        if !uefi_variables.is_empty() {
            self.uefi_variables = uefi_variables.to_vec();
        }
        if !tpm_state.is_empty() {
            self.tpm_state = tpm_state.to_vec();
        }
        self
    }

    /// Returns `None` for the defaults, which need no cluster version.
    pub fn unless_default(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }
}

/// A change of a stopped VM's hardware.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Change {
    /// `None` keeps the version, unless the devices need a higher one.
    #[n(0)]
    pub version: Option<u32>,
    #[n(1)]
    pub devices: Choice,
}

impl Instance {
    /// Returns what its host must be able to run. A rescue system has a screen.
    pub fn hardware_needed(&self) -> Hardware {
        let mut hardware = self.hardware();
        if self.rescue().is_some() {
            hardware.version = hardware.version.max(VERSION_DEVICES);
        }
        hardware
    }

    /// Changes the VM generation ID, by which Windows notices that its disk was rolled back.
    pub(crate) fn count_new_disk(&mut self) {
        if self.hardware().devices.os == Os::Windows {
            self.disk_generation = Some(self.disk_generation.unwrap_or(0).wrapping_add(1));
        }
    }
}

/// Returns the oldest hardware that has these devices.
pub fn oldest(devices: Devices) -> Hardware {
    let version = match devices.is_default() {
        true => VERSION_FIRST,
        false => VERSION_DEVICES,
    };
    Hardware { version, devices }
}

/// Returns why a host cannot run this hardware, or `None` if it can.
pub fn why_unsuitable(node: &Node, hardware: Hardware) -> Option<&'static str> {
    if hardware.version >= VERSION_DEVICES && !node.can(Ability::RunsHardware2) {
        Some("its agent is too old for hardware version 2")
    } else if hardware.version >= VERSION_SEED_CD && !node.can(Ability::RunsHardware3) {
        Some("its agent is too old for hardware version 3")
    } else if hardware.devices.are_emulated() && !node.can(Ability::EmulatesDevices) {
        Some("its operator has forbidden emulated devices")
    } else {
        None
    }
}

/// Returns the highest hardware version that the cluster version allows.
pub fn latest_version(state: &State) -> u32 {
    match version::current(state) {
        version::V3.. => VERSION_SEED_CD,
        version::HARDWARE => VERSION_DEVICES,
        _ => VERSION_FIRST,
    }
}

/// Returns the hardware of a new VM: the latest version that the cluster and its host have.
pub(crate) fn at_launch(state: &State, node: NodeId, devices: Devices) -> Hardware {
    let host = state.nodes.get(&node);
    (VERSION_DEVICES..=latest_version(state))
        .rev()
        .map(|version| Hardware { version, devices })
        .find(|hardware| host.is_some_and(|host| why_unsuitable(host, *hardware).is_none()))
        .unwrap_or(oldest(devices))
}

/// Refuses devices that cannot boot the image.
pub fn check_image(image: &Image, devices: Devices) -> Result<(), Refusal> {
    let checked = match image.is_for_containers() && !devices.is_default() {
        true => Err("a container has none; leave it out".to_owned()),
        false if image.spec.kernel.is_some() && devices.is_uefi(false) => Err(format!(
            "`{}` starts its kernel without UEFI; choose another image or --firmware bios",
            image.name()
        )),
        false => {
            devices.check(image.spec.firmware == Firmware::Uefi && image.spec.kernel.is_none())
        }
    };
    checked.map_err(|rule| Refusal::invalid("hardware", rule))
}

/// Returns the number of ports for volumes.
pub(crate) fn ports(image: &Image, devices: Devices) -> u8 {
    let has_disc = image.spec.disk_format == DiskFormat::Cd;
    devices.disk_bus.volumes_max(has_disc)
}

/// Gives an instance other hardware, if its image, its volumes and its host allow that.
pub(crate) fn set(
    state: &State,
    instance: &mut Instance,
    image: &Image,
    mut hardware: Hardware,
) -> Result<(), Refusal> {
    let devices = hardware.devices;
    hardware.version = hardware.version.max(oldest(devices).version);
    check_image(image, devices)?;
    let refuse = |why| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    let bus = devices.disk_bus;
    let ports = ports(image, devices);
    let has_no_port = |volume: &&volume::Volume| {
        volume
            .attachment
            .as_ref()
            .and_then(|attachment| attachment.slot)
            >= Some(ports)
    };
    if let Some(volume) = volume::of_instance(state, instance.id).find(has_no_port) {
        let name = &volume.name;
        return refuse(format!(
            "would have {ports} ports for volumes on {bus}, and none for `{name}`; detach it first"
        ));
    }
    let host = state.nodes.get(&instance.node);
    let is_new = hardware != instance.hardware();
    if let Some(why) = host
        .filter(|_| is_new)
        .and_then(|host| why_unsuitable(host, hardware))
    {
        return refuse(format!(
            "cannot get this hardware on its host: {why}; ask the operator to move it"
        ));
    }
    instance.set_hardware(hardware);
    Ok(())
}

/// Applies a change of hardware, which requires the VM to be off unless nothing changes.
pub(crate) fn change(
    state: &State,
    instance: &mut Instance,
    change: Change,
) -> Result<(), Refusal> {
    let before = instance.hardware();
    let image = resource::get::<Image>(state, &instance.image)?;
    if image.is_for_containers() {
        return Err(Refusal::invalid("hardware", "a container has none"));
    }
    let mut choice = change.devices;
    // An installed system boots only with the firmware that it has, so a change of the OS alone
    // must not bring that OS's default firmware with it.
    let changes_os = choice.os.is_some_and(|os| os != before.devices.os);
    if changes_os && choice.secure_boot != Some(Switch::On) {
        let is_uefi = before
            .devices
            .is_uefi(image.spec.firmware == Firmware::Uefi);
        let needs_bios = !is_uefi && choice.os == Some(Os::Windows);
        choice.firmware.get_or_insert(if needs_bios {
            hardware::Firmware::Bios
        } else {
            before.devices.firmware
        });
    }
    let after = Hardware {
        version: change
            .version
            .unwrap_or(before.version)
            .min(latest_version(state).max(VERSION_DEVICES)),
        devices: before.devices.with(choice),
    };
    if after.version < before.version {
        let requested = after.version;
        let current = before.version;
        let rule =
            format!("{requested} is lower than the VM's {current}; a version can only be raised");
        return Err(Refusal::invalid("hardware.version", rule));
    }
    if after == before {
        return Ok(());
    }
    admission::check(state, instance, Action::ChangeHardware)?;
    if !is_off(instance) {
        return Err(Refusal::WrongState {
            name: instance.name.clone(),
            state: instance.state.word().to_owned(),
            advice: "stop it to change its hardware".to_owned(),
        });
    }
    // The guest has given its password to the account of the old version.
    if before.devices.os == Os::Windows && after.version >= VERSION_SEED_CD {
        instance.user = before.windows_user(&instance.user).to_owned();
    }
    set(state, instance, image, after)
}

/// Returns whether the instance has no process, and gets none without a new request.
pub(crate) fn is_off(instance: &Instance) -> bool {
    let is_ended = matches!(
        instance.state,
        InstanceState::Stopped | InstanceState::Failed
    );
    let is_starting = instance.desired == DesiredState::Running
        && instance.applied_generation < instance.generation;
    is_ended && !is_starting
}

/// Returns what the root disk of an instance boots with, as far as the state knows. The host has
/// newer variables if the VM has run on it.
pub fn boot_of(state: &State, instance: &Instance) -> Boot {
    let root = volume::root_of(state, instance.id).and_then(|volume| volume.boot.as_ref());
    let of_backup = || {
        state
            .backups
            .get(&instance.pending_backup()?)?
            .boot
            .as_ref()
    };
    let of_image = || state.images.get(&instance.image)?.spec.boot.as_ref();
    let recorded = root.or_else(of_backup).or_else(of_image);
    Boot {
        devices: instance.hardware().devices,
        ..recorded.cloned().unwrap_or_default()
    }
}

/// Returns what a volume boots with, if its instance's image is `image`.
pub fn boot_of_volume(volume: &volume::Volume, image: &Image) -> Boot {
    let recorded = volume.boot.as_ref().or(image.spec.boot.as_ref());
    recorded.cloned().unwrap_or_default()
}

/// Lets a root volume keep its instance's devices, for the next instance that boots from it.
pub(crate) fn remember(state: &mut State, instance: InstanceId) {
    let changed = state.instances.get(&instance).and_then(|instance| {
        let root = volume::root_of(state, instance.id)?;
        let recorded = boot_of_volume(root, state.images.get(&instance.image)?);
        let boot = boot_of(state, instance);
        (boot != recorded).then(|| (root.clone(), boot))
    });
    if let Some((mut root, boot)) = changed {
        root.boot = Some(boot);
        volume::store(state, root);
    }
}

/// Refuses a machine without PCI Express for a VM that gets devices of its host.
pub(crate) fn check_passthrough(has_host_devices: bool, devices: Devices) -> Result<(), Refusal> {
    match has_host_devices && devices.machine != nube_types::hardware::MachineType::Q35 {
        true => Err(Refusal::invalid(
            "machine",
            "a type with devices needs the machine q35; choose that, or another type",
        )),
        false => Ok(()),
    }
}
