//! Requests to the first controller's HTTPS listener and to published names, with curl.

use std::process::Command;

use anyhow::{Context, Result};
use nube_harness::run;

use crate::cluster::Cluster;

/// The cluster has a network namespace of its own, and so the default port.
pub const ORIGIN: &str = "https://127.0.0.1:8101";

pub struct Answer {
    pub status: u16,
    pub body: String,
}

/// `options` are curl's.
pub fn request(cluster: &Cluster, path: &str, options: &[&str]) -> Result<Answer> {
    let ca = cluster.dir().join("pki/ca.pem").display().to_string();
    let options = [["--cacert", ca.as_str()].as_slice(), options].concat();
    fetch(&format!("{ORIGIN}{path}"), &options)
}

/// Like [`request`], for a whole URL and without the cluster's CA.
pub fn fetch(url: &str, options: &[&str]) -> Result<Answer> {
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--silent", "--show-error", "--noproxy", "*"]);
    curl.args(["--max-time", "60", "--write-out", "\n%{http_code}"]);
    let output = run(curl.args(options).arg(url))?.ok()?;
    let (body, status) = output.rsplit_once('\n').context("curl printed no status")?;
    Ok(Answer {
        status: status.parse()?,
        body: body.to_owned(),
    })
}
