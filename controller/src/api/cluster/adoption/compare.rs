//! Compares the hosts' inventories with the state.

use std::collections::BTreeSet;

use nube_proto::agent::v1::{HeldInstance, Inventory};
use nube_proto::v1::{self, CopyRelation, DifferenceKind};
use nube_state::billing::account;
use nube_state::cluster::adoption;
use nube_state::storage::backup::Origin;
use nube_state::storage::volume::Backend;
use nube_state::storage::{loss, stray};
use nube_state::{DesiredState, Image, State};
use nube_types::ability::Ability;
use nube_types::limits::REASON_BYTES_MAX;
use nube_types::lineage::Relation;
use nube_types::{InstanceId, NodeId, VolumeId};

use crate::agents::copies::{self, HeldCopy, Inventories};
use crate::agents::facts;

/// A disagreement between the state and a host. `disk` is `None` if the host gave no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    pub kind: DifferenceKind,
    pub node: NodeId,
    pub disk: Option<Origin>,
}

/// Returns whether the disk of the instance on the host is based on the files of `image`.
pub fn is_image_of(image: &Image, held: &HeldInstance) -> bool {
    let layer = image
        .spec
        .layer
        .as_ref()
        .map(|layer| hex::encode(layer.sha256));
    hex::encode(image.spec.disk.sha256) == held.disk_sha256
        && layer.unwrap_or_default() == held.layer_sha256
}

/// Classifies a copy on a host where the state does not place the disk. A copy is spare only if the
/// one in use has all of its data. `may_replace` means that it could be adopted in that one's place.
fn stray_difference(relation: Option<Relation>, may_replace: bool) -> DifferenceKind {
    match relation {
        Some(Relation::Same | Relation::Older) => DifferenceKind::SpareCopy,
        None | Some(Relation::Newer) if may_replace => DifferenceKind::Misplaced,
        _ => DifferenceKind::SecondCopy,
    }
}

/// Compares one host's copy of a disk with the state, and with the copy that is in use.
fn copy_difference(
    state: &State,
    inventories: &Inventories,
    node: NodeId,
    copy: &HeldCopy,
) -> Option<DifferenceKind> {
    let relation = || copies::relation(state, inventories, node, copy);
    // An inspection leaves out a copy that is older than the one in use, which may be gone by now.
    let host = state.nodes.get(&node)?;
    let was_spare =
        host.strays.is_some() && !host.awaits_inspection && !stray::is_on(state, host, copy.disk);
    let may_be_newest = || relation().is_some() || !was_spare;
    match copy.disk {
        Origin::Volume(id) => match state.volumes.get(&id) {
            None => Some(DifferenceKind::Unknown),
            Some(volume) if volume.backend != Backend::Local || volume.node == Some(node) => None,
            Some(_) => Some(stray_difference(relation(), may_be_newest())),
        },
        Origin::Instance(id) => {
            let Some(instance) = state.instances.get(&id) else {
                return Some(DifferenceKind::Unknown);
            };
            let is_living = instance.desired != DesiredState::Deleted;
            let is_current = copy.epoch >= instance.epoch;
            if instance.node != node || adoption::is_deleted(state, copy.disk) {
                return Some(match is_living {
                    true => stray_difference(relation(), is_current && may_be_newest()),
                    false => DifferenceKind::SpareCopy,
                });
            }
            let image = state.images.get(&instance.image);
            let image = image.filter(|_| is_living && is_current)?;
            let mut on_host = instances(inventories.get(&node)?.as_ref()?);
            let (_, held) = on_host.find(|(held, _)| *held == id)?;
            (!is_image_of(image, held)).then_some(DifferenceKind::OtherImage)
        }
    }
}

/// Classifies an instance's directory that has lost its disk file. It does not count as a copy, but
/// if the instance no longer exists, only a discard removes it.
fn leftover_difference(state: &State, id: InstanceId) -> Option<DifferenceKind> {
    match state.instances.get(&id) {
        None => Some(DifferenceKind::Unknown),
        Some(_) => {
            adoption::is_deleted(state, Origin::Instance(id)).then_some(DifferenceKind::SpareCopy)
        }
    }
}

fn instances(inventory: &Inventory) -> impl Iterator<Item = (InstanceId, &HeldInstance)> {
    let instances = inventory.instances.iter();
    instances.filter_map(|instance| Some((instance.instance_id.parse().ok()?, instance)))
}

/// Returns the Ceph images that belong to Nube, which are named `VOLUME.WRITER`.
pub fn ceph_images(inventory: &Inventory) -> impl Iterator<Item = (VolumeId, &str)> {
    let names = inventory.ceph_images.iter().map(String::as_str);
    names.filter_map(|name| {
        let (volume, _writer) = name.split_once('.')?;
        Some((volume.parse().ok()?, name))
    })
}

/// Returns the Ceph images that belong to no volume, and the hosts that could not list the pool.
/// All hosts share the pool, so an image is reported only for the first host that lists it.
fn ceph_differences(state: &State, inventories: &Inventories) -> Vec<Difference> {
    let deleted = state.remnants.iter().filter(|remnant| remnant.destroy);
    let mut skipped: BTreeSet<VolumeId> = deleted.map(|remnant| remnant.volume).collect();
    let mut differences = Vec::new();
    for (&node, inventory) in inventories {
        let Some(inventory) = inventory else {
            continue;
        };
        if inventory.ceph_listing_failed {
            differences.push(Difference {
                kind: DifferenceKind::SilentHost,
                node,
                disk: None,
            });
        }
        for (id, _) in ceph_images(inventory) {
            if state.volumes.get(&id).is_none() && skipped.insert(id) {
                differences.push(Difference {
                    kind: DifferenceKind::Unknown,
                    node,
                    disk: Some(Origin::Volume(id)),
                });
            }
        }
    }
    differences
}

/// Returns the Ceph volumes without an image, reported for the first host that listed the pool.
fn missing_from_ceph(state: &State, inventories: &Inventories) -> Vec<Difference> {
    // A host without Ceph answers as one with an empty pool does.
    let lister = inventories.iter().find(|&(node, inventory)| {
        let has_ceph = state
            .nodes
            .get(node)
            .is_some_and(|host| host.can(Ability::UsesCeph));
        has_ceph
            && inventory
                .as_ref()
                .is_some_and(|inventory| !inventory.ceph_listing_failed)
    });
    let Some((&node, _)) = lister else {
        return Vec::new();
    };
    let images = inventories.values().flatten().flat_map(ceph_images);
    let listed: BTreeSet<VolumeId> = images.map(|(id, _)| id).collect();
    let volumes = state.volumes.iter();
    volumes
        .filter(|volume| {
            volume.backend == Backend::Ceph && volume.is_filled && !listed.contains(&volume.id)
        })
        .map(|volume| Difference {
            kind: DifferenceKind::Missing,
            node,
            disk: Some(Origin::Volume(volume.id)),
        })
        .collect()
}

/// Returns whether the disk is that of an instance that has not started yet, and so has none.
fn is_unmade(state: &State, disk: Origin) -> bool {
    let Origin::Instance(id) = disk else {
        return false;
    };
    state.instances.get(&id).is_some_and(|instance| {
        instance.own_disk.is_none() && loss::has_reported_disks(state, instance.node)
    })
}

/// Returns all differences, except those of disks that are in transit between hosts.
pub fn differences(state: &State, inventories: &Inventories) -> BTreeSet<Difference> {
    let answered = || {
        inventories
            .iter()
            .filter_map(|(node, inventory)| Some((*node, inventory.as_ref()?)))
    };
    let held = answered().flat_map(|(_, inventory)| copies::held(inventory));
    let on_any_host = BTreeSet::from_iter(held.map(|copy| copy.disk));
    let silent = inventories
        .iter()
        .filter(|(_, inventory)| inventory.is_none());
    let silent = silent.map(|(node, _)| Difference {
        kind: DifferenceKind::SilentHost,
        node: *node,
        disk: None,
    });
    let mut differences: BTreeSet<Difference> =
        silent.chain(ceph_differences(state, inventories)).collect();
    differences.extend(missing_from_ceph(state, inventories));
    for (node, inventory) in answered() {
        let held = copies::held(inventory);
        let held = held.map(|copy| (copy.disk, copy_difference(state, inventories, node, &copy)));
        let expected = loss::expected_on(state, node).chain(loss::missing_on(state, node));
        let missing =
            expected.filter(|disk| !on_any_host.contains(disk) && !is_unmade(state, *disk));
        let missing = missing.map(|disk| (disk, Some(DifferenceKind::Missing)));
        let leftovers = instances(inventory)
            .filter(|(_, held)| held.lacks_disk)
            .map(|(id, _)| (Origin::Instance(id), leftover_difference(state, id)));
        for (disk, kind) in held.chain(missing).chain(leftovers) {
            if let Some(kind) = kind.filter(|_| !adoption::is_in_transit(state, node, disk)) {
                let disk = Some(disk);
                differences.insert(Difference { kind, node, disk });
            }
        }
    }
    differences
}

impl Difference {
    fn relation(&self, state: &State, inventories: &Inventories) -> CopyRelation {
        let relation = || {
            let disk = self
                .disk
                .filter(|disk| copies::home(state, *disk) != Some(self.node))?;
            let copy = copies::find(inventories.get(&self.node)?.as_ref()?, disk)?;
            copies::relation(state, inventories, self.node, &copy)
        };
        match relation() {
            None => CopyRelation::Unspecified,
            Some(Relation::Same) => CopyRelation::Same,
            Some(Relation::Older) => CopyRelation::Older,
            Some(Relation::Newer) => CopyRelation::Newer,
            Some(Relation::Diverged) => CopyRelation::Diverged,
            Some(Relation::Unknown) => CopyRelation::Unknown,
        }
    }

    /// Adds the names of the disk and its project, from the state or else from the host's report.
    pub fn describe(&self, state: &State, inventories: &Inventories) -> v1::Difference {
        let recorded = match self.disk {
            Some(Origin::Instance(id)) => state
                .instances
                .get(&id)
                .map(|instance| (&instance.name, instance.project)),
            Some(Origin::Volume(id)) => state
                .volumes
                .get(&id)
                .map(|volume| (&volume.name, volume.project)),
            None => None,
        };
        let reported = || {
            let mut on_host = instances(inventories.get(&self.node)?.as_ref()?);
            let (_, instance) = on_host.find(|(id, _)| self.disk == Some(Origin::Instance(*id)))?;
            let network = instance.network_id.parse().ok();
            let network = network.and_then(|id| state.networks.get(&id));
            let name = facts::cut(&instance.hostname, REASON_BYTES_MAX);
            Some((name, network.map(|network| network.project)))
        };
        let image = || {
            let mut images = ceph_images(inventories.get(&self.node)?.as_ref()?);
            let (_, name) = images.find(|(id, _)| self.disk == Some(Origin::Volume(*id)))?;
            Some((facts::cut(name, REASON_BYTES_MAX), None))
        };
        let recorded = recorded.map(|(name, project)| (name.to_string(), Some(project)));
        let (name, project) = recorded
            .or_else(reported)
            .or_else(image)
            .unwrap_or_default();
        let host = state.nodes.get(&self.node);
        let backup = self.disk.and_then(|disk| loss::last_backup(state, disk));
        let mut on_host = inventories
            .get(&self.node)
            .into_iter()
            .flatten()
            .flat_map(instances);
        v1::Difference {
            relation: self.relation(state, inventories).into(),
            backup_created_at_ms: backup.map_or(0, |backup| backup.created_at.0),
            running: on_host
                .any(|(id, held)| held.running && self.disk == Some(Origin::Instance(id))),
            kind: self.kind.into(),
            node_name: host
                .map(|host| host.facts.name.to_string())
                .unwrap_or_default(),
            id: self.disk.map(|disk| disk.to_string()).unwrap_or_default(),
            name,
            project_name: project
                .map(|project| account::project_name(state, project))
                .unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod test {
    use nube_state::command::{ChangeInstance, CreateVolume, PowerAction};
    use nube_state::{Command, InstanceState, NodeFacts};
    use nube_types::Mib;
    use nube_types::ability::Abilities;
    use nube_types::limits::{VOLUME_IOPS, VOLUME_MIB_PER_S};
    use nube_types::lineage::Lineage;

    use super::*;
    use crate::fixture::{self, ClusterFixture, NETWORK, PROJECT};

    #[test]
    fn a_ceph_volume_is_gone_only_if_it_had_an_image_and_the_pool_was_listed() {
        let (mut cluster, node, id) = (ClusterFixture::new(), NodeId(3), VolumeId(7));
        let mut host = fixture::facts(node);
        host.drivers
            .push(nube_types::ability::word::CEPH_VOLUMES.to_owned());
        cluster.done(Command::RegisterNode(host));
        cluster.done(Command::CreateVolume(CreateVolume {
            id,
            project: PROJECT,
            name: fixture::name("data"),
            size: Some(Mib(32)),
            backend: Backend::Ceph,
            image: None,
            backup: None,
            data_only: false,
            iops: VOLUME_IOPS,
            mib_per_s: VOLUME_MIB_PER_S,
        }));
        let pool = |ceph_images: Vec<String>, ceph_listing_failed: bool| Inventory {
            ceph_images,
            ceph_listing_failed,
            ..Inventory::default()
        };
        let compare = |state: &State, answer: Option<Inventory>| -> Vec<_> {
            let without_ceph = (NodeId(1), Some(Inventory::default()));
            let held = Inventories::from([without_ceph, (node, answer)]);
            let differences = differences(state, &held).into_iter();
            differences
                .map(|difference| (difference.kind, difference.node, difference.disk))
                .collect()
        };
        let mut state = cluster.state;
        assert!(compare(&state, Some(pool(vec![], false))).is_empty());

        assert!(state.volumes.update(&id, |volume| volume.is_filled = true));
        let gone = [(DifferenceKind::Missing, node, Some(Origin::Volume(id)))];
        assert_eq!(compare(&state, Some(pool(vec![], false))), gone);
        assert!(compare(&state, Some(pool(vec![format!("{id}.9")], false))).is_empty());
        let silent = [(DifferenceKind::SilentHost, node, None)];
        assert_eq!(compare(&state, Some(pool(vec![], true))), silent);
        assert_eq!(compare(&state, None), silent);
    }

    #[test]
    fn an_instance_that_has_never_had_a_disk_is_not_gone() {
        let (mut cluster, node) = (ClusterFixture::new(), NodeId(1));
        // Before version 4, this leaves an applied generation and no record of a disk.
        let id = cluster.launch("web", node.0, NETWORK, &[]);
        cluster.raise_version(4);
        let held = Inventories::from([(node, Some(Inventory::default()))]);
        assert_eq!(differences(&cluster.state, &held).len(), 1);

        cluster.done(Command::RegisterNode(NodeFacts {
            abilities: Some(Abilities::all()),
            ..fixture::facts(node)
        }));
        let mark = Lineage::extended(None, 7).newest();
        cluster.done(Command::ConfirmMark(node, 1, mark));
        assert!(differences(&cluster.state, &held).is_empty());

        cluster.seen(id, InstanceState::Running);
        assert_eq!(differences(&cluster.state, &held).len(), 1);
    }

    #[test]
    fn an_unknown_ceph_image_is_reported_once_and_so_is_a_silent_pool() {
        let image = format!("{}.17", VolumeId(7));
        let host = |node, name: Option<&str>| {
            let inventory = Inventory {
                ceph_images: name.into_iter().map(str::to_owned).collect(),
                ceph_listing_failed: name.is_none(),
                ..Inventory::default()
            };
            (NodeId(node), Some(inventory))
        };
        let held = Inventories::from([
            host(1, None),
            host(2, Some(image.as_str())),
            host(3, Some(image.as_str())),
            host(4, Some("other.1")),
        ]);
        let state = State::default();
        let differences = differences(&state, &held).into_iter();
        let reported: Vec<_> = differences
            .map(|difference| {
                (
                    difference.kind,
                    difference.node,
                    difference.describe(&state, &held).name,
                )
            })
            .collect();
        let wanted = [
            (DifferenceKind::SilentHost, NodeId(1), String::new()),
            (DifferenceKind::Unknown, NodeId(2), image),
        ];
        assert_eq!(reported, wanted);
    }

    #[test]
    fn a_directory_without_its_disk_is_listed_only_if_its_instance_no_longer_exists() {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("web", 1, NETWORK, &[]);
        cluster.raise_version(4);
        assert_eq!(leftover_difference(&cluster.state, id), None);
        assert_eq!(
            leftover_difference(&cluster.state, InstanceId(7)),
            Some(DifferenceKind::Unknown)
        );

        cluster.done(Command::ChangeInstance(ChangeInstance {
            project: PROJECT,
            instance: id,
            action: PowerAction::Delete,
            force: false,
            by_name: false,
        }));
        // Its host removes the directory as a part of the deletion.
        assert_eq!(leftover_difference(&cluster.state, id), None);

        cluster.seen(id, InstanceState::Deleted);
        let leftover = HeldInstance {
            instance_id: id.to_string(),
            lacks_disk: true,
            ..HeldInstance::default()
        };
        let inventory = Inventory {
            instances: vec![leftover],
            ..Inventory::default()
        };
        let held = Inventories::from([(NodeId(1), Some(inventory))]);
        let spare = Difference {
            kind: DifferenceKind::SpareCopy,
            node: NodeId(1),
            disk: Some(Origin::Instance(id)),
        };
        assert_eq!(differences(&cluster.state, &held), BTreeSet::from([spare]));
    }
}
