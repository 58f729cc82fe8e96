//! What the images are made of. Only data: how it is put together is the
//! work of the neighbouring modules.

/// One image: what differs between them.
pub struct Recipe {
    /// Its name, and that of its directory.
    pub name: &'static str,
    /// Directories below `deploy/images`; files of a later one replace those of
    /// an earlier one. The first has the initrd and the helper.
    pub sources: &'static [&'static str],
    /// Where its guests look for their name and keys, in `image.json`'s word.
    pub datasource: &'static str,
    /// What runs user-data, in `image.json`'s word.
    pub user_data: &'static str,
    /// Who gets the SSH keys.
    pub user: &'static str,
    pub memory_mib_min: u64,
    /// Size of the published disk; a larger overlay is grown into at boot.
    pub disk_mib: u64,
    /// An archive of the root file system alone.
    pub is_for_containers: bool,
    /// Its guests can wait for their identity, so that others continue from there.
    pub waits: bool,
}

impl Recipe {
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
};

/// Knows DHCP and EC2's metadata service, and nothing of this cloud's seed.
pub const MICRO_EC2: Recipe = Recipe {
    name: "micro-ec2",
    sources: &["micro", "micro-ec2"],
    datasource: "ec2",
    waits: false,
    ..MICRO
};

/// The same system without a kernel: what a container needs of it.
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
};

/// The same system for containers, made of what the machine's has: without kernel, devices
/// and network, which their host has. Nobody in a container becomes root but root.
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
/// Where it is, in the directory of the machine's image; `cloudctl image import` looks there.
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

/// Packages whose files are picked from; their maintainer scripts never run.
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

/// Programs that only machines have. A host reaches the inside of a container without one.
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

/// Drivers that lie on the root disk: for the guest agent, which starts when SSH answers,
/// and for the NoCloud fallback.
pub const SPARE_MODULES: [&str; 6] = [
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
/// - `cryptomgr.notests`: the self-tests of ciphers that nobody uses here take
///   0.4 s under TCG.
/// - `no_timer_check`: on a busy host the emulated timer may tick late, which the
///   kernel would take for broken hardware and panic.
/// - `random.trust_cpu=on`: RDRAND counts where the CPU has it (not under TCG's
///   qemu64), beside the seed's entropy.
pub const COMMAND_LINE: &str =
    "console=ttyS0 quiet panic=-1 cryptomgr.notests no_timer_check random.trust_cpu=on";

/// Of the micro images.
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

/// Files of the guest's tree that not everybody may read.
pub const PRIVATE_FILES: [(&str, u32); 1] = [("etc/shadow", 0o600)];
