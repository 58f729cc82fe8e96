//! Guests whose disk files are deleted on the host while they run.

use anyhow::{Result, ensure};
use nube_e2e::{containers, ctl, refuses};
use nube_harness::storage::{as_root, device, text};
use nube_harness::{Cloud, Cloudctl, shell};

/// Deletes the files of the only instance's own disk and of its volume.
fn delete_disks(cloud: &Cloud, own_disk: &str) -> Result<()> {
    let data = cloud.dir().join("node-1/data");
    let data = data.display();
    shell(&format!(
        "rm {data}/instances/*/{own_disk} {data}/volumes/*.raw"
    ))?;
    cloud.until("the deletion is noticed", || {
        let status = cloud.try_ctl(&["status"])?.out;
        ensure!(status.contains("were deleted"), "{status}");
        Ok(())
    })?;
    refuses(cloud, "stop db", "cloudctl stop db --force")
}

fn start_when_written_back(cloud: &Cloud) -> Result<()> {
    cloud.until("its disks are back", || ctl(cloud, "start db --wait"))?;
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_container_keeps_its_deleted_disks_through_an_automatic_stop() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "volume create data --size 32MiB")?;
    ctl(
        cloud,
        "launch micro-container --name db --volume data:/data",
    )?;
    delete_disks(cloud, "root-*.ext4")?;
    // Nothing is synced, so only the container's end writes this to the disks.
    as_root(cloud, "db", "echo newest | tee /note >/data/note")?;

    ctl(cloud, "customer suspend default --reason unpaid")?;
    cloud.until("the suspension stops it", || {
        let state = text(&cloud.json(&["show", "db"])?, "state")?;
        ensure!(state == "INSTANCE_STATE_STOPPED", "{state}");
        Ok(())
    })?;
    ctl(cloud, "customer resume default")?;
    start_when_written_back(cloud)?;
    let notes = as_root(cloud, "db", "echo $(cat /note /data/note)")?;
    assert_eq!(notes, "newest newest");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn a_vm_keeps_its_deleted_disks_through_a_power_cut() -> Result<()> {
    let cloud = &containers(1)?;
    cloud.import("micro")?;
    ctl(cloud, "volume create data --size 32MiB")?;
    ctl(cloud, "launch micro --name db --cold --volume data")?;
    let volume = device(cloud, "db", "data")?;
    delete_disks(cloud, "root-*.qcow2")?;
    let write = format!("echo newest | tee /note >{volume}; sync");
    as_root(cloud, "db", &write)?;

    ctl(cloud, "stop db --force --wait")?;
    start_when_written_back(cloud)?;
    let volume = device(cloud, "db", "data")?;
    let read = format!("echo $(cat /note; head -c 6 {volume})");
    assert_eq!(as_root(cloud, "db", &read)?, "newest newest");
    cloud.verify_bill()
}
