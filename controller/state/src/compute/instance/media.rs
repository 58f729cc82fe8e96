//! The images that a VM uses besides its own: the discs in its CD drives, and a rescue system.
//! They are reserved on its host, and block their deletion, like its own.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::hardware::VERSION_DEVICES;
use nube_types::limits::{CD_DRIVES, RESCUE_DISK_BYTES_MAX};
use nube_types::{ImageId, InstanceId, Mib, ProjectId};

use crate::cluster::event::Note;
use crate::command::{ChangeInstance, PowerAction};
use crate::compute::hardware;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{self, DesiredState, Instance, InstanceState, pinned, power};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::image::{Datasource, DiskFormat, Image};
use crate::storage::{kept, volume};

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Media {
    #[n(0)]
    pub discs: [Option<Medium>; CD_DRIVES],
    #[n(1)]
    pub rescue: Option<Medium>,
    /// The generation that boots from a drive, and that drive's index.
    #[n(2)]
    pub boot: Option<(u64, u8)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Medium {
    #[n(0)]
    pub image: ImageId,
    /// What the image reserves on the host, as in [`Instance::pinned`].
    #[n(1)]
    pub pinned: Option<Mib>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeMedia {
    /// Another project's instance is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub change: Change,
    /// If set, a reboot cuts the power.
    #[n(3)]
    pub force: bool,
}

/// The numbers are drives, from 1. With 0, any drive will do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    #[n(0)]
    Insert(#[n(0)] u32, #[n(1)] ImageId),
    #[n(1)]
    Eject(#[n(0)] u32),
    #[n(2)]
    Boot(#[n(0)] u32),
    #[n(3)]
    Rescue(#[n(0)] ImageId),
    #[n(4)]
    Unrescue,
}

impl Instance {
    /// Returns its own image and its media, with what each reserves on its host.
    pub fn images(&self) -> impl Iterator<Item = (ImageId, Option<Mib>)> {
        let media = self
            .media
            .iter()
            .flat_map(|media| media.discs.iter().chain([&media.rescue]));
        let media = media.flatten().map(|medium| (medium.image, medium.pinned));
        [(self.image, self.pinned)].into_iter().chain(media)
    }

    pub fn discs(&self) -> [Option<ImageId>; CD_DRIVES] {
        let discs = self
            .media
            .as_ref()
            .map(|media| media.discs)
            .unwrap_or_default();
        discs.map(|disc| disc.map(|medium| medium.image))
    }

    pub fn rescue(&self) -> Option<ImageId> {
        Some(self.media.as_ref()?.rescue?.image)
    }

    /// Returns the index of the drive from which the boot that is under way starts.
    pub fn boot_drive(&self) -> Option<u8> {
        let (generation, drive) = self.media.as_ref()?.boot?;
        (generation == self.generation && self.applied_generation < generation).then_some(drive)
    }
}

/// Changes a VM's discs or rescue system, and boots the VM if the change needs that.
pub(crate) fn change(state: &mut State, command: &ChangeMedia) -> Result<Outcome, Refusal> {
    let mut instance = instance::living(state, command.project, command.instance)?.clone();
    if resource::get::<Image>(state, &instance.image)?.is_for_containers() {
        return Err(conflict(
            &instance,
            "is a container, and only VMs have CD drives and rescue",
        ));
    }
    let requested = match command.change {
        Change::Insert(..) | Change::Eject(_) | Change::Unrescue => Action::ChangeDisc,
        Change::Boot(_) => Action::BootFromDisc,
        Change::Rescue(_) => Action::Rescue,
    };
    admission::check(state, &instance, requested)?;
    let before = instance.media.as_deref().cloned().unwrap_or_default();
    let media = apply_change(state, &instance, before.clone(), command.change)?;
    let is_off = hardware::is_off(&instance);
    let boots = match command.change {
        Change::Insert(..) | Change::Eject(_) => false,
        Change::Boot(_) => true,
        Change::Rescue(_) => {
            media != before
                || instance.desired != DesiredState::Running
                || instance.state == InstanceState::Failed
        }
        Change::Unrescue => media != before && !is_off,
    };
    let action = boots.then(|| boot_action(&instance)).transpose()?;
    // After a restore of the cluster, a VM may have a disc that the state does not know.
    if media != before || matches!(command.change, Change::Eject(_)) {
        instance.media = Some(Box::new(media));
    }
    state.atomically(|state| {
        instance::store(state, instance);
        let Some(action) = action else {
            return Ok(Outcome::Instances(vec![command.instance]));
        };
        let boot = ChangeInstance {
            project: command.project,
            instance: command.instance,
            action,
            force: command.force,
            by_name: false,
        };
        power::change(state, &boot)
    })
}

/// Returns the media as they are after the change.
fn apply_change(
    state: &State,
    instance: &Instance,
    mut media: Media,
    change: Change,
) -> Result<Media, Refusal> {
    let discs = instance.discs();
    match change {
        Change::Insert(drive, image) => {
            let candidates = drives(instance, drive)?;
            let drive_with = |disc| candidates.clone().find(|index| discs[*index] == disc);
            // The disc stays where it is, or else takes an empty drive. Only a drive that the
            // caller has named loses its disc.
            let index = drive_with(Some(image))
                .or(drive_with(None))
                .or((drive > 0).then_some(candidates.start));
            let full = || {
                conflict(
                    instance,
                    "has no empty CD drive; eject a disc, or name a drive",
                )
            };
            media.discs[index.ok_or_else(full)?] =
                Some(medium(state, instance, image, check_disc)?);
        }
        Change::Eject(drive) => media.discs[drives(instance, drive)?].fill(None),
        Change::Boot(drive) => {
            let index = drives(instance, drive)?.find(|index| discs[*index].is_some());
            let empty = || {
                conflict(
                    instance,
                    "has no disc there; run `cloudctl cd insert` first",
                )
            };
            // The boot that follows has the next generation.
            media.boot = Some((instance.generation + 1, index.ok_or_else(empty)? as u8));
        }
        Change::Rescue(image) => {
            if !state.host_can(instance.node, Ability::Rescues) {
                return Err(conflict(
                    instance,
                    "is on a host that is too old for rescue; move it first",
                ));
            }
            if instance.is_replaceable() {
                return Err(conflict(
                    instance,
                    "may be replaced by its group; rescue a clone of it",
                ));
            }
            media.rescue = Some(medium(state, instance, image, check_rescue)?);
        }
        Change::Unrescue => media.rescue = None,
    }
    Ok(media)
}

/// Returns the action that boots the instance. It refuses while a boot is under way, because that
/// boot may already have been prepared with the earlier media.
fn boot_action(instance: &Instance) -> Result<PowerAction, Refusal> {
    let is_settled = instance.applied_generation >= instance.generation;
    let state = match (instance.state, instance.desired) {
        (InstanceState::Failed, _) | (InstanceState::Stopped, DesiredState::Stopped) => {
            return Ok(PowerAction::Start);
        }
        (InstanceState::Running, _) if is_settled => return Ok(PowerAction::Reboot),
        (InstanceState::Running | InstanceState::Stopped, _) => "rebooting",
        (state, _) => state.word(),
    };
    Err(Refusal::WrongState {
        name: instance.name.clone(),
        state: state.to_owned(),
        advice: "wait until it runs or has stopped".to_owned(),
    })
}

fn conflict(instance: &Instance, why: &str) -> Refusal {
    Refusal::conflict(Kind::Instance, &instance.name, why.to_owned())
}

/// Returns the indexes that a drive's number stands for.
fn drives(instance: &Instance, number: u32) -> Result<std::ops::Range<usize>, Refusal> {
    if instance.hardware().version < VERSION_DEVICES {
        let why = "has no CD drive; stop it, and run `cloudctl update --hardware-version latest`";
        return Err(conflict(instance, why));
    }
    match number as usize {
        0 => Ok(0..CD_DRIVES),
        number @ 1..=CD_DRIVES => Ok(number - 1..number),
        _ => Err(Refusal::invalid(
            "drive",
            format!("{number} is not 1 to {CD_DRIVES}"),
        )),
    }
}

fn check_disc(image: &Image, _: &Instance) -> Result<(), String> {
    match image.spec.disk_format {
        DiskFormat::Cd => Ok(()),
        _ => Err("is not an ISO image; `cloudctl image import FILE.iso` adds one".to_owned()),
    }
}

fn check_rescue(image: &Image, instance: &Instance) -> Result<(), String> {
    let spec = &image.spec;
    let is_disk = matches!(spec.disk_format, DiskFormat::Raw | DiskFormat::Qcow2);
    let is_small = spec.virtual_size_bytes <= RESCUE_DISK_BYTES_MAX && spec.layer.is_none();
    if !is_disk || !is_small || spec.kernel.is_none() || spec.datasource != Datasource::Seed {
        Err("is no rescue system; `cloudctl image build rescue` makes one".to_owned())
    } else if instance.memory < spec.memory_min {
        Err(format!(
            "needs {} of memory; resize the instance",
            spec.memory_min
        ))
    } else {
        Ok(())
    }
}

/// Returns the medium for an image that passes `check` and fits on the instance's host.
fn medium(
    state: &State,
    instance: &Instance,
    image: ImageId,
    check: fn(&Image, &Instance) -> Result<(), String>,
) -> Result<Medium, Refusal> {
    let record = state
        .images
        .get(&image)
        .filter(|image| image.is_for(state, instance.project));
    let record = record.ok_or_else(|| resource::absent::<Image>(&image))?;
    check(record, instance)
        .map_err(|rule| Refusal::invalid("image", format!("`{}` {rule}", record.name())))?;
    kept::admit(state, instance.project, Some(image))?;
    let pinned = pinned::size(state, image);
    let missing = pinned::missing(state, instance.node, image, pinned);
    match volume::why_no_space(state, instance.node, missing) {
        Some(why) if missing.0 > 0 => Err(Refusal::NoRoom {
            name: instance.name.clone(),
            why,
        }),
        _ => Ok(Medium { image, pinned }),
    }
}

pub(crate) fn note(state: &State, command: &ChangeMedia) -> Note {
    let (action, image) = match command.change {
        Change::Insert(_, image) => ("instance.insert_cd", Some(image)),
        Change::Eject(_) => ("instance.eject_cd", None),
        Change::Boot(_) => ("instance.boot_cd", None),
        Change::Rescue(image) => ("instance.rescue", Some(image)),
        Change::Unrescue => ("instance.unrescue", None),
    };
    let image = image.map(|id| resource::name_of::<Image>(state, &id));
    Note::of_instance(action, state, command.project, command.instance)
        .detail(image.unwrap_or_default())
}

impl Instance {
    /// Raises the generation. A start that has waited for room still boots from the drive that it
    /// was given.
    pub(crate) fn raise_generation(&mut self) {
        let generation = self.generation;
        let awaits_start = self.awaits_start();
        let boot = self.media.as_mut().and_then(|media| media.boot.as_mut());
        if let Some((boot_generation, _)) =
            boot.filter(|(boot_generation, _)| awaits_start && *boot_generation == generation)
        {
            *boot_generation += 1;
        }
        self.generation += 1;
    }
}
