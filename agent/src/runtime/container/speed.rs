//! Throttles a container's disk I/O, so that it cannot starve its neighbours.
//!
//! The limit is on the disk's own loop device. So it also covers the kernel's writeback, which
//! cgroup version 1 charges to no container.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nube_types::limits::{CONTAINER_DISK_BYTES_PER_S, CONTAINER_DISK_OPERATIONS_PER_S};

const VERSION_1: &str = "/sys/fs/cgroup/blkio";
const WRITE_LIMITS: &str = "blkio.throttle.write_bps_device";
const DEVICES: &str = "/sys/dev/block";
/// The start of a loop device's `MAJOR:MINOR`.
const LOOP_MAJOR_PREFIX: &str = "7:";

/// Limits the device of a container's disk. `cgroup` is the container's version 2 cgroup, and the
/// limit is removed with it.
pub fn limit(device: &str, cgroup: Option<&Path>) -> io::Result<()> {
    limit_to(
        device,
        cgroup,
        CONTAINER_DISK_BYTES_PER_S,
        CONTAINER_DISK_OPERATIONS_PER_S,
    )
}

/// Like [`limit`], with limits per second for each direction.
pub fn limit_to(
    device: &str,
    cgroup: Option<&Path>,
    bytes: u64,
    operations: u64,
) -> io::Result<()> {
    let number = device_number(device)?;
    let unified = cgroup.map(|cgroup| cgroup.join("io.max"));
    if let Some(file) = unified.filter(|file| file.exists()) {
        let limits = format!("rbps={bytes} wbps={bytes} riops={operations} wiops={operations}");
        return fs::write(file, format!("{number} {limits}"));
    }
    if !has_version_1()? {
        return Err(io::Error::other(
            "cannot limit the container's disk: the kernel has neither io.max nor blkio.throttle",
        ));
    }
    free_unused()?;
    write_limits(&number, bytes, operations)
}

/// Removes the limit that an earlier container may have left on a device.
pub fn free(device: &str) -> io::Result<()> {
    match has_version_1()? {
        true => write_limits(&device_number(device)?, 0, 0),
        false => Ok(()),
    }
}

fn has_version_1() -> io::Result<bool> {
    fs::exists(Path::new(VERSION_1).join(WRITE_LIMITS))
}

/// Removes the limits of loop devices without a file, which cgroup version 1 would keep.
fn free_unused() -> io::Result<()> {
    let limits = fs::read_to_string(Path::new(VERSION_1).join(WRITE_LIMITS))?;
    let numbers = limits.lines().filter_map(|line| line.split(' ').next());
    for number in numbers.filter(|number| number.starts_with(LOOP_MAJOR_PREFIX)) {
        if !Path::new(DEVICES).join(number).join("loop").exists() {
            write_limits(number, 0, 0)?;
        }
    }
    Ok(())
}

/// Returns the device's `MAJOR:MINOR`.
fn device_number(device: &str) -> io::Result<String> {
    let name = device.rsplit('/').next().unwrap_or_default();
    let number = fs::read_to_string(format!("/sys/block/{name}/dev"))?;
    Ok(number.trim().to_owned())
}

/// Sets the limit in the agent's cgroup, which is charged for the container's processes, and in the
/// root cgroup, which is charged for writeback. A limit of 0 means none.
fn write_limits(number: &str, bytes: u64, operations: u64) -> io::Result<()> {
    let top = PathBuf::from(VERSION_1);
    let memberships = fs::read_to_string("/proc/self/cgroup")?;
    let blkio = memberships
        .lines()
        .find_map(|line| line.split_once(":blkio:/"));
    // An agent that runs in a container sees its own cgroup as the root.
    let agent_cgroup = blkio
        .map(|(_, path)| top.join(path))
        .filter(|directory| directory.is_dir());
    for directory in [Some(top), agent_cgroup].into_iter().flatten() {
        for (kind, limit) in [("bps", bytes), ("iops", operations)] {
            for direction in ["read", "write"] {
                let file = directory.join(format!("blkio.throttle.{direction}_{kind}_device"));
                fs::write(file, format!("{number} {limit}"))?;
            }
        }
    }
    Ok(())
}
