//! Attaches volumes to instances, at a launch or later, and detaches them.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::hardware::{Devices, DiskBus};
use nube_types::{InstanceId, Mib, NodeId, OperationId, ProjectId, TimestampMs, VolumeId};

use super::{Attachment, Content, Phase, Volume, change};
use crate::cluster::event::Note;
use crate::cluster::operation::{self, moves};
use crate::cluster::{trust, version};
use crate::command::LaunchInstances;
use crate::compute::hardware;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{self, HostFailurePolicy, Instance};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::image::Image;
use crate::storage::volume;

/// This is enough to restore a large backup. A reported problem shortens it to [`PROBLEM_MS`].
pub(crate) const ATTACH_MS: u64 = 24 * 3600 * 1000;
/// How long a host may fail, or a guest may take to release a volume.
pub const PROBLEM_MS: u64 = 120_000;
const PATH_BYTES_MAX: usize = 255;

/// A volume to attach, and where to mount it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Wanted {
    #[n(0)]
    pub volume: VolumeId,
    /// The mount point in a container, or empty for the default.
    #[n(1)]
    pub path: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AttachVolume {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub wanted: Wanted,
    /// The id of the move, if a local volume is on another host. The proposer generates it.
    #[n(3)]
    pub operation: OperationId,
}

/// Launches one instance that has volumes from its first boot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LaunchWithVolumes {
    #[n(0)]
    pub launch: LaunchInstances,
    #[n(1)]
    pub root: Option<VolumeId>,
    #[n(2)]
    pub volumes: Vec<Wanted>,
}

/// The facts about an instance that an attachment depends on. The instance may not exist yet.
struct Guest<'a> {
    id: InstanceId,
    node: NodeId,
    image: &'a Image,
    devices: Devices,
    policy: HostFailurePolicy,
    others: Vec<Attachment>,
}

pub(crate) fn in_use(state: &State, volume: &Volume, attachment: &Attachment) -> Refusal {
    let name = resource::name_of::<Instance>(state, &attachment.instance);
    volume.conflict(match (attachment.phase, attachment.slot) {
        (Phase::Detaching, _) => format!("is still detaching from `{name}`; try again shortly"),
        (_, None) => format!("is the root volume of `{name}`; delete that instance first"),
        (_, Some(_)) => format!("is attached to `{name}`; detach it first"),
    })
}

/// Checks a mount point, and returns it as an absolute path without `.`, `..` or repeated slashes.
fn mount_point(volume: &Volume, requested: &str, others: &[Attachment]) -> Result<String, Refusal> {
    let path = match requested {
        "" => format!("/mnt/{}", volume.name),
        requested => requested.trim_end_matches('/').to_owned(),
    };
    let is_plain =
        |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
    let is_valid = path
        .strip_prefix('/')
        .is_some_and(|rest| rest.split('/').all(is_plain));
    let is_within =
        |inner: &str, outer: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
    let overlaps = |other: &Attachment| {
        other.slot.is_some() && (is_within(&path, &other.path) || is_within(&other.path, &path))
    };
    let rule = if !is_valid || path.len() > PATH_BYTES_MAX {
        format!("an absolute path such as /data, of at most {PATH_BYTES_MAX} bytes, without `..`")
    } else if ["/proc", "/sys", "/dev", "/run"]
        .iter()
        .any(|top| is_within(&path, top))
    {
        format!("`{path}` is in one of the container's own mounts; choose another, such as /data")
    } else if others.iter().any(overlaps) {
        format!("`{path}` overlaps the mount point of another volume; choose another")
    } else {
        return Ok(path);
    };
    Err(Refusal::invalid("path", rule))
}

impl Guest<'_> {
    /// Returns the content that the volume has in this guest, or why the guest cannot use it.
    fn check_content(
        &self,
        state: &State,
        volume: &Volume,
        is_root: bool,
    ) -> Result<Content, Refusal> {
        let content = match (self.image.is_for_containers(), is_root) {
            (false, _) => Content::Block,
            (true, false) => Content::Filesystem,
            (true, true) => Content::ContainerRoot,
        };
        let why = match volume.content.filter(|stored| *stored != content) {
            _ if is_root && volume.image != Some(self.image.id) => {
                "is not bootable; create one with `cloudctl volume create NAME --image IMAGE`"
            }
            None => return Ok(content),
            Some(Content::Block) => "is a VM's block device, which a container cannot mount",
            Some(Content::Filesystem) => "is a container's file system, which a VM cannot use",
            Some(Content::ContainerRoot)
                if content == Content::Filesystem && version::current(state) >= version::V2 =>
            {
                // An older agent would let the container change the layout that hosts rely on, and
                // a replacement may be on such a host.
                let node = state.nodes.get(&self.node);
                if !node.is_some_and(|host| host.can(Ability::MountsContainerRoots)) {
                    "is a container's root, which the instance's host is too old to mount as data"
                } else if self.policy == HostFailurePolicy::Replace {
                    "is a container's root; attach it to an instance that is not replaced on \
                     another host"
                } else {
                    return Ok(Content::ContainerRoot);
                }
            }
            Some(Content::ContainerRoot) => "is a container's root; use it with --boot-volume",
        };
        Err(volume.conflict(why))
    }

    /// Returns the volume with its new attachment. `path` is `None` for a root volume.
    fn check(
        &mut self,
        state: &State,
        mut volume: Volume,
        path: Option<&str>,
    ) -> Result<Volume, Refusal> {
        if let Some(attachment) = &volume.attachment {
            return Err(in_use(state, &volume, attachment));
        }
        let content = self.check_content(state, &volume, path.is_none())?;
        if !volume.backend.is_shared() && self.policy == HostFailurePolicy::Replace {
            return Err(volume.conflict(
                "is local, so it cannot follow an instance that is replaced on another host; \
                 use a Ceph volume",
            ));
        }
        if !state
            .nodes
            .get(&self.node)
            .is_some_and(|node| node.can(volume.backend.ability()))
        {
            let why = "has a backend that the instance's host lacks; ask the operator";
            return Err(volume.conflict(why));
        }
        let is_free = |slot: &u8| self.others.iter().all(|other| other.slot != Some(*slot));
        let ports = hardware::ports(self.image, self.devices);
        let no_free_port = || match self.devices.disk_bus {
            DiskBus::Ide => volume.conflict(format!(
                "finds no free port: this VM's IDE bus has {ports} for volumes; detach one, or \
                 change the bus with `cloudctl update --disk-bus sata`"
            )),
            _ => Refusal::LimitReached {
                what: "volumes of one instance".to_owned(),
                limit: ports.into(),
            },
        };
        // A root volume needs no slot. Any other takes the first free one.
        let slot = path.map(|_| (0..ports).find(is_free).ok_or_else(no_free_port));
        let path = match (content, path) {
            (Content::Filesystem | Content::ContainerRoot, Some(requested)) => {
                mount_point(&volume, requested, &self.others)?
            }
            (_, None | Some("")) => String::new(),
            _ => {
                return Err(Refusal::invalid(
                    "path",
                    "a VM mounts its volumes itself; leave it out",
                ));
            }
        };
        let attachment = Attachment {
            instance: self.id,
            slot: slot.transpose()?,
            path,
            phase: Phase::Attaching,
            deadline: TimestampMs(state.time.0.saturating_add(ATTACH_MS)),
            was_attached: false,
        };
        self.others.push(attachment.clone());
        volume.content = Some(content);
        volume.attachment = Some(attachment);
        volume.former_attachment = None;
        volume.awaits_start = false;
        volume.fate = None;
        volume.created_for = None;
        volume.abandoned.clear();
        Ok(volume)
    }
}

fn is_elsewhere(volume: &Volume, node: NodeId) -> bool {
    !volume.backend.is_shared() && volume.node.is_some_and(|host| host != node)
}

/// Returns the space that the host must still provide.
fn space_needed_on(volume: &Volume, node: NodeId) -> Mib {
    match volume.node == Some(node) {
        true => Mib(0),
        false => volume.local_size(),
    }
}

pub(crate) fn attach(state: &mut State, command: &AttachVolume) -> Result<Outcome, Refusal> {
    let project = command.project;
    let id = command.wanted.volume;
    let instance = instance::living(state, project, command.instance)?;
    let current = resource::owned::<Volume>(state, project, &id)?
        .attachment
        .as_ref();
    let path = command.wanted.path.trim_end_matches('/');
    let is_already_attached = current.is_some_and(|attachment| {
        attachment.instance == instance.id
            && attachment.phase != Phase::Detaching
            && (path.is_empty() || attachment.path == path)
    });
    if is_already_attached {
        return Ok(Outcome::Made(id.0));
    }
    let volume = change::changeable(state, project, id)?;
    admission::check(state, instance, Action::Attach)?;
    // A replaceable instance is not lost, but waits for another host.
    if trust::is_stranded(state, instance) {
        return Err(Refusal::conflict(
            Kind::Instance,
            &instance.name,
            "has no host",
        ));
    }
    let others =
        volume::of_instance(state, instance.id).filter_map(|volume| volume.attachment.clone());
    let node = instance.node;
    let mut guest = Guest {
        id: instance.id,
        node,
        image: resource::get(state, &instance.image)?,
        devices: instance.hardware().devices,
        policy: instance.on_host_failure,
        others: others.collect(),
    };
    let mut volume = guest.check(state, volume, Some(&command.wanted.path))?;
    if let Some(why) = volume::why_no_space(state, node, space_needed_on(&volume, node)) {
        let name = instance.name.clone();
        return Err(Refusal::NoRoom { name, why });
    }
    if is_elsewhere(&volume, node) {
        operation::check_new(state, project, command.operation)?;
        moves::queue_volume(state, command.operation, &volume, Some(node));
    } else {
        volume::assign(state, &mut volume, node);
    }
    volume::store(state, volume);
    Ok(Outcome::Made(id.0))
}

pub(crate) fn launch(state: &mut State, command: &LaunchWithVolumes) -> Result<Outcome, Refusal> {
    let launch = &command.launch;
    let [new] = launch.instances.as_slice() else {
        return Err(Refusal::invalid(
            "count",
            "a volume belongs to one instance",
        ));
    };
    if launch.new_volumes.is_some() {
        return Err(Refusal::invalid(
            "new_volumes",
            "not together with existing volumes; attach those after the launch",
        ));
    }
    let (image, size) = instance::launch::check_size(state, launch, command.root.is_some())?;
    let mut guest = Guest {
        id: new.id,
        node: new.node,
        image: &image,
        devices: instance::launch::devices(launch, &image),
        policy: launch.on_host_failure,
        others: Vec::new(),
    };
    let data_volumes = command
        .volumes
        .iter()
        .map(|wanted| (wanted.volume, Some(wanted.path.as_str())));
    let mut volumes = Vec::<Volume>::new();
    let mut volumes_mib = 0_u64;
    let stale = |why| Refusal::StalePlacement {
        node: new.node,
        why,
    };
    // The root volume comes first, and has no path.
    let root_volume = command.root.map(|id| (id, None));
    for (id, path) in root_volume.into_iter().chain(data_volumes) {
        let volume = change::changeable(state, launch.project, id)?;
        if volumes.iter().any(|earlier| earlier.id == id) {
            return Err(Refusal::invalid(
                "volumes",
                format!("`{}` is named twice", volume.name),
            ));
        }
        if is_elsewhere(&volume, new.node) {
            return Err(stale(format!(
                "volume `{}` is on another host",
                volume.name
            )));
        }
        volumes_mib = volumes_mib.saturating_add(space_needed_on(&volume, new.node).0);
        volumes.push(guest.check(state, volume, path)?);
    }
    let space_needed = Mib(size.disk.0.saturating_add(volumes_mib));
    if let Some(why) = volume::why_no_space(state, new.node, space_needed) {
        return Err(stale(why));
    }
    if launch.options.unwrap_or_default().resumes_memory {
        let rule = "a VM with volumes cannot resume saved memory; leave out one or the other";
        return Err(Refusal::invalid("resume_memory", rule));
    }
    let outcome = launch_beside(state, command, new.node, Mib(volumes_mib))?;
    for mut volume in volumes {
        volume::assign(state, &mut volume, new.node);
        volume::store(state, volume);
    }
    hardware::remember(state, new.id);
    crate::storage::backup::protection::apply_default(state, new.id);
    Ok(outcome)
}

/// Launches the instance if the host then still has space for its volumes. Besides its disk, the
/// instance takes space for its image and its saved memory.
fn launch_beside(
    state: &mut State,
    command: &LaunchWithVolumes,
    node: NodeId,
    volumes: Mib,
) -> Result<Outcome, Refusal> {
    state.atomically(|state| {
        let has_root_volume = command.root.is_some();
        let outcome = instance::launch::launch_into(state, &command.launch, None, has_root_volume)?;
        match volume::why_no_space(state, node, volumes) {
            Some(why) if version::current(state) >= version::V4 => {
                Err(Refusal::StalePlacement { node, why })
            }
            _ => Ok(outcome),
        }
    })
}

pub(crate) fn detach(
    state: &mut State,
    project: ProjectId,
    id: VolumeId,
) -> Result<Outcome, Refusal> {
    let volume: &Volume = resource::owned(state, project, &id)?;
    let Some(attachment) = volume
        .attachment
        .as_ref()
        .filter(|attachment| attachment.phase != Phase::Detaching)
    else {
        if volume.is_bound() {
            // The launch created it, and its attachment has failed.
            let mut volume = volume.clone();
            volume.fate = None;
            volume.created_for = None;
            volume::store(state, volume);
        }
        return Ok(Outcome::Made(id.0));
    };
    if attachment.slot.is_none() {
        return Err(in_use(state, volume, attachment));
    }
    let instance: &Instance = resource::get(state, &attachment.instance)?;
    admission::check(state, instance, Action::Detach)?;
    let bus = instance.hardware().devices.disk_bus;
    let is_plugged = attachment.was_attached && !volume.awaits_start && !hardware::is_off(instance);
    if is_plugged && !bus.can_hot_plug() {
        let name = &instance.name;
        return Err(volume.conflict(format!(
            "is on a {bus} bus, which has no hot plug; stop `{name}` to detach it"
        )));
    }
    let mut volume = volume.clone();
    volume
        .fate
        .take_if(|fate| *fate == super::bound::Fate::Bound);
    volume.created_for = None;
    volume.abandoned.clear();
    begin_detach(state, volume);
    Ok(Outcome::Made(id.0))
}

pub(crate) fn begin_detach(state: &mut State, mut volume: Volume) {
    let lone_move =
        moves::of_volume(state, volume.id).filter(|operation| operation.instance().is_none());
    if let Some(moving) = lone_move.filter(|_| volume.user(state).is_none()).cloned() {
        // It has not reached the instance's host, and the abort drops the attachment.
        return operation::abort(state, moving, operation::Status::Cancelled, "");
    }
    if let Some(attachment) = &mut volume.attachment {
        attachment.phase = Phase::Detaching;
        attachment.deadline = TimestampMs(state.time.0.saturating_add(PROBLEM_MS));
    }
    volume.next_generation();
    volume::store(state, volume);
}

/// Detaches the volumes of a deleted instance, without waiting for a host that does not answer.
pub(crate) fn forget_instance(state: &mut State, instance: &Instance) {
    let is_reachable = state
        .nodes
        .get(&instance.node)
        .is_some_and(|node| node.reachable);
    super::bound::doom(state, instance.id);
    let attached: Vec<Volume> = volume::of_instance(state, instance.id).cloned().collect();
    for volume in attached {
        let id = volume.id;
        begin_detach(state, volume);
        if let Some(mut volume) = state.volumes.get(&id).filter(|_| !is_reachable).cloned() {
            volume.attachment = None;
            volume::store(state, volume);
        }
    }
}

/// Refuses what needs the instance's own disk.
pub fn check_own_disk(state: &State, instance: &Instance) -> Result<(), Refusal> {
    let Some(root) = volume::root_of(state, instance.id) else {
        return Ok(());
    };
    let why = format!(
        "boots from volume `{}`; grow or snapshot that with `cloudctl volume`",
        root.name
    );
    Err(Refusal::conflict(Kind::Instance, &instance.name, why))
}

pub(crate) fn note_attach(state: &State, command: &AttachVolume) -> Note {
    let instance = resource::name_of::<Instance>(state, &command.instance);
    let note = Note::about::<Volume>("volume.attach", state, &command.wanted.volume);
    note.in_project(command.project)
        .detail(format!("to {instance}"))
}

pub(crate) fn note_launch(state: &State, command: &LaunchWithVolumes) -> Option<Note> {
    instance::command::note_launch(state, &command.launch)
}

pub(crate) fn note_detach(state: &State, project: ProjectId, id: VolumeId) -> Note {
    Note::about::<Volume>("volume.detach", state, &id).in_project(project)
}
