//! Starts that must not happen or cannot, and the reason that the user gets.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_vm_that_requires_kvm_is_never_emulated_and_a_dying_qemu_is_quoted() {
    let mut bench = Bench::new(12);
    let (image, files) = empty_image(bench.directory.path());
    let (ordinary, mut strict) = (spec(1, image.clone()), spec(2, image));
    strict.requires_kvm = true;
    let is_refusal = |error: DriverError| error.to_string().contains("hardware isolation");
    let driver = bench.driver();
    assert!(driver.prepare(&strict, &files).await.is_err_and(is_refusal));
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
    drop(driver);

    // It is prepared under KVM, and then the host comes back without.
    let emulation = bench.config.accelerator.clone();
    bench.config.accelerator = tokio::sync::watch::channel(Accelerator::Kvm).1;
    let prepared = bench.driver().prepare(&strict, &files).await;
    prepared.expect("prepared");
    bench.config.accelerator = emulation;
    let driver = bench.driver();
    driver.recover().await.expect("recovered");
    assert!(driver.start(strict.instance).await.is_err_and(is_refusal));
    drop(driver);

    // Like a QEMU that is too old, it exits at an option that it does not know.
    bench.config.qemu = PathBuf::from("/usr/bin/sleep");
    let driver = bench.driver();
    driver.recover().await.expect("recovered");
    driver.prepare(&ordinary, &files).await.expect("prepared");
    let error = driver.start(ordinary.instance).await.expect_err("it exits");
    assert!(error.to_string().contains("--help"), "{error}");
    for guest in [ordinary, strict] {
        driver.remove(guest.instance).await.expect("removed");
    }
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_vm_whose_disk_limits_cannot_be_applied_does_not_start() {
    let bench = Bench::new(29);
    let (image, files) = empty_image(bench.directory.path());
    let driver = bench.driver();
    let mut limited = spec(1, image.clone());
    limited.disk_limits = Some((100, 10));
    let mut impossible = spec(2, image);
    // QEMU refuses a rate above 10^15 bytes per second.
    impossible.disk_limits = Some((100, u32::MAX));
    for guest in [&limited, &impossible] {
        driver.prepare(guest, &files).await.expect("prepared");
    }
    driver.start(limited.instance).await.expect("it starts");
    let error = driver
        .start(impossible.instance)
        .await
        .expect_err("it is refused");
    assert!(error.to_string().contains("disk limits"), "{error}");
    for guest in [limited, impossible] {
        driver.remove(guest.instance).await.expect("removed");
    }
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}
