//! What a parent's admin or an assistant does with a child's instances.

use nube_proto::v1::{self, ChildAction};
use nube_state::billing::account::suspension;
use nube_state::command::{ChangeInstance, PowerAction, RebuildInstance};
use nube_state::compute::instance::sleep;
use nube_state::identity::child::Child;
use nube_state::identity::child::seat::Seat;
use nube_state::identity::class::{self, reset::Replacement};
use nube_state::{Command, DesiredState, Instance, InstanceState, Outcome, State, apply};
use nube_types::ProjectId;
use tonic::Status;

use crate::api::compute::{launch, update};
use crate::api::mutate::{self, Change, mutate};
use crate::auth::{Caller, Permit};
use crate::context::Context;
use crate::wire::status;

/// The name of the instance that each seat of a class gets.
pub const INSTANCE_NAME: &str = "server";

/// Starts or stops all of a child's instances, or puts them to sleep. A reset rebuilds only the
/// oldest instance, or launches one if the child has none.
pub async fn run(
    context: &Context,
    permit: &Permit,
    change: &Change<v1::ControlChildRequest>,
) -> Result<(), Status> {
    if mutate::remembered(context, change, permit).await?.is_some() {
        return Ok(());
    }
    let state = context.views.now();
    let child = super::find(&state, permit, &change.child)?;
    let instances = state.instances_of(child.project, None);
    let instances =
        Vec::from_iter(instances.filter(|instance| instance.desired != DesiredState::Deleted));
    let for_each = |command: fn(&Instance) -> Option<Command>| {
        Vec::from_iter(instances.iter().copied().filter_map(command))
    };
    let commands = match change.action() {
        ChildAction::Start => for_each(|instance| Some(power(instance, PowerAction::Start))),
        ChildAction::Stop => for_each(|instance| Some(power(instance, PowerAction::Stop))),
        ChildAction::Sleep => for_each(put_to_sleep),
        ChildAction::Reset if permit.assisting.is_some() => {
            return Err(status::forbidden(
                "an assistant's reset must keep the previous disk",
            ));
        }
        ChildAction::Reset | ChildAction::ResetKeepingDisk => {
            warn_of_deadline(&state, child.project);
            match class::server(&state, child.project) {
                None => return launch(context, permit, change, child.project, seat(child)?).await,
                Some(server) if change.action() == ChildAction::Reset => {
                    reset(context, &state, server, seat(child)?)?
                }
                Some(_) => {
                    let user_data = launch::user_data(context, child.project, &[])?;
                    vec![Command::ResetSeat(
                        child.project,
                        Replacement::Template(seat(child)?.image, user_data.into()),
                    )]
                }
            }
        }
        ChildAction::UndoReset => {
            Vec::from_iter(undo_reset(&state, child.project, change.since_ms)?)
        }
        ChildAction::Unspecified => {
            return Err(status::invalid(
                "action",
                "start, sleep, stop, reset or undo",
            ));
        }
    };
    rehearse(&state, permit, &commands)?;
    change.end_dry_run()?;
    // The last command carries the request's id, so that a retry resets nothing twice.
    let Some((last, earlier)) = commands.split_last() else {
        return Ok(());
    };
    for command in earlier {
        mutate(context, &change.aside(), permit, |_| Ok(command.clone())).await?;
    }
    mutate(context, change, permit, |_| Ok(last.clone()))
        .await
        .map(drop)
}

/// Refuses unless all commands would be accepted, so that none or all of them are proposed.
fn rehearse(state: &State, permit: &Permit, commands: &[Command]) -> Result<(), Status> {
    let rehearsal = commands.iter().try_fold(state.clone(), |before, command| {
        if permit.cell_role.is_none() {
            suspension::check(&before, permit.project, command)?;
        }
        apply::previewed(&before, command)
    });
    rehearsal
        .map(drop)
        .map_err(|refusal| status::from_refusal(&refusal))
}

fn warn_of_deadline(state: &State, project: ProjectId) {
    let mut collections = class::of_child(state, project)
        .into_iter()
        .flat_map(|class| &class.collections);
    if let Some(planned) = collections.find(|collection| !collection.has_begun) {
        crate::api::warning::add(format!(
            "the planned collection `{}` takes the new disk, unless you undo the reset before its deadline",
            planned.name
        ));
    }
}

/// Returns no command for a server that was not reset since the given time, so that a whole class can
/// return to it.
fn undo_reset(state: &State, project: ProjectId, since_ms: u64) -> Result<Option<Command>, Status> {
    let mut disks = class::reset::replaced_disks(state, project).map(|(disk, _)| disk);
    let disk = match since_ms {
        0 => disks.last(),
        _ => disks.find(|disk| disk.replaced_at.0 >= since_ms),
    };
    if let Some(disk) = disk {
        return Ok(Some(Command::ResetSeat(
            project,
            Replacement::Backup(disk.backup),
        )));
    }
    if since_ms == 0 {
        let text = "no earlier disk of this server is kept".to_owned();
        return Err(status::precondition("NOTHING_TO_UNDO", text));
    }
    crate::api::warning::add(format!(
        "{} stays as it is, because no reset since then has kept a disk of it",
        nube_state::billing::account::project_name(state, project)
    ));
    Ok(None)
}

fn seat(child: &Child) -> Result<&Seat, Status> {
    let text =
        "this child belongs to no class, so it has no template; rebuild its instances instead";
    child
        .seat
        .as_ref()
        .ok_or_else(|| status::precondition("NO_TEMPLATE", text.to_owned()))
}

fn power(instance: &Instance, action: PowerAction) -> Command {
    Command::ChangeInstance(ChangeInstance {
        project: instance.project,
        instance: instance.id,
        action,
        force: false,
        by_name: false,
    })
}

fn put_to_sleep(instance: &Instance) -> Option<Command> {
    let is_awake = instance.state == InstanceState::Running
        && !instance.is_asleep()
        && !instance.is_held_asleep();
    is_awake.then_some(Command::RequestSleep(
        instance.project,
        instance.id,
        sleep::Request::Sleep,
    ))
}

/// Returns the commands that rebuild an instance from the seat's template, without its user-data.
/// They also turn its delete protection off.
fn reset(
    context: &Context,
    state: &State,
    instance: &Instance,
    seat: &Seat,
) -> Result<Vec<Command>, Status> {
    let mut commands = Vec::new();
    if instance.protected {
        let unprotect = v1::UpdateInstanceRequest {
            instance: instance.id.to_string(),
            delete_protection: Some(false),
            ..Default::default()
        };
        commands.push(update::command(
            context,
            state,
            instance.project,
            &unprotect,
        )?);
    }
    commands.push(Command::RebuildInstance(RebuildInstance {
        project: instance.project,
        instance: instance.id,
        image: seat.image,
        user_data_sealed: Some(launch::user_data(context, instance.project, &[])?),
    }));
    Ok(commands)
}

/// Launches a seat's instance. `child` must be a child of the permit's project.
pub async fn launch<T: Sync>(
    context: &Context,
    permit: &Permit,
    change: &Change<T>,
    child: ProjectId,
    seat: &Seat,
) -> Result<(), Status> {
    let in_child = Caller {
        project: child,
        ..permit.caller()
    };
    let request = v1::LaunchInstancesRequest {
        name: INSTANCE_NAME.to_owned(),
        image: seat.image.to_string(),
        instance_type: seat.instance_type.clone(),
        ..Default::default()
    };
    let admission = context.pace.admit(&context.views.now(), permit.project);
    let turn = admission.await;
    let command = |state: &State| launch::command(context, state, &in_child, &request);
    if let Outcome::Instances(ids) = &mutate(context, change, permit, command).await?.outcome {
        turn.launched(ids);
    }
    Ok(())
}
