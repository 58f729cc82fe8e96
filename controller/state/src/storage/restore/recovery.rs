//! Starts restores when a host is lost: for a whole host at an operator's request, or for one
//! instance whose long lease has expired.

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::limits::{RESTORE_DELAY_DEFAULT_S, RESTORE_DELAY_S};
use nube_types::{InstanceId, NodeId, OperationId, PlacementEpoch, ProjectId};

use super::plan::{self, Plan};
use super::{RestoreJob, check_host};
use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::node::data;
use crate::cluster::operation::{self, Operation};
use crate::cluster::trust::{self, RemoveNode};
use crate::cluster::{problem, version};
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{
    self, DesiredState, HostFailurePolicy, Instance, InstanceStage, InstanceState,
};
use crate::identity::child;
use crate::storage::backup::{Backup, Origin};
use crate::storage::loss::{self, OwnDisk};
use crate::storage::volume::{self, Volume};
use crate::storage::{displaced, stray};
use crate::{Kind, Node, Outcome, Project, Reason, Refusal, State, resource};

/// The settings of an instance with the policy [`HostFailurePolicy::Restore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Failover {
    /// The length of the guest's lease.
    #[n(0)]
    pub delay_s: u32,
    /// The placement, and its host's fence epoch, in which the lease has last expired.
    #[n(1)]
    pub expired: Option<(PlacementEpoch, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RecoverNode {
    #[n(0)]
    pub node: NodeId,
    /// The operations get the free ids from this one on. The proposer generates it.
    #[n(1)]
    pub first_operation: OperationId,
    /// See [`RestoreJob::may_rebuild`].
    #[n(2)]
    pub may_rebuild: bool,
    /// If this is set, the host stays with the data directory that it has, which lacks these disks.
    #[n(3)]
    pub lacking: Option<Vec<Origin>>,
}

/// The leader has granted the instance's host no lease for longer than the instance's delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ExpireLease {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub epoch: PlacementEpoch,
    /// The host's fence epoch. A host that has returned since is not fenced, or has a higher one.
    #[n(2)]
    pub fence_epoch: u64,
    #[n(3)]
    pub operation: OperationId,
}

impl Failover {
    /// Returns the settings that go with a policy. `delay_s` is `None` for the default.
    pub fn for_policy(
        policy: HostFailurePolicy,
        delay_s: Option<u32>,
    ) -> Result<Option<Self>, Refusal> {
        let refuse = |rule: String| Err(Refusal::invalid("restore_delay_seconds", rule));
        match (policy, delay_s) {
            (HostFailurePolicy::Restore, Some(seconds)) if !RESTORE_DELAY_S.contains(&seconds) => {
                let (least, most) = RESTORE_DELAY_S.into_inner();
                refuse(format!("{seconds} is not {least} to {most} seconds"))
            }
            (HostFailurePolicy::Restore, _) => Ok(Some(Self {
                delay_s: delay_s.unwrap_or(RESTORE_DELAY_DEFAULT_S),
                expired: None,
            })),
            (_, Some(_)) => refuse("only together with `--on-host-failure restore`".to_owned()),
            (_, None) => Ok(None),
        }
    }
}

/// Changes what happens when the instance's host is lost. A guest gets its lease at its start, so
/// its host must have confirmed that it is stopped.
pub(crate) fn change_policy(
    state: &State,
    instance: &mut Instance,
    policy: HostFailurePolicy,
    delay_s: Option<u32>,
) -> Result<(), Refusal> {
    let current_delay_s = instance.failover.map(|failover| failover.delay_s);
    let kept_delay_s = current_delay_s.filter(|_| policy == HostFailurePolicy::Restore);
    let failover = Failover::for_policy(policy, delay_s.or(kept_delay_s))?;
    let new_delay_s = failover.map(|failover| failover.delay_s);
    if policy == instance.on_host_failure && new_delay_s == current_delay_s {
        return Ok(());
    }

    let refuse = |why: &str| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    let host = resource::get::<Node>(state, &instance.node)?;
    if !host.reachable || host.trust.gone {
        return refuse("is on a host that does not answer; change its policy afterwards");
    }
    if instance.scaling_group.is_some() {
        return refuse("belongs to a scaling group, which replaces lost members itself");
    }
    admission::check(state, instance, Action::ChangePolicy)?;
    if instance.state != InstanceState::Stopped {
        return Err(Refusal::WrongState {
            name: instance.name.clone(),
            state: instance.state.word().to_owned(),
            advice: "stop it to change what happens when its host is lost".to_owned(),
        });
    }

    let mut volumes = volume::of_instance(state, instance.id);
    let stays_on_host = |volume: &Volume| {
        !volume.backend.is_shared()
            || (volume.content == Some(volume::Content::ContainerRoot) && !volume.is_root())
    };
    if policy == HostFailurePolicy::Replace && volumes.any(stays_on_host) {
        return refuse("has a volume that cannot follow a replacement; detach it first");
    }
    if policy == HostFailurePolicy::Restore {
        check_host(state, instance)?;
    }
    instance.on_host_failure = policy;
    instance.failover = failover;
    Ok(())
}

/// Returns whether the instance has disks on a lost host, where it certainly does not run.
pub fn is_lost(state: &State, instance: &Instance) -> bool {
    let host = state.nodes.get(&instance.node);
    let fence = host
        .filter(|host| host.fenced)
        .map(|host| (instance.epoch, host.fence_epoch));
    let expired = instance.failover.and_then(|failover| failover.expired);
    let has_expired = fence.is_some() && fence == expired;
    has_expired || (instance.keeps_disks() && trust::is_stranded(state, instance))
}

/// Returns the instances of children that are lost or lack a disk, each with the child's parent.
pub fn lost_in_children(state: &State) -> impl Iterator<Item = (ProjectId, &Instance)> {
    state.instances.iter().filter_map(move |instance| {
        let parent = child::parent_of(state, instance.project)?;
        let awaits_restore = instance.desired != DesiredState::Deleted
            && (is_lost(state, instance) || loss::lacks_disk(state, instance));
        awaits_restore.then_some((parent, instance))
    })
}

/// Returns the delay of an instance that should be restored if its host stays silent for so long.
pub fn awaited_delay_s(state: &State, instance: &Instance) -> Option<u32> {
    let is_wanted =
        instance.desired == DesiredState::Running && instance.state != InstanceState::Failed;
    let failover = instance
        .failover
        .filter(|_| is_wanted && !is_lost(state, instance));
    failover.map(|failover| failover.delay_s)
}

/// Ends the run of an instance on a lost host, at that host's last heartbeat.
pub(super) fn end_run(state: &mut State, instance: &Instance) {
    let proven = instance::observe::last_proof(state, instance);
    usage::close(state, instance.id, proven, EndReason::HostLost);
    state.overruns.remove(&instance.id);
}

/// Ends the instance's run on its fenced host, and starts a restore if there is an intact backup.
pub(crate) fn expire_lease(state: &mut State, command: &ExpireLease) -> Result<Outcome, Refusal> {
    let mut instance = resource::get::<Instance>(state, &command.instance)?.clone();
    let host = resource::get::<Node>(state, &instance.node)?;
    let is_current =
        host.fenced && host.fence_epoch == command.fence_epoch && instance.epoch == command.epoch;
    if !is_current || awaited_delay_s(state, &instance).is_none() {
        return Err(Refusal::Fence {
            node: instance.node,
            why: "it or the instance has changed meanwhile".to_owned(),
        });
    }
    resource::check_id::<Operation>(state, &command.operation)?;

    end_run(state, &instance);
    if let Some(failover) = &mut instance.failover {
        failover.expired = Some((command.epoch, command.fence_epoch));
    }
    let plan = plan::for_instance(state, &instance, None, false);
    let has_stray = plan
        .as_ref()
        .is_ok_and(|plan| plan.check_strays(state).is_err());
    let is_possible = plan.is_ok_and(|plan| plan.check(state).is_ok());
    instance.state = InstanceState::Pending;
    instance.stage = InstanceStage::None;
    instance.reason = match is_possible {
        true => Reason::HostLost.to_string(),
        false if has_stray => Reason::HostLostWithCopy.to_string(),
        false => Reason::HostLostWithoutBackup.to_string(),
    };
    instance::store(state, instance.clone());

    if is_possible && super::of_instance(state, instance.id).is_none() {
        let job = RestoreJob {
            is_automatic: true,
            ..RestoreJob::new(state, &instance, false)
        };
        let restore = job.into_operation(state, command.operation, &instance);
        operation::store(state, restore);
    }
    Ok(Outcome::Done)
}

/// Tells the project and the operator that an automatic restore has failed, because none follows it.
pub(crate) fn report_failure(state: &mut State, operation: &Operation, problem: &str) {
    let is_automatic = operation.as_restore().is_some_and(|job| job.is_automatic);
    let instance = operation.instance().and_then(|id| state.instances.get(&id));
    let stays_lost = instance.is_some_and(|instance| {
        instance.desired != DesiredState::Deleted && is_lost(state, instance)
    });
    if !is_automatic || !stays_lost || version::current(state) < version::V4 {
        return;
    }
    let name = &operation.name;
    let cause = format!(
        "its automatic restore has failed, and only `cloudctl restore {name}` tries again: {problem}"
    );
    let project = resource::name_of::<Project>(state, &operation.project);
    let subject = format!("restore of {project}/{name}");
    problem::record_incident_for(state, None, subject, cause.clone());
    problem::record_loss(state, operation.project, "restore", name, cause);
}

/// Returns what a recovery does to each instance of a removed host, or of one that lacks disks.
pub fn plans(state: &State, node: NodeId, may_rebuild: bool) -> impl Iterator<Item = Plan<'_>> {
    let lost = state.instances_on(node).filter(move |instance| {
        instance.desired != DesiredState::Deleted
            && (is_lost(state, instance) || loss::lacks_disk(state, instance))
    });
    // A plan without a chosen backup is never refused.
    lost.filter_map(move |instance| plan::for_instance(state, instance, None, may_rebuild).ok())
}

/// Returns the lost or missing volumes of a host that no instance waits for, with their newest backups.
pub fn lone_volumes(state: &State, node: NodeId) -> Vec<(&Volume, Option<&Backup>)> {
    let is_awaited = |volume: &Volume| {
        let user = volume.former_attachment.as_ref();
        let user = user.and_then(|attachment| state.instances.get(&attachment.instance));
        user.is_some_and(|instance| instance.desired != DesiredState::Deleted)
    };
    let volumes = displaced::left_on(state, node).filter_map(|record| match record.disk {
        Origin::Volume(id) => state.volumes.get(&id),
        Origin::Instance(_) => None,
    });
    let missing = volume::on_node(state, node)
        .filter(|volume| volume.is_missing && volume.user(state).is_none());
    volumes
        .filter(|volume| volume.is_lost && !is_awaited(volume))
        .chain(missing)
        .map(|volume| (volume, plan::newest_of_volume(state, volume, None)))
        .collect()
}

/// Refuses to give up a host that answers.
pub fn check_silent(host: &Node) -> Result<(), Refusal> {
    if host.reachable {
        let why = "answers, so its disks are newer than any backup; empty it with \
                   `cloudctl node drain --evacuate`, or switch it off first";
        return Err(Refusal::conflict(Kind::Node, &host.facts.name, why));
    }
    Ok(())
}

/// Records what a host has lost: the disks in `lacking` if it stays, or else all, with its removal.
fn accept_loss(state: &mut State, node: NodeId, lacking: Option<&[Origin]>) -> Result<(), Refusal> {
    let host = resource::get::<Node>(state, &node)?;
    if host.trust.gone {
        return Ok(());
    }
    let Some(lacking) = lacking else {
        check_silent(host)?;
        return trust::remove(state, &RemoveNode { node, force: false }).map(drop);
    };
    // The agent of a host without a fault reports its missing disks itself.
    let Some(fault) = host.data_fault() else {
        return Ok(());
    };
    let lost = loss::expected_on(state, node).filter(|disk| lacking.contains(disk));
    // It may be the directory whose loss was accepted earlier.
    let back = loss::missing_on(state, node).filter(|disk| !lacking.contains(disk));
    let back = Vec::from_iter(back);
    for disk in Vec::from_iter(lost) {
        loss::lose(state, disk);
    }
    for disk in back {
        loss::find(state, disk);
    }
    // An older directory may have the disk of an earlier placement, which then becomes a volume.
    let without_disk = state
        .instances_on(node)
        .filter(|instance| instance.own_disk == Some(OwnDisk::Missing));
    for instance in Vec::from_iter(without_disk.cloned()) {
        displaced::record_instance(state, &instance);
    }
    data::accept(state, node, fault);
    Ok(())
}

/// Returns the state in which a recovery makes its plans, as if the host were off unless it stays.
pub fn after_loss(
    state: &State,
    node: NodeId,
    lacking: Option<&[Origin]>,
) -> Result<State, Refusal> {
    let mut after = state.clone();
    if lacking.is_none() {
        after.nodes.update(&node, |host| host.reachable = false);
    }
    after.index += 1;
    accept_loss(&mut after, node, lacking)?;
    Ok(after)
}

/// Returns why a recovery leaves out some of a host's disks: another host has a copy of them.
pub fn obstacles(state: &State, node: NodeId) -> impl Iterator<Item = Refusal> {
    let instances = plans(state, node, false).map(|plan| plan.check_strays(state));
    let volumes = lone_volumes(state, node).into_iter();
    let volumes = volumes.map(|(volume, _)| stray::check_none(state, Origin::Volume(volume.id)));
    instances.chain(volumes).filter_map(Result::err)
}

/// Accepts a host's loss, and restores what it had.
pub(crate) fn recover_node(state: &mut State, command: &RecoverNode) -> Result<Outcome, Refusal> {
    let node = command.node;
    accept_loss(state, node, command.lacking.as_deref())?;

    // The subjects are read from a view, which does not see the changes below.
    let before = state.clone();
    let mut ids = operation::free_ids(&before, command.first_operation);
    for plan in plans(&before, node, command.may_rebuild) {
        let instance = plan.instance;
        if plan.check(&before).is_ok()
            && super::of_instance(&before, instance.id).is_none()
            && let Some(id) = ids.next()
        {
            let job = RestoreJob::new(&before, instance, command.may_rebuild);
            let mut restore = job.into_operation(&before, id, instance);
            restore.by_operator = true;
            operation::store(state, restore);
        }
    }
    for (volume, backup) in lone_volumes(&before, node) {
        if stray::holder(&before, Origin::Volume(volume.id)).is_some() {
            continue;
        }
        if let Some(backup) = backup {
            super::volume::refill_alone(state, volume, backup, None);
        }
        report_lone_volume(state, volume, backup);
    }
    Ok(Outcome::Done)
}

/// Tells a project what a recovery has done about one of its detached volumes.
fn report_lone_volume(state: &mut State, volume: &Volume, backup: Option<&Backup>) {
    if version::current(state) < version::V4 {
        return;
    }
    let cause = match backup {
        Some(backup) => format!(
            "its data was lost, so it was restored from its backup of {}; that backup is kept \
             until `cloudctl backup acknowledge {}`",
            nube_billing::rfc3339(backup.created_at),
            backup.name
        ),
        None => "its data is lost, and has no backup".to_owned(),
    };
    problem::record_loss(state, volume.project, "data", &volume.name, cause);
}

pub(crate) fn note_recover(state: &State, command: &RecoverNode) -> Note {
    Note::about::<Node>("node.recover", state, &command.node)
}
