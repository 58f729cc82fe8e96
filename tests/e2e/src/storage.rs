//! Helpers for tests of volumes, backups and moves.

use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, eventually};
use serde_json::Value;

/// Far longer than a step takes on a loaded host.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A string field of a JSON message.
pub fn text(message: &Value, field: &str) -> anyhow::Result<String> {
    let found = message[field].as_str();
    let found = found.with_context(|| format!("no {field} in {message:#}"))?;
    Ok(found.to_owned())
}

/// Runs a script as root in a guest, and returns its trimmed output.
pub fn as_root(cloud: &Cloud, guest: &str, script: &str) -> anyhow::Result<String> {
    let said = cloud.ctl(&["exec", guest, "--", "sh", "-ec", script])?;
    Ok(said.trim().to_owned())
}

/// Waits for a volume's block device in a VM, opens it to the SSH user and returns its path. The
/// micro image has no udev, so the device is found by its serial number.
pub fn device(cloud: &Cloud, guest: &str, volume: &str) -> anyhow::Result<String> {
    let id = text(&cloud.json(&["volume", "show", volume])?, "id")?;
    let find = format!(
        "serial=$(grep -lx {id} /sys/block/vd*/serial); name=$(basename ${{serial%/serial}}); \
         chmod 666 /dev/$name; echo /dev/$name"
    );
    eventually("the guest has the device", PATIENCE, || {
        as_root(cloud, guest, &find)
    })
}

/// The name of an instance's host.
pub fn host_of(cloud: &Cloud, instance: &str) -> anyhow::Result<String> {
    text(&cloud.json(&["show", instance])?, "node_name")
}

/// The other host of a cluster with two.
#[must_use]
pub fn other_host(host: &str) -> &'static str {
    if host == "node-1" { "node-2" } else { "node-1" }
}
