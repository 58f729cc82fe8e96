//! A host whose data is on a disk of its own, and the machine that replaces it.

use anyhow::{Result, ensure};

use crate::cluster::{self, CONTAINER, VM};
use crate::host::Host;

const GUESTS: [&str; 2] = [VM, CONTAINER];
const DATA: &str = "/var/lib/nube/agent/data";
/// The directory stands in for the disk, and is mounted as one.
const DISK: &str = "/srv/disk";
const TARGET: &str = "/var/lib/nube/backups";

fn write_markers(host: &Host, marker: &str) -> Result<()> {
    let command = format!("echo {marker} > /srv/marker; sync");
    GUESTS
        .iter()
        .try_for_each(|guest| cluster::ssh(host, guest, &command).map(drop))
}

fn expect_markers(host: &Host, marker: &str) -> Result<()> {
    for guest in GUESTS {
        cluster::wait_for_login(host, guest)?;
        let content = cluster::ssh(host, guest, "cat /srv/marker")?;
        ensure!(content == marker, "the file in {guest} holds {content:?}");
    }
    Ok(())
}

/// Backs the guests and the cluster up, and then writes what no backup has.
pub fn back_up(host: &mut Host) -> Result<()> {
    write_markers(host, "backed-up")?;
    for guest in GUESTS {
        host.run(&format!("cloudctl backup create {guest} --all-disks"))?;
    }
    host.run(&format!(
        "install -d -o nube -m 700 {TARGET}; cloudctl cluster backup-schedule set {TARGET}"
    ))?;
    write_markers(host, "newest")
}

pub fn disk_is_missing_at_one_boot(host: &mut Host) -> Result<()> {
    host.run(&format!(
        "systemctl disable cloud-agent; echo '{DISK} {DATA} none bind,noauto 0 0' >> /etc/fstab"
    ))?;
    host.reboot()?;
    host.run(&format!(
        "mv {DATA} {DISK}; mkdir {DATA}; systemctl enable --now cloud-agent"
    ))?;
    host.wait_for("cloudctl status 2>&1 | grep 'its data directory is empty'")?;
    let processes = host.run("ps -e -o args=")?;
    ensure!(
        !processes.contains("qemu-system"),
        "a VM runs:\n{processes}"
    );
    host.run(&format!("test -z \"$(ls {DATA}/instances)\""))?;

    host.run("sed -i s/bind,noauto/bind/ /etc/fstab")?;
    host.reboot()?;
    expect_markers(host, "newest")
}

/// Moves the backups, the secret and the SSH keys to the new machine, which has the old one's name.
pub fn machine_is_replaced(old: &mut Host, new: &Host) -> Result<()> {
    old.run("cp /var/lib/nube/controller/cluster.secret /var/lib/nube")?;
    let archive = old.scratch("saved.tar");
    old.download(
        "tar -c -C /var/lib/nube backups keys cluster.secret",
        &archive,
    )?;
    old.cut_power();
    new.upload(&archive, "saved.tar")?;
    new.run("tar -xf saved.tar -C /srv; mkdir -p /var/lib/nube; cp -a /srv/keys /var/lib/nube")?;
    let name = old.name;
    let restore = "cloudctl init --restore /srv/backups --secret /srv/cluster.secret";
    println!("{}", new.run(&format!("{restore} --name {name}"))?);
    println!(
        "{}",
        new.run(&format!("cloudctl node recover {name} --yes"))?
    );
    expect_markers(new, "backed-up")
}
