//! A running VM moves between hosts without losing a write or a connection, also if a process dies
//! during the move. A container is stopped for its move.

use anyhow::Context;
use nube_e2e::launch;
use nube_e2e::storage::{PATIENCE, as_root, device, host_of, other_host, text};
use nube_harness::{Cloud, Size, eventually, guest_of};

const DETACHED: &str = "</dev/null >/dev/null 2>&1 &";
const SOURCE_POINTS: [&str; 4] = ["move-offered", "move-mirrored", "move-paused", "move-sent"];
const TARGET_POINTS: [&str; 5] = [
    "move-prepared",
    "move-listening",
    "move-received",
    "move-finishing",
    "move-resumed",
];

/// The VM `writer` syncs numbered records to its root disk and to a volume, and then sends each to
/// the container `peer`. All use one TCP connection, which neither end would open again.
struct Workload {
    cloud: Cloud,
    id: String,
    disk: String,
}

impl Workload {
    fn start(controllers: u32) -> anyhow::Result<Self> {
        let cloud = Cloud::up(Size {
            controllers,
            nodes: 2,
        })?;
        cloud.import("micro-container")?;
        cloud.ctl(&["launch", "micro-container", "--name", "peer"])?;
        let peer = text(&cloud.json(&["show", "peer"])?, "private_ip")?;
        // `nc` closes the connection when its input ends.
        let listen = format!("(sleep 86400 | nc -l -p 7000 >received) {DETACHED}");
        cloud.ssh("peer", &[&listen])?;
        cloud.ctl(&["volume", "create", "data", "--size", "32MiB"])?;
        let id = text(&launch(&cloud, "writer", &["--volume", "data"])?, "id")?;
        let disk = device(&cloud, "writer", "data")?;
        let write = format!(
            "(n=0; until [ -e enough ]; do
                n=$((n + 1)); echo $n >>records; sync
                echo $n | dd of={disk} bs=512 seek=$n conv=notrunc,sync,fsync
                echo $n; sleep 0.1
            done | nc {peer} 7000) {DETACHED}"
        );
        cloud.ssh("writer", &[&write])?;
        let workload = Self { cloud, id, disk };
        workload.goes_on()?;
        Ok(workload)
    }

    fn received(&self) -> anyhow::Result<u64> {
        Ok(self.cloud.ssh("peer", &["wc -l <received"])?.parse()?)
    }

    /// Waits until more records arrive, and only one host has a process for the VM.
    fn goes_on(&self) -> anyhow::Result<()> {
        let before = eventually("the peer answers", PATIENCE, || self.received())?;
        eventually("more records arrive", PATIENCE, || {
            anyhow::ensure!(self.received()? > before, "still {before}");
            guest_of(&self.id).map(drop)
        })
    }

    fn move_live(&self) -> anyhow::Result<()> {
        let target = other_host(&host_of(&self.cloud, "writer")?);
        self.cloud.ctl(&["move", "writer", "--to", target])?;
        assert_eq!(host_of(&self.cloud, "writer")?, target);
        self.goes_on()
    }

    /// Moves the VM while an agent dies at `point`. The move may succeed or fail.
    fn move_with_crash(&self, point: &str, with_leader: bool) -> anyhow::Result<()> {
        let cloud = &self.cloud;
        let source = host_of(cloud, "writer")?;
        let target = other_host(&source);
        let is_source = SOURCE_POINTS.contains(&point);
        let node = if is_source { source.as_str() } else { target };
        println!("{node} dies at {point}; the leader too: {with_leader}");
        cloud.process(node)?.kill()?;
        cloud.start_to_crash(&format!("{point}@1"))?;
        let doomed = cloud.process(node)?;
        let leader = cloud.process(&format!("controller-{}", cloud.leader()?))?;
        eventually("the move is accepted", PATIENCE, || {
            cloud.ctl(&["move", "writer", "--to", target, "--no-wait"])
        })?;
        eventually(point, PATIENCE, || {
            anyhow::ensure!(!doomed.is_alive(), "it is alive");
            Ok(())
        })?;
        if with_leader {
            leader.kill()?;
        }
        cloud.start()?;
        let state = eventually("the move ends", PATIENCE, || {
            let list = cloud.json(&["operation", "list"])?;
            let all = list["operations"].as_array().context("operations")?.iter();
            let last = all.max_by_key(|operation| operation["created_at_ms"].as_str());
            let state = text(last.context("an operation")?, "state")?;
            anyhow::ensure!(state != "OPERATION_STATE_RUNNING", "{last:?}");
            Ok(state)
        })?;
        let has_moved = host_of(cloud, "writer")? == target;
        assert_eq!(has_moved, state == "OPERATION_STATE_SUCCEEDED", "{state}");
        self.goes_on()
    }

    /// Stops the writer, and checks that both disks and the peer have every record. Returns them.
    fn finish(&self) -> anyhow::Result<String> {
        let cloud = &self.cloud;
        let stop = "touch enough; while pidof nc >/dev/null; do sleep 0.2; done";
        cloud.ssh("writer", &[stop])?;
        as_root(cloud, "writer", "echo 3 >/proc/sys/vm/drop_caches")?;
        let count = self.received()?;
        let numbers: Vec<String> = (1..=count).map(|n| n.to_string()).collect();
        let expected = numbers.join("\n");
        assert_eq!(cloud.ssh("peer", &["cat received"])?, expected);
        assert_eq!(cloud.ssh("writer", &["cat records"])?, expected);
        let disk = &self.disk;
        let read = format!("dd if={disk} bs=512 skip=1 count={count} | tr -d '\\000'");
        assert_eq!(cloud.ssh("writer", &[&read])?, expected);
        cloud.verify_bill()?;
        Ok(expected)
    }
}

#[test]
fn a_vm_moves_live_and_a_container_is_evacuated() -> anyhow::Result<()> {
    let workload = Workload::start(1)?;
    workload.move_live()?;
    workload.move_live()?;
    let records = workload.finish()?;

    let cloud = &workload.cloud;
    cloud.ctl(&["delete", "writer", "--wait"])?;
    let host = host_of(cloud, "peer")?;
    cloud.ctl(&["node", "drain", &host, "--evacuate"])?;
    let peer = cloud.wait_state("peer", "INSTANCE_STATE_RUNNING")?;
    assert_eq!(peer["node_name"], other_host(&host));
    assert_eq!(cloud.ssh("peer", &["cat received"])?, records);
    cloud.verify_bill()
}

#[test]
#[ignore = "long: moves a VM ten times"]
fn ten_moves_lose_nothing() -> anyhow::Result<()> {
    let workload = Workload::start(1)?;
    for _ in 0..10 {
        workload.move_live()?;
    }
    workload.finish().map(drop)
}

fn crash_at_every_step(controllers: u32, with_leader: bool) -> anyhow::Result<()> {
    let workload = Workload::start(controllers)?;
    for point in SOURCE_POINTS.into_iter().chain(TARGET_POINTS) {
        workload.move_with_crash(point, with_leader)?;
    }
    workload.move_live()?;
    workload.finish().map(drop)
}

#[test]
#[ignore = "long: kills an agent at nine steps of a move"]
fn a_crash_of_an_agent_at_any_step_loses_nothing() -> anyhow::Result<()> {
    crash_at_every_step(1, false)
}

#[test]
#[ignore = "long: kills an agent and the leader at nine steps of a move"]
fn a_crash_of_the_leader_at_any_step_loses_nothing() -> anyhow::Result<()> {
    crash_at_every_step(3, true)
}
