//! Helpers for tests of volumes, backups and moves.

use anyhow::Context;
use serde_json::Value;

use crate::Cloudctl;

/// A string field of a JSON message.
pub fn text(message: &Value, field: &str) -> anyhow::Result<String> {
    let found = message[field].as_str();
    let found = found.with_context(|| format!("no {field} in {message:#}"))?;
    Ok(found.to_owned())
}

/// Runs a script as root in a guest, and returns its trimmed output.
pub fn as_root(cloud: &impl Cloudctl, guest: &str, script: &str) -> anyhow::Result<String> {
    let said = cloud.ctl(&["exec", guest, "--", "sh", "-ec", script])?;
    Ok(said.trim().to_owned())
}

/// Waits for a volume's block device in a VM, opens it to the SSH user and returns its path. The
/// micro image has no udev, so the device is found by its serial number.
pub fn device(cloud: &impl Cloudctl, guest: &str, volume: &str) -> anyhow::Result<String> {
    let id = text(&cloud.json(&["volume", "show", volume])?, "id")?;
    let find = format!(
        "serial=$(grep -lx {id} /sys/block/vd*/serial); name=$(basename ${{serial%/serial}}); \
         chmod 666 /dev/$name; echo /dev/$name"
    );
    cloud.until("the guest has the device", || as_root(cloud, guest, &find))
}

/// The name of an instance's host.
pub fn host_of(cloud: &impl Cloudctl, instance: &str) -> anyhow::Result<String> {
    text(&cloud.json(&["show", instance])?, "node_name")
}

/// The other host of a cluster with two.
pub fn other_host(host: &str) -> String {
    match host.strip_suffix('1') {
        Some(stem) => format!("{stem}2"),
        None => host.replace('2', "1"),
    }
}
