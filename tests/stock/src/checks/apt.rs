//! The last release from a signed apt repository, and the upgrade to the package under test.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use nube_release_tests::programs::Programs;

use crate::cluster::{self, CONTAINER, VM};
use crate::host::Host;
use crate::process::run;
use crate::{guide, paths};

pub const LAST_RELEASE: &str = "ab1cbe2f";
const REPOSITORY: &str = "/srv/apt";

/// Adds a package to the repository, and copies the repository to the host.
fn publish(host: &Host, package: &Path) -> Result<()> {
    let (key, repository) = (host.scratch("apt.key"), host.scratch("apt"));
    if !key.exists() {
        let home = tempfile::tempdir()?;
        let gpg = || {
            let mut gpg = Command::new("gpg");
            gpg.arg("--homedir").arg(home.path());
            gpg.args(["--batch", "--passphrase", ""]);
            gpg
        };
        run(gpg().args(["--quick-generate-key", "test", "ed25519", "sign", "never"]))?;
        run(gpg().arg("--output").arg(&key).arg("--export-secret-keys"))?;
    }
    let mut build = Command::new(nube_harness::workspace().join("deploy/apt-repository"));
    run(build.arg(key).arg(&repository).arg(package))?;
    let archive = host.scratch("apt.tar");
    let mut tar = Command::new("tar");
    run(tar
        .arg("-cf")
        .arg(&archive)
        .arg("-C")
        .arg(repository)
        .arg("."))?;
    host.upload(&archive, "apt.tar")?;
    host.run(&format!(
        "mkdir -p {REPOSITORY}; tar -xf apt.tar -C {REPOSITORY}"
    ))?;
    Ok(())
}

pub fn install(host: &Host, release: &Programs) -> Result<()> {
    publish(host, &release.package()?)?;
    guide::seed(host, &release.images, &["micro", "micro-container"])?;
    let commands = guide::commands("From an apt repository")?;
    let script = format!("REPOSITORY=file://{REPOSITORY}\napt-get update\n{commands}cloudctl init");
    guide::transcript(host, &script)?;
    let version = host.run("cloudctl --version")?;
    ensure!(version.contains(&release.version()?), "{version}");
    Ok(())
}

pub fn a_changed_package_is_refused(host: &Host) -> Result<()> {
    publish(host, &paths::package()?)?;
    let pooled = format!("{REPOSITORY}/pool/main/{}", paths::PACKAGE_FILE);
    host.run(&format!(
        "printf changed | dd of={pooled} bs=1 seek=5000 conv=notrunc; apt-get update"
    ))?;
    let refusal = host.try_run("apt-get install -y nube")?.failure()?;
    host.run(&format!("cp {} {pooled}", paths::PACKAGE_FILE))?;
    ensure!(refusal.contains("Hash Sum mismatch"), "{refusal}");
    Ok(())
}

pub fn the_upgrade_keeps_guests_running(host: &Host) -> Result<()> {
    let processes = || -> Result<Vec<String>> {
        let first_process = |instance| {
            let cgroup = cluster::cgroup(host, instance)?;
            host.run(&format!(
                "find {cgroup} -name cgroup.procs -exec cat {{}} + | sort -n | sed -n 1p"
            ))
        };
        [VM, CONTAINER].into_iter().map(first_process).collect()
    };
    let before = processes()?;
    ensure!(!before.contains(&String::new()), "{before:?}");
    guide::transcript(
        host,
        "apt upgrade -y; systemctl restart cloud-controller; systemctl restart cloud-agent",
    )?;
    cluster::wait_for_nodes(host, 1, "kvm")?;
    for unit in ["cloud-controller", "cloud-agent"] {
        let version = host.run(&format!(
            "/proc/$(systemctl show --value -p MainPID {unit})/exe --version"
        ))?;
        ensure!(version.contains(env!("CARGO_PKG_VERSION")), "{version}");
    }
    cluster::wait_for_login(host, VM)?;
    cluster::wait_for_login(host, CONTAINER)?;
    ensure!(processes()? == before, "a guest has restarted");
    Ok(())
}
