//! Launches a new instance from a backup: restores its disks to new volumes, and completes the launch
//! request. In each function, `request_id` gets a different name for each mutation.

use nube_proto::v1::{
    Backup, BackupDisk, BackupInstance, CreateVolumeRequest, DeleteVolumeRequest, GetBackupRequest,
    InstanceBehavior, LaunchInstancesRequest, VolumeAttachment,
};

use crate::Client;
use crate::error::{Error, Exit, Result};

/// Fills in what the request leaves out. Returns the names of the new volumes.
pub async fn prepare(
    client: &Client,
    backup: String,
    request: &mut LaunchInstancesRequest,
    request_id: impl Fn(&str) -> String,
) -> Result<Vec<String>> {
    let backup = get(client, backup).await?;
    let name = &backup.name;
    if backup.image_id.is_empty() {
        return Err(
            Error::usage(format!("backup `{name}` is not bootable")).hint(format!(
                "`cloudctl backup restore {name} VOLUME` restores its data"
            )),
        );
    }
    let original = backup.instance.unwrap_or_else(|| {
        client.warn(format!(
            "backup `{name}` does not record a type, network or security groups; the defaults apply"
        ));
        let root = BackupDisk {
            backup_id: backup.id,
            ..Default::default()
        };
        BackupInstance {
            disks: vec![root],
            ..Default::default()
        }
    });
    if original.without_way_out && !request.without_way_out {
        client.warn(format!(
            "the instance of backup `{name}` had no way out, and the new one has one; \
             `--segment` with `--no-way-out` prevents that"
        ));
    }
    let disks = inherit_settings(request, original);
    client.allow_mutations(1 + disks.len())?;
    let mut restored = Vec::new();
    let mut volumes = Vec::new();
    for disk in disks {
        let is_root = restored.is_empty();
        let volume = match restore(
            client,
            &disk,
            &request.name,
            is_root,
            request_id(&disk.backup_id),
        )
        .await
        {
            Ok(volume) => volume,
            Err(error) => return Err(undo(client, restored, error, request_id).await),
        };
        restored.push(volume.clone());
        let path = disk.path;
        volumes.push(VolumeAttachment { volume, path });
    }
    let mut volumes = volumes.into_iter();
    request.boot_volume = volumes.next().unwrap_or_default().volume;
    request.volumes.splice(..0, volumes);
    Ok(restored)
}

async fn get(client: &Client, backup: String) -> Result<Backup> {
    client
        .call("show backup", GetBackupRequest { backup })
        .await
}

/// Copies each setting that the request leaves out. Returns the disks to restore.
fn inherit_settings(
    request: &mut LaunchInstancesRequest,
    original: BackupInstance,
) -> Vec<BackupDisk> {
    // The patterns have no `..`, so that a new setting does not compile until it is copied here.
    let BackupInstance {
        instance_type,
        network_id,
        subnet_id,
        security_group_ids,
        disks,
        behavior,
        sleep_policy,
        // It needs a segment, and a backup records none.
        without_way_out: _,
    } = original;
    if request.instance_type.is_empty() {
        request.instance_type = instance_type;
    }
    if request.network.is_empty() && request.subnet.is_empty() {
        request.network = network_id;
        request.subnet = subnet_id;
    }
    if request.security_groups.is_empty() {
        request.security_groups = security_group_ids;
    }
    if let Some(InstanceBehavior {
        metadata_without_token,
        metadata_hop_limit,
        delete_on_shutdown,
    }) = behavior
    {
        let new = request.behavior.get_or_insert_default();
        new.metadata_without_token = new.metadata_without_token.or(metadata_without_token);
        new.metadata_hop_limit = new.metadata_hop_limit.or(metadata_hop_limit);
        new.delete_on_shutdown = new.delete_on_shutdown.or(delete_on_shutdown);
    }
    request.sleep_policy = request.sleep_policy.take().or(sleep_policy);
    disks
}

/// Returns the new volume's name.
async fn restore(
    client: &Client,
    disk: &BackupDisk,
    instance: &str,
    is_root: bool,
    request_id: String,
) -> Result<String> {
    let name = if is_root {
        instance.to_owned()
    } else if disk.backup_name.is_empty() {
        let text = format!("the backup {} of a volume was deleted", disk.backup_id);
        return Err(Error::failed(text)
            .hint("restore the others with `cloudctl backup restore`, and use --boot-volume"));
    } else {
        let part = get(client, disk.backup_id.clone()).await?;
        format!("{instance}-{}", part.source_name)
    };
    let request = CreateVolumeRequest {
        request_id,
        name,
        backend: disk.backend,
        backup: disk.backup_id.clone(),
        ..Default::default()
    };
    let volume = client.call("restore backup", request).await?;
    Ok(volume.name)
}

/// Deletes the volumes of a launch that was refused.
pub async fn undo(
    client: &Client,
    volumes: Vec<String>,
    mut error: Error,
    request_id: impl Fn(&str) -> String,
) -> Error {
    // Without an answer the launch may have succeeded, and a used request id is that of an earlier
    // launch, which has the same volumes.
    if error.exit() == Exit::Unavailable || error.reason() == "REQUEST_ID_REUSED" {
        let stays = |error: Error, volume| {
            error.detail(format!("volume `{volume}` was restored, and stays"))
        };
        return volumes.into_iter().fold(error, stays);
    }
    for volume in volumes {
        let kept = format!("volume `{volume}` was restored, and could not be deleted again");
        let request = DeleteVolumeRequest {
            request_id: request_id(&format!("undo {volume}")),
            volume,
        };
        let deleted = client.call("delete volume", request).await;
        if deleted.is_err() {
            error = error.detail(kept);
        }
    }
    error
}
