//! Finds where a VM has mounted a disk, by the disk's serial number.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::{Error, GuestAgent};

/// This bounds the requests that a guest can cause.
const FILE_SYSTEMS_MAX: usize = 256;

/// Returns `None` if no mounted file system is on the disk.
pub async fn mount_point_of_disk(
    agent: &GuestAgent,
    serial: &str,
) -> Result<Option<String>, Error> {
    let file_systems = agent.ask("guest-get-fsinfo", json!({})).await?;
    for mounted in file_systems
        .as_array()
        .into_iter()
        .flatten()
        .take(FILE_SYSTEMS_MAX)
    {
        let disks = mounted["disk"].as_array().into_iter().flatten();
        // udev puts a disk's vendor and model before its serial number.
        let mut serials: Vec<String> = disks.filter_map(|disk| text(&disk["serial"])).collect();
        if serials.is_empty() {
            serials.extend(from_sysfs(agent, &text(&mounted["name"]).unwrap_or_default()).await?);
        }
        if serials
            .iter()
            .any(|candidate| candidate.trim_end().ends_with(serial))
        {
            return Ok(text(&mounted["mountpoint"]));
        }
    }
    Ok(None)
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

/// Reads a serial number in a Linux guest without udev. `device` is a virtio disk or a partition.
async fn from_sysfs(agent: &GuestAgent, device: &str) -> Result<Option<String>, Error> {
    if !device.starts_with("vd") {
        return Ok(None);
    }
    let disk = device.trim_end_matches(|character: char| character.is_ascii_digit());
    let file = json!({ "path": format!("/sys/block/{disk}/serial") });
    let handle = agent.ask("guest-file-open", file).await?;
    let read = json!({ "handle": handle, "count": 64 });
    let read = agent.ask("guest-file-read", read).await;
    agent
        .ask("guest-file-close", json!({ "handle": handle }))
        .await?;
    let bytes = BASE64.decode(text(&read?["buf-b64"]).unwrap_or_default());
    let bytes = bytes.map_err(std::io::Error::other)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}
