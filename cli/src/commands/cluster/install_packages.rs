//! `install-packages`: runs the checkout's installer, which is compiled in.

use std::process::Command;

use nube_client::error::{Context, Error, Result};
use nube_os::needs;

/// Install the Debian packages that Nube needs and this machine lacks.
///
/// Removes no package, and installs none that is only recommended. Requires root.
#[derive(Debug, clap::Args)]
pub struct InstallPackages {
    /// `host` runs guests, `image` builds small images, and `system` builds whole Debian systems.
    #[arg(value_name = "USE", value_parser = ["host", "image", "system"], default_values = ["host", "image"])]
    uses: Vec<String>,
}

pub fn run(args: &InstallPackages) -> Result<()> {
    let installing = || {
        let checkout = tempfile::tempdir()?;
        let deploy = checkout.path().join("deploy");
        std::fs::create_dir(&deploy)?;
        std::fs::write(deploy.join("needs.txt"), needs::LIST)?;
        let script = deploy.join("install-packages");
        std::fs::write(&script, needs::INSTALLER)?;
        let mut bash = Command::new("bash");
        bash.arg(script)
            .args(&args.uses)
            .stdout(std::io::stderr())
            .status()
    };
    match installing().context("running the installer")?.success() {
        true => Ok(()),
        false => Err(Error::failed("some packages are still missing")),
    }
}
