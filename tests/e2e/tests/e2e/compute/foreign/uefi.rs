//! A UEFI system without a fallback loader boots after its import, and every copy of its disk keeps
//! the boot entry that the guest wrote.

use nube_e2e::foreign::{self, Guest, VIRTIO};
use nube_harness::Cloud;
use nube_harness::foreign::{Loader, small_disk};

/// Waits for the VM's boot, and checks which boot entry started it.
fn boots_by<'a>(cloud: &'a Cloud, name: &'a str, entry: &str) -> anyhow::Result<Guest<'a>> {
    let guest = Guest::booted(cloud, name)?;
    assert_eq!(guest.run("boot-entry")?, entry, "{name}");
    Ok(guest)
}

#[test]
#[ignore = "suite compute"]
fn a_system_without_a_fallback_loader_boots_and_so_do_its_copies() -> anyhow::Result<()> {
    let cloud = &foreign::cloud(1)?;
    foreign::import(cloud, &small_disk(Loader::Uefi, VIRTIO)?, "installed")?;
    foreign::launch(cloud, "vm", "installed")?;
    let guest = Guest::booted(cloud, "vm")?;

    // From here on, the entry that the import made leads nowhere.
    guest.run("own-boot-entry 42")?;
    cloud.ctl(&["snapshot", "create", "before", "--from", "vm"])?;
    cloud.ctl(&["image", "create", "template", "--from", "vm"])?;
    cloud.ctl(&["backup", "create", "vm", "--name", "saved"])?;
    cloud.ctl(&["clone", "vm", "clone", "--wait", "running"])?;
    boots_by(cloud, "clone", "0042")?;
    foreign::delete(cloud, "clone")?;

    // The VM's present variables do not start the snapshot's disk.
    guest.run("own-boot-entry 43")?;
    cloud.ctl(&["snapshot", "restore", "before", "--wait"])?;
    assert_eq!(guest.next_boot()?.run("boot-entry")?, "0042");
    foreign::delete(cloud, "vm")?;

    foreign::launch(cloud, "from-image", "template")?;
    boots_by(cloud, "from-image", "0042")?;
    foreign::delete(cloud, "from-image")?;

    cloud.ctl(&["backup", "restore", "saved", "root"])?;
    foreign::launch(cloud, "restored", "--boot-volume root")?;
    // The backup's variables do not start the volume after this.
    boots_by(cloud, "restored", "0042")?.run("own-boot-entry 44")?;
    foreign::delete(cloud, "restored")?;
    foreign::launch(cloud, "again", "--boot-volume root")?;
    boots_by(cloud, "again", "0044").map(drop)
}
