//! Refills and displaced disks on a simulated host. Mirrors the agent's `driver::local::restore`
//! and `driver::local::inventory`, without data.

use nube_agent::sandbox::watch::GuestExit;
use nube_agent::volume::{DiskId, VolumeSpec};
use nube_proto::agent::v1::{HeldInstance, HeldVolume, Inventory};
use nube_types::{InstanceId, VolumeId};

use super::host::Host;
use crate::world::World;

impl Host {
    pub fn inventory(&self) -> Inventory {
        let own = self.guests.values().filter(|guest| !guest.is_incoming);
        let instances = own.map(|guest| HeldInstance {
            instance_id: guest.spec.instance.to_string(),
            placement_epoch: guest.spec.epoch.0,
            ..HeldInstance::default()
        });
        let volumes = self.disks.files.iter().map(|id| HeldVolume {
            volume_id: id.to_string(),
            ..HeldVolume::default()
        });
        Inventory {
            instances: instances.collect(),
            volumes: volumes.collect(),
            ..Inventory::default()
        }
    }
}

impl World {
    /// Returns whether a volume's new contents must wait for the end of its guest's run.
    pub(super) fn refill_waits(&self, agent: usize, spec: &VolumeSpec) -> bool {
        let host = &self.agents[agent].host;
        let is_outdated =
            spec.refill.is_some() && spec.refill.as_ref() != host.disks.refills.get(&spec.id);
        let holder = host.disks.holders.get(&spec.id);
        let user = holder.filter(|holder| Some(*holder) == spec.user.as_ref());
        is_outdated && user.is_some_and(|user| host.running().any(|id| id == user.instance))
    }

    /// Makes the volume from a displaced disk, unless that is done. If the host has deleted that
    /// disk too early, this fails for ever, and the cluster does not converge.
    pub(super) fn keep_displaced(
        &mut self,
        agent: usize,
        id: VolumeId,
        disk: DiskId,
    ) -> Result<(), &'static str> {
        let host = &mut self.agents[agent].host;
        if host.disks.files.contains(&id) {
            return Ok(());
        }
        let user = match disk {
            DiskId::Own(instance, epoch) => {
                let guest = host.guests.get(&instance);
                let guest = guest.filter(|guest| guest.spec.epoch == epoch);
                Some(guest.ok_or("the displaced disk is gone")?.spec.instance)
            }
            DiskId::Volume(old) => {
                let file = host.disks.files.take(&old);
                file.ok_or("the displaced volume is gone")?;
                host.disks.holders.remove(&old).map(|user| user.instance)
            }
        };
        host.disks.files.insert(id);
        self.mark("a displaced disk became a volume", agent as u64);
        if let Some(instance) = user {
            self.cut_power(agent, instance);
        }
        Ok(())
    }

    fn cut_power(&mut self, agent: usize, instance: InstanceId) {
        let exit = GuestExit::Crashed("its power was cut".to_owned());
        if let Some(ended) = self.agents[agent].host.end(instance, exit) {
            self.report_ended(agent, ended);
        }
    }
}
