//! The leader's loop for restores. It ends the long leases of lost hosts, checks the backups of each
//! restore, chooses its host, and looks for displaced disks on hosts that have returned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nube_state::cluster::operation::{self, Operation};
use nube_state::command::{BeginRestore, ExpireLease};
use nube_state::storage::restore::plan::Plan;
use nube_state::storage::restore::{self, recovery};
use nube_state::storage::stray;
use nube_state::{Blob, Command, Node, Outcome, Refusal, State};
use nube_types::limits::lease_wait_ms;
use nube_types::{BackupId, NodeId, OperationId, VolumeId};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::replace::Avoid;
use super::{leading_term, propose};
use crate::agents::copies;
use crate::context::{Context, SharedContext};
use crate::loops;
use crate::placement;
use crate::replication::check;

const EVERY: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);
const INSPECTION_RETRY: Duration = Duration::from_secs(5);
/// Only the hosts that have stray copies are asked this often.
const STRAYS_EVERY: Duration = Duration::from_secs(15);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// More checks would only share the controllers' disks, and delay the first restored server.
const CHECKS_AT_ONCE: usize = 4;

/// Ends the leases of the fenced hosts' instances whose delay has passed. `ungranted_ms` gives the
/// time for which no leader has granted a host a lease. No I/O.
pub fn expired_leases(
    state: &State,
    ungranted_ms: impl Fn(NodeId) -> u64,
    mut new_id: impl FnMut() -> OperationId,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for host in state.hosts().filter(|host| host.fenced) {
        let node = host.facts.id;
        for instance in state.instances_on(node) {
            let delay_s = recovery::awaited_delay_s(state, instance);
            if delay_s.is_some_and(|delay_s| {
                ungranted_ms(node) >= lease_wait_ms(u64::from(delay_s) * 1000)
            }) {
                commands.push(Command::ExpireLease(ExpireLease {
                    instance: instance.id,
                    epoch: instance.epoch,
                    fence_epoch: host.fence_epoch,
                    operation: new_id(),
                }));
            }
        }
    }
    commands
}

/// Returns whether the operation is a restore that still waits for its checks or for a host.
pub fn is_waiting(operation: &Operation) -> bool {
    operation.as_restore().is_some_and(|job| job.to.is_none())
}

/// Returns the command that begins or fails a waiting restore, or `None` if it must wait. `checked`
/// lists the backups whose files were found intact. No I/O.
pub fn next(
    state: &State,
    operation: &Operation,
    checked: Vec<BackupId>,
    avoid: Avoid<'_>,
) -> Option<Command> {
    let id = operation.id;
    let fail = |refusal: Refusal| Some(Command::FailOperation(id, refusal.to_string()));
    let begin = |to, explanation| {
        Some(Command::BeginRestore(BeginRestore {
            operation: id,
            to,
            checked,
            explanation,
        }))
    };
    if operation.instance().is_none() {
        return match restore::volume::current_plan(state, id) {
            Ok(plan) => begin(plan.volume.node.unwrap_or(NodeId(0)), None),
            Err(refusal) => fail(refusal),
        };
    }
    let plan = match restore::current_plan(state, id) {
        Ok(plan) => plan,
        Err(refusal) => return fail(refusal),
    };
    if plan.fills_missing && !plan.is_host_ready(state) {
        return None;
    }
    if !plan.is_recovery {
        return begin(plan.instance.node, None);
    }
    let request = placement::elsewhere(state, plan.instance, plan.size(state));
    let mut hosts = placement::among(state, |host| plan.suits(state, host));
    if let Some((to, explanation)) =
        placement::choose(state, &mut hosts, &request, &avoid(&request), false)
    {
        return begin(to, Some(placement::kept(explanation)));
    }
    let is_automatic = operation.as_restore().is_some_and(|job| job.is_automatic);
    let problem = "no other host has room for it; free some or add a host, and restore it again";
    (!is_automatic && !has_busy_host(state, &plan))
        .then(|| Command::FailOperation(id, problem.to_owned()))
}

/// Returns whether a suitable host takes no work only until it has finished a cleanup.
fn has_busy_host(state: &State, plan: &Plan<'_>) -> bool {
    let is_busy = |host: &Node| {
        host.reachable && host.impairment.is_none() && !placement::host(state, host).ready
    };
    state
        .hosts()
        .any(|host| is_busy(host) && plan.suits(state, host))
}

/// What the tasks of all restores share.
struct Turns {
    checks: Semaphore,
    /// Hosts are chosen one after the other, so that each choice sees the earlier ones.
    placement: Mutex<()>,
}

pub async fn run(context: SharedContext) {
    tokio::join!(start_tasks(Arc::clone(&context)), review_strays(&context));
}

/// Drops the records of stray copies that their hosts no longer have, as after a removal by hand.
async fn review_strays(context: &Context) {
    loop {
        sleep(STRAYS_EVERY).await;
        let Some(term) = leading_term(context) else {
            continue;
        };
        let state = context.views.now();
        let is_due = |host: &&Node| {
            host.reachable && !host.awaits_inspection && stray::on(&state, host).next().is_some()
        };
        let due = Vec::from_iter(state.hosts().filter(is_due).map(|host| host.facts.id));
        let inventories = copies::ask(context, due).await;
        let commands = Vec::from_iter(inventories.iter().filter_map(|(node, inventory)| {
            copies::without_vanished_strays(&state, state.nodes.get(node)?, inventory.as_ref()?)
        }));
        for command in commands {
            // A failure is logged, and the next round asks again.
            propose(context, term, command).await.ok();
        }
    }
}

async fn start_tasks(context: SharedContext) {
    let turns = Arc::new(Turns {
        checks: Semaphore::new(CHECKS_AT_ONCE),
        placement: Mutex::new(()),
    });
    let mut restores = BTreeMap::<OperationId, AbortOnDropHandle<()>>::new();
    let mut inspections = BTreeMap::<NodeId, AbortOnDropHandle<()>>::new();
    let mut planned_index = 0;
    loop {
        sleep(EVERY).await;
        let Some(term) = leading_term(&context) else {
            restores.clear();
            inspections.clear();
            continue;
        };
        // The leader's tick changes the index every second.
        let state = context.views.now();
        if std::mem::replace(&mut planned_index, state.index) == state.index {
            continue;
        }
        let waiting: Vec<_> = operation::running(&state)
            .filter(|operation| is_waiting(operation))
            .map(|operation| operation.id)
            .collect();
        restores.retain(|id, task| !task.is_finished() && waiting.contains(id));
        for id in waiting {
            let start = || {
                tokio::spawn(loops::inherit(prepare(
                    Arc::clone(&context),
                    term,
                    id,
                    Arc::clone(&turns),
                )))
            };
            restores
                .entry(id)
                .or_insert_with(|| AbortOnDropHandle::new(start()));
        }
        inspections.retain(|_, task| !task.is_finished());
        for host in state
            .hosts()
            .filter(|host| host.reachable && host.awaits_inspection)
        {
            let start = || {
                tokio::spawn(loops::inherit(inspect(
                    Arc::clone(&context),
                    term,
                    host.facts.id,
                )))
            };
            inspections
                .entry(host.facts.id)
                .or_insert_with(|| AbortOnDropHandle::new(start()));
        }
        let ungranted_ms = |node| {
            context
                .agents
                .leases(|leases, now_ms| leases.ungranted_ms(node, term, now_ms))
        };
        for command in expired_leases(&state, ungranted_ms, || OperationId(rand::random())) {
            // A failure is logged, and the next round plans again.
            propose(&context, term, command).await.ok();
        }
    }
}

async fn inspect(context: SharedContext, term: u64, node: NodeId) {
    let inventory = match context.agents.inventory(node, String::new()).await {
        Ok(inventory) => inventory,
        Err(status) => {
            tracing::warn!(%node, "a host gets no work until it lists its disks: {}", status.message());
            loops::report(Err::<(), _>(status.message()));
            return sleep(INSPECTION_RETRY).await;
        }
    };
    let homes = copies::other_homes(&context.views.now(), node, &inventory);
    // Nothing is discarded in favor of a copy whose host gives no answer.
    let mut inventories = copies::ask(&context, homes).await;
    inventories.insert(node, Some(inventory));
    let new_id = || VolumeId(rand::random());
    let command = copies::inspection(&context.views.now(), node, &inventories, new_id);
    propose(&context, term, command).await.ok();
}

/// Checks a restore's backups and begins it. A damaged file changes its plan, or ends it.
async fn prepare(context: SharedContext, term: u64, id: OperationId, turns: Arc<Turns>) {
    let mut checked = Vec::new();
    loop {
        let unchecked = unchecked(&context.views.now(), id, &checked);
        if !unchecked.is_empty() {
            let _permit = turns.checks.acquire().await;
            let files = unchecked.values().flatten().collect();
            match check_files(&context, term, id, files).await {
                Ok(true) => checked.extend(unchecked.into_keys()),
                Ok(false) => {}
                Err(status) => {
                    tracing::warn!(operation = %id, "a backup was not checked: {}", status.message());
                    loops::report(Err::<(), _>(status.message()));
                    sleep(RETRY).await;
                }
            }
            continue;
        }
        let turn = turns.placement.lock().await;
        let state = context.views.now();
        let Some(operation) = state.operations.get(&id) else {
            return;
        };
        if let Some(command) = next(&state, operation, checked.clone(), &|request| {
            context.agents.to_avoid(request)
        }) {
            match propose(&context, term, command).await {
                Ok(Outcome::Refused(Refusal::StalePlacement { .. })) | Err(_) => {}
                Ok(Outcome::Refused(refusal)) => {
                    propose(
                        &context,
                        term,
                        Command::FailOperation(id, refusal.to_string()),
                    )
                    .await
                    .ok();
                    return;
                }
                Ok(_) => return,
            }
        }
        drop((turn, state));
        sleep(RETRY).await;
    }
}

/// Returns the files of the planned backups that are not among `checked`.
fn unchecked(
    state: &State,
    id: OperationId,
    checked: &[BackupId],
) -> BTreeMap<BackupId, Vec<Blob>> {
    // `next` reports why there is no plan.
    let planned = restore::planned_backups(state, id).unwrap_or_default();
    let backups = planned
        .into_iter()
        .filter(|backup| !checked.contains(&backup.id));
    backups
        .map(|backup| (backup.id, backup.blobs().cloned().collect()))
        .collect()
}

/// Returns whether all of these files are intact.
async fn check_files(
    context: &Context,
    term: u64,
    id: OperationId,
    files: Vec<&Blob>,
) -> Result<bool, tonic::Status> {
    let total_bytes = files.iter().map(|file| file.size_bytes).sum();
    let mut done_bytes = 0;
    let mut reported_at = Instant::now();
    for file in files {
        if check::verify_one_copy(context, file).await?.is_some() {
            return Ok(false);
        }
        done_bytes += file.size_bytes;
        if reported_at.elapsed() >= PROGRESS_EVERY {
            // The progress is only displayed.
            propose(
                context,
                term,
                Command::ReportRestoreProgress(id, done_bytes, total_bytes),
            )
            .await
            .ok();
            reported_at = Instant::now();
        }
    }
    Ok(true)
}
