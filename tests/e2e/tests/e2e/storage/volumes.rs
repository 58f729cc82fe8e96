//! Volumes are attached and detached while their guests run. They grow, and outlive the guests.

use nube_harness::storage::{as_root, device, host_of, other_host};
use nube_harness::{Cloud, PATIENCE, Size, eventually};

use crate::compute::container_copy::may_grow_mounted;

#[test]
#[ignore = "tests/run"]
fn a_volume_grows_in_a_running_vm_and_outlives_it() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&["micro"])?;
    cloud.launch("first")?;
    cloud.ctl(&["volume", "create", "data", "--size", "32MiB"])?;
    cloud.ctl(&["volume", "attach", "data", "first"])?;
    let disk = device(&cloud, "first", "data")?;
    let write = |word: &str, mib: u32| {
        let line = format!("echo {word} | dd of={disk} bs=1M seek={mib} conv=notrunc,fsync");
        cloud.ssh("first", &[&line])
    };
    write("start", 0)?;

    cloud.ctl(&["volume", "resize", "data", "--size", "64MiB"])?;
    eventually("the guest sees the new size", PATIENCE, || {
        let bytes = cloud.ssh("first", &["busybox blockdev --getsize64", &disk])?;
        anyhow::ensure!(bytes.parse::<u64>()? == 64 << 20, "{bytes} bytes");
        Ok(())
    })?;
    write("grown", 63)?;

    cloud.launch("second")?;
    let taken = cloud.try_ctl(&["volume", "attach", "data", "second"])?;
    assert!(taken.refused(1)?.contains("attached"));
    cloud.ctl(&["volume", "create", "files", "--size", "32MiB"])?;
    cloud.ctl(&["volume", "attach", "files", "first"])?;
    let files = device(&cloud, "first", "files")?;
    as_root(
        &cloud,
        "first",
        &format!("mke2fs -q {files}; mount -t ext4 {files} /srv"),
    )?;
    let mounted = cloud.try_ctl(&["volume", "detach", "files"])?.refused(1)?;
    assert!(mounted.contains("is mounted at `/srv`"), "{mounted}");
    let unmounted = cloud.try_ctl(&["volume", "detach", "data"])?;
    assert!(!unmounted.err.contains("warning"), "{}", unmounted.err);
    unmounted.ok()?;
    cloud.ssh("first", &["killall finish; killall qemu-ga"])?;
    let unknown = cloud.try_ctl(&["volume", "detach", "files"])?;
    assert!(unknown.err.contains("no guest agent"), "{}", unknown.err);
    unknown.ok()?;
    assert_eq!(cloud.ssh("first", &["echo /dev/vd?"])?, "/dev/vda");
    cloud.ctl(&["delete", "first", "--wait"])?;

    cloud.ctl(&["volume", "attach", "data", "second"])?;
    let disk = device(&cloud, "second", "data")?;
    let read = format!("for at in 0 63; do dd if={disk} bs=1M skip=$at count=1 | head -n 1; done");
    assert_eq!(cloud.ssh("second", &[&read])?, "start\ngrown");
    cloud.ctl(&["delete", "second", "--wait"])?;
    let left = cloud.json(&["volume", "show", "data"])?;
    assert_eq!(left["state"], "VOLUME_STATE_AVAILABLE", "{left:#}");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn a_volume_of_a_container_grows_and_follows_to_another_host() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 2,
    })?;
    cloud.import("micro-container")?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    cloud.ctl(&["launch", "micro-container", "--name", "first"])?;
    cloud.ctl(&["volume", "create", "data", "--size", "32MiB"])?;
    cloud.ctl(&["volume", "attach", "data", "first", "--path", "/data"])?;
    let fill = "dd if=/dev/zero of=/data/large bs=1000000 count=40; sync";
    as_root(&cloud, "first", "echo written >/data/kept")?;
    let full = as_root(&cloud, "first", fill).expect_err("the volume is too small");
    assert!(format!("{full:#}").contains("No space"), "{full:#}");
    let resize = ["volume", "resize", "data", "--size", "128MiB"];
    if may_grow_mounted()? {
        cloud.ctl(&resize)?;
        as_root(&cloud, "first", fill)?;
    } else {
        let refusal = cloud.try_ctl(&resize)?.refused(1)?;
        assert!(refusal.contains("cannot grow while mounted"), "{refusal}");
    }
    assert_eq!(as_root(&cloud, "first", "cat /data/kept")?, "written");
    cloud.ctl(&["volume", "detach", "data"])?;
    as_root(&cloud, "first", "test ! -e /data/kept")?;
    cloud.ctl(&resize)?;
    cloud.ctl(&["volume", "attach", "data", "first", "--path", "/data"])?;
    as_root(&cloud, "first", fill)?;

    let host = host_of(&cloud, "first")?;
    cloud.ctl(&["delete", "first", "--wait"])?;
    cloud.ctl(&["node", "drain", &host])?;
    cloud.ctl(&["launch", "micro-container", "--name", "second"])?;
    cloud.ctl(&["volume", "attach", "data", "second"])?;
    let read = "cat /mnt/data/kept; stat -c %s /mnt/data/large";
    assert_eq!(as_root(&cloud, "second", read)?, "written\n40000000");
    let volume = cloud.json(&["volume", "show", "data"])?;
    assert_eq!(volume["node_name"], other_host(&host));
    cloud.verify_bill()
}
