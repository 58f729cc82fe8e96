//! Instant start: a guest continues from a kept moment instead of booting.
//!
//! ```text
//!  first start:  the guest boots ─► `make`, meanwhile: a machine without a tenant
//!                boots the same image ─► waits for its identity ─► memory, devices
//!  later ones:   own machine, same parts ─► memory, copied when written ─► own ids
//!                in place ─► devices ─► runs ─► fresh entropy ─► says who it is
//! ```
//!
//! An image takes part when its kernel's command line says so (`machine::can_wait`):
//! its guests stop before they take an identity, if the host says so. What the waiting
//! machine wrote to its disk belongs to the moment, and each guest that continues gets a
//! copy of it; small images write nothing. A guest continues only if nothing was written to
//! its own disk before.
//! Whatever is in doubt boots: another QEMU, other arguments, another size, a file that
//! is not whole, a guest that does not say who it is.
//!
//! Memory is kept in a sealed memory file: machines open it for writing, because
//! this QEMU cannot do otherwise, and nobody can write to it.

mod builder;
mod file;
mod ids;
mod queue;
mod resume;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use nube_proto::machine;
use nube_types::limits::{
    SSH_KEYS_PER_INSTANCE_MAX, SSH_PUBLIC_KEY_BYTES_MAX, USER_DATA_BYTES_MAX,
};
use nube_types::{InstanceId, NetworkId, PlacementEpoch};
use rustix::fs::{MemfdFlags, OFlags, SealFlags};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use self::ids::Mark;
use super::command_line::{self, Descriptors};
use crate::guest::seed::{ENTROPY, SeedFiles};
use crate::guest::{GuestSpec, PortSpec};
use crate::host::accelerator::Accelerator;
use crate::host::lock;
use crate::sandbox::Settings;
use crate::sandbox::record::Record;

pub(crate) use self::builder::{CGROUP, SnapshotBuilder};
pub(crate) use self::resume::is_unfinished;

/// Raise it when guests or this program keep or continue moments differently: older moments
/// are not used then.
const FORMAT: u32 = 2;
/// Seed file that says whether to wait, and how long the others are.
const SEED: &str = "moment";
const SEED_BYTES: usize = 64;
/// The kernel reads no more of a file than it had when the guest waited. To learn the new
/// lengths it would have to load its driver again, which takes a quarter of a second.
const WAITING_BYTES: usize = 512 << 10;
const _: () = assert!(
    WAITING_BYTES > SSH_KEYS_PER_INSTANCE_MAX * (SSH_PUBLIC_KEY_BYTES_MAX + 2)
        && WAITING_BYTES > USER_DATA_BYTES_MAX
);
/// The memory file has this name in the list of a machine's memory (`/proc/PID/maps`), where
/// the agent looks for the place of the ids.
const MEMORY_NAME: &str = "nube-moment";
/// QEMU's own name of a machine's memory. With another one it refuses to continue.
const MEMORY_ID: &str = "pc.ram";
/// Memory that kept moments may take on a host, as a part of all it has.
const RESIDENT_PART: u64 = 8;
/// One moment from which nobody can continue may be bad luck. After this many the image is at
/// fault, and each further try would only delay a guest.
const FAILURES_MAX: u32 = 2;

/// Names all that a moment depends on.
type Key = String;

/// A moment that guests can continue from.
#[derive(Debug)]
pub struct BootSnapshot {
    /// Sealed: each machine has its own copy of what it writes.
    memory: OwnedFd,
    memory_mib: u64,
    /// The machine's devices, as QEMU writes them. Sealed as well.
    devices: OwnedFd,
    /// Places in the memory that hold ids of the machine in which it was made.
    marks: Vec<Mark>,
    /// The disk on top of the image's; none when nothing was written to it.
    disk: Option<File>,
    /// A guest of this agent has continued from it.
    has_served: AtomicBool,
}

/// How a machine begins.
#[derive(Debug, Clone, Copy)]
pub enum StartMode<'a> {
    /// With its firmware.
    Boot,
    /// As above, and waits for its identity. The file is its memory.
    Capture(&'a OwnedFd),
    /// Where another one waited.
    Resume(&'a BootSnapshot),
}

impl StartMode<'_> {
    /// The seed of a guest that begins so.
    pub fn seed(self, mut files: SeedFiles) -> SeedFiles {
        let told = files.iter_mut().filter(|(name, _)| *name != ENTROPY);
        let mut text = match self {
            Self::Boot => return files,
            Self::Capture(_) => {
                told.for_each(|(_, bytes)| bytes.resize(WAITING_BYTES, 0));
                "wait".to_owned()
            }
            Self::Resume(_) => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH);
                let now = now.unwrap_or_default();
                let now = format!("{}.{:09}", now.as_secs(), now.subsec_nanos());
                told.fold(now, |text, (_, bytes)| format!("{text} {}", bytes.len()))
            }
        }
        .into_bytes();
        text.resize(SEED_BYTES, 0);
        files.push((SEED, text));
        files
    }

    /// The file that the machine's memory lies in.
    pub fn memory(self) -> io::Result<Option<OwnedFd>> {
        match self {
            Self::Boot => Ok(None),
            Self::Capture(memory) => memory.try_clone().map(Some),
            Self::Resume(snapshot) => snapshot.memory.try_clone().map(Some),
        }
    }

    /// Arguments besides those of a machine that boots.
    pub fn arguments(self, memory: RawFd, memory_mib: u64) -> Vec<OsString> {
        let share = match self {
            Self::Capture(_) => "on",
            Self::Boot | Self::Resume(_) => "off",
        };
        let object = format!(
            "memory-backend-file,id={MEMORY_ID},size={memory_mib}M,\
             mem-path=/proc/self/fd/{memory},share={share}"
        );
        let machine = format!("memory-backend={MEMORY_ID}");
        let mut arguments = vec!["-object".into(), object.into()];
        arguments.extend(["-machine".into(), machine.into()]);
        if matches!(self, Self::Resume(_)) {
            arguments.extend(["-incoming".into(), "defer".into()]);
        }
        arguments
    }
}

/// The same machine without anything of its tenant.
fn anonymous(spec: &GuestSpec, instance: InstanceId) -> GuestSpec {
    GuestSpec {
        instance,
        epoch: PlacementEpoch(0),
        hostname: "nobody".to_owned(),
        vcpus: spec.vcpus,
        memory_mib: spec.memory_mib,
        disk_mib: spec.disk_mib,
        image: spec.image.clone(),
        port: PortSpec {
            is_eth0: false,
            network: NetworkId(0),
            network_number: 0,
            // Of a network that exists nowhere (RFC 5737).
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
        metadata_only: false,
        cold: false,
        without_token: false,
        requires_kvm: false,
    }
}

/// All that a moment for this guest depends on; `None` when the guest has to boot.
fn key(config: &Settings, spec: &GuestSpec) -> Option<Key> {
    let boot = spec.image.boot.as_ref()?;
    if !machine::can_wait(&boot.cmdline) || spec.cold || spec.metadata_only || spec.without_token {
        return None;
    }
    let accelerator = config.accelerator();
    let numbers = Descriptors {
        tap: 0,
        vhost: super::start::vhost(accelerator).map(|_| 0),
        base: 0,
        overlay: 0,
        boot: Some((0, 0)),
        cidata: spec.image.seed_volume.then_some(0),
        uefi: None,
        serial: 0,
        serial_log: 0,
        qmp: 0,
        guest_agent: 0,
        seed: Vec::new(),
    };
    let spec = anonymous(spec, InstanceId(0));
    let arguments = command_line::arguments(&spec, accelerator, &numbers).ok()?;
    // A package that is upgraded brings another file.
    let qemu = std::fs::metadata(&config.qemu).ok()?;
    let program = (qemu.ino(), qemu.len(), qemu.mtime(), qemu.mtime_nsec());
    let processor = match accelerator {
        Accelerator::Kvm => processor(&std::fs::read_to_string("/proc/cpuinfo").ok()?),
        Accelerator::Tcg => String::new(),
    };
    let image = &spec.image;
    let files = (&image.disk_sha256, &boot.kernel_sha256, &boot.initrd_sha256);
    // The kernel has remembered how large its disk is.
    let disk_mib = spec.disk_mib;
    let all = format!("{FORMAT} {program:?} {processor} {files:?} {disk_mib} {arguments:?}");
    Some(hex::encode(Sha256::digest(all)))
}

/// What a guest on KVM sees of the host's processor.
fn processor(cpuinfo: &str) -> String {
    let first = cpuinfo.split("\n\n").next().unwrap_or_default();
    let told = ["vendor_id", "cpu family", "model", "stepping", "flags"];
    let lines = first.lines().filter(|line| {
        let name = line.split(':').next().unwrap_or_default();
        told.contains(&name.trim())
    });
    lines.collect::<Vec<_>>().join(";")
}

/// The moments of one host: on disk, and in memory those that were used last.
#[derive(Debug)]
pub struct BootSnapshots {
    directory: PathBuf,
    resident_bytes_max: u64,
    shared: Mutex<Shared>,
    /// Tells whenever the making of one has come to an end.
    ends: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Shared {
    ready: BTreeMap<Key, (Instant, Arc<BootSnapshot>)>,
    /// Being made.
    under_way: BTreeSet<Key>,
    /// How many were made that no guest could continue from.
    failures: BTreeMap<Key, u32>,
    /// Could not be made, or failed too often. Tried again after a restart of the agent.
    given_up: BTreeSet<Key>,
    /// Guests that boot because there is no moment yet.
    booting: BTreeMap<Key, BTreeSet<InstanceId>>,
}

impl BootSnapshots {
    /// Those in a directory, which may be absent.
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

    /// A moment that is ready. Blocks while it is read.
    fn find(&self, key: &Key) -> Option<Arc<BootSnapshot>> {
        {
            let mut shared = lock(&self.shared);
            if shared.given_up.contains(key) {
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
                tracing::warn!(%error, "a kept moment cannot be used; it is made anew");
                file::remove(&self.directory, key);
                None
            }
        }
    }

    /// Guests continue from it from now on. Those that were not used for longest
    /// leave the memory.
    fn add(&self, key: &Key, snapshot: BootSnapshot) -> Arc<BootSnapshot> {
        let snapshot = Arc::new(snapshot);
        let mut shared = lock(&self.shared);
        let entry = (Instant::now(), Arc::clone(&snapshot));
        shared.ready.insert(key.clone(), entry);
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

    /// Removes a moment that a guest could not continue from, so that another one is made.
    /// Guests that fail on the same moment count once, and leave its successor alone.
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
            shared.given_up.insert(key.clone());
        }
    }

    /// Guests boot from now on.
    fn give_up(&self, key: &Key) {
        let mut shared = lock(&self.shared);
        shared.ready.remove(key);
        shared.given_up.insert(key.clone());
        drop(shared);
        file::remove(&self.directory, key);
    }

    /// Larger guests boot: the memory of one would be more than all moments together may take.
    fn has_space_for(&self, spec: &GuestSpec) -> bool {
        spec.memory_mib << 20 <= self.resident_bytes_max
    }

    /// The turn to make one, for the first who asks.
    fn begin(&self, key: &Key) -> bool {
        let mut shared = lock(&self.shared);
        !shared.ready.contains_key(key)
            && !shared.given_up.contains(key)
            && shared.under_way.insert(key.clone())
    }

    fn end(&self, key: &Key) {
        let mut shared = lock(&self.shared);
        shared.under_way.remove(key);
        shared.booting.remove(key);
        drop(shared);
        self.ends.send_replace(());
    }
}

/// A memory file, still empty. Every user may open it: this QEMU opens it by the
/// number of its descriptor once more.
fn memory_file(name: &str, bytes: u64) -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let file = rustix::fs::memfd_create(name, flags)?;
    rustix::fs::ftruncate(&file, bytes)?;
    Ok(file)
}

/// From now on nobody changes it. Refused while a machine has it mapped for writing.
fn seal(file: &OwnedFd) -> io::Result<()> {
    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    Ok(rustix::fs::fcntl_add_seals(file, seals)?)
}

/// The same file with a place of its own to read from.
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
