//! A student's copy of the class's lab: its quota, its launch and its reset.

use std::collections::BTreeMap;

use nube_state::billing::budget;
use nube_state::compute::instance::resize;
use nube_state::compute::lab::change::{ChangeLab, LabEdit, Up};
use nube_state::compute::lab::{self, Definition, Server};
use nube_state::identity::child::{self, Child, UpdateChild};
use nube_state::identity::class::reset::Replacement;
use nube_state::identity::project::Quota;
use nube_state::network::segment;
use nube_state::{Command, DesiredState, Instance, InstanceType, Kind, Project, State};
use nube_types::{Name, ProjectId, TimestampMs};
use tonic::Status;

use super::control::Start;
use crate::api::compute::lab::up::{self, Servers};
use crate::api::mutate::{Change, mutate_after};
use crate::api::{resolve, warning};
use crate::auth::{Caller, Permit};
use crate::context::Context;
use crate::wire::status;

/// Returns the quota that instances of these types fill.
pub fn quota_for<'a>(sizes: impl IntoIterator<Item = &'a InstanceType>) -> Quota {
    let quotas = sizes.into_iter().map(Quota::of_instance);
    quotas.fold(Quota::NONE, |sum, quota| sum.plus(&quota))
}

fn definition(state: &State, child: ProjectId) -> Option<&Definition> {
    lab::of_seat(state, child)?.own_definition.as_ref()
}

/// Returns the servers of the class's lab that the child lacks.
pub fn missing(state: &State, child: ProjectId) -> Vec<&Server> {
    match (definition(state, child), lab::copy_in(state, child)) {
        (Some(definition), Some(copy)) => lab::missing(state, copy.id, definition),
        (Some(definition), None) => definition.servers.iter().collect(),
        (None, _) => Vec::new(),
    }
}

/// Returns the quota and the limits that the child needs for the class's lab, which the teacher may have
/// enlarged. What the student has launched besides does not count.
fn fitted(state: &State, id: ProjectId) -> Result<UpdateChild, Status> {
    let project: &Project = resolve::by_id(state, id)?;
    let child = child::get(state, id)
        .ok_or_else(|| status::not_found(Kind::Project, project.name.as_str()))?;
    let servers = definition(state, id)
        .into_iter()
        .flat_map(|definition| &definition.servers);
    let sizes = servers
        .map(|server| up::size_of(state, server))
        .collect::<Result<Vec<_>, _>>()?;
    let mut limits = child.limits.clone();
    for size in &sizes {
        if !limits.instance_types.is_empty() && !limits.instance_types.contains(&size.name) {
            limits.instance_types.push(size.name.clone());
        }
    }

    Ok(UpdateChild {
        project: id,
        quota: project.quota.at_least(&needed(state, child)?),
        limits,
    })
}

/// Returns the quota for the lab's servers, and for what earlier labs and templates have left in the
/// child. A member's disk never shrinks, and its type changes only with its reset. No server counts for
/// more than the teacher has given it, so a student cannot raise the quota by growing one.
fn needed(state: &State, child: &Child) -> Result<Quota, Status> {
    let id = child.project;
    let copy = lab::copy_in(state, id);
    let mut by_server = BTreeMap::new();
    for (name, instance) in copy
        .into_iter()
        .flat_map(|copy| lab::members(state, copy.id))
    {
        let granted = instance
            .member()
            .map_or(Quota::NONE, |member| member.granted);
        by_server.insert(
            name,
            Quota::of_instance(&instance.reserved()).at_most(&granted),
        );
    }
    for server in definition(state, id)
        .into_iter()
        .flat_map(|definition| &definition.servers)
    {
        let quota = by_server.entry(server.name.as_str()).or_insert(Quota::NONE);
        *quota = quota.at_least(&Quota::of_instance(&up::size_of(state, server)?));
    }

    // A class that had one server for each student keeps those when it gets a lab.
    let earlier_server = state
        .coursework
        .get(&id)
        .and_then(|coursework| state.instances.get(&coursework.server_before_lab?))
        .filter(|server| server.desired != DesiredState::Deleted);
    let earlier_quota = earlier_server.and_then(|server| {
        let size = state
            .instance_types
            .get(&child.seat.as_ref()?.instance_type)?;
        let disk = state
            .images
            .get(&server.image)
            .map_or(size.disk, |image| resize::disk_of(size, image));
        let granted = Quota::of_instance(&InstanceType {
            disk,
            ..size.clone()
        });
        Some(Quota::of_instance(&server.reserved()).at_most(&granted))
    });
    let quotas = by_server.into_values().chain(earlier_quota);
    Ok(quotas.fold(Quota::NONE, |sum, quota| sum.plus(&quota)))
}

/// Returns the command that fits the child to the class's lab, unless it fits already.
pub fn fitting(state: &State, id: ProjectId) -> Result<Option<Command>, Status> {
    let update = fitted(state, id)?;
    let is_same = state
        .projects
        .get(&id)
        .is_some_and(|project| project.quota == update.quota)
        && child::get(state, id).is_some_and(|child| child.limits == update.limits);
    Ok((!is_same).then(|| Command::UpdateChild(Box::new(update))))
}

/// Returns whether the child lacks servers of the lab, and can get them. One that cannot is left out with
/// a warning, so that it does not block the rest of the roster.
pub fn can_launch(state: &State, child: &Project) -> Result<bool, Status> {
    let missing = missing(state, child.id);
    if missing.is_empty() || budget::admit(state, child.id).is_err() {
        return Ok(false);
    }
    let sizes = missing
        .iter()
        .map(|server| up::size_of(state, server))
        .collect::<Result<Vec<_>, _>>()?;
    let used = state.project_use(child.id);
    let used = Quota {
        instances: used.instances,
        vcpus: used.vcpus,
        memory_mib: used.memory_mib,
        disk_mib: used.disk_mib,
        ..Quota::NONE
    }
    .with_devices(used.devices);
    let has_room = used
        .plus(&quota_for(&sizes))
        .minus(&fitted(state, child.id)?.quota)
        == Quota::NONE;

    let is_taken = |server: &&Server| {
        let has_instance = resolve::instance(
            state,
            child.id,
            &format!("{}-{}", lab::OF_CLASS, lab::host_label(&server.name)),
        )
        .is_ok();
        let segments = server.links.iter().filter_map(|link| {
            segment::by_name(
                state,
                child.id,
                &format!("{}.{}", lab::OF_CLASS, link.segment),
            )
        });
        has_instance || segments.into_iter().any(|segment| segment.lab.is_none())
    };
    let can_launch = has_room && !has_own_lab(state, child.id) && !missing.iter().any(is_taken);
    if !can_launch {
        warning::add(format!(
            "{} does not get the missing servers of its lab, because what the student has made takes their quota or their names",
            child.name
        ));
    }
    Ok(can_launch)
}

/// Returns whether a lab of the student's own has the name of the class's.
fn has_own_lab(state: &State, child: ProjectId) -> bool {
    lab::by_name(state, child, lab::OF_CLASS).is_some_and(|own| own.own_definition.is_some())
}

/// Launches the servers that the child's lab lacks. `in_child` is the permit's caller in that child.
pub async fn launch<T: Sync>(
    context: &Context,
    permit: &Permit,
    change: &Change<T>,
    in_child: &Caller,
    start: Start,
) -> Result<(), Status> {
    let admission = context.pace.admit(&context.views.now(), permit.project);
    let turn = admission.await;
    let quota_update = fitting(&*context.read().await?, in_child.project)?;
    let raises_quota = quota_update.is_some();

    let name = Name::new(lab::OF_CLASS).expect("a host name");
    let command = |state: &State| {
        if raises_quota {
            warning::add("quotas or allowed types were raised to fit the class's lab");
        }
        if has_own_lab(state, in_child.project) {
            let text =
                format!("the student has a lab of their own named `{name}`; delete that first");
            return Err(status::precondition("LAB_NAME_TAKEN", text));
        }
        up::command(context, state, in_child, (&name, None), Servers::Launched)
            .map(|command| start.apply_to(state, in_child.project, command))
    };
    let done = mutate_after(context, change, permit, quota_update, command).await?;
    let members = lab::members(&done.state, nube_types::LabId(done.digits()?));
    turn.launched(&Vec::from_iter(members.iter().map(|(_, member)| member.id)));
    Ok(())
}

/// Returns the commands that reset the child's present servers, each after a backup of its disk.
pub fn resets_keeping_disks(
    context: &Context,
    state: &State,
    child: ProjectId,
) -> Result<Vec<Command>, Status> {
    let Some(copy) = lab::copy_in(state, child) else {
        return Ok(Vec::new());
    };
    let resets = up::resets(context, state, copy)?.into_iter().map(|reset| {
        let user_data = reset.user_data_sealed.unwrap_or_default();
        Command::ResetSeat(
            child,
            Replacement::Template(reset.image, user_data.into()),
            Some(reset.instance),
        )
    });
    Ok(resets.collect())
}

/// Returns the command that gives the child's present servers new disks at once.
pub fn reset_discarding_disks(
    context: &Context,
    state: &State,
    child: ProjectId,
) -> Result<Option<Command>, Status> {
    let Some(copy) = lab::copy_in(state, child) else {
        return Ok(None);
    };
    let up = Up {
        name: copy.name.clone(),
        definition: None,
        network: copy.network,
        launches: Vec::new(),
        resets: up::resets(context, state, copy)?,
    };
    Ok(Some(Command::ChangeLab(Box::new(ChangeLab {
        project: child,
        id: copy.id,
        change: LabEdit::Up(up),
    }))))
}

/// Returns the last command of a reset or an undo that is planned on this state.
pub fn end_of_reset(
    state: &State,
    child: ProjectId,
    undoes_since: Option<TimestampMs>,
) -> Option<Command> {
    let change = LabEdit::EndReset {
        begun_at: TimestampMs(state.time.0 + 1),
        undoes_since,
    };
    Some(Command::ChangeLab(Box::new(ChangeLab {
        project: child,
        id: lab::copy_in(state, child)?.id,
        change,
    })))
}

/// Returns the child's servers that the class's lab no longer has.
pub fn left_over(state: &State, child: ProjectId) -> Vec<&Instance> {
    let members = lab::copy_in(state, child)
        .into_iter()
        .flat_map(|copy| lab::members(state, copy.id));
    let is_gone = |name: &str| {
        definition(state, child).is_some_and(|definition| definition.server(name).is_none())
    };
    members
        .filter(|(name, _)| is_gone(name))
        .map(|(_, member)| member)
        .collect()
}
