//! Three real controllers without nodes, restored from a backup. `cloudctl up` always starts a
//! node, so this module starts the processes itself.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use nube_e2e::browser::Browser;
use nube_e2e::web::listener;
use nube_harness::{Cloud, Finished, Size};
use serde_json::Value;

use crate::year::Year;

pub const CONTROLLERS: u16 = 3;

pub struct Cluster {
    /// Never started: it provides the ports, a scratch directory and the binaries.
    cloud: Cloud,
    dir: PathBuf,
    controllers: Vec<Child>,
}

impl Cluster {
    /// `backup` writes the file to restore.
    pub fn restore(year: &Year, backup: impl FnOnce(&str) -> Result<()>) -> Result<Self> {
        let cloud = Cloud::empty(Size::default())?;
        let mut cluster = Self {
            dir: cloud.scratch().join("restored"),
            cloud,
            controllers: Vec::new(),
        };
        let file = cluster.file("backup.nube");
        let secret = cluster.file("cluster.secret");
        backup(&file)?;
        fs::write(&secret, year.secret.text())?;
        let mut restore = Command::new(cluster.program()?);
        restore.args(["restore", "--backup", &file, "--cluster-secret", &secret]);
        restore.args(["--base-port", &cluster.cloud.base_port().to_string()]);
        restore.args(["--controllers", &CONTROLLERS.to_string(), "--nodes", "0"]);
        restore.args(["--memory-mib-per-node", "1024", "--vcpus-per-node", "1"]);
        restore.args(["--underlay", "127.0.0.1", "--dir"]);
        let restored = nube_harness::run(restore.arg(&cluster.dir))?;
        let names_next_step = restored.err.contains("cloudctl cluster differences");
        restored.ok()?;
        anyhow::ensure!(names_next_step, "the restore does not name the next step");
        cluster.start()?;
        nube_harness::eventually("cluster time has caught up", crate::PATIENCE, || {
            let status = cluster.json(&["cluster", "status"])?;
            let now = i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?;
            let behind_ms = now - crate::number(&status["time_ms"])?;
            anyhow::ensure!(behind_ms < 60_000, "{status:#}");
            Ok(())
        })?;
        // The backup is older than a day, so no month closes before this.
        cluster.ctl(&["cluster", "confirm-clock", "--yes"])?;
        let details = cluster.json(&["invoice", "next-number"])?;
        anyhow::ensure!(details["awaits_number"] == true, "{details:#}");
        cluster.ctl(&["invoice", "next-number", text(&details["next_number"])])?;
        Ok(cluster)
    }

    fn program(&self) -> Result<PathBuf> {
        let cloudctl = self.cloud.command(&[])?;
        Ok(Path::new(cloudctl.get_program()).with_file_name("cloud-controller"))
    }

    fn home(&self, id: u16) -> PathBuf {
        self.dir.join(format!("controller-{id}"))
    }

    fn start(&mut self) -> Result<()> {
        for id in 1..=CONTROLLERS {
            let home = self.home(id);
            let log = File::create(home.join("log"))?;
            let mut run = Command::new(self.program()?);
            run.args(["run", "--config"]);
            run.arg(home.join("controller.toml")).stdin(Stdio::null());
            run.stdout(log.try_clone()?).stderr(log);
            self.controllers.push(run.spawn()?);
        }
        nube_harness::eventually("the cluster answers", crate::PATIENCE, || {
            self.ctl(&["whoami"]).map(drop)
        })
    }

    /// Restarts the controllers with a directory of files each. Only the first has any files.
    pub fn separate(&mut self) -> Result<()> {
        while let Some(mut child) = self.controllers.pop() {
            child.kill()?;
            child.wait()?;
        }
        for id in 1..=CONTROLLERS {
            let path = self.home(id).join("controller.toml");
            let text = fs::read_to_string(&path)?;
            fs::write(&path, text.replace("\"../images\"", "\"images\""))?;
        }
        fs::rename(self.dir.join("images"), self.home(1).join("images"))?;
        self.start()
    }

    /// A controller's own directory, after [`Self::separate`].
    pub fn archive_of(&self, id: u16) -> PathBuf {
        self.home(id).join("images/sha256")
    }

    /// A browser for the first controller's console.
    pub fn browser(&self) -> Result<Browser> {
        let ca = self.dir.join("pki/ca.pem");
        let origin = listener(&self.cloud, 1);
        Browser::start_in(self.cloud.scratch(), &ca, &origin)
    }

    /// The path of a scratch file.
    pub fn file(&self, name: &str) -> String {
        self.cloud.scratch().join(name).display().to_string()
    }

    pub fn archive(&self) -> PathBuf {
        self.dir.join("images/sha256")
    }

    /// Writes a client configuration with one controller, for the operator or for an access key.
    pub fn config(&self, controller: u16, token_file: Option<&str>) -> Result<String> {
        let pki = self.dir.join("pki").display().to_string();
        let (name, identity) = match token_file {
            Some(token) => ("tenant", format!("token_file = \"{token}\"")),
            None => (
                "operator",
                format!("cert = \"{pki}/operator.pem\"\nkey = \"{pki}/operator.key\""),
            ),
        };
        let file = self.file(&format!("{name}-{controller}.toml"));
        let port = self.cloud.base_port() + controller - 1;
        let endpoints = format!("discover = false\nendpoints = [\"127.0.0.1:{port}\"]");
        fs::write(
            &file,
            format!("{endpoints}\nca = \"{pki}/ca.pem\"\n{identity}\n"),
        )?;
        Ok(file)
    }

    /// The operator's configuration with all controllers.
    pub fn operator(&self) -> String {
        self.dir.join("client.toml").display().to_string()
    }

    pub fn try_as(&self, config: &str, args: &[&str]) -> Result<Finished> {
        let all = [&["--config", config][..], args].concat();
        self.cloud.try_ctl(&all)
    }

    pub fn try_ctl(&self, args: &[&str]) -> Result<Finished> {
        self.try_as(&self.operator(), args)
    }

    pub fn ctl(&self, args: &[&str]) -> Result<String> {
        self.try_ctl(args)?.ok()
    }

    pub fn json(&self, args: &[&str]) -> Result<Value> {
        let out = self.ctl(&[args, &["-o", "json"]].concat())?;
        serde_json::from_str(&out).with_context(|| format!("{args:?} printed: {out}"))
    }

    /// Returns the path of the file.
    pub fn download(&self, config: &str, number: &str, format: &str) -> Result<String> {
        let file = self.file(&format!("{number}.{format}"));
        let args = [
            "invoice", "download", number, "--format", format, "--file", &file,
        ];
        self.try_as(config, &args)?.ok()?;
        Ok(file)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (id, child) in (1..).zip(&mut self.controllers) {
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                eprintln!("controller {id} was not stopped: {error}");
            }
            // Test output is shown only after a failure.
            let log = fs::read_to_string(self.dir.join(format!("controller-{id}/log")));
            let log = log.unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(15)..];
            eprintln!("--- controller-{id}\n{}", tail.join("\n"));
        }
    }
}

/// Writes a file into the directory that `NUBE_KEEP` names, if it is set.
pub fn keep(name: &str, content: impl AsRef<[u8]>) -> Result<()> {
    if let Some(dir) = std::env::var_os("NUBE_KEEP") {
        fs::create_dir_all(&dir)?;
        fs::write(Path::new(&dir).join(name), content)?;
    }
    Ok(())
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A 64-bit integer, which proto3 JSON writes as a string.
pub fn number(value: &Value) -> Result<i64> {
    let parsed = text(value).parse();
    parsed.with_context(|| format!("{value} is not a number"))
}

pub fn rows<'a>(value: &'a Value, field: &str) -> Result<&'a [Value]> {
    let rows = value[field].as_array().map(Vec::as_slice);
    rows.with_context(|| format!("no `{field}` in {value:#}"))
}

pub fn sum<'a>(rows: impl IntoIterator<Item = &'a Value>, field: &str) -> Result<i64> {
    rows.into_iter().map(|row| number(&row[field])).sum()
}
