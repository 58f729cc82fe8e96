//! Parses `controller.toml`. Unknown keys are rejected, so a typo cannot select a default.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// A marker file beside `data_dir` that allows creating the log, and is removed afterwards. A
/// controller with neither has lost its disk, and its votes with an empty log could discard
/// committed entries (B4).
pub const FIRST_START: &str = "first-start";
/// What [`FIRST_START`] holds for a controller that joins an existing cluster.
pub const JOINED: &str = "joined";
/// A marker file beside `data_dir` that keeps a removed controller from starting.
pub const REMOVED: &str = "removed";

/// A marker file beside `data_dir`, with the reason why this replica's state differed from the
/// leader's. The stored data must not be trusted.
pub const DIVERGED: &str = "diverged";

/// A few seconds of a busy cluster.
pub const SNAPSHOT_EVERY_ENTRIES_DEFAULT: u64 = 20_000;
/// A day.
pub const CERTIFICATE_MINUTES_DEFAULT: u32 = 24 * 60;
const CERTIFICATE_MINUTES_MAX: u32 = 397 * 24 * 60;

/// Settings of one controller. Relative paths start at the file's directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This member's number; never reused in a cluster.
    pub id: u64,
    /// 32 hexadecimal digits, generated at bootstrap.
    pub cluster_id: String,
    /// Directory of the Raft log, snapshots and store.
    pub data_dir: PathBuf,
    /// Addresses to listen on, `host:port`, for clients, agents and peers alike.
    pub listen: Vec<String>,
    /// Addresses of the web console and the EC2 endpoint, `host:port`. Without any, neither is
    /// served.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub console_listen: Vec<String>,
    /// Directory of image blobs, which controllers replicate to each other. Controllers on the same
    /// host may share it.
    pub image_dir: PathBuf,
    /// The cluster's CA certificate (PEM).
    pub ca: PathBuf,
    /// This controller's certificate (PEM).
    pub certificate: PathBuf,
    /// Its private key (PEM, mode 0600).
    pub key: PathBuf,
    /// The CA's key (PEM, mode 0600): every controller renews certificates.
    pub ca_key: PathBuf,
    /// Lifetime of agent and controller certificates, 1 to 571680 (397 days). A stolen certificate
    /// is valid for this long.
    #[serde(default = "certificate_minutes_default")]
    pub certificate_minutes: u32,
    /// Log entries between snapshots, 100 to 1000000. A lower value writes more and sends lagging
    /// members a full snapshot sooner. A higher value replays more at startup.
    #[serde(default = "snapshot_every_entries_default")]
    pub snapshot_every_entries: u64,
    /// File with 32 bytes in hexadecimal (mode 0600), the same on every controller. It is used to
    /// derive SSH host keys and to encrypt user-data.
    pub cluster_secret: PathBuf,
    /// Optional address for `GET /metrics` and `GET /healthz`. It serves plain HTTP without
    /// authentication, so use a loopback or management address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics_listen: Option<SocketAddr>,
    /// Optional `http://HOST:PORT` of an OTLP collector (gRPC) for traces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub otlp_endpoint: Option<String>,
    /// A bucket for the image files of all controllers, instead of `image_dir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_bucket: Option<Bucket>,
    /// Further DNS names and IP addresses under which clients reach this controller.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_names: Vec<String>,
    /// The operator's own certificate, for clients that dial one of its names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_certificate: Option<ApiCertificate>,
    /// The initial members, including this one. Ignored once the members table is populated.
    pub members: Vec<Member>,
}

/// Files that are read again when they change.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiCertificate {
    /// The certificate, followed by any intermediate ones (PEM).
    pub chain: PathBuf,
    /// Its private key (PEM).
    pub key: PathBuf,
}

/// One controller of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub id: u64,
    /// `host:port` where peers and clients reach it.
    pub address: String,
    /// `host:port` where agents reach it, if different.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_address: Option<String>,
}

impl Config {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let text = nube_types::text::decode(&std::fs::read(path)?)?;
        Self::parse(&text, path.parent().unwrap_or(Path::new(".")))
    }

    /// The console's URL, under a name that the server certificate has.
    pub fn console_url(&self) -> Option<String> {
        let (bound, port) = self.console_listen.first()?.rsplit_once(':')?;
        let named = self
            .api_names
            .iter()
            .find(|name| !name.contains(['*', ':']));
        let this_member = self.members.iter().find(|member| member.id == self.id);
        let host = match (named, bound) {
            (Some(name), _) => name,
            (None, "0.0.0.0" | "[::]") => this_member?.address.rsplit_once(':')?.0,
            (None, bound) => bound,
        };
        Some(format!("https://{host}:{port}"))
    }

    /// Parses and validates `text`. Paths in it are relative to `base`.
    pub fn parse(text: &str, base: &Path) -> anyhow::Result<Self> {
        let mut config: Self = toml::from_str(text)?;
        config.resolve_paths(base);
        config.validate()?;
        Ok(config)
    }

    /// Makes every relative path start at `base`.
    fn resolve_paths(&mut self, base: &Path) {
        for file in [
            &mut self.data_dir,
            &mut self.image_dir,
            &mut self.ca,
            &mut self.certificate,
            &mut self.key,
            &mut self.ca_key,
            &mut self.cluster_secret,
        ] {
            *file = base.join(&*file);
        }
        let bucket = self.image_bucket.as_mut();
        if let Some(file) = bucket.and_then(|bucket| bucket.credentials.as_mut()) {
            *file = base.join(&*file);
        }
        if let Some(files) = &mut self.api_certificate {
            files.chain = base.join(&files.chain);
            files.key = base.join(&files.key);
        }
    }

    fn validate(&self) -> anyhow::Result<()> {
        for name in &self.api_names {
            let host = name.strip_prefix("*.").unwrap_or(name);
            anyhow::ensure!(
                rustls::pki_types::ServerName::try_from(host).is_ok(),
                "api_names: `{}` is not a DNS name or an IP address; give it without scheme and port",
                name.escape_debug()
            );
        }
        for address in &self.console_listen {
            let (host, port) = address.rsplit_once(':').unwrap_or_default();
            anyhow::ensure!(
                !host.is_empty() && !host.contains('/') && nube_types::port::parse(port).is_ok(),
                "console_listen: `{}` is not HOST:PORT, such as 0.0.0.0:8101",
                address.escape_debug()
            );
        }
        self.cluster_id_bytes()?;
        anyhow::ensure!(
            self.members.iter().any(|member| member.id == self.id),
            "members: member {} (this controller) is missing",
            self.id
        );
        if let Some(endpoint) = &self.otlp_endpoint {
            let checked = nube_telemetry::trace::check(endpoint);
            checked.map_err(|rule| anyhow::anyhow!("otlp_endpoint: {rule}"))?;
        }
        anyhow::ensure!(
            (1..=CERTIFICATE_MINUTES_MAX).contains(&self.certificate_minutes),
            "certificate_minutes: not 1 to {CERTIFICATE_MINUTES_MAX}"
        );
        anyhow::ensure!(
            (100..=1_000_000).contains(&self.snapshot_every_entries),
            "snapshot_every_entries: not 100 to 1000000"
        );
        anyhow::ensure!(
            !self.listen.is_empty(),
            "listen: at least one address is needed"
        );
        Ok(())
    }

    pub fn certificate_life(&self) -> Duration {
        Duration::from_secs(u64::from(self.certificate_minutes) * 60)
    }

    pub fn cluster_id_bytes(&self) -> anyhow::Result<[u8; 16]> {
        let mut bytes = [0; 16];
        hex::decode_to_slice(&self.cluster_id, &mut bytes)
            .context("cluster_id: 32 hexadecimal digits are needed")?;
        Ok(bytes)
    }
}

fn snapshot_every_entries_default() -> u64 {
    SNAPSHOT_EVERY_ENTRIES_DEFAULT
}

fn certificate_minutes_default() -> u32 {
    CERTIFICATE_MINUTES_DEFAULT
}

/// The `image_bucket` configuration.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bucket {
    /// `https://HOST[:PORT]` of the service; `http://` where its network is trusted.
    pub endpoint: String,
    /// The bucket must be exclusive to this cluster: unreferenced blobs are deleted.
    pub name: String,
    /// The region that requests are signed for.
    #[serde(default = "region_default")]
    pub region: String,
    /// File of mode 0600 with `access_key_id = "…"` and `secret_access_key = "…"`. If omitted,
    /// `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY` are read from the environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
}

pub fn region_default() -> String {
    "us-east-1".to_owned()
}

#[cfg(test)]
mod test {
    use super::*;

    const GOOD: &str = r#"
        id = 1
        cluster_id = "000102030405060708090a0b0c0d0e0f"
        data_dir = "data"
        listen = ["127.0.0.1:7101"]
        image_dir = "/images"
        ca = "ca.pem"
        certificate = "tls.pem"
        key = "tls.key"
        ca_key = "ca.key"
        cluster_secret = "cluster.secret"
        [[members]]
        id = 1
        address = "127.0.0.1:7101"
    "#;

    fn load(text: &str) -> anyhow::Result<Config> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("controller.toml");
        std::fs::write(&path, text).expect("a writable directory");
        Config::load(&path)
    }

    #[test]
    fn paths_start_at_the_file() {
        let config = load(GOOD).expect("a good file");
        assert!(config.data_dir.is_absolute() && config.data_dir.ends_with("data"));
        assert_eq!(config.image_dir, PathBuf::from("/images"));
        assert!(config.ca_key.is_absolute());
        assert_eq!(config.certificate_minutes, 1_440);
    }

    #[test]
    fn mistakes_are_named() {
        let cases = [
            (GOOD.replace("listen =", "lisen ="), "lisen"),
            (
                GOOD.replace("id = 1\n        cluster", "id = 2\n        cluster"),
                "members",
            ),
            (GOOD.replace("000102", "zz0102"), "cluster_id"),
            (
                format!("metrics_listen = \"nowhere\"\n{GOOD}"),
                "metrics_listen",
            ),
            (
                format!("otlp_endpoint = \"https://x:1\"\n{GOOD}"),
                "otlp_endpoint",
            ),
            (
                format!("certificate_minutes = 0\n{GOOD}"),
                "certificate_minutes",
            ),
            (
                format!("certificate_minutes = 571681\n{GOOD}"),
                "certificate_minutes",
            ),
            (
                format!("certificate_minutes = -1\n{GOOD}"),
                "certificate_minutes",
            ),
            (
                format!("snapshot_every_entries = 99\n{GOOD}"),
                "snapshot_every_entries",
            ),
            (GOOD.replace("[\"127.0.0.1:7101\"]", "[]"), "listen"),
            (
                format!("console_listen = [\"https://a:8101\"]\n{GOOD}"),
                "console_listen",
            ),
        ];
        for (text, word) in cases {
            let error = format!("{:#}", load(&text).expect_err(word));
            assert!(error.contains(word), "{word}: {error}");
        }
    }

    /// Extracts the valid keys from serde's error about an unknown one.
    fn keys_of(error: &str) -> Vec<String> {
        let (_, list) = error
            .split_once("expected")
            .expect("a list of the known keys");
        let quoted = list.split('`').skip(1).step_by(2);
        quoted.map(str::to_owned).collect()
    }

    #[test]
    fn the_example_documents_every_key() {
        let example = include_str!("../../deploy/config/controller.toml");
        let config = load(example).expect("the example is a config");
        assert_eq!(config.members.len(), 3);
        for text in [
            format!("nonsense = 1\n{example}"),
            format!("{example}nonsense = 1\n"),
        ] {
            let error = toml::from_str::<Config>(&text)
                .expect_err("unknown")
                .to_string();
            let keys = keys_of(&error);
            assert!(keys.len() > 1, "{error}");
            for key in keys {
                assert!(
                    example.contains(&format!("\n{key} = ")) || key == "members",
                    "{key}"
                );
            }
        }
    }
}
