//! Applies agents' reports. A report counts once, and only for instances placed on its node in the
//! reported epoch.
//!
//! An instance leaves `failed` on a new desired state or a report that it runs, never on mere
//! progress. Otherwise a missed deadline would repeat forever.

use std::collections::BTreeSet;

use nube_billing::{EndReason, Subject};
use nube_types::InstanceId;

use crate::billing::{overrun, usage};
use crate::cluster::node::{bounded, bounded_unknown};
use crate::cluster::{problem, version};
use crate::command::{Observed, ReportInstances};
use crate::compute::eviction;
use crate::compute::instance::{
    self, DesiredState, Instance, InstanceStage, InstanceState, resize,
};
use crate::identity::class::reset;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reason::Reason;
use crate::state::State;
use crate::storage::backup::Origin;
use crate::storage::loss::{self, OwnDisk};
use crate::storage::{restore, volume};

pub(crate) fn report(state: &mut State, command: &ReportInstances) -> Result<Outcome, Refusal> {
    let reference = || command.node.to_string();
    let node = state
        .nodes
        .get(&command.node)
        .cloned()
        .ok_or_else(|| Refusal::NotFound {
            kind: Kind::Node,
            reference: reference(),
        })?;
    let is_current_agent = command.agent_epoch == node.facts.agent_epoch;
    if !is_current_agent || command.sequence <= node.last_sequence {
        return Ok(Outcome::Done);
    }
    // The report was in flight when the host was fenced or removed, so it is stale.
    if node.fenced || node.trust.gone {
        let why = match node.trust.gone {
            true => "it was removed permanently",
            false => "it is fenced; its agent must reconnect first",
        };
        let why = why.to_owned();
        let node = command.node;
        return Err(Refusal::Fence { node, why });
    }
    // Skip duplicates, which would cause two transitions at one index.
    let mut listed = BTreeSet::new();
    let mut found_dead = Vec::new();
    for observed in &command.observed {
        if !listed.insert(observed.instance) {
            continue;
        }
        if eviction::observe(state, command.node, observed) {
            continue;
        }
        let placed = state
            .instances
            .get(&observed.instance)
            .cloned()
            .filter(|instance| instance.node == command.node && instance.keeps_place())
            .map(|instance| caught_up(state, instance, observed));
        if let Some(mut instance) = placed.filter(|instance| observed.epoch <= instance.epoch) {
            let was_up = instance.is_up();
            if observed.epoch == instance.epoch {
                observe(state, &mut instance, observed);
                found_dead.extend(observed.found_dead.then_some(instance.id));
            }
            overrun::observe(state, &mut instance, observed);
            store_observed(state, instance, was_up);
        }
    }
    instance::start_order::queue(state, &found_dead);
    if command.full {
        fail_unreported(state, command, &listed);
    }
    let index = state.index;
    let time = state.time;
    state.nodes.update(&command.node, |node| {
        node.last_sequence = command.sequence;
        let unknown = bounded_unknown(&command.unknown);
        if command.full && node.facts.unknown != unknown {
            node.facts.unknown = unknown;
            node.revision = index;
        }
        // A report counts as a heartbeat. Record it last, because exits that were detected late are
        // dated by the previous heartbeat.
        node.last_seen = time;
    });
    Ok(Outcome::Done)
}

/// Stores an instance after its report, which may end its restore or wake its lab.
fn store_observed(state: &mut State, instance: Instance, was_up: bool) {
    let id = instance.id;
    let has_booted = !was_up && instance.is_up();
    let was_restored = instance.restored.is_some();
    instance::store(state, instance);
    if was_restored {
        restore::end_if_complete(state, Origin::Instance(id));
    }
    if has_booted {
        crate::compute::lab::together::wake_with(state, id);
    }
}

/// Raises the instance's epoch to the reported one after a restore. A host may have a placement
/// that was made after the backup. It has no earlier disk, and accepts no earlier placement.
fn caught_up(state: &mut State, mut instance: Instance, observed: &Observed) -> Instance {
    let is_restored = state
        .cluster
        .is_some_and(|cluster| cluster.restored_at.is_some());
    let first_version = if is_restored {
        version::V2
    } else {
        version::V4
    };
    if observed.epoch <= instance.epoch || version::current(state) < first_version {
        return instance;
    }
    instance.epoch = observed.epoch;
    if is_restored {
        reset::note_forgotten_placement(state, &instance);
    } else {
        let cause = "a host has a newer disk than the cluster knows of, so the controllers' data is an \
                     old copy; run `cloudctl cluster differences`";
        problem::record_incident_for(state, None, "cluster state".to_owned(), cause.to_owned());
    }
    instance
}

/// Applies a report about the instance's current placement.
fn observe(state: &mut State, instance: &mut Instance, observed: &Observed) {
    let owed = instance.applied_generation < instance.generation;
    let applied = observed.applied_generation.min(instance.generation);
    instance.applied_generation = instance.applied_generation.max(applied);
    let current = observed.applied_generation >= instance.generation;
    if let Some(restored) = &mut instance.restored {
        restored.is_pending &= observed.state != InstanceState::Running;
    }
    // An agent of 0.4.0 reports a rebuild during a reboot as running, before it has made the disk.
    let has_run = observed.state == InstanceState::Running && observed.applied_generation > 0;
    instance.resumes_memory &= !has_run;
    let has_run_from_own_disk = has_run && volume::root_of(state, instance.id).is_none();
    if has_run_from_own_disk && version::current(state) >= version::V4 {
        instance.own_disk.get_or_insert(OwnDisk::Made);
    }
    let has_run_later_generation = has_run && observed.applied_generation > instance.generation;
    let awaits_disk = instance.state == InstanceState::Failed && loss::lacks_disk(state, instance);
    match instance.desired {
        DesiredState::Deleted => observe_deleting(instance, observed),
        DesiredState::Stopped if awaits_disk => {}
        DesiredState::Stopped if current => observe_stopping(instance, observed, owed),
        // It is still shutting down, or the host has not received the stop yet.
        DesiredState::Stopped => {}
        // The host gets a start that waits for room as a stop. Only in a restored cluster can the
        // guest have run since.
        DesiredState::Running if instance.awaits_start() && !has_run_later_generation => {}
        DesiredState::Running => observe_running(state, instance, observed, current),
    }
}

fn observe_deleting(instance: &mut Instance, observed: &Observed) {
    if observed.state == InstanceState::Deleted {
        instance::lifecycle::conclude_delete(instance, true);
    } else if observed.state == InstanceState::Failed {
        instance.reason = bounded(&observed.reason);
    }
}

/// Applies a report after a stop. `owed` means that the host had not applied the stop before.
fn observe_stopping(instance: &mut Instance, observed: &Observed, owed: bool) {
    match observed.state {
        // A lost disk (see `fail_unreported`) stays `failed` with its reason.
        InstanceState::Stopped if instance.state == InstanceState::Failed && !owed => {}
        // Keep the reason of a power-off.
        InstanceState::Stopped if instance.state == InstanceState::Stopped => {}
        InstanceState::Stopped | InstanceState::Deleted => {
            instance.state = InstanceState::Stopped;
            instance.stage = InstanceStage::None;
            if !Reason::parse(&instance.reason).explains_stop() {
                instance.reason.clear();
            }
        }
        InstanceState::Failed => {
            instance.state = InstanceState::Failed;
            instance.reason = bounded(&observed.reason);
        }
        _ => {}
    }
}

/// Applies a report about an instance that should run. `current` means that the host has applied
/// the newest generation.
fn observe_running(state: &mut State, instance: &mut Instance, observed: &Observed, current: bool) {
    match observed.state {
        // A running instance is rebooting here, and stays billed between the two boots.
        InstanceState::Pending | InstanceState::Starting
            if !matches!(
                instance.state,
                InstanceState::Running | InstanceState::Failed
            ) =>
        {
            instance.state = InstanceState::Starting;
            instance.stage = match observed.stage {
                InstanceStage::Continued if version::current(state) >= version::ACCOUNTING => {
                    InstanceStage::Boot
                }
                stage => stage,
            };
        }
        // The host has paused the guest because its disk is full. That time is not billed.
        InstanceState::Running
            if observed.stage == InstanceStage::Paused && (current || is_up(state, instance)) =>
        {
            usage::close(state, instance.id, state.time, EndReason::Failed);
            instance.state = InstanceState::Running;
            instance.stage = InstanceStage::Paused;
            instance.reason = Reason::HostDiskFull.to_string();
        }
        InstanceState::Running if current || is_up(state, instance) => {
            instance.state = InstanceState::Running;
            instance.stage = match observed.stage {
                InstanceStage::Continued => InstanceStage::Continued,
                _ => InstanceStage::Running,
            };
            instance.reason.clear();
            usage::open(state, instance, &instance.instance_type.clone());
        }
        InstanceState::Stopped if observed.found_dead => {
            if instance.state == InstanceState::Failed {
                return;
            }
            // It exited unobserved, so bill only up to the node's last heartbeat.
            let proven = last_proof(state, instance);
            usage::close(state, instance.id, proven, EndReason::HostLost);
            instance.state = InstanceState::Pending;
            instance.stage = InstanceStage::None;
        }
        // The guest has powered itself off, so stopped becomes its desired state.
        InstanceState::Stopped if current => {
            usage::close(state, instance.id, state.time, EndReason::Failed);
            instance.desired = DesiredState::Stopped;
            instance.generation += 1;
            // The host is already in the new desired state.
            instance.applied_generation = instance.generation;
            instance.state = InstanceState::Stopped;
            instance.stage = InstanceStage::None;
            instance.reason = Reason::PoweredOff.to_string();
            expire_on_shutdown(state, instance, observed);
        }
        // A failed start applied no generation, so its report need not be current. But a failure of
        // the previous generation must not fail a new one that has no report yet.
        InstanceState::Failed
            if current
                || observed.failed_generation == Some(instance.generation)
                || !awaits_first_report(instance) =>
        {
            fail(state, instance, &observed.reason);
        }
        _ => {}
    }
}

/// Schedules the deletion after a power-off as an expiry, which waits for a running backup.
fn expire_on_shutdown(state: &State, instance: &mut Instance, observed: &Observed) {
    let deletes_on_shutdown = instance
        .behavior
        .is_some_and(|behavior| behavior.delete_on_shutdown == Some(true));
    if deletes_on_shutdown
        && observed.reason == nube_types::text::POWERED_OFF
        && !instance.protected
        && instance.rescue().is_none()
    {
        instance.expires_at = Some(state.time);
    }
}

/// Returns whether the guest is known to be up, with no stop requested since. A report that it runs
/// then counts even if it is about an older generation.
fn is_up(state: &State, instance: &Instance) -> bool {
    let is_billed_running =
        instance.is_metered(state) && state.overruns.get(&instance.id).is_none();
    let is_held = instance.is_held_asleep() && instance.state == InstanceState::Running;
    is_billed_running || instance.is_paused() || instance.is_billed_asleep() || is_held
}

/// Returns whether the instance was started again, and its host has not reported progress since.
fn awaits_first_report(instance: &Instance) -> bool {
    instance.generation > 1
        && matches!(
            instance.state,
            InstanceState::Pending | InstanceState::Stopping
        )
}

fn fail(state: &mut State, instance: &mut Instance, reason: &str) {
    usage::close(state, instance.id, state.time, EndReason::Failed);
    instance.state = InstanceState::Failed;
    instance.reason = bounded(reason);
}

/// Fails the instances that the node had and no longer reports: their disks are lost. The desired
/// state becomes `stopped`, or the host would create a blank instance under the same name. Deletes
/// still wait for the host's confirmation, because an earlier start may be in flight.
fn fail_unreported(state: &mut State, command: &ReportInstances, listed: &BTreeSet<InstanceId>) {
    let lost: Vec<Instance> = state
        .instances_on(command.node)
        .filter(|instance| instance.applied_generation > 0 && !listed.contains(&instance.id))
        .filter(|instance| instance.desired != DesiredState::Deleted)
        .filter(|instance| version::current(state) >= version::V4 || !is_loss_recorded(instance))
        .cloned()
        .collect();
    for mut instance in lost {
        if version::current(state) >= version::V4 {
            loss::lose_unreported(state, instance);
            continue;
        }
        let proven = last_proof(state, &instance);
        usage::close(state, instance.id, proven, EndReason::HostLost);
        instance.desired = DesiredState::Stopped;
        instance.generation += 1;
        instance.applied_generation = instance.generation;
        instance.state = InstanceState::Failed;
        instance.stage = InstanceStage::None;
        if let Some(sleep) = &mut instance.sleep {
            sleep.last.is_asleep = false;
        }
        // The extra disk space is lost too, and no longer billed.
        let disk = Subject::Disk(instance.id);
        usage::close(state, disk, proven, EndReason::HostLost);
        if let (Some(size), Some(image)) = (
            state.instance_types.get(&instance.instance_type),
            state.images.get(&instance.image),
        ) {
            // A disk that a resize has left smaller than its type's keeps that size.
            if instance.disk >= size.disk {
                instance.disk = resize::disk_of(size, image);
            }
        }
        let name = instance.name.as_str();
        instance.reason = Reason::DiskLost { name }.to_string();
        instance::store(state, instance);
    }
}

fn is_loss_recorded(instance: &Instance) -> bool {
    instance.desired == DesiredState::Stopped
        && instance.state == InstanceState::Failed
        && instance.applied_generation == instance.generation
}

/// Returns the last heartbeat of the instance's host, up to which it is known to have run.
pub(crate) fn last_proof(state: &State, instance: &Instance) -> nube_types::TimestampMs {
    state
        .nodes
        .get(&instance.node)
        .map_or(state.time, |node| node.last_seen)
}
