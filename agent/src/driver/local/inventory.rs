//! Lists the instances and local volumes on this host's disk, whatever the leader expects.
//! Also lists the images in its Ceph pool.

use std::io;

use nube_proto::agent::v1::{HeldInstance, HeldVolume, Inventory};
use nube_proto::v1;
use nube_types::InstanceId;

use super::LocalDriver;
use crate::error::{DriverError, fault};
use crate::guest::{DiskFormat, GuestSpec};
use crate::runtime::qemu::save::memory_file;
use crate::sandbox::record;
use crate::volume::lineage;

const STEP: &str = "list disks";

/// Describes an instance's image, as far as its specification tells.
fn describe_image(spec: &GuestSpec) -> v1::Image {
    let image = &spec.image;
    let blob = |sha256: &str, size_bytes| v1::Blob {
        sha256: sha256.to_owned(),
        size_bytes,
    };
    let disk_format = match image.disk_format {
        DiskFormat::Raw => v1::DiskFormat::Raw,
        DiskFormat::Qcow2 => v1::DiskFormat::Qcow2,
        DiskFormat::Rootfs => v1::DiskFormat::Rootfs,
        DiskFormat::Cd => v1::DiskFormat::Cd,
    };
    let datasource = match image.seed_volume {
        true if spec.config_drive => v1::Datasource::ConfigDrive,
        true => v1::Datasource::Nocloud,
        false if spec.metadata_only => v1::Datasource::Ec2,
        false if spec.without_token => v1::Datasource::NocloudNet,
        false => v1::Datasource::Seed,
    };
    let firmware = match image.uefi {
        true => v1::Firmware::Uefi,
        false => v1::Firmware::Bios,
    };
    let layer = image.layer.as_ref();
    let boot = image.boot.as_ref();
    v1::Image {
        user: spec.login.user.clone(),
        disk: Some(blob(&image.disk_sha256, image.disk_size_bytes)),
        disk_format: disk_format.into(),
        layer: layer.map(|(sha256, size_bytes)| blob(sha256, *size_bytes)),
        kernel: boot.map(|boot| blob(&boot.kernel_sha256, boot.kernel_size_bytes)),
        initrd: boot.map(|boot| blob(&boot.initrd_sha256, boot.initrd_size_bytes)),
        cmdline: boot.map(|boot| boot.cmdline.clone()).unwrap_or_default(),
        datasource: datasource.into(),
        firmware: firmware.into(),
        ..v1::Image::default()
    }
}

/// Describes an instance as it is outside a rescue. Only `is_in_full` adds its image, keys and
/// user-data.
pub fn describe_instance(mut spec: GuestSpec, running: bool, is_in_full: bool) -> HeldInstance {
    let public_key = is_in_full.then(|| spec.ssh_host_public_key()).flatten();
    // A rescue replaces the kernel and the seed in the specification.
    let image = (is_in_full && spec.rescue().is_none()).then(|| describe_image(&spec));
    if let Some(original) = spec.media.and_then(|media| media.rescue) {
        spec.hardware = original.hardware;
        spec.user_data = original.user_data;
    }
    let private = is_in_full.then_some((spec.authorized_keys, spec.user_data));
    let (authorized_keys, user_data) = private.unwrap_or_default();
    HeldInstance {
        ssh_host_public_key: public_key.unwrap_or_default(),
        instance_id: spec.instance.to_string(),
        placement_epoch: spec.epoch.0,
        running,
        hostname: spec.hostname,
        vcpus: spec.vcpus,
        memory_mib: spec.memory_mib,
        disk_mib: spec.disk_mib,
        disk_sha256: spec.image.disk_sha256,
        layer_sha256: spec.image.layer.unwrap_or_default().0,
        network_id: spec.port.network.to_string(),
        address: spec.port.address.to_string(),
        mtu: spec.port.mtu.into(),
        ipv6_address: spec
            .port
            .address_v6
            .map(|address| address.to_string())
            .unwrap_or_default(),
        mac_address: spec.port.mac.to_vec().into(),
        hardware: Some(spec.hardware.into()),
        has_root_volume: spec.root_volume.is_some(),
        root_volume_id: spec
            .root_volume
            .map(|id| id.to_string())
            .unwrap_or_default(),
        authorized_keys,
        user_data: user_data.into(),
        lineage: None,
        lacks_disk: false,
        confined: spec.port.is_confined,
        has_segments: !spec.wiring.interfaces.is_empty(),
        image,
    }
}

impl LocalDriver {
    /// This takes no instance's lock, which a long copy may hold.
    pub(super) async fn list_disks(
        &self,
        in_full: Option<InstanceId>,
    ) -> Result<Inventory, DriverError> {
        let host = self.host.clone();
        let listing = crate::host::blocking(move || {
            let mut inventory = Inventory::default();
            let (instances, _foreign) = record::list(&host.config.instances_dir)?;
            for id in instances {
                if let Some(record) = host.directory(id).read()? {
                    // A sleeping VM has no process, only its saved memory, and counts as running.
                    let is_running = !host.cgroups.processes(&id.hex())?.is_empty()
                        || memory_file(&host.directory(id)).exists();
                    let disk = host.directory(id).existing_disk(record.spec.epoch)?;
                    let lineage = disk.as_deref().map(lineage::read).transpose()?.flatten();
                    let metadata = disk.map(|disk| disk.metadata()).transpose()?;
                    let size_bytes = metadata.map_or(0, |metadata| metadata.len());
                    let needs_disk = record.spec.root_volume.is_none() && !is_running;
                    let list = match record.is_incoming {
                        true => &mut inventory.incoming,
                        false => &mut inventory.instances,
                    };
                    list.push(HeldInstance {
                        lineage: lineage.map(Into::into),
                        lacks_disk: needs_disk && size_bytes == 0,
                        ..describe_instance(record.spec, is_running, in_full == Some(id))
                    });
                }
            }
            for id in host.volumes.with_extension("raw")? {
                // The file of an open Ceph image is no local volume.
                if host.ceph().has_daemon(id) {
                    continue;
                }
                let size_mib = match host.volumes.file(id).metadata() {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    file => file?.len() >> 20,
                };
                let holder = host.volumes.holder(id)?;
                let lineage = lineage::read(&host.volumes.file(id))?;
                // An empty file is the mount point of a closed Ceph image.
                inventory.volumes.extend((size_mib > 0).then(|| HeldVolume {
                    volume_id: id.to_string(),
                    size_mib,
                    lineage: lineage.map(Into::into),
                    file_system: holder.is_some_and(|holder| !holder.path.is_empty()),
                }));
            }
            Ok(inventory)
        });
        let mut inventory: Inventory = listing.await.map_err(fault(STEP))?;
        // Local disks can be adopted while Ceph is down.
        match self.host.ceph().images().await {
            Ok(images) => inventory.ceph_images = images,
            Err(error) => {
                tracing::warn!(%error, "cannot list the Ceph pool");
                inventory.ceph_listing_failed = true;
            }
        }
        Ok(inventory)
    }
}
