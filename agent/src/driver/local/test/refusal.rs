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
