//! Tests of copying and growing the disks of running and stopped VMs.

use std::fs::File;
use std::io::{Read, Write};

use super::*;

/// An image with a 20-byte marker at offset 4096.
fn marked_image(directory: &Path) -> (ImageSpec, ImageFiles) {
    let (image, files) = empty_image(directory);
    let mut bytes = vec![0; 1 << 20];
    bytes[4096..4116].copy_from_slice(b"what the image holds");
    std::fs::write(&files.disk, bytes).expect("disk");
    (image, files)
}

fn space(_: u64) -> Result<File, String> {
    tempfile::tempfile().map_err(|error| error.to_string())
}

/// The whole disk, as `qemu-img` reads it.
fn content(directory: &Path, copy: &mut File) -> Vec<u8> {
    let (qcow2, raw) = (directory.join("copy.qcow2"), directory.join("copy.raw"));
    let mut bytes = Vec::new();
    copy.read_to_end(&mut bytes).expect("read");
    std::fs::write(&qcow2, bytes).expect("written");
    let convert = Command::new("qemu-img")
        .args(["convert", "-f", "qcow2", "-O", "raw"])
        .args([&qcow2, &raw])
        .output()
        .expect("qemu-img runs");
    assert!(convert.status.success(), "{convert:?}");
    std::fs::read(&raw).expect("read")
}

fn check(directory: &Path, mut copy: DiskCopy) {
    assert_eq!(copy.virtual_size_bytes, 128 << 20);
    let bytes = content(directory, &mut copy.file);
    assert_eq!(bytes.len(), 128 << 20);
    assert_eq!(&bytes[4096..4116], b"what the image holds");
    assert!(bytes[8192..].iter().all(|byte| *byte == 0));
    let error = copy.file.write_all(b"x").expect_err("read-only");
    assert_eq!(error.raw_os_error(), Some(libc::EBADF));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "CI"]
async fn a_disk_is_copied_whether_its_guest_runs_or_not() {
    let bench = Bench::new(9);
    let directory = bench.directory.path();
    let (image, files) = marked_image(directory);
    let spec = spec(1, image);
    let driver = bench.driver();
    let id = spec.instance;
    let absent = driver.copy_disk(id, PlacementEpoch(1), &space).await;
    assert!(matches!(absent, Err(DriverError::Absent(_))));

    driver.prepare(&spec, &files).await.expect("prepared");
    check(
        directory,
        driver
            .copy_disk(id, PlacementEpoch(1), &space)
            .await
            .expect("copied"),
    );

    let run = driver.start(id).await.expect("its disk is free again");
    check(
        directory,
        driver
            .copy_disk(id, PlacementEpoch(1), &space)
            .await
            .expect("copied"),
    );
    // A cancelled copy does not block the next one.
    let early = tokio::time::timeout(
        Duration::from_millis(5),
        driver.copy_disk(id, PlacementEpoch(1), &space),
    );
    drop(early.await);
    check(
        directory,
        driver
            .copy_disk(id, PlacementEpoch(1), &space)
            .await
            .expect("copied"),
    );
    let full = |_| Err("no room".to_owned());
    let refused = driver
        .copy_disk(id, PlacementEpoch(1), &full)
        .await
        .expect_err("refused");
    assert!(refused.to_string().contains("no room"), "{refused}");

    // If the agent dies during a copy, the next one removes the job.
    let begun = tokio::time::timeout(
        Duration::from_millis(20),
        driver.copy_disk(id, PlacementEpoch(1), &space),
    );
    drop(begun.await);
    drop(driver);
    let driver = bench.driver();
    driver.recover().await.expect("recovered");
    check(
        directory,
        driver
            .copy_disk(id, PlacementEpoch(1), &space)
            .await
            .expect("copied"),
    );
    assert_eq!(driver.start(id).await.expect("it runs"), run, "it went on");
    driver.remove(id).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

/// The first placement's disk is kept until the second one's, from another image, exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn another_placement_has_another_disk() {
    let bench = Bench::new(10);
    let directory = bench.directory.path();
    let (image, files) = marked_image(directory);
    let mut first = spec(1, image);
    let driver = bench.driver();
    let id = first.instance;
    driver.prepare(&first, &files).await.expect("prepared");
    driver.start(id).await.expect("it runs");

    let other = directory.join("other.raw");
    std::fs::write(&other, vec![7; 1 << 20]).expect("disk");
    let other = ImageFiles {
        layer: None,
        disk: other,
        boot: None,
    };
    let mut layered = first.clone();
    layered.image.layer = Some(("22".repeat(32), 1));
    let kept = driver.prepare(&layered, &other).await.expect_err("refused");
    assert!(kept.to_string().contains("another image"), "{kept}");
    first.image.disk_sha256 = "11".repeat(32);
    let kept = driver.prepare(&first, &other).await.expect_err("refused");
    assert!(kept.to_string().contains("another image"), "{kept}");
    first.epoch = PlacementEpoch(2);
    let runs = driver.prepare(&first, &other).await.expect_err("refused");
    assert!(runs.to_string().contains("earlier placement"), "{runs}");
    driver.power_cut(id).await.expect("cut");
    // If the new disk cannot be created, the old one remains.
    let mut larger = first.clone();
    larger.disk_mib = u64::MAX >> 20;
    driver.prepare(&larger, &other).await.expect_err("no room");
    let disks = || {
        let entries = std::fs::read_dir(bench.config.instances_dir.join(id.hex()));
        let names = entries
            .expect("directory")
            .map(|entry| entry.expect("entry").file_name());
        let mut names: Vec<_> = names
            .map(|name| name.to_string_lossy().into_owned())
            .collect();
        names.retain(|name| name.starts_with("root-"));
        names
    };
    assert_eq!(disks(), ["root-1.qcow2"]);

    driver.prepare(&first, &other).await.expect("prepared");
    assert_eq!(disks(), ["root-2.qcow2"]);
    let over = driver.copy_disk(id, PlacementEpoch(1), &space).await;
    assert!(over.expect_err("refused").to_string().contains("start it"));
    let copy = driver.copy_disk(id, PlacementEpoch(2), &space).await;
    let bytes = content(directory, &mut copy.expect("copied").file);
    assert!(bytes[..1 << 20].iter().all(|byte| *byte == 7));
    driver.start(id).await.expect("it runs");
    driver.remove(id).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

/// Checks the size of a copy, which is the size that the guest sees.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "CI"]
async fn a_disk_grows_whether_its_guest_runs_or_not() {
    let bench = Bench::new(11);
    let directory = bench.directory.path();
    let (image, files) = marked_image(directory);
    let mut spec = spec(1, image);
    let driver = bench.driver();
    let (id, epoch) = (spec.instance, spec.epoch);
    driver.prepare(&spec, &files).await.expect("prepared");
    let run = driver.start(id).await.expect("it runs");
    let seen = async |mib: u64| {
        let copy = driver.copy_disk(id, epoch, &space).await;
        let mut copy = copy.expect("copied");
        let bytes = content(directory, &mut copy.file);
        assert_eq!(bytes.len() as u64, mib << 20);
        assert_eq!(&bytes[4096..4116], b"what the image holds");
    };
    driver.grow_disk(id, epoch, 256).await.expect("grown");
    seen(256).await;
    driver.grow_disk(id, epoch, 128).await.expect("no less");
    seen(256).await;
    assert_eq!(driver.start(id).await.expect("it runs"), run, "it went on");

    // A stopped VM gets the new size at its next start.
    driver.power_cut(id).await.expect("cut");
    spec.disk_mib = 512;
    driver.prepare(&spec, &files).await.expect("prepared");
    driver.start(id).await.expect("its disk is free again");
    seen(512).await;
    driver.remove(id).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}
