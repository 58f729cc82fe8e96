//! The specification of an instance, and the seed data that its guest reads.

pub mod config_drive;
pub mod identity;
pub mod ignition;
mod iso;
pub mod keys;
pub mod seed;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use nube_types::hardware::Hardware;
use nube_types::limits::CD_DRIVES;
use nube_types::{InstanceId, NetworkId, PlacementEpoch, ProjectId, VolumeId};

/// The validated specification of an instance. User-supplied text is only ever written into files
/// for the guest.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GuestSpec {
    /// Everything on the host is named after this id: directory, cgroup, tap and uid.
    pub instance: InstanceId,
    /// Number of the placement that this spec belongs to.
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
    /// The instance may run only while the host holds a lease, because another host may start it if
    /// this one is lost.
    #[serde(default)]
    pub leased: bool,
    /// How much longer than the host's lease a leased instance may run.
    #[serde(default)]
    pub lease_extension_ms: u64,
    /// The digest and size of the index of the backup that fills this placement's own disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_index: Option<(String, u64)>,
    /// The image uses only the metadata service, so no seed is attached.
    #[serde(default)]
    pub metadata_only: bool,
    /// Boot even if a boot snapshot exists.
    #[serde(default)]
    pub cold: bool,
    /// The image reads NoCloud over HTTP, which has no tokens. No seed is attached.
    #[serde(default)]
    pub without_token: bool,
    /// It was placed with hardware isolation or KVM as a condition, and is never emulated.
    #[serde(default)]
    pub requires_kvm: bool,
    #[serde(default)]
    pub login: keys::Login,
    /// The volume that takes the place of the instance's own disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_volume: Option<VolumeId>,
    #[serde(default)]
    pub hardware: Hardware,
    /// What a disk starts with that has not run on this host; see `runtime::qemu::uefi`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uefi_variables: Vec<u8>,
    /// The seed is an OpenStack config drive instead of a NoCloud volume.
    #[serde(default)]
    pub config_drive: bool,
    /// The project in whose turn its work is queued. `None` in older records and for the host's
    /// work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectId>,
    /// Operations and MiB per second of a VM's own disk, where 0 is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_limits: Option<(u32, u32)>,
    /// The processor has neither VT-x nor AMD-V.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_nesting: bool,
    /// The VM's discs and rescue system. `None` if it has never had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media: Option<Box<Media>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tpm: Option<Tpm>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub windows: Option<Windows>,
    #[serde(default, skip_serializing_if = "Wiring::is_plain")]
    pub wiring: Wiring,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pci_devices: Vec<crate::host::pci::PciSpec>,
    #[serde(skip)]
    pub saved_memory: Option<Box<SavedMemory>>,
}

/// The memory that a VM resumes with a new disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedMemory {
    /// The cache treats the encrypted file as a raw disk.
    pub file: ImageSpec,
    /// Never logged, and never stored beside the file.
    pub key: [u8; 32],
}

/// A guest's interfaces besides its port. Where they lead is part of the network's records.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Wiring {
    pub interfaces: Vec<Interface>,
    /// A container's name for its port, unless that is `eth0`.
    pub routed_name: Option<String>,
    /// A container may configure its network.
    pub is_network_admin: bool,
}

impl Wiring {
    fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Interface {
    /// Only a container gets its name from the host.
    pub name: String,
    pub mac: [u8; 6],
}

#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Media {
    pub discs: [Option<ImageSpec>; CD_DRIVES],
    /// The index of the drive that the first boot of this run starts from.
    pub boot_drive: Option<usize>,
    pub rescue: Option<Rescue>,
}

/// While a VM is in rescue, the rest of its specification has the rescue system's kernel, devices
/// and seed, and the VM's own disk.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Rescue {
    pub image: ImageSpec,
    /// The VM's own, for the inventory.
    pub hardware: Hardware,
    pub user_data: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tpm {
    /// The AES-256 key of the state file, shared by the project's VMs. Never logged.
    pub key: [u8; 32],
    /// What a TPM starts with that has not run on this host. Empty for a new one.
    pub state: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Windows {
    /// The first password, which the config drive carries. Never logged.
    pub password: String,
    /// How often the disk was replaced; part of the VM generation ID.
    pub disk_generation: u32,
}

impl GuestSpec {
    /// Returns the key in OpenSSH's form, or `None` for a guest without a host key.
    pub fn ssh_host_public_key(&self) -> Option<String> {
        let key = ssh_key::PrivateKey::from_openssh(&self.ssh_host_private_key).ok()?;
        key.public_key().to_openssh().ok()
    }

    pub fn disc(&self, drive: usize) -> Option<&ImageSpec> {
        self.media.as_ref()?.discs.get(drive)?.as_ref()
    }

    pub fn boot_drive(&self) -> Option<usize> {
        self.media.as_ref()?.boot_drive
    }

    pub fn rescue(&self) -> Option<&ImageSpec> {
        Some(&self.media.as_ref()?.rescue.as_ref()?.image)
    }

    /// The images that a start needs besides its own.
    pub fn media_images(&self) -> impl Iterator<Item = &ImageSpec> {
        (0..CD_DRIVES)
            .filter_map(|drive| self.disc(drive))
            .chain(self.rescue())
            .chain(self.saved_memory.as_ref().map(|memory| &memory.file))
    }

    /// It boots from a disc although only QEMU can load its own kernel, so this run cannot return
    /// to its own system.
    pub fn omits_kernel(&self) -> bool {
        self.image.boot.is_some() && self.boot_drive().is_some()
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
    /// Attach a NoCloud volume even with direct boot, where the seed is otherwise read from fw_cfg.
    #[serde(default)]
    pub seed_volume: bool,
    /// Boot with UEFI instead of a BIOS.
    #[serde(default)]
    pub uefi: bool,
    /// The digest and size of changes on top of the disk: a qcow2 file for a VM, or the initial
    /// contents of a container's own disk (`host::sparse`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer: Option<(String, u64)>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum DiskFormat {
    Raw,
    /// QEMU copy-on-write, version 2 or 3.
    Qcow2,
    /// A tar archive of a root file system, for containers.
    Rootfs,
    /// An ISO image in a CD drive, next to an initially empty disk.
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
    pub mtu: u16,
    /// Absent in older records.
    #[serde(default)]
    pub address_v6: Option<Ipv6Addr>,
    /// Middle label of the guest's DNS name. Empty in older records.
    #[serde(default)]
    pub network_name: String,
    /// cloud-init may rename the interface to eth0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_eth0: bool,
    /// The guest reaches only its gateway and the metadata service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confined: bool,
}

/// Where the files of an image are in the host's cache. Their digests have been
/// checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFiles {
    /// The read-only base disk.
    pub disk: PathBuf,
    /// Kernel and initrd for direct boot.
    pub boot: Option<(PathBuf, PathBuf)>,
    pub layer: Option<PathBuf>,
}

/// The DNS domain of a network.
pub(crate) fn domain_of(network_name: &str) -> String {
    format!("{network_name}.internal")
}
