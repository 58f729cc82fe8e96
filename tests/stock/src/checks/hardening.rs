//! Nube on an encrypted disk, and beside an AppArmor profile for `swtpm` such as Ubuntu has.

use anyhow::{Result, ensure};

use crate::cluster::{self, CONTAINER};
use crate::guide;
use crate::host::Host;

const DISK: &str = "/dev/nvme0n1";
const MARKER: &str = "a-tenants-confidential-text";
/// This stands in for Ubuntu's profile, which also allows only libvirt's directories and sockets.
const PROFILE: &str = "include <tunables/global>
profile swtpm /usr/bin/swtpm {
  include <abstractions/base>
  include <abstractions/openssl>
  include <local/usr.bin.swtpm>
  /usr/bin/swtpm rm,
  owner /var/lib/libvirt/swtpm/** rwk,
  unix (send, receive) type=stream peer=(label=libvirt-*),
}";

pub fn encrypt_disk(host: &mut Host) -> Result<()> {
    let commands = guide::commands_of("docs/operations/rotation.md", "Encrypt a host's disk")?;
    let setup = format!(
        "apt-get update -q; DISK={DISK} KEY=/etc/nube-disk.key; head -c 64 /dev/urandom >$KEY"
    );
    guide::transcript(host, &format!("{setup}\n{commands}"))
}

pub fn data_is_encrypted_and_returns_after_a_reboot(host: &mut Host) -> Result<()> {
    cluster::ssh(
        host,
        CONTAINER,
        &format!("echo {MARKER} >/srv/marker; sync"),
    )?;
    host.reboot()?;
    cluster::wait_for_login(host, CONTAINER)?;
    ensure!(cluster::ssh(host, CONTAINER, "cat /srv/marker")? == MARKER);
    let source = host.run("findmnt -no SOURCE -T /var/lib/nube/agent")?;
    ensure!(
        source == "/dev/mapper/nube",
        "the agent's files are on {source}"
    );
    // The cipher's name in the LUKS header proves that the search reads what the host has written.
    let disk_contains = |text: &str| {
        let mut search = std::process::Command::new("sh");
        let script = r#"tar -cSf - "$1" 2>/dev/null | grep -qaF "$2""#;
        search
            .args(["-c", script, "search"])
            .arg(host.scratch("spare.raw"))
            .arg(text);
        anyhow::Ok(search.status()?.success())
    };
    ensure!(
        disk_contains("aes-xts-plain64")? && !disk_contains(MARKER)?,
        "the disk is not encrypted"
    );
    Ok(())
}

pub fn tpm_works_with_the_manuals_rules(host: &Host) -> Result<()> {
    host.run(&format!(
        "apt-get install -y -q apparmor
         touch /etc/apparmor.d/local/usr.bin.swtpm
         echo '{PROFILE}' >/etc/apparmor.d/usr.bin.swtpm
         apparmor_parser --replace /etc/apparmor.d/usr.bin.swtpm"
    ))?;
    let launch =
        |name| format!("cloudctl launch micro --name {name} --cold --tpm on --wait-timeout 300");
    let refusal = host.try_run(&launch("refused"))?.failure()?;
    ensure!(
        refusal.contains("tpm-emulator"),
        "the launch has not failed because of swtpm:\n{refusal}"
    );
    host.run("cloudctl delete refused --yes --wait")?;
    host.run(&guide::commands_of(
        "docs/reference/platforms.md",
        "Ubuntu",
    )?)?;
    host.run(&launch("allowed"))?;
    host.run("cloudctl ssh allowed -- cat /sys/class/tpm/tpm0/pcr-sha256/0")?;
    host.run("grep swtpm /proc/$(pgrep -n -x swtpm)/attr/current")
        .map(drop)
}
