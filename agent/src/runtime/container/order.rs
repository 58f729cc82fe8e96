//! What the agent passes to a container shim.

use std::os::fd::RawFd;
use std::path::PathBuf;

use nube_types::VolumeId;
use serde::{Deserialize, Serialize};

use super::view::Share;
use crate::host::cgroup::Gauges;

/// The shim's parameters. They contain user input, so they are passed in a memfd, never as
/// arguments.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// Descriptor numbers in the shim.
    pub files: Descriptors,
    /// First host uid of the container's range.
    pub first_uid: u32,
    /// RFC 1123 label.
    pub hostname: String,
    /// systemd and the micro image derive their machine-id from it.
    pub machine_uuid: String,
    /// DNS search domain.
    pub domain: Option<String>,
    /// The container may configure its network.
    pub is_network_admin: bool,
    /// Seed files, from `guest::seed`.
    pub seed: Vec<(String, Vec<u8>)>,
    /// The size that the container sees in `/proc`.
    pub share: Share,
    pub gauges: Gauges,
    /// Its cgroup of version 2, if the host has any.
    pub cgroup: Option<PathBuf>,
    /// The data volumes: open file, mount point, and whether the volume is a container's root.
    pub volumes: Vec<(VolumeId, RawFd, String, bool)>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Descriptors {
    /// The image's file system, read-only.
    pub base: RawFd,
    /// The container's own disk.
    pub disk: RawFd,
    pub user: RawFd,
    pub network: RawFd,
    /// A pipe that yields one byte when the network port exists, or EOF on failure.
    pub is_connected: RawFd,
    /// Listening QMP socket.
    pub control: RawFd,
    /// Listening console socket.
    pub serial: RawFd,
    /// The buffer for the container's output.
    pub serial_log: RawFd,
}
