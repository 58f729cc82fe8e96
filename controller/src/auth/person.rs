//! The roles of a person's login. Unlike an access key, it has all of them.

use nube_state::{AccessRole, Principal, State};
use nube_types::{PrincipalId, ProjectId};

use super::{Caller, Denied, LOGIN_ENDED, Rule, find_project};

fn role_in(principal: &Principal, project: ProjectId) -> Option<AccessRole> {
    principal
        .permissions_at(Some(project))
        .or(principal.role_at(None).map(|_| AccessRole::Viewer))
}

/// The project of calls that name none.
pub fn default_project(state: &State, id: PrincipalId) -> Option<ProjectId> {
    let principal = state.principals.get(&id)?;
    let home = state
        .people
        .get(&id)?
        .home
        .filter(|it| principal.role_at(Some(*it)).is_some());
    let first = principal.roles.iter().find_map(|it| it.project);
    home.or(first).or(principal
        .role_at(None)
        .and(state.cluster)
        .map(|it| it.default_project))
}

pub(super) fn identify(
    state: &State,
    (id, login): (PrincipalId, u64),
    (rule, wanted): (Rule, Option<&str>),
    caller: &mut Caller,
) -> Result<(), Denied> {
    let is_open = state
        .people
        .get(&id)
        .is_some_and(|it| it.login(state, login).is_some());
    let found = state
        .principals
        .get(&id)
        .zip(default_project(state, id))
        .filter(|_| is_open);
    let (principal, default) = found.ok_or(Denied::Unauthenticated(LOGIN_ENDED))?;
    caller.project = match wanted.filter(|it| !it.is_empty()) {
        None => default,
        Some(text) => {
            let own = find_project(state, text).filter(|it| role_in(principal, it.id).is_some());
            own.ok_or_else(|| Denied::NoProject(text.to_owned()))?.id
        }
    };
    caller.actor = format!("user/{}", principal.name);
    (caller.principal, caller.login) = (Some(id), Some(login));
    (caller.cell_role, caller.project_role) =
        (principal.role_at(None), role_in(principal, caller.project));
    // Handlers let a caller that sees all projects act in any of them with its role in this one.
    if !caller.is_cluster_admin() && matches!(rule, Rule::Project(it) if it > AccessRole::Viewer) {
        caller.cell_role = None;
    }
    Ok(())
}

pub(super) fn still_holds(state: &State, id: PrincipalId, caller: &Caller) -> bool {
    state
        .people
        .get(&id)
        .zip(state.principals.get(&id))
        .is_some_and(|(person, principal)| {
            !person.is_unconfirmed(state)
                && caller
                    .login
                    .is_none_or(|it| person.login(state, it).is_some())
                && principal.role_at(None) >= caller.cell_role
                && role_in(principal, caller.project) >= caller.project_role
        })
}
