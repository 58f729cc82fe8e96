//! The files of the package and their places, according to Debian's policy.

use super::{PROGRAMS, Sources};
use crate::process;
use anyhow::{Context, Result};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Files of the repository: source and destination. If one is missing, the build fails.
const FILES: &[(&str, &str)] = &[
    (
        "deploy/systemd/cloud-controller.service",
        "usr/lib/systemd/system/cloud-controller.service",
    ),
    (
        "deploy/systemd/cloud-agent.service",
        "usr/lib/systemd/system/cloud-agent.service",
    ),
    (
        "deploy/config/controller.toml",
        "usr/share/doc/nube/examples/controller.toml",
    ),
    (
        "deploy/config/agent.toml",
        "usr/share/doc/nube/examples/agent.toml",
    ),
    (
        "deploy/config/client.toml",
        "usr/share/doc/nube/examples/client.toml",
    ),
    (
        "deploy/systemd/cloud-guests.service",
        "usr/lib/systemd/system/cloud-guests.service",
    ),
    (
        "deploy/systemd/sysctl.conf",
        "usr/lib/sysctl.d/60-nube.conf",
    ),
    (
        "deploy/debian/needrestart.conf",
        "etc/needrestart/conf.d/nube.conf",
    ),
    (
        "deploy/debian/lintian-overrides",
        "usr/share/lintian/overrides/nube",
    ),
    ("SECURITY.md", "usr/share/doc/nube/SECURITY.md"),
    ("deploy/debian/copyright", "usr/share/doc/nube/copyright"),
];

/// Each shell, and the place of its completion script.
const COMPLETIONS: &[(&str, &str)] = &[
    ("bash", "usr/share/bash-completion/completions/cloudctl"),
    ("zsh", "usr/share/zsh/vendor-completions/_cloudctl"),
    ("fish", "usr/share/fish/vendor_completions.d/cloudctl.fish"),
];

/// Copies all files except `DEBIAN` into the staging directory.
pub fn stage(sources: &Sources, stage: &Path, changelog: &str) -> Result<()> {
    for program in PROGRAMS {
        let to = stage.join("usr/bin").join(program);
        place(&sources.programs.join(program), &to, 0o755)?;
    }
    for (from, to) in FILES {
        place(&sources.root.join(from), &stage.join(to), 0o644)?;
    }
    completions(sources, stage)?;
    place_all(
        &sources.root.join("docs"),
        &stage.join("usr/share/doc/nube/docs"),
    )?;
    place_all(
        &sources.root.join("proto/nube/v1"),
        &stage.join("usr/share/nube/proto/nube/v1"),
    )?;
    manual_pages(sources, stage)?;
    let path = stage.join("usr/share/doc/nube/changelog");
    fs::write(&path, changelog).with_context(|| format!("write `{}`", path.display()))?;
    compress(&path)?;
    directories(stage)
}

fn place_all(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from).with_context(|| format!("read `{}`", from.display()))? {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        match from.is_dir() {
            true => place_all(&from, &to)?,
            false => place(&from, &to, 0o644)?,
        }
    }
    Ok(())
}

fn completions(sources: &Sources, stage: &Path) -> Result<()> {
    for (shell, to) in COMPLETIONS {
        let mut cloudctl = Command::new(sources.programs.join("cloudctl"));
        let script = tempfile::NamedTempFile::new()?;
        fs::write(
            &script,
            process::capture_text(cloudctl.args(["completion", shell]))?,
        )?;
        place(script.path(), &stage.join(to), 0o644)?;
    }
    Ok(())
}

/// `cloudctl` writes its own pages, and those of the services are in the repository.
fn manual_pages(sources: &Sources, stage: &Path) -> Result<()> {
    let pages = stage.join("usr/share/man/man1");
    for page in ["cloud-agent.1", "cloud-controller.1"] {
        place(
            &sources.root.join("deploy/debian").join(page),
            &pages.join(page),
            0o644,
        )?;
    }
    let mut cloudctl = Command::new(sources.programs.join("cloudctl"));
    process::capture(cloudctl.arg("man").arg(&pages))?;
    let entries = fs::read_dir(&pages).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.with_context(|| format!("read `{}`", pages.display()))?;
    entries.iter().try_for_each(|page| compress(&page.path()))
}

/// Copies a file and sets its mode, whatever the umask of the builder is.
pub fn place(from: &Path, to: &Path, mode: u32) -> Result<()> {
    let what = || format!("copy `{}`", from.display());
    fs::create_dir_all(to.parent().unwrap_or(to)).with_context(what)?;
    fs::copy(from, to).with_context(what)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).with_context(what)
}

/// Compresses changelogs and manual pages as Debian's policy demands, without storing
/// the time.
fn compress(path: &Path) -> Result<()> {
    process::capture(Command::new("gzip").args(["-9", "-n"]).arg(path))?;
    let path = path.with_file_name(format!(
        "{}.gz",
        path.file_name().unwrap_or_default().to_string_lossy()
    ));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644))
        .with_context(|| format!("set the mode of `{}`", path.display()))
}

fn directories(at: &Path) -> Result<()> {
    let what = || format!("set the mode of `{}`", at.display());
    fs::set_permissions(at, fs::Permissions::from_mode(0o755)).with_context(what)?;
    for entry in fs::read_dir(at).with_context(what)? {
        let path = entry?.path();
        if path.is_dir() {
            directories(&path)?;
        }
    }
    Ok(())
}

/// A changelog in Debian's format. It refers to the repository for the changes.
pub fn changelog(version: &str, epoch: &str) -> Result<String> {
    let date = Command::new("date")
        .args(["-u", "-R", "-d", &format!("@{epoch}")])
        .env("LC_ALL", "C")
        .output()
        .context("start `date`")?;
    let date = String::from_utf8_lossy(&date.stdout).trim().to_owned();
    Ok(format!(
        "nube ({version}) unstable; urgency=medium\n\n  * Version {version}; see CHANGELOG.md of \
         the sources.\n\n -- Nube developers <nube@example.org>  {date}\n"
    ))
}
