//! Builds the desired state of a node. Secrets are added only here, so a guest's SSH host key and
//! user-data reach only the host that runs it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nube_proto::agent::v1::SavedMemory;
use nube_proto::agent::v1::{
    Desired, DesiredInstance, FurtherInterface, InstanceSpec, KeyChanges, Media, Port, WarmImages,
};
use nube_proto::machine;
use nube_state::cluster::node::device;
use nube_state::cluster::operation::moves;
use nube_state::cluster::version;
use nube_state::compute::instance::{keys, resize};
use nube_state::compute::lab;
use nube_state::compute::{hardware, instance_type};
use nube_state::network::subnet;
use nube_state::network::uplink;
use nube_state::storage::backup::Backup;
use nube_state::storage::loss::OwnDisk;
use nube_state::storage::snapshot::memory::{self, Memory};
use nube_state::storage::volume;
use nube_state::{Blob, DesiredState, Eviction, Image, Instance, Snapshot, State};
use nube_types::hardware::{Hardware, Os};
use nube_types::limits::LEASE_MS;
use nube_types::{InstanceId, NodeId};

use super::{cache, storage};
use crate::auth::secret;
use crate::auth::secret::Secret;
use crate::wire::convert;

/// Each boot snapshot takes a boot, and as much disk space as the guest has used of its memory.
const WARM_MAX: usize = 4;

/// The private SSH host keys in the last message to a node. Deriving one takes much longer than the
/// rest of an instance's specification.
pub type HostKeys = BTreeMap<InstanceId, String>;

/// The complete desired state of a node.
pub fn of_node(state: &State, secret: &Secret, keys: &mut HostKeys, node: NodeId) -> Desired {
    Desired {
        unlisted: Vec::new(),
        ..with_instances(state, secret, keys, node, all_ids(state, node))
    }
}

/// The desired state of a node, with only these of its instances.
pub(super) fn with_instances(
    state: &State,
    secret: &Secret,
    keys: &mut HostKeys,
    node: NodeId,
    ids: BTreeSet<InstanceId>,
) -> Desired {
    // Afterwards, `keys` holds only the keys of the instances in this message.
    let mut cached_keys = std::mem::take(keys);
    let mut with_key = |placed: &Instance| {
        let mut desired = instance(state, secret, placed);
        if let Some(spec) = &mut desired.spec {
            let derive =
                || secret::private_text(&secret.of_instance(placed).ssh_host_key(placed.id));
            spec.ssh_host_private_key = cached_keys.remove(&placed.id).unwrap_or_else(derive);
            keys.insert(placed.id, spec.ssh_host_private_key.clone());
        }
        desired
    };
    let (arriving, arriving_volumes) = storage::arriving(state, node);
    let mut desired = Desired {
        revision: state.index,
        fence_epoch: state.nodes.get(&node).map_or(0, |node| node.fence_epoch),
        volumes: storage::volumes(state, node, &arriving_volumes),
        moves: storage::moves(state, secret, node, &mut with_key),
        ..Desired::default()
    };
    for id in ids {
        let Some(listed) = Listed::find(state, node, &arriving, id) else {
            desired.unlisted.push(id.0);
            continue;
        };
        let message = match listed {
            Listed::Placed(instance) => with_key(instance),
            Listed::Evicted(evicted) => eviction(evicted),
        };
        let checksum = listed.checksum();
        desired.instances.push(DesiredInstance {
            checksum,
            ..message
        });
    }
    desired
}

/// The sum of the checksums of a node's instances.
pub(super) fn digest(state: &State, node: NodeId) -> u64 {
    let (arriving, _) = storage::arriving(state, node);
    let ids = all_ids(state, node).into_iter();
    let listed = ids.filter_map(|id| Listed::find(state, node, &arriving, id));
    listed.map(Listed::checksum).fold(0, u64::wrapping_add)
}

fn all_ids(state: &State, node: NodeId) -> BTreeSet<InstanceId> {
    let evicted = state.evictions_on(node).map(|eviction| eviction.instance);
    state
        .instances_on(node)
        .map(|instance| instance.id)
        .chain(evicted)
        .collect()
}

/// An entry in a node's list of instances.
#[derive(Clone, Copy)]
enum Listed<'a> {
    Placed(&'a Instance),
    Evicted(&'a Eviction),
}

impl<'a> Listed<'a> {
    fn find(
        state: &'a State,
        node: NodeId,
        arriving: &[InstanceId],
        id: InstanceId,
    ) -> Option<Self> {
        let is_here = |instance: &&Instance| {
            instance.node == node && instance.keeps_place() && !arriving.contains(&id)
        };
        let placed = state.instances.get(&id).filter(is_here).map(Self::Placed);
        placed.or_else(|| state.evictions.get(&(id, node)).map(Self::Evicted))
    }

    /// Hashes the fields whose changes a host must receive at once. The rest, such as the image's
    /// name or the type's limits, comes with the instance's next change.
    fn checksum(self) -> u64 {
        let text = match self {
            Self::Placed(instance) => {
                let keys = instance.key_changes.as_ref().map(|keys| keys.version);
                let order = (
                    instance.generation,
                    instance.desired,
                    instance.reboot_count,
                    instance.disk.0,
                    keys,
                );
                let media = instance
                    .media
                    .as_ref()
                    .map(|_| (instance.discs(), instance.boot_drive()));
                let sleep = instance
                    .sleep
                    .as_ref()
                    .map(|sleep| (&sleep.policy, sleep.pending, sleep.last.sequence));
                // An instance without the later fields keeps the checksum that 0.3.0 gives it.
                let queued = instance.queued_since.map_or("", |_| " held");
                let disk = if has_disk(instance) { " made" } else { "" };
                let timeout = convert::id_or_empty(instance.stop_timeout_s);
                let room = instance.room.as_ref().map_or(String::new(), |room| {
                    format!(" {} {}", room.is_held, room.granted_for)
                });
                format!(
                    "{} {} {} {order:?} {media:?} {sleep:?}{queued}{disk}{timeout}{room}",
                    instance.id, instance.epoch.0, instance.name
                )
            }
            Self::Evicted(eviction) => format!(
                "{} {} {}",
                eviction.instance, eviction.epoch.0, eviction.generation
            ),
        };
        cache::checksum(text.as_bytes())
    }
}

/// An instance that was moved off this node must be deleted there, including its disk.
fn eviction(eviction: &Eviction) -> DesiredInstance {
    DesiredInstance {
        instance_id: eviction.instance.to_string(),
        placement_epoch: eviction.epoch.0,
        generation: eviction.generation,
        state: convert::desired(DesiredState::Deleted).into(),
        force: true,
        ..DesiredInstance::default()
    }
}

fn has_disk(instance: &Instance) -> bool {
    instance.own_disk == Some(OwnDisk::Made)
}

fn instance(state: &State, secret: &Secret, instance: &Instance) -> DesiredInstance {
    let spec = match instance.desired {
        DesiredState::Deleted => None,
        _ => spec(state, secret, instance),
    };
    DesiredInstance {
        instance_id: instance.id.to_string(),
        placement_epoch: instance.epoch.0,
        generation: instance.generation,
        state: convert::desired(instance.desired_on_host()).into(),
        reboot_count: instance.reboot_count,
        force: instance.force,
        spec,
        on_host_failure: convert::host_failure(instance.on_host_failure).into(),
        checksum: 0,
        awaits_turn: instance.queued_since.is_some(),
        has_disk: has_disk(instance),
        stop_timeout_seconds: u32::try_from(instance.stop_grace_ms() / 1000).unwrap_or_default(),
        lease_extension_ms: instance.failover.map_or(0, |failover| {
            (u64::from(failover.delay_s) * 1000).saturating_sub(LEASE_MS)
        }),
        sleep: super::sleep::desired(state, secret, instance),
    }
}

/// An image for a host, and the `base_format` that goes with it.
pub fn image(image: &Image) -> (nube_proto::v1::Image, i32) {
    let mut message = convert::image(image);
    let base_format = match message.layer {
        Some(_) => std::mem::take(&mut message.disk_format),
        None => 0,
    };
    (message, base_format)
}

/// Returns the digests of the files on which the state takes the instance's disk to be based.
pub fn image_digests(state: &State, instance: &Instance) -> Vec<String> {
    let image = state.images.get(&instance.image).into_iter();
    let files = image.flat_map(|image| std::iter::once(&image.spec.disk).chain(&image.spec.layer));
    files.map(|file| hex::encode(file.sha256)).collect()
}

pub fn saved_memory(secret: &Secret, memory: &Memory) -> SavedMemory {
    SavedMemory {
        file: Some(convert::blob(&memory.file)),
        key: secret
            .generation(memory.generation)
            .memory_key(memory.key_id)
            .to_vec()
            .into(),
    }
}

/// The images that launches are likely to use: the newest versions of the public ones and the
/// default project's, if their guests can resume from a boot snapshot.
fn warm(state: &State) -> Vec<&Image> {
    let default = state.cluster.map(|cluster| cluster.default_project);
    let is_likely = |image: &&Image| {
        let is_offered = image.public || Some(image.spec.project) == default;
        is_offered && image.is_billed() && machine::can_wait(&image.spec.cmdline)
    };
    let mut images: Vec<&Image> = state.images.iter().filter(is_likely).collect();
    // Keep the newest edition of each name, and of those the most recently created.
    images.sort_by_key(|image| Reverse((image.spec.project, image.name(), image.edition)));
    images.dedup_by_key(|image| (image.spec.project, image.name().clone()));
    images.sort_by_key(|image| Reverse(image.created_at));
    images.truncate(WARM_MAX);
    images
}

/// A VM of each likely image, with the type that a launch gets by default.
pub fn warm_images(state: &State) -> WarmImages {
    let has_hardware = version::current(state) >= version::HARDWARE;
    let latest = |image: &Image| Hardware {
        version: hardware::latest_version(state),
        devices: image.devices(),
    };
    let spec = |likely: &Image| {
        let size = instance_type::default_for(state, likely)?;
        let (image, base_format) = image(likely);
        Some(InstanceSpec {
            vcpus: size.vcpus,
            memory_mib: size.memory.0,
            disk_mib: resize::disk_of(size, likely).0,
            image: Some(image),
            base_format,
            hardware: has_hardware.then(|| latest(likely).into()),
            without_nesting: size.without_nesting,
            port: Some(Port {
                mtu: uplink::current(state).guest_mtu(),
                ..Port::default()
            }),
            ..InstanceSpec::default()
        })
    };
    WarmImages {
        specs: warm(state).into_iter().filter_map(spec).collect(),
    }
}

/// Returns what a host needs to run the instance, or `None` if its image or network is missing.
fn spec(state: &State, secret: &Secret, instance: &Instance) -> Option<InstanceSpec> {
    let image = state.images.get(&instance.image)?;
    let network = state.networks.get(&instance.network)?;
    let user_data = secret.open(instance.project, &instance.user_data_sealed);
    if user_data.is_none() {
        tracing::error!(
            "user-data of {} was sealed with another secret",
            instance.id
        );
    }
    let (for_host, base_format) = self::image(image);
    let instance_subnet = subnet::around(state, network, instance.address);
    let range = instance_subnet.map_or(network.range(), |subnet| subnet.range);
    let root = volume::root_of(state, instance.id);
    let size = state.instance_types.get(&instance.instance_type);
    let limits = size.and_then(|size| size.disk_limits).unwrap_or_default();
    Some(InstanceSpec {
        hostname: instance.hostname().to_string(),
        project_id: instance.project.to_string(),
        vcpus: instance.vcpus,
        memory_mib: instance.memory.0,
        disk_mib: instance.disk.0,
        image: Some(for_host),
        base_format,
        root_volume_id: root.map(|volume| volume.id.to_string()).unwrap_or_default(),
        port: Some(Port {
            network_id: network.id.to_string(),
            network_number: network.number,
            address: std::net::Ipv4Addr::from(instance.address).to_string(),
            prefix_length: range.length().into(),
            gateway: subnet::gateway(range).to_string(),
            mac_address: convert::mac_text(instance.mac),
            mtu: instance.mtu(),
            confined: instance.is_confined(),
            ipv6_address: instance.ipv6().to_string(),
            network_name: network.name().to_owned(),
            // Only the imports of cluster versions 1 and 2 rename it. A guest that resumes from a
            // boot snapshot never does.
            is_eth0: image.spec.kernel.is_none()
                && image
                    .spec
                    .hints
                    .is_some_and(|hints| !hints.keeps_interface_name),
        }),
        authorized_keys: instance.authorized_keys.clone(),
        key_changes: instance.key_changes.as_ref().map(|changes| KeyChanges {
            version: changes.version,
            removed: changes.removed.iter().cloned().collect(),
            revoked: keys::revoked(state, instance.project).to_vec(),
        }),
        user_data: user_data.unwrap_or_default().into(),
        // `with_instances` sets the key.
        ssh_host_private_key: String::new(),
        // A boot snapshot has none of the host's devices.
        cold: instance.needs.cold == Some(true) || instance.device_need().is_some(),
        requires_kvm: !image.is_for_containers() && instance.needs.requires_kvm(),

        disk_iops: limits.iops,
        backup_index: pending_backup(state, instance).map(|backup| convert::blob(&backup.index)),
        disk_mib_per_second: limits.mib_per_s,
        without_nesting: size.is_some_and(|size| size.without_nesting),
        saved_memory: memory::pending(state, instance)
            .map(|memory| Box::new(saved_memory(secret, memory))),
        ..devices(state, secret, instance)
    })
}

/// The part of a specification that is about virtual hardware.
fn devices(state: &State, secret: &Secret, instance: &Instance) -> InstanceSpec {
    let boot = hardware::boot_of(state, instance);
    let interfaces = instance
        .interfaces()
        .iter()
        .enumerate()
        .map(|(position, interface)| FurtherInterface {
            name: instance.interface_name(position),
            mac_address: convert::mac_text(interface.mac),
        });
    let mut spec = InstanceSpec {
        hardware: instance.hardware.map(Into::into),
        uefi_variables: boot.uefi_variables.into(),
        disk_generation: instance.disk_generation.unwrap_or_default(),
        interfaces: interfaces.collect(),
        routed_interface: instance.routed_interface_name().unwrap_or_default(),
        pci_devices: device::of_instance(state, instance)
            .map(convert::room::offer)
            .collect(),
        network_admin: lab::settings::is_network_admin(state, instance),
        ..InstanceSpec::default()
    };
    if boot.devices.tpm.is_on() {
        spec.tpm_key = secret.tpm_key(instance.project).to_vec().into();
        spec.tpm_state = boot.tpm_state.into();
    }
    if boot.devices.os == Os::Windows {
        spec.password = secret.password(instance);
    }
    if instance.media.is_some() {
        let image = |id: Option<_>| state.images.get(&id?).map(convert::image);
        let discs = (0..).zip(instance.discs());
        spec.media = Some(Box::new(Media {
            discs: discs
                .filter_map(|(drive, id)| Some((drive, image(id)?.disk?)))
                .collect(),
            boot_drive: instance.boot_drive().map(Into::into),
            rescue: image(instance.rescue()),
        }));
    }
    spec
}

fn pending_backup<'a>(state: &'a State, instance: &Instance) -> Option<&'a Backup> {
    state.backups.get(&instance.pending_backup()?)
}

/// Whether the node needs the blob for an instance, a snapshot of one, a volume or a backup.
pub fn needs_blob(state: &State, node: NodeId, sha256: &[u8; 32]) -> bool {
    let snapshots = state.snapshots.iter().filter(|snapshot| {
        let instance = state.instances.get(&snapshot.instance);
        instance.is_some_and(|instance| instance.node == node && instance.keeps_place())
    });

    let incoming = moves::on_node(state, node)
        .filter_map(|(operation, ..)| state.instances.get(&operation.instance()?));
    let instances = Vec::from_iter(state.instances_on(node).chain(incoming));
    let backups = instances
        .iter()
        .filter_map(|instance| pending_backup(state, instance));
    let images = instances.iter().flat_map(|instance| instance.images());
    let images = images
        .map(|(id, _)| id)
        .chain(snapshots.map(Snapshot::image));
    let images = images.filter_map(|image| state.images.get(&image));
    let is_requested = |blob: &Blob| blob.sha256 == *sha256;
    images.flat_map(Image::blobs).any(is_requested)
        || backups.flat_map(Backup::blobs).any(is_requested)
        || storage::blobs(state, node).any(is_requested)
        || warm(state)
            .into_iter()
            .flat_map(Image::blobs)
            .any(is_requested)
}
