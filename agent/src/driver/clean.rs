//! Removes all of a node's resources from this host, including those without a record. Used by
//! `cloudctl down --purge` and by tests. The node's agent must be stopped.

use std::io;
use std::path::{Path, PathBuf};

use nube_types::NodeId;
use sha2::{Digest, Sha256};

use crate::host::cgroup::Cgroups;
use crate::host::link::Links;
use crate::host::namespace::Namespace;
use crate::host::{namespace, nft, process, unless_absent};
use crate::network::tenant::{host_table, namespace_prefix};
use crate::network::{elastic, firewall, wireguard};
use crate::volume::Volumes;
use crate::volume::ceph::Ceph;

/// The id from which the names of host resources are derived. It includes the data directory,
/// because a cloud restored from a backup has the original's node ids and may run on the same host.
pub fn local_id(node: NodeId, data_dir: &Path) -> NodeId {
    let path = data_dir.canonicalize();
    let path = path.unwrap_or_else(|_| data_dir.to_owned());
    let digest: [u8; 32] = Sha256::digest(path.as_os_str().as_encoded_bytes()).into();
    let digest_prefix = u64::from_be_bytes(*digest.first_chunk().expect("32 bytes"));
    NodeId(node.0 ^ digest_prefix)
}

/// Returns the cgroups of guests that were started under storage format 1 and still run. That
/// format named cgroups by the plain node id.
pub fn format_1_cgroups(local: NodeId, instances_dir: &Path) -> io::Result<Cgroups> {
    let data_dir = instances_dir.parent().unwrap_or(instances_dir);
    // `local_id` is its own inverse.
    Cgroups::detect(local_id(local, data_dir).hex())
}

#[derive(Debug, Clone)]
pub struct Target {
    /// See [`local_id`].
    pub node: NodeId,
    pub instances_dir: PathBuf,
    /// The emulated host that its agent ran in, if any.
    pub host_namespace: Option<String>,
}

/// Removes the processes, namespaces and cgroups that belong to the node's id, and returns a
/// description of each. The disks and the host's own namespace stay as they are.
pub async fn retire_id(target: &Target) -> io::Result<Vec<String>> {
    let mut removed = Vec::new();
    let cgroups = Cgroups::detect(target.node.hex())?;
    let cgroup_names = cgroups.list();

    let boot_id = process::boot_id()?;
    let mut pids = Vec::new();
    for name in &cgroup_names {
        pids.extend(cgroups.processes(name)?);
    }
    // A restored copy of this cloud has the same node id, but no record of the original's guests.
    let format_1 = format_1_cgroups(target.node, &target.instances_dir)?;
    for name in format_1.list() {
        if target.instances_dir.join(&name).exists() {
            pids.extend(format_1.processes(&name)?);
        }
    }
    pids.sort_unstable();
    pids.dedup();
    process::kill_all(&pids, &boot_id).await?;
    removed.extend(pids.iter().map(|pid| format!("process {pid}")));

    // Without processes, the volumes, networks and cgroups are free to be removed.
    let ceph = Ceph {
        config: None,
        volumes: &Volumes::open(&target.instances_dir)?,
        cgroups: &cgroups,
        boot_id: &boot_id,
    };
    ceph.close_all().await?;
    for name in namespace::list(&namespace_prefix(target.node))? {
        Namespace::named(name.clone()).delete()?;
        removed.push(format!("network namespace {name}"));
    }
    for name in cgroup_names {
        cgroups.remove(&name).await?;
        removed.push(format!("cgroup {name}"));
    }
    let sleep_keys = super::local::sleep::key_directory(target.node);
    unless_absent(std::fs::remove_dir_all(sleep_keys))?;
    cgroups.remove_node()?;
    cgroups.remove_top()?;
    Ok(removed)
}

/// Removes processes, taps, namespaces, rules, cgroups and directories, and returns a description
/// of each. Idempotent.
pub async fn clean(target: &Target) -> io::Result<Vec<String>> {
    let mut removed = retire_id(target).await?;
    clean_host(target).await?;
    // The files go last. These directories are siblings of the instances' directory.
    for name in ["volumes", "sockets", "imports"] {
        unless_absent(std::fs::remove_dir_all(
            target.instances_dir.with_file_name(name),
        ))?;
    }
    let caches = ["moments", "blank-disks"].map(|name| target.instances_dir.with_file_name(name));
    for directory in caches.iter().chain([&target.instances_dir]) {
        match std::fs::remove_dir_all(directory) {
            Ok(()) => removed.push(format!("directory {}", directory.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(removed)
}

/// Removes rules and links from the host namespace, if it still exists.
async fn clean_host(target: &Target) -> io::Result<()> {
    let host = Namespace::named_or_own(target.host_namespace.as_deref());
    if !host.exists() {
        return Ok(());
    }
    let table = host_table(target.node);
    let device = wireguard::device_name(target.node);
    host.run_async(move || async move {
        // Their routes lead into networks that no longer exist.
        elastic::withdraw(&elastic::Announced::default()).await?;
        nft::apply(&nft::no_table("inet", &table))?;
        let links = Links::open()?;
        crate::host::routing::Routing::default()
            .apply(&links)
            .await?;
        crate::network::public::set_proxy_addresses(&links, false).await?;
        // An agent may have died before it moved the device to its own namespace.
        links.delete(&device).await?;

        for name in links.names().await?.into_values() {
            if firewall::is_uplink(&name) {
                links.delete(&name).await?;
            }
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn two_clouds_that_call_a_host_the_same_have_names_of_their_own() {
        let dir = tempfile::tempdir().expect("a directory");
        let node = NodeId(7);
        let own = |name: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(&path).expect("made");
            local_id(node, &path)
        };
        let original = own("original");
        let restored = own("restored");
        assert_eq!(original, own("original"), "also after a restart");
        assert_ne!(namespace_prefix(original), namespace_prefix(restored));
        assert_ne!(host_table(original), host_table(restored));
        assert_ne!(original.hex(), restored.hex(), "cgroups");
    }
}
