//! What the agent passes to a container shim.

use std::os::fd::RawFd;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::view::Share;
use crate::host::cgroup::Gauges;

/// All that a keeper needs to know. Users' texts reach it in a file without a
/// name, never as an argument.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// Open files, by their number in the keeper.
    pub files: Descriptors,
    /// First user of the host that belongs to the container alone.
    pub first_uid: u32,
    /// RFC 1123 label.
    pub hostname: String,
    /// What systemd and the micro image make their machine id of.
    pub machine_uuid: String,
    /// Domain in which short names are looked up.
    pub domain: Option<String>,
    /// Who it is, as files: see `driver::qemu::seed`.
    pub seed: Vec<(String, Vec<u8>)>,
    /// What it is told of its size.
    pub share: Share,
    /// Where its use is counted.
    pub gauges: Gauges,
    /// Its cgroup of version 2, if the host has any.
    pub cgroup: Option<PathBuf>,
}

/// See [`Order::files`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Descriptors {
    /// The image's file system, read-only.
    pub base: RawFd,
    /// The container's own.
    pub disk: RawFd,
    /// Its user namespace.
    pub user: RawFd,
    /// Its network namespace.
    pub network: RawFd,
    /// Gives a byte when the port is in that, or ends without one.
    pub is_connected: RawFd,
    /// Listens for the control channel.
    pub control: RawFd,
    /// Listens for the console.
    pub serial: RawFd,
    /// Takes all that the container prints.
    pub serial_log: RawFd,
}
