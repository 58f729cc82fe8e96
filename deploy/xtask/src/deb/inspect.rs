//! Checks a finished package: its control fields, the owners and modes of its files,
//! and that its programs start after unpacking.

use super::PROGRAMS;
use crate::process;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;

/// Files that every package must contain, in addition to the programs.
const WANTED: [&str; 7] = [
    "./usr/lib/systemd/system/cloud-controller.service",
    "./usr/lib/systemd/system/cloud-agent.service",
    "./usr/share/doc/nube/copyright",
    "./usr/share/doc/nube/changelog.gz",
    "./usr/share/doc/nube/docs/operations/install.md",
    "./usr/share/doc/nube/docs/operations/upgrade.md",
    "./usr/share/doc/nube/docs/operations/backup-restore.md",
];

/// Returns the list of files and the versions of the programs. Fails if anything is
/// wrong with the package.
pub fn inspect(package: &Path) -> Result<String> {
    let fields = process::capture_text(Command::new("dpkg-deb").arg("-f").arg(package))?;
    for field in [
        "Package: nube",
        "Depends: adduser, libc6 (>= 2.",
        "Recommends: qemu-system-x86, ",
    ] {
        ensure!(fields.contains(field), "no `{field}` in control:\n{fields}");
    }
    ensure!(
        !fields.contains('@') || !fields.contains("@VERSION"),
        "a field is not filled in"
    );
    let contents = process::capture_text(Command::new("dpkg-deb").arg("-c").arg(package))?;
    let mut lines = contents.lines();
    ensure!(
        lines.all(|line| line.contains(" root/root ") && line.as_bytes().get(8) != Some(&b'w')),
        "a file is not root's, or others may write it:\n{contents}"
    );
    let programs = PROGRAMS.map(|program| format!("./usr/bin/{program}"));
    for file in programs.iter().map(String::as_str).chain(WANTED) {
        let is_packaged = contents.lines().any(|line| line.ends_with(file));
        ensure!(is_packaged, "`{file}` is not in the package:\n{contents}");
    }
    let scratch = tempfile::tempdir().context("make a scratch directory")?;
    process::capture(
        Command::new("dpkg-deb")
            .arg("-x")
            .arg(package)
            .arg(scratch.path()),
    )?;
    let mut report = contents.clone();
    for program in PROGRAMS {
        let path = scratch.path().join("usr/bin").join(program);
        report += &process::capture_text(Command::new(path).arg("--version"))?;
    }
    Ok(report)
}
