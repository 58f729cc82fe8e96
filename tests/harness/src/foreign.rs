//! Systems that Nube did not make, built from Debian's packages by the scripts in `foreign/` and
//! cached in `target/foreign`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::run::run;

/// How a small disk starts.
#[derive(Debug, Clone, Copy)]
pub enum Loader {
    /// GRUB with a graphical terminal, which needs a display adapter.
    Bios,
    /// GRUB that waits in a blue menu. Its second entry adds the kernel option `entry=second`.
    Menu,
    /// `EFI/debian/grubx64.efi`, without a fallback loader.
    Uefi,
}

/// A raw disk with Debian's generic kernel and a BusyBox initramfs. Of the drivers for disks and
/// network cards it has only `modules`, which spaces separate. `foreign/initramfs` has its programs.
pub fn small_disk(loader: Loader, modules: &str) -> anyhow::Result<PathBuf> {
    let layout = match loader {
        Loader::Bios => "bios",
        Loader::Menu => "menu",
        Loader::Uefi => "uefi",
    };
    let arguments: Vec<&str> = [layout].into_iter().chain(modules.split(' ')).collect();
    let sources = ["small", "disk", "parts", "initramfs"];
    Ok(cached(&sources, Some(&parts()?), &arguments)?.join("disk.raw"))
}

/// A directory with `disk.raw` and `disc.iso`, which both boot under Secure Boot. The disk has
/// drivers for SATA and e1000e, and the disc behaves like [`greeter_disc`].
pub fn signed_media() -> anyhow::Result<PathBuf> {
    let sources = ["signed", "small", "disk", "parts", "initramfs"];
    cached(&sources, Some(&parts()?), &[])
}

/// An ISO that prints `booted-from-disc` on the serial port, and reboots when Esc is pressed.
pub fn greeter_disc() -> anyhow::Result<PathBuf> {
    Ok(cached(&["disc"], None, &["greeter"])?.join("disc.iso"))
}

/// An ISO with Debian's graphical installer.
pub fn installer_disc() -> anyhow::Result<PathBuf> {
    Ok(cached(&["disc"], None, &["installer"])?.join("disc.iso"))
}

/// The document root of a mirror with one Debian 12 cloud image.
pub fn debian_mirror() -> anyhow::Result<PathBuf> {
    cached(&["debian", "disk"], Some(&parts()?), &[])
}

/// Returns a mirror like [`debian_mirror`] with the traits of other vendors' images, which the
/// script lists.
pub fn mirror_with_vendor_traits() -> anyhow::Result<PathBuf> {
    cached(&["debian", "disk"], Some(&parts()?), &["traits"])
}

/// A catalog file for `image pull`, if [`debian_mirror`] is served on this loopback port.
pub fn catalog(port: u16) -> String {
    format!("[mirrors]\ndebian = \"http://127.0.0.1:{port}/images/cloud\"\n")
}

/// A statically linked BusyBox.
pub fn busybox() -> anyhow::Result<PathBuf> {
    Ok(parts()?.join("bin/busybox"))
}

fn parts() -> anyhow::Result<PathBuf> {
    cached(&["parts"], None, &[])
}

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign")
}

/// Returns the file itself, or all files below a directory.
fn files(path: PathBuf) -> anyhow::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        found.extend(files(entry?.path())?);
    }
    found.sort();
    Ok(found)
}

/// Runs the first of `sources` in an empty directory, and returns that directory. The result is
/// kept until one of the sources changes.
fn cached(sources: &[&str], parts: Option<&Path>, arguments: &[&str]) -> anyhow::Result<PathBuf> {
    let cache = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/foreign");
    fs::create_dir_all(&cache)?;
    let name = [&sources[..1], arguments].concat().join("-");
    let directory = cache.canonicalize()?.join(&name);
    // Tests run in parallel processes, and may need the same disk.
    let lock = File::create(directory.with_extension("lock"))?;
    lock.lock()?;
    let mut stamp = String::new();
    for source in sources {
        for file in files(scripts().join(source))? {
            stamp += &fs::read_to_string(file)?;
        }
    }
    if fs::read_to_string(directory.join("stamp")).is_ok_and(|found| found == stamp) {
        return Ok(directory);
    }
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir(&directory)?;
    let mut script = Command::new(scripts().join(sources[0]));
    script.args(parts).args(arguments).current_dir(&directory);
    let built = run(&mut script)?.ok();
    built.with_context(|| format!("`{name}` needs root, mmdebstrap and a Debian mirror"))?;
    // The stamp is written last, so that an interrupted build is repeated.
    fs::write(directory.join("stamp"), stamp)?;
    Ok(directory)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    #[ignore = "CI"]
    fn the_scripts_pass_shellcheck() -> anyhow::Result<()> {
        let mut shellcheck = Command::new("shellcheck");
        run(shellcheck.args(files(scripts())?))?.ok().map(drop)
    }
}
