//! Client operations on volumes, moves and backups. They are drawn from the reference state, so
//! they may be outdated when they are applied.

use nube_controller::placement::fleet::Hosts;
use nube_state::cluster::operation;
use nube_state::cluster::trust::Ceiling;
use nube_state::command::{
    AdoptInstance, AdoptVolume, AttachVolume, ChangeInstance, CreateVolume, DiscardDisk,
    EvacuateNode, LaunchWithVolumes, MoveInstance, PowerAction, SetBackupSchedule, StartBackup,
    UpdateVolume,
};
use nube_state::storage::backup::{self, Origin};
use nube_state::storage::volume::attach::Wanted;
use nube_state::storage::volume::bound::NewVolume;
use nube_state::storage::volume::{self, Backend};
use nube_state::{Command, DesiredState, Instance, State, Volume};
use nube_types::limits::{BACKUP_EVERY_S, VOLUME_IOPS, VOLUME_MIB_PER_S};
use nube_types::{
    BackupId, InstanceId, Labels, Mib, OperationId, PlacementEpoch, ProjectId, VolumeId,
};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::{self, Made, name};

/// With few volumes in a project, each is attached, moved and backed up several times.
const VOLUMES_MAX: usize = 4;

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let instances = state.instances_of(project, None);
    let living = instances.filter(|instance| instance.desired != DesiredState::Deleted);
    let instance = living.choose(random);
    let volumes = || volume::of_project(state, project);
    let volume = volumes().choose(random);
    let user = volume.and_then(|volume| state.instances.get(&volume.attachment.as_ref()?.instance));
    let has_room = volumes().count() < VOLUMES_MAX;
    let origin = match random.random_bool(0.6) {
        true => volume.map(|volume| Origin::Volume(volume.id)),
        false => instance.map(|instance| Origin::Instance(instance.id)),
    };
    Some(match random.random_range(0..100) {
        0..=7 if has_room => create(random, state, project, fresh),
        8 => grow(volume?),
        9..=10 => Command::DeleteVolume(project, volume?.id),
        11..=21 => attach(random, volume?, instance?.id),
        22..=26 => Command::DetachVolume(project, volume?.id),
        27..=30 => launch(random, state, volume?, fresh)?,
        31 => delete(user?),
        32..=37 => relocate(random, state, user.or(instance)?),
        38..=40 => relocate(random, state, instance?),
        41 => evacuate(random, state)?,
        42..=43 => {
            let running = operation::running(state).choose(random)?;
            Command::CancelOperation(running.project, running.id)
        }
        44..=47 => Command::StartBackup(StartBackup {
            operation: OperationId(random.random()),
            project,
            origin: origin?,
            name: random.random_bool(0.5).then(|| name(fresh)),
            all_disks: random.random_bool(0.5),
            reads_all: false,
        }),
        48 => Command::DeleteBackup(project, any_backup(random, state, project)?),
        49..=50 => Command::SetBackupSchedule(SetBackupSchedule {
            project,
            origin: origin?,
            plan: random
                .random_bool(0.7)
                .then(|| (*BACKUP_EVERY_S.start(), 1)),
            all_disks: random.random_bool(0.5),
            retention: None,
        }),
        51 => settle(random, state, instance?, volume)?,
        52 if random.random_bool(0.2) => {
            let ceiling = Ceiling {
                vcpus: Some(4_096),
                ..Ceiling::default()
            };
            Command::SetNodeCeiling(state.hosts().choose(random)?.facts.id, ceiling)
        }
        53..=55 if has_room => launch_with_new(random, state, project, fresh)?,
        56 => Command::UpdateVolume(UpdateVolume {
            project,
            id: volume?.id,
            size: None,
            iops: None,
            mib_per_s: None,
            is_bound: Some(random.random_bool(0.7)),
        }),
        _ => return None,
    })
}

/// An operator's mistakes, which must change no disk: no host has a copy to adopt or discard.
fn settle(
    random: &mut StdRng,
    state: &State,
    instance: &Instance,
    volume: Option<&Volume>,
) -> Option<Command> {
    let node = state.hosts().choose(random)?.facts.id;
    Some(match random.random_range(0..4) {
        0 => Command::AdoptInstance(Box::new(AdoptInstance {
            node,
            id: instance.id,
            epoch: PlacementEpoch(0),
            image: instance.image,
            disk: instance.disk,
            is_running: true,
            volumes: Vec::new(),
            new_image: None,
            new: None,
        })),
        1 => Command::AdoptVolume(Box::new(AdoptVolume {
            node,
            id: VolumeId(random.random()),
            size: volume?.size,
            content: volume?.content?,
            new: None,
        })),
        kind => Command::DiscardDisk(DiscardDisk {
            node,
            disk: match kind {
                2 => Origin::Instance(InstanceId(random.random())),
                _ => Origin::Volume(VolumeId(random.random())),
            },
            epoch: PlacementEpoch(1),
        }),
    })
}

fn any_backup(random: &mut StdRng, state: &State, project: ProjectId) -> Option<BackupId> {
    Some(backup::of_project(state, project).choose(random)?.id)
}

fn create(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Command {
    let image = nube_state::storage::image::of_project(state, project).next();
    let (image, backup) = match random.random_range(0..3) {
        0 => (image.map(|image| image.id), None),
        1 => (None, any_backup(random, state, project)),
        _ => (None, None),
    };
    Command::CreateVolume(CreateVolume {
        id: VolumeId(random.random()),
        project,
        name: name(fresh),
        size: backup.is_none().then_some(Mib(256)),
        backend: [Backend::Local, Backend::Ceph][random.random_range(0..2_usize)],
        image,
        backup,
        data_only: false,
        iops: VOLUME_IOPS,
        mib_per_s: VOLUME_MIB_PER_S,
    })
}

fn grow(volume: &Volume) -> Command {
    Command::UpdateVolume(UpdateVolume {
        project: volume.project,
        id: volume.id,
        size: Some(Mib(volume.size.0 + 64)),
        iops: Some(volume.iops / 2 + 10),
        mib_per_s: None,
        is_bound: None,
    })
}

fn wanted(volume: &Volume) -> Wanted {
    Wanted {
        volume: volume.id,
        path: String::new(),
    }
}

/// The volume may be attached already.
fn attach(random: &mut StdRng, volume: &Volume, instance: InstanceId) -> Command {
    Command::AttachVolume(AttachVolume {
        project: volume.project,
        instance,
        wanted: wanted(volume),
        operation: OperationId(random.random()),
    })
}

/// A bootable volume becomes the root.
fn launch(random: &mut StdRng, state: &State, volume: &Volume, fresh: &str) -> Option<Command> {
    let is_local = volume.backend == Backend::Local;
    let how = (false, !is_local && random.random_bool(0.7), None);
    let what = (volume.project, fresh, 1);
    let Made::Command(command) = ops::launch((state, &Hosts::default()), random, what, how) else {
        return None;
    };
    let Command::LaunchInstances(mut launch) = *command else {
        return None;
    };
    if let Some(home) = volume.node.filter(|_| is_local) {
        let new = launch.instances.first_mut()?;
        (new.node, new.explanation) = (home, None);
    }
    launch.image = volume.image.unwrap_or(launch.image);
    let root = volume.image.map(|_| volume.id);
    Some(Command::LaunchWithVolumes(Box::new(LaunchWithVolumes {
        launch,
        root,
        volumes: Vec::from_iter(root.is_none().then(|| wanted(volume))),
    })))
}

fn launch_with_new(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let what = (project, fresh, 1);
    let how = (false, false, None);
    let Made::Command(mut command) = ops::launch((state, &Hosts::default()), random, what, how)
    else {
        return None;
    };
    if let Command::LaunchInstances(launch) = &mut *command {
        launch.new_volumes = Some(vec![NewVolume {
            size: Mib(256),
            backup: None,
            iops: VOLUME_IOPS,
            mib_per_s: VOLUME_MIB_PER_S,
            is_bound: random.random_bool(0.7),
            labels: Labels::new(),
        }]);
    }
    Some(*command)
}

/// Nothing else frees a root volume.
fn delete(instance: &Instance) -> Command {
    Command::ChangeInstance(ChangeInstance {
        project: instance.project,
        instance: instance.id,
        action: PowerAction::Delete,
        force: false,
        by_name: false,
    })
}

pub(super) fn relocate(random: &mut StdRng, state: &State, instance: &Instance) -> Command {
    let to = state.hosts().choose(random).map(|host| host.facts.id);
    let to = to.filter(|_| random.random_bool(0.3));
    Command::MoveInstance(MoveInstance {
        operation: OperationId(random.random()),
        project: instance.project,
        instance: instance.id,
        to,
        is_cold: random.random_bool(0.3),
        by_operator: to.is_some(),
    })
}

/// One host at a time, so that the others have room.
fn evacuate(random: &mut StdRng, state: &State) -> Option<Command> {
    if let Some(drained) = state.hosts().find(|host| host.drained) {
        return Some(Command::SetNodeDrained(drained.facts.id, false));
    }
    Some(Command::EvacuateNode(EvacuateNode {
        node: state.hosts().choose(random)?.facts.id,
        first_operation: OperationId(random.random()),
        is_cold: random.random_bool(0.3),
        staying: Vec::new(),
    }))
}
