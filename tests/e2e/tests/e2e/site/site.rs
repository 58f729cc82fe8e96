//! The site's certificate, logo, mail and identity provider, against real servers.

pub mod certificate;
mod logo;
mod mail;
pub mod mailbox;
mod provider;
pub mod server;

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use nube_harness::{Cloud, Size};

const SIZE: Size = Size {
    controllers: 3,
    nodes: 1,
};

fn curl(ca: &Path) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--noproxy", "*", "--max-time", "60"]);
    curl.arg("--cacert").arg(ca);
    curl
}

/// Returns the number of the controller that was killed.
fn kill_leader(cloud: &Cloud) -> Result<u16> {
    let leader = u16::try_from(cloud.leader()?)?;
    cloud.process(&format!("controller-{leader}"))?.kill()?;
    Ok(leader)
}
