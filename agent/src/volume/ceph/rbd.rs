//! Manages RBD images with Ceph's own command line tools. Their arguments are ids and numbers.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;

use nube_types::VolumeId;
use serde_json::Value;
use tokio::process::Command;

use crate::config;

pub const RBD: &str = "/usr/bin/rbd";
pub const CEPH: &str = "/usr/bin/ceph";
/// Metadata keys. A daemon's address follows the first.
const CLIENT: &str = "nube.client.";
const FILLED: &str = "nube.filled";
/// The end of the name of an image that is being removed.
const REMOVED: &str = ".removed";
/// Five years. A fenced daemon must never write again, and the default is one hour.
const BLOCKED_S: &str = "157680000";
/// Without these, every call waits for minutes while Ceph is down.
const TIMEOUTS: [&str; 3] = [
    "--client_mount_timeout=10",
    "--rados_mon_op_timeout=20",
    "--rados_osd_op_timeout=30",
];

pub fn name(id: VolumeId, writer: u64) -> String {
    format!("{id}.{writer}")
}

fn taken_over() -> io::Error {
    io::Error::other("another host has taken the volume over")
}

#[derive(Clone, Copy)]
pub struct Rbd<'a>(pub &'a config::Ceph);

impl Rbd<'_> {
    pub(super) fn command(self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .arg("--conf")
            .arg(&self.0.conf)
            .args(["--id", &self.0.user]);
        command
            .args(TIMEOUTS)
            .args(arguments)
            .env_clear()
            .current_dir("/");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    async fn call(self, program: &str, arguments: &[&str]) -> io::Result<Vec<u8>> {
        let output = self.command(program, arguments).output().await?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        // The earlier lines are log messages with the addresses of the operator's hosts.
        let stderr = String::from_utf8_lossy(&output.stderr);
        tracing::warn!(?arguments, said = %stderr.trim().escape_debug(), "a Ceph command failed");
        let last = stderr.lines().next_back().unwrap_or_default();
        let kind = match output.status.code() {
            Some(libc::ENOENT) => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(
            kind,
            format!("Ceph failed or does not answer: {last}"),
        ))
    }

    pub(super) async fn run(self, arguments: &[&str]) -> io::Result<()> {
        self.call(RBD, &[arguments, &["--pool", &self.0.pool]].concat())
            .await
            .map(drop)
    }

    /// Runs `rbd` and parses its JSON. The tool prints nothing for an empty map.
    pub(super) async fn read<T: serde::de::DeserializeOwned + Default>(
        self,
        arguments: &[&str],
    ) -> io::Result<T> {
        let arguments = [arguments, &["--pool", &self.0.pool, "--format", "json"]].concat();
        match self.call(RBD, &arguments).await?.trim_ascii() {
            [] => Ok(T::default()),
            text => Ok(serde_json::from_slice(text)?),
        }
    }

    pub async fn images(self) -> io::Result<Vec<String>> {
        self.read(&["ls"]).await
    }

    /// The highest writer number among the volume's images.
    async fn writer(self, id: VolumeId) -> io::Result<Option<u64>> {
        let names = self.images().await?;
        let prefix = format!("{id}.");
        Ok(names
            .iter()
            .filter_map(|name| name.strip_prefix(&prefix)?.parse().ok())
            .max())
    }

    /// Renames the image for this writer, and blocklists its daemons other than `own`. Returns the
    /// name and the refill number of any contents, or `None` if there is no image.
    pub async fn claim(
        self,
        id: VolumeId,
        writer: u64,
        own: Option<&str>,
    ) -> io::Result<Option<(String, Option<String>)>> {
        let image = name(id, writer);
        match self.writer(id).await? {
            None => return Ok(None),
            Some(current) if current > writer => return Err(taken_over()),
            Some(current) if current == writer => {}
            Some(current) => {
                let pool = &self.0.pool;
                let from = format!("{pool}/{}", name(id, current));
                let to = format!("{pool}/{image}");
                self.call(RBD, &["rename", &from, &to]).await?;
            }
        }
        let metadata: BTreeMap<String, String> = self.read(&["image-meta", "list", &image]).await?;
        if own.is_some_and(|client| !metadata.contains_key(&format!("{CLIENT}{client}"))) {
            let cause = "another host has blocklisted this host's daemon";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause));
        }
        for key in metadata.keys() {
            if let Some(client) = key
                .strip_prefix(CLIENT)
                .filter(|client| Some(*client) != own)
            {
                self.call(CEPH, &["osd", "blocklist", "add", client, BLOCKED_S])
                    .await?;
                self.run(&["image-meta", "remove", &image, key]).await?;
            }
        }
        Ok(Some((image, metadata.get(FILLED).cloned())))
    }

    pub async fn create(self, id: VolumeId, writer: u64, size_mib: u64) -> io::Result<String> {
        let image = name(id, writer);
        let size = format!("{size_mib}M");
        self.run(&[
            "create",
            "--image-feature",
            "layering",
            "--size",
            &size,
            &image,
        ])
        .await?;
        Ok(image)
    }

    pub async fn set_filled(self, id: VolumeId, writer: u64, contents: &str) -> io::Result<()> {
        self.run(&["image-meta", "set", &name(id, writer), FILLED, contents])
            .await
    }

    pub async fn grow(self, image: &str, size_mib: u64) -> io::Result<()> {
        let info: Value = self.read(&["info", image]).await?;
        if info["size"]
            .as_u64()
            .is_some_and(|bytes| bytes < size_mib << 20)
        {
            self.run(&[
                "resize",
                "--no-progress",
                "--size",
                &format!("{size_mib}M"),
                image,
            ])
            .await?;
        }
        Ok(())
    }

    /// An image whose removal was interrupted is listed but cannot be opened, so it first gets a
    /// name that no writer claims.
    pub async fn remove(self, id: VolumeId, image: &str) -> io::Result<()> {
        self.finish_removals(id).await?;
        self.remove_snapshot(image).await?;
        let [from, to] =
            [image, &format!("{image}{REMOVED}")].map(|name| format!("{}/{name}", self.0.pool));
        self.call(RBD, &["rename", &from, &to]).await?;
        self.finish_removals(id).await
    }

    /// Deletes the volume's images whose removal has begun.
    pub async fn finish_removals(self, id: VolumeId) -> io::Result<()> {
        let names = self.images().await?;
        let prefix = format!("{id}.");
        for image in names.iter().filter(|name| name.starts_with(&prefix)) {
            // 0.2.0 removed an image under its last writer's name.
            let is_begun = image.ends_with(REMOVED)
                || (*image == name(id, u64::MAX) && self.is_half_removed(image).await?);
            if is_begun {
                self.run(&["rm", "--no-progress", image]).await?;
            }
        }
        Ok(())
    }

    async fn is_half_removed(self, image: &str) -> io::Result<bool> {
        match self.run(&["info", image]).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            opened => opened.map(|()| false),
        }
    }

    /// The addresses of the clients that have the image open.
    pub async fn watchers(self, image: &str) -> io::Result<Vec<String>> {
        let status: Value = self.read(&["status", image]).await?;
        let watchers = status["watchers"].as_array().into_iter().flatten();
        Ok(watchers
            .filter_map(|watcher| Some(watcher["address"].as_str()?.to_owned()))
            .collect())
    }

    /// Registers a daemon in the image, and fails if another host has taken it over. If the image
    /// still has its name afterwards, every later writer sees the entry.
    pub async fn add_client(self, id: VolumeId, image: &str, client: &str) -> io::Result<()> {
        self.run(&[
            "image-meta",
            "set",
            image,
            &format!("{CLIENT}{client}"),
            "open",
        ])
        .await?;
        let is_current = self
            .writer(id)
            .await?
            .is_some_and(|current| name(id, current) == image);
        is_current.then_some(()).ok_or_else(taken_over)
    }

    pub async fn remove_client(self, id: VolumeId, client: &str) -> io::Result<()> {
        let image = name(id, self.writer(id).await?.ok_or(io::ErrorKind::NotFound)?);
        self.run(&["image-meta", "remove", &image, &format!("{CLIENT}{client}")])
            .await
    }
}
