//! Keeps the CD drives of running VMs up to date. Nothing is stored: a change is safe to repeat, so
//! each run of a VM, and of the agent, gets one.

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

/// It doubles after each failure.
const PAUSE: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

pub async fn run<D: Driver>(
    driver: Arc<D>,
    sources: Arc<dyn Sources>,
    (mut changed, mut view): (watch::Receiver<Changed>, watch::Receiver<View>),
) {
    let mut tasks = BTreeMap::new();
    loop {
        let (mut earlier, mut wanted) = (
            std::mem::take(&mut tasks),
            changed.borrow_and_update().clone(),
        );
        wanted.retain(|it| it.media.is_some());
        for (spec, run_id) in running(&wanted, &view.borrow_and_update()) {
            let (instance, goal) = (
                spec.instance,
                (run_id, spec.media.as_ref().map(|it| it.discs.clone())),
            );
            let known = earlier
                .remove(&instance)
                .filter(|(known, _)| *known == goal);
            let begin = || tokio::spawn(change(Arc::clone(&driver), Arc::clone(&sources), spec));
            tasks.insert(
                instance,
                known.unwrap_or_else(|| (goal, AbortOnDropHandle::new(begin()))),
            );
        }
        drop(earlier);
        tokio::select! {
            Ok(()) = changed.changed() => {}
            Ok(()) = view.changed(), if !wanted.is_empty() => {}
            else => return,
        }
    }
}

async fn change<D: Driver>(driver: Arc<D>, sources: Arc<dyn Sources>, spec: Arc<GuestSpec>) {
    let mut pause = PAUSE[0];
    while let Err(error) = driver.change_discs(&spec, &*sources).await {
        tracing::warn!(instance = %spec.instance, %error, "cannot change a CD");
        tokio::time::sleep(pause).await;
        pause = PAUSE[1].min(pause * 2);
    }
}
