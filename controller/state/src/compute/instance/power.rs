//! Start, stop, reboot and delete. Requesting the current desired state changes nothing. A delete
//! is accepted in every state, unless the instance is protected or being backed up, and is final.

use nube_billing::EndReason;
use nube_types::ProjectId;

use super::sleep::Request;
use crate::billing::account::suspension;
use crate::billing::{budget, ledger, overrun};
use crate::cluster::operation::moves;
use crate::cluster::{problem, trust, version};
use crate::command::{ChangeInstance, PowerAction};
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{self, DesiredState, Instance, InstanceStage, InstanceState};
use crate::compute::lab::together;
use crate::compute::timetable;
use crate::identity::child::{self, Child};
use crate::identity::project;
use crate::network::{address, load_balancer};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reason::Reason;
use crate::state::State;
use crate::storage::backup::{Origin, schedule};
use crate::storage::volume::{Backend, Volume};
use crate::storage::{loss, volume};
use crate::{Project, label, reference, resource};

pub(crate) fn change(state: &mut State, command: &ChangeInstance) -> Result<Outcome, Refusal> {
    let id = &command.instance;
    let instance = resource::owned::<Instance>(state, command.project, id)?.clone();
    if command.by_name && instance.state == InstanceState::Deleted {
        return Err(resource::absent::<Instance>(id));
    }
    match command.action {
        PowerAction::Delete => {
            admission::check(state, &instance, Action::Delete)?;
            instance::update::check_unprotected(&instance)?;
            reference::check_unused(state, &instance)?;
            delete(state, instance);
        }
        _ if instance.desired == DesiredState::Deleted => {
            return Err(resource::absent::<Instance>(id));
        }
        PowerAction::Start => {
            admission::check(state, &instance, Action::Start)?;
            let has_sleep_request = instance
                .sleep
                .as_ref()
                .is_some_and(|sleep| sleep.request != Request::Wake);
            if !is_started(&instance) {
                ledger::check_room(state, instance.project)?;
            } else if instance.is_billed_asleep() || has_sleep_request {
                // Starting an instance that sleeps wakes it.
                return together::request(state, instance.project, instance.id, Request::Wake);
            }
            start(state, instance)?;
            together::wake_with(state, *id);
        }
        PowerAction::Stop => {
            admission::check(state, &instance, Action::Stop)?;
            let instance = Instance {
                ran_until_loss: false,
                ..instance
            };
            moves::keep_stopped(state, instance.id);
            stop(state, instance, command.force, String::new());
        }
        PowerAction::Reboot => reboot(state, instance, command.force)?,
    }
    // Return the id, so that a retry finds the instance even if its name was reused.
    Ok(Outcome::Instances(vec![command.instance]))
}

fn is_started(instance: &Instance) -> bool {
    instance.desired == DesiredState::Running && instance.state != InstanceState::Failed
}

pub(crate) fn start(state: &mut State, instance: Instance) -> Result<(), Refusal> {
    if is_started(&instance) {
        return Ok(());
    }
    loss::check_disks(state, &instance)?;
    budget::check_limit(state, instance.project)?;
    timetable::check_open(state, &instance)?;
    crate::compute::room::check_possible(state, &instance)?;
    begin_start(state, instance);
    Ok(())
}

fn begin_start(state: &mut State, mut instance: Instance) {
    instance.ran_until_loss = false;
    renew_writers(state, &instance);
    // A host that never gets the stop would keep the guest running with its old size.
    if instance.next_type.is_some()
        && instance.state == InstanceState::Stopping
        && version::current(state) >= version::ACCOUNTING
    {
        instance.reboot_count += 1;
    }
    instance.take_next_type();
    instance.desired = DesiredState::Running;
    instance.keep_after_shutdown(state.time);
    instance.started_at = (version::current(state) >= version::V2).then_some(state.time);
    instance.generation += 1;
    instance.force = false;
    instance.stage = InstanceStage::None;
    instance.reason.clear();
    // The state stays `stopping` while the host is still shutting it down.
    if instance.state != InstanceState::Stopping {
        instance.state = InstanceState::Pending;
    }
    instance::store(state, instance);
}

/// Gives a new number to the failing Ceph volumes of an instance that starts in a restored cluster.
/// Ceph may have a later number than the backup, and refuses the old one then.
fn renew_writers(state: &mut State, instance: &Instance) {
    if version::current(state) < version::V4 || !state.was_restored_since(0) {
        return;
    }
    let is_outdated = |volume: &&Volume| {
        volume.backend == Backend::Ceph
            && volume.node == Some(instance.node)
            && !volume.problem.is_empty()
    };
    for mut volume in Vec::from_iter(
        volume::of_instance(state, instance.id)
            .filter(is_outdated)
            .cloned(),
    ) {
        volume::assign(state, &mut volume, instance.node);
        volume::store(state, volume);
    }
}

/// Stops an instance for a spending limit, a suspension or the hours of its class.
pub(crate) fn stop_for_limit(state: &mut State, instance: Instance) {
    let reason = limit_reason(state, instance.project);
    stop_unless_lost(state, instance, reason);
}

/// Stops an instance. One that was lost with its host is left alone, so that it keeps that reason.
pub(crate) fn stop_unless_lost(state: &mut State, instance: Instance, reason: Reason<'_>) {
    if !is_lost(state, &instance) {
        stop(state, instance, false, reason.to_string());
    }
}

/// Returns whether the instance's host was removed with disks that matter.
pub(crate) fn is_lost(state: &State, instance: &Instance) -> bool {
    instance.keeps_disks() && trust::is_stranded(state, instance)
}

pub(crate) fn limit_reason(state: &State, project: ProjectId) -> Reason<'static> {
    if suspension::reason(state, project).is_some() {
        Reason::Suspended
    } else if child::get(state, project).is_some_and(Child::has_ended) {
        Reason::ProjectEnded
    } else if timetable::is_closed(state, project) {
        Reason::OutsideHours
    } else {
        Reason::SpendingLimit
    }
}

/// Starts a stopped instance that was not stopped by its owner. If a limit forbids that, the
/// instance stays stopped with that reason, and its project and the project's parent are told.
pub(crate) fn start_unless_limited(state: &mut State, mut instance: Instance) {
    let project = instance.project;
    // A missing disk is a problem of its own.
    if loss::lacks_disk(state, &instance) {
        return;
    }
    // A limit that only refuses new work lets the instances run that ran before.
    let is_closing = project::closure::running(state, project).is_some();
    if !is_closing && !budget::is_halted(state, project) {
        return begin_start(state, instance);
    }
    instance.reason = limit_reason(state, project).to_string();
    // The next lesson starts it.
    if limit_reason(state, project) == Reason::OutsideHours {
        return instance::store(state, instance);
    }
    let cause = format!(
        "it was stopped by work on its host, and cannot start again, because {}; start it when \
         the limit is lifted",
        instance.reason
    );
    let name = format!("stop of {}", instance.name);
    problem::record_incident(state, project, name, cause.clone());
    if let Some(parent) = child::parent_of(state, project) {
        let child_name = resource::name_of::<Project>(state, &project);
        let name = format!("stop of {child_name}/{}", instance.name);
        problem::record_incident(state, parent, name, cause);
    }
    instance::store(state, instance);
}

pub(crate) fn stop(state: &mut State, mut instance: Instance, force: bool, reason: String) {
    // A forced stop replaces a graceful one that is under way.
    let is_already_stopping = instance.desired == DesiredState::Stopped
        && instance.state == InstanceState::Stopping
        && (instance.force || !force);
    // A failed stop may be retried.
    if is_already_stopping || instance.state == InstanceState::Stopped {
        return;
    }
    overrun::begin(state, &instance, EndReason::Stopped);
    instance.desired = DesiredState::Stopped;
    instance.generation += 1;
    instance.force = force;
    instance.state = InstanceState::Stopping;
    instance.stage = InstanceStage::None;
    instance.reason = reason;
    if trust::is_stranded(state, &instance) {
        instance::lifecycle::conclude_stop(&mut instance);
    }
    instance::store(state, instance);
}

fn reboot(state: &mut State, mut instance: Instance, force: bool) -> Result<(), Refusal> {
    admission::check(state, &instance, Action::Reboot)?;
    if instance.state != InstanceState::Running || instance.desired != DesiredState::Running {
        return Err(Refusal::WrongState {
            name: instance.name,
            state: instance.state.word().to_owned(),
            advice: "only a running instance can be rebooted; start it instead".to_owned(),
        });
    }
    if instance.next_type.is_some() {
        // The old type's run ends with the old guest. The new type's starts once it is running.
        ledger::check_room(state, instance.project)?;
        overrun::begin(state, &instance, EndReason::Stopped);
        instance.take_next_type();
        instance.state = InstanceState::Pending;
        instance.stage = InstanceStage::None;
    } else if instance.sleeps_without_room() {
        // It becomes pending, and is billed if it gets room in time to wake for its shutdown.
        overrun::begin(state, &instance, EndReason::Stopped);
    }
    instance.generation += 1;
    instance.reboot_count += 1;
    instance.force = force;
    instance::store(state, instance);
    Ok(())
}

pub(crate) fn delete(state: &mut State, mut instance: Instance) {
    if instance.desired == DesiredState::Deleted {
        return;
    }
    overrun::begin(state, &instance, EndReason::DeleteRequested);
    instance.desired = DesiredState::Deleted;
    instance.expires_at = None;
    instance.key_changes = None;
    state.end_membership(&instance);
    instance.generation += 1;
    instance.stage = InstanceStage::None;
    instance.reason.clear();
    // The project keeps the address, unless it is ephemeral.
    address::forget_instance(state, instance.id);
    crate::network::exposed_port::forget_target(state, crate::AddressTarget::Instance(instance.id));
    crate::network::published_name::forget_target(
        state,
        crate::AddressTarget::Instance(instance.id),
    );
    label::forget(state, Kind::RootDisk, instance.id.0);
    label::forget(state, Kind::Port, instance.id.0);
    load_balancer::forget_target(state, instance.network, instance.id);
    let reachable = state
        .nodes
        .get(&instance.node)
        .is_some_and(|node| node.reachable);
    if reachable {
        instance.state = InstanceState::Deleting;
    } else {
        let nothing_left = trust::is_stranded(state, &instance);
        instance::lifecycle::conclude_delete(&mut instance, nothing_left);
    }
    // The instance is stored first, because that aborts a move.
    instance::store(state, instance.clone());
    volume::attach::forget_instance(state, &instance);
    schedule::forget(state, Origin::Instance(instance.id));
    state.timetables.remove(&instance.id);
}
