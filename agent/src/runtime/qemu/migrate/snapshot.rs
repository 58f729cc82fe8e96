//! A VM's memory as part of a snapshot: `take` saves it, and `resume` continues it on any host.
//!
//! The file is [`sealed`]. It holds the length of a [`Description`] as four bytes, the description as
//! JSON, and QEMU's migration stream. For copies, a host decrypts it once into a sealed memfd, which
//! each of them maps copy-on-write.

mod resume;
mod stream;
pub mod take;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use anyhow::{Result, anyhow, ensure};
use nube_proto::host::is_older_qemu;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::{Machine, sealed};
use crate::guest::identity::Identity;
use crate::host::accelerator::Accelerator;
use crate::host::{self, lock};
use crate::runtime::qemu::Qemu;
use crate::runtime::qemu::boot_snapshot::{memory_file, seal};
use crate::runtime::qemu::cpu::{Cpu, Prober};

/// What is needed to start the same machine again. Snapshots outlive releases, so fields can only
/// be added.
#[derive(Debug, Serialize, Deserialize)]
struct Description {
    machine: Machine,
    cpu: Cpu,
    qemu: String,
    identity: Identity,
}

impl Description {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let json = serde_json::to_vec(self)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        Ok([&length.to_be_bytes()[..], &json].concat())
    }
}

/// A snapshot's memory in the image cache.
#[derive(Clone)]
struct MemoryFile {
    path: PathBuf,
    key: [u8; 32],
}

type Stream = sealed::Reader<File>;

impl MemoryFile {
    /// Runs blocking work on the description and the migration stream.
    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(Description, Stream) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let Self { path, key } = self.clone();
        let result = host::blocking(move || {
            let mut stream = sealed::Reader::new(&key, File::open(path)?)?;
            let mut length = [0; 4];
            stream.read_exact(&mut length)?;
            let json = stream.by_ref().take(u32::from_be_bytes(length).into());
            let description = serde_json::from_reader(json).map_err(io::Error::from)?;
            work(description, stream)
        });
        result
            .await
            .map_err(|error| self.evict_if_damaged(error.into()))
    }

    /// The cache checks a file only when it arrives, and fetches a missing one again.
    fn evict_if_damaged(&self, error: anyhow::Error) -> anyhow::Error {
        if error.downcast_ref().map(io::Error::kind) != Some(io::ErrorKind::InvalidData) {
            return error;
        }
        match host::unless_absent(std::fs::remove_file(&self.path)) {
            Ok(()) => anyhow!(
                "the host's copy of the memory was damaged, and the next attempt fetches it again"
            ),
            Err(removal) => anyhow!(
                "the host's copy of the memory is damaged, and cannot be removed: {removal}"
            ),
        }
    }
}

/// A migration stream, split so that many VMs can share its pages.
#[derive(Debug)]
struct Split {
    pages: OwnedFd,
    /// The stream without those pages.
    devices: Arc<[u8]>,
}

/// What all copies of one snapshot on this host use.
#[derive(Debug)]
struct Shared {
    /// The memory that it may take. With 0, each copy loads its own pages.
    reserved_bytes: u64,
    cpu_option: OnceCell<Option<String>>,
    split: OnceCell<Option<Split>>,
}

/// The snapshots that running copies use, by their file.
#[derive(Debug, Default)]
pub struct Memories(Mutex<HashMap<PathBuf, Weak<Shared>>>);

impl Memories {
    /// Returns the entry of a file. A new one reserves `bytes` if all stay within `bytes_max`.
    fn entry(&self, path: &Path, bytes: u64, bytes_max: u64) -> Arc<Shared> {
        let mut entries = lock(&self.0);
        entries.retain(|_, entry| entry.strong_count() > 0);
        if let Some(entry) = entries.get(path).and_then(Weak::upgrade) {
            return entry;
        }
        let others = entries.values().filter_map(Weak::upgrade);
        let reserved: u64 = others.map(|other| other.reserved_bytes).sum();
        let entry = Arc::new(Shared {
            reserved_bytes: if reserved + bytes <= bytes_max {
                bytes
            } else {
                0
            },
            cpu_option: OnceCell::new(),
            split: OnceCell::new(),
        });
        entries.insert(path.to_owned(), Arc::downgrade(&entry));
        entry
    }
}

impl Shared {
    /// Decrypts the file at the first call. Returns `None` if its pages cannot be shared.
    async fn split(&self, file: &MemoryFile) -> Result<Option<&Split>> {
        let bytes = self.reserved_bytes;
        if bytes == 0 {
            return Ok(None);
        }
        let split = move |_, stream| {
            let pages = File::from(memory_file("nube-snapshot", bytes)?);
            let Some(devices) = stream::split(stream, &pages)? else {
                tracing::warn!(
                    "a snapshot's memory has an unknown form, so its copies share no pages"
                );
                return Ok(None);
            };
            let pages = OwnedFd::from(pages);
            seal(&pages)?;
            Ok(Some(Split {
                pages,
                devices: devices.into(),
            }))
        };
        Ok(self
            .split
            .get_or_try_init(|| file.read(split))
            .await?
            .as_ref())
    }
}

impl Qemu {
    /// Refuses a machine that this host cannot continue. Returns its `-cpu` option.
    async fn check_description(&self, description: &Description) -> Result<Option<String>> {
        let config = &self.host.config;
        let accelerator = config.accelerator();
        ensure!(
            description.machine.has_kvm == (accelerator == Accelerator::Kvm),
            "KVM works on only one of this host and the host that saved the memory"
        );
        ensure!(
            !is_older_qemu(&config.qemu_version, &description.qemu),
            "the memory was saved by {}, and this host has an older one",
            description.qemu
        );
        let prober = Prober {
            qemu: &config.qemu,
            accelerator,
        };
        prober
            .option_for(&description.cpu)
            .await
            .map_err(|why| anyhow!(why))
    }

    /// Checks that a cached file is whole, and that this host can resume it.
    pub(crate) async fn check_memory(&self, path: PathBuf, key: [u8; 32]) -> Result<()> {
        let verify = |description, stream| sealed::copy(stream, io::sink()).map(|()| description);
        let description = MemoryFile { path, key }.read(verify).await?;
        self.check_description(&description).await.map(drop)
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn snapshots_share_pages_only_within_the_budget() {
        let memories = Memories::default();
        let entry = |name: &str| memories.entry(Path::new(name), 60, 100);
        let first = entry("first");
        assert_eq!(first.reserved_bytes, 60);
        assert!(Arc::ptr_eq(&first, &entry("first")));
        assert_eq!(entry("second").reserved_bytes, 0);
        drop(first);
        assert_eq!(entry("second").reserved_bytes, 60);
    }
}
