//! Lists, adopts and discards what hosts have and the state does not place on them. Hosts are asked
//! each time, so their inventories never enter the Raft log.

mod compare;
mod instance;

use futures::StreamExt;
use nube_proto::agent::v1::{HeldInstance, HeldVolume, Inventory};
use nube_proto::v1;
use nube_state::command::{AdoptVolume, CreateVolume, DiscardDisk};
use nube_state::storage::backup::Origin;
use nube_state::storage::volume::{Backend, Content};
use nube_state::{Command, State};
use nube_types::limits::{VOLUME_IOPS, VOLUME_MIB_PER_S};
use nube_types::{Mib, NodeId, PlacementEpoch};
use tonic::{Request, Status};

use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::context::Context;
use crate::wire::{field, status};

const HOSTS_AT_ONCE: usize = 32;
const LISTED_MAX: usize = 1_000;

/// Lists the differences between the state and the disks that the hosts have.
pub async fn differences(context: &Context) -> Result<v1::ListDifferencesResponse, Status> {
    let before = context.read().await?;
    let hosts: Vec<NodeId> = before.hosts().map(|host| host.facts.id).collect();
    let ask = |node| async move {
        (
            node,
            context.agents.inventory(node, String::new()).await.ok(),
        )
    };
    let asking = futures::stream::iter(hosts).map(ask);
    let inventories: compare::Inventories = asking.buffer_unordered(HOSTS_AT_ONCE).collect().await;
    // List only differences from both states. Any other is a change made while hosts were asked.
    let earlier = compare::differences(&before, &inventories);
    let after = context.read().await?;
    let lasting = &compare::differences(&after, &inventories) & &earlier;
    let listed = lasting.iter().take(LISTED_MAX);
    Ok(v1::ListDifferencesResponse {
        differences: listed
            .map(|difference| difference.describe(&after, &inventories))
            .collect(),
        more: u32::try_from(lasting.len().saturating_sub(LISTED_MAX)).unwrap_or(u32::MAX),
    })
}

fn parse_disk(text: &str) -> Result<Origin, Status> {
    let text = text.trim();
    let parsed = text.parse().map(Origin::Instance);
    parsed
        .or_else(|_| text.parse().map(Origin::Volume))
        .map_err(|_| {
            let rule = "the id of an instance or a volume, from `cloudctl cluster differences`";
            status::invalid("disk", rule)
        })
}

fn absent(disk: Origin) -> Status {
    status::not_found(format!("{} on this host", disk.kind()), &disk.to_string())
}

fn held_instance(inventory: &Inventory, disk: Origin) -> Result<&HeldInstance, Status> {
    let id = disk.to_string();
    let instance = inventory
        .instances
        .iter()
        .find(|instance| instance.instance_id == id);
    instance.ok_or_else(|| absent(disk))
}

fn held_volume(inventory: &Inventory, disk: Origin) -> Result<&HeldVolume, Status> {
    let id = disk.to_string();
    let volume = inventory
        .volumes
        .iter()
        .find(|volume| volume.volume_id == id);
    if volume.is_none() && compare::ceph_images(inventory).any(|(id, _)| Origin::Volume(id) == disk)
    {
        let rule = "a Ceph image cannot be adopted or discarded; keep or remove it as \
                    docs/operations/backup-restore.md describes";
        return Err(status::invalid("disk", rule));
    }
    volume.ok_or_else(|| absent(disk))
}

/// Records in the state an instance or a volume that a host has.
pub async fn adopt(
    context: &Context,
    request: Request<v1::AdoptDiskRequest>,
) -> Result<(), Status> {
    let (permit, change) = mutate::take(request)?;
    let disk = parse_disk(&change.disk)?;
    if mutate::remembered(context, &change, &permit)
        .await?
        .is_some()
    {
        return Ok(());
    }
    let node = resolve::node(&*context.read().await?, &change.node)?
        .facts
        .id;
    let inventory = context.agents.inventory(node, disk.to_string()).await?;
    // Adopting an instance also adopts the volumes that moved with it, so a volume may already be
    // recorded on this host. Nothing is left to do then.
    if let Origin::Volume(id) = disk
        && let Some(volume) = context.read().await?.volumes.get(&id)
        && volume.node == Some(node)
        && volume.is_filled
    {
        return change.end_dry_run();
    }
    let command = |state: &State| match disk {
        Origin::Instance(id) => {
            let place = (node, id, &inventory);
            let instance = held_instance(&inventory, disk)?;
            let adopt = instance::command(state, &context.secret, place, instance, &change.name)?;
            Ok(Command::AdoptInstance(adopt.into()))
        }
        Origin::Volume(id) => {
            let volume = held_volume(&inventory, disk)?;
            let name = Some(change.name.as_str()).filter(|name| !name.is_empty());
            let new = CreateVolume {
                id,
                project: permit.project,
                name: field::name("name", name.unwrap_or(&format!("adopted-{}", id.hex())))?,
                size: Some(Mib(volume.size_mib)),
                backend: Backend::Local,
                image: None,
                backup: None,
                data_only: false,
                iops: VOLUME_IOPS,
                mib_per_s: VOLUME_MIB_PER_S,
            };
            Ok(Command::AdoptVolume(Box::new(AdoptVolume {
                node,
                id,
                size: Mib(volume.size_mib),
                content: match volume.file_system || change.file_system {
                    true => Content::Filesystem,
                    false => Content::Block,
                },
                new: state.volumes.get(&id).is_none().then_some(new),
            })))
        }
    };
    mutate(context, &change, &permit, command).await.map(drop)
}

/// Has a host delete a disk that the state does not place on it.
pub async fn discard(
    context: &Context,
    request: Request<v1::DiscardDiskRequest>,
) -> Result<(), Status> {
    let (permit, change) = mutate::take(request)?;
    let disk = parse_disk(&change.disk)?;
    if mutate::remembered(context, &change, &permit)
        .await?
        .is_some()
    {
        return Ok(());
    }
    let node = resolve::node(&*context.read().await?, &change.node)?
        .facts
        .id;
    let inventory = context.agents.inventory(node, String::new()).await?;
    // Only instances have a placement epoch. For a volume, the lookup only checks that it exists.
    let epoch = PlacementEpoch(match disk {
        Origin::Instance(_) => held_instance(&inventory, disk)?.placement_epoch,
        Origin::Volume(_) => held_volume(&inventory, disk).map(|_| 0)?,
    });
    let command = |_: &State| Ok(Command::DiscardDisk(DiscardDisk { node, disk, epoch }));
    mutate(context, &change, &permit, command).await.map(drop)
}
