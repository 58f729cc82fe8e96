//! A stock Debian cloud image, pulled by name from a mirror on the host and booted under KVM.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use nube_harness::foreign;

use crate::cluster;
use crate::host::Host;
use crate::process::run;

const PORT: u16 = 8080;
/// The limit allows for a full Debian boot, nested in an emulated host.
const BOOT_LIMIT: Duration = Duration::from_secs(3600);

/// Serves the mirror on the host's loopback interface, and writes `catalog.toml` for it.
pub fn start_mirror(host: &mut Host) -> Result<()> {
    let archive = host.scratch("mirror.tar");
    let mut tar = Command::new("tar");
    tar.arg("-cf").arg(&archive).arg("-C");
    run(tar.arg(foreign::debian_mirror()?).arg("images"))?;
    host.upload(&archive, "mirror.tar")?;
    fs::remove_file(&archive)?;
    host.upload(&foreign::busybox()?, "/srv/busybox")?;
    host.run(&format!(
        "tar -xf mirror.tar -C /srv
         chmod +x /srv/busybox
         systemd-run /srv/busybox httpd -f -p 127.0.0.1:{PORT} -h /srv
         echo '{}' > catalog.toml",
        foreign::catalog(PORT)
    ))?;
    host.wait_for(&format!(": < /dev/tcp/127.0.0.1/{PORT}"))?;
    Ok(())
}

pub fn pull_debian(host: &mut Host) -> Result<()> {
    let pull = "cloudctl image pull debian-12 --catalog catalog.toml";
    host.try_run_for(pull, BOOT_LIMIT)?.success().map(drop)
}

/// `cloudctl ssh` accepts only the host key that the cluster issued.
pub fn debian_boots_under_kvm(host: &Host) -> Result<()> {
    let script = "cloudctl launch debian-12 --name deb --wait running --wait-timeout 1800
                  until cloudctl ssh deb -- true; do sleep 20; done";
    let booted = host.try_run_for(script, BOOT_LIMIT);
    if let Err(error) = booted.and_then(|output| output.success()) {
        let state = host.try_run("cloudctl why deb; cloudctl logs deb | tail -n 60")?;
        return Err(error.context(state.text()));
    }
    let who = "echo $(id -un) $(hostname) $(systemd-detect-virt)";
    let who = cluster::ssh(host, "deb", who)?;
    ensure!(who == "debian deb kvm", "{who}");
    let key = cluster::field(host, "deb", "ssh_host_public_key")?;
    let own = "cut -d \" \" -f 1,2 /etc/ssh/ssh_host_ed25519_key.pub";
    let own = cluster::ssh(host, "deb", own)?;
    ensure!(key.starts_with(&own) && !own.is_empty(), "{own}, not {key}");
    host.run("cloudctl delete deb --wait").map(drop)
}
