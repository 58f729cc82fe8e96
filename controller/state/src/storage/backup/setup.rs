//! What the backup of a root disk records of its instance, so that an equal one can be launched.

use minicbor::{Decode, Encode};
use nube_types::{BackupId, NetworkId, OperationId, SecurityGroupId, SubnetId};

use super::Origin;
use crate::cluster::version;
use crate::compute::instance::Instance;
use crate::network::subnet;
use crate::state::State;
use crate::storage::volume::{self, Backend, Phase, Volume};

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
    pub behavior: Option<crate::compute::instance::behavior::Behavior>,
    #[n(6)]
    pub sleep_policy: Option<nube_types::sleep::Policy>,
    /// The instance had no way out. A launch only warns of that, because it gets no segments.
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub is_confined: bool,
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
    instance.filter(|_| version::current(state) >= version::V2)
}

/// Returns the volumes other than the root disk that stay attached, in the order of their slots.
pub(super) fn data_volumes<'a>(state: &'a State, instance: &Instance) -> Vec<&'a Volume> {
    let mut volumes: Vec<_> = volume::of_instance(state, instance.id)
        .filter(|volume| !volume.is_root() && volume.phase() != Some(Phase::Detaching))
        .collect();
    volumes.sort_by_key(|volume| volume.attachment.as_ref().map(|attachment| attachment.slot));
    volumes
}

fn subnet_of(state: &State, network: NetworkId, address: u32) -> SubnetId {
    let network_record = state.networks.get(&network);
    let subnet = network_record.and_then(|record| subnet::around(state, record, address));
    subnet.map_or(subnet::first_id(network), |subnet| subnet.id)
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
        Self::with_disks(state, instance, disks.collect())
    }

    fn with_disks(state: &State, instance: &Instance, disks: Vec<Part>) -> Self {
        // The pattern has no `..`, so that a new field does not compile until it is decided here
        // whether a backup records it.
        #[rustfmt::skip]
        let Instance {
            instance_type,
            network,
            address,
            security_groups,
            behavior,
            // The policy and the confinement are recorded below.
            sleep: _, wiring: _,
            // These follow from the backup's disk.
            image: _, user: _, hardware: _, pinned: _,
            // The new launch chooses these.
            project: _, name: _, vcpus: _, memory: _, disk: _, ssh_keys: _,
            authorized_keys: _, user_data_sealed: _, labels: _, on_host_failure: _, failover: _,
            start_priority: _, stop_timeout_s: _, needs: _, protected: _, expires_at: _,
            scaling_group: _, media: _,
            // These are the identity, the place and the progress of this one instance.
            id: _, desired: _, state: _, stage: _, reason: _, node: _, epoch: _, mac: _,
            ssh_host_public_key: _, created_at: _, state_changed_at: _, generation: _,
            applied_generation: _, reboot_count: _, force: _, runs: _, host_owes_cleanup: _,
            revision: _, next_type: _, key_changes: _, disk_generation: _, mtu: _, public_ipv6: _,
            started_at: _, restored: _, queued_since: _, room: _, resumes_memory: _, own_disk: _,
            ran_until_loss: _,
        } = instance;
        Self {
            instance_type: instance_type.clone(),
            network: *network,
            subnet: subnet_of(state, *network, *address),
            security_groups: security_groups.clone(),
            disks,
            behavior: *behavior,
            sleep_policy: instance.sleep_policy(),
            is_confined: instance.is_confined(),
        }
    }

    /// Returns the backups of the volumes, without that of the root disk.
    pub fn parts(&self) -> impl Iterator<Item = BackupId> {
        self.disks.iter().skip(1).map(|part| part.backup)
    }
}
