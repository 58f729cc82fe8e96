//! Writes the files that describe a finished image: `image.json`, the package list `packages.json`,
//! and the stamp.

use super::publish::STAMP_FILE;
use super::recipe::{
    ARCHITECTURE, ARCHIVE_FILE, DISK_FILE, INITRD_FILE, KERNEL_FILE, MANIFEST_FILE, Recipe,
};
use super::stamp;
use anyhow::{Context, Result};
use serde::Serialize;
use std::fs;
use std::path::Path;

#[derive(Serialize)]
struct Manifest<'a> {
    name: &'a str,
    version: &'a str,
    architecture: &'a str,
    user: &'a str,
    datasource: &'a str,
    user_data: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    kernel: Option<Part<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    initrd: Option<Part<'a>>,
    disk: Disk<'a>,
    cmdline: &'a str,
    memory_mib_min: u64,
    disk_mib_min: u64,
}

#[derive(Serialize)]
struct Part<'a> {
    file: &'a str,
    sha256: String,
    size_bytes: u64,
}

#[derive(Serialize)]
struct Disk<'a> {
    #[serde(flatten)]
    part: Part<'a>,
    format: &'a str,
    virtual_size_bytes: u64,
}

/// Describes the files in `result`. Called when all of them are complete.
pub fn write<P: Serialize>(
    recipe: &Recipe,
    result: &Path,
    version: &str,
    packages: &[P],
    stamp: &str,
) -> Result<()> {
    let (disk, format) = match recipe.is_for_containers {
        true => (ARCHIVE_FILE, "rootfs"),
        false => (DISK_FILE, "qcow2"),
    };
    let boot = |file| match recipe.is_for_containers {
        true => Ok(None),
        false => part(result, file).map(Some),
    };
    let manifest = Manifest {
        name: recipe.name,
        version,
        architecture: ARCHITECTURE,
        user: recipe.user,
        datasource: recipe.datasource,
        user_data: recipe.user_data,
        kernel: boot(KERNEL_FILE)?,
        initrd: boot(INITRD_FILE)?,
        disk: Disk {
            part: part(result, disk)?,
            format,
            virtual_size_bytes: recipe.disk_mib << 20,
        },
        cmdline: &recipe.command_line(),
        memory_mib_min: recipe.memory_mib_min,
        disk_mib_min: recipe.disk_mib,
    };
    write_json(&result.join(MANIFEST_FILE), &manifest)?;
    write_json(&result.join("packages.json"), packages)?;
    fs::write(result.join(STAMP_FILE), stamp).context("write the stamp")
}

fn part<'a>(result: &Path, file: &'a str) -> Result<Part<'a>> {
    let path = result.join(file);
    let metadata = fs::metadata(&path).with_context(|| format!("`{file}` was not built"))?;
    Ok(Part {
        file,
        sha256: stamp::sha256_of_file(&path)?,
        size_bytes: metadata.len(),
    })
}

fn write_json<T: Serialize + ?Sized>(path: &Path, value: &T) -> Result<()> {
    let mut text = serde_json::to_vec_pretty(value).context("encode a description")?;
    text.push(b'\n');
    fs::write(path, text).with_context(|| format!("write `{}`", path.display()))
}
