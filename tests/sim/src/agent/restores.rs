//! Refills and displaced disks on a simulated host. Mirrors the agent's `driver::local::restore`
//! and `driver::local::inventory`.

use nube_agent::driver::local::inventory::describe_instance;
use nube_agent::sandbox::watch::GuestExit;
use nube_agent::volume::{DiskId, VolumeSpec};
use nube_proto::agent::v1::{HeldInstance, HeldVolume, Inventory};
use nube_types::{InstanceId, VolumeId};

use super::contents::DiskFile;
use super::host::{Guest, Host};
use crate::world::World;

/// Simulated files have no size, so an inventory gives them all this one.
const VOLUME_MIB: u64 = 256;

impl Host {
    pub fn inventory(&self) -> Inventory {
        let lineage = |file: &DiskFile| file.complete_lineage().cloned().map(Into::into);
        let describe = |guest: &Guest| HeldInstance {
            lineage: guest.disk.as_ref().and_then(lineage),
            lacks_disk: guest.disk.is_none() && guest.spec.root_volume.is_none(),
            ..describe_instance(guest.spec.clone(), guest.run.is_some(), false)
        };
        let (incoming, own): (Vec<_>, Vec<_>) =
            self.guests.values().partition(|guest| guest.is_incoming);
        let volumes = self.disks.files.iter().map(|(id, file)| HeldVolume {
            volume_id: id.to_string(),
            size_mib: VOLUME_MIB,
            lineage: lineage(file),
            file_system: false,
        });
        Inventory {
            instances: own.into_iter().map(describe).collect(),
            incoming: incoming.into_iter().map(describe).collect(),
            volumes: volumes.collect(),
            ..Inventory::default()
        }
    }
}

impl World {
    /// Returns whether a volume's new contents must wait for the end of its guest's run.
    pub(super) fn refill_waits(&self, agent: usize, spec: &VolumeSpec) -> bool {
        let host = &self.agents[agent].host;
        let is_outdated = host.disks.is_outdated(spec);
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
        if host.disks.files.contains_key(&id) {
            return Ok(());
        }
        let (file, user) = match disk {
            DiskId::Own(instance, epoch) => {
                let guest = host.guests.get(&instance);
                let guest = guest.filter(|guest| guest.spec.epoch == epoch);
                let file = guest.and_then(|guest| guest.disk.clone());
                (file.ok_or("the displaced disk is gone")?, Some(instance))
            }
            DiskId::Volume(old) => {
                let file = host.disks.files.remove(&old);
                let file = file.ok_or("the displaced volume is gone")?;
                host.disks.refills.remove(&old);
                let holder = host.disks.holders.remove(&old);
                (file, holder.map(|user| user.instance))
            }
        };
        host.disks.files.insert(
            id,
            DiskFile {
                made_for: 0,
                ..file
            },
        );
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
