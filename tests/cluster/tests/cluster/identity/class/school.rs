//! A cluster with a simulated host, and the project `school` with a teacher as its admin.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Cloudctl, Finished, Size};
use nube_proto::v1::AcceptLinkRequest;
use nube_proto::v1::login_service_client::LoginServiceClient;
use serde_json::Value;

/// Runs `cloudctl` with one person's credentials, in the cluster's scratch directory.
pub struct User<'a> {
    cloud: &'a Cloud,
    /// The operator needs none.
    config: Option<String>,
}

pub fn up() -> Result<Cloud> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.simulate("node-1")?;
    crate::changes::await_version(&cloud, 3)?;
    let operator = User::operator(&cloud);
    operator.ok("project create school --instances 50 --vcpus 100 --memory-mib 200G --disk-mib 2000G --ssh-keys 200")?;
    operator.ok("child allow --project school --children 60")?;
    let image = nube_harness::micro_image()?;
    cloud.ctl(&[
        "--project=school",
        "image",
        "import",
        &image.to_string_lossy(),
    ])?;
    Ok(cloud)
}

/// Counts the recent events with this action, in all projects.
pub fn count_events(cloud: &Cloud, action: &str) -> Result<usize> {
    let listed = User::operator(cloud).json("events --all-projects --last 500")?;
    let actions = crate::changes::column(&listed["events"], "action").into_iter();
    Ok(actions.filter(|other| *other == action).count())
}

impl<'a> User<'a> {
    pub fn operator(cloud: &'a Cloud) -> Self {
        Self {
            cloud,
            config: None,
        }
    }

    /// Invites an admin of `school`, who has no cluster role.
    pub fn teacher(cloud: &'a Cloud) -> Result<Self> {
        let invitation = Self::operator(cloud)
            .json("invite teacher@example.edu --role admin --project school")?;
        Self::accept(
            cloud,
            "teacher",
            invitation["url"].as_str().context("a link")?,
        )
    }

    /// Accepts the invitation of `NAME@example.edu` in the file that `class create os` wrote.
    pub fn student(cloud: &'a Cloud, name: &str) -> Result<Self> {
        let links = fs::read_to_string(cloud.scratch().join("os-links.csv"))?;
        let row = links
            .lines()
            .find(|row| row.starts_with(&format!("{name}@")));
        Self::accept(
            cloud,
            name,
            row.with_context(|| format!("{name} in {links}"))?,
        )
    }

    pub fn accept(cloud: &'a Cloud, name: &str, link: &str) -> Result<Self> {
        let (_, token) = link.split_once("token=").context("a token")?;
        let request = AcceptLinkRequest {
            token: token.into(),
            password: "seven green herons wade".into(),
            ..Default::default()
        };
        let login = tokio::runtime::Runtime::new()?.block_on(async {
            let channel = Api::outsider(cloud)?.connect(0).await?;
            anyhow::Ok(
                LoginServiceClient::new(channel)
                    .accept_link(request)
                    .await?,
            )
        })?;
        let file = cloud.scratch().join(name);
        fs::write(&file, login.into_inner().token)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
        Self::with_token_file(cloud, name)
    }

    pub fn with_token_file(cloud: &'a Cloud, file: &str) -> Result<Self> {
        let config = Some(cloud.config_with_token(&cloud.scratch().join(file))?);
        Ok(Self { cloud, config })
    }

    pub fn command(&self, line: &str) -> Result<Command> {
        let config = self.config.iter().flat_map(|file| ["--config", file]);
        let arguments = Vec::from_iter(config.chain(line.split_whitespace()));
        let mut command = self.cloud.command(&arguments)?;
        command.current_dir(self.cloud.scratch());
        Ok(command)
    }

    pub fn run(&self, line: &str) -> Result<Finished> {
        nube_harness::run(&mut self.command(line)?)
    }

    pub fn ok(&self, line: &str) -> Result<String> {
        self.run(line)?.ok()
    }

    pub fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} -o json"))?)?)
    }

    /// Fails unless the command ends with this code, and its error contains the text.
    pub fn refused(&self, line: &str, code: i32, text: &str) -> Result<()> {
        let message = self.run(line)?.refused(code)?;
        ensure!(message.contains(text), "`{line}`: {message}");
        Ok(())
    }

    /// Waits until the command's output has the text exactly `count` times.
    pub fn await_output(&self, line: &str, text: &str, count: usize) -> Result<()> {
        self.cloud
            .until(&format!("`{line}` has `{text}` {count} times"), || {
                let output = self.ok(line)?;
                ensure!(output.matches(text).count() == count, "{output}");
                Ok(())
            })
    }

    /// Returns a text of the student's child in the class `os`, by its JSON pointer.
    pub fn child_field(&self, student: &str, pointer: &str) -> Result<String> {
        let shown = self.json(&format!("class show os {student}"))?;
        let field = shown["children"][0]
            .pointer(pointer)
            .and_then(Value::as_str);
        Ok(field
            .with_context(|| format!("{pointer} in {shown}"))?
            .to_owned())
    }
}
