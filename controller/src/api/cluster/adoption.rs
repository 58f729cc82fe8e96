//! Lists, adopts and discards what hosts have and the state does not place on them. Hosts are asked
//! each time, so their inventories never enter the Raft log.

pub mod compare;
mod image;
pub mod instance;

use nube_proto::agent::v1::{HeldInstance, HeldVolume, Inventory};
use nube_proto::v1;
use nube_state::billing::account;
use nube_state::command::{AdoptVolume, CreateVolume, DiscardDisk};
use nube_state::identity::child;
use nube_state::storage::backup::Origin;
use nube_state::storage::stray;
use nube_state::storage::volume::{Backend, Content};
use nube_state::{Command, Refusal, State};
use nube_types::limits::{VOLUME_IOPS, VOLUME_MIB_PER_S};
use nube_types::lineage::Relation;
use nube_types::{Mib, NodeId, PlacementEpoch, ProjectId, VolumeId};
use tonic::{Request, Status};

use crate::agents::copies::{self, HeldCopy, Inventories};
use crate::api::mutate::{self, Applied, mutate};
use crate::api::{resolve, warning};
use crate::context::Context;
use crate::wire::{field, status};

const LISTED_MAX: usize = 1_000;

/// Lists the differences between the state and the disks that the hosts have.
pub async fn differences(context: &Context) -> Result<v1::ListDifferencesResponse, Status> {
    let before = context.read().await?;
    let inventories = copies::ask(context, before.hosts().map(|host| host.facts.id)).await;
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

/// Refuses the fields that have no effect on a copy that becomes a volume.
fn check_options(request: &v1::AdoptDiskRequest) -> Result<(), Status> {
    let rule = "not together with `as_volume`";
    if request.as_volume && !request.name.is_empty() {
        return Err(status::invalid("name", rule));
    }
    if request.as_volume && request.file_system {
        return Err(status::invalid("file_system", rule));
    }
    Ok(())
}

/// Warns if the host is oversold. An adoption is not refused for that, because the guest is there.
fn review(request: &v1::AdoptDiskRequest, applied: &Applied<'_>) {
    let host = resolve::node(applied.state, &request.node).ok();
    if let Some(host) = host.filter(|host| host.oversold) {
        warning::add(format!(
            "host {} now promises more than it has; move or stop some of its guests",
            host.facts.name
        ));
    }
}

/// Records in the state an instance or a volume that a host has.
pub async fn adopt(
    context: &Context,
    request: Request<v1::AdoptDiskRequest>,
) -> Result<(), Status> {
    let (permit, change) = mutate::take(request)?;
    let change = change.reviewed_by(review);
    check_options(&change)?;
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
    if change.as_volume {
        let keep = |state: &State| keep_command(state, (node, disk, &inventory), permit.project);
        return mutate(context, &change, &permit, keep).await.map(drop);
    }
    // Adopting an instance also adopts the volumes that moved with it, so a volume may already be
    // recorded on this host. Nothing is left to do then.
    if let Origin::Volume(id) = disk
        && let Some(volume) = context.read().await?.volumes.get(&id)
        && volume.node == Some(node)
        && volume.is_filled
        && !volume.is_missing
    {
        return change.end_dry_run();
    }
    let command = |state: &State| match disk {
        Origin::Instance(id) => {
            let place = (node, id, &inventory);
            let instance = held_instance(&inventory, disk)?;
            let adopt = instance::command(state, &context.secret(), place, instance, &change.name)?;
            if adopt.new.is_some() && instance.has_segments {
                warning::add(
                    "it is in no lab and on no segment now; stop it, and give it each further interface again with `cloudctl segment plug`",
                );
            }
            if let Some(image) = &adopt.new_image {
                warning::add(format!(
                    "its image is newer than the backup, and is now `{}` of project {}; if that \
                     shows as damaged, copy its files back as docs/operations/backup-restore.md describes",
                    image.name,
                    account::project_name(state, image.project)
                ));
            }
            Ok(Command::AdoptInstance(adopt.into()))
        }
        Origin::Volume(id) => {
            volume_command(state, (node, id, &inventory), permit.project, &change)
        }
    };
    let adopted = mutate(context, &change, &permit, command).await;
    adopted.map(drop).map_err(|error| {
        let held = held_instance(&inventory, disk).ok();
        let advice = quota_advice(&context.views.now(), held, permit.project);
        status::with_quota_advice(error, &advice)
    })
}

/// Returns how to raise the quota of the instance's project, or else that of `project`.
fn quota_advice(state: &State, held: Option<&HeldInstance>, project: ProjectId) -> String {
    let network = held.and_then(|held| state.networks.get(&held.network_id.parse().ok()?));
    let project = network.map_or(project, |network| network.project);
    let name = account::project_name(state, project);
    let command = match child::parent_of(state, project) {
        Some(parent) => {
            let parent_name = account::project_name(state, parent);
            format!("child update {name} --project {parent_name}")
        }
        None => format!("project quota {name}"),
    };
    format!(
        "`cloudctl {command}` raises it with --instances, --vcpus, --memory-mib and --disk-mib; \
         then adopt it again"
    )
}

/// Returns the command that turns a host's copy into a volume. If the state does not know the
/// instance, `project` gets the volume.
fn keep_command(
    state: &State,
    (node, disk, inventory): (NodeId, Origin, &Inventory),
    project: ProjectId,
) -> Result<Command, Status> {
    let unknown = match disk {
        Origin::Instance(id) if state.instances.get(&id).is_none() => {
            let held = held_instance(inventory, disk)?;
            Some(instance::unknown(state, project, id, held)?)
        }
        Origin::Instance(_) | Origin::Volume(_) => None,
    };
    let copy = copies::find(inventory, disk).ok_or_else(|| absent(disk))?;
    Ok(Command::KeepCopy(node, disk, copy.size, unknown))
}

/// Returns the command that adopts a host's copy of a volume. An unknown one joins `project`.
fn volume_command(
    state: &State,
    (node, id, inventory): (NodeId, VolumeId, &Inventory),
    project: ProjectId,
    change: &v1::AdoptDiskRequest,
) -> Result<Command, Status> {
    let volume = held_volume(inventory, Origin::Volume(id))?;
    let name = Some(change.name.as_str()).filter(|name| !name.is_empty());
    let new = CreateVolume {
        id,
        project,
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

/// Returns why the discard of a stray copy may lose data, or `None` if it cannot.
fn why_indispensable(
    state: &State,
    inventories: &Inventories,
    node: NodeId,
    copy: &HeldCopy,
) -> Option<&'static str> {
    let root_volume = copy.root_volume.and_then(|id| state.volumes.get(&id));
    // The data of an instance that boots from shared storage is on no host.
    let is_only_a_record = root_volume.is_some_and(|volume| volume.backend.is_shared());
    let home = copies::home(state, copy.disk);
    let is_home_silent = home
        .and_then(|home| inventories.get(&home)?.as_ref())
        .is_none();
    Some(match copies::relation(state, inventories, node, copy) {
        Some(Relation::Same | Relation::Older) => return None,
        Some(Relation::Unknown) if is_only_a_record => return None,
        Some(Relation::Unknown) if is_home_silent => {
            "may be the newest copy, because the host of the one in use does not answer"
        }
        Some(Relation::Unknown) => {
            "may be the newest copy, because it cannot be compared with the one in use"
        }
        Some(Relation::Newer) => "is the newest copy",
        Some(Relation::Diverged) => "has data that the copy in use lacks",
        None => "is the only copy",
    })
}

/// Refuses the discard of a stray copy, unless the one in use is known to have all of its data.
async fn check_dispensable(
    context: &Context,
    state: &State,
    (node, inventory): (NodeId, Inventory),
    copy: &HeldCopy,
) -> Result<(), Status> {
    let mut inventories = copies::ask(context, copies::home(state, copy.disk)).await;
    inventories.insert(node, Some(inventory));
    let Some(risk) = why_indispensable(state, &inventories, node, copy) else {
        return Ok(());
    };
    let why = format!("{risk}; keep it with `cloudctl cluster adopt`, or add --force");
    let refusal = Refusal::blocked(copy.disk.kind(), copy.disk, why);
    Err(status::from_refusal(&refusal))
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
    let state = context.read().await?;
    // Only instances have a placement epoch. For a volume, the lookup only checks that it exists.
    let held_epoch = match disk {
        Origin::Instance(_) => held_instance(&inventory, disk).map(|held| held.placement_epoch),
        Origin::Volume(_) => held_volume(&inventory, disk).map(|_| 0),
    };
    let epoch = PlacementEpoch(held_epoch?);
    if let Some(copy) = copies::find(&inventory, disk)
        && stray::is_stray(&state, node, disk)
        && !change.force
    {
        check_dispensable(context, &state, (node, inventory), &copy).await?;
    }
    let command = |_: &State| Ok(Command::DiscardDisk(DiscardDisk { node, disk, epoch }));
    mutate(context, &change, &permit, command).await.map(drop)
}

#[cfg(test)]
mod test {
    use nube_types::lineage::Lineage;

    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK};

    #[tokio::test]
    async fn an_adoption_warns_only_of_an_oversold_host() {
        let mut cluster = ClusterFixture::new();
        cluster.launch("server", 1, NETWORK, &[]);
        cluster.done(Command::RegisterNode(nube_state::NodeFacts {
            agent_epoch: 2,
            memory: Mib(1),
            ..crate::fixture::facts(NodeId(1))
        }));
        let applied = Applied {
            state: &cluster.state,
            project: crate::fixture::PROJECT,
            outcome: &nube_state::Outcome::Done,
        };
        for (node, is_oversold) in [("node-1", true), ("node-2", false)] {
            let request = v1::AdoptDiskRequest {
                node: node.to_owned(),
                ..Default::default()
            };
            let call = async {
                review(&request, &applied);
                Ok::<_, Status>(tonic::codegen::http::Response::new(()))
            };
            let response = warning::attach(call).await.expect("a response");
            assert_eq!(!response.headers().is_empty(), is_oversold, "{node}");
        }
    }

    #[test]
    fn a_copy_that_becomes_a_volume_takes_no_name() {
        let mut request = v1::AdoptDiskRequest {
            name: "kept".to_owned(),
            ..Default::default()
        };
        check_options(&request).expect("an adoption takes a name");
        request.as_volume = true;
        let refusal = check_options(&request).expect_err("it would be ignored");
        assert!(refusal.message().starts_with("name: "), "{refusal}");
    }

    #[test]
    fn a_stray_copy_is_dispensable_only_if_the_one_in_use_is_known_to_have_its_data() {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("web", 1, NETWORK, &[]);
        let inventory = |marks: &[u64]| {
            let extend = |lineage, mark: &u64| Some(Lineage::extended(lineage, *mark));
            let held = HeldInstance {
                instance_id: id.to_string(),
                lineage: marks.iter().fold(None, extend).map(Into::into),
                ..HeldInstance::default()
            };
            Inventory {
                instances: vec![held],
                ..Inventory::default()
            }
        };
        let stray = inventory(&[7, 8]);
        let copy = copies::find(&stray, Origin::Instance(id)).expect("it is listed");
        let why = |at_home: Option<Inventory>| {
            let inventories =
                Inventories::from([(NodeId(1), at_home), (NodeId(2), Some(stray.clone()))]);
            why_indispensable(&cluster.state, &inventories, NodeId(2), &copy)
        };
        assert_eq!(why(Some(inventory(&[7, 8]))), None);
        assert_eq!(why(Some(inventory(&[7, 8, 9]))), None);
        for (at_home, cause) in [
            (None, "does not answer"),
            (Some(inventory(&[])), "cannot be compared"),
            (Some(inventory(&[7])), "is the newest copy"),
            (Some(Inventory::default()), "is the only copy"),
        ] {
            let why = why(at_home).expect(cause);
            assert!(why.contains(cause), "{why}");
        }
    }
}
