//! Builds the boot snapshots of likely images before their first launch, one at a time and only
//! while the host is idle.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::driver::Driver;
use crate::guest::GuestSpec;
use crate::volume::Sources;

/// The wait before each look at the load. An image is often launched right after its import.
const PAUSE: Duration = Duration::from_secs(30);

/// Whether less than half of the CPUs were busy in the last minute.
fn is_idle() -> bool {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    // The load is a fixed-point number with 16 fractional bits.
    let load = rustix::system::sysinfo().loads[0];
    let all_cpus_busy = (cpus as u64) << 16;
    load * 2 < all_cpus_busy
}

pub async fn run<D: Driver>(
    driver: Arc<D>,
    sources: Arc<dyn Sources>,
    wanted: watch::Receiver<Vec<GuestSpec>>,
) {
    let mut done: Vec<GuestSpec> = Vec::new();
    loop {
        tokio::time::sleep(PAUSE).await;
        let wanted = wanted.borrow().clone();
        done.retain(|spec| wanted.contains(spec));
        let Some(spec) = wanted
            .into_iter()
            .find(|spec| !done.contains(spec))
            .filter(|_| is_idle())
        else {
            continue;
        };
        match sources.image(&spec.image).await {
            Ok(files) => driver.warm(&spec, &files).await,
            Err(cause) => tracing::info!(
                cause,
                "an image's boot snapshot is built at its first launch"
            ),
        }
        done.push(spec);
    }
}
