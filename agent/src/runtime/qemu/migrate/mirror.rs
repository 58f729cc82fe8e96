//! The block jobs that copy a running VM's local disks to the target of a move.
//!
//! QEMU from 8.2 on can miss writes between a mirror's start and the end of its first scan (QEMU
//! issue 3273). So a dirty bitmap of our own covers that time on every version, and its clusters are
//! copied again once the guest is paused.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{POLL, failed};
use crate::runtime::qemu::volume;
use crate::sandbox::qmp::{self, Qmp};

/// The names of the jobs, targets and sockets start with this.
const PREFIX: &str = "move-disk";
const EARLY_WRITES: &str = "move-early-writes";

/// Of a disk's mirror job, its target node and its socket.
pub fn name(number: usize) -> String {
    format!("{PREFIX}{number}")
}

pub struct Mirrors<'a> {
    control: &'a Qmp,
    /// The source nodes, by number.
    nodes: Vec<String>,
    /// The mirrors that may still be in their first scan.
    scanning: BTreeSet<usize>,
}

impl<'a> Mirrors<'a> {
    pub fn new(control: &'a Qmp) -> Self {
        Self {
            control,
            nodes: Vec::new(),
            scanning: BTreeSet::new(),
        }
    }

    /// Mirrors a node to the target with the next [`name`].
    pub async fn start(&mut self, node: &str, sync: &str) -> Result<(), qmp::Error> {
        let number = self.nodes.len();
        self.nodes.push(node.to_owned());
        self.scanning.insert(number);
        self.execute("block-dirty-bitmap-add", bitmap(node)).await?;
        // Each write goes to both hosts, so the mirror catches up with any guest.
        let job = json!({
            "job-id": name(number), "device": node, "target": name(number), "sync": sync,
            "copy-mode": "write-blocking", "auto-dismiss": false,
        });
        self.execute("blockdev-mirror", job).await
    }

    /// Whether all are ready, and the bytes that they have copied and have to copy.
    pub async fn poll(&mut self) -> Result<(bool, [u64; 2]), qmp::Error> {
        let jobs = self.check().await?;
        for number in self.scanning.clone() {
            // A mirror has no total before its scan has ended.
            let has_scanned = |job: &Value| {
                job["id"] == name(number)
                    && (job["status"] == "ready" || job["total-progress"].as_u64() > Some(0))
            };
            if jobs.iter().any(has_scanned) {
                self.execute("block-dirty-bitmap-disable", bitmap(&self.nodes[number]))
                    .await?;
                self.scanning.remove(&number);
            }
        }
        let sum = |key| {
            jobs.iter()
                .filter_map(|job| job[key].as_u64())
                .fold(0, u64::saturating_add)
        };
        let is_ready = jobs.iter().all(|job| job["status"] == "ready");
        Ok((is_ready, ["current-progress", "total-progress"].map(sum)))
    }

    /// Makes the targets equal to their sources. The mirrors must be ready, and the guest paused.
    pub async fn finish(&self) -> Result<(), qmp::Error> {
        for number in 0..self.nodes.len() {
            // On a mirror that is ready, this flushes the target and succeeds.
            self.execute("block-job-cancel", json!({ "device": name(number) }))
                .await?;
        }
        self.concluded().await?;
        for (number, node) in self.nodes.iter().enumerate() {
            let job = json!({
                "job-id": name(number) + "-early", "device": node, "target": name(number),
                "sync": "bitmap", "bitmap": EARLY_WRITES, "bitmap-mode": "never",
                "auto-dismiss": false,
            });
            self.execute("blockdev-backup", job).await?;
        }
        self.concluded().await
    }

    async fn concluded(&self) -> Result<(), qmp::Error> {
        while (self.check().await?.iter()).any(|job| job["status"] != "concluded") {
            self.control.await_event(POLL).await;
        }
        Ok(())
    }

    /// Fails if a job has.
    async fn check(&self) -> Result<Vec<Value>, qmp::Error> {
        let jobs = jobs(self.control).await?;
        match jobs.iter().find_map(|job| job["error"].as_str()) {
            Some(error) => Err(failed(format!("copying a disk failed: {error}"))),
            None => Ok(jobs),
        }
    }

    async fn execute(&self, command: &str, arguments: Value) -> Result<(), qmp::Error> {
        self.control
            .execute(command, arguments, None)
            .await
            .map(drop)
    }
}

fn bitmap(node: &str) -> Value {
    json!({ "node": node, "name": EARLY_WRITES })
}

async fn jobs(control: &Qmp) -> Result<Vec<Value>, qmp::Error> {
    let jobs = control.ask("query-jobs").await?;
    let is_ours = |job: &&Value| job["id"].as_str().is_some_and(|id| id.starts_with(PREFIX));
    let jobs = jobs.as_array().into_iter().flatten();
    Ok(jobs.filter(is_ours).cloned().collect())
}

/// Takes each job one step towards its end. Returns whether there were none.
pub async fn cancel(control: &Qmp) -> Result<bool, qmp::Error> {
    let jobs = jobs(control).await?;
    for job in &jobs {
        let command = match job["status"].as_str() {
            Some("concluded") => "job-dismiss",
            _ => "job-cancel",
        };
        match control
            .execute(command, json!({ "id": job["id"] }), None)
            .await
        {
            // It has changed its state meanwhile, and the next round sees that.
            Ok(_) | Err(qmp::Error::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(jobs.is_empty())
}

/// Removes the targets, sockets and bitmaps, once the jobs are gone.
pub async fn remove(control: &Qmp) -> Result<(), qmp::Error> {
    // The volumes, the root disk and that of a rescue system.
    for name in (0..usize::from(nube_types::limits::VOLUMES_PER_INSTANCE_MAX) + 2).map(name) {
        volume::remove(control, "blockdev-del", json!({ "node-name": name })).await?;
        volume::remove(control, "closefd", json!({ "fdname": name })).await?;
    }
    let nodes = control.execute("query-named-block-nodes", json!({ "flat": true }), None);
    for node in nodes.await?.as_array().into_iter().flatten() {
        let mut bitmaps = node["dirty-bitmaps"].as_array().into_iter().flatten();
        if let Some(name) = node["node-name"].as_str()
            && bitmaps.any(|it| it["name"] == EARLY_WRITES)
        {
            volume::remove(control, "block-dirty-bitmap-remove", bitmap(name)).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use std::path::Path;
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    /// What one L2 table of a qcow2 file covers.
    const TABLE_MIB: u64 = 512;
    const TABLES: u64 = 24;

    fn run(directory: &Path, program: &str, arguments: &[&str]) -> String {
        let mut command = Command::new(program);
        let output = command.args(arguments).current_dir(directory).output();
        let output = output.expect(program);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    async fn add_target(control: &Qmp) {
        let target = json!({
            "driver": "qcow2", "node-name": name(0),
            "file": { "driver": "file", "filename": "target" },
        });
        control
            .execute("blockdev-add", target, None)
            .await
            .expect("target");
    }

    /// The scan is slow because it reads each L2 table through a throttle. Meanwhile the guest
    /// allocates clusters that the scan has passed.
    async fn no_write_is_lost(qemu: &str) {
        let scratch = tempfile::tempdir().expect("directory");
        let (directory, size) = (scratch.path(), format!("{}M", TABLES * TABLE_MIB));
        for file in ["source", "target"] {
            run(
                directory,
                "qemu-img",
                &["create", "-f", "qcow2", file, &size],
            );
        }
        let seeds = (0..TABLES).map(|at| format!("-cwrite {}M 4k", at * TABLE_MIB));
        let seeds: Vec<String> = seeds.chain(["source".to_owned()]).collect();
        let seeds: Vec<&str> = seeds.iter().map(String::as_str).collect();
        run(directory, "qemu-io", &seeds);

        let listener = tokio::net::UnixListener::bind(directory.join("qmp")).expect("socket");
        let disk = "if=none,id=guest,node-name=root,driver=qcow2,file.driver=throttle,\
                    file.throttle-group=slow,file.file.driver=file,file.file.filename=source";
        let mut process = tokio::process::Command::new(qemu)
            .args(["-machine", "none", "-nodefaults", "-display", "none"])
            .args(["-object", "throttle-group,id=slow,x-iops-read=20"])
            .args(["-drive", disk, "-qmp", "unix:qmp"])
            .current_dir(directory)
            .kill_on_drop(true)
            .spawn()
            .expect("QEMU");
        let stream = tokio::select! {
            accepted = listener.accept() => accepted.expect("connection").0,
            status = process.wait() => panic!("QEMU ended: {status:?}"),
        };
        let (control, _events) = Qmp::handshake(stream).await.expect("handshake");

        add_target(&control).await;
        let mut mirrors = Mirrors::new(&control);
        mirrors.start("root", "top").await.expect("start");
        for cluster in 1.. {
            let write = format!("qemu-io guest \"write -q -P 7 {}k 4k\"", cluster * 64);
            let write = json!({ "command-line": write });
            let said = control.execute("human-monitor-command", write, None).await;
            assert_eq!(said.expect("write"), "");
            if mirrors.poll().await.expect("poll").0 {
                assert!(cluster > 1, "no write fell into the scan");
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        mirrors.finish().await.expect("finish");
        while !cancel(&control).await.expect("dismiss") {}
        remove(&control).await.expect("remove");
        let flush = json!({ "command-line": "qemu-io guest flush" });
        control
            .execute("human-monitor-command", flush, None)
            .await
            .expect("flush");
        run(
            directory,
            "qemu-img",
            &["compare", "-U", "source", "target"],
        );

        // Nothing is left that would stop the next move.
        add_target(&control).await;
        Mirrors::new(&control)
            .start("root", "top")
            .await
            .expect("second start");
    }

    #[tokio::test]
    async fn writes_during_the_first_scan_arrive() {
        no_write_is_lost("qemu-system-x86_64").await;
    }

    #[tokio::test]
    #[ignore = "suite moves"]
    async fn writes_during_the_first_scan_arrive_with_the_qemu_of_backports() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        no_write_is_lost(&run(&root, "bash", &["tests/qemu-backports"])).await;
    }
}
