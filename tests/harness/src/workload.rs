//! A workload that shows any write or connection that a move loses.
//!
//! The VM `writer` syncs numbered records to its root disk and to the volume `data`, and then sends
//! each to the container `peer`. All use one TCP connection, which neither end would open again.

use anyhow::{Result, ensure};

use crate::Cloudctl;
use crate::storage::{device, host_of, other_host, text};

const DETACHED: &str = "</dev/null >/dev/null 2>&1 &";
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

pub struct Workload {
    /// The id of `writer`.
    pub id: String,
    boot_id: String,
    disk: String,
}

impl Workload {
    /// Needs an SSH key, and the images `micro` and `micro-container`.
    pub fn start(cloud: &impl Cloudctl, pause_s: f32) -> Result<Self> {
        // Under nested emulation, a launch can take longer than the default allows.
        let launch =
            |args: &[&str]| cloud.ctl(&[&["launch", "--wait-timeout", "900"], args].concat());
        launch(&["micro-container", "--name", "peer"])?;
        let peer = text(&cloud.json(&["show", "peer"])?, "private_ip")?;
        // `nc` closes the connection when its input ends.
        let listen = format!("(sleep 86400 | nc -l -p 7000 >received) {DETACHED}");
        cloud.ssh("peer", &[&listen])?;
        cloud.ctl(&["volume", "create", "data", "--size", "32MiB"])?;
        launch(&["micro", "--name", "writer", "--volume", "data"])?;
        let disk = device(cloud, "writer", "data")?;
        let boot_id = cloud.ssh("writer", &[BOOT_ID])?;
        let write = format!(
            "(n=0; until [ -e enough ]; do
                n=$((n + 1)); echo $n >>records; sync
                echo $n | dd of={disk} bs=512 seek=$n conv=notrunc,sync,fsync
                echo $n; sleep {pause_s}
            done | nc {peer} 7000) {DETACHED}"
        );
        cloud.ssh("writer", &[&write])?;
        let id = text(&cloud.json(&["show", "writer"])?, "id")?;
        let workload = Self { id, boot_id, disk };
        Self::goes_on(cloud)?;
        Ok(workload)
    }

    /// Waits until more records arrive.
    pub fn goes_on(cloud: &impl Cloudctl) -> Result<()> {
        let before = cloud.until("the peer answers", || received(cloud))?;
        cloud.until("more records arrive", || {
            ensure!(received(cloud)? > before, "still {before}");
            Ok(())
        })
    }

    /// Queues a move of `writer` to the other one of two hosts. Returns the operation's id.
    pub fn begin_move(cloud: &impl Cloudctl) -> Result<String> {
        let target = other_host(&host_of(cloud, "writer")?);
        let begun = cloud.json(&["move", "writer", "--to", &target, "--no-wait"])?;
        text(&begun, "id")
    }

    /// Stops the writer, and checks that it never rebooted and that both disks and the peer have
    /// every record. Returns them.
    pub fn finish(&self, cloud: &impl Cloudctl) -> Result<String> {
        let boot_id = cloud.ssh("writer", &[BOOT_ID])?;
        ensure!(boot_id == self.boot_id, "the writer has rebooted");
        let stop = "touch enough; while pidof nc >/dev/null; do sleep 0.2; done
                    echo 3 >/proc/sys/vm/drop_caches";
        cloud.ssh("writer", &[stop])?;
        let count = received(cloud)?;
        let numbers: Vec<String> = (1..=count).map(|n| n.to_string()).collect();
        let expected = numbers.join("\n");
        let disk = &self.disk;
        let read = format!("dd if={disk} bs=512 skip=1 count={count} | tr -d '\\000'");
        for (guest, command) in [
            ("peer", "cat received"),
            ("writer", "cat records"),
            ("writer", &read),
        ] {
            let found = cloud.ssh(guest, &[command])?;
            ensure!(
                found == expected,
                "`{command}` in {guest} does not give the records 1 to {count}: {found:?}"
            );
        }
        cloud.verify_bill()?;
        Ok(expected)
    }
}

fn received(cloud: &impl Cloudctl) -> Result<u64> {
    Ok(cloud.ssh("peer", &["wc -l <received"])?.parse()?)
}
