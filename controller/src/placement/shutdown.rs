//! A sleeping VM is woken for a clean shutdown, and loses its power when the grace period ends. Without
//! room it cannot wake, so such a stop would discard its memory and its unwritten data.

use nube_state::command::PowerAction;
use nube_state::compute::lab::{self, change::LabEdit};
use nube_state::compute::room::grant;
use nube_state::{Command, DesiredState, Instance, State};
use tonic::Status;

use crate::wire::status;

pub fn cannot_wake(state: &State, instance: &Instance) -> bool {
    let own_host = state.nodes.get(&instance.node);
    instance.desired == DesiredState::Running
        && instance.sleeps_without_room()
        && own_host.is_some_and(|host| host.reachable && !grant::has_room(state, host, instance))
}

/// Refuses a client's request for a clean shutdown that would end in a power cut.
pub fn check(state: &State, command: &Command) -> Result<(), Status> {
    let (project, stopping) = match command {
        Command::ChangeInstance(change) if change.action == PowerAction::Stop && !change.force => (
            change.project,
            Vec::from_iter(state.instances.get(&change.instance)),
        ),
        Command::ChangeLab(change) if change.change == LabEdit::Stop => {
            let members = lab::members(state, change.id).into_iter();
            (change.project, members.map(|(_, member)| member).collect())
        }
        _ => return Ok(()),
    };
    let mut own = stopping
        .into_iter()
        .filter(|instance| instance.project == project);
    let Some(instance) = own.find(|instance| cannot_wake(state, instance)) else {
        return Ok(());
    };
    let name = &instance.name;
    let text = format!(
        "`{name}` sleeps, and its host has no room to wake it for a clean shutdown; stop it once \
         `cloudctl wake {name}` has succeeded, or discard its memory with `cloudctl stop {name} --force`"
    );
    Err(status::precondition("CONFLICT", text))
}
