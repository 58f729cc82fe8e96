//! What a parent's admin or an assistant does with a child's instances.

use nube_proto::v1::{self, ChildAction};
use nube_state::billing::account::suspension;
use nube_state::command::{ChangeInstance, PowerAction, RebuildInstance};
use nube_state::compute::instance::sleep;
use nube_state::compute::lab::change::LabEdit;
use nube_state::compute::lab::{copy_in, members};
use nube_state::identity::child::Child;
use nube_state::identity::child::seat::Seat;
use nube_state::identity::class::{self, reset::Replacement};
use nube_state::storage::backup::protection;
use nube_state::{Command, DesiredState, Instance, InstanceState, Outcome, State, apply};
use nube_types::{ProjectId, TimestampMs};
use tonic::Status;

use super::lab;
use crate::api::compute::{launch, update};
use crate::api::mutate::{self, Change, mutate};
use crate::auth::{Caller, Permit};
use crate::context::Context;
use crate::wire::status;

/// The name of the instance that each seat of a class gets.
pub const INSTANCE_NAME: &str = "server";
/// The name of the [step](Change::step) that launches the servers that a reset finds missing.
const LAUNCH_STEP: &str = "launch";

/// Starts or stops all of a child's instances, or puts them to sleep. A reset rebuilds only the
/// class's servers, and launches those that the child lacks.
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
    let mut lacks_servers = false;
    let mut commands = match change.action() {
        ChildAction::Start => {
            for_each(|instance| (!instance.is_aside()).then(|| power(instance, PowerAction::Start)))
        }
        ChildAction::Stop => for_each(|instance| Some(power(instance, PowerAction::Stop))),
        ChildAction::Sleep => for_each(put_to_sleep),
        ChildAction::Reset if permit.assisting.is_some() => {
            return Err(status::forbidden(
                "an assistant's reset must keep the previous disk",
            ));
        }
        ChildAction::Reset | ChildAction::ResetKeepingDisk => {
            warn_of_deadline(&state, child.project);
            let keeps_disks = change.action() == ChildAction::ResetKeepingDisk;
            lacks_servers = match seat(child)?.lab {
                Some(_) => !lab::missing(&state, child.project).is_empty(),
                None => class::server(&state, child.project).is_none(),
            };
            match seat(child)?.lab {
                Some(_) => reset_lab(context, &state, child.project, keeps_disks)?,
                None => reset(context, &state, child, keeps_disks)?,
            }
        }
        ChildAction::UndoReset => undo_reset(&state, child.project, change.since_ms)?,
        ChildAction::Unspecified => {
            return Err(status::invalid(
                "action",
                "start, sleep, stop, reset or undo",
            ));
        }
    };
    resume(&state, change, &mut commands);
    rehearse(&state, permit, &commands)?;
    if lacks_servers {
        let place = (child.project, seat(child)?);
        if commands.is_empty() {
            return launch(context, permit, change, place, Start::Now).await;
        }
        let step = change.step(LAUNCH_STEP);
        launch(context, permit, &step, place, Start::Now).await?;
    }
    change.end_dry_run()?;
    commit(context, permit, change, &commands).await
}

/// Commits the commands in order. The last carries the request's id, which marks the request as done.
async fn commit(
    context: &Context,
    permit: &Permit,
    change: &Change<v1::ControlChildRequest>,
    commands: &[Command],
) -> Result<(), Status> {
    let Some((last, earlier)) = commands.split_last() else {
        return Ok(());
    };
    for command in earlier {
        let step = step_name(command).map_or_else(|| change.aside(), |name| change.step(&name));
        mutate(context, &step, permit, |_| Ok(command.clone())).await?;
    }
    mutate(context, change, permit, |_| Ok(last.clone()))
        .await
        .map(drop)
}

/// Names the [step](Change::step) of a command that replaces disks. The others are safe to repeat.
fn step_name(command: &Command) -> Option<String> {
    match command {
        Command::ResetSeat(_, _, server) => server.map(|id| id.to_string()),
        Command::RebuildInstance(rebuild) => Some(format!("rebuild {}", rebuild.instance)),
        Command::ChangeLab(edit) if matches!(edit.change, LabEdit::Up(_)) => {
            Some("discard".to_owned())
        }
        _ => None,
    }
}

/// Leaves out what an earlier attempt of this request has done. The reset has then begun with that
/// attempt, so that an undo covers all of it.
fn resume(state: &State, change: &Change<v1::ControlChildRequest>, commands: &mut Vec<Command>) {
    let launched_at = change.step(LAUNCH_STEP).committed_at(state);
    let done_at = |command: &Command| change.step(&step_name(command)?).committed_at(state);
    let Some(first_step_at) = commands.iter().filter_map(done_at).chain(launched_at).min() else {
        return;
    };
    let resets_new_server = |command: &Command| match command {
        Command::ResetSeat(_, _, Some(id)) => state
            .instances
            .get(id)
            .is_some_and(|server| Some(server.created_at) == launched_at),
        _ => false,
    };
    commands.retain(|command| done_at(command).is_none() && !resets_new_server(command));
    if let Some(Command::ChangeLab(last)) = commands.last_mut()
        && let LabEdit::EndReset { begun_at, .. } = &mut last.change
    {
        *begun_at = first_step_at;
    }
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

/// Returns the commands that undo the resets since `since_ms`, or the last reset if that is 0.
/// A server that was not reset since then is skipped, so that a whole class can return to one time.
fn undo_reset(state: &State, project: ProjectId, since_ms: u64) -> Result<Vec<Command>, Status> {
    // A lab's last reset may have left some of its servers alone.
    let last_of_lab = copy_in(state, project).and_then(|copy| copy.reset_at);
    let since = Some(TimestampMs(since_ms))
        .filter(|_| since_ms > 0)
        .or(last_of_lab);
    let undo = |(_, server): (&str, &Instance)| {
        let origin = protection::root_disk(state, server.id);
        let mut disks = class::reset::replaced_disks(state, project)
            .filter(|(_, backup)| backup.origin == origin)
            .map(|(disk, _)| disk);
        let disk = match since {
            None => disks.last(),
            Some(since) => disks.find(|disk| disk.replaced_at >= since),
        };
        Some(Command::ResetSeat(
            project,
            Replacement::Backup(disk?.backup),
            Some(server.id),
        ))
    };
    let mut commands = Vec::from_iter(class::servers(state, project).into_iter().filter_map(undo));
    if !commands.is_empty() {
        commands.extend(since.and_then(|since| lab::end_of_reset(state, project, Some(since))));
        return Ok(commands);
    }
    if since_ms == 0 {
        let text = match class::reset::previous_disk(state, project) {
            Some(_) => {
                "the last reset has kept no disk; name a time with `--since` to return to an earlier one"
            }
            None => "no earlier disk of this server is kept",
        };
        let text = text.to_owned();
        return Err(status::precondition("NOTHING_TO_UNDO", text));
    }
    crate::api::warning::add(format!(
        "{} stays as it is, because no reset since then has kept a disk of it",
        nube_state::billing::account::project_name(state, project)
    ));
    Ok(Vec::new())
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
    if instance.device_need().is_some() && instance.desired == DesiredState::Running {
        crate::api::warning::add("servers with a device cannot sleep, so they are stopped");
        return Some(power(instance, PowerAction::Stop));
    }
    let is_awake = instance.state == InstanceState::Running
        && !instance.is_asleep()
        && !instance.is_held_asleep();
    is_awake.then_some(Command::RequestSleep(
        instance.project,
        instance.id,
        sleep::Request::Sleep,
    ))
}

/// Returns the commands that rebuild the child's one server from the seat's template, without its
/// user-data.
fn reset(
    context: &Context,
    state: &State,
    child: &Child,
    keeps_disk: bool,
) -> Result<Vec<Command>, Status> {
    let Some(server) = class::server(state, child.project) else {
        return Ok(Vec::new());
    };
    let image = seat(child)?.image;
    let user_data = launch::user_data(context, child.project, &[])?;
    if keeps_disk {
        return Ok(vec![Command::ResetSeat(
            child.project,
            Replacement::Template(image, user_data.into()),
            None,
        )]);
    }
    let mut commands = set_protection(context, state, &[server], false)?;
    commands.push(Command::RebuildInstance(RebuildInstance {
        project: child.project,
        instance: server.id,
        image,
        user_data_sealed: Some(user_data),
    }));
    commands.extend(set_protection(context, state, &[server], true)?);
    Ok(commands)
}

/// Returns the commands that reset the child's lab. A server that the class's lab no longer has is
/// stopped, or deleted if disks are not kept.
fn reset_lab(
    context: &Context,
    state: &State,
    child: ProjectId,
    keeps_disks: bool,
) -> Result<Vec<Command>, Status> {
    let mut commands = Vec::from_iter(lab::fitting(state, child)?);
    if keeps_disks {
        commands.extend(lab::resets_keeping_disks(context, state, child)?);
    } else {
        let copy = copy_in(state, child).into_iter();
        let servers = copy.flat_map(|copy| members(state, copy.id));
        let mut servers = Vec::from_iter(servers.map(|(_, server)| server));
        commands.extend(set_protection(context, state, &servers, false)?);
        for left_over in lab::left_over(state, child) {
            commands.push(power(left_over, PowerAction::Delete));
            servers.retain(|server| server.id != left_over.id);
        }
        commands.extend(lab::reset_discarding_disks(context, state, child)?);
        commands.extend(set_protection(context, state, &servers, true)?);
    }
    commands.extend(lab::end_of_reset(state, child, None));
    Ok(commands)
}

/// Returns the commands that turn delete protection off, or on again, for those of the servers that
/// have it before the reset.
fn set_protection(
    context: &Context,
    state: &State,
    servers: &[&Instance],
    is_on: bool,
) -> Result<Vec<Command>, Status> {
    let protected = servers.iter().filter(|server| server.protected);
    let commands = protected.map(|server| {
        let request = v1::UpdateInstanceRequest {
            instance: server.id.to_string(),
            delete_protection: Some(is_on),
            ..Default::default()
        };
        update::command(context, state, server.project, &request)
    });
    commands.collect()
}

/// When a seat's new servers start, if their class has hours and does not meet now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Now,
    AtLesson,
}

impl Start {
    pub(super) fn apply_to(self, state: &State, child: ProjectId, mut command: Command) -> Command {
        if self == Self::Now
            || class::of_child(state, child).is_none_or(|class| class.hours.is_none())
        {
            return command;
        }
        let launches = match &mut command {
            Command::LaunchInstances(launch) => vec![launch],
            Command::ChangeLab(lab) => match &mut lab.change {
                LabEdit::Up(up) => Vec::from_iter(up.launches.iter_mut().map(|(_, launch)| launch)),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        for launch in launches {
            launch.options.get_or_insert_default().awaits_lesson = true;
        }
        command
    }
}

/// Launches a seat's instance or lab. `child` must be a child of the permit's project.
pub async fn launch<T: Sync>(
    context: &Context,
    permit: &Permit,
    change: &Change<T>,
    (child, seat): (ProjectId, &Seat),
    start: Start,
) -> Result<(), Status> {
    let in_child = Caller {
        project: child,
        ..permit.caller()
    };
    if seat.lab.is_some() {
        return lab::launch(context, permit, change, &in_child, start).await;
    }
    let request = v1::LaunchInstancesRequest {
        name: INSTANCE_NAME.to_owned(),
        image: seat.image.to_string(),
        instance_type: seat.instance_type.clone(),
        ..Default::default()
    };
    let admission = context.pace.admit(&context.views.now(), permit.project);
    let turn = admission.await;
    let command = |state: &State| {
        launch::command(context, state, &in_child, &request)
            .map(|command| start.apply_to(state, child, command))
    };
    if let Outcome::Instances(ids) = &mutate(context, change, permit, command).await?.outcome {
        turn.launched(ids);
    }
    Ok(())
}
