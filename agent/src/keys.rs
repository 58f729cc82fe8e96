//! Keeps the SSH keys of running guests up to date, and reports the results. Nothing is stored: an
//! update is safe to repeat, so each run of a guest, and of the agent, gets one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nube_proto::agent::v1::{KeyReport, KeyResult, agent_message};
use nube_proto::v1::InstanceState;
use nube_types::InstanceId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::driver::{Driver, KeysInstalled};
use crate::guest::GuestSpec;
use crate::reconciler::report::{View, shorten};

/// Reports are not acknowledged.
const REPORT_EVERY: Duration = Duration::from_secs(3);
/// The pause after a failure doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The deadline doubles after each timeout, so a hung guest is reported soon and a slow one
/// succeeds.
const DEADLINE_MIN: Duration = Duration::from_secs(10);
const DEADLINE_MAX: Duration = Duration::from_secs(120);
/// Each new problem is a log entry, and a guest could vary its errors forever.
const PROBLEMS_REPORTED_MAX: u32 = 5;
/// After this long, a guest has finished booting, and attempts become rare.
const BOOT_MAX: Duration = Duration::from_secs(600);
const PAUSE_AFTER_BOOT: Duration = Duration::from_secs(60);

/// The instances that should run and whose keys or discs have changed since their launch.
pub type Changed = Vec<Arc<GuestSpec>>;

/// The update of one run to one version.
struct Update {
    spec: Arc<GuestSpec>,
    run_id: String,
    /// The latest problem, or an empty text for success.
    result: watch::Receiver<Option<String>>,
    _task: AbortOnDropHandle<()>,
}

/// The task, and the channel that tells it which instances to update.
pub fn task<D: Driver>(
    driver: Arc<D>,
    view: watch::Receiver<View>,
    leader: mpsc::Sender<agent_message::Message>,
) -> (watch::Sender<Changed>, impl Future<Output = ()>) {
    let (sender, changed) = watch::channel(Vec::new());
    (sender, run(driver, changed, view, leader))
}

async fn run<D: Driver>(
    driver: Arc<D>,
    mut changed: watch::Receiver<Changed>,
    mut view: watch::Receiver<View>,
    leader: mpsc::Sender<agent_message::Message>,
) {
    let mut updates: BTreeMap<InstanceId, Update> = BTreeMap::new();
    let result_changed = Arc::new(tokio::sync::Notify::new());
    let mut ticks = tokio::time::interval(REPORT_EVERY);
    loop {
        let has_work = !changed.borrow().is_empty();
        let should_report = tokio::select! {
            Ok(()) = changed.changed() => false,
            Ok(()) = view.changed(), if has_work => false,
            () = result_changed.notified() => true,
            _ = ticks.tick() => true,
        };
        // An update continues only while its run and its keys are the same. Dropping one aborts it.
        let mut earlier = std::mem::take(&mut updates);
        let runs = running(&changed.borrow(), &view.borrow()).into_iter();
        for (spec, run_id) in runs.filter(|(spec, _)| spec.login.version > 0) {
            let update = earlier.remove(&spec.instance);
            let update =
                update.filter(|update| update.run_id == run_id && update.spec.login == spec.login);
            let update = update.unwrap_or_else(|| {
                let (sender, result) = watch::channel(None);
                let task = install(
                    Arc::clone(&driver),
                    Arc::clone(&spec),
                    sender,
                    Arc::clone(&result_changed),
                );
                let _task = AbortOnDropHandle::new(tokio::spawn(task));
                Update {
                    spec,
                    run_id,
                    result,
                    _task,
                }
            });
            updates.insert(update.spec.instance, update);
        }
        drop(earlier);
        let instances: Vec<_> = updates.values().filter_map(result).collect();
        if should_report && !instances.is_empty() {
            let report = agent_message::Message::Keys(KeyReport { instances });
            if leader.send(report).await.is_err() {
                return;
            }
        }
    }
}

/// Returns those of the instances that run, each with the ID of its run.
pub(crate) fn running(changed: &Changed, view: &View) -> Vec<(Arc<GuestSpec>, String)> {
    let run = |spec: &Arc<GuestSpec>| {
        let observed = view.instances.get(&spec.instance)?;
        let is_running =
            observed.state() == InstanceState::Running && observed.placement_epoch == spec.epoch.0;
        is_running.then(|| (Arc::clone(spec), observed.run_id.clone()))
    };
    changed.iter().filter_map(run).collect()
}

fn result(update: &Update) -> Option<KeyResult> {
    Some(KeyResult {
        instance_id: update.spec.instance.to_string(),
        placement_epoch: update.spec.epoch.0,
        version: update.spec.login.version,
        problem: update.result.borrow().clone()?,
    })
}

/// Retries the update until the keys are final, and publishes each new result.
async fn install<D: Driver>(
    driver: Arc<D>,
    spec: Arc<GuestSpec>,
    result: watch::Sender<Option<String>>,
    result_changed: Arc<tokio::sync::Notify>,
) {
    let begun = Instant::now();
    let mut pause = PAUSE_MIN;
    let mut deadline = DEADLINE_MIN;
    let mut problems_left = PROBLEMS_REPORTED_MAX;
    loop {
        let installed = timeout(deadline, driver.install_keys(&spec)).await;
        let installed = installed.unwrap_or_else(|_| {
            deadline = DEADLINE_MAX.min(deadline * 2);
            Err("the guest did not answer in time".to_owned())
        });
        if installed
            .as_ref()
            .is_err_and(|problem| problem == crate::sleep::KEYS_WAIT)
        {
            driver.sleepers().until_awake(spec.instance).await;
            continue;
        }
        let problem = Some(match &installed {
            Ok(_) => String::new(),
            Err(problem) => shorten(problem),
        });
        let may_report = installed.is_ok() || problems_left > 0;
        if *result.borrow() != problem && may_report {
            problems_left = problems_left.saturating_sub(installed.is_err().into());
            result.send_replace(problem);
            result_changed.notify_one();
        }
        let is_booting = begun.elapsed() < BOOT_MAX;
        match installed {
            Ok(KeysInstalled::ForNow) if is_booting => sleep(PAUSE_MAX).await,
            Ok(_) => return,
            Err(_) if is_booting => sleep(pause).await,
            Err(_) => sleep(PAUSE_AFTER_BOOT).await,
        }
        pause = PAUSE_MAX.min(pause * 2);
    }
}

#[cfg(test)]
mod test;
