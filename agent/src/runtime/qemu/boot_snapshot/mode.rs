//! The ways in which a QEMU process gets its VM, and the arguments and seed that follow from each.

use std::ffi::OsString;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::time::{SystemTime, UNIX_EPOCH};

use nube_types::VolumeId;

use super::{BootSnapshot, MEMORY_ID, SEED, SEED_BYTES, WAITING_BYTES};
use crate::guest::seed::{ENTROPY, SeedFiles};
use crate::sandbox::Settings;

#[derive(Debug, Clone, Copy)]
pub enum StartMode<'a> {
    Boot,
    /// Boot, then wait for an identity. The file backs the VM's memory.
    Capture(&'a OwnedFd),
    Resume(&'a BootSnapshot),
    /// Wait for a VM that moves here, which may once have resumed from a snapshot.
    Incoming {
        was_resumed: bool,
        /// The volumes that it has no device for yet.
        unplugged: &'a [VolumeId],
        /// The value of `-cpu`, unless it is the default.
        cpu: Option<&'a str>,
        /// The sealed file that already has its pages. Without it, they come with the stream.
        memory: Option<&'a OwnedFd>,
    },
}

impl<'a> StartMode<'a> {
    pub fn unplugged(self) -> &'a [VolumeId] {
        match self {
            Self::Incoming { unplugged, .. } => unplugged,
            _ => &[],
        }
    }

    /// Whether the VM's memory is, or once was, that of a boot snapshot. This holds also after a
    /// move, because the guest keeps the devices that it has seen.
    pub fn has_snapshot_memory(self) -> bool {
        !matches!(
            self,
            Self::Boot
                | Self::Incoming {
                    was_resumed: false,
                    ..
                }
        )
    }

    /// The value of `-cpu`, unless it is the default.
    pub fn cpu(self, config: &Settings) -> Option<String> {
        match self {
            Self::Incoming { cpu, .. } => cpu.map(str::to_owned),
            // Otherwise QEMU leaves out what the host lacks, and the model is no longer common.
            _ => config
                .cpu_model
                .as_ref()
                .map(|model| format!("{model},enforce")),
        }
    }

    /// Adds the [`SEED`] file to the seed of a VM with snapshot memory. A capture also pads the
    /// other files, except for the entropy.
    pub fn seed(self, mut files: SeedFiles) -> SeedFiles {
        let identity_files = files.iter_mut().filter(|(name, _)| *name != ENTROPY);
        let mut text = match self {
            Self::Boot
            | Self::Incoming {
                was_resumed: false, ..
            } => return files,
            Self::Capture(_) => {
                identity_files.for_each(|(_, bytes)| bytes.resize(WAITING_BYTES, 0));
                "wait".to_owned()
            }
            Self::Resume(_)
            | Self::Incoming {
                was_resumed: true, ..
            } => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH);
                let now = now.unwrap_or_default();
                let now = format!("{}.{:09}", now.as_secs(), now.subsec_nanos());
                identity_files.fold(now, |text, (_, bytes)| format!("{text} {}", bytes.len()))
            }
        }
        .into_bytes();
        text.resize(SEED_BYTES, 0);
        files.push((SEED, text));
        files
    }

    /// The file that backs the VM's memory.
    pub fn memory(self) -> io::Result<Option<OwnedFd>> {
        match self {
            Self::Boot => Ok(None),
            Self::Incoming { memory, .. } => memory.map(OwnedFd::try_clone).transpose(),
            Self::Capture(memory) => memory.try_clone().map(Some),
            Self::Resume(snapshot) => snapshot.memory.try_clone().map(Some),
        }
    }

    /// QEMU arguments in addition to those for a normal boot.
    pub fn arguments(self, memory: Option<RawFd>, memory_mib: u64) -> Vec<OsString> {
        let mut arguments = Vec::new();
        if let Some(memory) = memory {
            let share = if matches!(self, Self::Capture(_)) {
                "on"
            } else {
                "off"
            };
            let object = format!(
                "memory-backend-file,id={MEMORY_ID},size={memory_mib}M,\
                 mem-path=/proc/self/fd/{memory},share={share}"
            );
            let machine = format!("memory-backend={MEMORY_ID}");
            arguments.extend(["-object", &object, "-machine", &machine].map(OsString::from));
        }
        let incoming: &[&str] = match self {
            Self::Boot | Self::Capture(_) => &[],
            Self::Resume(_) => &["-incoming", "defer"],
            Self::Incoming { .. } => &["-incoming", "defer", "-S"],
        };
        arguments.extend(incoming.iter().map(OsString::from));
        arguments
    }
}
