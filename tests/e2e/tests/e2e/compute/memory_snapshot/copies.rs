//! Running copies of whole systems differ in every part of their identity.

use std::time::Duration;

use anyhow::{Result, ensure};
use nube_e2e::boot_snapshot::{facts, nothing_is_shared};
use nube_e2e::{ctl, foreign, mirror, refuses};
use nube_harness::foreign::mirror_with_vendor_traits;
use nube_harness::{Cloud, Cloudctl, eventually};

use crate::compute::debian;
use crate::compute::foreign::catalog;

const BOOT_MAX: Duration = Duration::from_secs(600);
/// Prints each part of a guest's identity, the random bytes first. `cloudctl ssh` checks the host
/// key that the server presents.
const IDENTITY: &str = r#"echo random=$(head -c 16 /dev/urandom | md5sum)
read -r id </etc/machine-id; echo machine-id=$id
read -r id </var/lib/dbus/machine-id; echo dbus-id=$id
read -r id </proc/sys/kernel/random/boot_id; echo boot-id=$id
read -r name </proc/sys/kernel/hostname; echo hostname=$name
read -r _ key _ </etc/ssh/ssh_host_ed25519_key.pub; echo host-key=$key
read -r mac </sys/class/net/e*/address; echo mac=$mac
set -- $SSH_CONNECTION; echo address=$3
echo addresses=$(ip -brief address show up | tail -n +2)"#;

/// Clones `source`, and checks the copies before and after a reboot from inside.
fn copies_differ(cloud: &Cloud, count: u32) -> Result<()> {
    cloud.ssh(
        "source",
        &["cloud-init status --wait; setsid sleep 1234567 </dev/null >/dev/null 2>&1 &"],
    )?;
    ctl(
        cloud,
        &format!("clone source copy --memory --count {count} --wait-timeout 900"),
    )?;
    let copies = Vec::from_iter((1..=count).map(|number| format!("copy-{number}")));
    let mut before = vec![facts(cloud, "source", IDENTITY)?];
    for name in &copies {
        before.push(facts(cloud, name, IDENTITY)?);
        // The brackets keep the pattern from matching its own shell.
        cloud.ssh(
            name,
            &["grep -qs '[1]234567' /proc/[0-9]*/cmdline && getent hosts source"],
        )?;
    }
    nothing_is_shared(&before)?;
    cloud.until("the copy's journal has its machine ID", || {
        cloud.ssh(
            "copy-1",
            &["logger marker && sudo journalctl -n 20 | grep -q marker"],
        )
    })?;
    ctl(cloud, "identity copy-1 --check")?;

    let mut after = vec![facts(cloud, "source", IDENTITY)?];
    for (name, earlier) in copies.iter().zip(&before[1..]) {
        // One at a time, because systemd gives up on its generators in a guest that is starved.
        cloud.ssh(name, &["sudo systemd-run --on-active=1 systemctl reboot"])?;
        let rebooted = eventually(&format!("{name} has rebooted"), BOOT_MAX, || {
            std::thread::sleep(Duration::from_secs(2));
            let now = facts(cloud, name, IDENTITY)?;
            ensure!(now["boot-id"] != earlier["boot-id"], "it has not");
            Ok(now)
        })?;
        for fact in [
            "machine-id",
            "dbus-id",
            "hostname",
            "host-key",
            "mac",
            "address",
        ] {
            assert_eq!(rebooted[fact], earlier[fact], "{name}'s {fact}");
        }
        after.push(rebooted);
    }
    nothing_is_shared(&after)?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn twenty_copies_of_debian_differ_also_after_a_reboot() -> Result<()> {
    let cloud = &debian::cloud(16 * 1024, 256 * 1024)?;
    ctl(
        cloud,
        "launch debian-12 --name source --type n1.small --wait-timeout 900",
    )?;
    copies_differ(cloud, 20)
}

#[test]
#[ignore = "suite compute"]
fn copies_of_a_cloud_image_differ_once_its_agent_may_run_programs() -> Result<()> {
    let port = mirror::on_loopback(mirror_with_vendor_traits()?)?;
    let cloud = &foreign::cloud(1)?;
    catalog::pull(cloud, port)?;
    ctl(cloud, "launch debian-12 --name source --wait-timeout 900")?;
    cloud.ssh("source", &["cloud-init status --wait"])?;
    cloud.until("the refusal names the cause", || {
        refuses(cloud, "clone source copy --memory", "guest-exec")
    })?;
    cloud.ssh(
        "source",
        &["sudo rm /etc/qemu/qemu-ga.conf && sudo systemctl restart qemu-guest-agent"],
    )?;
    cloud.until("the agent runs programs", || {
        ctl(cloud, "exec source -- true")
    })?;
    copies_differ(cloud, 2)
}
