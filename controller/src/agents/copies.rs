//! Compares the copies of a disk that hosts have. `cluster differences`, discards and the inspection of
//! a returning host all decide by [`relation`]. Only [`ask`] does I/O.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use nube_proto::agent::v1::{HeldInstance, Inventory};
use nube_state::cluster::version;
use nube_state::command::InspectNode;
use nube_state::storage::backup::Origin;
use nube_state::storage::displaced::{self, Copies, Displaced, DisplacedFrom};
use nube_state::storage::{loss, stray};
use nube_state::{Command, Node, State};
use nube_types::lineage::{self, Lineage, Relation};
use nube_types::{Mib, NodeId, PlacementEpoch, VolumeId};

use crate::context::Context;

const HOSTS_AT_ONCE: usize = 32;
/// A host's stray copies are part of its record, so their number is bounded.
const STRAYS_MAX: usize = 2_000;

/// The inventory of each host, or `None` for a host that did not answer.
pub type Inventories = BTreeMap<NodeId, Option<Inventory>>;

/// One host's copy of an instance's own disk, or of a local volume.
#[derive(Debug, Clone)]
pub struct HeldCopy {
    pub disk: Origin,
    /// A volume has no placement, so its epoch is 0.
    pub epoch: PlacementEpoch,
    pub size: Mib,
    pub lineage: Option<Lineage>,
    /// The host has only the record of an instance that boots from this volume.
    pub root_volume: Option<VolumeId>,
}

/// Fetches the inventories of these hosts.
pub async fn ask(context: &Context, hosts: impl IntoIterator<Item = NodeId>) -> Inventories {
    let list = |node| async move {
        let inventory = context.agents.inventory(node, String::new()).await;
        (node, inventory.ok())
    };
    let asking = futures::stream::iter(Vec::from_iter(hosts)).map(list);
    asking.buffer_unordered(HOSTS_AT_ONCE).collect().await
}

/// Returns the copies in a host's inventory.
pub fn held(inventory: &Inventory) -> impl Iterator<Item = HeldCopy> {
    let own_disks = inventory.instances.iter().filter_map(own_disk);
    let volumes = inventory.volumes.iter().filter_map(|held| {
        Some(HeldCopy {
            disk: Origin::Volume(held.volume_id.parse().ok()?),
            epoch: PlacementEpoch(0),
            size: Mib(held.size_mib),
            lineage: held.lineage.as_ref().map(Lineage::from),
            root_volume: None,
        })
    });
    own_disks.chain(volumes)
}

/// Returns the copy of an instance's own disk, unless the host has only its directory.
fn own_disk(held: &HeldInstance) -> Option<HeldCopy> {
    let copy = HeldCopy {
        disk: Origin::Instance(held.instance_id.parse().ok()?),
        epoch: PlacementEpoch(held.placement_epoch),
        size: Mib(held.disk_mib),
        lineage: held.lineage.as_ref().map(Lineage::from),
        root_volume: held.root_volume_id.parse().ok(),
    };
    (!held.lacks_disk).then_some(copy)
}

/// Returns a displaced instance whose host was lost between a move's switch and its finish. The
/// switch has given it its last placement, and so proves that the copy is complete.
fn arrived(inventory: &Inventory, record: &Displaced) -> Option<HeldCopy> {
    let mut incoming = inventory.incoming.iter().filter_map(own_disk);
    incoming.find(|copy| copy.disk == record.disk && copy.epoch == record.last_epoch)
}

pub fn find(inventory: &Inventory, disk: Origin) -> Option<HeldCopy> {
    held(inventory).find(|copy| copy.disk == disk)
}

/// Returns the host on which the state places a disk.
pub fn home(state: &State, disk: Origin) -> Option<NodeId> {
    match disk {
        Origin::Instance(id) => Some(state.instances.get(&id)?.node),
        Origin::Volume(id) => state.volumes.get(&id)?.node,
    }
}

/// Returns how a host's copy relates to the one in use. The result is `None` if there is no such
/// copy, because its host lacks it or was removed.
pub fn relation(
    state: &State,
    inventories: &Inventories,
    node: NodeId,
    copy: &HeldCopy,
) -> Option<Relation> {
    let inventory_of = |node| inventories.get(&node)?.as_ref();
    let home = home(state, copy.disk)?;
    if state.nodes.get(&home)?.trust.gone {
        return None;
    }
    let Some(inventory) = inventory_of(home) else {
        return Some(Relation::Unknown);
    };
    let in_use = find(inventory, copy.disk)?;
    // An instance that boots from a volume is as new as that volume.
    let lineage_on = |node, copy: &HeldCopy| match copy.root_volume {
        Some(id) => find(inventory_of(node)?, Origin::Volume(id))?.lineage,
        None => copy.lineage.clone(),
    };
    Some(lineage::compare(
        lineage_on(node, copy).as_ref(),
        lineage_on(home, &in_use).as_ref(),
    ))
}

/// Returns the disks that a host has had or should have, and that its inventory lacks.
pub fn lacking(state: &State, node: NodeId, inventory: &Inventory) -> Vec<Origin> {
    let is_current = |copy: &HeldCopy| match copy.disk {
        Origin::Instance(id) => {
            let instance = state.instances.get(&id);
            instance.is_some_and(|instance| copy.epoch >= instance.epoch)
        }
        Origin::Volume(_) => true,
    };
    let present = BTreeSet::from_iter(held(inventory).filter(is_current).map(|copy| copy.disk));
    let expected = loss::expected_on(state, node).chain(loss::missing_on(state, node));
    expected.filter(|disk| !present.contains(disk)).collect()
}

/// Returns the other reachable hosts on which the state places the disks in this host's inventory.
pub fn other_homes(state: &State, node: NodeId, inventory: &Inventory) -> BTreeSet<NodeId> {
    let homes = held(inventory).filter_map(|copy| home(state, copy.disk));
    let is_reachable = |home: &NodeId| state.nodes.get(home).is_some_and(|host| host.reachable);
    homes
        .filter(|home| *home != node && is_reachable(home))
        .collect()
}

/// Returns a displaced instance whose disk's file is gone. Nothing of it can be kept, and no other
/// step would remove its directory.
fn without_disk(inventory: &Inventory, record: &Displaced) -> Option<DisplacedFrom> {
    let mut empty = inventory.instances.iter().filter(|held| held.lacks_disk);
    let held = empty.find(|held| held.instance_id == record.disk.to_string())?;
    Some(DisplacedFrom {
        node: record.node,
        disk: record.disk,
        epoch: PlacementEpoch(held.placement_epoch),
    })
}

/// Returns the command that ends a host's inspection, with the displaced disks and stray copies
/// that its inventory lists.
pub fn inspection(
    state: &State,
    node: NodeId,
    inventories: &Inventories,
    mut new_id: impl FnMut() -> VolumeId,
) -> Command {
    let inventory = inventories.get(&node).and_then(Option::as_ref);
    let on_host = inventory.into_iter().flat_map(held);
    let on_host = BTreeMap::from_iter(on_host.map(|copy| (copy.disk, copy)));
    let tracks_copies = version::current(state) >= version::V4;
    let mut found = Vec::new();
    let mut copies = Copies {
        as_of: state.index,
        ..Copies::default()
    };
    let is_spare = |copy: &HeldCopy| {
        home(state, copy.disk) != Some(node)
            && relation(state, inventories, node, copy).is_some_and(Relation::is_superseded)
    };
    for record in displaced::expected_on(state, node) {
        let arrival = inventory.and_then(|inventory| arrived(inventory, record));
        let Some(copy) = on_host.get(&record.disk).or(arrival.as_ref()) else {
            let is_elsewhere = home(state, record.disk) != Some(node);
            let inventory = inventory.filter(|_| is_elsewhere);
            let empty = inventory.and_then(|inventory| without_disk(inventory, record));
            copies.superseded.extend(empty);
            continue;
        };
        let from = DisplacedFrom {
            node: record.node,
            disk: record.disk,
            epoch: copy.epoch,
        };
        // A host's own record is also made on request, and a copy that was asked for is kept.
        match tracks_copies && record.node != node && is_spare(copy) {
            true => copies.superseded.push(from),
            false => found.push((from, new_id())),
        }
    }
    // A spare copy must not hold up a recovery when the one in use is lost.
    let strays = on_host.values();
    let strays = strays.filter(|copy| stray::is_stray(state, node, copy.disk) && !is_spare(copy));
    copies.strays = strays.map(|copy| copy.disk).take(STRAYS_MAX).collect();
    Command::InspectNode(InspectNode {
        node,
        found,
        copies: tracks_copies.then_some(copies),
    })
}

/// Returns the command that drops the stray copies which a host no longer has, if there are any.
/// `state` must be older than the inventory.
pub fn without_vanished_strays(
    state: &State,
    host: &Node,
    inventory: &Inventory,
) -> Option<Command> {
    let present = BTreeSet::from_iter(held(inventory).map(|copy| copy.disk));
    let (strays, vanished): (Vec<_>, Vec<_>) =
        stray::on(state, host).partition(|disk| present.contains(disk));
    if vanished.is_empty() {
        return None;
    }
    Some(Command::InspectNode(InspectNode {
        node: host.facts.id,
        found: Vec::new(),
        copies: Some(Copies {
            superseded: Vec::new(),
            strays,
            as_of: state.index,
        }),
    }))
}

#[cfg(test)]
mod test {
    use nube_types::{InstanceId, ProjectId, TimestampMs};

    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, name};

    #[test]
    fn a_stray_copy_is_forgotten_once_its_host_lacks_it() {
        let (mut cluster, node) = (ClusterFixture::new(), NodeId(2));
        let ids = ["kept", "removed"].map(|called| cluster.launch(called, 1, NETWORK, &[]));
        cluster.raise_version(version::V4);
        let strays = stray::Strays {
            index: 0,
            disks: ids.map(Origin::Instance).to_vec(),
        };
        let nodes = &mut cluster.state.nodes;
        assert!(nodes.update(&node, |host| host.strays = Some(Box::new(strays))));
        let inventory = Inventory {
            instances: vec![HeldInstance {
                instance_id: ids[0].to_string(),
                ..HeldInstance::default()
            }],
            ..Inventory::default()
        };
        let review = |state: &State| {
            without_vanished_strays(state, state.nodes.get(&node).expect("a host"), &inventory)
        };

        let command = review(&cluster.state).expect("one copy is gone");
        cluster.done(command);
        let is_recorded = |id| stray::holder(&cluster.state, Origin::Instance(id)).is_some();
        assert_eq!(ids.map(is_recorded), [true, false]);
        assert!(review(&cluster.state).is_none());
    }

    #[test]
    fn an_unfinished_move_leaves_a_displaced_disk_only_after_its_switch() {
        let (node, instance) = (NodeId(1), InstanceId(7));
        let mut state = ClusterFixture::new().state;
        state.displaced.put(Displaced {
            node,
            disk: Origin::Instance(instance),
            project: ProjectId(1),
            name: name("web"),
            size: Mib(1024),
            content: None,
            image: None,
            boot: None,
            at: TimestampMs(0),
            last_epoch: PlacementEpoch(2),
        });
        let found_epochs = |placement_epoch| {
            let inventory = Inventory {
                incoming: vec![HeldInstance {
                    instance_id: instance.to_string(),
                    placement_epoch,
                    ..HeldInstance::default()
                }],
                ..Inventory::default()
            };
            let inventories = Inventories::from([(node, Some(inventory))]);
            match inspection(&state, node, &inventories, || VolumeId(9)) {
                Command::InspectNode(inspected) => {
                    Vec::from_iter(inspected.found.iter().map(|(from, _)| from.epoch.0))
                }
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(found_epochs(2), [2]);
        assert!(found_epochs(3).is_empty());
    }
}
