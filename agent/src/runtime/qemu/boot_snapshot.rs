//! Boot snapshots: a VM resumes from a snapshot of its image instead of booting.
//!
//! ```text
//!  first start:  the guest boots; meanwhile `builder` boots the same image in a VM without
//!                a tenant ─► it waits for its identity ─► save memory and device state
//!  later starts: same hardware ─► copy-on-write memory ─► patch the UUID ─► load device
//!                state ─► run ─► fresh entropy ─► the guest prints its instance id
//! ```
//!
//! An image opts in on its kernel command line (`machine::can_wait`). If the seed asks for it, its
//! guest then waits before it applies an identity. What it has written to its disk by then is part
//! of the snapshot, and each resumed VM gets a copy; small images write nothing. A VM resumes only
//! if its own disk is untouched. It boots in any case of doubt: a different QEMU, arguments or
//! size, a corrupt file, or a guest that does not confirm its identity.
//!
//! Memory is kept in a sealed memfd, because QEMU always opens it for writing.

mod builder;
mod file;
mod ids;
mod mode;
mod queue;
mod resume;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nube_proto::machine;
use nube_types::limits::{
    SSH_KEYS_PER_INSTANCE_MAX, SSH_PUBLIC_KEY_BYTES_MAX, USER_DATA_BYTES_MAX,
};
use nube_types::{InstanceId, NetworkId, PlacementEpoch};
use rustix::fs::{MemfdFlags, OFlags, SealFlags};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

pub(crate) use self::builder::{CGROUP, SnapshotBuilder};
use self::ids::Mark;
pub use self::mode::StartMode;
pub(crate) use self::resume::is_unfinished;
use super::command_line::{self, Chain, Descriptors};
use crate::guest::{GuestSpec, PortSpec};
use crate::host::accelerator::Accelerator;
use crate::host::fingerprint::processor;
use crate::host::lock;
use crate::sandbox::Settings;
use crate::sandbox::record::Record;

/// Raise it when guests or the agent build or resume snapshots differently. That invalidates older
/// snapshots.
const FORMAT: u32 = 2;
/// The seed file that holds `wait`, or else the time and the lengths of the other files.
const SEED: &str = "moment";
const SEED_BYTES: usize = 64;
/// The guest kernel reads no more of a seed file than its length at snapshot time, so the files are
/// padded. Reloading its driver to get the new lengths would take a quarter of a second.
const WAITING_BYTES: usize = 512 << 10;
const _: () = assert!(
    WAITING_BYTES > SSH_KEYS_PER_INSTANCE_MAX * (SSH_PUBLIC_KEY_BYTES_MAX + 2)
        && WAITING_BYTES > USER_DATA_BYTES_MAX
);
/// The memfd's name, by which the agent finds the guest's memory in `/proc/PID/maps`.
const MEMORY_NAME: &str = "nube-moment";
/// QEMU's own name for a VM's memory. It refuses to resume with any other.
pub(super) const MEMORY_ID: &str = "pc.ram";
/// Snapshots may take this fraction (1/n) of the host's memory.
const RESIDENT_PART: u64 = 8;
/// One snapshot that fails to resume may be bad luck. After this many the image is at fault, and
/// further attempts would only delay guests.
const FAILURES_MAX: u32 = 2;
/// A build also fails if the host is too busy to give it any CPU time.
const RETRY_AFTER: Duration = Duration::from_secs(6 * 3600);

/// Hash of everything that a snapshot depends on.
type Key = String;

#[derive(Debug)]
pub struct BootSnapshot {
    /// Sealed, and mapped copy-on-write by each VM.
    memory: OwnedFd,
    memory_mib: u64,
    /// QEMU's device state. Also sealed.
    devices: OwnedFd,
    /// Where the memory contains the UUID of the builder's VM.
    marks: Vec<Mark>,
    /// The overlay on the image's disk. `None` if nothing was written to it.
    disk: Option<File>,
    /// A guest has resumed from it since this agent started.
    has_served: AtomicBool,
}

/// The same VM without any tenant data.
fn anonymous(spec: &GuestSpec, instance: InstanceId) -> GuestSpec {
    GuestSpec {
        wiring: crate::guest::Wiring::default(),
        root_volume: None,
        hardware: spec.hardware,
        uefi_variables: Vec::new(),
        media: None,
        tpm: None,
        windows: None,
        config_drive: false,
        instance,
        epoch: PlacementEpoch(0),
        hostname: "nobody".to_owned(),
        vcpus: spec.vcpus,
        memory_mib: spec.memory_mib,
        disk_mib: spec.disk_mib,
        image: spec.image.clone(),
        port: PortSpec {
            is_confined: false,
            is_eth0: false,
            network: NetworkId(0),
            network_number: 0,
            // From a range reserved for documentation (RFC 5737).
            address: Ipv4Addr::new(192, 0, 2, 2),
            prefix_length: 24,
            gateway: Ipv4Addr::new(192, 0, 2, 1),
            mac: [2, 0, 0, 0, 0, 0],
            mtu: spec.port.mtu,
            address_v6: None,
            network_name: String::new(),
        },
        authorized_keys: Vec::new(),
        user_data: Vec::new(),
        ssh_host_private_key: String::new(),
        leased: false,
        lease_extension_ms: 0,
        backup_index: None,
        metadata_only: false,
        cold: false,
        without_token: false,
        requires_kvm: false,
        project: None,
        disk_limits: None,
        without_nesting: spec.without_nesting,
        login: crate::guest::keys::Login::default(),
        pci_devices: Vec::new(),
        saved_memory: None,
    }
}

/// The key of this guest's snapshot. `None` if the guest has to boot.
fn key(config: &Settings, spec: &GuestSpec) -> Option<Key> {
    let boot = spec.image.boot.as_ref()?;
    if !machine::can_wait(&boot.cmdline)
        || spec.cold
        || spec.metadata_only
        || spec.without_token
        || spec.root_volume.is_some()
        || spec.config_drive
        || spec.media.is_some()
        || spec.saved_memory.is_some()
        || !spec.wiring.interfaces.is_empty()
        || !spec.hardware.devices.is_default()
    {
        return None;
    }
    let accelerator = config.accelerator();
    // Descriptor numbers differ between runs and must not affect the key, so all of them are 0.
    let placeholders = Descriptors {
        tap: vec![0],
        segment_taps: Vec::new(),
        vhost: vec![0; super::start::vhost(spec, accelerator).len()],
        own_disk: Some(Chain {
            base: 0,
            base_format: spec.image.disk_format,
            layer: spec.image.layer.as_ref().map(|_| 0),
            overlay: command_line::DiskFile {
                number: 0,
                is_direct: false,
            },
        }),
        volumes: Vec::new(),
        boot: Some((0, 0)),
        cidata: spec.image.seed_volume.then_some(0),
        uefi: None,
        serial: 0,
        serial_log: 0,
        qmp: 0,
        guest_agent: 0,
        seed: Vec::new(),
        ignition: None,
        discs: Vec::new(),
        rescue: None,
        tpm: None,
        unplugged: Vec::new(),
        local_time: None,
        cpu: StartMode::Boot.cpu(config),
        qemu_version: config.qemu_version.clone(),
        has_snapshot_memory: true,
        host_devices: super::command_line::HostDevices::default(),
    };
    let spec = anonymous(spec, InstanceId(0));
    let arguments = command_line::arguments(&spec, accelerator, &placeholders).ok()?;
    // A package upgrade changes the file's inode, size or time.
    let qemu = std::fs::metadata(&config.qemu).ok()?;
    let program = (qemu.ino(), qemu.len(), qemu.mtime(), qemu.mtime_nsec());
    let processor = match accelerator {
        Accelerator::Kvm => processor(&std::fs::read_to_string("/proc/cpuinfo").ok()?),
        Accelerator::Tcg => String::new(),
    };
    let image = &spec.image;
    let files = (&image.disk_sha256, &boot.kernel_sha256, &boot.initrd_sha256);
    // The guest kernel has cached the size of its disk.
    let disk_mib = spec.disk_mib;
    let layer = image.layer.as_ref().map_or("", |(sha256, _)| sha256);
    let inputs =
        format!("{FORMAT} {program:?} {processor} {files:?}{layer} {disk_mib} {arguments:?}");
    Some(hex::encode(Sha256::digest(inputs)))
}

/// A host's boot snapshots: stored on disk, with the most recently used ones in memory.
#[derive(Debug)]
pub struct BootSnapshots {
    directory: PathBuf,
    pub(super) resident_bytes_max: u64,
    shared: Mutex<Shared>,
    /// Notified whenever a build ends.
    ends: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Shared {
    ready: BTreeMap<Key, (Instant, Arc<BootSnapshot>)>,
    /// Being built.
    under_way: BTreeSet<Key>,
    /// How many snapshots of each key failed to resume.
    failures: BTreeMap<Key, u32>,
    /// Could not be built, or failed too often. No guest waits for the next attempt.
    given_up: BTreeMap<Key, tokio::time::Instant>,
    /// Guests that were launched while there was no snapshot.
    arrived: BTreeMap<Key, BTreeSet<InstanceId>>,
}

impl BootSnapshots {
    pub fn open(directory: PathBuf) -> Self {
        file::sweep(&directory);
        let memory = rustix::system::sysinfo();
        let memory_bytes = memory.totalram.saturating_mul(u64::from(memory.mem_unit));
        Self {
            directory,
            resident_bytes_max: memory_bytes / RESIDENT_PART,
            shared: Mutex::default(),
            ends: watch::Sender::default(),
        }
    }

    /// Finds a snapshot in memory or on disk. Blocks while it is read.
    fn find(&self, key: &Key) -> Option<Arc<BootSnapshot>> {
        {
            let mut shared = lock(&self.shared);
            if shared.given_up.contains_key(key) {
                return None;
            }
            if let Some((used, snapshot)) = shared.ready.get_mut(key) {
                *used = Instant::now();
                return Some(Arc::clone(snapshot));
            }
        }
        match file::read(&self.directory, key) {
            Ok(snapshot) => snapshot.map(|snapshot| self.add(key, snapshot)),
            Err(error) => {
                tracing::warn!(%error, "a boot snapshot is unusable and will be rebuilt");
                file::remove(&self.directory, key);
                None
            }
        }
    }

    /// Makes a snapshot available, and evicts the least recently used ones from memory.
    fn add(&self, key: &Key, snapshot: BootSnapshot) -> Arc<BootSnapshot> {
        let snapshot = Arc::new(snapshot);
        let mut shared = lock(&self.shared);
        let entry = (Instant::now(), Arc::clone(&snapshot));
        shared.ready.insert(key.clone(), entry);
        shared.given_up.remove(key);
        let resident = |shared: &Shared| -> u64 {
            let sizes = shared
                .ready
                .values()
                .map(|(_, snapshot)| snapshot.memory_mib);
            sizes.sum::<u64>() << 20
        };
        while shared.ready.len() > 1 && resident(&shared) > self.resident_bytes_max {
            let oldest = shared.ready.iter().min_by_key(|(_, (used, _))| *used);
            let Some(oldest) = oldest.map(|(key, _)| key.clone()) else {
                break;
            };
            shared.ready.remove(&oldest);
        }
        snapshot
    }

    /// Removes a snapshot that failed to resume, so that it is rebuilt. Several failures of the
    /// same snapshot count once, and do not affect its successor.
    fn discard(&self, key: &Key, snapshot: &BootSnapshot) {
        let mut shared = lock(&self.shared);
        let current = shared.ready.get(key);
        if !current.is_some_and(|(_, current)| std::ptr::eq(&raw const **current, snapshot)) {
            return;
        }
        // The file goes first: a guest that finds nothing in memory would read it again.
        file::remove(&self.directory, key);
        shared.ready.remove(key);
        let failures = shared.failures.entry(key.clone()).or_default();
        *failures += 1;
        if *failures >= FAILURES_MAX {
            shared
                .given_up
                .insert(key.clone(), tokio::time::Instant::now());
        }
    }

    /// Guests with this key boot until a later build succeeds.
    fn give_up(&self, key: &Key) {
        let mut shared = lock(&self.shared);
        shared.ready.remove(key);
        shared
            .given_up
            .insert(key.clone(), tokio::time::Instant::now());
        drop(shared);
        file::remove(&self.directory, key);
    }

    /// A guest boots if its memory alone exceeds the budget for all snapshots.
    fn has_space_for(&self, spec: &GuestSpec) -> bool {
        spec.memory_mib << 20 <= self.resident_bytes_max
    }

    /// Claims the build of a snapshot. True only for the first caller.
    fn begin(&self, key: &Key) -> bool {
        let mut shared = lock(&self.shared);
        !shared.ready.contains_key(key)
            && shared
                .given_up
                .get(key)
                .is_none_or(|at| at.elapsed() >= RETRY_AFTER)
            && shared.under_way.insert(key.clone())
    }

    /// Releases the claim of `begin`, and wakes the guests that wait for the build.
    fn end(&self, key: &Key) {
        let mut shared = lock(&self.shared);
        shared.under_way.remove(key);
        shared.arrived.remove(key);
        drop(shared);
        self.ends.send_replace(());
    }
}

/// An empty memfd. Any user may open it, because QEMU reopens it through `/proc/self/fd`.
pub(super) fn memory_file(name: &str, bytes: u64) -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let file = rustix::fs::memfd_create(name, flags)?;
    rustix::fs::ftruncate(&file, bytes)?;
    Ok(file)
}

/// Makes the file immutable. Fails while a VM has a shared writable mapping of it.
pub(super) fn seal(file: &OwnedFd) -> io::Result<()> {
    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    Ok(rustix::fs::fcntl_add_seals(file, seals)?)
}

/// Reopens the file, to get an independent offset.
fn reopen(file: &OwnedFd) -> io::Result<OwnedFd> {
    let path = format!("/proc/self/fd/{}", file.as_fd().as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, rustix::fs::Mode::empty())?)
}

/// Whether the disk of this guest is as it was made: nothing was written to it.
fn is_disk_untouched(record: &Record, overlay: &Path) -> bool {
    super::overlay::is_untouched(overlay, record.spec.disk_mib).unwrap_or(false)
}

#[cfg(test)]
pub(crate) mod test;
