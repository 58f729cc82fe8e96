//! Builds the desired state of a node. Secrets are added only here, so a guest's SSH host key and
//! user-data reach only the host that runs it.

use std::collections::BTreeMap;

use nube_proto::agent::v1::{Desired, DesiredInstance, InstanceSpec, KeyChanges, Port};
use nube_state::instance::keys;
use nube_state::{DesiredState, Eviction, Instance, Snapshot, State};
use nube_types::{InstanceId, NodeId, net};

use crate::auth::secret;
use crate::auth::secret::Secret;
use crate::wire::convert;

/// MTU of guest interfaces. WireGuard takes 80 of the usual 1500 bytes and VXLAN 50. A larger value
/// would fragment packets between hosts.
pub const MTU: u32 = 1370;

/// The private SSH host keys of a node's last desired state. Deriving one takes much longer than the
/// rest of an instance's specification.
pub type HostKeys = BTreeMap<InstanceId, String>;

#[must_use]
pub fn of_node(state: &State, secret: &Secret, keys: &mut HostKeys, node: NodeId) -> Desired {
    let mut earlier = std::mem::take(keys);
    let instances = state.instances_on(node).map(|placed| {
        let mut desired = instance(state, secret, placed);
        if let Some(spec) = &mut desired.spec {
            let derive = || secret::private_text(&secret.ssh_host_key(placed.id));
            spec.ssh_host_private_key = earlier.remove(&placed.id).unwrap_or_else(derive);
            keys.insert(placed.id, spec.ssh_host_private_key.clone());
        }
        desired
    });
    let known = state.nodes.get(&node);
    Desired {
        revision: state.index,
        instances: instances
            .chain(state.evictions_on(node).map(eviction))
            .collect(),
        fence_epoch: known.map_or(0, |node| node.fence_epoch),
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

fn instance(state: &State, secret: &Secret, instance: &Instance) -> DesiredInstance {
    let spec = match instance.desired {
        DesiredState::Deleted => None,
        _ => spec(state, secret, instance),
    };
    DesiredInstance {
        instance_id: instance.id.to_string(),
        placement_epoch: instance.epoch.0,
        generation: instance.generation,
        state: convert::desired(instance.desired).into(),
        reboot_count: instance.reboot_count,
        force: instance.force,
        spec,
        on_host_failure: convert::host_failure(instance.on_host_failure).into(),
    }
}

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
    Some(InstanceSpec {
        hostname: instance.name.to_string(),
        project_id: instance.project.to_string(),
        vcpus: instance.vcpus,
        memory_mib: instance.memory.0,
        disk_mib: instance.disk.0,
        image: Some(convert::image(image)),
        port: Some(Port {
            network_id: network.id.to_string(),
            network_number: network.number,
            address: std::net::Ipv4Addr::from(instance.address).to_string(),
            prefix_length: network.prefix_length.into(),
            gateway: network.gateway().to_string(),
            mac_address: convert::mac_text(instance.mac),
            mtu: MTU,
            ipv6_address: net::address_v6(network.id, instance.address.into()).to_string(),
            network_name: network.name().to_owned(),
            // Guests of older images, and those resumed from a boot snapshot, keep their interface
            // name.
            is_eth0: image.spec.hints.is_some() && image.spec.kernel.is_none(),
        }),
        authorized_keys: instance.authorized_keys.clone(),
        key_changes: instance.key_changes.as_ref().map(|changes| KeyChanges {
            version: changes.version,
            removed: changes.removed.iter().cloned().collect(),
            revoked: keys::revoked(state, instance.project).to_vec(),
        }),
        user_data: user_data.unwrap_or_default().into(),
        // Set by `of_node`.
        ssh_host_private_key: String::new(),
        cold: instance.needs.cold == Some(true),
        requires_kvm: !image.is_for_containers() && instance.needs.requires_kvm(),
    })
}

/// Whether the image or a snapshot of an instance on this node uses the blob.
#[must_use]
pub fn needs_blob(state: &State, node: NodeId, sha256: &[u8; 32]) -> bool {
    let snapshots = state.snapshots.iter().filter(|snapshot| {
        let whose = state.instances.get(&snapshot.instance);
        whose.is_some_and(|instance| instance.node == node && instance.holds_place())
    });
    let images = state.instances_on(node).map(|instance| instance.image);
    images
        .chain(snapshots.map(Snapshot::image))
        .filter_map(|image| state.images.get(&image))
        .any(|image| image.blobs().any(|blob| blob.sha256 == *sha256))
}
