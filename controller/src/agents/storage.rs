//! The volumes and moves in a node's desired state, and the node's reports about them.

use std::net::Ipv4Addr;

use nube_proto::agent::v1::{
    DesiredInstance, DesiredMove, DesiredVolume, DisplacedDisk, MoveStep, StorageReport,
    VolumeSource, VolumeUser,
};
use nube_state::cluster::operation;
use nube_state::cluster::operation::moves::{self, MoveResult, Task};
use nube_state::command::ReportStorage;
use nube_state::storage::backup::{self, job};
use nube_state::storage::volume::host::VolumeResult;
use nube_state::storage::volume::{self, Remnant, Source};
use nube_state::{Blob, Instance, Operation, State, Volume};
use nube_types::limits::{INSTANCES_MAX, REASON_BYTES_MAX};
use nube_types::{InstanceId, NodeId, VolumeId};
use tonic::Status;

use super::facts::{cut, tpm_state, uefi_variables};
use crate::auth::secret::Secret;
use crate::wire::convert::{self, blob, storage};

const STEPS: [(Task, MoveStep); 5] = [
    (Task::Send, MoveStep::Send),
    (Task::Receive, MoveStep::Receive),
    (Task::Finish, MoveStep::Finish),
    (Task::Resume, MoveStep::Resume),
    (Task::Discard, MoveStep::Discard),
];

fn source(source: &Source) -> VolumeSource {
    match source {
        Source::Backup { index, .. } => VolumeSource {
            backup_index: Some(blob(index)),
            ..VolumeSource::default()
        },
        Source::Image {
            disk,
            format,
            layer,
        } => VolumeSource {
            backup_index: None,
            disk: disk.as_ref().map(blob),
            disk_format: convert::disk_format(*format).into(),
            layer: layer.as_ref().map(blob),
        },
    }
}

fn desired(state: &State, volume: &Volume) -> DesiredVolume {
    DesiredVolume {
        volume_id: volume.id.to_string(),
        generation: volume.generation,
        writer: volume.writer,
        size_mib: volume.size.0,
        backend: storage::backend(volume.backend).into(),
        content: storage::content(volume.content).into(),
        filled: volume.is_filled,
        source: volume.source.as_ref().map(source),
        user: volume.user(state).map(|user| VolumeUser {
            instance_id: user.instance.to_string(),
            root: user.slot.is_none(),
            slot: user.slot.unwrap_or_default().into(),
            path: user.path.clone(),
        }),
        iops: volume.iops,
        mib_per_second: volume.mib_per_s,
        destroy: false,
        missing: volume.is_missing,
        refill: volume.refill.unwrap_or_default(),
        displaced: volume.pending_displacement().map(|from| DisplacedDisk {
            id: from.disk.to_string(),
            placement_epoch: from.epoch.0,
        }),
    }
}

fn remnant(remnant: &Remnant) -> DesiredVolume {
    DesiredVolume {
        volume_id: remnant.volume.to_string(),
        generation: remnant.generation,
        backend: storage::backend(remnant.backend).into(),
        destroy: remnant.destroy,
        ..DesiredVolume::default()
    }
}

/// Returns the instances and volumes that are withheld from a node until it finishes their moves.
pub fn arriving(state: &State, node: NodeId) -> (Vec<InstanceId>, Vec<VolumeId>) {
    let mut instances = Vec::new();
    let mut volumes = Vec::new();
    for (operation, migration, _) in
        moves::on_node(state, node).filter(|(.., task)| *task == Task::Finish)
    {
        instances.extend(operation.instance());
        volumes.extend(&migration.volumes);
    }
    (instances, volumes)
}

pub fn volumes(state: &State, node: NodeId, withheld: &[VolumeId]) -> Vec<DesiredVolume> {
    let present = volume::on_node(state, node).filter(|volume| !withheld.contains(&volume.id));
    let remnants = volume::remnants_on(state, node).map(remnant);
    present
        .map(|volume| desired(state, volume))
        .chain(remnants)
        .collect()
}

/// Returns the node's task in each of its moves. `describe` builds an instance's desired state.
pub fn moves(
    state: &State,
    secret: &Secret,
    node: NodeId,
    describe: &mut impl FnMut(&Instance) -> DesiredInstance,
) -> Vec<DesiredMove> {
    let desired = |(operation, migration, task): (&Operation, &moves::Move, Task)| {
        let instance = operation.instance().map(|id| {
            let stored = state
                .instances
                .get(&id)
                .filter(|_| !matches!(task, Task::Resume | Task::Discard));
            let mut instance = stored.map(&mut *describe).unwrap_or_default();
            instance.instance_id = id.to_string();
            // The target receives the instance under the epoch that it will have after the move.
            instance.placement_epoch += u32::from(task == Task::Receive);
            instance
        });
        let volume = |id: &VolumeId| match state.volumes.get(id) {
            Some(volume) => desired(state, volume),
            // It was deleted, and the target must still discard its copy.
            None => DesiredVolume {
                volume_id: id.to_string(),
                ..DesiredVolume::default()
            },
        };
        let target = migration
            .to
            .and_then(|to| state.nodes.get(&to)?.facts.overlay_address);
        let step = STEPS.iter().find(|(listed, _)| *listed == task);
        DesiredMove {
            operation_id: operation.id.to_string(),
            step: step.map_or(0, |(_, step)| (*step).into()),
            live: migration.is_live,
            asleep: migration.is_asleep,
            instance,
            volumes: migration.volumes.iter().map(volume).collect(),
            target_address: convert::id_or_empty(target.map(Ipv4Addr::from_bits)),
            key: secret.move_key(operation).to_vec().into(),
        }
    };
    moves::on_node(state, node).map(desired).collect()
}

/// The files that the node fills its volumes from, and those that its backups start from.
pub fn blobs(state: &State, node: NodeId) -> impl Iterator<Item = &Blob> {
    let is_here = move |operation: &&Operation| {
        let disk = job::disk(state, operation.project, operation.disk);
        operation.as_backup().is_some() && disk.is_ok_and(|disk| disk.node == Some(node))
    };
    let running = operation::running(state).filter(is_here);
    let earlier =
        running.flat_map(|operation| backup::of_origin(state, operation.project, operation.disk));
    let sources = volume::on_node(state, node).flat_map(Volume::blobs);
    sources.chain(earlier.flat_map(backup::Backup::blobs))
}

/// Validates a report, and keeps the results that would change the state.
pub fn changed_results(
    state: &State,
    node: NodeId,
    report: &StorageReport,
) -> Result<Option<ReportStorage>, Status> {
    let invalid = |cause: &str| Status::invalid_argument(format!("storage: {cause}"));
    if report.volumes.len() + report.moves.len() > INSTANCES_MAX {
        return Err(invalid("too many results"));
    }
    let mut volumes = Vec::new();
    let mut moves = Vec::new();
    for reported in &report.volumes {
        let result = VolumeResult {
            volume: reported
                .volume_id
                .parse()
                .map_err(|_| invalid("malformed volume_id"))?,
            generation: reported.generation,
            problem: cut(&reported.problem, REASON_BYTES_MAX),
            awaits_start: reported.awaits_start,
            tpm_state: Some(tpm_state(state, &reported.tpm_state).to_vec())
                .filter(|bytes| !bytes.is_empty()),
            uefi_variables: Some(uefi_variables(state, &reported.uefi_variables).to_vec())
                .filter(|bytes| !bytes.is_empty()),
        };
        volumes.extend(result.changes_state(state, node).then_some(result));
    }
    for reported in &report.moves {
        let task = STEPS
            .iter()
            .find(|(_, step)| *step == reported.step())
            .map(|(task, _)| *task);
        let result = MoveResult {
            operation: reported
                .operation_id
                .parse()
                .map_err(|_| invalid("malformed operation_id"))?,
            task: task.ok_or_else(|| invalid("unknown step"))?,
            is_done: reported.done,
            problem: cut(&reported.problem, REASON_BYTES_MAX),
            done_bytes: reported.done_bytes,
            total_bytes: reported.total_bytes,
        };
        moves.extend(result.changes_state(state, node).then_some(result));
    }
    let is_empty = volumes.is_empty() && moves.is_empty();
    Ok((!is_empty).then_some(ReportStorage {
        node,
        volumes,
        moves,
    }))
}
