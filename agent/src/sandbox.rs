//! The process that runs an instance, whichever runtime it belongs to: how it is spawned and
//! confined, its control socket and console, and the fencer that enforces its lease.

pub mod child;
pub mod console;
pub mod convert;
pub mod fencer;
pub mod history;
pub mod inherited;
pub mod jail;
pub mod pause;
pub mod process;
pub mod qmp;
pub mod read_only;
pub mod reader;
pub mod record;
pub mod socket;
pub mod spawn;
pub mod stderr;
pub mod usage;
pub mod watch;

use std::ffi::OsString;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use nube_types::net::IpPrefix;
use nube_types::{InstanceId, NodeId};

use self::fencer::Fencer;
use self::record::Directory;
use crate::error::{DriverError, fault};
use crate::guest::GuestSpec;
use crate::host::accelerator::Accelerator;
use crate::host::cgroup::Cgroups;
use crate::network::guests::Guests;
use crate::network::port::Networks;
use crate::volume::Volumes;
use crate::volume::ceph::Ceph;

/// The host's resources, shared by the driver and the runtimes.
#[derive(Debug)]
pub struct Host {
    pub config: Settings,
    pub boot_id: String,
    pub cgroups: Cgroups,
    pub networks: Arc<Networks>,
    pub guests: Guests,
    pub volumes: Volumes,
    pub pci: Arc<crate::host::pci::Pci>,
}

impl Host {
    pub fn ceph(&self) -> Ceph<'_> {
        Ceph {
            config: self.config.ceph.as_ref(),
            volumes: &self.volumes,
            cgroups: &self.cgroups,
            boot_id: &self.boot_id,
        }
    }

    pub fn directory(&self, instance: InstanceId) -> Directory {
        Directory::for_instance(&self.config.instances_dir, instance)
    }
}

/// What the driver needs to know about its host.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The names of namespaces, packet rules and cgroups contain it.
    pub node: NodeId,
    /// The directory for the guests' files. It is created if necessary, for root only.
    pub instances_dir: PathBuf,
    /// Path of the program, for example `/usr/bin/qemu-system-x86_64`.
    pub qemu: PathBuf,
    /// For example `QEMU 7.2.22`. Empty if it is unknown.
    pub qemu_version: String,
    /// Changes from emulation to KVM when a repeated probe succeeds.
    pub accelerator: tokio::sync::watch::Receiver<Accelerator>,
    pub uids: crate::host::uid::Ranges,
    /// The network namespace of an emulated host, where one real host runs several. `None` if the
    /// agent itself is in the right namespace.
    pub host_namespace: Option<String>,
    /// Networks that guests must not reach, such as those of controllers and hosts. The
    /// networks that the host itself is in are always closed.
    pub closed: Vec<IpPrefix>,
    /// How leased instances are fenced. Without it, no leased instance can start.
    pub fence: Option<Fence>,
    pub ceph: Option<crate::config::Ceph>,
    /// Whether VMs may have other devices than virtio on q35.
    pub emulated_devices: bool,
    /// The CPU of the VMs that start here, as QEMU names it. `None` for the default.
    pub cpu_model: Option<String>,
}

impl Settings {
    pub fn accelerator(&self) -> Accelerator {
        *self.accelerator.borrow()
    }

    /// The fencer for a leased instance; others need none.
    pub fn fencer(&self, spec: &GuestSpec) -> Result<Option<Fencer>, DriverError> {
        if !spec.leased {
            return Ok(None);
        }
        let unable = || DriverError::host("start fencer", "this agent has no fencer configured");
        let fence = self.fence.as_ref().ok_or_else(unable)?;
        let deadline = File::open(&fence.deadline).map_err(fault("open deadline"))?;
        let extension_ms = spec.lease_extension_ms;
        let mut arguments = fence.arguments.clone();
        if extension_ms > 0 {
            arguments.push(format!("--extension-ms={extension_ms}").into());
        }
        Ok(Some(Fencer {
            arguments,
            extension_ms,
            deadline: deadline.into(),
        }))
    }
}

/// How to start the fencer, which kills a leased instance when the lease expires.
#[derive(Debug, Clone)]
pub struct Fence {
    /// File with the end of the lease (see `fencer::Deadline`).
    pub deadline: PathBuf,
    /// Arguments that make this program a fencer. The pid of the guest follows them.
    pub arguments: Vec<OsString>,
}
