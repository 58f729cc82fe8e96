//! The rescue system repairs a disk, and meets a move.

use anyhow::Result;
use nube_e2e::foreign::{self, Guest, SATA};
use nube_e2e::{ctl, refuses};
use nube_harness::Cloudctl;
use nube_harness::foreign::{Loader, small_disk};
use nube_harness::storage::{as_root, device, text};

use super::{BOOT_ID, cloud, data_disc};

#[test]
#[ignore = "suite compute"]
fn a_broken_fstab_is_repaired() -> Result<()> {
    let cloud = &foreign::cloud(1)?;
    cloud.import("rescue")?;
    foreign::import(cloud, &small_disk(Loader::Bios, SATA)?, "system")?;
    foreign::launch(cloud, "vm", "system --disk-bus sata --network-card e1000e")?;
    let guest = Guest::booted(cloud, "vm")?;
    let address = text(&cloud.json(&["show", "vm"])?, "private_ip")?;
    guest.run("echo 'scratch /tmp tpmfs defaults 0 0' >/disk/etc/fstab; sync")?;
    ctl(cloud, "reboot vm --wait")?;
    foreign::prints(cloud, "vm", "foreign: emergency shell")?;

    ctl(cloud, "rescue vm --force")?;
    assert_eq!(cloud.json(&["show", "vm"])?["rescue_image_name"], "rescue");
    let addresses = cloud.ssh("vm", &["ip address"])?;
    assert!(addresses.contains(&format!(" {address}/")), "{addresses}");
    let tools = "xfs_repair -V && btrfs version && cryptsetup -V && ntfs-3g --version";
    ctl(cloud, "volume create spare --size 32MiB")?;
    ctl(cloud, "volume attach spare vm")?;
    let spare = device(cloud, "vm", "spare")?;
    cloud.ssh(
        "vm",
        &[&format!(
            "lvm vgcreate g {spare} && lvm lvcreate -L8 -n v g && test -b /dev/g/v"
        )],
    )?;
    cloud.ssh("vm", &[tools])?;
    // e2fsck exits with 1 if it has corrected something.
    let repair = "set -e; e2fsck -fy /dev/vdb1 || test $? = 1; resize2fs -P /dev/vdb1
        mkdir /tmp/disk; mount /dev/vdb1 /tmp/disk
        sed -i s/tpmfs/tmpfs/ /tmp/disk/etc/fstab; umount /tmp/disk";
    cloud.ssh("vm", &[repair])?;

    ctl(cloud, "unrescue vm")?;
    let guest = guest.next_boot()?;
    guest.run("grep '^scratch /tmp tmpfs' /proc/mounts")?;
    assert_eq!(guest.drivers()?, "ahci e1000e");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn rescue_is_refused_during_a_move_and_a_rescued_vm_moves() -> Result<()> {
    let cloud = &cloud(2)?;
    data_disc(cloud, "disc")?;
    ctl(cloud, "volume create data --size 32MiB")?;
    ctl(
        cloud,
        "launch micro --name vm --cold --node node-1 --volume data",
    )?;
    let volume = device(cloud, "vm", "data")?;
    as_root(cloud, "vm", &format!("echo kept >{volume}; sync"))?;
    let boot = cloud.ssh("vm", &[BOOT_ID])?;

    cloud.process("node-1")?.kill()?;
    cloud.start_to_crash("move-mirrored@1:stop")?;
    let agent = cloud.process("node-1")?;
    let begin = ["move", "vm", "--to", "node-2", "--no-wait"];
    let id = text(
        &cloud.until("the move is accepted", || cloud.json(&begin))?,
        "id",
    )?;
    cloud.until("the move is held", || {
        anyhow::ensure!(agent.is_paused(), "the agent is running");
        Ok(())
    })?;
    let changes = ["cd insert vm disc", "rescue vm"];
    let refusals = changes
        .iter()
        .try_for_each(|line| refuses(cloud, line, "mov"));
    agent.resume()?;
    refusals?;
    cloud.until("the move succeeds", || {
        let now = cloud.json(&["operation", "show", &id])?;
        anyhow::ensure!(now["state"] == "OPERATION_STATE_SUCCEEDED", "{now:#}");
        Ok(())
    })?;
    assert_eq!(cloud.ssh("vm", &[BOOT_ID])?, boot);

    for line in changes {
        ctl(cloud, line)?;
    }
    let mount =
        "mkdir /tmp/disk && mount /dev/vdb /tmp/disk && echo before >/tmp/disk/note && sync";
    cloud.ssh("vm", &[mount])?;
    foreign::move_away(cloud, "vm", &[])?;
    assert_eq!(cloud.ssh("vm", &["head -n 1 /dev/vdc"])?, "kept");
    cloud.ssh("vm", &["echo after >>/tmp/disk/note && umount /tmp/disk"])?;
    ctl(cloud, "unrescue vm --force")?;
    assert_eq!(cloud.ssh("vm", &["cat /note"])?, "before\nafter");
    cloud.verify_bill()
}
