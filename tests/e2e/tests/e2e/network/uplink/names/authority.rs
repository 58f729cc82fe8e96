//! Pebble and its name server, in the test's own namespaces, where every port is free.

use std::fs;
use std::process::Command;

use anyhow::Result;
use nube_harness::{Cloud, PATIENCE, Size, eventually, run, shell};
use serde_json::json;

use super::{Site, curl};
use crate::site::site::certificate::self_signed;
use crate::site::site::server::Running;

pub const DOMAIN: &str = "apps.nube.test";
/// A certificate with this lifetime is not renewed during a test.
pub const DAY_SECONDS: u32 = 86_400;
const ACME_PORT: u16 = 14_000;
const DNS: &str = "127.0.0.1:5353";
const DNS_CONTROL_PORT: u16 = 5354;

/// Starts two hosts, and a controller that trusts Pebble's own certificate.
pub fn trusting_cloud() -> Result<Cloud> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 2,
    })?;
    let trusted = self_signed(&cloud, "trusted")?;
    let mut up = cloud.command(&["up", "--controllers", "1", "--nodes", "2"])?;
    up.args([
        "--base-port",
        &cloud.base_port().to_string(),
        "--memory-mib-per-node",
        "3072",
    ]);
    run(up
        .env("SSL_CERT_FILE", trusted)
        .env("NO_PROXY", "127.0.0.1"))?
    .ok()?;
    cloud.import("micro-container")?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    Ok(cloud)
}

/// Puts the proxy on the first host's ports 80 and 443, and makes clients resolve `names` to it.
pub fn set_domain(site: &Site<'_>, names: &[&str]) -> Result<()> {
    let hosts = site.cloud.scratch().join("hosts");
    let names = names.join(" ");
    fs::write(
        &hosts,
        format!(
            "127.0.0.1 localhost\n{}.11 {names}\n2001:db8:1::11 {names}\n",
            site.lan
        ),
    )?;
    shell(&format!("mount --bind {} /etc/hosts", hosts.display()))?;
    let directory = format!("https://127.0.0.1:{ACME_PORT}/dir");
    site.ctl(&format!(
        "uplink set-domain {DOMAIN} --listen= --http-port 80 --acme {directory} --resolver {DNS}"
    ))
    .map(drop)
}

pub struct Authority {
    _pebble: Running,
    _names: Running,
}

impl Authority {
    /// Starts an authority whose certificates are valid for this long.
    pub fn start(site: &Site<'_>, valid_seconds: u32) -> Result<Self> {
        Ok(Self {
            _names: name_server(site)?,
            _pebble: pebble(site, valid_seconds)?,
        })
    }
}

/// Starts a name server that leads every name to the first host.
pub fn name_server(site: &Site<'_>) -> Result<Running> {
    let mut names = Command::new("pebble-challtestsrv");
    names.args([
        "-http01=",
        "-https01=",
        "-tlsalpn01=",
        "-defaultIPv6=",
        "-dns01",
        DNS,
    ]);
    names.args([
        format!("-defaultIPv4={}.11", site.lan),
        format!("-management=127.0.0.1:{DNS_CONTROL_PORT}"),
    ]);
    Running::listening(&mut names, DNS_CONTROL_PORT)
}

/// Calls the name server's API, such as `set-txt`.
pub fn change_dns(action: &str, record: &serde_json::Value) -> Result<()> {
    let url = format!("http://127.0.0.1:{DNS_CONTROL_PORT}/{action}");
    run(curl().args(["--fail", "--data", &record.to_string(), &url]))?
        .ok()
        .map(drop)
}

/// Starts Pebble, and saves its root as `root.pem`.
pub fn pebble(site: &Site<'_>, valid_seconds: u32) -> Result<Running> {
    let dir = site.cloud.scratch();
    let config = json!({ "pebble": {
        "listenAddress": format!("127.0.0.1:{ACME_PORT}"),
        "managementListenAddress": "127.0.0.1:15000",
        "certificate": "trusted.pem",
        "privateKey": "trusted.key",
        "httpPort": 80,
        "certificateValidityPeriod": valid_seconds,
    }});
    fs::write(dir.join("pebble.json"), config.to_string())?;
    let mut pebble = Command::new("pebble");
    pebble
        .args(["-config", "pebble.json", "-dnsserver", DNS])
        .env_clear()
        .env("PEBBLE_VA_NOSLEEP", "1");
    let pebble = Running::listening(pebble.current_dir(dir), ACME_PORT)?;
    let root = eventually("Pebble has a root", PATIENCE, || {
        run(curl()
            .arg("--cacert")
            .arg(dir.join("trusted.pem"))
            .args(["--fail", "https://127.0.0.1:15000/roots/0"]))?
        .ok()
    })?;
    fs::write(dir.join("root.pem"), root)?;
    Ok(pebble)
}
