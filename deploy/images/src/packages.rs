//! Debian packages for the small images: chooses versions, downloads, caches and
//! unpacks them.
//!
//! apt checks the signatures of the archive. The hash of each downloaded file is stored
//! in the index of the cache, and checked again before each use. Versions change only
//! with `--refresh` or with a new cache, so builds on one machine are repeatable.

use super::recipe::{KERNEL_PACKAGE_PREFIX, Recipe};
use super::{Build, stamp, tools, tree};
use anyhow::{Context, Result, bail};
use nube_os::process;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

const INDEX_FILE: &str = "packages.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    pub name: String,
    pub version: String,
    pub file: String,
    pub sha256: String,
}

/// The packages of the last download, if all of them are still there.
pub fn cached(cache: &Path, recipe: &Recipe) -> Result<Option<Vec<Package>>> {
    let path = cache.join(INDEX_FILE);
    let Ok(text) = fs::read(&path) else {
        return Ok(None);
    };
    let packages: Vec<Package> =
        serde_json::from_slice(&text).with_context(|| format!("parse `{}`", path.display()))?;
    let has = |name: &str| packages.iter().any(|package| package.name == name);
    let complete = recipe.all_packages().iter().all(|name| has(name))
        && packages
            .iter()
            .all(|package| cache.join(&package.file).is_file());
    Ok(complete.then_some(packages))
}

/// Downloads the current versions into the cache.
pub fn fetch(build: &Build<'_>) -> Result<Vec<Package>> {
    (build.progress)(&format!(
        "downloading {} Debian packages",
        build.recipe.all_packages().len() + 1
    ));
    let cache = &build.cache;
    let arriving = cache.join("arriving");
    tree::remove(&arriving)?;
    tree::directory(&arriving)?;
    let mut command = tools::command("mmdebstrap");
    // Nothing is installed: only apt's lists and keys for the guest's release are needed.
    command.args(["--mode=chrootless", "--variant=extract"]);
    // Debian 13 refuses this mode to root because of maintainer scripts, which do not run here.
    command.arg("--skip=check/chrootless");
    command.arg(tools::hook("extract", &build.source("micro/download")));
    command.env("NUBE_DOWNLOADS", &arriving);
    command.env("NUBE_PACKAGES", build.recipe.all_packages().join(" "));
    tools::bootstrap(command, &build.scratch.join("apt"), build.request)?;

    let mut packages = Vec::new();
    for entry in fs::read_dir(&arriving).context("list the downloads")? {
        let path = entry.context("list the downloads")?.path();
        let package = describe(&path)?;
        fs::rename(&path, cache.join(&package.file)).context("move a download to the cache")?;
        packages.push(package);
    }
    packages.sort_by(|a, b| a.name.cmp(&b.name));
    // The index is written last. Files without an index are ignored.
    let index = serde_json::to_vec_pretty(&packages).context("encode the package index")?;
    let unfinished = arriving.join(INDEX_FILE);
    fs::write(&unfinished, index).context("write the package index")?;
    fs::rename(&unfinished, cache.join(INDEX_FILE)).context("replace the package index")?;
    tree::remove(&arriving)?;
    prune(cache, &packages)?;
    Ok(packages)
}

/// Deletes the packages of earlier downloads. Each kernel takes 27 MB.
fn prune(cache: &Path, packages: &[Package]) -> Result<()> {
    for entry in fs::read_dir(cache).context("list the package cache")? {
        let path = entry.context("list the package cache")?.path();
        let is_package = path.extension().is_some_and(|extension| extension == "deb");
        let is_used = packages.iter().any(|package| path.ends_with(&package.file));
        if is_package && !is_used {
            fs::remove_file(&path).with_context(|| format!("delete `{}`", path.display()))?;
        }
    }
    Ok(())
}

pub fn kernel(packages: &[Package]) -> Result<&Package> {
    packages
        .iter()
        .find(|package| package.name.starts_with(KERNEL_PACKAGE_PREFIX))
        .context("no kernel among the packages")
}

/// Fails if a cached file differs from what apt downloaded.
pub fn verify(cache: &Path, packages: &[Package]) -> Result<()> {
    for package in packages {
        let path = cache.join(&package.file);
        if stamp::sha256_of_file(&path)? != package.sha256 {
            bail!(
                "`{}` has changed on disk; run with --refresh",
                path.display()
            );
        }
    }
    Ok(())
}

/// Unpacks all packages into one directory, as dpkg would.
pub fn unpack(cache: &Path, packages: &[Package], into: &Path) -> Result<()> {
    for package in packages {
        let mut command = tools::command("dpkg-deb");
        process::quietly(
            command
                .arg("--extract")
                .arg(cache.join(&package.file))
                .arg(into),
        )?;
    }
    Ok(())
}

fn describe(path: &Path) -> Result<Package> {
    let text = process::capture_text(
        tools::command("dpkg-deb")
            .args(["--show", "--showformat", "${Package}\t${Version}"])
            .arg(path),
    )?;
    let (name, version) = text
        .split_once('\t')
        .context("dpkg-deb printed no version")?;
    let file = path
        .file_name()
        .and_then(|file| file.to_str())
        .context("package file name")?;
    Ok(Package {
        name: name.to_owned(),
        version: version.to_owned(),
        file: file.to_owned(),
        sha256: stamp::sha256_of_file(path)?,
    })
}
