//! What a host does before a move brings it an instance.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn an_arriving_instance_inherits_no_sleep_of_an_earlier_placement() {
    let bench = Bench::new(28);
    let (image, files) = empty_image(bench.directory.path());
    let driver = bench.driver();
    for (number, is_incoming) in [(1, false), (2, true)] {
        let spec = spec(number, image.clone());
        driver.sleepers.track(spec.instance, |_| {});
        let preparing = driver.prepare_guest(&spec, &files, is_incoming);
        preparing.await.expect("prepared");
        assert_eq!(driver.sleepers.get(spec.instance).is_none(), is_incoming);
    }
}
