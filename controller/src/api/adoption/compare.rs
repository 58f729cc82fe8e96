//! Compares the hosts' inventories with the state.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::agent::v1::{HeldInstance, Inventory};
use nube_proto::v1::{self, DifferenceKind};
use nube_state::backup::Origin;
use nube_state::volume::Backend;
use nube_state::{DesiredState, Image, State, account, adoption, volume};
use nube_types::limits::REASON_BYTES_MAX;
use nube_types::{InstanceId, NodeId, VolumeId};

use crate::agents::facts;

/// `None` for a host that did not answer.
pub type Held = BTreeMap<NodeId, Option<Inventory>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    kind: DifferenceKind,
    node: NodeId,
    disk: Option<Origin>,
}

pub fn is_image_of(image: &Image, held: &HeldInstance) -> bool {
    let layer = image.spec.layer.as_ref().map(|it| hex::encode(it.sha256));
    hex::encode(image.spec.disk.sha256) == held.disk_sha256
        && layer.unwrap_or_default() == held.layer_sha256
}

fn of_instance(
    state: &State,
    (node, id): (NodeId, InstanceId),
    held: &HeldInstance,
) -> Option<DifferenceKind> {
    let Some(known) = state.instances.get(&id) else {
        return Some(DifferenceKind::Unknown);
    };
    let is_living = known.desired != DesiredState::Deleted;
    if known.node != node {
        return Some(match is_living && held.placement_epoch > known.epoch.0 {
            true => DifferenceKind::Misplaced,
            false => DifferenceKind::SpareCopy,
        });
    }
    let is_current = is_living && held.placement_epoch >= known.epoch.0;
    let image = state.images.get(&known.image).filter(|_| is_current)?;
    (!is_image_of(image, held)).then_some(DifferenceKind::OtherImage)
}

/// `copies` has every host's disks.
fn of_volume(
    state: &State,
    (node, id): (NodeId, VolumeId),
    copies: &BTreeSet<(Origin, NodeId)>,
) -> Option<DifferenceKind> {
    let Some(known) = state.volumes.get(&id) else {
        return Some(DifferenceKind::Unknown);
    };
    match known.node {
        _ if known.backend != Backend::Local => None,
        Some(home) if home == node => None,
        Some(home) if copies.contains(&(Origin::Volume(id), home)) => {
            Some(DifferenceKind::SpareCopy)
        }
        _ => Some(DifferenceKind::Misplaced),
    }
}

/// The disks that the state has seen on this host.
fn expected(state: &State, node: NodeId) -> impl Iterator<Item = Origin> {
    let instances = state.instances_on(node);
    let instances =
        instances.filter(|it| it.applied_generation > 0 && it.desired != DesiredState::Deleted);
    let volumes = volume::on_node(state, node);
    let volumes = volumes.filter(|it| it.is_filled && it.backend == Backend::Local);
    let volumes = volumes.map(|it| Origin::Volume(it.id));
    instances.map(|it| Origin::Instance(it.id)).chain(volumes)
}

fn instances(inventory: &Inventory) -> impl Iterator<Item = (InstanceId, &HeldInstance)> {
    let all = inventory.instances.iter();
    all.filter_map(|it| Some((it.instance_id.parse().ok()?, it)))
}

fn volumes(inventory: &Inventory) -> impl Iterator<Item = VolumeId> {
    let all = inventory.volumes.iter();
    all.filter_map(|it| it.volume_id.parse().ok())
}

/// Nube's images are named `VOLUME.WRITER`.
pub fn ceph_images(inventory: &Inventory) -> impl Iterator<Item = (VolumeId, &str)> {
    let names = inventory.ceph_images.iter().map(String::as_str);
    names.filter_map(|name| Some((name.split_once('.')?.0.parse().ok()?, name)))
}

/// All hosts share the pool, so an image is reported only for the first that lists it.
fn of_ceph(state: &State, held: &Held) -> Vec<Difference> {
    let deleted = state.remnants.iter().filter(|it| it.destroy);
    let mut skipped: BTreeSet<VolumeId> = deleted.map(|it| it.volume).collect();
    let mut found = Vec::new();
    for (&node, inventory) in held {
        let Some(inventory) = inventory else {
            continue;
        };
        if inventory.ceph_listing_failed {
            let (kind, disk) = (DifferenceKind::SilentHost, None);
            found.push(Difference { kind, node, disk });
        }
        for (id, _) in ceph_images(inventory) {
            if state.volumes.get(&id).is_none() && skipped.insert(id) {
                let (kind, disk) = (DifferenceKind::Unknown, Some(Origin::Volume(id)));
                found.push(Difference { kind, node, disk });
            }
        }
    }
    found
}

/// Ceph volumes whose image is gone. They are reported for the first host that listed the pool.
fn missing_from_ceph(state: &State, held: &Held) -> Vec<Difference> {
    // A host without Ceph answers as one with an empty pool does.
    let lister = held.iter().find(|&(node, inventory)| {
        let has_ceph = state
            .nodes
            .get(node)
            .is_some_and(|it| Backend::Ceph.is_on(it));
        has_ceph && inventory.as_ref().is_some_and(|it| !it.ceph_listing_failed)
    });
    let Some((&node, _)) = lister else {
        return Vec::new();
    };
    let images = held.values().flatten().flat_map(ceph_images);
    let listed: BTreeSet<VolumeId> = images.map(|(id, _)| id).collect();
    let all = state.volumes.iter();
    all.filter(|it| it.backend == Backend::Ceph && it.is_filled && !listed.contains(&it.id))
        .map(|it| Difference {
            kind: DifferenceKind::Missing,
            node,
            disk: Some(Origin::Volume(it.id)),
        })
        .collect()
}

pub fn differences(state: &State, held: &Held) -> BTreeSet<Difference> {
    let answered = || {
        held.iter()
            .filter_map(|(node, it)| Some((*node, it.as_ref()?)))
    };
    let mut copies = BTreeSet::new();
    for (node, inventory) in answered() {
        copies.extend(instances(inventory).map(|(id, _)| (Origin::Instance(id), node)));
        copies.extend(volumes(inventory).map(|id| (Origin::Volume(id), node)));
    }
    let is_held = |disk| {
        copies
            .range((disk, NodeId(0))..=(disk, NodeId(u64::MAX)))
            .next()
            .is_some()
    };
    let silent = held.iter().filter(|(_, inventory)| inventory.is_none());
    let silent = silent.map(|(node, _)| Difference {
        kind: DifferenceKind::SilentHost,
        node: *node,
        disk: None,
    });
    let mut found: BTreeSet<Difference> = silent.chain(of_ceph(state, held)).collect();
    found.extend(missing_from_ceph(state, held));
    for (node, inventory) in answered() {
        let instances = instances(inventory)
            .map(|(id, it)| (Origin::Instance(id), of_instance(state, (node, id), it)));
        let volumes = volumes(inventory)
            .map(|id| (Origin::Volume(id), of_volume(state, (node, id), &copies)));
        let missing = expected(state, node).filter(|disk| !is_held(*disk));
        let missing = missing.map(|disk| (disk, Some(DifferenceKind::Missing)));
        for (disk, kind) in instances.chain(volumes).chain(missing) {
            if let Some(kind) = kind.filter(|_| !adoption::is_in_transit(state, node, disk)) {
                let disk = Some(disk);
                found.insert(Difference { kind, node, disk });
            }
        }
    }
    found
}

impl Difference {
    pub fn describe(&self, state: &State, held: &Held) -> v1::Difference {
        let known = match self.disk {
            Some(Origin::Instance(id)) => state.instances.get(&id).map(|it| (&it.name, it.project)),
            Some(Origin::Volume(id)) => state.volumes.get(&id).map(|it| (&it.name, it.project)),
            None => None,
        };
        let reported = || {
            let mut all = instances(held.get(&self.node)?.as_ref()?);
            let (_, it) = all.find(|(id, _)| self.disk == Some(Origin::Instance(*id)))?;
            let network = it.network_id.parse().ok();
            let network = network.and_then(|id| state.networks.get(&id));
            let name = facts::cut(&it.hostname, REASON_BYTES_MAX);
            Some((name, network.map(|it| it.project)))
        };
        let image = || {
            let mut all = ceph_images(held.get(&self.node)?.as_ref()?);
            let (_, name) = all.find(|(id, _)| self.disk == Some(Origin::Volume(*id)))?;
            Some((facts::cut(name, REASON_BYTES_MAX), None))
        };
        let known = known.map(|(name, project)| (name.to_string(), Some(project)));
        let (name, project) = known.or_else(reported).or_else(image).unwrap_or_default();
        let host = state.nodes.get(&self.node);
        v1::Difference {
            kind: self.kind.into(),
            node_name: host.map(|it| it.facts.name.to_string()).unwrap_or_default(),
            id: self.disk.map(|it| it.to_string()).unwrap_or_default(),
            name,
            project_name: project
                .map(|it| account::project_name(state, it))
                .unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod test {
    use nube_state::Command;
    use nube_state::command::CreateVolume;
    use nube_types::Mib;
    use nube_types::limits::{VOLUME_IOPS, VOLUME_MIB_PER_S};

    use super::*;
    use crate::fixture::{self, ClusterFixture, PROJECT};

    #[test]
    fn a_ceph_volume_is_gone_only_if_it_had_an_image_and_the_pool_was_listed() {
        let (mut cluster, node, id) = (ClusterFixture::new(), NodeId(3), VolumeId(7));
        let mut host = fixture::facts(node);
        host.drivers.push(Backend::Ceph.driver().to_owned());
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
        let found = |state: &State, answer: Option<Inventory>| -> Vec<_> {
            let without_ceph = (NodeId(1), Some(Inventory::default()));
            let held = Held::from([without_ceph, (node, answer)]);
            let all = differences(state, &held).into_iter();
            all.map(|it| (it.kind, it.node, it.disk)).collect()
        };
        let mut state = cluster.state;
        assert!(found(&state, Some(pool(vec![], false))).is_empty());

        assert!(state.volumes.update(&id, |it| it.is_filled = true));
        let gone = [(DifferenceKind::Missing, node, Some(Origin::Volume(id)))];
        assert_eq!(found(&state, Some(pool(vec![], false))), gone);
        assert!(found(&state, Some(pool(vec![format!("{id}.9")], false))).is_empty());
        let silent = [(DifferenceKind::SilentHost, node, None)];
        assert_eq!(found(&state, Some(pool(vec![], true))), silent);
        assert_eq!(found(&state, None), silent);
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
        let held = Held::from([
            host(1, None),
            host(2, Some(image.as_str())),
            host(3, Some(image.as_str())),
            host(4, Some("other.1")),
        ]);
        let state = State::default();
        let all = differences(&state, &held).into_iter();
        let found: Vec<_> = all
            .map(|it| (it.kind, it.node, it.describe(&state, &held).name))
            .collect();
        let wanted = [
            (DifferenceKind::SilentHost, NodeId(1), String::new()),
            (DifferenceKind::Unknown, NodeId(2), image),
        ];
        assert_eq!(found, wanted);
    }
}
