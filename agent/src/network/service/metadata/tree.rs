//! The paths and values below `meta-data/`: the applicable part of EC2's tree.
//!
//! No listing shows the path of the private host key, because cloud-init walks every listing and
//! stores the result in a world-readable file.

use std::collections::{BTreeMap, BTreeSet};

use nube_types::{ImageId, InstanceId};

use super::About;
use crate::guest::seed;
use crate::network::service::subnet_of;
use crate::network::spec::{ElasticTarget, NetworkSpec};

/// How long after boot the host key is served. Only early boot needs it, and any process in the
/// guest could request it.
pub const HOST_KEY_SHOWN_MS: u64 = 10 * 60 * 1_000;
const HOST_KEY: &str = "nube/ssh-host-key";

/// The value or the listing at a path below `meta-data/`.
pub fn get(about: &About<'_>, path: &str) -> Option<String> {
    if path == HOST_KEY {
        return host_key(about);
    }
    let leaves = leaves(about);
    if let Some(value) = leaves.get(path) {
        return Some(value.clone());
    }
    let directory = path.strip_suffix('/').unwrap_or(path);
    if directory == "public-keys" {
        return key_names(about);
    }
    let prefix = match directory {
        "" => String::new(),
        directory => format!("{directory}/"),
    };
    let children: BTreeSet<String> = leaves
        .keys()
        .filter_map(|leaf| leaf.strip_prefix(&prefix))
        .map(|rest| match rest.split_once('/') {
            Some((child, _)) => format!("{child}/"),
            None => rest.to_owned(),
        })
        .collect();
    (!children.is_empty()).then(|| Vec::from_iter(children).join("\n"))
}

/// The host key is served for ten minutes after boot. It is withheld if the boot time is unknown.
pub fn host_key(about: &About<'_>) -> Option<String> {
    let key = &about.guest.ssh_host_private_key;
    let young = about.run_age_ms.is_some_and(|age| age < HOST_KEY_SHOWN_MS);
    (young && !key.is_empty()).then(|| key.clone())
}

/// EC2 lists keys by number and name, not by paths.
fn key_names(about: &About<'_>) -> Option<String> {
    let count = seed::key_lines(about.guest).len();
    let names: Vec<String> = (0..count).map(|at| format!("{at}=key-{at}")).collect();
    (!names.is_empty()).then(|| names.join("\n"))
}

fn leaves(about: &About<'_>) -> BTreeMap<String, String> {
    let guest = about.guest;
    let port = &guest.port;
    let mac = seed::mac_text(port.mac);
    let name = format!("{}.{}.internal", guest.hostname, about.network.name);
    let mut leaves = BTreeMap::new();
    let mut put = |path: &str, value: String| leaves.insert(path.to_owned(), value);
    put("ami-id", image_id(about));
    put("hostname", name.clone());
    put("local-hostname", name.clone());
    put("instance-id", guest.instance.to_string());
    put("local-ipv4", port.address.to_string());
    put("mac", mac.clone());
    if let Some(zone) = about.zone {
        put("placement/availability-zone", zone.to_owned());
    }
    let public = public_address(about.network, guest.instance);
    if let Some(public) = &public {
        put("public-ipv4", public.clone());
    }
    for (at, key) in seed::key_lines(guest).into_iter().enumerate() {
        put(&format!("public-keys/{at}/openssh-key"), key);
    }
    let mut of_interface = |leaf: &str, value: String| {
        put(&format!("network/interfaces/macs/{mac}/{leaf}"), value);
    };
    for (leaf, id) in interface_ids(about) {
        of_interface(leaf, id);
    }
    of_interface("device-number", "0".to_owned());
    of_interface("mac", mac.clone());
    of_interface("local-hostname", name);
    of_interface("local-ipv4s", port.address.to_string());
    let subnet = subnet_of(port).to_string();
    of_interface("subnet-ipv4-cidr-block", subnet);
    if let Some(address) = port.address_v6 {
        of_interface("ipv6s", address.to_string());
    }
    if let Some(public) = public {
        of_interface("public-ipv4s", public);
    }
    leaves
}

/// The image's id at the EC2 endpoint. Under an older controller, the start of the disk's digest.
pub fn image_id(about: &About<'_>) -> String {
    let port = about.network.ports.get(&about.guest.instance);
    let digest = about.guest.image.disk_sha256.get(..16).unwrap_or("unknown");
    let digits = port.and_then(|port| port.image).map(ImageId::hex);
    format!("ami-{}", digits.as_deref().unwrap_or(digest))
}

/// Returns the IDs that belong to the interface, as the EC2 endpoint shows them.
fn interface_ids(about: &About<'_>) -> Vec<(&'static str, String)> {
    let network = about.network;
    let guest = about.guest;
    let (Some(project), Some(port)) = (network.project, network.ports.get(&guest.instance)) else {
        return Vec::new();
    };
    let groups: Vec<_> = port.groups.iter().map(ToString::to_string).collect();
    let subnet = network
        .subnets
        .iter()
        .find(|subnet| subnet.range.has(port.address));
    let mut ids = vec![
        ("interface-id", format!("eni-{}", guest.instance.hex())),
        ("owner-id", project.account()),
        ("security-group-ids", groups.join("\n")),
        ("vpc-id", format!("vpc-{}", network.id.hex())),
    ];
    ids.extend(
        subnet
            .and_then(|subnet| subnet.id)
            .map(|id| ("subnet-id", id.to_string())),
    );
    ids
}

/// The elastic address that points at the instance.
pub fn public_address(network: &NetworkSpec, instance: InstanceId) -> Option<String> {
    let points = |target| target == ElasticTarget::Instance(instance);
    let mut addresses = network.elastic.iter();
    let (address, _) = addresses.find(|(_, elastic)| points(elastic.target))?;
    Some(address.to_string())
}
