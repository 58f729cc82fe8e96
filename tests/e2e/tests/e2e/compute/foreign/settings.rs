//! A tenant changes a VM's hardware and its clock, and an operator forbids emulated devices.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use nube_e2e::foreign::{self, EVERY_DRIVER, Guest, export, hardware, refused};
use nube_harness::foreign::{Loader, small_disk};
use nube_harness::{Cloud, Cloudctl, run};

/// A cluster with the image `system`, which came from SATA and e1000e but drives everything.
fn cloud() -> anyhow::Result<Cloud> {
    let cloud = foreign::cloud(1)?;
    let disk = small_disk(Loader::Bios, EVERY_DRIVER)?;
    let folder = export::vmware(&disk, &cloud.scratch().join("vm"), export::VMX_SATA)?;
    foreign::import(&cloud, &folder, "system")?;
    Ok(cloud)
}

fn address_of_card(guest: &Guest<'_>) -> anyhow::Result<String> {
    guest.run("realpath /sys/class/net/eth0 | grep -o '0000:..:..\\..' | xargs")
}

#[test]
#[ignore = "suite compute"]
fn a_switch_to_virtio_keeps_the_address_of_the_network_card() -> anyhow::Result<()> {
    let cloud = &cloud()?;
    let image = cloud.json(&["image", "show", "system"])?;
    assert_eq!(hardware(&image)?, "VIRTIO VIRTIO Q35", "it has the drivers");
    foreign::launch(cloud, "vm", "system --disk-bus sata --network-card e1000e")?;
    assert_eq!(cloud.json(&["show", "vm"])?["hardware"]["version"], 3);
    let guest = Guest::booted(cloud, "vm")?;
    assert_eq!(guest.drivers()?, "ahci e1000e");
    guest.run("grep PCI_ID=1234:1111 /sys/bus/pci/devices/*/uevent")?;
    let address = address_of_card(&guest)?;
    assert!(address.starts_with("0000:"), "{address}");

    let switch = ["update", "vm", "--disk-bus=virtio", "--network-card=virtio"];
    refused(&cloud.try_ctl(&switch)?, "stop")?;
    assert_eq!(hardware(&cloud.json(&["show", "vm"])?)?, "SATA E1000E Q35");
    cloud.ctl(&["stop", "vm", "--wait"])?;
    cloud.ctl(&switch)?;
    cloud.ctl(&["start", "vm", "--wait"])?;
    let guest = guest.next_boot()?;
    assert_eq!(guest.drivers()?, "virtio-pci virtio-pci");
    assert_eq!(address_of_card(&guest)?, address);
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_local_clock_shows_the_time_zone_of_the_host() -> anyhow::Result<()> {
    let cloud = &cloud()?;
    cloud.process("node-1")?.kill()?;
    let port = cloud.base_port().to_string();
    let up = ["up", "--controllers=1", "--nodes=1", "--base-port", &port];
    // The zone is five hours east of Greenwich, in the POSIX form that needs no zone files.
    run(cloud.command(&up)?.env("TZ", "EAST-5"))?.ok()?;
    foreign::launch(cloud, "local", "system --clock local")?;
    foreign::launch(cloud, "utc", "system")?;
    for (name, clock, hours) in [("local", "LOCAL", 5.0), ("utc", "UTC", 0.0)] {
        let shown = &cloud.json(&["show", name])?["hardware"]["clock"];
        assert_eq!(*shown, format!("HARDWARE_CLOCK_{clock}"));
        let read = Guest::booted(cloud, name)?.run("cat /sys/class/rtc/rtc0/since_epoch")?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
        let ahead = (read.parse::<f64>()? - now) / 3600.0;
        assert!((ahead - hours).abs() < 0.1, "{name} is {ahead} h ahead");
    }
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_host_without_emulated_devices_takes_only_virtio_on_q35() -> anyhow::Result<()> {
    let cloud = &cloud()?;
    let all = "system --disk-bus sata --network-card e1000 --machine i440fx";
    foreign::launch(cloud, "control", all)?;
    foreign::delete(cloud, "control")?;

    cloud.process("node-1")?.kill()?;
    let file = cloud.dir().join("node-1/agent.toml");
    let text = fs::read_to_string(&file)?;
    fs::write(file, format!("emulated_devices = false\n{text}"))?;
    cloud.start_with(&[])?;
    cloud.until("the controller knows of the setting", || {
        cloud.ctl(&["launch", "system", "--dry-run"])?;
        let preview = cloud.try_ctl(&["launch", "system", "--dry-run", "--disk-bus=sata"])?;
        ensure!(preview.code != Some(0), "{preview:?}");
        Ok(())
    })?;
    for option in [
        "--disk-bus sata",
        "--network-card e1000",
        "--machine i440fx",
    ] {
        let launch = foreign::try_launch(cloud, "vm", &format!("system {option}"))?;
        refused(&launch, "emulated devices")?;
    }
    // The name is still free, so the refusals left no instance.
    foreign::launch(cloud, "vm", "system")?;
    let guest = Guest::booted(cloud, "vm")?;
    assert_eq!(guest.drivers()?, "virtio-pci virtio-pci");
    Ok(())
}
