//! Volumes as disks of a VM, and their hot plug. Each step can be repeated.
//!
//! On a bus without hot plug, a volume that is attached to a running VM gets its block node but no
//! device. So it can grow, be copied and move with the VM, and the guest gets it at its next start.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use nube_types::VolumeId;
use nube_types::hardware::VERSION_DEVICES;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::command_line;
use crate::error::DriverError;
use crate::guest::GuestSpec;
use crate::host::direct_io;
use crate::sandbox::jail::SOCKETS;
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::watch::Live;
use crate::volume::{Disk, User, ceph};

/// While a Ceph volume's daemon is away, the guest's requests wait for this long before they fail.
const RECONNECT_S: u32 = 24 * 3600;
/// How long to wait for a guest to release a device before it is asked again. QEMU refuses an
/// earlier second request.
const RELEASE_MAX: Duration = Duration::from_secs(10);
const ROOT_DEVICE: &str = "disk0";
/// The descriptor set of a root volume. Data volumes have the following ones, by their slot. The
/// command line uses lower numbers.
const ROOT_FD_SET: u32 = 15;

/// Returns the descriptor set in which QEMU gets a volume's file.
pub fn fd_set(user: &User) -> u32 {
    user.slot
        .map_or(ROOT_FD_SET, |slot| ROOT_FD_SET + 1 + u32::from(slot))
}

pub fn node_name(id: VolumeId, user: &User) -> String {
    user.slot
        .map_or_else(|| "root".to_owned(), |_| id.to_string())
}

pub fn file_node(fd_set: u32, is_direct: bool) -> Value {
    let filename = format!("/dev/fdset/{fd_set}");
    let mut node = json!({ "driver": "file", "filename": filename, "discard": "unmap" });
    if is_direct {
        node["cache"] = json!({ "direct": true });
    }
    node
}

pub fn node(disk: &Disk, is_direct: bool) -> Value {
    let file = if disk.spec.is_served() {
        let path = format!("{SOCKETS}/{}", disk.spec.id.hex());
        json!({
            "driver": "nbd", "export": ceph::EXPORT, "reconnect-delay": RECONNECT_S,
            "server": { "type": "unix", "path": path }, "discard": "unmap",
        })
    } else {
        file_node(fd_set(&disk.user), is_direct)
    };
    let name = node_name(disk.spec.id, &disk.user);
    json!({ "driver": "raw", "node-name": name, "file": file, "discard": "unmap" })
}

/// The file that QEMU needs a descriptor of.
pub fn open(disk: &Disk, guest: Option<&GuestSpec>) -> io::Result<Option<(File, bool)>> {
    (!disk.spec.is_served())
        .then(|| open_file(&disk.file, guest))
        .transpose()
}

/// Also returns whether the file bypasses the page cache, as it does for a `guest` from hardware
/// version 2 on, if that is safe on its file system.
pub fn open_file(path: &Path, guest: Option<&GuestSpec>) -> io::Result<(File, bool)> {
    let open = |flags| {
        File::options()
            .read(true)
            .write(true)
            .custom_flags(flags)
            .open(path)
    };
    let cached = open(0)?;
    let prefers_direct = guest.is_some_and(|guest| guest.hardware.version >= VERSION_DEVICES);
    if prefers_direct && direct_io::is_safe(&cached)? {
        match open(libc::O_DIRECT) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            opened => return Ok((opened?, true)),
        }
    }
    Ok((cached, false))
}

/// The entry of `query-block` for the device that has this node.
async fn plugged(control: &Qmp, id: VolumeId, user: &User) -> Result<Option<Value>, qmp::Error> {
    let device = user
        .slot
        .map_or_else(|| ROOT_DEVICE.to_owned(), |_| id.to_string());
    block_of(control, &device).await
}

/// Returns the entry of `query-block` for the device with this ID.
pub async fn block_of(control: &Qmp, device: &str) -> Result<Option<Value>, qmp::Error> {
    let is_device = |block: &&Value| {
        block["qdev"]
            .as_str()
            .is_some_and(|path| path.contains(device))
    };
    let blocks = control.ask("query-block").await?;
    Ok(blocks
        .as_array()
        .into_iter()
        .flatten()
        .find(is_device)
        .cloned())
}

/// Runs a command that removes something, if that exists.
pub async fn remove(control: &Qmp, command: &str, arguments: Value) -> Result<(), qmp::Error> {
    match control.execute(command, arguments, None).await {
        Err(error) if !error.is_absent() => Err(error),
        _ => Ok(()),
    }
}

async fn remove_node(control: &Qmp, id: VolumeId, user: &User) -> Result<(), qmp::Error> {
    remove(control, "blockdev-del", json!({ "node-name": id })).await?;
    remove(control, "remove-fd", json!({ "fdset-id": fd_set(user) })).await
}

/// Of these volumes, those that have no device.
pub async fn unplugged(control: &Qmp, disks: &[Disk]) -> Result<Vec<VolumeId>, qmp::Error> {
    let mut unplugged = Vec::new();
    for disk in disks {
        if plugged(control, disk.spec.id, &disk.user).await?.is_none() {
            unplugged.push(disk.spec.id);
        }
    }
    Ok(unplugged)
}

/// False if the guest gets the volume only at its next start.
pub async fn attach(guest: &GuestSpec, live: &Live, disk: &Disk) -> Result<bool, DriverError> {
    let attached = async { plug_and_resize(guest, &*live.control().await?, disk).await };
    attached
        .await
        .map_err(|error| DriverError::host("attach volume", error))
}

/// Plugs the volume in unless it is, and applies its size and limits. Returns false if the bus has
/// no hot plug, so that the volume gets only its node.
async fn plug_and_resize(
    guest: &GuestSpec,
    control: &Qmp,
    disk: &Disk,
) -> Result<bool, qmp::Error> {
    let spec = &disk.spec;
    let user = &disk.user;
    let block = match plugged(control, spec.id, user).await? {
        Some(block) => block,
        None if guest.hardware.devices.disk_bus.can_hot_plug() => {
            plug(guest, control, disk).await?
        }
        None => return ensure_node(guest, control, disk).await.map(|()| false),
    };
    let name = node_name(spec.id, user);
    let size = spec.size_mib << 20;
    if block["inserted"]["image"]["virtual-size"].as_u64() < Some(size) {
        if spec.is_served() {
            // QEMU learns the size of an export when it connects, which it does for a request.
            let read = json!({ "command-line": format!("qemu-io {name} \"read -q 0 512\"") });
            control.execute("human-monitor-command", read, None).await?;
        }
        control
            .execute(
                "block_resize",
                json!({ "node-name": name, "size": size }),
                None,
            )
            .await?;
    }
    throttle(control, &block, (spec.iops, spec.mib_per_s)).await?;
    Ok(true)
}

async fn throttle(
    control: &Qmp,
    block: &Value,
    (iops, mib_per_s): (u32, u32),
) -> Result<(), qmp::Error> {
    let limits = json!({
        "id": block["qdev"], "iops": iops, "iops_rd": 0, "iops_wr": 0,
        "bps": u64::from(mib_per_s) << 20, "bps_rd": 0, "bps_wr": 0,
    });
    control
        .execute("block_set_io_throttle", limits, None)
        .await
        .map(drop)
}

/// Applies the limits of the instance's type.
pub async fn limit_own_disk(guest: &GuestSpec, control: &Qmp) -> Result<(), qmp::Error> {
    let Some(limits) = guest.disk_limits.filter(|_| guest.root_volume.is_none()) else {
        return Ok(());
    };
    let disk = block_of(control, ROOT_DEVICE).await?;
    let disk = disk.ok_or_else(|| io::Error::other("the VM has no disk"))?;
    throttle(control, &disk, limits).await
}

/// Gives QEMU the node alone. One of the right size stays, because a copy or a move may be using
/// it.
async fn ensure_node(guest: &GuestSpec, control: &Qmp, disk: &Disk) -> Result<(), qmp::Error> {
    let nodes = control.execute("query-named-block-nodes", json!({ "flat": true }), None);
    let nodes = nodes.await?;
    let name = node_name(disk.spec.id, &disk.user);
    let is_current = |node: &Value| {
        node["node-name"] == name
            && node["image"]["virtual-size"].as_u64() >= Some(disk.spec.size_mib << 20)
    };
    match nodes.as_array().into_iter().flatten().any(is_current) {
        true => Ok(()),
        false => add_node(guest, control, disk).await,
    }
}

async fn add_node(guest: &GuestSpec, control: &Qmp, disk: &Disk) -> Result<(), qmp::Error> {
    remove_node(control, disk.spec.id, &disk.user).await?;
    let opened = open(disk, Some(guest))?;
    if let Some((file, _)) = &opened {
        let set = json!({ "fdset-id": fd_set(&disk.user) });
        control.execute("add-fd", set, Some(file.as_fd())).await?;
    }
    control
        .execute(
            "blockdev-add",
            node(disk, opened.is_some_and(|(_, is_direct)| is_direct)),
            None,
        )
        .await
        .map(drop)
}

async fn plug(guest: &GuestSpec, control: &Qmp, disk: &Disk) -> Result<Value, qmp::Error> {
    let id = disk.spec.id;
    let user = &disk.user;
    add_node(guest, control, disk).await?;
    let device = command_line::volume_device(guest, disk);
    control.execute("device_add", device, None).await?;
    let block = plugged(control, id, user).await?;
    Ok(block.ok_or_else(|| io::Error::other("the device did not appear"))?)
}

pub async fn detach(live: &Live, id: VolumeId, user: &User) -> Result<(), DriverError> {
    let fault = |error: qmp::Error| DriverError::host("detach volume", error);
    let control = live.control().await.map_err(fault)?;
    match remove(&control, "device_del", json!({ "id": id })).await {
        Err(qmp::Error::Refused { cause, .. }) if cause.contains("in the process of unplug") => {}
        result => result.map_err(fault)?,
    }
    let deadline = Instant::now() + RELEASE_MAX;
    loop {
        match remove_node(&control, id, user).await {
            // The node is in use until the guest has let go of the device.
            Err(qmp::Error::Refused { .. }) if Instant::now() < deadline => {
                sleep(Duration::from_millis(50)).await
            }
            Err(qmp::Error::Refused { .. }) => {
                let cause = "the guest does not release it; unmount it, or stop the instance";
                return Err(DriverError::host("detach volume", cause));
            }
            removed => return removed.map_err(fault),
        }
    }
}
