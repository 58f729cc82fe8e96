//! The directory of a trial cluster, and its record of sizes, ports and networks.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use serde::{Deserialize, Serialize};

/// A controller that was removed from the cluster leaves this file and never starts again.
const REMOVED: &str = "removed";
/// Marks a trial cluster's directory; `down --purge` deletes no other.
const MARKER: &str = "nube.cell";
/// The first user ID of the guests of subnet 0.
const UID_FIRST: u32 = 1_000_000;
const UIDS_PER_NODE: u32 = 4096;
pub const NODES_MAX: u32 = 64;

/// The record of a trial cluster. The first `up` sets its values, and they never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalCluster {
    /// Eight hexadecimal digits, used in the names of bridges and namespaces.
    pub id: String,
    /// Number of controllers that `up` creates. Others may join later.
    pub controllers: u32,
    pub nodes: u32,
    /// Port of the first controller.
    pub base_port: u16,
    /// The nodes' network is 10.213.THIS.0/24.
    pub subnet_index: u8,
}

impl LocalCluster {
    /// Returns `None` if the directory holds no cluster.
    pub fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(MARKER);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other.context(format!("`{}`", path.display()))?,
        };
        let cluster: Self = toml::from_str(&text).context(format!("`{}`", path.display()))?;
        Ok(Some(cluster))
    }

    /// Writes the record atomically. Rejects a directory with unrelated files, because `down
    /// --purge` would delete them.
    pub fn write(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir).context(format!("`{}`", dir.display()))?;
        let path = dir.join(MARKER);
        let partial = dir.join("nube.cell.new");
        let entries = fs::read_dir(dir).context(format!("`{}`", dir.display()))?;
        // A crash before the rename below leaves this file, and must not block the next `up`.
        let mut others =
            entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.path() == partial));
        if others.next().is_some() && Self::read(dir)?.is_none() {
            let text = format!("`{}` is not empty and holds no cluster", dir.display());
            let is_packaged = dir == Path::new(crate::commands::cluster::system::HOME);
            let hint = nube_client::package::start_hint().filter(|_| is_packaged);
            let hint = hint.unwrap_or("--dir or NUBE_DIR names another directory");
            return Err(Error::failed(text).hint(hint));
        }
        let text = toml::to_string(self).context("encoding the cluster's record")?;
        fs::File::create(&partial)
            .and_then(|mut file| {
                file.write_all(text.as_bytes())
                    .and_then(|()| file.sync_all())
            })
            .and_then(|()| fs::rename(&partial, &path))
            .context(format!("`{}`", path.display()))
    }

    /// The address at which agents reach the controllers: the first of the nodes' network.
    pub fn underlay(&self) -> String {
        format!("10.213.{}.1", self.subnet_index)
    }

    /// The nodes' network, without its prefix length of 24.
    pub fn subnet(&self) -> String {
        format!("10.213.{}.0", self.subnet_index)
    }

    pub fn first_node(&self) -> String {
        format!("10.213.{}.11", self.subnet_index)
    }

    /// Checks this host's firewall. Agents reach the controllers, and guests the internet, through
    /// a bridge that `cloud-agent testbed` names `nub…`.
    pub fn firewall_problems(&self) -> Vec<nube_os::problem::Problem> {
        let ports: Vec<_> = (1..=self.controllers)
            .map(|number| ("tcp", self.port(number)))
            .collect();
        crate::commands::cluster::system::firewall(Some("nub"), &ports)
    }

    /// Elastic addresses. `cloud-agent testbed` routes them to the nodes' network.
    pub fn address_pool(&self) -> String {
        format!("198.18.{}.0/24", self.subnet_index)
    }

    /// First user id of this cluster's guests. Each cluster has 4096 ids for each of 64 nodes, so
    /// that clusters on one host never share a user.
    pub fn uid_base(&self) -> u32 {
        UID_FIRST + u32::from(self.subnet_index) * NODES_MAX * UIDS_PER_NODE
    }

    /// `node-1`, `node-2`, …
    pub fn node_names(&self) -> Vec<String> {
        (1..=self.nodes)
            .map(|number| format!("node-{number}"))
            .collect()
    }

    /// The controllers, then the nodes.
    pub fn process_names(&self, dir: &Path) -> Vec<String> {
        [self.controller_names(dir), self.node_names()].concat()
    }

    /// `controller-1`, `controller-2`, … and those that have joined since with their data
    /// in this directory, but none that was removed from the cluster.
    pub fn controller_names(&self, dir: &Path) -> Vec<String> {
        let first = (1..=self.controllers).map(|number| format!("controller-{number}"));
        let mut names: Vec<String> = first.collect();
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let joined = name.starts_with("controller-") && !names.contains(&name);
            if joined && entry.path().join("controller.toml").exists() {
                names.push(name);
            }
        }
        names.retain(|name| !dir.join(name).join(REMOVED).exists());
        // Once the cluster is set up, a missing directory is that of a removed controller.
        let is_present = |name: &String| dir.join(name).exists();
        if dir.join("pki").exists() && names.iter().any(is_present) {
            names.retain(is_present);
        }
        names.sort();
        names
    }

    /// Marks the directory of a removed controller that is stopped. A running one does that itself.
    pub fn mark_removed(&self, dir: &Path, member: u64) -> Result<()> {
        for name in self.controller_names(dir) {
            let home = dir.join(name);
            let config = crate::files::read_text_if_there(&home.join("controller.toml"))?;
            let config = config.and_then(|text| text.parse::<toml::Table>().ok());
            let id = config.and_then(|config| config.get("id")?.as_integer());
            let is_running = super::process::Process::in_directory(&home).is_running();
            if id.is_some_and(|id| u64::try_from(id) == Ok(member)) && !is_running {
                fs::write(home.join(REMOVED), "").context(format!("`{}`", home.display()))?;
            }
        }
        Ok(())
    }

    /// Port of a controller, counted from 1.
    pub fn port(&self, number: u32) -> u16 {
        self.base_port
            .saturating_add(u16::try_from(number - 1).unwrap_or(u16::MAX))
    }
}

/// Sets the umask so that other users cannot read the files that this program and its children
/// create: a cluster's directory holds logs, keys, images and disks.
pub fn keep_private() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}

/// Deletes the directory. The record goes last, so that a purge that failed half-way can
/// be repeated.
pub fn remove(dir: &Path) -> Result<()> {
    let what = || format!("removing `{}`", dir.display());
    for entry in fs::read_dir(dir).context(what())? {
        let entry = entry.context(what())?;
        let is_dir = entry.file_type().context(what())?.is_dir();
        if entry.file_name() == MARKER {
            continue;
        }
        let removed = match is_dir {
            true => fs::remove_dir_all(entry.path()),
            false => fs::remove_file(entry.path()),
        };
        removed.context(what())?;
    }
    fs::remove_dir_all(dir).context(what())
}

/// The path of a program that must be installed beside this one.
pub fn binary(name: &str) -> Result<PathBuf> {
    let this_program = std::env::current_exe().context("finding this program's own path")?;
    let path = this_program.with_file_name(name);
    if path.exists() {
        return Ok(path);
    }
    Err(Error::failed(format!("`{}` is missing", path.display()))
        .hint("build or install cloudctl, cloud-controller and cloud-agent together"))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_record_reads_back_and_unknown_keys_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(LocalCluster::read(dir.path()).expect("readable"), None);
        let cluster = LocalCluster {
            id: "00c0ffee".to_owned(),
            controllers: 3,
            nodes: 2,
            base_port: 7101,
            subnet_index: 7,
        };
        cluster.write(dir.path()).expect("written");
        assert_eq!(
            LocalCluster::read(dir.path()).expect("readable"),
            Some(cluster.clone())
        );
        assert_eq!(
            (cluster.underlay().as_str(), cluster.port(3)),
            ("10.213.7.1", 7103)
        );
        fs::write(dir.path().join("disk"), "x").expect("written");
        cluster.write(dir.path()).expect("again");
        fs::write(dir.path().join(MARKER), "color = 1").expect("written");
        let error = LocalCluster::read(dir.path()).expect_err("an unknown key");
        assert!(error.render().contains("unknown field"), "{error:?}");
    }

    #[test]
    fn controllers_come_and_go() {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = LocalCluster {
            id: "00c0ffee".to_owned(),
            controllers: 2,
            nodes: 0,
            base_port: 7101,
            subnet_index: 7,
        };
        let file = |path: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, "").expect("written");
        };
        file("controller-9/controller.toml");
        file("controller-8/tls.key");
        assert_eq!(
            cluster.controller_names(dir.path()),
            ["controller-1", "controller-2", "controller-9"]
        );
        file("controller-1/removed");
        assert_eq!(
            cluster.controller_names(dir.path()),
            ["controller-2", "controller-9"]
        );
        file("pki/ca.pem");
        assert_eq!(cluster.controller_names(dir.path()), ["controller-9"]);
    }

    #[test]
    fn only_a_cluster_directory_is_written_or_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster");
        let cluster = LocalCluster {
            id: "00c0ffee".to_owned(),
            controllers: 1,
            nodes: 1,
            base_port: 7101,
            subnet_index: 1,
        };
        fs::write(dir.path().join("thesis.tex"), "x").expect("written");
        let error = cluster.write(dir.path()).expect_err("foreign files");
        assert!(error.render().contains("holds no cluster"), "{error:?}");
        fs::create_dir(&path).expect("made");
        fs::write(path.join("nube.cell.new"), "").expect("written");
        cluster.write(&path).expect("half a record of our own");
        fs::create_dir(path.join("data")).expect("made");
        remove(&path).expect("removed");
        assert!(!path.exists());
    }
}
