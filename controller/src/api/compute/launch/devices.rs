//! The devices of a launch: those of its image or boot volume, with the caller's choices.

use nube_proto::v1;
use nube_scheduler::{Driver, Fleet};
use nube_state::compute::hardware;
use nube_state::{Image, State};
use nube_types::VolumeId;
use nube_types::hardware::Devices;
use tonic::Status;

use crate::placement;
use crate::wire::{field, status};

/// Returns the devices of the new instances, after checking that the image can have them.
pub fn check(
    state: &State,
    request: &v1::LaunchInstancesRequest,
    image: &Image,
    root: Option<VolumeId>,
) -> Result<Devices, Status> {
    let root = root.and_then(|id| state.volumes.get(&id));
    let defaults = root.map_or(image.devices(), |volume| {
        hardware::boot_of_volume(volume, image).devices
    });
    let devices = defaults.with(field::devices(request.hardware.unwrap_or_default())?);
    hardware::check_image(image, devices).map_err(|refusal| status::from_refusal(&refusal))?;
    Ok(devices)
}

/// Returns the driver that a host needs to run this image with these devices.
pub fn driver(image: &Image, devices: Devices) -> Driver {
    placement::driver(Some(image), Some(hardware::oldest(devices)))
}

/// The refusal if there are hosts, but none has the devices.
pub fn missing_devices_error(fleet: &Fleet, driver: Driver) -> Option<Status> {
    let has = |driver| {
        fleet
            .hosts()
            .iter()
            .any(|host| host.drivers.contains(driver))
    };
    let is_chosen = matches!(driver, Driver::Hardware2 | Driver::EmulatedDevices);
    if !is_chosen || has(driver) || !has(Driver::Qemu) {
        return None;
    }
    let reason = match has(Driver::Hardware2) {
        true => "the operator has forbidden them",
        false => "the hosts' agents are older than 0.3.0",
    };
    Some(status::no_capacity(format!(
        "no host offers the emulated devices or the clock of this VM: {reason}; if its system has \
         virtio drivers, choose `--os other --disk-bus virtio --network-card virtio --machine q35`"
    )))
}
