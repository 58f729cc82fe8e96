//! Shows what closing a project would delete, and builds the command that does it.

use nube_present::text::cents;
use nube_proto::v1;
use nube_state::billing::{account, invoice};
use nube_state::command::CloseProject;
use nube_state::identity::child;
use nube_state::identity::project::{closure, contents};
use nube_state::{Command, Instance, Outcome, State};
use nube_types::{Nanos, OperationId, ProjectId};
use tonic::Status;

use crate::api::billing::budget::balance;
use crate::api::warning;
use crate::auth::Caller;
use crate::wire::{convert, status};

const NAMES_PER_KIND_MAX: usize = 20;

pub fn contents(state: &State, project: ProjectId) -> v1::ProjectContents {
    let shown = |holding: contents::Holding| v1::Holding {
        kind: holding.kind.word().to_owned(),
        count: holding.names.len() as u64,
        names: holding.names.into_iter().take(NAMES_PER_KIND_MAX).collect(),
    };
    let protected = closure::protected(state, project);
    let running = closure::running(state, project);
    v1::ProjectContents {
        holdings: contents::holdings(state, project)
            .into_iter()
            .map(shown)
            .collect(),
        protected_instances: protected
            .map(|instance| instance.name.to_string())
            .collect(),
        closure: running.map(|operation| convert::storage::operation(state, operation, false)),
    }
}

/// Builds the command that closes the caller's project. The request must repeat the project's name,
/// and confirms only the protected instances that it names.
pub fn command(
    state: &State,
    caller: &Caller,
    request: &v1::CloseProjectRequest,
) -> Result<Command, Status> {
    let project = caller.project;
    if child::parent_of(state, project).is_some_and(|parent| !caller.administers(state, parent)) {
        return Err(status::forbidden(
            "only an admin of its parent can close a child project",
        ));
    }
    let name = account::project_name(state, project);
    if request.name != name {
        let rule = format!("enter `{name}` to confirm that this project is deleted");
        return Err(status::invalid("name", rule));
    }
    let named = std::collections::BTreeSet::from_iter(&request.protected_instances);
    let is_confirmed = |instance: &&Instance| {
        named.contains(&instance.name.to_string()) || named.contains(&instance.id.to_string())
    };
    let confirmed = closure::protected(state, project).filter(is_confirmed);
    Ok(Command::CloseProject(CloseProject {
        operation: OperationId(rand::random()),
        project,
        confirmed: confirmed.map(|instance| instance.id).collect(),
    }))
}

/// Warns of money that either side still owes.
pub fn review(state: &State, outcome: &Outcome) {
    let Outcome::Made(digits) = outcome else {
        return;
    };
    let Some(operation) = state.operations.get(&OperationId(*digits)) else {
        return;
    };
    let currency = &state.prices.currency;
    let invoices = invoice::of_project(state, operation.project);
    let Nanos(unpaid) = invoices.map(|issued| invoice::open(state, issued)).sum();
    if unpaid > 0 {
        warning::add(format!(
            "invoices of {} {currency} are unpaid, and remain due",
            cents(unpaid)
        ));
    }
    let Nanos(left) = balance(state, &account::get_or_default(state, operation.project));
    if left > 0 {
        warning::add(format!(
            "{} {currency} of credit is left, which only the operator can pay back",
            cents(left)
        ));
    }
}
