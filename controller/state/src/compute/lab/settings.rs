//! The operator's settings for labs: whose containers may configure their network, and which images
//! stand for Kathará's.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use nube_types::ProjectId;

use crate::InstanceState;
use crate::billing::account;
use crate::cluster::event::Note;
use crate::compute::instance::power;
use crate::identity::{child, project};
use crate::table::Record;
use crate::{DesiredState, Image, Instance, Kind, Outcome, Refusal, State, resource};

const IMAGE_NAMES_MAX: usize = 100;

/// The cluster has at most one such record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct LabSettings {
    /// The containers on segments of these projects and their children may configure their network.
    #[n(0)]
    pub network_admins: BTreeSet<ProjectId>,
    /// Kathará's image names, each with the name of an image.
    #[n(1)]
    pub images: BTreeMap<String, String>,
}

impl Record for LabSettings {
    type Key = u32;

    fn key(&self) -> u32 {
        0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    #[n(0)]
    AllowNetworkAdmin(#[n(0)] ProjectId, #[n(1)] bool),
    /// `None` removes the name.
    #[n(1)]
    MapImage(#[n(0)] String, #[n(1)] Option<String>),
}

pub fn current(state: &State) -> Option<&LabSettings> {
    state.lab_settings.get(&0)
}

pub fn allows_network_admin(state: &State, project: ProjectId) -> bool {
    current(state).is_some_and(|settings| {
        let allowed = &settings.network_admins;
        allowed.contains(&project) || allowed.contains(&child::payer(state, project))
    })
}

/// Returns whether the instance is a container that may configure its network from its next start.
pub fn is_network_admin(state: &State, instance: &Instance) -> bool {
    instance.wiring.is_some()
        && state
            .images
            .get(&instance.image)
            .is_some_and(Image::is_for_containers)
        && allows_network_admin(state, instance.project)
}

pub(crate) fn change(state: &mut State, change: Change) -> Result<Outcome, Refusal> {
    let mut settings = current(state).cloned().unwrap_or_default();
    match change {
        Change::AllowNetworkAdmin(project, true) => {
            project::find(state, project)?;
            settings.network_admins.insert(project);
        }
        Change::AllowNetworkAdmin(project, false) => {
            revoke(state, project);
            return Ok(Outcome::Done);
        }
        Change::MapImage(name, Some(image)) => {
            settings.images.remove(&name);
            resource::check_room(
                "names of images for labs",
                settings.images.len(),
                IMAGE_NAMES_MAX,
            )?;
            settings.images.insert(name, image);
        }
        Change::MapImage(name, None) => drop(settings.images.remove(&name)),
    }
    state.lab_settings.put(settings);
    Ok(Outcome::Done)
}

/// Takes the permission away. The containers that lose it are stopped, because a running process
/// would keep its capabilities.
pub(crate) fn revoke(state: &mut State, project: ProjectId) {
    if !current(state).is_some_and(|settings| settings.network_admins.contains(&project)) {
        return;
    }
    let instances =
        child::family(state, project).flat_map(|member| state.instances_of(member, None));
    let privileged = instances.filter(|instance| {
        let may_have_process = instance.desired == DesiredState::Running
            || (instance.desired, instance.state)
                == (DesiredState::Stopped, InstanceState::Stopping);
        may_have_process && is_network_admin(state, instance)
    });
    let privileged = Vec::from_iter(privileged.cloned());

    state.lab_settings.update(&0, |settings| {
        settings.network_admins.remove(&project);
    });
    for mut instance in privileged {
        if !is_network_admin(state, &instance) {
            // A start that overtakes the stop must not keep the old process.
            instance.reboot_count += 1;
            crate::compute::instance::store(state, instance.clone());
            let reason = "the operator no longer lets containers configure their network";
            power::stop(state, instance, false, reason.to_owned());
        }
    }
}

pub(crate) fn note(state: &State, change: Change) -> Note {
    match change {
        Change::AllowNetworkAdmin(project, is_allowed) => {
            let action = if is_allowed {
                "lab.allow"
            } else {
                "lab.forbid"
            };
            account::note(action, state, project)
        }
        Change::MapImage(name, image) => {
            Note::new("lab.map_image", Kind::Lab, "", name).detail(image.unwrap_or_default())
        }
    }
}
