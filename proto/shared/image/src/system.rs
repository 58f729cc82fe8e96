//! Inspects the system on a disk: firmware, architecture, login user, drivers and first boot.

pub mod drivers;
mod esp;

use std::collections::BTreeMap;
use std::fmt::Display;

use ext4_view::{Ext4, Ext4Read};
use nube_disk::architecture;
use nube_disk::boot::{self, Firmware};
use nube_disk::tables::ReadAt;
use nube_proto::v1::UserDataSupport;
use serde_yaml_ng::Value;

use self::drivers::Drivers;
use crate::error::{Error, InFile, Result};
use crate::part::Part;

pub const CLOUD_CFG: &str = "etc/cloud/cloud.cfg";
pub const CLOUD_CFG_BYTES_MAX: usize = 256 << 10;
pub const CLOUD_CFG_FILES_MAX: usize = 100;
const CLOUD_INIT_DISABLED: &str = "etc/cloud/cloud-init.disabled";
/// On the boot partition of a Fedora CoreOS that has not started yet.
const IGNITION_MARK: &str = "ignition.firstboot";
const IGNITION_USER: &str = "core";
/// Files that indicate how a system handles user-data. The first that exists decides.
pub const USER_DATA_MARKERS: [(&str, UserDataSupport); 3] = [
    (CLOUD_CFG, UserDataSupport::CloudInit),
    ("usr/lib/nube/finish", UserDataSupport::Scripts),
    ("etc/passwd", UserDataSupport::None),
];
/// Programs that every Linux has one of, whose header names the architecture.
pub const PROGRAMS: [&str; 6] = [
    "usr/bin/env",
    "usr/bin/dash",
    "usr/bin/bash",
    "bin/busybox",
    "usr/sbin/init",
    "sbin/init",
];
/// Limit on reads from an untrusted file system.
const READ_BYTES_MAX: u64 = 256 << 20;
/// The directories of an EFI system partition are near its start.
const ESP_BYTES_MAX: usize = 16 << 20;
/// An NTFS boot sector starts with a jump of 3 bytes and a signature of 8.
const NTFS_SIGNATURE_END: usize = 11;

#[derive(Debug, Default)]
pub struct System {
    /// Those that can start it, the preferred one first.
    pub firmwares: Vec<Firmware>,
    pub user: Option<String>,
    pub user_data: UserDataSupport,
    /// Why its cloud-init will not read Nube's seed.
    pub obstacle: Option<Obstacle>,
    pub drivers: Drivers,
    /// It has NTFS, and no file system that could be read.
    pub is_windows: bool,
    /// The programs that UEFI can start. Empty if it finds one without a boot entry.
    pub loaders: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    Disabled,
    /// The file that lists these datasources.
    Datasources(String, Vec<String>),
}

/// Inspects a raw disk. It refuses one that ends inside a partition, or is for another
/// architecture.
pub fn inspect(raw: &Part) -> Result<System> {
    let start = raw.read(0, boot::BYTES)?;
    let mut volumes = Vec::new();
    let mut architectures = Vec::new();
    let mut system = System::default();
    // The partition table and the EFI partition give the volumes, architectures and loaders.
    for partition in boot::partitions(&start) {
        let at = partition.bytes.start;
        let end = partition.bytes.end;
        let volume = raw.slice(at, end.saturating_sub(at));
        let volume = volume.ok_or(nube_disk::Refused::Cut("the end of a partition"));
        let volume = volume.in_file(raw)?;
        architectures.extend(match partition.is_esp() {
            true => architecture::of_esp(&volume.read(0, ESP_BYTES_MAX)?),
            false => architecture::of_partition(&partition.guid),
        });
        if let Some(esp) = partition.is_esp().then(|| esp::read(&volume)).flatten() {
            system.loaders.extend(esp.loaders);
            system.user = esp.is_flatcar.then(|| IGNITION_USER.to_owned());
        }
        volumes.push(volume);
    }
    if volumes.is_empty() {
        // Without partitions, the whole disk may be one file system.
        boot::check_ext4_size(&start, raw.len()).in_file(raw)?;
        volumes.push(raw.clone());
    }
    // A disk with systems for several architectures is good if one of them is ours.
    if !architectures
        .iter()
        .any(|name| architecture::is_supported(name))
    {
        check_architecture(raw, architectures.first().copied())?;
    }
    // The file systems give the rest. The first to show a user, marker or obstacle decides it.
    let mut has_ntfs = false;
    let mut has_ext4 = false;
    let mut user_data = None;
    for volume in volumes {
        has_ntfs |= volume.read(0, NTFS_SIGNATURE_END)?.ends_with(b"NTFS    ");
        // Only ext4 file systems are inspected.
        let Some(root) = open_ext4(volume) else {
            continue;
        };
        has_ext4 = true;
        let of_program = |path| architecture::of_elf(&read(&root, path, architecture::ELF_BYTES)?);
        if architectures.is_empty() {
            check_architecture(raw, PROGRAMS.into_iter().find_map(of_program))?;
        }
        let config = cloud_config(&root);
        let exists = |path| read(&root, path, 0).is_some();
        let ignition = || exists(IGNITION_MARK).then(|| IGNITION_USER.to_owned());
        system.user = system
            .user
            .or_else(|| login_user(&config))
            .or_else(ignition);
        user_data = user_data.or(USER_DATA_MARKERS.into_iter().find(|(path, _)| exists(path)));
        let disabled =
            (exists(CLOUD_CFG) && exists(CLOUD_INIT_DISABLED)).then_some(Obstacle::Disabled);
        system.obstacle = system
            .obstacle
            .or(disabled)
            .or_else(|| datasources(&config));
        system.drivers.add(&root);
    }
    Ok(System {
        firmwares: boot::firmwares(&start),
        user_data: user_data.map(|(_, support)| support).unwrap_or_default(),
        is_windows: has_ntfs && !has_ext4,
        ..system
    })
}

/// Opens an ext4 file system, with a limit on how much is read of it.
fn open_ext4(partition: Part) -> Option<Ext4> {
    let bounded = BoundedPartition {
        partition,
        bytes_left: READ_BYTES_MAX,
    };
    Ext4::load(Box::new(bounded)).ok()
}

/// Returns an obstacle if the last `datasource_list` in the configuration lacks NoCloud.
fn datasources(files: &BTreeMap<String, Vec<u8>>) -> Option<Obstacle> {
    let (path, list) = files.iter().rev().find_map(|(path, text)| {
        let config = serde_yaml_ng::from_slice::<Value>(text).ok()?;
        let names = config.get("datasource_list")?.as_sequence()?.iter();
        Some((
            path,
            Vec::from_iter(names.filter_map(Value::as_str).map(str::to_owned)),
        ))
    })?;
    let has_nocloud = list.iter().any(|name| name.eq_ignore_ascii_case("NoCloud"));
    (!has_nocloud).then(|| Obstacle::Datasources(path.clone(), list))
}

pub fn check_architecture(file: impl Display, architecture: Option<&str>) -> Result<()> {
    match architecture {
        Some(name) if !architecture::is_supported(name) => Err(Error::failed(format!(
            "{file} is for the architecture {name}; hosts run x86_64"
        ))
        .hint("import the publisher's amd64 or x86_64 image")),
        _ => Ok(()),
    }
}

/// Whether cloud-init reads this file as its configuration.
pub fn is_cloud_config(path: &str) -> bool {
    let rest = path.strip_prefix(CLOUD_CFG);
    let drop_in = rest.and_then(|rest| rest.strip_prefix(".d/"));
    rest == Some("") || drop_in.is_some_and(|name| name.ends_with(".cfg") && !name.contains('/'))
}

/// cloud-init's default user. `files` are by path, which is also the order in which later
/// ones override earlier ones. Like cloud-init, it skips a file that is not YAML.
pub fn login_user(files: &BTreeMap<String, Vec<u8>>) -> Option<String> {
    let parse = |text: &Vec<u8>| serde_yaml_ng::from_slice::<Value>(text).ok();
    let configs: Vec<Value> = files.values().rev().filter_map(parse).collect();
    // The key `user` overrides the distribution's default user.
    let paths: [&[&str]; 3] = [
        &["user", "name"],
        &["user"],
        &["system_info", "default_user", "name"],
    ];
    paths.into_iter().find_map(|keys| {
        configs.iter().find_map(|config| {
            let value = keys.iter().try_fold(config, |value, key| value.get(key))?;
            value.as_str().map(str::to_owned)
        })
    })
}

fn cloud_config(root: &Ext4) -> BTreeMap<String, Vec<u8>> {
    let entries = root
        .read_dir(&format!("/{CLOUD_CFG}.d"))
        .into_iter()
        .flatten();
    let entries = entries.take(CLOUD_CFG_FILES_MAX).flatten();
    let paths = entries.map(|entry| format!("{CLOUD_CFG}.d/{}", entry.file_name().display()));
    let paths = paths.chain([CLOUD_CFG.to_owned()]);
    let paths = paths.filter(|path| is_cloud_config(path));
    let with_text = |path: String| Some((path.clone(), read(root, &path, CLOUD_CFG_BYTES_MAX)?));
    paths.filter_map(with_text).collect()
}

/// The start of a file; `None` if it is missing or unreadable.
fn read(root: &Ext4, path: &str, len: usize) -> Option<Vec<u8>> {
    let mut file = root.open(&format!("/{path}")).ok()?;
    let mut bytes = vec![0; len];
    let mut done = 0;
    while let count @ 1.. = file.read_bytes(&mut bytes[done..]).ok()? {
        done += count;
    }
    bytes.truncate(done);
    Some(bytes)
}

/// A partition, and how many bytes may still be read of it.
struct BoundedPartition {
    partition: Part,
    bytes_left: u64,
}

impl Ext4Read for BoundedPartition {
    fn read(
        &mut self,
        at: u64,
        to: &mut [u8],
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let len = to.len() as u64;
        self.bytes_left = self
            .bytes_left
            .checked_sub(len)
            .ok_or("it reads too much")?;
        let range = self.partition.slice(at, len).ok_or("it reads too far")?;
        Ok(range.read_at(0, to)?)
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn later_files_and_the_user_key_override() {
        let default = |name: &str| format!("system_info:\n  default_user:\n    name: {name}\n");
        let mut files = BTreeMap::new();
        for (path, text, expected) in [
            ("", default("debian"), "debian"),
            (".d/50_a.cfg", default("admin"), "admin"),
            (".d/10_b.cfg", default("early"), "admin"),
            (
                ".d/90_c.cfg",
                "system_info: {distro: debian}".to_owned(),
                "admin",
            ),
            (".d/91_d.cfg", ": not [ yaml".to_owned(), "admin"),
            (".d/20_e.cfg", "user: ops".to_owned(), "ops"),
        ] {
            let path = format!("{CLOUD_CFG}{path}");
            assert!(is_cloud_config(&path));
            files.insert(path, text.into_bytes());
            assert_eq!(login_user(&files).as_deref(), Some(expected));
        }
        assert!(!is_cloud_config("etc/cloud/cloud.cfg.d/README"));
        assert!(!is_cloud_config("etc/cloud/cloud.cfg.dpkg-old"));
    }
}
