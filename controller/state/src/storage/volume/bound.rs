//! Volumes that are created or deleted with an instance.

use minicbor::{Decode, Encode};
use nube_types::{BackupId, InstanceId, Labels, Mib, Name, OperationId, VolumeId};

use super::attach::{self, AttachVolume, Wanted};
use super::change::{self, CreateVolume};
use super::{Backend, Phase, Volume};
use crate::command::{LaunchInstances, NewInstance, SetLabels};
use crate::{Kind, Refusal, State, label};

/// What becomes of a volume that depends on an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Fate {
    /// It is deleted with the instance to which it is attached.
    #[n(0)]
    Bound,
    /// Its instance is deleted. The volume follows once it is detached, and no backup reads it.
    #[n(1)]
    Doomed,
}

/// A volume that a launch creates for each of its instances.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewVolume {
    #[n(0)]
    pub size: Mib,
    #[n(1)]
    pub backup: Option<BackupId>,
    #[n(2)]
    pub iops: u32,
    #[n(3)]
    pub mib_per_s: u32,
    #[n(4)]
    pub is_bound: bool,
    #[n(5)]
    pub labels: Labels,
}

impl Volume {
    pub fn is_bound(&self) -> bool {
        self.bound_to().is_some()
    }

    /// Returns the instance with which the volume is deleted. A failed attachment releases an
    /// existing volume, but not one that the launch created.
    pub(super) fn bound_to(&self) -> Option<InstanceId> {
        let attachment = self
            .attachment
            .as_ref()
            .filter(|attachment| attachment.phase != Phase::Detaching);
        let instance = attachment
            .map(|attachment| attachment.instance)
            .or(self.created_for);
        instance.filter(|_| self.fate == Some(Fate::Bound))
    }
}

pub fn total(volumes: &[NewVolume]) -> Mib {
    Mib(volumes
        .iter()
        .map(|volume| volume.size.0)
        .fold(0, u64::saturating_add))
}

/// Creates and attaches a new instance's volumes, which take the ids after the instance's. After a
/// refusal, the caller undoes the changes.
pub(crate) fn at_launch(
    state: &mut State,
    launch: &LaunchInstances,
    instance: &NewInstance,
) -> Result<(), Refusal> {
    let project = launch.project;
    for (new_volume, number) in launch.new_volumes.iter().flatten().zip(1..) {
        let id = VolumeId(instance.id.0.wrapping_add(number));
        // The first six hex digits of the instance's id tell instances of one name apart.
        let name = format!(
            "{:.48}.{:06x}.{number}",
            instance.name.as_str(),
            instance.id.0 >> 40
        );
        let create = CreateVolume {
            id,
            project,
            name: Name::general(&name)
                .map_err(|error| Refusal::invalid("name", error.to_string()))?,
            size: Some(new_volume.size),
            backend: Backend::Local,
            image: None,
            backup: new_volume.backup,
            data_only: true,
            iops: new_volume.iops,
            mib_per_s: new_volume.mib_per_s,
        };
        change::create(state, &create)?;
        label::set(
            state,
            &SetLabels::adding(project, Kind::Volume, id.0, &new_volume.labels),
        )?;
        let attach = AttachVolume {
            project,
            instance: instance.id,
            wanted: Wanted {
                volume: id,
                path: String::new(),
            },
            operation: OperationId(id.0),
        };
        attach::attach(state, &attach).map_err(|refusal| match refusal {
            Refusal::NoRoom { why, .. } => Refusal::StalePlacement {
                node: instance.node,
                why,
            },
            other => other,
        })?;
        if let Some(mut volume) = state
            .volumes
            .get(&id)
            .filter(|_| new_volume.is_bound)
            .cloned()
        {
            volume.fate = Some(Fate::Bound);
            volume.created_for = Some(instance.id);
            super::store(state, volume);
        }
    }
    Ok(())
}

/// Marks the volumes that are bound to a deleted instance, for [`delete_doomed`].
pub(super) fn doom(state: &mut State, instance: InstanceId) {
    let bound = super::listed(state, &state.derived.storage.bound, instance);
    for mut volume in Vec::from_iter(bound.cloned()) {
        volume.fate = Some(Fate::Doomed);
        super::store(state, volume);
    }
}

pub(crate) fn delete_doomed(state: &mut State) {
    for (project, id) in state.derived.storage.doomed.clone() {
        let note = change::note_delete(state, project, id);
        // The delete is refused while the volume is in use, and the next tick tries again.
        if change::delete(state, project, id).is_ok() {
            state.notes.push(note.detail("with its instance"));
        }
    }
}
