//! `debian-12`: a whole Debian system, installed by `mmdebstrap`.
//!
//! ```text
//! mmdebstrap (prepare ─► packages ─► customize) ─► root ─┬► kernel and a small initrd
//!                                                        ├► bootable disk
//!                                  without all of these: └► archive for containers
//! ```
//! The disk has GRUB, so any BIOS can boot it. Nube boots the kernel directly, which cuts the boot
//! time of an emulated guest by a third. No loop device is used, and mounts for maintainer scripts
//! are in a private mount namespace.

use super::recipe::{
    COMMAND_LINE, CONTAINER_DIRECTORY, DEBIAN_12_CONTAINER, DISK_FILE, KERNEL_FILE, ROOT_LABEL,
    Recipe,
};
use super::{Build, archive, initrd, kernel, manifest, publish, root, stamp, tools};
use anyhow::{Context, Result, ensure};
use nube_os::needs::Use;
use nube_os::process;
use serde::Serialize;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// The usual server tools, and cloud-init's dependencies.
const PACKAGES: &str = "linux-image-cloud-amd64,initramfs-tools,systemd-sysv,systemd-resolved,\
    dbus,udev,cloud-init,cloud-guest-utils,qemu-guest-agent,openssh-server,sudo,iproute2,\
    iputils-ping,netbase,ca-certificates,curl,wget,kmod,e2fsprogs,fdisk,zstd,busybox-static,\
    apt-utils,procps,less,nano,vim-tiny,bash-completion,locales,rsync";

const SECTOR: u64 = 512;
const GRUB: &str = "/usr/lib/grub/i386-pc";
/// GRUB has its own partition, in the gap before the first aligned one.
const GRUB_SECTOR: u64 = 34;
const ROOT_SECTOR: u64 = 2048;
/// Reserved for the backup GPT at the end of the disk. `sfdisk` ends partitions at a whole MiB, and
/// the kernel rejects a file system that is larger than its partition.
const TABLE_SECTORS: u64 = 2048;
/// The code part of GRUB's first sector; the partition table follows it.
const BOOT_CODE_BYTES: usize = 440;
/// Offsets at which GRUB's first two sectors store the number of the next sector.
const NEXT_IN_FIRST: usize = 0x5c;
const NEXT_IN_SECOND: usize = 0x1f4;
/// systemd finds the root partition by this type, and grows it.
const ROOT_TYPE: &str = "4F68BCE3-E8CD-4DB1-96E7-FBCAF984B709";
const GRUB_TYPE: &str = "21686148-6449-6E6F-744E-656564454649";

/// An entry of `packages.json`.
#[derive(Serialize)]
pub struct Installed {
    name: String,
    version: String,
}

pub fn build(build: &Build<'_>) -> Result<()> {
    let (recipe, scratch, result) = (build.recipe, &build.scratch, build.result());
    let sources = build.source("");
    let inputs = [
        recipe.name,
        "micro/initrd",
        "micro/helper",
        "debian-12-container",
    ];
    let texts = [include_str!("debian.rs"), COMMAND_LINE];
    let stamp = stamp::of_sources(recipe, &inputs.map(|of| sources.join(of)), &texts)?;
    if build.is_current(&stamp) {
        return Ok(());
    }
    let root = install(
        build,
        PACKAGES,
        &[
            ("setup", "debian-12/prepare"),
            ("customize", "debian-12/customize"),
        ],
    )?;
    let helper = root.join("usr/lib/nube/nube-guest");
    root::compile_helper(&sources.join("micro/helper"), &helper)?;
    let kernel = kernel::find(&root)?;
    fs::copy(&kernel.image, result.join(KERNEL_FILE)).context("copy the kernel")?;
    let init = sources.join("micro");
    initrd::build(&init, &root, &kernel, scratch, &result)?;
    (build.progress)("making the disk");
    disk(recipe, &root, scratch, &result.join(DISK_FILE))?;
    let version = fs::read_to_string(root.join("etc/debian_version"))?;
    let version = version.trim();
    let with_kernel = format!("{version}+{}", kernel.release);
    manifest::write(recipe, &result, &with_kernel, &installed(&root)?, &stamp)?;
    (build.progress)("making the archive for containers");
    let script = sources.join("debian-12-container/customize");
    process::quietly(tools::command("sh").arg(script).arg(&root))?;
    let inside = result.join(CONTAINER_DIRECTORY);
    fs::create_dir(&inside).context("create the directory for containers")?;
    archive::build(&root, archive::Owners::Kept, &inside)?;
    let (recipe, version) = (&DEBIAN_12_CONTAINER, format!("{version}+container"));
    manifest::write(recipe, &inside, &version, &installed(&root)?, &stamp)?;
    publish::publish(&result, &build.out)
}

/// Installs Debian with these packages, and returns its root. A hook is one of `mmdebstrap`'s kinds
/// with a script's path in the sources.
pub fn install(build: &Build<'_>, packages: &str, hooks: &[(&str, &str)]) -> Result<PathBuf> {
    tools::check(&[Use::Image, Use::System])?;
    ensure!(
        rustix::process::geteuid().is_root(),
        "a Debian system has files of many owners: run this as root"
    );
    (build.progress)("installing Debian's packages; this takes a minute or two");

    // A private mount namespace removes the maintainer scripts' mounts even if the build is killed.
    let mut command = tools::command("unshare");
    command.args(["--mount", "--propagation=private", "mmdebstrap"]);
    command.args(["--mode=root", "--variant=minbase"]);
    command.arg(format!("--include={packages}"));
    command.args(
        hooks
            .iter()
            .map(|(kind, script)| tools::hook(kind, &build.source(script))),
    );
    let root = build.scratch.join("root");
    tools::bootstrap(command, &root, build.request)?;
    Ok(root)
}

/// Creates a BIOS-bootable disk: partition table, GRUB, one file system.
fn disk(recipe: &Recipe, root: &Path, scratch: &Path, to: &Path) -> Result<()> {
    let raw = scratch.join("disk.raw");
    let size = recipe.disk_mib << 20;
    let file = File::create(&raw).context("create the raw disk")?;
    file.set_len(size).context("create the raw disk")?;
    partition(&raw)?;
    let options = format!(
        "offset={},lazy_itable_init=0,lazy_journal_init=0,nodiscard",
        ROOT_SECTOR * SECTOR
    );
    let kib = (size / SECTOR - TABLE_SECTORS - ROOT_SECTOR) * SECTOR / 1024;
    let mut mkfs = tools::command("mkfs.ext4");
    mkfs.args([
        "-q", "-F", "-L", ROOT_LABEL, "-m", "1", "-E", &options, "-d",
    ]);
    process::quietly(mkfs.arg(root).arg(&raw).arg(format!("{kib}k")))?;
    grub(&file, scratch)?;
    let mut convert = tools::command("qemu-img");
    convert.args(["convert", "-f", "raw", "-O", "qcow2", "-c", "-o"]);
    process::quietly(convert.arg("compression_type=zstd").arg(&raw).arg(to))
}

fn partition(raw: &Path) -> Result<()> {
    let mut sfdisk = tools::command("sfdisk")
        .arg("--quiet")
        .arg(raw)
        .stdin(Stdio::piped())
        .spawn()
        .context("start `sfdisk`")?;
    let table = format!(
        "label: gpt\nfirst-lba: {GRUB_SECTOR}\n\
         2: start={GRUB_SECTOR}, size={}, type={GRUB_TYPE}\n\
         1: start={ROOT_SECTOR}, type={ROOT_TYPE}\n",
        ROOT_SECTOR - GRUB_SECTOR
    );
    let mut input = sfdisk.stdin.take().context("sfdisk's input")?;
    input
        .write_all(table.as_bytes())
        .context("write to sfdisk")?;
    drop(input);
    let status = sfdisk.wait().context("wait for `sfdisk`")?;
    ensure!(status.success(), "`sfdisk` ended with {status}");
    Ok(())
}

/// Puts GRUB where `grub-install` would, without a device to install to.
fn grub(disk: &File, scratch: &Path) -> Result<()> {
    let early = scratch.join("early.cfg");
    let text = format!(
        "search.fs_label {ROOT_LABEL} root\nset prefix=($root)/boot/grub\n\
         configfile $prefix/grub.cfg\n"
    );
    fs::write(&early, text).context("write GRUB's first commands")?;
    let core = scratch.join("core.img");
    let mut command = tools::command("grub-mkimage");
    command.args(["-d", GRUB, "-O", "i386-pc", "-p", "(hd0,gpt1)/boot/grub"]);
    command.arg("-c").arg(&early).arg("-o").arg(&core);
    let modules = "biosdisk part_gpt ext2 linux search_label configfile normal";
    process::quietly(command.args(modules.split(' ')))?;
    let code = Path::new(GRUB).join("boot.img");
    let mut code = fs::read(code).context("read GRUB's boot sector")?;
    let mut core = fs::read(&core).context("read GRUB")?;
    ensure!(
        core.len() as u64 <= (ROOT_SECTOR - GRUB_SECTOR) * SECTOR,
        "GRUB does not fit into its partition"
    );
    name_next(&mut code, NEXT_IN_FIRST, GRUB_SECTOR)?;
    name_next(&mut core, NEXT_IN_SECOND, GRUB_SECTOR + 1)?;
    disk.write_all_at(&code[..BOOT_CODE_BYTES], 0)
        .and_then(|()| disk.write_all_at(&core, GRUB_SECTOR * SECTOR))
        .context("write GRUB")
}

/// Writes the number of the sector that follows.
fn name_next(code: &mut [u8], at: usize, sector: u64) -> Result<()> {
    let field = code.get_mut(at..at + 8).context("GRUB is too short")?;
    field.copy_from_slice(&sector.to_le_bytes());
    Ok(())
}

pub fn installed(root: &Path) -> Result<Vec<Installed>> {
    let text = process::capture_text(
        tools::command("dpkg-query")
            .arg(format!(
                "--admindir={}",
                root.join("var/lib/dpkg").display()
            ))
            .args(["--show", "--showformat", "${Package}\t${Version}\n"]),
    )?;
    let parted = text.lines().filter_map(|line| line.split_once('\t'));
    let package = |(name, version): (&str, &str)| Installed {
        name: name.to_owned(),
        version: version.to_owned(),
    };
    Ok(parted.map(package).collect())
}
