//! Validates the leader's volumes and moves, and converts them from protobuf. An invalid one is
//! logged and left out, so the leader's deadline ends it.

use std::sync::Arc;

use nube_proto::agent::v1::{DesiredMove, DesiredVolume, VolumeSource, VolumeUser};
use nube_proto::v1::{Blob, Image, VolumeBackend};
use nube_types::limits::{VOLUME_MIB, VOLUMES_PER_INSTANCE_MAX};

use super::Desired;
use crate::driver::storage::MoveSpec;
use crate::reconciler::convert;
use crate::volume::{Source, User, VolumeSpec};

pub fn desired(volumes: Vec<DesiredVolume>, moves: Vec<DesiredMove>) -> Desired {
    fn valid<T>(converted: Result<Arc<T>, String>) -> Option<Arc<T>> {
        converted
            .inspect_err(|reason| tracing::error!(reason, "ignored an invalid volume or move"))
            .ok()
    }
    Desired {
        volumes: volumes.into_iter().map(volume).filter_map(valid).collect(),
        moves: moves.into_iter().map(one_move).filter_map(valid).collect(),
    }
}

fn id<T: std::str::FromStr<Err = nube_types::ParseIdError>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error| format!("{error}"))
}

fn volume(it: DesiredVolume) -> Result<Arc<VolumeSpec>, String> {
    let backend = VolumeBackend::try_from(it.backend).map_err(|_| "its backend is unknown")?;
    if it.size_mib > *VOLUME_MIB.end() {
        return Err(format!("{} MiB are too many", it.size_mib));
    }
    Ok(Arc::new(VolumeSpec {
        id: id(&it.volume_id)?,
        generation: it.generation,
        writer: it.writer,
        size_mib: it.size_mib,
        is_ceph: backend == VolumeBackend::Ceph,
        content: it
            .content
            .try_into()
            .map_err(|_| "its content is unknown")?,
        is_filled: it.filled,
        source: it.source.map(source).transpose()?.flatten(),
        user: it.user.map(user).transpose()?,
        iops: it.iops,
        mib_per_s: it.mib_per_second,
        destroy: it.destroy,
    }))
}

/// `None` for a container's image without a layer: the volume starts empty.
fn source(it: VolumeSource) -> Result<Option<Source>, String> {
    let checked = |blob| {
        convert::blob("source", Some(blob)).map(|(sha256, size_bytes)| Blob { sha256, size_bytes })
    };
    Ok(match (it.backup_index, it.disk, it.layer) {
        (Some(index), ..) => Some(Source::Backup(checked(index)?)),
        (None, None, layer) => layer.map(checked).transpose()?.map(Source::Layer),
        (None, disk, layer) => {
            let image = Image {
                disk,
                disk_format: it.disk_format,
                layer,
                ..Image::default()
            };
            Some(Source::Image(Box::new(convert::image(
                image,
                it.disk_format,
            )?)))
        }
    })
}

fn user(it: VolumeUser) -> Result<User, String> {
    let slot = u8::try_from(it.slot)
        .ok()
        .filter(|slot| *slot < VOLUMES_PER_INSTANCE_MAX);
    let slot = slot.ok_or("its slot is out of range")?;
    if !it.path.is_empty()
        && (!it.path.starts_with('/') || it.path.split('/').any(|part| part == ".."))
    {
        return Err("its mount point is not an absolute path".to_owned());
    }
    Ok(User {
        instance: id(&it.instance_id)?,
        slot: (!it.root).then_some(slot),
        path: it.path,
    })
}

fn one_move(mut it: DesiredMove) -> Result<Arc<MoveSpec>, String> {
    // A transfer without a valid specification fails, and says so.
    let guest = it
        .instance
        .as_mut()
        .and_then(|instance| convert::guest_of(instance).ok());
    Ok(Arc::new(MoveSpec {
        id: id(&it.operation_id)?,
        step: it.step(),
        is_live: it.live,
        instance: it
            .instance
            .map(|instance| id(&instance.instance_id))
            .transpose()?,
        guest: guest.map(Arc::new),
        volumes: it
            .volumes
            .into_iter()
            .map(volume)
            .collect::<Result<_, _>>()?,
        target: it.target_address.parse().ok(),
        key: it.key[..]
            .try_into()
            .map_err(|_| "its key is not 32 bytes")?,
    }))
}
