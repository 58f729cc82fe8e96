//! The interface between the code that decides what a host should do and the code that
//! does it.
//!
//! A driver carries out everything that one kind of guest needs on the host, and the
//! reconciler changes guests only through these methods ("verbs"). Each of them can be
//! repeated: after a crash at any point, the same call finishes the work. A driver
//! decides nothing and talks to no controller.

pub mod exec;
pub mod qemu;
pub mod simulated;

use std::collections::BTreeSet;
use std::fs::File;
use std::future::Future;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::pin::Pin;

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::v1::{CopyFiles, DiskUse, ExecCommand};
use nube_types::{InstanceId, NetworkId, PlacementEpoch};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

use self::exec::{Failed, Running};

/// Everything that a guest is made of, already checked. Texts from users are only ever
/// written into files for the guest.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GuestSpec {
    /// Everything on the host is named after this id: directory, cgroup, tap and uid.
    pub instance: InstanceId,
    /// How often the instance had been placed when this was decided.
    pub epoch: PlacementEpoch,
    /// RFC 1123 label. Only the guest sees it.
    pub hostname: String,
    pub vcpus: u32,
    pub memory_mib: u64,
    /// Size of the root disk, to which the guest's own disk is enlarged.
    pub disk_mib: u64,
    pub image: ImageSpec,
    pub port: PortSpec,
    /// Public keys as OpenSSH lines.
    pub authorized_keys: Vec<String>,
    /// At most 16 KiB, passed to the guest unchanged.
    pub user_data: Vec<u8>,
    /// OpenSSH private key that the guest presents. Secret: never logged.
    pub ssh_host_private_key: String,
    /// It may run only while the host holds a lease: another host may start it
    /// when this one is lost. Older records know only guests that may always.
    #[serde(default)]
    pub leased: bool,
    /// The image looks at the metadata service alone: no seed is attached.
    #[serde(default)]
    pub metadata_only: bool,
    /// It boots, also where it could continue from a kept moment.
    #[serde(default)]
    pub cold: bool,
    /// The image reads NoCloud over HTTP, which knows no tokens. No seed is attached.
    #[serde(default)]
    pub without_token: bool,
    /// It was placed with hardware isolation or KVM as a condition, and is never emulated.
    #[serde(default)]
    pub requires_kvm: bool,
}

impl GuestSpec {
    /// It shares the host's kernel: its image is a root file system, not a disk.
    #[must_use]
    pub fn is_container(&self) -> bool {
        self.image.disk_format == DiskFormat::Rootfs
    }
}

/// Files of an image, by SHA-256 in lower-case hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageSpec {
    pub disk_sha256: String,
    /// Size of the disk's file, which is checked after the download.
    pub disk_size_bytes: u64,
    /// The format is always given to QEMU. Guessing it would trust what a guest may
    /// have written.
    pub disk_format: DiskFormat,
    /// Present if QEMU should start the kernel directly, without a boot loader on the
    /// disk.
    pub boot: Option<DirectBoot>,
    /// Its guests read a NoCloud volume, also with direct boot. Older records know
    /// only those that read the configuration device then.
    #[serde(default)]
    pub seed_volume: bool,
    /// UEFI starts the disk, not a BIOS.
    #[serde(default)]
    pub uefi: bool,
}

/// Kernel, initrd and command line for direct boot.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DirectBoot {
    pub kernel_sha256: String,
    pub kernel_size_bytes: u64,
    pub initrd_sha256: String,
    pub initrd_size_bytes: u64,
    /// Kernel command line from the image's publisher; printable ASCII.
    pub cmdline: String,
}

/// How a disk image is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum DiskFormat {
    /// Plain bytes.
    Raw,
    /// QEMU copy-on-write, version 2 or 3.
    Qcow2,
    /// No disk: a tar archive of a root file system, for containers.
    Rootfs,
    /// A disc in a drive of its own, beside a disk that is empty at first.
    Cd,
}

/// The address of a guest in its network.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PortSpec {
    pub network: NetworkId,
    /// Number of the network, which the names of namespaces and devices contain.
    pub network_number: u32,
    pub address: Ipv4Addr,
    /// Prefix length of the subnet.
    pub prefix_length: u8,
    /// First address of the subnet. The host answers it.
    pub gateway: Ipv4Addr,
    pub mac: [u8; 6],
    /// MTU of the guest's interface.
    pub mtu: u16,
    /// Its address of IPv6; older records know none.
    #[serde(default)]
    pub address_v6: Option<Ipv6Addr>,
    /// Middle label of the guest's DNS name; unknown to older records.
    #[serde(default)]
    pub network_name: String,
    /// cloud-init may rename the interface to eth0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_eth0: bool,
}

/// Identifies one run of a QEMU process. Equal values mean the same process.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Run {
    pub host_boot_id: String,
    /// Of the machine process.
    pub pid: u32,
    /// Field 22 of /proc/PID/stat: with boot id and pid it names one process.
    pub start_ticks: u64,
    /// It did not boot, but continued from a kept moment. Older records know none.
    #[serde(default)]
    pub continued: bool,
}

impl Run {
    /// How long ago the process started. Only for a run of this boot of the host.
    #[must_use]
    pub fn age(&self) -> std::time::Duration {
        let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        // /proc counts 100 ticks per second.
        let seconds = uptime
            .tv_sec
            .unsigned_abs()
            .saturating_sub(self.start_ticks / 100);
        std::time::Duration::from_secs(seconds)
    }

    /// The run as one text, for reports to the controllers.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}/{}/{}", self.host_boot_id, self.pid, self.start_ticks)
    }
}

/// What a driver finds of an instance when the agent starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recovered {
    /// The instance has a disk and a record, but no process.
    Prepared(Box<GuestSpec>),
    /// The instance runs, and the driver watches its process again.
    Running(Box<GuestSpec>, Run),
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GuestExit {
    /// The guest shut down by itself or because its power button was pressed.
    PoweredOff,
    /// The process ended in another way, which the text describes.
    Crashed(String),
}

/// Reports the end of a run. Sent once for each run that was started or found running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestEnded {
    pub instance: InstanceId,
    pub run: Run,
    pub exit: GuestExit,
}

/// Why a console session is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsoleEnd {
    /// Another client has it now.
    TakenOver,
    /// The QEMU process ended.
    Stopped,
    /// The guest was removed.
    Removed,
}

/// One client's connection to a guest's serial console.
pub struct Console {
    /// What the guest prints from now on. A reader that is too slow misses a part, and
    /// the stream says so.
    pub output: BoxStream<'static, Bytes>,
    /// Keystrokes for the guest. Sending waits while the guest does not read. Dropping
    /// this ends only the input.
    pub input: mpsc::Sender<Bytes>,
    /// Resolves when the connection ends. Dropping it frees the console for others.
    pub ended: Pin<Box<dyn Future<Output = ConsoleEnd> + Send>>,
}

/// Makes an empty file without a name, on a disk with room for this many bytes.
pub type MakeRoom<'a> = &'a (dyn Fn(u64) -> Result<File, String> + Send + Sync);

/// A copy of a guest's disk.
#[derive(Debug)]
pub struct DiskCopy {
    /// A file that needs no other file. It is open for reading, and nobody can write to it
    /// any more.
    pub file: File,
    /// What it is: a disk, or an archive of what a container holds.
    pub format: DiskFormat,
    /// Bytes of the disk that a guest of this copy needs.
    pub virtual_size_bytes: u64,
    /// What the guest did with its disk at that moment.
    pub disk_use: DiskUse,
}

/// Why an operation of a driver failed.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// Something on the host failed.
    #[error("{step}: {cause}")]
    Host {
        /// The step that failed, for example `create tap`.
        step: &'static str,
        /// The cause. Operators see it, and it becomes the `reason` of the instance.
        cause: String,
    },
    /// The instance is not on this host.
    #[error("instance {0} is not on this host")]
    Absent(InstanceId),
}

impl DriverError {
    /// Wraps any error with the step that failed.
    pub fn host(step: &'static str, cause: impl std::fmt::Display) -> Self {
        Self::Host {
            step,
            cause: cause.to_string(),
        }
    }
}

/// Where the files of an image are in the host's cache. Their digests have been
/// checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFiles {
    /// The read-only base disk.
    pub disk: PathBuf,
    /// Kernel and initrd for direct boot.
    pub boot: Option<(PathBuf, PathBuf)>,
}

/// A kind of guest on this host. Every method can be repeated safely.
pub trait Driver: Send + Sync + 'static {
    /// Name of the driver, for example `qemu`.
    fn name(&self) -> &'static str;

    /// Finds everything on this host that belongs to the driver, and watches what runs.
    /// Returns the instances, and descriptions of things that belong to no instance.
    fn recover(
        &self,
    ) -> impl Future<Output = Result<(Vec<Recovered>, Vec<String>), DriverError>> + Send;

    /// Returns when it is this guest's turn to begin. Others of its image may prepare what it
    /// begins quickly with. Changes nothing of the guest, and may be given up at any time.
    fn await_turn(
        &self,
        _spec: &GuestSpec,
        _files: &ImageFiles,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Disk overlay, seed, port, cgroup, uid: all but the process. A changed spec on
    /// top of an old preparation keeps the disk; another placement has a new one.
    fn prepare(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Starts the guest's process unless it is running, and returns its run.
    fn start(&self, instance: InstanceId) -> impl Future<Output = Result<Run, DriverError>> + Send;

    /// Presses the power button, without waiting for the guest to shut down.
    fn power_button(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Ends the guest's process, and waits until it is gone.
    fn power_cut(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Removes everything of the instance: process, tap, cgroup, files and uid. It is
    /// no error if nothing is left.
    fn remove(&self, instance: InstanceId) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Connects to a TCP port of the guest, with a single attempt.
    fn connect(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<TcpStream, DriverError>> + Send;

    /// Succeeds if a TCP port of the guest listens. Where the driver can, the server behind the
    /// port gets no connection.
    fn knock(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        async move { self.connect(instance, port).await.map(drop) }
    }

    /// The newest bytes of the serial log, at most `bytes_max`.
    fn serial_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> impl Future<Output = Result<Vec<u8>, DriverError>> + Send;

    /// Returns the newest bytes of the serial log, followed by everything that is added
    /// until the guest is removed.
    fn follow_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> impl Future<Output = Result<BoxStream<'static, Bytes>, DriverError>> + Send;

    /// Connects to the serial console. Whoever had it loses it.
    fn console(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<Console, DriverError>> + Send;

    /// Runs a command in the guest, and returns when it has begun, or when it will begin
    /// as soon as its input has ended.
    fn exec(
        &self,
        instance: InstanceId,
        command: &ExecCommand,
    ) -> impl Future<Output = Result<Running, Failed>> + Send {
        let _ = (instance, command);
        let error = DriverError::host("run command", "this kind of guest takes none");
        std::future::ready(Err(Failed::from(error)))
    }

    /// Carries files into the guest or out of it, through the pipes of what it returns.
    fn copy_files(
        &self,
        instance: InstanceId,
        files: &CopyFiles,
    ) -> impl Future<Output = Result<Running, Failed>> + Send {
        let _ = (instance, files);
        let error = DriverError::host("copy files", "this kind of guest takes none");
        std::future::ready(Err(Failed::from(error)))
    }

    /// Copies what the guest's disk of this placement holds at this moment. A guest
    /// that runs goes on, and what it writes from now on is not in the copy. Whoever
    /// stops waiting ends the copying; nothing of it stays.
    fn copy_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        room: MakeRoom<'_>,
    ) -> impl Future<Output = Result<DiskCopy, DriverError>> + Send {
        let _ = (instance, epoch, room);
        let cause = "this kind of guest has no disk of its own";
        std::future::ready(Err(DriverError::host("copy disk", cause)))
    }

    /// Makes the disk of a guest that runs larger; the guest sees it at once. Any other
    /// one has its new size at its next start, whether this was called or not.
    fn grow_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk_mib: u64,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        let _ = (instance, epoch, disk_mib);
        std::future::ready(Ok(()))
    }

    /// The guests that are paused because the host's disk is full.
    fn paused(&self) -> watch::Receiver<BTreeSet<InstanceId>> {
        watch::channel(BTreeSet::new()).1
    }

    /// Reports the end of each run, in order. Only the first caller gets the reports.
    fn ended(&self) -> mpsc::Receiver<GuestEnded>;
}
