//! Tests of resuming from a boot snapshot, and of the fallback to a full boot.

use super::*;
use crate::runtime::qemu::boot_snapshot::test::{are_ready, spoil};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "CI"]
async fn a_guest_resumes_from_a_boot_snapshot_or_boots() {
    let (image, files) = micro_image();
    let bench = Bench::new(15);
    let (host, _) = key_pair(bench.directory.path(), "host");
    let host = std::fs::read_to_string(host).expect("host key");
    let driver = bench.driver();
    let specs = [1, 2, 3, 4].map(|number| {
        let mut spec = spec(number, image.clone());
        spec.ssh_host_private_key = host.clone();
        spec
    });
    let start = async |spec: &GuestSpec| {
        driver.prepare(spec, &files).await.expect("prepared");
        let began = Instant::now();
        let run = driver.start(spec.instance).await.expect("started");
        banner(&driver, spec.instance).await;
        println!("start to banner: {:?}", began.elapsed());
        run.resumed
    };
    assert!(!start(&specs[0]).await, "there is no boot snapshot yet");
    let made = async || {
        let began = Instant::now();
        while !are_ready(&driver.qemu.snapshots) {
            assert!(began.elapsed() < LIMIT, "no boot snapshot was built");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    made().await;
    assert!(start(&specs[1]).await, "it is there now");
    spoil(&driver.qemu.snapshots);
    assert!(!start(&specs[2]).await, "it boots when it cannot resume");
    made().await;
    assert!(start(&specs[3]).await, "a new snapshot was built");

    let boosted = || {
        specs
            .each_ref()
            .map(|spec| driver.host.cgroups.is_boosted(&spec.instance.hex()))
    };
    banner(&driver, specs[1].instance).await;
    assert_eq!(
        boosted(),
        [false, false, false, true],
        "the latest first login"
    );
    let began = Instant::now();
    while boosted() != [false; 4] {
        assert!(began.elapsed() < LIMIT, "the boost did not end");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for spec in &specs {
        driver.remove(spec.instance).await.expect("removed");
    }
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}
