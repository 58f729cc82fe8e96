//! Validates the leader's volumes and moves, and converts them from protobuf. An invalid one is
//! logged and left out, so the leader's deadline ends it.

use std::sync::Arc;

use nube_proto::agent::v1::{DesiredMove, DesiredVolume, DisplacedDisk, VolumeSource, VolumeUser};
use nube_proto::v1::{Blob, Image, VolumeBackend};
use nube_types::PlacementEpoch;
use nube_types::limits::{VOLUME_MIB, VOLUMES_PER_INSTANCE_MAX};

use super::Desired;
use crate::driver::storage::MoveSpec;
use crate::reconciler::convert;
use crate::volume::{DiskId, Source, User, VolumeSpec};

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

fn volume(wire: DesiredVolume) -> Result<Arc<VolumeSpec>, String> {
    let backend = VolumeBackend::try_from(wire.backend).map_err(|_| "its backend is unknown")?;
    if wire.size_mib > *VOLUME_MIB.end() {
        return Err(format!("{} MiB are too many", wire.size_mib));
    }
    Ok(Arc::new(VolumeSpec {
        id: id(&wire.volume_id)?,
        generation: wire.generation,
        writer: wire.writer,
        size_mib: wire.size_mib,
        is_ceph: backend == VolumeBackend::Ceph,
        content: wire
            .content
            .try_into()
            .map_err(|_| "its content is unknown")?,
        is_filled: wire.filled,
        source: wire.source.map(source).transpose()?.flatten(),
        user: wire.user.map(user).transpose()?,
        iops: wire.iops,
        mib_per_s: wire.mib_per_second,
        destroy: wire.destroy,
        refill: Some(wire.refill).filter(|refill| *refill != 0 && !wire.filled),
        displaced: wire.displaced.map(displaced).transpose()?,
    }))
}

fn displaced(wire: DisplacedDisk) -> Result<DiskId, String> {
    let own_disk = |instance| DiskId::Own(instance, PlacementEpoch(wire.placement_epoch));
    id(&wire.id)
        .map(own_disk)
        .or_else(|_| id(&wire.id).map(DiskId::Volume))
}

/// Returns `None` for a container's image without a layer: the volume starts empty.
fn source(wire: VolumeSource) -> Result<Option<Source>, String> {
    let checked = |blob| {
        convert::blob("source", Some(blob)).map(|(sha256, size_bytes)| Blob { sha256, size_bytes })
    };
    Ok(match (wire.backup_index, wire.disk, wire.layer) {
        (Some(index), ..) => Some(Source::Backup(checked(index)?)),
        (None, None, layer) => layer.map(checked).transpose()?.map(Source::Layer),
        (None, disk, layer) => {
            let image = Image {
                disk,
                disk_format: wire.disk_format,
                layer,
                ..Image::default()
            };
            Some(Source::Image(Box::new(convert::image(
                image,
                wire.disk_format,
            )?)))
        }
    })
}

fn user(wire: VolumeUser) -> Result<User, String> {
    let slot = u8::try_from(wire.slot)
        .ok()
        .filter(|slot| *slot < VOLUMES_PER_INSTANCE_MAX);
    let slot = slot.ok_or("its slot is out of range")?;
    let is_absolute = wire.path.starts_with('/') && wire.path.split('/').all(|part| part != "..");
    if !wire.path.is_empty() && !is_absolute {
        return Err("its mount point is not an absolute path".to_owned());
    }
    Ok(User {
        instance: id(&wire.instance_id)?,
        slot: (!wire.root).then_some(slot),
        path: wire.path,
    })
}

fn one_move(mut wire: DesiredMove) -> Result<Arc<MoveSpec>, String> {
    // A transfer without a valid specification fails, and says so.
    let guest = wire
        .instance
        .as_mut()
        .and_then(|instance| convert::guest_of(instance).ok());
    Ok(Arc::new(MoveSpec {
        id: id(&wire.operation_id)?,
        step: wire.step(),
        is_live: wire.live,
        is_asleep: wire.asleep,
        has_disk: wire
            .instance
            .as_ref()
            .is_some_and(|instance| instance.has_disk),
        instance: wire
            .instance
            .map(|instance| id(&instance.instance_id))
            .transpose()?,
        guest: guest.map(Arc::new),
        volumes: wire
            .volumes
            .into_iter()
            .map(volume)
            .collect::<Result<_, _>>()?,
        target: wire.target_address.parse().ok(),
        key: wire.key[..]
            .try_into()
            .map_err(|_| "its key is not 32 bytes")?,
    }))
}
