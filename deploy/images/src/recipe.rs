//! Image recipes: the packages, files and settings of each image. Data only.

/// The settings that differ between images.
pub struct Recipe {
    /// Also the name of the output directory.
    pub name: &'static str,
    /// Directories below `deploy/images`; files of a later one replace those of
    /// an earlier one. The first has the initrd and the helper.
    pub sources: &'static [&'static str],
    /// The `datasource` value in `image.json`.
    pub datasource: &'static str,
    /// The `user_data` value in `image.json`.
    pub user_data: &'static str,
    /// The user that gets the SSH keys.
    pub user: &'static str,
    pub memory_mib_min: u64,
    /// Size of the published disk. The guest grows its file system at boot if the overlay is
    /// larger.
    pub disk_mib: u64,
    /// The image is only an archive of the root file system.
    pub is_for_containers: bool,
    /// The guest can pause before it reads its identity, which boot snapshots require.
    pub waits: bool,
    /// Further ones beside [`PACKAGES`], [`PROGRAMS`] and [`SPARE_MODULES`], separated by spaces.
    pub packages: &'static str,
    pub programs: &'static str,
    pub modules: &'static str,
}

impl Recipe {
    pub fn all_packages(&self) -> Vec<&'static str> {
        PACKAGES
            .into_iter()
            .chain(self.packages.split_whitespace())
            .collect()
    }

    /// The kernel's command line in `image.json`.
    pub fn command_line(&self) -> String {
        if self.is_for_containers {
            return String::new();
        }
        let word = if self.waits { " nube.moment=early" } else { "" };
        format!("{COMMAND_LINE}{word}")
    }
}

/// Reads the seed that the host attaches.
pub const MICRO: Recipe = Recipe {
    name: "micro",
    sources: &["micro"],
    datasource: "seed",
    user_data: "scripts",
    user: "root",
    memory_mib_min: 96,
    disk_mib: DISK_MIB,
    waits: true,
    is_for_containers: false,
    packages: "",
    programs: "",
    modules: "",
};

/// Uses DHCP and the EC2 metadata service instead of the seed.
pub const MICRO_EC2: Recipe = Recipe {
    name: "micro-ec2",
    sources: &["micro", "micro-ec2"],
    datasource: "ec2",
    waits: false,
    ..MICRO
};

/// `micro` with tools for other systems' disks.
pub const RESCUE: Recipe = Recipe {
    name: "rescue",
    sources: &["micro", "rescue"],
    waits: false,
    packages: "btrfs-progs cryptsetup-bin e2fsprogs lvm2 ntfs-3g util-linux xfsprogs libaio1 \
        libargon2-1 libblkid1 libbsd0 libcap2 libcom-err2 libcryptsetup12 libdevmapper1.02.1 \
        libdevmapper-event1.02.1 libedit2 libext2fs2 libgcc-s1 libgcrypt20 libgpg-error0 libjson-c5 \
        liblz4-1 liblzma5 liblzo2-2 libmd0 libntfs-3g89 libpopt0 libselinux1 libssl3 libsystemd0 \
        libtinfo6 liburcu8 libuuid1 libzstd1",
    programs: "bin/btrfs bin/ntfs-3g sbin/blkid sbin/cryptsetup sbin/e2fsck sbin/lvm sbin/resize2fs \
        sbin/xfs_repair bin/ntfsfix",
    modules: "btrfs crc32c-intel dm-crypt dm-mod ecb fuse xfs xts",
    ..MICRO
};

/// `micro` without a kernel, for containers.
pub const MICRO_CONTAINER: Recipe = Recipe {
    name: "micro-container",
    sources: &["micro", "micro-container"],
    memory_mib_min: 16,
    is_for_containers: true,
    ..MICRO
};

/// Debian with systemd, cloud-init, OpenSSH and apt.
pub const DEBIAN_12: Recipe = Recipe {
    name: "debian-12",
    sources: &["debian-12"],
    datasource: "nocloud",
    user_data: "cloud-init",
    user: "debian",
    memory_mib_min: 256,
    disk_mib: 2048,
    waits: true,
    is_for_containers: false,
    packages: "",
    programs: "",
    modules: "",
};

/// Derived from the VM image by removing kernel, device and network setup, which the host provides.
/// Unprivileged users in a container cannot become root.
pub const DEBIAN_12_CONTAINER: Recipe = Recipe {
    sources: &["debian-12-container"],
    datasource: "seed",
    user: "root",
    memory_mib_min: 128,
    disk_mib: 512,
    waits: false,
    is_for_containers: true,
    ..DEBIAN_12
};
/// Debian with routing daemons and network tools, which starts like [`MICRO_CONTAINER`].
pub const NETWORK_LAB: Recipe = Recipe {
    name: "network-lab",
    sources: &["micro", "micro-container", "network-lab"],
    memory_mib_min: 64,
    disk_mib: 256,
    ..MICRO_CONTAINER
};

/// Subdirectory of the VM image that holds the container variant; `cloudctl image import` looks
/// there.
pub const CONTAINER_DIRECTORY: &str = "container";

/// Debian 12, the source of all packages in the images.
pub const RELEASE: &str = "bookworm";
pub const ARCHITECTURE: &str = "x86_64";
pub const DEBIAN_ARCHITECTURE: &str = "amd64";
/// Debian's name for the directory of the architecture's libraries.
pub const LIBRARY_DIRECTORY: &str = "x86_64-linux-gnu";

pub const KERNEL_FILE: &str = "vmlinuz";
pub const INITRD_FILE: &str = "initrd.img";
pub const DISK_FILE: &str = "disk.qcow2";
pub const ARCHIVE_FILE: &str = "root.tar";
pub const MANIFEST_FILE: &str = "image.json";

pub const KERNEL_PACKAGE_PREFIX: &str = "linux-image-";

/// Packages that files are taken from; their maintainer scripts never run.
pub const PACKAGES: [&str; 16] = [
    "busybox-static",
    "dropbear-bin",
    "openssh-client",
    "openssh-sftp-server",
    "qemu-guest-agent",
    "libc6",
    "libcrypt1",
    "libglib2.0-0",
    "libgmp10",
    "libnuma1",
    "libpcre2-8-0",
    "libtomcrypt1",
    "libtommath1",
    "libudev1",
    "liburing2",
    "zlib1g",
];

/// Programs copied into the root, by their path in the packages. The libraries
/// they need are found by reading them.
pub const PROGRAMS: [(&str, &str); 5] = [
    (BUSYBOX, "usr/bin/busybox"),
    ("usr/sbin/dropbear", "usr/bin/dropbear"),
    ("usr/bin/dropbearkey", "usr/bin/dropbearkey"),
    // `scp -O` of an SSH client starts this; its SFTP mode starts the next one,
    // at the path compiled into dropbear.
    ("usr/bin/scp", "usr/bin/scp"),
    ("usr/lib/openssh/sftp-server", "usr/lib/sftp-server"),
];
pub const BUSYBOX: &str = "bin/busybox";

/// Programs for VMs only. The host can enter a container without a guest agent.
pub const MACHINE_PROGRAMS: [(&str, &str); 1] = [("usr/sbin/qemu-ga", "usr/bin/qemu-ga")];

/// Drivers the initrd loads at every boot, with what they depend on. Each costs
/// about 15 ms under TCG, half of it for checking Debian's signature.
/// button and evdev carry the ACPI power button to busybox acpid.
pub const BOOT_MODULES: [&str; 6] = [
    "virtio_pci",
    "virtio_blk",
    "virtio_net",
    "qemu_fw_cfg",
    "button",
    "evdev",
];

/// Drivers on the root disk only: for the guest agent, which starts after SSH, for the NoCloud
/// fallback, for CDs, and for those who want a VM to give back its free memory.
pub const SPARE_MODULES: [&str; 9] = [
    "virtio_scsi",
    "sr_mod",
    "virtio_balloon",
    "virtio_console",
    "virtio-rng",
    "isofs",
    "vfat",
    "nls_ascii",
    "nls_cp437",
];

/// The kernel's command line. The root disk is found by its label, in the initrd.
///
/// - `panic=-1`: a guest that panicked restarts at once.
/// - `cryptomgr.notests`: the self-tests of unused ciphers take
///   0.4 s under TCG.
/// - `no_timer_check`: on a busy host the emulated timer may tick late, which the
///   kernel would take for broken hardware and panic.
/// - `random.trust_cpu=on`: RDRAND counts where the CPU has it (not under TCG's
///   qemu64), beside the seed's entropy.
pub const COMMAND_LINE: &str =
    "console=ttyS0 quiet panic=-1 cryptomgr.notests no_timer_check random.trust_cpu=on";

/// Disk size of the micro images.
pub const DISK_MIB: u64 = 64;
/// Read by the initrd; at most 16 bytes.
pub const ROOT_LABEL: &str = "cloudroot";

/// Directories of the root that hold nothing at build time, with their modes.
pub const EMPTY_DIRECTORIES: [(&str, u32); 12] = [
    ("dev", 0o755),
    ("proc", 0o555),
    ("sys", 0o555),
    ("run", 0o755),
    ("tmp", 0o1777),
    ("mnt", 0o755),
    ("root", 0o700),
    ("home", 0o755),
    ("srv", 0o755),
    ("usr/local/bin", 0o755),
    ("var/lib", 0o755),
    ("var/log", 0o755),
];

/// Symbolic links of the root: path, target. One directory for programs keeps the
/// search of PATH short.
pub const LINKS: [(&str, &str); 9] = [
    ("bin", "usr/bin"),
    ("sbin", "usr/bin"),
    ("usr/sbin", "bin"),
    ("lib", "usr/lib"),
    ("lib64", "usr/lib64"),
    ("var/run", "../run"),
    ("var/tmp", "../tmp"),
    ("etc/mtab", "/proc/mounts"),
    // Written at each boot from the seed.
    ("etc/resolv.conf", "/run/resolv.conf"),
];

/// Files that must not be world-readable.
pub const PRIVATE_FILES: [(&str, u32); 1] = [("etc/shadow", 0o600)];
