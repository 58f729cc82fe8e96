//! Turns the data disks of an exported VM into volumes. Each passes through a temporary image.

use nube_client::Client;
use nube_client::error::{Exit, Result};
use nube_image::DataDisk;
use nube_proto::v1::{CreateVolumeRequest, DeleteImageRequest, GetVolumeRequest, Image};
use nube_types::limits::VOLUME_MIB;

use super::{Checked, send};
use crate::output::progress::{Progress, warn};

/// Leaves room for the suffix in a volume's name.
const STEM_CHARS_MAX: usize = 56;

pub async fn create_all(
    client: &Client,
    boot: &Image,
    disks: &[DataDisk],
    progress: &Progress,
) -> Result<()> {
    let stem: String = boot.name.chars().take(STEM_CHARS_MAX).collect();
    // The boot disk is number 1.
    for (number, disk) in (2..).zip(disks) {
        let name = format!("{stem}-disk{number}");
        let request = GetVolumeRequest {
            volume: name.clone(),
        };
        match client.call("show volume", request).await {
            Ok(_) => warn(&format!(
                "volume `{name}` exists and is kept; disk {number} is left out"
            )),
            Err(error) if error.exit() == Exit::NotFound => {
                create(client, &name, boot, disk, progress).await?;
                progress.print(&format!(
                    "disk {number} is a volume: launch with --volume {name}"
                ));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn create(
    client: &Client,
    name: &str,
    boot: &Image,
    disk: &DataDisk,
    progress: &Progress,
) -> Result<()> {
    // With this name, the next attempt finds and removes what an interrupted import left.
    let digest: String = disk.blob.sha256.chars().take(16).collect();
    let image = Image {
        name: format!("import-{digest}"),
        disk: Some(disk.blob.clone()),
        virtual_size_bytes: disk.disk_bytes,
        disk_mib_min: *VOLUME_MIB.start(),
        architecture: boot.architecture.clone(),
        user: boot.user.clone(),
        disk_format: boot.disk_format,
        datasource: boot.datasource,
        firmware: boot.firmware,
        ..Image::default()
    };
    let file = Checked {
        what: "data disk",
        path: disk.path.clone(),
        blob: disk.blob.clone(),
    };
    let image = send(client, image, &[file], progress).await?;
    let request = CreateVolumeRequest {
        request_id: client.request_id(),
        name: name.to_owned(),
        image: image.id.clone(),
        data_only: true,
        ..Default::default()
    };
    let created = client.call("create volume", request).await;
    let request = DeleteImageRequest {
        request_id: client.request_id(),
        image: image.id,
        all_versions: false,
    };
    let deleted = client.call("delete image", request).await;
    created.and(deleted).map(drop)
}
