//! Locations in the checkout and in cargo's target directory.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use nube_harness::workspace;

fn target() -> PathBuf {
    workspace().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Holds the cached disks, and the logs of each host's last run.
pub fn cache() -> Result<PathBuf> {
    let directory = target().join("stock");
    fs::create_dir_all(&directory).context("create the cache of stock disks")?;
    Ok(directory.canonicalize()?)
}

/// The output of `cargo xtask image`.
pub fn images() -> PathBuf {
    workspace().join("target/images")
}

/// The file name that `cargo xtask deb` gives the package.
pub const PACKAGE_FILE: &str = concat!("nube_", env!("CARGO_PKG_VERSION"), "_amd64.deb");

/// The package under test. A relative `NUBE_PACKAGE` starts at the workspace root.
pub fn package() -> Result<PathBuf> {
    let path = match env::var_os("NUBE_PACKAGE") {
        Some(path) => workspace().join(path),
        None => target().join("debian").join(PACKAGE_FILE),
    };
    ensure!(
        path.is_file(),
        "{} is missing: run `cargo xtask deb --profile ci`, or set NUBE_PACKAGE",
        path.display()
    );
    Ok(path)
}

/// Removes what an earlier run left in the directory, and creates it.
pub fn recreate(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))
}
