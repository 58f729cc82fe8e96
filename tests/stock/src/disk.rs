//! Builds and caches the disk of a stock Debian host. It holds Debian's packages, a
//! network configuration and an SSH key, and nothing that prepares it for Nube.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::paths;
use crate::process::{run, supervised};

/// What a minimal Debian server has, beyond `mmdebstrap --variant=minbase`.
const SERVER_PACKAGES: &str = "adduser ca-certificates curl dbus iproute2 iptables kmod \
    linux-image-amd64 nftables openssh-server procps qemu-utils systemd-resolved \
    systemd-sysv udev";

/// The rows of `deploy/needs.txt` that the package recommends. They are preinstalled
/// because dpkg is slow under emulation.
const RECOMMENDED: [&str; 3] = ["host", "image", "system"];

/// Runs in the new root directory. The second interface gets its address from the test.
const CONFIGURE: &str = r#"set -e
cd "$1"
echo stock > etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 stock h1 h2\n' > etc/hosts
echo '/dev/vda / ext4 defaults 0 1' > etc/fstab
: > etc/machine-id
printf '[Match]\nName=eth0\n[Network]\nAddress=192.0.2.15/24\nGateway=192.0.2.2\nDNS=192.0.2.3\nIPv6AcceptRA=no\n' \
    > etc/systemd/network/eth0.network
ln -sf ../run/systemd/resolve/stub-resolv.conf etc/resolv.conf
chroot . systemctl enable systemd-networkd systemd-resolved
install -D -m 0600 ../key.pub root/.ssh/authorized_keys
cp boot/vmlinuz-* ../kernel
cp boot/initrd.img-* ../initrd
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    Debian12,
    Debian13,
}

impl Release {
    fn codename(self) -> &'static str {
        match self {
            Self::Debian12 => "bookworm",
            Self::Debian13 => "trixie",
        }
    }
}

/// Returns a directory with `disk.raw`, `kernel`, `initrd` and root's SSH `key`.
/// The caller holds the lock of [`crate::Scenario`].
pub fn build(release: Release) -> Result<PathBuf> {
    let directory = paths::cache()?.join(release.codename());
    let packages = packages()?;
    let stamp = format!("{packages}\n{CONFIGURE}");
    if fs::read_to_string(directory.join("stamp")).is_ok_and(|found| found == stamp) {
        return Ok(directory);
    }
    paths::recreate(&directory)?;
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "stock", "-f", "key"]);
    run(keygen.current_dir(&directory))?;
    bootstrap(release, &packages, &directory)?;
    let mut mkfs = supervised("mkfs.ext4");
    mkfs.args([
        "-q",
        "-E",
        "lazy_itable_init=0",
        "-d",
        "root",
        "disk.raw",
        "60G",
    ]);
    run(mkfs.current_dir(&directory))?;
    fs::remove_dir_all(directory.join("root")).context("remove the root directory")?;
    // Written last, so that an interrupted build is repeated.
    fs::write(directory.join("stamp"), stamp).context("write the stamp")?;
    Ok(directory)
}

fn bootstrap(release: Release, packages: &str, directory: &Path) -> Result<()> {
    // In its own namespaces, a killed mmdebstrap leaves no mounts and no processes.
    let mut command = supervised("unshare");
    command.args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command.args(["mmdebstrap", "--variant=minbase", "--architectures=amd64"]);
    command.arg("--aptopt=Acquire::Retries \"3\"");
    command.arg(format!("--include={packages}"));
    command.arg(format!("--customize-hook={CONFIGURE}"));
    command.args([release.codename(), "root"]);
    run(command.current_dir(directory))
        .context("the stock disk needs root, mmdebstrap and a Debian mirror")?;
    Ok(())
}

fn packages() -> Result<String> {
    let needs = fs::read_to_string(nube_harness::workspace().join("deploy/needs.txt"))?;
    let needed = needs.lines().filter_map(|line| {
        let mut columns = line.split_whitespace();
        let purpose = columns.next()?;
        let package = columns.next()?;
        RECOMMENDED.contains(&purpose).then_some(package)
    });
    let all: BTreeSet<&str> = needed.chain(SERVER_PACKAGES.split_whitespace()).collect();
    Ok(Vec::from_iter(all).join(","))
}
