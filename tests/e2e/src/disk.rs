//! Builds a bootable disk like those that users import: the micro system with a partition table and
//! GRUB. Needs no mount or loop device.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use nube_harness::run;

const PARTITION_AT: u64 = 1 << 20;
const GRUB: &str = "/usr/lib/grub/i386-pc";

/// Makes `disk.raw` in `scratch`.
pub fn bootable(micro: &Path, scratch: &Path) -> anyhow::Result<PathBuf> {
    let system = scratch.join("system.raw");
    let disk = scratch.join("disk.raw");
    let mut convert = Command::new("qemu-img");
    convert.args(["convert", "-f", "qcow2", "-O", "raw"]);
    run(convert.arg(micro.join("disk.qcow2")).arg(&system))?.ok()?;
    for file in ["vmlinuz", "initrd.img"] {
        let write = format!("write {} {file}", micro.join(file).display());
        let said = run(Command::new("debugfs")
            .args(["-w", "-R", &write])
            .arg(&system))?;
        let look = format!("stat {file}");
        let there = run(Command::new("debugfs").args(["-R", &look]).arg(&system))?.ok()?;
        anyhow::ensure!(there.contains("Inode:"), "{said:?}");
    }
    let mut file = File::create(&disk)?;
    file.set_len(PARTITION_AT)?;
    file.seek(SeekFrom::Start(PARTITION_AT))?;
    std::io::copy(&mut File::open(&system)?, &mut file)?;
    let mut sfdisk = Command::new("sfdisk")
        .arg("--quiet")
        .arg(&disk)
        .stdin(Stdio::piped())
        .spawn()
        .context("start sfdisk")?;
    let mut table = sfdisk.stdin.take().context("sfdisk's input")?;
    table.write_all(b"label: dos\nstart=2048, type=83, bootable\n")?;
    drop(table);
    anyhow::ensure!(sfdisk.wait()?.success(), "sfdisk failed");

    let early = scratch.join("early.cfg");
    let options = "console=ttyS0 quiet panic=-1 no_timer_check";
    let commands = format!(
        "search.fs_label cloudroot root\nlinux /vmlinuz {options}\ninitrd /initrd.img\nboot\n"
    );
    std::fs::write(&early, commands)?;
    let core = scratch.join("core.img");
    let mut grub = Command::new("grub-mkimage");
    grub.args(["-d", GRUB, "-O", "i386-pc", "-p", "/", "-c"]);
    grub.arg(&early).arg("-o").arg(&core);
    let modules = "biosdisk part_msdos ext2 linux search_label";
    run(grub.args(modules.split(' ')))?.ok()?;
    file.seek(SeekFrom::Start(0))?;
    file.write_all(&std::fs::read(Path::new(GRUB).join("boot.img"))?[..440])?;
    file.seek(SeekFrom::Start(512))?;
    file.write_all(&std::fs::read(&core)?)?;
    Ok(disk)
}
