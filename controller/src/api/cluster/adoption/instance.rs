//! Builds the adoption of an instance from what its host has recorded about it.

use nube_proto::agent::v1::{HeldInstance, Inventory};
use nube_state::cluster::adoption::NewRecord;
use nube_state::cluster::version;
use nube_state::command::{AdoptInstance, LaunchInstances, LaunchOptions, NewInstance};
use nube_state::identity::{child, ssh_key};
use nube_state::storage::stray::UnknownInstance;
use nube_state::storage::volume;
use nube_state::{HostFailurePolicy, HostNeeds, Image, Network, State};
use nube_types::VolumeId;
use nube_types::hardware::Hardware;
use nube_types::limits::USER_DATA_BYTES_MAX;
use nube_types::{InstanceId, Labels, Mib, NodeId, PlacementEpoch, ProjectId, ssh};
use tonic::Status;

use super::compare::is_image_of;
use super::image::from_host;
use crate::auth::secret::{self, Secret};
use crate::wire::{field, status};

/// The MTUs that a host may report for a guest: from the minimum of IPv6 to jumbo frames.
const MTU_RANGE: std::ops::RangeInclusive<u32> = 1280..=9000;

fn refuse(id: InstanceId, reason: &str) -> Status {
    status::precondition("CONFLICT", format!("instance `{id}` {reason}"))
}

/// Builds the command. If `name` is empty, a new record takes the instance's host name.
pub fn command(
    state: &State,
    secret: &Secret,
    (node, id, inventory): (NodeId, InstanceId, &Inventory),
    held: &HeldInstance,
    name: &str,
) -> Result<AdoptInstance, Status> {
    let recorded = state.instances.get(&id);
    let network = held.network_id.parse().ok();
    let network = recorded.map(|instance| instance.network).or(network);
    let network = network.and_then(|id| state.networks.get(&id));
    let network = network.ok_or_else(|| {
        let why = "is in a network that was created after the backup; keep its disk with \
                   `--as-volume --project PROJECT`";
        refuse(id, why)
    })?;
    let recorded_image = recorded.and_then(|instance| state.images.get(&instance.image));
    let known_image = image(state, network.project, recorded_image, held);
    let new_image = match known_image {
        Some(_) => None,
        None => from_host(state, (network.project, id), recorded_image, held)?,
    };
    let image = known_image.or(new_image.as_ref()).ok_or_else(|| {
        let way_out = match recorded {
            Some(instance) if instance.node == node => "rebuild the instance, which erases its disk",
            Some(_) => "keep its disk with `--as-volume`",
            None => "keep its disk with `--as-volume --project PROJECT`",
        };
        let why = "is based on an image that its project lacks; finish the cluster's upgrade, import \
                   that image again";
        refuse(id, &format!("{why}, or {way_out}"))
    })?;
    let is_held = |id: &_| {
        let mut volumes = inventory.volumes.iter();
        volumes.any(|volume| volume.volume_id.parse().ok().as_ref() == Some(id))
    };
    let volumes = volume::last_of_instance(state, id).map(|volume| volume.id);
    let new = || {
        let name = if name.is_empty() {
            &held.hostname
        } else {
            name
        };
        let own_secret = secret.with_host_key(id, &held.ssh_host_public_key);
        let host_key = own_secret
            .unwrap_or_else(|| secret.first())
            .ssh_host_key(id);
        let new = NewInstance {
            id,
            name: field::host_name("name", name)?,
            node,
            ssh_host_public_key: secret::public_text(&host_key),
            explanation: None,
        };
        record(state, secret, (network, image), held, new)
    };
    Ok(AdoptInstance {
        node,
        id,
        epoch: PlacementEpoch(held.placement_epoch),
        image: image.id,
        disk: Mib(held.disk_mib),
        is_running: held.running,
        volumes: volumes.filter(is_held).collect(),
        new: recorded.is_none().then(new).transpose()?,
        new_image: new_image.as_ref().map(|image| image.spec.clone()),
    })
}

/// Describes an instance that the state does not know, so that its disk becomes a volume of `project`.
pub fn unknown(
    state: &State,
    project: ProjectId,
    id: InstanceId,
    held: &HeldInstance,
) -> Result<UnknownInstance, Status> {
    if held.has_root_volume || held.lacks_disk {
        let why = "has no disk of its own to keep; adopt its volumes, if it has any, and remove it \
                   with `cloudctl cluster discard`";
        return Err(refuse(id, why));
    }
    Ok(UnknownInstance {
        project,
        name: field::name("name", &held.hostname)?,
        image: image(state, project, None, held).map(|image| image.id),
        epoch: PlacementEpoch(held.placement_epoch),
    })
}

/// Finds the image whose files the instance's disk is based on. Images with equal files may differ
/// in their settings, so the image that the state records for the instance comes first.
fn image<'a>(
    state: &'a State,
    project: ProjectId,
    recorded_image: Option<&'a Image>,
    held: &HeldInstance,
) -> Option<&'a Image> {
    // The parent may have made one of its images the class's template after the backup.
    let parent =
        child::parent_of(state, project).filter(|_| version::current(state) >= version::V4);
    let is_of_parent = |image: &Image| Some(image.spec.project) == parent && !image.deleted;
    let others = state
        .images
        .iter()
        .filter(|image| image.is_for(state, project) || is_of_parent(image));
    recorded_image
        .into_iter()
        .chain(others)
        .find(|image| is_image_of(image, held))
}

/// Builds the record of an instance that the state does not know.
fn record(
    state: &State,
    secret: &Secret,
    (network, image): (&Network, &Image),
    held: &HeldInstance,
    new: NewInstance,
) -> Result<NewRecord, Status> {
    let id = new.id;
    let project = network.project;
    let root = root_volume(id, held)?;
    let size = size(state, image, held).map_err(|why| refuse(id, &why))?;
    let malformed = || refuse(id, "has a malformed record on its host");
    let reported = held.hardware.unwrap_or_default();
    let hardware = Hardware {
        version: reported.version,
        devices: reported.devices().map_err(|_| malformed())?,
    };
    let is_valid = (1..=nube_types::hardware::VERSION_LATEST).contains(&hardware.version);
    if !is_valid || held.user_data.len() > USER_DATA_BYTES_MAX {
        return Err(malformed());
    }
    let has_key = |line: &str| {
        held.authorized_keys
            .iter()
            .any(|key| ssh::marker(key) == ssh::marker(line))
    };
    let keys = ssh_key::of_project(state, project).filter(|key| has_key(&key.public_key));
    let launch = LaunchInstances {
        // Only a launch with a list of segments is confined. The host knows no ids of segments.
        segments: held.confined.then(Vec::new),
        project,
        instance_type: size.name.clone(),
        image: image.id,
        ssh_keys: keys.map(|key| key.id).collect(),
        user_data_sealed: secret.seal(project, &held.user_data),
        labels: Labels::new(),
        instances: vec![new],
        if_revision: None,
        on_host_failure: HostFailurePolicy::Keep,
        needs: HostNeeds::default(),
        network: Some(network.id),
        subnet: None,
        address: Some(field::ipv4("address", &held.address)?.to_bits()),
        security_groups: Vec::new(),
        image_named: None,
        options: Some(LaunchOptions {
            disk: Some(Mib(held.disk_mib)),
            public_address: Some(false),
            is_confined: held.confined,
            devices: (!image.is_for_containers()).then_some(hardware.devices),
            ..LaunchOptions::default()
        }),
        expose: None,
        new_volumes: None,
        sleep_policy: None,
    };
    Ok(NewRecord {
        root,
        launch,
        mtu: Some(held.mtu)
            .filter(|mtu| *mtu != nube_types::limits::GUEST_MTU && MTU_RANGE.contains(mtu)),
        prefix: held
            .ipv6_address
            .parse()
            .ok()
            .map(nube_types::net::PublicPrefix::containing),
        mac: held.mac_address[..].try_into().map_err(|_| malformed())?,
        hardware,
    })
}

/// Returns the volume that the instance boots from, if any. An older agent does not report its id.
fn root_volume(id: InstanceId, held: &HeldInstance) -> Result<Option<VolumeId>, Status> {
    let root = held.root_volume_id.parse().ok();
    let why = "boots from a volume; upgrade its host's agent, or discard it and adopt that volume";
    match held.has_root_volume && root.is_none() {
        true => Err(refuse(id, why)),
        false => Ok(root),
    }
}

/// Returns the type with the instance's vCPUs and memory whose disk comes closest from below.
fn size<'a>(
    state: &'a State,
    image: &Image,
    held: &HeldInstance,
) -> Result<&'a nube_state::InstanceType, String> {
    let vcpus = held.vcpus;
    let memory = Mib(held.memory_mib);
    let sizes = state.instance_types.iter().filter(|size| {
        (size.vcpus, size.memory) == (vcpus, memory)
            && size.for_containers == image.is_for_containers()
            && size.disk.0 <= held.disk_mib
    });
    sizes
        .max_by_key(|size| size.disk)
        .ok_or_else(|| format!("needs a type with {vcpus} vCPUs and {memory}; create one"))
}

#[cfg(test)]
mod test {
    use nube_proto::v1;
    use nube_state::{Command, NodeFacts};
    use nube_types::ability::Abilities;

    use super::*;
    use crate::fixture::{self, ClusterFixture, NETWORK, PROJECT};

    #[test]
    fn the_disk_of_an_instance_in_an_unknown_network_can_be_kept() {
        let (state, id) = (ClusterFixture::new().state, InstanceId(7));
        let mut held = HeldInstance {
            hostname: "server".to_owned(),
            disk_sha256: hex::encode([1_u8; 32]),
            network_id: nube_types::NetworkId(77).to_string(),
            ..HeldInstance::default()
        };
        let (secret, inventory) = (Secret::new([1; 32]), Inventory::default());
        let adopt = command(&state, &secret, (NodeId(1), id, &inventory), &held, "");
        let refusal = adopt.expect_err("it has no network");
        assert!(refusal.message().contains("--as-volume"), "{refusal}");
        let kept = unknown(&state, PROJECT, id, &held).expect("it has a disk");
        assert_eq!((kept.name.as_str(), kept.image.is_some()), ("server", true));

        held.has_root_volume = true;
        let refusal = unknown(&state, PROJECT, id, &held).expect_err("it has no disk");
        assert!(refusal.message().contains("adopt its volumes"), "{refusal}");
    }

    #[test]
    fn an_instance_is_adopted_with_an_image_that_only_its_host_has() {
        let (mut cluster, node) = (ClusterFixture::new(), NodeId(1));
        let id = cluster.launch("server", node.0, NETWORK, &[]);
        cluster.raise_version(version::V4);
        let mut held = HeldInstance {
            placement_epoch: 2,
            disk_mib: cluster.instance(id).disk.0,
            disk_sha256: hex::encode([9_u8; 32]),
            ..HeldInstance::default()
        };
        let (secret, inventory) = (Secret::new([1; 32]), Inventory::default());
        let adopt = |state: &State, held: &HeldInstance| {
            command(state, &secret, (node, id, &inventory), held, "")
        };
        let refusal = adopt(&cluster.state, &held).expect_err("an older agent names no files");
        assert!(refusal.message().contains("erases its disk"), "{refusal}");

        held.image = Some(v1::Image {
            user: "user".to_owned(),
            disk: Some(v1::Blob {
                sha256: held.disk_sha256.clone(),
                size_bytes: 1,
            }),
            disk_format: v1::DiskFormat::Qcow2.into(),
            ..v1::Image::default()
        });
        let first = Command::AdoptInstance(adopt(&cluster.state, &held).expect("a command").into());
        assert_eq!(version::needed(&first), version::V4);
        cluster.done(first);
        let image = cluster.state.images.get(&cluster.instance(id).image);
        assert!(image.is_some_and(|image| is_image_of(image, &held)));
        let second = adopt(&cluster.state, &held).expect("a command");
        assert_eq!(second.new_image, None);
    }

    #[test]
    fn an_unknown_instance_without_a_way_out_gains_none() {
        const CARRIES_SEGMENTS: i32 = 6;
        let (mut cluster, node, id) = (ClusterFixture::new(), NodeId(1), InstanceId(7));
        cluster.raise_version(version::V4);
        cluster.done(Command::RegisterNode(NodeFacts {
            abilities: Some(Abilities::from_numbers([CARRIES_SEGMENTS])),
            ..fixture::facts(node)
        }));
        let other = cluster.launch("other", node.0, NETWORK, &[]);
        let other = cluster.instance(other);
        let held = HeldInstance {
            placement_epoch: 1,
            hostname: "router".to_owned(),
            vcpus: other.vcpus,
            memory_mib: other.memory.0,
            disk_mib: other.disk.0,
            disk_sha256: hex::encode([1_u8; 32]),
            network_id: NETWORK.to_string(),
            address: std::net::Ipv4Addr::from(other.address + 1).to_string(),
            mac_address: vec![0_u8; 6].into(),
            hardware: Some(other.hardware().into()),
            confined: true,
            ..HeldInstance::default()
        };

        let (secret, inventory) = (Secret::new([1; 32]), Inventory::default());
        let adopt = command(&cluster.state, &secret, (node, id, &inventory), &held, "");
        let adopt = Command::AdoptInstance(adopt.expect("a command").into());
        assert_eq!(version::needed(&adopt), version::V4);
        cluster.done(adopt);
        assert!(cluster.instance(id).is_confined());
    }
}
