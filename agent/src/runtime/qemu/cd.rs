//! Changes the discs of a running VM. A disc's block node is named after its digest, so QEMU itself
//! tells what a drive holds, also after a restart of the agent.

use std::fs::File;
use std::os::fd::AsFd;

use nube_types::limits::CD_DRIVES;
use serde_json::{Value, json};

use super::volume::{block_of, remove};
use crate::guest::ImageSpec;
use crate::sandbox::qmp::{Error, Qmp};

/// The descriptor set of the first drive. The next drives have the following ones.
const FD_SET_FIRST: u32 = 8;

/// Returns the device ID of a CD drive. `cd0` is taken by the drive of a VM whose own image is a
/// disc.
pub fn device(drive: usize) -> String {
    format!("cdrom{drive}")
}

/// The digest is shortened, because QEMU allows 31 characters.
pub fn node_name(drive: usize, disc: &ImageSpec) -> String {
    format!("cd{drive}-{:.24}", disc.disk_sha256)
}

/// Returns the descriptor set of the disc that a VM starts with.
pub fn fd_set(drive: usize) -> u32 {
    FD_SET_FIRST + drive as u32
}

pub fn node(drive: usize, disc: &ImageSpec, fd_set: u32) -> Value {
    json!({
        "driver": "raw", "node-name": node_name(drive, disc), "read-only": true,
        "file": { "driver": "file", "filename": format!("/dev/fdset/{fd_set}"), "read-only": true },
    })
}

/// Returns the node name of the disc in a drive, or `None` if the drive is empty.
async fn inserted(control: &Qmp, drive: usize) -> Result<Option<String>, Error> {
    let block = block_of(control, &device(drive)).await?.unwrap_or_default();
    Ok(block["inserted"]["node-name"].as_str().map(str::to_owned))
}

/// Returns the start of each drive's digest, which is empty for a drive without a disc.
pub async fn digests(control: &Qmp) -> Result<Vec<String>, Error> {
    let mut digests = Vec::new();
    for drive in 0..CD_DRIVES {
        let name = inserted(control, drive).await?.unwrap_or_default();
        let (_, digest) = name.split_once('-').unwrap_or_default();
        digests.push(digest.to_owned());
    }
    Ok(digests)
}

/// Inserts a disc, or with `None` ejects the current one. The call is safe to repeat.
pub async fn change(
    control: &Qmp,
    drive: usize,
    disc: Option<(&ImageSpec, File)>,
) -> Result<(), Error> {
    let id = device(drive);
    let old = inserted(control, drive).await?;
    let new = disc.as_ref().map(|(image, _)| node_name(drive, image));
    if old == new {
        return Ok(());
    }
    let run = async |command: &'static str, arguments| {
        control.execute(command, arguments, None).await.map(drop)
    };
    run("blockdev-open-tray", json!({ "id": id, "force": true })).await?;
    run("blockdev-remove-medium", json!({ "id": id })).await?;
    // An interrupted change may have left the new node.
    for name in old.iter().chain(&new) {
        remove(control, "blockdev-del", json!({ "node-name": name })).await?;
    }
    remove(control, "remove-fd", json!({ "fdset-id": fd_set(drive) })).await?;
    if let Some((disc, file)) = disc {
        super::with_fd_set(control, file.as_fd(), "blockdev-add", |set| {
            node(drive, disc, set)
        })
        .await?;
        run(
            "blockdev-insert-medium",
            json!({ "id": id, "node-name": new }),
        )
        .await?;
    }
    run("blockdev-close-tray", json!({ "id": id })).await
}

/// Takes the drive out of the boot order. The firmware gets the new order at the next reset.
pub async fn end_boot(control: &Qmp, drive: usize) -> Result<(), Error> {
    let path = format!("/machine/peripheral/{}", device(drive));
    let order = json!({ "path": path, "property": "bootindex", "value": -1 });
    control.execute("qom-set", order, None).await.map(drop)
}
