//! Converts a VM's discs, and turns the specification of a VM in rescue into the rescue system's.

use nube_proto::agent::v1;
use nube_proto::v1::{DiskFormat, Image};
use nube_types::hardware::{Devices, Hardware, VERSION_DEVICES};

use super::image;
use crate::guest::{GuestSpec, Media, Rescue};

pub fn add(mut spec: GuestSpec, wanted: Option<Box<v1::Media>>) -> Result<GuestSpec, String> {
    let Some(wanted) = wanted else {
        return Ok(spec);
    };
    let mut media = Media {
        boot_drive: wanted.boot_drive.map(|drive| drive as usize),
        ..Media::default()
    };
    for (drive, file) in wanted.discs {
        let disc = Image {
            disk: Some(file),
            disk_format: DiskFormat::Cd.into(),
            ..Image::default()
        };
        let drive = media
            .discs
            .get_mut(drive as usize)
            .ok_or("this agent has fewer CD drives")?;
        *drive = Some(image(disc, 0)?);
    }
    if let Some(system) = wanted.rescue {
        spec.login.user.clone_from(&system.user);
        let image = image(system, 0)?;
        // The rescue system's kernel has only virtio drivers.
        let hardware = Hardware {
            version: spec.hardware.version.max(VERSION_DEVICES),
            devices: Devices::default(),
        };
        spec.image.boot = image.boot.clone();
        spec.image.seed_volume = false;
        spec.metadata_only = false;
        spec.without_token = false;
        spec.config_drive = false;
        spec.tpm = None;
        spec.windows = None;
        media.rescue = Some(Rescue {
            image,
            hardware: std::mem::replace(&mut spec.hardware, hardware),
            user_data: std::mem::take(&mut spec.user_data),
        });
    }
    spec.media = Some(Box::new(media));
    Ok(spec)
}
