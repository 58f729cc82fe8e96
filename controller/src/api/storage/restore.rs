//! The service that restores instances in place and recovers hosts. `reconcile::restores` does the
//! work.

use std::collections::BTreeSet;

use nube_proto::v1;
use nube_proto::v1::restore_service_server::RestoreService;
use nube_state::cluster::{operation, version};
use nube_state::command::{RecoverNode, StartRestore};
use nube_state::storage::backup::{self, Backup, Origin};
use nube_state::storage::restore::volume::StartVolumeRestore;
use nube_state::storage::{loss, restore};
use nube_state::{Command, InstanceState, Node, State, Volume};
use nube_types::ability::Ability;
use nube_types::{OperationId, ProjectId};
use tonic::{Request, Response, Status};

use crate::agents::copies;
use crate::api::cluster::operation::shown;
use crate::api::mutate::{self, mutate};
use crate::api::{resolve, warning};
use crate::auth;
use crate::context::{Context, SharedContext};
use crate::placement;
use crate::replica::propose;
use crate::wire::convert::{restore as convert, storage};
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

fn start_restore(
    state: &State,
    project: ProjectId,
    (instance, backup): (&str, &str),
    may_rebuild: bool,
) -> Result<StartRestore, Status> {
    let instance = resolve::instance(state, project, instance)?.id;
    let backup = field::optional(backup, |backup| {
        resolve::owned::<Backup>(state, project, backup).map(|backup| backup.id)
    })?;
    Ok(StartRestore {
        operation: OperationId(rand::random()),
        project,
        instance,
        backup,
        may_rebuild,
    })
}

/// Warns if the default backup of a volume's restore is not its newest.
fn warn_of_skipped_backups(state: &State, volume: &Volume) {
    let disk = Origin::Volume(volume.id);
    let newest = backup::in_restore_order(state, volume.project, disk).pop();
    let used = loss::last_backup(state, disk);
    if let Some((newest, used)) = newest
        .zip(used)
        .filter(|(newest, used)| newest.id != used.id)
    {
        warning::add(format!(
            "the newest backup, {}, is damaged or suspect, so this restores {} of {}",
            newest.name,
            used.name,
            nube_billing::rfc3339(used.created_at)
        ));
    }
}

/// Finds a host, or else the removed host that had this name or id last.
fn find_host<'a>(state: &'a State, reference: &str) -> Result<&'a Node, Status> {
    let is_named = |host: &&Node| {
        host.facts.name.as_str() == reference || host.facts.id.to_string() == reference
    };
    let removed = || {
        state
            .nodes
            .iter()
            .filter(is_named)
            .max_by_key(|host| host.revision)
    };
    resolve::node(state, reference).or_else(|not_found| removed().ok_or(not_found))
}

/// Returns whether a running guest uses this volume. It keeps its data even if the file was deleted.
fn is_held_open(state: &State, disk: Origin) -> bool {
    let Origin::Volume(id) = disk else {
        return false;
    };
    let user = state.volumes.get(&id).and_then(|volume| volume.user(state));
    let user = user.and_then(|user| state.instances.get(&user.instance));
    user.is_some_and(|instance| instance.state == InstanceState::Running)
}

/// Returns the disks that a host lacks, if its recovery is in place: its agent is connected, and has a
/// faulty data directory or has reported missing disks.
async fn lacking_disks(
    context: &Context,
    state: &State,
    host: &Node,
) -> Result<Option<Vec<Origin>>, Status> {
    let node = host.facts.id;
    if host.trust.gone {
        return Ok(None);
    }
    let has_fault = host.data_fault().is_some();
    let has_missing = host.reachable && loss::missing_on(state, node).next().is_some();
    let answers = context.agents.is_connected(node) && (has_fault || host.reachable);
    if !answers {
        return Ok(has_missing.then(Vec::new));
    }
    let inventory = context.agents.inventory(node, String::new()).await?;
    let lacking = copies::lacking(state, node, &inventory);
    let missing = BTreeSet::from_iter(loss::missing_on(state, node));
    let mut gone = lacking.iter().filter(|disk| !is_held_open(state, **disk));
    let is_reported = gone.all(|disk| missing.contains(disk))
        && missing.iter().all(|disk| lacking.contains(disk));
    // An agent with `ProvesData` reports its disks within seconds. Until then, a plan would leave
    // out a disk that has just gone, or replace one that has just come back.
    if !has_fault && !is_reported && host.can(Ability::ProvesData) {
        let name = &host.facts.name;
        let text = format!("{name} has not yet reported which disks it has; try again");
        return Err(Status::unavailable(text));
    }
    Ok((has_fault || has_missing).then_some(lacking))
}

/// Describes the recovery of a host, on the state in which its loss is recorded.
fn recovery_plan(
    state: &State,
    host: &Node,
    lacking: Option<&[Origin]>,
    may_rebuild: bool,
) -> Result<v1::RecoveryPlan, Status> {
    if version::current(state) < version::V3 {
        return Err(propose::Error::TooNew(version::V3).status());
    }
    let after_loss = restore::recovery::after_loss(state, host.facts.id, lacking)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    let mut plan = convert::recovery(state, &after_loss, host, may_rebuild);
    plan.effects
        .extend(lack_of_room(&after_loss, host, may_rebuild));
    Ok(plan)
}

/// Names the instances of a lost host that would not fit on the others. It is an estimate, because
/// the restores choose their hosts in the order in which their backups pass the checks.
fn lack_of_room(after_loss: &State, lost: &Node, may_rebuild: bool) -> Vec<String> {
    let mut fleet = placement::among(after_loss, |_| true);
    let mut lines = Vec::new();
    for plan in restore::recovery::plans(after_loss, lost.facts.id, may_rebuild) {
        if !plan.is_recovery || plan.check(after_loss).is_err() {
            continue;
        }
        let instance = plan.instance;
        let request = placement::elsewhere(after_loss, instance, plan.size(after_loss));
        let unsuitable = after_loss
            .hosts()
            .filter(|host| !plan.suits(after_loss, host));
        let unsuitable = Vec::from_iter(unsuitable.map(|host| host.facts.id));
        if let Some((node, _)) = fleet.without(&unsuitable, |others| others.place(&request)) {
            fleet.reserve(node, &request);
        } else if let Some(project) = after_loss.projects.get(&instance.project) {
            lines.push(format!(
                "{}/{} fits on no other host now; free some room or add a host",
                project.name, instance.name
            ));
        }
    }
    lines
}

/// Refuses a recovery that the caller has not confirmed, because the host has changed since the preview.
fn check_mode(
    host: &Node,
    mode: v1::RecoveryMode,
    expected: v1::RecoveryMode,
) -> Result<(), Status> {
    if expected != v1::RecoveryMode::Unspecified && expected != mode {
        let text = format!(
            "the state of {} has changed since the preview, so nothing was done; look at the new plan",
            host.facts.name
        );
        return Err(status::precondition("RECOVERY_CHANGED", text));
    }
    // The state machine would not refuse if the host fell silent meanwhile, but remove it.
    if mode == v1::RecoveryMode::Refused {
        restore::recovery::check_silent(host).map_err(|refusal| status::from_refusal(&refusal))?;
    }
    Ok(())
}

#[tonic::async_trait]
impl RestoreService for Service {
    async fn preview_restore(
        &self,
        request: Request<v1::PreviewRestoreRequest>,
    ) -> Reply<v1::RestorePlan> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let command = start_restore(
            &state,
            caller.project,
            (&message.instance, &message.backup),
            message.from_image,
        )?;
        let plan =
            restore::check(&state, &command).map_err(|refusal| status::from_refusal(&refusal))?;
        for part in plan.skipped(&state) {
            let volume = &part.origin_name;
            warning::add(format!(
                "volume `{volume}` is in the backup, but is not restored, because it is not attached; \
                 `cloudctl volume restore {volume} --backup {}` does that",
                part.name
            ));
        }
        Ok(Response::new(convert::plan(&state, &plan)))
    }

    async fn restore_instance(
        &self,
        request: Request<v1::RestoreInstanceRequest>,
    ) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let start = |state: &State| {
            start_restore(
                state,
                permit.project,
                (&change.instance, &change.backup),
                change.from_image,
            )
            .map(Command::StartRestore)
        };
        let done = mutate(&self.context, &change, &permit, start).await?;
        shown(&done, &permit)
    }

    async fn restore_volume(
        &self,
        request: Request<v1::RestoreVolumeRequest>,
    ) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let start = |state: &State| {
            Ok(Command::StartVolumeRestore(StartVolumeRestore {
                operation: OperationId(rand::random()),
                project,
                volume: resolve::owned::<Volume>(state, project, &change.volume)?.id,
                backup: field::optional(&change.backup, |backup| {
                    resolve::owned::<Backup>(state, project, backup).map(|backup| backup.id)
                })?,
            }))
        };
        let done = mutate(&self.context, &change, &permit, start).await?;
        if change.backup.is_empty() {
            let volume = resolve::owned::<Volume>(&done.state, project, &change.volume).ok();
            if let Some(volume) = volume {
                warn_of_skipped_backups(&done.state, volume);
            }
        }
        shown(&done, &permit)
    }

    async fn preview_recovery(
        &self,
        request: Request<v1::PreviewRecoveryRequest>,
    ) -> Reply<v1::RecoveryPlan> {
        let (_, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let host = find_host(&state, &message.node)?;
        let lacking = lacking_disks(&self.context, &state, host).await?;
        recovery_plan(&state, host, lacking.as_deref(), message.from_image).map(Response::new)
    }

    async fn recover_node(
        &self,
        request: Request<v1::RecoverNodeRequest>,
    ) -> Reply<v1::RecoveryPlan> {
        let (permit, change) = mutate::take(request)?;
        // The plan is made first, because the recovery changes the instances that it describes.
        let before = self.context.read().await?;
        let host = find_host(&before, &change.node)?;
        let node = host.facts.id;
        let lacking = lacking_disks(&self.context, &before, host).await?;
        let mut plan = recovery_plan(&before, host, lacking.as_deref(), change.from_image)?;
        let mode = plan.mode();
        let recover = |_: &State| {
            // Checking here spares a retry, whose first attempt may have changed the mode.
            check_mode(host, mode, change.expected_mode())?;
            Ok(Command::RecoverNode(RecoverNode {
                node,
                first_operation: OperationId(rand::random()),
                may_rebuild: change.from_image,
                lacking: lacking.clone(),
            }))
        };
        let done = mutate(&self.context, &change, &permit, recover).await?;
        let is_of_this_call = |operation: &&operation::Operation| {
            operation
                .as_restore()
                .is_some_and(|job| (job.is_recovery || job.fills_missing) && job.from == node)
                && (operation.is_running() || operation.revision >= done.revision)
        };
        let operations = done.state.operations.iter().filter(is_of_this_call);
        plan.operations = operations
            .map(|operation| storage::operation(&done.state, operation, true))
            .collect();
        Ok(Response::new(plan))
    }
}
