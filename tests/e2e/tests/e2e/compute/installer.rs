//! An installer ISO boots in a VM with an empty disk, and the installed system boots from then on.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use nube_e2e::disk;
use nube_harness::{Cloud, Size, micro_image, run};

const GRUB: &str = "/usr/lib/grub/i386-pc";
/// The installer's init: waits for the disk, writes the system to it and reboots.
const INSTALL: &str = "#!/bin/busybox sh
/bin/busybox mount -t proc proc /proc
mount -t devtmpfs dev /dev
exec </dev/console >/dev/console 2>&1
while read -r module; do insmod \"/modules/$module\"; done </modules/order
while [ ! -b /dev/vda ]; do sleep 0.1; done
echo installing
zcat /system.gz >/dev/vda
sync
reboot -f
";

/// Builds a cpio archive to append to the image's initrd. Later files override earlier ones.
fn overlay(micro: &Path, scratch: &Path) -> anyhow::Result<PathBuf> {
    let raw = disk::bootable(micro, scratch)?;
    let top = scratch.join("top");
    let packed = scratch.join("top.cpio");
    fs::create_dir(&top)?;
    run(Command::new("gzip").args(["-1", "-k"]).arg(&raw))?.ok()?;
    fs::rename(scratch.join("disk.raw.gz"), top.join("system.gz"))?;
    fs::write(top.join("init"), INSTALL)?;
    run(Command::new("chmod").arg("755").arg(top.join("init")))?.ok()?;
    let mut cpio = Command::new("cpio");
    cpio.args(["--quiet", "-o", "-H", "newc"]).current_dir(&top);
    let cpio = cpio.stdin(Stdio::piped()).stdout(File::create(&packed)?);
    let mut cpio = cpio.spawn()?;
    let mut names = cpio.stdin.take().context("cpio's input")?;
    names.write_all(b"init\nsystem.gz\n")?;
    drop(names);
    anyhow::ensure!(cpio.wait()?.success(), "cpio failed");
    Ok(packed)
}

fn disc(scratch: &Path) -> anyhow::Result<PathBuf> {
    let micro = micro_image()?;
    let tree = scratch.join("tree");
    fs::create_dir(&tree)?;
    fs::rename(overlay(&micro, scratch)?, tree.join("install"))?;
    for file in ["vmlinuz", "initrd.img"] {
        fs::copy(micro.join(file), tree.join(file))?;
    }
    let early = scratch.join("disc.cfg");
    let options = "console=ttyS0 quiet panic=-1 no_timer_check";
    let commands = format!(
        "search.file /vmlinuz root\nlinux /vmlinuz {options}\ninitrd /initrd.img /install\nboot\n"
    );
    fs::write(&early, commands)?;
    let mut grub = Command::new("grub-mkimage");
    grub.args(["-d", GRUB, "-O", "i386-pc-eltorito", "-p", "/", "-c"]);
    grub.arg(&early).arg("-o").arg(tree.join("boot.img"));
    let modules = "biosdisk iso9660 linux search_fs_file";
    run(grub.args(modules.split(' ')))?.ok()?;
    let disc = scratch.join("system.iso");
    let mut xorriso = Command::new("xorriso");
    xorriso.args(["-as", "mkisofs", "-quiet", "-R", "-b", "boot.img"]);
    xorriso.args(["-no-emul-boot", "-boot-load-size", "4", "-boot-info-table"]);
    run(xorriso.arg("-o").arg(&disc).arg(&tree))?.ok()?;
    Ok(disc)
}

#[test]
#[ignore = "suite storage"]
fn a_disc_installs_a_system_that_starts_from_then_on() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    let disc = disc(cloud.scratch())?;
    let image = cloud.json(&["image", "import", disc.to_str().context("a UTF-8 path")?])?;
    assert_eq!(image["disk_format"], "DISK_FORMAT_CD");

    // This installer is unattended. An interactive one would need `cloudctl console`.
    cloud.ctl(&["launch", "system", "--name", "box", "--type", "n1.small"])?;
    let from_disk = |name: &str| -> anyhow::Result<()> {
        let line = cloud.ssh(name, &["cat", "/proc/cmdline"])?;
        anyhow::ensure!(line.contains("BOOT_IMAGE="), "{line}");
        Ok(())
    };
    from_disk("box")?;
    assert!(cloud.ctl(&["logs", "box"])?.contains("installing"));
    cloud.ssh("box", &["echo written > kept; sync"])?;
    cloud.ctl(&["reboot", "box", "--wait"])?;
    assert_eq!(cloud.ssh("box", &["cat kept"])?, "written");

    // An image of the installed system boots without the ISO.
    cloud.ctl(&["image", "create", "installed", "--from", "box"])?;
    cloud.ctl(&[
        "launch",
        "installed",
        "--name",
        "next",
        "--type",
        "n1.small",
    ])?;
    assert_eq!(cloud.ssh("next", &["cat kept"])?, "written");
    from_disk("next")
}
