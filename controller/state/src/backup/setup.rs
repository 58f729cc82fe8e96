//! What the backup of a root disk records of its instance, so that an equal one can be launched.

use minicbor::{Decode, Encode};
use nube_types::{BackupId, NetworkId, OperationId, SecurityGroupId, SubnetId};

use super::Origin;
use crate::instance::Instance;
use crate::state::State;
use crate::volume::{self, Backend, Phase, Volume};
use crate::{subnet, version};

/// An instance's settings. They block no deletion, because a launch can replace each of them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Setup {
    #[n(0)]
    pub instance_type: String,
    #[n(1)]
    pub network: NetworkId,
    #[n(2)]
    pub subnet: SubnetId,
    #[n(3)]
    pub security_groups: Vec<SecurityGroupId>,
    /// The root disk, and then the volumes that were copied with it, in the order of their slots.
    #[n(4)]
    pub disks: Vec<Part>,
    #[n(5)]
    pub behavior: Option<crate::instance::behavior::Behavior>,
    #[n(6)]
    pub sleep_policy: Option<nube_types::sleep::Policy>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Part {
    #[n(0)]
    pub backup: BackupId,
    #[n(1)]
    pub backend: Backend,
    /// The mount point in a container; otherwise empty.
    #[n(2)]
    pub path: String,
}

/// Returns the instance that boots from this disk.
pub(super) fn instance_of(state: &State, origin: Origin) -> Option<&Instance> {
    let id = match origin {
        Origin::Instance(id) => id,
        Origin::Volume(id) => {
            let volume = state.volumes.get(&id).filter(|volume| volume.is_root())?;
            volume.user(state)?.instance
        }
    };
    let instance = state.instances.get(&id);
    instance.filter(|_| version::of(state) >= version::CONTINUITY)
}

/// Returns the volumes other than the root disk that stay attached, in the order of their slots.
pub(super) fn data_volumes<'a>(state: &'a State, instance: &Instance) -> Vec<&'a Volume> {
    let mut volumes: Vec<_> = volume::of_instance(state, instance.id)
        .filter(|volume| !volume.is_root() && volume.phase() != Some(Phase::Detaching))
        .collect();
    volumes.sort_by_key(|volume| volume.attachment.as_ref().map(|attachment| attachment.slot));
    volumes
}

impl Setup {
    /// Records the instance's settings. The backups of `volumes` take the ids after `root`.
    pub(super) fn from_instance(
        state: &State,
        instance: &Instance,
        root: OperationId,
        volumes: &[&Volume],
    ) -> Self {
        let disks = std::iter::once(volume::root_of(state, instance.id));
        let disks = disks.chain(volumes.iter().copied().map(Some));
        let disks = disks.zip(0..).map(|(volume, number)| {
            let attachment = volume.and_then(|volume| volume.attachment.as_ref());
            Part {
                backup: BackupId(root.0.wrapping_add(number)),
                backend: volume.map_or(Backend::Local, |volume| volume.backend),
                path: attachment
                    .map(|attachment| attachment.path.clone())
                    .unwrap_or_default(),
            }
        });
        let network = state.networks.get(&instance.network);
        let subnet = network.and_then(|network| subnet::around(state, network, instance.address));
        Self {
            instance_type: instance.instance_type.clone(),
            network: instance.network,
            subnet: subnet.map_or(subnet::first_id(instance.network), |subnet| subnet.id),
            security_groups: instance.security_groups.clone(),
            disks: disks.collect(),
            behavior: instance.behavior,
            sleep_policy: instance.sleep_policy(),
        }
    }

    /// Returns the backups of the volumes, without that of the root disk.
    pub fn parts(&self) -> impl Iterator<Item = BackupId> {
        self.disks.iter().skip(1).map(|part| part.backup)
    }
}
