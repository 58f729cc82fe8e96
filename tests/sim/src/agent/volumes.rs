//! Volumes on simulated hosts and in a simulated Ceph cluster. Mirrors the agent's
//! `driver::local::volumes` and `volume::ceph`. Ceph images have no contents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nube_agent::volume::{User, VolumeSpec};
use nube_state::storage::backup::Origin;
use nube_types::{InstanceId, VolumeId};

use super::contents::DiskFile;
use crate::world::World;

/// The volumes of a host. All but the daemons survive a power failure.
#[derive(Clone, Default)]
pub struct Disks {
    /// The local volumes that have a file on this host.
    pub files: BTreeMap<VolumeId, DiskFile>,
    /// The guest that may have each volume open.
    pub holders: BTreeMap<VolumeId, User>,
    /// The number of each volume's last refill on this host.
    pub refills: BTreeMap<VolumeId, u64>,
    /// Open Ceph images, with the writer number for which the host has fenced all others.
    pub daemons: BTreeMap<VolumeId, Option<u64>>,
}

impl Disks {
    /// Returns whether a refill has to replace the volume's contents.
    pub(super) fn is_outdated(&self, spec: &VolumeSpec) -> bool {
        spec.refill > self.refills.get(&spec.id).copied()
    }

    pub(super) fn needs_sync(&self, spec: &VolumeSpec) -> bool {
        let wanted = spec.user.as_ref().map(|_| Some(spec.writer));
        spec.is_ceph && self.daemons.get(&spec.id).copied() != wanted
    }
}

pub struct CephImage {
    /// No host with a lower number can open it.
    pub writer: u64,
    /// The hosts whose daemons are not blocklisted.
    pub clients: BTreeSet<usize>,
}

/// The volumes that the leader wants on a host.
#[derive(Default)]
pub struct Table(BTreeMap<VolumeId, DesiredVolume>);

struct DesiredVolume {
    spec: Arc<VolumeSpec>,
    /// This is `None` until the first attempt to provide the volume has ended.
    is_ready: Option<bool>,
}

fn is_same_use(a: &VolumeSpec, b: &VolumeSpec) -> bool {
    (&a.user, a.writer) == (&b.user, b.writer)
}

impl Table {
    pub(super) fn desire(&mut self, list: &[Arc<VolumeSpec>]) {
        let mut before = std::mem::take(&mut self.0);
        for spec in list {
            let unchanged = before
                .remove(&spec.id)
                .filter(|old| is_same_use(&old.spec, spec));
            let volume = DesiredVolume {
                spec: Arc::clone(spec),
                is_ready: unchanged.and_then(|old| old.is_ready),
            };
            self.0.insert(spec.id, volume);
        }
    }

    pub(super) fn has(&self, id: VolumeId) -> bool {
        self.0.contains_key(&id)
    }

    fn used_by(&self, id: InstanceId) -> impl Iterator<Item = &DesiredVolume> {
        let is_user = move |user: &User| user.instance == id;
        let volumes = self.0.values();
        volumes.filter(move |volume| volume.spec.user.as_ref().is_some_and(is_user))
    }
}

impl World {
    /// Whether a launch must wait for the first attempt at one of its volumes.
    pub(super) fn awaits_volumes(&mut self, agent: usize, instance: InstanceId) -> bool {
        let storage = self.storage_of(agent);
        storage.is_some_and(|storage| {
            storage
                .table
                .used_by(instance)
                .any(|volume| volume.is_ready.is_none())
        })
    }

    /// Returns the volumes that a guest starts with. Returns `None` if one of them is not ready, or
    /// if the root volume among them is not the one that the guest expects.
    pub(super) fn boot_volumes(&self, agent: usize, id: InstanceId) -> Option<Vec<VolumeId>> {
        let sim_agent = &self.agents[agent];
        let mut volumes = Vec::new();
        let mut root = None;
        for DesiredVolume { spec, is_ready } in
            sim_agent.process.as_ref()?.storage.table.used_by(id)
        {
            let can_be_opened = spec.is_ceph || sim_agent.host.disks.files.contains_key(&spec.id);
            volumes.push(((*is_ready)? && can_be_opened).then_some(spec.id)?);
            root = root.or(spec.user.as_ref()?.slot.is_none().then_some(spec.id));
        }
        let guest = sim_agent.host.guests.get(&id);
        let has_root = guest.is_none_or(|guest| guest.spec.root_volume == root);
        has_root.then_some(volumes)
    }

    /// Gives volumes to a guest, if it has a process.
    pub(super) fn plug(&mut self, agent: usize, instance: InstanceId, volumes: &[VolumeId]) {
        let guest = self.agents[agent].host.guests.get_mut(&instance);
        if let Some(guest) = guest.filter(|guest| guest.run.is_some()) {
            guest.volumes.extend(volumes);
        }
        self.check_writers(agent, instance);
    }

    pub(super) fn sync_volume(
        &mut self,
        agent: usize,
        spec: &VolumeSpec,
        fails: bool,
    ) -> Result<(), String> {
        let provided = match fails {
            true => Err("the host said no"),
            false => self.provide(agent, spec),
        };
        let storage = self.storage_of(agent);
        let volume = storage.and_then(|storage| storage.table.0.get_mut(&spec.id));
        if let Some(volume) = volume.filter(|volume| is_same_use(&volume.spec, spec)) {
            volume.is_ready = Some(provided.is_ok());
        }
        provided?;
        if let Some(user) = &spec.user {
            self.plug(agent, user.instance, &[spec.id]);
        }
        Ok(())
    }

    fn provide(&mut self, agent: usize, spec: &VolumeSpec) -> Result<(), &'static str> {
        if let Some(disk) = spec.displaced {
            self.keep_displaced(agent, spec.id, disk)?;
        }
        let host = &mut self.agents[agent].host;
        let id = spec.id;
        let holder = host.disks.holders.get(&id);
        if let Some(holder) = holder.filter(|holder| Some(*holder) != spec.user.as_ref()) {
            let guest = host.guests.get_mut(&holder.instance);
            if let Some(guest) = guest.filter(|guest| guest.run.is_some()) {
                if holder.slot.is_none() || guest.is_frozen {
                    return Err("its guest does not release it");
                }
                guest.volumes.remove(&id);
            }
            host.disks.holders.remove(&id);
        }
        let Some(user) = &spec.user else {
            self.close_image(agent, id);
            if spec.destroy {
                self.ceph.remove(&id);
                self.agents[agent].host.remove_volume(id);
            }
            return Ok(());
        };
        let exists = match spec.is_ceph {
            true => self.ceph.contains_key(&id),
            false => host.disks.files.contains_key(&id) && !host.disks.is_outdated(spec),
        };
        if spec.is_filled && !exists {
            return Err("its data is missing");
        }
        if !spec.is_ceph && !exists {
            host.remove_volume(id);
            let file = DiskFile::new(spec.refill.unwrap_or_default());
            host.disks.files.insert(id, file);
        } else if host.disks.needs_sync(spec) {
            self.claim_image(agent, spec)?;
        }
        let disks = &mut self.agents[agent].host.disks;
        if disks.is_outdated(spec) {
            disks.refills.extend(spec.refill.map(|refill| (id, refill)));
        }
        if disks.holders.insert(id, user.clone()).as_ref() != Some(user) {
            self.extend_lineages(agent, &[Origin::Volume(id)]);
        }
        Ok(())
    }

    /// Creates or renames a Ceph image, and blocklists the daemons of all other hosts.
    fn claim_image(&mut self, agent: usize, spec: &VolumeSpec) -> Result<(), &'static str> {
        let id = spec.id;
        let writer = spec.writer;
        if self
            .ceph
            .get(&id)
            .is_some_and(|image| image.writer > writer)
        {
            return Err("another host has taken the volume over");
        }
        let mut clients = self
            .ceph
            .get(&id)
            .into_iter()
            .flat_map(|image| &image.clients);
        if clients.any(|host| *host != agent) {
            self.mark("a Ceph volume's old writer was fenced", agent as u64);
        }
        let clients = BTreeSet::from([agent]);
        self.ceph.insert(id, CephImage { writer, clients });
        let daemons = &mut self.agents[agent].host.disks.daemons;
        daemons.insert(id, Some(writer));
        Ok(())
    }

    /// Opens a Ceph image beside its writer, for a VM that is about to move here.
    pub(super) fn share_image(
        &mut self,
        agent: usize,
        spec: &VolumeSpec,
    ) -> Result<(), &'static str> {
        let image = self.ceph.get_mut(&spec.id);
        let image = image.filter(|image| image.writer == spec.writer);
        image.ok_or("it has another writer")?.clients.insert(agent);
        self.agents[agent].host.disks.daemons.insert(spec.id, None);
        Ok(())
    }

    pub(super) fn close_image(&mut self, agent: usize, id: VolumeId) {
        self.agents[agent].host.disks.daemons.remove(&id);
        if let Some(image) = self.ceph.get_mut(&id) {
            image.clients.remove(&agent);
        }
    }
}
