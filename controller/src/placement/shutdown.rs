//! Refuses the shutdowns that would lose data unasked.
//!
//! A sleeping VM is woken for a clean shutdown, and loses its power when the grace period ends. Without
//! room it cannot wake, so such a stop would discard its memory and its unwritten data.

use nube_state::command::PowerAction;
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::lab::{self, change::LabEdit};
use nube_state::compute::room::grant;
use nube_state::{Command, DesiredState, Instance, State};
use nube_types::{InstanceId, NodeId};
use tonic::Status;

use super::deleted_files;
use crate::wire::status;

pub fn cannot_wake(state: &State, instance: &Instance) -> bool {
    let own_host = state.nodes.get(&instance.node);
    instance.desired == DesiredState::Running
        && instance.sleeps_without_room()
        && own_host.is_some_and(|host| host.reachable && !grant::has_room(state, host, instance))
}

/// Returns the caller's instances that the command stops without force.
fn stopped_by<'a>(state: &'a State, command: &Command) -> Vec<&'a Instance> {
    let (project, mut stopping) = match command {
        Command::ChangeInstance(change) if change.action == PowerAction::Stop && !change.force => (
            change.project,
            Vec::from_iter(state.instances.get(&change.instance)),
        ),
        Command::ChangeLab(change) if change.change == LabEdit::Stop => {
            let members = lab::members(state, change.id).into_iter();
            (change.project, members.map(|(_, member)| member).collect())
        }
        _ => return Vec::new(),
    };
    stopping.retain(|instance| instance.project == project);
    stopping
}

/// Returns the caller's instance that the command reboots without force, or puts to sleep.
fn interrupted_by<'a>(state: &'a State, command: &Command) -> Option<&'a Instance> {
    let (project, id) = match command {
        Command::ChangeInstance(change)
            if change.action == PowerAction::Reboot && !change.force =>
        {
            (change.project, change.instance)
        }
        Command::RequestSleep(project, id, request) if *request != Request::Wake => (*project, *id),
        _ => return None,
    };
    state
        .instances
        .get(&id)
        .filter(|instance| instance.project == project)
}

/// Refuses a client's request that would end in a power cut, or would close a deleted file.
pub fn check(
    state: &State,
    command: &Command,
    on_deleted_files: impl Fn(NodeId) -> Vec<InstanceId>,
) -> Result<(), Status> {
    let stopping = stopped_by(state, command);
    if let Some(instance) = stopping
        .iter()
        .find(|instance| cannot_wake(state, instance))
    {
        let name = &instance.name;
        let text = format!(
            "`{name}` sleeps, and its host has no room to wake it for a clean shutdown; stop it once \
             `cloudctl wake {name}` has succeeded, or discard its memory with `cloudctl stop {name} --force`"
        );
        return Err(status::precondition("CONFLICT", text));
    }
    for instance in stopping.into_iter().chain(interrupted_by(state, command)) {
        let users = deleted_files::users(state, instance.node, &on_deleted_files(instance.node));
        if users.iter().any(|user| user.id == instance.id) {
            let name = &instance.name;
            let text = format!(
                "`{name}` runs on a disk whose file was deleted on its host, and a stop loses that data \
                 if the host has no room for it; copy the data out, and then run `cloudctl stop {name} --force`"
            );
            return Err(status::precondition("CONFLICT", text));
        }
    }
    Ok(())
}
