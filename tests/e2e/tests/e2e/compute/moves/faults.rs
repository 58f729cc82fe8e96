//! A move that meets a full disk or a cut link ends, loses nothing and leaves nothing behind.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nube_e2e::boot_snapshot::{kept, stage};
use nube_e2e::configure_agent;
use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloud, Cloudctl, PATIENCE, Scratch, Size, Workload, shell};
use serde_json::Value;

use super::{PAUSE_S, SUCCEEDED, ended, goes_on, move_live, move_with_crash, move_with_fault};

const FAILED: &str = "OPERATION_STATE_FAILED";

/// Two nodes, of which the second is drained. No boot snapshot is built in the background.
fn cluster() -> Result<Cloud> {
    let size = Size {
        controllers: 1,
        nodes: 2,
    };
    let cloud = Cloud::up(size)?.without_prepared_snapshots()?;
    cloud.ctl(&["node", "drain", "node-2"])?;
    Ok(cloud)
}

/// What is billed and reserved. No move may change it.
#[derive(Debug, PartialEq, Eq)]
struct Held {
    open_intervals: Vec<String>,
    memory_mib: u64,
    disk_mib: u64,
}

impl Held {
    fn read(cloud: &Cloud) -> Result<Self> {
        let usage = cloud.json(&["bill", "usage"])?;
        let all = usage["intervals"].as_array().context("intervals")?.iter();
        let open = all.filter(|interval| interval["end_index"] == "0");
        let name = |interval: &Value| {
            format!(
                "{} {} {}",
                interval["resource_id"], interval["resource"], interval["size_mib"]
            )
        };
        let mut open_intervals: Vec<String> = open.map(name).collect();
        ensure!(!open_intervals.is_empty(), "nothing is billed: {usage:#}");
        open_intervals.sort();
        let mut memory_mib = 0;
        let mut disk_mib = 0;
        for node in ["node-1", "node-2"] {
            let node = cloud.json(&["node", "show", node])?;
            ensure!(node["evictions"] == 0, "{node:#}");
            memory_mib += text(&node, "memory_mib_used")?.parse::<u64>()?;
            disk_mib += text(&node, "disk_mib_used")?.parse::<u64>()?;
        }
        Ok(Self {
            open_intervals,
            memory_mib,
            disk_mib,
        })
    }
}

/// The workload starts on `node-1`. Only `node-2` has a disk that can be filled, so the peer's
/// disk stays intact.
struct Setup<'a> {
    cloud: &'a Cloud,
    disk: &'a Scratch,
    workload: Workload,
    held: Held,
}

impl<'a> Setup<'a> {
    fn start(cloud: &'a Cloud, disk: &'a Scratch) -> Result<Self> {
        let data = cloud.dir().join("node-2/data");
        shell(&format!(
            "cp -a {} {}",
            data.display(),
            disk.path().display()
        ))?;
        configure_agent(cloud, "node-2", "data_dir", &disk.path().join("data"))?;
        cloud.import("micro-container")?;
        let workload = Workload::start(cloud, PAUSE_S)?;
        cloud.ctl(&["node", "uncordon", "node-2"])?;
        Ok(Self {
            cloud,
            disk,
            workload,
            held: Held::read(cloud)?,
        })
    }

    fn data_dir(&self, node: &str) -> PathBuf {
        match node {
            "node-2" => self.disk.path().join("data"),
            _ => self.cloud.dir().join(node).join("data"),
        }
    }

    fn free_the_disk(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.disk.path().join("filler"))?)
    }

    /// Waits until one copy runs, and the other host neither keeps nor reserves anything.
    fn settles(&self) -> Result<()> {
        let cloud = self.cloud;
        goes_on(cloud, &self.workload)?;
        let data = self.data_dir(&other_host(&host_of(cloud, "writer")?));
        let (_, hex) = self.workload.id.split_once('-').context("an id")?;
        cloud.until("nothing is left", || {
            ensure!(!data.join("instances").join(hex).exists(), "its directory");
            let volumes: Vec<_> = std::fs::read_dir(data.join("volumes"))?.collect();
            ensure!(volumes.is_empty(), "{volumes:?}");
            let now = Held::read(cloud)?;
            ensure!(now == self.held, "{now:?} instead of {:?}", self.held);
            Ok(())
        })
    }

    /// Full from the start, and then only after the target has checked its space.
    fn full_target(&self) -> Result<()> {
        let cloud = self.cloud;
        let expect_no_space = |operation: Value| {
            assert_eq!(operation["state"], FAILED, "{operation:#}");
            let problem = text(&operation, "problem")?.to_lowercase();
            assert!(problem.contains("no space"), "{problem}");
            self.settles()?;
            self.free_the_disk()
        };
        self.disk.fill(0)?;
        expect_no_space(ended(cloud, &Workload::begin_move(cloud)?)?)?;
        let fill = || self.disk.fill(0).map(drop);
        expect_no_space(move_with_fault(cloud, "move-listening", fill)?)
    }

    /// Once the target has everything, the move no longer needs the link.
    fn cut_link(&self) -> Result<()> {
        for (point, result) in [
            ("move-listening", FAILED),
            ("move-mirroring", FAILED),
            ("move-mirrored", FAILED),
            ("move-paused", FAILED),
            ("move-sent", FAILED),
            ("move-received", SUCCEEDED),
        ] {
            let cut = || self.cloud.cut_nodes_apart(true);
            let operation = move_with_fault(self.cloud, point, cut)?;
            assert_eq!(operation["state"], result, "{operation:#}");
            if result == FAILED {
                // The peer is on the same host, and the VM must not need the link to resume.
                self.settles()?;
            }
            self.cloud.cut_nodes_apart(false)?;
        }
        self.settles()
    }

    /// Full from the start, which pauses the VM, and then only once the disks are mirrored.
    fn full_source(&self) -> Result<()> {
        let cloud = self.cloud;
        assert_eq!(host_of(cloud, "writer")?, "node-2");
        self.disk.fill(0)?;
        cloud.until("the VM is paused", || {
            let listed = cloud.ctl(&["ls"])?;
            ensure!(listed.contains("paused"), "{listed}");
            Ok(())
        })?;
        let operation = ended(cloud, &Workload::begin_move(cloud)?)?;
        assert_eq!(operation["state"], FAILED, "{operation:#}");
        self.free_the_disk()?;
        self.settles()?;
        // The result depends on whether the guest needs a new block before its pause.
        move_with_fault(cloud, "move-mirrored", || self.disk.fill(0).map(drop))?;
        self.free_the_disk()?;
        self.settles()
    }
}

#[test]
#[ignore = "suite compute"]
fn full_disks_and_a_cut_link_lose_nothing() -> Result<()> {
    let disk = Scratch::make("4G")?;
    let cloud = cluster()?;
    let steps = || {
        let setup = Setup::start(&cloud, &disk)?;
        setup.full_target().context("a full target")?;
        setup.cut_link().context("a cut link")?;
        setup.full_source().context("a full source")?;
        move_live(&cloud, &setup.workload)?;
        setup.settles()?;
        setup.workload.finish(&cloud).map(drop)
    };
    steps().inspect_err(|_| cloud.print_logs())
}

/// Fails while two hosts have a cgroup for the instance.
fn memory_limit_mib(id: &str) -> Result<u64> {
    let (_, hex) = id.split_once('-').context("an id")?;
    let files = format!("nube/*/{hex}/memory.max memory/nube/*/{hex}/memory.limit_in_bytes");
    let limit = shell(&format!("cd /sys/fs/cgroup; cat {files} || true"))?;
    Ok(limit.trim().parse::<u64>().context(limit.clone())? >> 20)
}

#[test]
#[ignore = "suite compute"]
fn a_resumed_vm_keeps_its_raised_memory_limit_after_an_aborted_move() -> Result<()> {
    let cloud = cluster()?;
    cloud.launch("first")?;
    kept(&cloud, PATIENCE)?;
    let id = text(&cloud.launch("writer")?, "id")?;
    assert_eq!(stage(&cloud, "writer")?, "INSTANCE_STAGE_CONTINUED");
    cloud.ctl(&["node", "uncordon", "node-2"])?;
    cloud.ssh("writer", &["echo kept >/run/in-memory"])?;
    let read = || cloud.ssh("writer", &["cat /run/in-memory"]);
    let before = memory_limit_mib(&id)?;
    // The limit is raised before any move, because a write to a hole of the shared memory file
    // allocates a page in that file too.
    let booted = memory_limit_mib(&text(&cloud.json(&["show", "first"])?, "id")?)?;
    assert!(
        before > booted,
        "{before} MiB, and {booted} MiB after a boot"
    );

    let operation = move_with_crash(&cloud, "move-paused", false)?;
    assert_eq!(operation["state"], FAILED, "{operation:#}");
    // A login needs the new agent, which has then applied its limits.
    assert_eq!(cloud.until("the VM answers", read)?, "kept");
    let after = cloud.until("the target has cleaned up", || memory_limit_mib(&id))?;
    assert_eq!(after, before);

    cloud.ctl(&["move", "writer"])?;
    assert_eq!(read()?, "kept");
    Ok(())
}
