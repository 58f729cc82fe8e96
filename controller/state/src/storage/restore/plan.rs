//! Chooses the backup that each disk of an instance is restored from.

use nube_types::{BackupId, Name};

use super::recovery;
use crate::cluster::version;
use crate::compute::instance::Instance;
use crate::storage::backup::{self, Backup, Origin};
use crate::storage::loss::{self, OwnDisk};
use crate::storage::volume::{self, Phase, Volume};
use crate::storage::{snapshot, stray};
use crate::{Kind, Refusal, State, resource};

/// What a restore does to one disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fill<'a> {
    Backup(&'a Backup),
    /// The root disk is made again from the instance's image.
    Image,
    /// The disk keeps its current data.
    Unchanged,
    /// The disk was on the lost host or is missing, and has no intact backup.
    Lost,
}

#[derive(Debug, Clone, Copy)]
pub struct Disk<'a> {
    /// `None` stands for the instance's own disk.
    pub volume: Option<&'a Volume>,
    pub fill: Fill<'a>,
}

#[derive(Debug, Clone)]
pub struct Plan<'a> {
    pub instance: &'a Instance,
    /// The instance's host is lost, so it needs another one.
    pub is_recovery: bool,
    /// The instance's host lacks one of its disks.
    pub fills_missing: bool,
    pub root: Disk<'a>,
    pub data_volumes: Vec<Disk<'a>>,
}

impl<'a> Fill<'a> {
    pub fn backup(self) -> Option<&'a Backup> {
        match self {
            Self::Backup(backup) => Some(backup),
            Self::Image | Self::Unchanged | Self::Lost => None,
        }
    }
}

impl<'a> Plan<'a> {
    /// Returns all disks, the root disk first.
    pub fn disks(&self) -> impl Iterator<Item = &Disk<'a>> {
        std::iter::once(&self.root).chain(&self.data_volumes)
    }

    pub fn backups(&self) -> impl Iterator<Item = &'a Backup> {
        self.disks().filter_map(|disk| disk.fill.backup())
    }

    pub fn root_backup(&self) -> Option<&'a Backup> {
        self.root.fill.backup()
    }

    /// Returns the volumes in the root disk's backup that the instance no longer has.
    pub fn skipped<'s>(&self, state: &'s State) -> Vec<&'s Backup>
    where
        'a: 's,
    {
        let is_planned = |part: &Backup| {
            let mut volumes = self.disks().filter_map(|disk| disk.volume);
            volumes.any(|volume| part.origin == Origin::Volume(volume.id))
        };
        let set = self
            .root_backup()
            .into_iter()
            .flat_map(|root| parts(state, root));
        set.filter(|part| !is_planned(part)).collect()
    }

    /// Returns the volumes that the instance has after the restore.
    pub fn remaining_volumes(&self) -> impl Iterator<Item = &'a Volume> {
        let remaining = self.disks().filter(|disk| disk.fill != Fill::Lost);
        remaining.filter_map(|disk| disk.volume)
    }

    /// Refuses a plan that would leave the instance without a root disk, put a backup in place of a
    /// stray copy, or change nothing.
    pub fn check(&self, state: &State) -> Result<(), Refusal> {
        self.check_strays(state)?;
        let name = &self.instance.name;
        let why = if self.root.fill == Fill::Lost {
            let advice = snapshot::advice_after_loss(state, self.instance).unwrap_or_else(|| {
                format!(
                    "`cloudctl restore {name} --from-image` makes that disk again from its image"
                )
            });
            format!("has no intact backup of its root disk; {advice}")
        } else if self.is_recovery || self.fills_missing || self.backups().next().is_some() {
            return Ok(());
        } else if self.root.volume.is_some_and(|root| is_spared(state, root)) {
            "boots from a Ceph volume, which a restore does not roll back; use `cloudctl launch \
             --backup`"
                .to_owned()
        } else {
            format!("has no intact backup; take one with `cloudctl backup create {name}`")
        };
        Err(Refusal::conflict(Kind::Instance, name, why))
    }

    /// Refuses to make up for a lost disk while some host has a stray copy of the instance's disks.
    pub fn check_strays(&self, state: &State) -> Result<(), Refusal> {
        if !self.is_recovery && !self.fills_missing {
            return Ok(());
        }
        let volumes = self.disks().filter_map(|disk| disk.volume);
        let mut disks = std::iter::once(Origin::Instance(self.instance.id))
            .chain(volumes.map(|volume| Origin::Volume(volume.id)));
        disks.try_for_each(|disk| stray::check_none(state, disk))
    }
}

/// Returns whether no restore changes the volume, which is so on Ceph before cluster version 4.
fn is_spared(state: &State, volume: &Volume) -> bool {
    is_on_ceph(volume) && version::current(state) < version::V4
}

fn is_on_ceph(volume: &Volume) -> bool {
    volume.backend.is_shared()
}

/// Returns the volumes that a restore of the instance is about.
fn volumes<'a>(state: &'a State, instance: &Instance) -> Vec<&'a Volume> {
    volume::last_of_instance(state, instance.id)
        .filter(|volume| volume.phase() != Some(Phase::Detaching))
        .collect()
}

fn is_root(volume: &Volume) -> bool {
    let attachment = volume.last_attachment();
    attachment.is_some_and(|attachment| attachment.slot.is_none())
}

/// Returns the backups of the volumes that were copied together with a root disk.
fn parts<'a>(state: &'a State, root: &'a Backup) -> impl Iterator<Item = &'a Backup> {
    let ids = root.setup.iter().flat_map(|setup| setup.parts());
    ids.filter_map(|id| state.backups.get(&id))
}

/// Returns whether a root disk's backup and those of its volumes are all trusted.
fn is_whole(state: &State, root: &Backup) -> bool {
    root.is_trusted() && parts(state, root).all(Backup::is_trusted)
}

/// Returns the disk that the instance boots from, or booted from on its removed host.
fn root_origin(instance: &Instance, volumes: &[&Volume]) -> Origin {
    let root = volumes.iter().find(|volume| is_root(volume));
    root.map_or(Origin::Instance(instance.id), |root| {
        Origin::Volume(root.id)
    })
}

/// Returns the backup of its root disk that a restore uses by default. One whose volumes' backups
/// are intact too comes first.
pub fn newest_backup<'a>(state: &'a State, instance: &Instance) -> Option<&'a Backup> {
    let origin = root_origin(instance, &volumes(state, instance));
    let backups = backup::in_restore_order(state, instance.project, origin);
    let newest_first = || backups.iter().rev().copied();
    let whole = newest_first().find(|backup| is_whole(state, backup));
    whole.or_else(|| newest_first().find(|backup| backup.is_trusted()))
}

/// Returns a volume's newest intact backup, except those that were taken with a root disk's backup
/// that is newer than `root`.
pub fn newest_of_volume<'a>(
    state: &'a State,
    volume: &Volume,
    root: Option<&Backup>,
) -> Option<&'a Backup> {
    let is_of_later_set = |backup: &Backup| {
        backup.part_of.is_some()
            && root.is_some_and(|root| root.current_at_index() < backup.created_index)
    };
    let backups = backup::in_restore_order(state, volume.project, Origin::Volume(volume.id));
    let mut newest_first = backups.into_iter().rev();
    newest_first.find(|backup| backup.is_trusted() && !is_of_later_set(backup))
}

/// Returns the backup that the caller has chosen, if the instance can be restored from it.
fn chosen_backup<'a>(
    state: &'a State,
    instance: &Instance,
    root: Origin,
    id: BackupId,
) -> Result<&'a Backup, Refusal> {
    let backup: &Backup = resource::owned(state, instance.project, &id)?;
    // A displaced disk's volume is the way back to the data that the lost host had.
    let displaced_from = match backup.origin {
        Origin::Volume(id) => state.volumes.get(&id).and_then(|volume| volume.displaced),
        Origin::Instance(_) => None,
    };
    let is_displaced_root = displaced_from.is_some_and(|displaced| displaced.disk == root);
    if backup.origin != root && !(is_displaced_root && backup.image.is_some()) {
        let why = format!(
            "is of `{}`, and not of the root disk of `{name}`; see `cloudctl backup list {name}`",
            backup.origin_name,
            name = instance.name
        );
        return Err(Refusal::conflict(Kind::Backup, &backup.name, why));
    }
    // The volume of a displaced disk may have been grown, and a refill never grows a volume.
    if let Origin::Volume(id) = root
        && let Some(volume) = state.volumes.get(&id)
        && volume.size < backup.size
    {
        return Err(volume.conflict(format!(
            "is too small for `{}`; grow it to {} with `cloudctl volume resize`",
            backup.name, backup.size
        )));
    }
    let mut set = std::iter::once(backup).chain(parts(state, backup));
    match set.find(|part| part.is_damaged) {
        Some(damaged) if damaged.id == id || !recovery::is_lost(state, instance) => {
            Err(offer_earlier(state, &instance.name, backup, damaged))
        }
        _ => Ok(backup),
    }
}

/// Returns the refusal of a damaged backup, which names the intact one before it.
fn offer_earlier(state: &State, instance: &Name, root: &Backup, damaged: &Backup) -> Refusal {
    let backups = backup::of_origin(state, root.project, root.origin);
    let mut earlier = backups
        .into_iter()
        .rev()
        .filter(|backup| backup.created_index < root.created_index);
    let why = match earlier.find(|backup| is_whole(state, backup)) {
        Some(backup) => format!(
            "is damaged; restore the one before it with `cloudctl restore {instance} --backup {}`",
            backup.name
        ),
        None => "is damaged, and no earlier backup is intact".to_owned(),
    };
    Refusal::conflict(Kind::Backup, &damaged.name, why)
}

/// Plans the restore of an instance from the backup `chosen`, or else from its newest. The plan may
/// be impossible; see [`Plan::check`].
pub fn for_instance<'a>(
    state: &'a State,
    instance: &'a Instance,
    chosen: Option<BackupId>,
    may_rebuild: bool,
) -> Result<Plan<'a>, Refusal> {
    let is_recovery = recovery::is_lost(state, instance);
    let volumes = volumes(state, instance);
    let newest = newest_backup(state, instance);
    let root_backup = match chosen {
        Some(id) => Some(chosen_backup(
            state,
            instance,
            root_origin(instance, &volumes),
            id,
        )?),
        None => newest,
    };

    let root_volume = volumes.iter().copied().find(|volume| is_root(volume));
    let fills_missing = !is_recovery && loss::lacks_disk(state, instance);
    // After a loss, a disk that still exists is newer than any backup. Only a chosen one replaces it.
    let keeps_existing = is_recovery || (fills_missing && chosen.is_none());
    let is_gone = |volume: &Volume| volume.is_missing || (is_recovery && !is_on_ceph(volume));
    let is_root_gone = root_volume.map_or(
        is_recovery || instance.own_disk == Some(OwnDisk::Missing),
        is_gone,
    );
    let root_fill = match root_backup {
        _ if root_volume.is_some_and(|root| is_spared(state, root)) => Fill::Unchanged,
        _ if keeps_existing && !is_root_gone => Fill::Unchanged,
        Some(backup) => Fill::Backup(backup),
        None if !is_root_gone => Fill::Unchanged,
        None if may_rebuild => Fill::Image,
        None => Fill::Lost,
    };

    let data_fill = |volume: &'a Volume| {
        let mut set = root_backup.into_iter().flat_map(|root| parts(state, root));
        let part = set.find(|part| part.origin == Origin::Volume(volume.id) && !part.is_damaged);
        let own_newest = || newest_of_volume(state, volume, root_backup);
        if is_spared(state, volume) || (keeps_existing && !is_gone(volume)) {
            Fill::Unchanged
        } else if !is_gone(volume) {
            part.map_or(Fill::Unchanged, Fill::Backup)
        } else if root_backup == newest {
            // The volume may have a schedule of its own, with a newer backup.
            own_newest().or(part).map_or(Fill::Lost, Fill::Backup)
        } else {
            part.or_else(own_newest).map_or(Fill::Lost, Fill::Backup)
        }
    };
    let data_volumes = volumes.iter().copied().filter(|volume| !is_root(volume));
    let data_volumes = data_volumes.map(|volume| Disk {
        volume: Some(volume),
        fill: data_fill(volume),
    });
    Ok(Plan {
        instance,
        is_recovery,
        fills_missing,
        root: Disk {
            volume: root_volume,
            fill: root_fill,
        },
        data_volumes: data_volumes.collect(),
    })
}
