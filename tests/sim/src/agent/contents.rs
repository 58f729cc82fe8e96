//! What is on a simulated disk. Mirrors the agent's `volume::lineage` and `driver::local::lineages`.

use nube_agent::volume::DiskId;
use nube_state::storage::backup::Origin;
use nube_types::InstanceId;
use nube_types::lineage::Lineage;

use super::host::Host;
use crate::world::World;

/// A running guest writes to its disks this often.
const WRITE_EVERY_MS: u64 = 2_000;

/// One copy of an instance's own disk, or of a local volume.
#[derive(Clone, Debug, Default)]
pub struct DiskFile {
    /// The numbers of the writes that it has, oldest first. No number is used twice.
    pub writes: Vec<u64>,
    /// The placement epoch or refill number for which it was made.
    pub made_for: u64,
    pub lineage: Option<Lineage>,
    /// Whether the move that has brought this copy is still running.
    pub is_arriving: bool,
}

impl DiskFile {
    pub fn new(made_for: u64) -> Self {
        Self {
            made_for,
            ..Self::default()
        }
    }

    pub fn complete_lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref().filter(|_| !self.is_arriving)
    }
}

impl Host {
    pub fn file_mut(&mut self, disk: Origin) -> Option<&mut DiskFile> {
        match disk {
            Origin::Instance(id) => self.guests.get_mut(&id)?.disk.as_mut(),
            Origin::Volume(id) => self.disks.files.get_mut(&id),
        }
    }

    pub fn has_disk(&self, disk: DiskId) -> bool {
        match disk {
            DiskId::Own(id, epoch) => {
                let guest = self.guests.get(&id);
                guest.is_some_and(|guest| guest.spec.epoch == epoch && guest.disk.is_some())
            }
            DiskId::Volume(id) => self.disks.files.contains_key(&id),
        }
    }

    pub fn files(&self) -> impl Iterator<Item = (Origin, &DiskFile)> {
        let guests = self.guests.iter();
        let own =
            guests.filter_map(|(id, guest)| Some((Origin::Instance(*id), guest.disk.as_ref()?)));
        let volumes = self.disks.files.iter();
        own.chain(volumes.map(|(id, file)| (Origin::Volume(*id), file)))
    }

    /// Returns a guest's own disk, and the volumes that it has open.
    pub fn disks_of(&self, instance: InstanceId) -> Vec<Origin> {
        let guest = self.guests.get(&instance);
        let volumes = guest.into_iter().flat_map(|guest| &guest.volumes);
        let volumes = volumes.map(|id| Origin::Volume(*id));
        volumes.chain([Origin::Instance(instance)]).collect()
    }
}

impl World {
    /// Adds a mark to the lineage of each of these disks that the host has.
    pub(super) fn extend_lineages(&mut self, agent: usize, disks: &[Origin]) {
        for disk in disks {
            if let Some(file) = self.agents[agent].host.file_mut(*disk) {
                let mark = self.check.reference.data.next_number();
                file.lineage = Some(Lineage::extended(file.lineage.take(), mark));
                file.is_arriving = false;
            }
        }
    }

    /// Lets the guests of a host write, if that is due.
    pub(super) fn write_regularly(&mut self, agent: usize) {
        let host = &mut self.agents[agent].host;
        if self.now_ms < host.writes_at_ms {
            return;
        }
        host.writes_at_ms = self.now_ms + WRITE_EVERY_MS;
        for instance in Vec::from_iter(host.running()) {
            self.write_disks(agent, instance);
        }
    }

    /// Lets a guest write to each of its local disks, if it executes.
    pub(super) fn write_disks(&mut self, agent: usize, instance: InstanceId) {
        let host = &self.agents[agent].host;
        if host
            .guests
            .get(&instance)
            .is_some_and(|guest| host.is_active(guest))
        {
            for disk in host.disks_of(instance) {
                self.write_disk(agent, disk);
            }
        }
    }

    fn write_disk(&mut self, agent: usize, disk: Origin) {
        let Some(file) = self.agents[agent].host.file_mut(disk) else {
            return;
        };
        let number = self.check.reference.data.next_number();
        file.writes.push(number);
        let written = file.clone();
        self.check_write(agent, disk, written);
    }
}
