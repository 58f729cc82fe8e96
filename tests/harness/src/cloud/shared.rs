//! One cluster for all tests that inject no faults, with a project for each. It saves them the
//! start of a cluster, and their VMs resume from the boot snapshots that its host already has.
//!
//! Each test is a process of its own. The first one starts the cluster, and the runner removes
//! it after the last.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::Context;

use super::{Cloud, NODE_MEMORY_MIB, Size};

/// Names the directory that holds the cluster. The runner sets it.
pub const SHARED_CLUSTER: &str = "NUBE_SHARED_CLUSTER";
const SIZE: Size = Size {
    controllers: 1,
    nodes: 1,
};
/// Capacity for the guests of four tests at once, whatever this machine has.
const CAPACITY: [&str; 4] = [
    "--memory-mib-per-node",
    NODE_MEMORY_MIB,
    "--vcpus-per-node",
    "8",
];

impl Cloud {
    /// A new project with these images and a key to log in with, in a cluster of one controller
    /// and one node that other tests use at the same time. A VM may boot or resume there.
    ///
    /// Not for a test that kills or reconfigures anything, or that looks at the whole cluster or
    /// host. Under plain `cargo test` the cluster is the test's own.
    pub fn shared(images: &[&str]) -> anyhow::Result<Self> {
        let mut cloud = Self::empty(SIZE)?;
        let place = std::env::var_os(SHARED_CLUSTER);
        let place = place.map_or_else(|| cloud.scratch().to_owned(), PathBuf::from);
        // Held to the end: one test at a time starts the cluster and imports images.
        let turn = File::create(place.join("lock"))?;
        turn.lock()?;
        cloud.dir = place.join("cell");
        // The port is recorded first, so that the next test can finish an interrupted start.
        let port = place.join("port");
        let ready = place.join("ready");
        if port.exists() {
            cloud.base_port = fs::read_to_string(port)?.parse()?;
        } else {
            fs::write(port, cloud.base_port.to_string())?;
        }
        if !ready.exists() {
            cloud.start_with(&CAPACITY)?;
            fs::write(ready, "")?;
        }
        let project = format!("test-{:08x}", rand::random::<u32>());
        cloud.ctl(&["project", "create", &project])?;
        cloud.project = Some(project);
        cloud.ctl(&["ssh-key", "generate", "me"])?;
        for image in images {
            cloud.import(image)?;
        }
        Ok(cloud)
    }

    /// The project that the test's commands act in.
    pub fn project(&self) -> &str {
        self.project.as_deref().unwrap_or("default")
    }

    /// Frees the host for the next tests.
    pub(super) fn delete_instances(&self) -> anyhow::Result<()> {
        if self.project.is_none() {
            return Ok(());
        }
        // A group would replace its deleted members.
        let groups = self.json(&["scaling-group", "list"])?;
        let groups = groups["scaling_groups"].as_array().context("groups")?;
        for id in groups.iter().filter_map(|group| group["id"].as_str()) {
            self.ctl(&["scaling-group", "delete", id, "--yes"])?;
        }
        let list = self.json(&["list"])?;
        let instances = list["instances"].as_array().context("instances")?;
        let ids: Vec<&str> = instances.iter().filter_map(|i| i["id"].as_str()).collect();
        if !ids.is_empty() {
            self.ctl(&[&["delete", "--wait"], &ids[..]].concat())?;
        }
        Ok(())
    }
}
