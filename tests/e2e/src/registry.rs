//! A container registry that requires a login, and images built for it with third-party tools:
//! Debian's `docker-registry`, `buildah` and `skopeo`.

mod tokens;

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use nube_harness::{eventually, run};
use serde_json::{Value, json};

const USER: &str = "team";
const PASSWORD: &str = "secret of a test";
/// As `htpasswd -B` writes it.
const KNOWN: &str = "team:$2b$05$abcdefghijklmnopqrstuuE8BMH0mGK5QAQR5ieaOcTaB7AB7Bq4y\n";

pub struct Registry {
    process: Child,
    directory: PathBuf,
    host: String,
}

impl Registry {
    /// Starts a registry with basic authentication, stored in a new directory.
    pub fn start(directory: PathBuf) -> anyhow::Result<Self> {
        std::fs::create_dir(&directory)?;
        std::fs::write(directory.join("htpasswd"), KNOWN)?;
        let auth = json!({ "htpasswd": { "realm": "test", "path": directory.join("htpasswd") } });
        Self::serve(directory, json!({ "auth": auth }))
    }

    /// Starts a registry with TLS under a private CA, and token authentication.
    pub fn start_with_tokens(directory: PathBuf) -> anyhow::Result<Self> {
        std::fs::create_dir(&directory)?;
        let configuration = tokens::serve(&directory)?;
        Self::serve(directory, configuration)
    }

    fn serve(directory: PathBuf, mut configuration: Value) -> anyhow::Result<Self> {
        let free = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        configuration["version"] = json!("0.1");
        configuration["storage"]["filesystem"]["rootdirectory"] = json!(directory.join("images"));
        configuration["http"]["addr"] = json!(free.to_string());
        let file = directory.join("config.yml");
        std::fs::write(&file, configuration.to_string())?;
        let log = File::create(directory.join("log"))?;
        let mut command = Command::new("docker-registry");
        let command = command.arg("serve").arg(&file).stdin(Stdio::null());
        let command = command.stdout(log.try_clone()?).stderr(log);
        let process = command.spawn().context("docker-registry")?;
        let registry = Self {
            process,
            directory,
            host: free.to_string(),
        };
        eventually("the registry listens", Duration::from_secs(20), || {
            Ok(TcpStream::connect(free).map(drop)?)
        })?;
        let login = registry.tool("skopeo", &["login", "--tls-verify=false"]);
        run(registry.known_by({ login }.args(["-u", USER, "-p", PASSWORD, &registry.host])))?
            .ok()?;
        Ok(registry)
    }

    /// Gives a program the registry's credentials.
    pub fn known_by<'a>(&self, program: &'a mut Command) -> &'a mut Command {
        program.env("REGISTRY_AUTH_FILE", self.directory.join("login.json"))
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    /// The certificate of the private CA.
    pub fn ca(&self) -> PathBuf {
        self.directory.join(tokens::CA_FILE)
    }

    /// How many TLS handshakes have failed.
    pub fn failed_handshakes(&self) -> anyhow::Result<usize> {
        let log = std::fs::read_to_string(self.directory.join("log"))?;
        Ok(log.matches("TLS handshake error").count())
    }

    /// The `docker://` reference of an image.
    pub fn name(&self, image: &str) -> String {
        format!("docker://{}/{image}", self.host)
    }

    fn tool(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        self.known_by(command.args(arguments));
        command
    }

    /// Builds and pushes an image that serves `page` on port 8080.
    pub fn publish(&self, root: &Path, page: &Path, image: &str) -> anyhow::Result<()> {
        let store = self.directory.join("store");
        let buildah = |arguments: &[&str]| {
            let mut command = self.tool("buildah", &["--storage-driver", "vfs"]);
            command.arg("--root").arg(store.join("root"));
            command.arg("--runroot").arg(store.join("run"));
            let said = run(command.args(arguments))?.ok()?;
            anyhow::Ok(said.trim().to_owned())
        };
        let text = |path: &Path| path.to_str().map(str::to_owned).context("a UTF-8 path");
        let made = buildah(&["from", "scratch"])?;
        buildah(&["add", &made, &text(root)?, "/"])?;
        buildah(&["add", &made, &text(page)?, "/srv/index.html"])?;
        let process = ["--entrypoint", "[\"/bin/busybox\"]"];
        let more = ["--cmd", "httpd -f -v -p 8080 -h /srv", "--port", "8080"];
        let user = ["--user", "1000:1000", "--workingdir", "/srv", &made];
        buildah(&[&["config"], &process[..], &more, &user].concat())?;
        buildah(&["commit", &made, image])?;
        buildah(&["push", "--tls-verify=false", image, &self.name(image)])?;
        Ok(())
    }

    /// Pushes an image that `skopeo` finds under `source`.
    pub fn push(&self, source: &str, image: &str) -> anyhow::Result<()> {
        let mut copy = self.tool("skopeo", &["copy", "--dest-tls-verify=false"]);
        copy.args(["--dest-compress-level", "1", source, &self.name(image)]);
        run(&mut copy)?.ok().map(drop)
    }

    /// Writes an image to a file as `docker save` does.
    pub fn save(&self, image: &str, file: &Path) -> anyhow::Result<()> {
        let mut copy = self.tool("skopeo", &["copy", "--src-tls-verify=false"]);
        copy.arg(self.name(image));
        run(copy.arg(format!("docker-archive:{}:{image}", file.display())))?.ok()?;
        Ok(())
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // The registry needs no clean shutdown.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
