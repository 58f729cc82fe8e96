//! A VM keeps the virtual hardware that it was launched with, until its owner asks for newer.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use nube_harness::guest_of;
use nube_release_tests::cluster::{Cluster, isolated};
use nube_release_tests::programs::Programs;

use crate::VERSION_1;
use crate::upgrades::wait_for_version_above;

const DISPLAY_ADAPTER: &str = "1234:1111";
const VIRTIO_BALLOON: &str = "1af4:1045";
const VIRTIO_DISK: &str = "1af4:1042";
const VIRTIO_SCSI: &str = "1af4:1048";
const VIRTIO_TABLET: &str = "1af4:1052";

/// Maps each PCI address to the `VENDOR:DEVICE` of its device.
type Devices = BTreeMap<String, String>;

fn devices(cluster: &Cluster) -> Result<Devices> {
    // Without the rescan, a running guest would not list a device that has appeared since its boot.
    let list = "echo 1 > /sys/bus/pci/rescan && cd /sys/bus/pci/devices && \
        for it in *; do echo $it $(cat $it/vendor):$(cat $it/device); done";
    let text = cluster.ssh("vm", list)?;
    let device = |line: &str| {
        let (address, ids) = line.split_once(' ').with_context(|| text.clone())?;
        Ok((address.to_owned(), ids.replace("0x", "")))
    };
    text.lines().map(device).collect()
}

fn boot_id(cluster: &Cluster) -> Result<String> {
    cluster.ssh("vm", "cat /proc/sys/kernel/random/boot_id")
}

fn stop_and_start(cluster: &Cluster) -> Result<()> {
    cluster.ctl("stop vm --wait")?;
    cluster.ctl("start vm --wait").map(drop)
}

fn move_live(cluster: &Cluster) -> Result<()> {
    let node = || anyhow::Ok(cluster.json("show vm")?["node_id"].take());
    let source = node()?;
    let boot = boot_id(cluster)?;
    cluster.ctl("move vm --wait-timeout 300")?;
    ensure!(node()? != source, "the VM has not moved");
    ensure!(boot_id(cluster)? == boot, "the move has restarted the VM");
    Ok(())
}

/// Replaces one process at a time, so that the VM keeps running.
fn upgrade(cluster: &mut Cluster) -> Result<()> {
    let instance = cluster.json("show vm")?;
    let id = instance["id"].as_str().context("an id")?;
    let qemu = guest_of(id)?;
    cluster.programs = Programs::current()?;
    for member in ["controller-1", "node-1", "node-2"] {
        cluster.stop(member)?;
        cluster.ctl("up")?;
    }
    wait_for_version_above(cluster, 1)?;
    ensure!(guest_of(id)? == qemu, "the upgrade has restarted the VM");
    Ok(())
}

#[test]
#[ignore = "suite releases"]
fn a_vm_of_1214e685_keeps_its_pci_devices() -> Result<()> {
    let old = Programs::release(VERSION_1)?;
    let test = |cluster: &mut Cluster| {
        cluster.ctl(&format!("up {}", cluster.sizes(1, 2)?))?;
        wait_for_version_above(cluster, 0)?;
        cluster.ctl("ssh-key generate me")?;
        cluster.import("micro")?;
        cluster.ctl("volume create data --size 16MiB")?;
        cluster.ctl("launch micro --name vm --volume data")?;
        let launched = devices(cluster)?;
        println!("{launched:#?}");
        let mut behind_ports = launched
            .iter()
            .filter(|(address, _)| !address.starts_with("0000:00:"));
        let has_volume = behind_ports.any(|(_, ids)| ids == VIRTIO_DISK);
        ensure!(has_volume, "the guest has not found the volume");

        upgrade(cluster)?;
        assert_eq!(devices(cluster)?, launched, "after the upgrade");
        move_live(cluster).context("from the release's QEMU process")?;
        assert_eq!(devices(cluster)?, launched, "after a move");
        stop_and_start(cluster)?;
        assert_eq!(devices(cluster)?, launched, "after a stop and a start");
        move_live(cluster).context("from a current QEMU process")?;
        assert_eq!(devices(cluster)?, launched, "after a start and a move");

        // As the control, the comparison must notice other hardware.
        cluster.ctl("stop vm --wait")?;
        cluster.ctl("update vm --hardware-version latest")?;
        cluster.ctl("start vm --wait")?;
        let (kept, added): (Devices, Devices) = devices(cluster)?
            .into_iter()
            .partition(|(address, _)| launched.contains_key(address));
        assert_eq!(kept, launched, "with the latest hardware");
        assert_eq!(
            Vec::from_iter(added.values()),
            [DISPLAY_ADAPTER, VIRTIO_BALLOON, VIRTIO_TABLET, VIRTIO_SCSI]
        );
        Ok(())
    };
    isolated(|| Cluster::new(old)?.check(test))
}
