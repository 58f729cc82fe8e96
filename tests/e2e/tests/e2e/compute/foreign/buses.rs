//! Volumes, clones, snapshots, backups and moves on each disk bus.

use anyhow::Context;
use nube_e2e::foreign::{self, EVERY_DRIVER, Guest, hardware, refused};
use nube_harness::foreign::{Loader, small_disk};
use nube_harness::{Cloud, Cloudctl};

struct Bus {
    /// The options of `launch`. The image itself asks for virtio on q35.
    options: &'static str,
    hardware: &'static str,
    drivers: &'static str,
    hot_plugs: bool,
}

fn cloud(nodes: u32) -> anyhow::Result<Cloud> {
    let cloud = foreign::cloud(nodes)?;
    foreign::import(&cloud, &small_disk(Loader::Bios, EVERY_DRIVER)?, "system")?;
    Ok(cloud)
}

fn create(cloud: &Cloud, volume: &str) -> anyhow::Result<()> {
    let create = ["volume", "create", volume, "--size", "32MiB"];
    cloud.ctl(&create).map(drop)
}

fn awaits_start(cloud: &Cloud, volume: &str) -> anyhow::Result<bool> {
    Ok(cloud.json(&["volume", "show", volume])?["awaits_start"] == true)
}

fn device(cloud: &Cloud, guest: &Guest<'_>, volume: &str) -> anyhow::Result<String> {
    cloud.until(&format!("the guest has {volume}"), || {
        guest.device(volume)?.context("no disk has its id")
    })
}

fn write(guest: &Guest<'_>, device: &str, line: &str) -> anyhow::Result<()> {
    let write = format!("echo {line} | dd of={device} conv=fsync");
    guest.run(&write).map(drop)
}

/// Reads past the guest's page cache.
fn first_line(cloud: &Cloud, guest: &Guest<'_>, volume: &str) -> anyhow::Result<String> {
    let device = device(cloud, guest, volume)?;
    guest.run(&format!(
        "dd if={device} iflag=direct count=1 2>/dev/null | head -n 1"
    ))
}

impl Bus {
    /// Waits for the boot of a copy of `vm`, and checks its hardware and its disk.
    fn copy<'a>(&self, cloud: &'a Cloud, name: &'a str) -> anyhow::Result<Guest<'a>> {
        assert_eq!(hardware(&cloud.json(&["show", name])?)?, self.hardware);
        let guest = Guest::booted(cloud, name)?;
        assert_eq!(guest.drivers()?, self.drivers);
        assert_eq!(guest.run("cat /disk/note")?, "copied");
        Ok(guest)
    }

    fn check(&self) -> anyhow::Result<()> {
        let cloud = &cloud(2)?;
        foreign::launch(cloud, "vm", &format!("system {}", self.options))?;
        let mut guest = Guest::booted(cloud, "vm")?;
        assert_eq!(guest.drivers()?, self.drivers);
        guest.run("echo copied >/disk/note; sync")?;

        create(cloud, "data")?;
        let attach = cloud.try_ctl(&["volume", "attach", "data", "vm"])?;
        let said = attach.err.clone() + &attach.ok()?;
        assert_eq!(said.contains("next start"), !self.hot_plugs, "{said}");
        assert_eq!(awaits_start(cloud, "data")?, !self.hot_plugs);

        // On a bus without hot plug, the volume awaits the next start during all of these.
        cloud.ctl(&["snapshot", "create", "before", "--from", "vm"])?;
        cloud.ctl(&["backup", "create", "vm", "--name", "of-root"])?;
        cloud.ctl(&["backup", "create", "--volume", "data", "--name", "empty"])?;
        cloud.ctl(&["clone", "vm", "clone", "--wait", "running"])?;
        foreign::move_away(cloud, "vm", &[])?;
        guest.still_runs()?;
        if !self.hot_plugs {
            assert!(awaits_start(cloud, "data")?);
            assert_eq!(guest.device("data")?, None);
            cloud.ctl(&["reboot", "vm", "--wait"])?;
            guest = guest.next_boot()?;
            assert!(!awaits_start(cloud, "data")?);
        }
        self.copy(cloud, "clone")?;
        foreign::delete(cloud, "clone")?;

        // Now the guest has the volume.
        let disk = device(cloud, &guest, "data")?;
        write(&guest, &disk, "first")?;
        cloud.ctl(&["backup", "create", "--volume", "data", "--name", "of-data"])?;
        foreign::move_away(cloud, "vm", &[])?;
        guest.still_runs()?;
        assert_eq!(first_line(cloud, &guest, "data")?, "first");
        write(&guest, &disk, "second")?;
        guest.run("echo moved >/disk/note; sync")?;

        cloud.ctl(&["backup", "restore", "of-root", "old-root"])?;
        cloud.ctl(&["backup", "restore", "of-data", "old-data"])?;
        let volumes = "--boot-volume old-root --volume old-data";
        foreign::launch(cloud, "restored", volumes)?;
        foreign::move_away(cloud, "vm", &["--cold"])?;
        let restored = self.copy(cloud, "restored")?;
        assert_eq!(first_line(cloud, &restored, "old-data")?, "first");
        foreign::delete(cloud, "restored")?;
        let guest = guest.next_boot()?;
        assert_eq!(guest.run("cat /disk/note")?, "moved");
        assert_eq!(first_line(cloud, &guest, "data")?, "second");

        self.detach(cloud, &guest)?;
        cloud.ctl(&["snapshot", "restore", "before", "--wait"])?;
        if !self.hot_plugs {
            cloud.ctl(&["start", "vm", "--wait"])?;
        }
        guest.next_boot()?;
        assert_eq!(self.copy(cloud, "vm")?.device("data")?, None);
        cloud.verify_bill()
    }

    /// Leaves `vm` stopped if the bus has no hot plug.
    fn detach(&self, cloud: &Cloud, guest: &Guest<'_>) -> anyhow::Result<()> {
        let detach = ["volume", "detach", "data"];
        if self.hot_plugs {
            let disk = device(cloud, guest, "data")?;
            cloud.ctl(&detach)?;
            let is_gone = format!("test ! -e {disk}");
            return cloud.until("the disk is gone", || guest.run(&is_gone).map(drop));
        }
        refused(&cloud.try_ctl(&detach)?, "stop")?;
        assert_eq!(first_line(cloud, guest, "data")?, "second");
        cloud.ctl(&["stop", "vm", "--wait"])?;
        cloud.ctl(&detach).map(drop)
    }
}

#[test]
#[ignore = "suite storage"]
fn virtio_on_i440fx() -> anyhow::Result<()> {
    let bus = Bus {
        options: "--machine i440fx",
        hardware: "VIRTIO VIRTIO I440FX",
        drivers: "virtio-pci virtio-pci",
        hot_plugs: true,
    };
    bus.check()
}

#[test]
#[ignore = "suite storage"]
fn pvscsi() -> anyhow::Result<()> {
    let bus = Bus {
        options: "--disk-bus pvscsi --network-card vmxnet3",
        hardware: "PVSCSI VMXNET3 Q35",
        drivers: "vmw_pvscsi vmxnet3",
        hot_plugs: true,
    };
    bus.check()
}

#[test]
#[ignore = "suite storage"]
fn sata() -> anyhow::Result<()> {
    let bus = Bus {
        options: "--disk-bus sata --network-card e1000e",
        hardware: "SATA E1000E Q35",
        drivers: "ahci e1000e",
        hot_plugs: false,
    };
    bus.check()
}

#[test]
#[ignore = "suite storage"]
fn ide() -> anyhow::Result<()> {
    let bus = Bus {
        options: "--disk-bus ide --network-card e1000",
        hardware: "IDE E1000 I440FX",
        drivers: "ata_piix e1000",
        hot_plugs: false,
    };
    bus.check()
}

#[test]
#[ignore = "suite storage"]
fn lsi_sas() -> anyhow::Result<()> {
    let bus = Bus {
        options: "--disk-bus lsi-sas --network-card e1000",
        hardware: "LSI_SAS E1000 Q35",
        drivers: "mptsas e1000",
        hot_plugs: false,
    };
    bus.check()
}

#[test]
#[ignore = "suite storage"]
fn a_third_volume_needs_another_bus_than_ide() -> anyhow::Result<()> {
    let cloud = &cloud(1)?;
    let volumes = ["one", "two", "three", "four"];
    for volume in volumes {
        create(cloud, volume)?;
    }
    let with_two = "system --disk-bus ide --volume one --volume two";
    let with_three = format!("{with_two} --volume three");
    refused(&foreign::try_launch(cloud, "vm", &with_three)?, "IDE")?;
    // This needs the name and the volumes that the refused launch asked for.
    foreign::launch(cloud, "vm", with_two)?;
    let guest = Guest::booted(cloud, "vm")?;
    assert_ne!(device(cloud, &guest, "one")?, device(cloud, &guest, "two")?);
    refused(&cloud.try_ctl(&["volume", "attach", "three", "vm"])?, "IDE")?;
    let left = cloud.json(&["volume", "show", "three"])?;
    assert_eq!(left["state"], "VOLUME_STATE_AVAILABLE", "{left:#}");

    cloud.ctl(&["stop", "vm", "--wait"])?;
    cloud.ctl(&["update", "vm", "--disk-bus", "sata", "--machine", "q35"])?;
    cloud.ctl(&["volume", "attach", "three", "vm"])?;
    cloud.ctl(&["volume", "attach", "four", "vm"])?;
    let back = cloud.try_ctl(&["update", "vm", "--disk-bus", "ide"])?;
    refused(&back, "2 ports for volumes on ide")?;
    cloud.ctl(&["start", "vm", "--wait"])?;
    let guest = guest.next_boot()?;
    assert_eq!(guest.drivers()?, "ahci virtio-pci");
    for volume in volumes {
        device(cloud, &guest, volume)?;
    }
    Ok(())
}
