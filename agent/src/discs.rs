//! Keeps the CD drives of running VMs up to date. Nothing is stored: a change is safe to repeat, so
//! it is repeated for each run of a VM and of the agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::driver::Driver;
use crate::guest::GuestSpec;
use crate::keys::{Changed, running};
use crate::reconciler::report::View;
use crate::volume::Sources;

/// The pause after a failure. It doubles after each one, up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Starts a task whenever a VM has a new run or other discs, and aborts its earlier task.
pub async fn run<D: Driver>(
    driver: Arc<D>,
    sources: Arc<dyn Sources>,
    (mut changed, mut view): (watch::Receiver<Changed>, watch::Receiver<View>),
) {
    let mut tasks = BTreeMap::new();
    loop {
        let mut earlier = std::mem::take(&mut tasks);
        let mut wanted = changed.borrow_and_update().clone();
        wanted.retain(|spec| spec.media.is_some());
        for (spec, run_id) in running(&wanted, &view.borrow_and_update()) {
            let instance = spec.instance;
            let goal = (run_id, spec.media.as_ref().map(|media| media.discs.clone()));
            let unchanged = earlier
                .remove(&instance)
                .filter(|(earlier_goal, _)| *earlier_goal == goal);
            let task = unchanged.unwrap_or_else(|| {
                let changing = change_until_done(Arc::clone(&driver), Arc::clone(&sources), spec);
                (goal, AbortOnDropHandle::new(tokio::spawn(changing)))
            });
            tasks.insert(instance, task);
        }
        // This aborts the tasks of the VMs that no longer run.
        drop(earlier);
        tokio::select! {
            Ok(()) = changed.changed() => {}
            Ok(()) = view.changed(), if !wanted.is_empty() => {}
            else => return,
        }
    }
}

async fn change_until_done<D: Driver>(
    driver: Arc<D>,
    sources: Arc<dyn Sources>,
    spec: Arc<GuestSpec>,
) {
    let mut pause = PAUSE_MIN;
    while let Err(error) = driver.change_discs(&spec, &*sources).await {
        tracing::warn!(instance = %spec.instance, %error, "cannot change a CD");
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}
