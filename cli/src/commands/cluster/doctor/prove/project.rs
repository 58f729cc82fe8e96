//! The proof's own project. Its steps are `cloudctl` commands, so they are what a user would run.

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use nube_client::Client;
use nube_client::error::{Context, Error, Exit, Result};
use nube_proto::v1::{
    CreateProjectRequest, DiskFormat, GenerateSshKeyRequest, Instance, ListImagesRequest,
    ListProjectsRequest, Node, SetImageShareRequest,
};
use tempfile::TempDir;

use crate::commands::App;
use crate::commands::compute::guest_access::ssh::quote;
use crate::commands::compute::instance;
use crate::commands::identity::project::unlimited_quota;
use crate::commands::storage::image;
use crate::files;
use crate::output::now_ms;

const PREFIX: &str = "doctor-proof-";
const BUILTIN_IMAGES: [&str; 2] = ["micro", "micro-container"];
/// The guests of a proof that was killed delete themselves after this time, and the next proof then
/// deletes its project.
const LIFE_HOURS: u64 = 12;
/// The slowest command fetches an image from its vendor, which may take this long.
const COMMAND_MAX: Duration = Duration::from_secs(3600);
/// A vendor's image needs minutes for its first boot under emulation.
const WAIT_SECONDS: &str = "900";
const GUEST_SCRIPT: &str = include_str!("guest.sh");

pub struct Image {
    pub name: String,
    id: String,
    pub is_container: bool,
    pub is_builtin: bool,
}

/// Returns the built-in images and the named ones, each once.
pub fn image_names(named: &[String]) -> Vec<&str> {
    let mut names = Vec::from(BUILTIN_IMAGES);
    for name in named {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }
    names
}

pub struct Project {
    pub name: String,
    /// A client in the caller's own project.
    caller: Client,
    /// A client in the proof's project.
    client: Client,
    /// The flags that make another `cloudctl` process select the same cluster.
    cluster_flags: [OsString; 2],
    /// This directory holds the private SSH key.
    key_directory: TempDir,
}

impl Project {
    pub async fn create(app: &App, caller: &Client) -> Result<Self> {
        let name = format!("{PREFIX}{:08x}", rand::random::<u32>());
        let project = Self {
            client: caller.in_project(Some(&name))?,
            caller: caller.clone(),
            cluster_flags: app.locations()?.flags(),
            key_directory: tempfile::tempdir().context("a temporary directory")?,
            name,
        };
        let request = CreateProjectRequest {
            request_id: request_id(),
            name: project.name.clone(),
            labels: super::super::launch::labels(),
            // The project needs an anchor on each host, whatever the cluster's default quota is.
            quota: Some(unlimited_quota()),
        };
        caller.call("create project", request).await?;
        let prepared = project.prepare().await;
        if prepared.is_err() {
            project.delete().await?;
        }
        prepared.map(|()| project)
    }

    async fn prepare(&self) -> Result<()> {
        let request = GenerateSshKeyRequest {
            request_id: request_id(),
            name: "proof".to_owned(),
            ..Default::default()
        };
        let key = self.client.call("generate ssh key", request).await?;
        files::write_private(
            &self.key_directory.path().join("key"),
            key.private_key.as_bytes(),
        )
    }

    /// Returns the names of the projects of earlier proofs, but none of a proof that may still run.
    pub async fn leftovers(&self) -> Result<Vec<String>> {
        let request = ListProjectsRequest::default();
        let mut projects = self.caller.all("list projects", request).await?.projects;
        projects.retain(|project| {
            project.name.starts_with(PREFIX)
                && project.labels == super::super::launch::labels()
                && now_ms().saturating_sub(project.created_at_ms) > LIFE_HOURS * 3_600_000
        });
        Ok(projects.into_iter().map(|project| project.name).collect())
    }

    pub async fn delete_project(&self, name: &str) -> Result<()> {
        let delete = ["project", "delete", name, "--with-contents", "--yes"];
        self.cloudctl(&delete).await?;
        // A share outlasts its project, and an image has only a limited number of them.
        let request = ListImagesRequest::default();
        for image in self.caller.all("list images", request).await?.images {
            if image.shared_with.iter().any(|project| project == name) {
                self.set_share(&image.id, name, false).await?;
            }
        }
        Ok(())
    }

    async fn set_share(&self, image: &str, project: &str, shared: bool) -> Result<()> {
        let request = SetImageShareRequest {
            request_id: request_id(),
            image: image.to_owned(),
            project: project.to_owned(),
            shared,
            ..Default::default()
        };
        self.caller.call("share image", request).await.map(drop)
    }

    pub async fn delete(&self) -> Result<()> {
        self.delete_project(&self.name).await
    }

    /// Runs a command in this project, and returns its output. An error has the command's own message,
    /// hint and exit code.
    pub async fn cloudctl(&self, arguments: &[&str]) -> Result<String> {
        let program = std::env::current_exe().context("this program's path")?;
        let mut command = tokio::process::Command::new(program);
        command
            .args(&self.cluster_flags)
            .args(["--project", &self.name])
            .args(arguments);
        command
            .env_remove("NUBE_DIR")
            .env_remove("NUBE_CONTEXT")
            .env_remove("NUBE_CONFIG");
        // A Ctrl-C must not reach the command that cleans up.
        command
            .stdin(Stdio::null())
            .process_group(0)
            .kill_on_drop(true);
        let what = format!("cloudctl {}", arguments.first().unwrap_or(&""));
        let output = tokio::time::timeout(COMMAND_MAX, command.output())
            .await
            .context(&what)?
            .context(&what)?;
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            code => Err(error_of(code, &String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Runs a command that waits for an instance or an operation.
    pub async fn wait_for(&self, arguments: &[&str]) -> Result<()> {
        let arguments = [arguments, &["--wait-timeout", WAIT_SECONDS]].concat();
        self.cloudctl(&arguments).await.map(drop)
    }

    /// Takes an image from the caller's project, or else builds or pulls it.
    pub async fn provide(&self, name: &str) -> Result<Image> {
        let is_builtin = BUILTIN_IMAGES.contains(&name);
        let image = match image::get(&self.caller, name.to_owned()).await {
            Ok(image) if image.public => image,
            Ok(image) => {
                self.set_share(&image.id, &self.name, true).await?;
                image
            }
            Err(error) if error.exit() == Exit::NotFound => {
                let verb = if is_builtin { "build" } else { "pull" };
                self.cloudctl(&["image", verb, "--", name]).await?;
                image::get(&self.client, name.to_owned()).await?
            }
            Err(error) => return Err(error),
        };
        Ok(Image {
            name: name.to_owned(),
            is_container: matches!(
                image.disk_format(),
                DiskFormat::Rootfs | DiskFormat::Application
            ),
            id: image.id,
            is_builtin,
        })
    }

    /// Returns a new guest whose SSH server answers. One that fails is deleted with the project.
    pub async fn launch(&self, image: &Image, node: &Node) -> Result<Instance> {
        let name = format!("proof-{:08x}", rand::random::<u32>());
        let life = format!("{LIFE_HOURS}h");
        let options = ["--name", &name, "--node", &node.id, "--expires", &life];
        self.wait_for(&[&["launch", &image.id], &options[..]].concat())
            .await?;
        self.instance(&name).await
    }

    pub async fn instance(&self, name: &str) -> Result<Instance> {
        instance::get(&self.client, name).await
    }

    /// Runs a shell script in a guest, over SSH.
    pub async fn run_script(
        &self,
        guest: &Instance,
        script: &str,
        arguments: &[&str],
    ) -> Result<String> {
        let words = ["sh", "-c", script, "proof"]
            .into_iter()
            .chain(arguments.iter().copied());
        let line = Vec::from_iter(words.map(quote)).join(" ");
        let key = self.key_directory.path().join("key");
        let login = [
            "ssh",
            "--boot-wait",
            "300",
            "-i",
            &key.to_string_lossy(),
            "--ssh-arg=-oBatchMode=yes",
        ];
        self.cloudctl(&[&login[..], &[&guest.id, "--", &line]].concat())
            .await
    }

    /// Calls a function of `guest.sh`.
    pub async fn in_guest(&self, guest: &Instance, call: &[&str]) -> Result<()> {
        self.run_script(guest, GUEST_SCRIPT, call).await.map(drop)
    }

    /// Returns whether a function of `guest.sh` succeeds. It tries twice, because a network's rules
    /// may arrive after a guest has started.
    pub async fn succeeds(&self, guest: &Instance, call: &[&str]) -> bool {
        self.in_guest(guest, call).await.is_ok() || self.in_guest(guest, call).await.is_ok()
    }
}

fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Rebuilds the error that a command has printed among its progress lines.
fn error_of(code: Option<i32>, printed: &str) -> Error {
    let line_after = |prefix| {
        printed
            .lines()
            .find_map(|line| line.trim().strip_prefix(prefix))
    };
    let message = line_after("error: ").or(printed.lines().last());
    let exit = match code {
        Some(code) if code == Exit::NoCapacity as i32 => Exit::NoCapacity,
        _ => Exit::Failed,
    };
    let error = Error::new(
        exit,
        message.unwrap_or("the command failed without a message"),
    );
    match line_after("hint: ") {
        Some(hint) => error.hint(hint),
        None => error,
    }
}
