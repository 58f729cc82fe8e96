//! The roles of a person's login. Unlike an access key, it has all of them.

use nube_state::identity::child;
use nube_state::identity::class::assistant;
use nube_state::{AccessRole, Principal, State};
use nube_types::{PrincipalId, ProjectId};

use super::{Assisting, Caller, Denied, LOGIN_ENDED, Rule, find_project};

/// Returns the principal's role in a project. Any cluster role makes it at least a viewer.
fn role_in(state: &State, principal: &Principal, project: ProjectId) -> Option<AccessRole> {
    let as_operator = principal.role_at(None).map(|_| AccessRole::Viewer);
    principal
        .permissions_at(state, Some(project))
        .max(as_operator)
}

fn assists(state: &State, id: PrincipalId, project: ProjectId, place: Assisting) -> bool {
    match place {
        Assisting::InParent => assistant::classes(state, id, project).next().is_some(),
        Assisting::InChild => assistant::assists_with(state, id, project),
    }
}

/// Returns the project of a person's calls that name none.
pub fn default_project(state: &State, id: PrincipalId) -> Option<ProjectId> {
    let principal = state.principals.get(&id)?;
    let home = state
        .people
        .get(&id)?
        .home
        .filter(|project| principal.role_at(Some(*project)).is_some());
    // Any parent can give a person a seat, which must not displace the person's own project.
    let projects = || principal.roles.iter().filter_map(|binding| binding.project);
    let first = projects().find(|project| child::parent_of(state, *project).is_none());
    let cluster_default = principal
        .role_at(None)
        .and(state.cluster)
        .map(|cluster| cluster.default_project);
    home.or(first).or(cluster_default).or(projects().next())
}

/// Verifies a login, and fills in `caller` with its person, project and roles.
pub(super) fn identify(
    state: &State,
    id: PrincipalId,
    login: u64,
    rule: Rule,
    requested_project: Option<&str>,
    caller: &mut Caller,
) -> Result<(), Denied> {
    let is_open = state
        .people
        .get(&id)
        .is_some_and(|person| person.login(state, login).is_some());
    let account = state
        .principals
        .get(&id)
        .zip(default_project(state, id))
        .filter(|_| is_open);
    let (principal, default) = account.ok_or(Denied::Unauthenticated(LOGIN_ENDED))?;
    caller.project = match requested_project.filter(|text| !text.is_empty()) {
        None => default,
        Some(text) => {
            let accessible = find_project(state, text)
                .filter(|project| role_in(state, principal, project.id).is_some());
            accessible
                .ok_or_else(|| Denied::NoProject(text.to_owned()))?
                .id
        }
    };
    caller.actor = format!("user/{}", principal.name);
    caller.principal = Some(id);
    caller.login = Some(login);
    caller.cell_role = principal.role_at(None);
    caller.project_role = role_in(state, principal, caller.project);
    if let Rule::Assisted(needed, place) = rule
        && caller.project_role < Some(needed)
        && assists(state, id, caller.project, place)
    {
        caller.assisting = Some(place);
    }
    // Handlers let a caller with a cluster role act in any project with its role in this one. So a
    // call that needs more than a viewer drops the cluster role, unless that role is admin.
    if !caller.is_cluster_admin()
        && matches!(rule, Rule::Project(needed) | Rule::Assisted(needed, _) if needed > AccessRole::Viewer)
    {
        caller.cell_role = None;
    }
    Ok(())
}

/// Returns whether the person is confirmed, and still has the caller's login and roles.
pub(super) fn is_still_valid(state: &State, id: PrincipalId, caller: &Caller) -> bool {
    let Some(person) = state.people.get(&id) else {
        return false;
    };
    let Some(principal) = state.principals.get(&id) else {
        return false;
    };
    !person.is_unconfirmed(state)
        && caller
            .login
            .is_none_or(|login| person.login(state, login).is_some())
        && principal.role_at(None) >= caller.cell_role
        && role_in(state, principal, caller.project) >= caller.project_role
        && caller
            .assisting
            .is_none_or(|place| assists(state, id, caller.project, place))
}
