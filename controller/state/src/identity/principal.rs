//! Principals (users and service accounts) and their roles. This module stores and bounds the
//! roles; the controller's authorization maps them to permissions.

pub mod removal;

use minicbor::{Decode, Encode};
use nube_types::limits::{PRINCIPALS_MAX, ROLES_PER_PRINCIPAL_MAX};
use nube_types::{Name, PrincipalId, ProjectId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::class::assistant;
use crate::identity::{access_key, project};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum PrincipalKind {
    #[n(0)]
    User,
    #[n(1)]
    Service,
}

/// A higher role includes the lower ones of its scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum AccessRole {
    /// Allows nothing by itself; see [`crate::identity::class::assistant`].
    #[n(4)]
    Assistant,
    /// Reads a project.
    #[n(0)]
    Viewer,
    /// Reads and changes a project.
    #[n(1)]
    Member,
    /// Operates the cluster and reads all projects. Valid only at cluster scope.
    #[n(2)]
    Operator,
    /// Also manages roles and keys. At cluster scope it allows everything.
    #[n(3)]
    Admin,
}

impl AccessRole {
    pub fn word(self) -> &'static str {
        match self {
            Self::Assistant => "assistant",
            Self::Viewer => "viewer",
            Self::Member => "member",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// Returns whether the role exists in this scope (`None`: the cluster).
    pub fn is_legal(self, project: Option<ProjectId>) -> bool {
        match self {
            Self::Assistant | Self::Viewer | Self::Member => project.is_some(),
            Self::Operator => project.is_none(),
            Self::Admin => true,
        }
    }
}

/// One role in one scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RoleBinding {
    /// `None` for the cluster.
    #[n(0)]
    pub project: Option<ProjectId>,
    #[n(1)]
    pub role: AccessRole,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Principal {
    #[n(0)]
    pub id: PrincipalId,
    /// The name is unique in the cluster.
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub kind: PrincipalKind,
    /// A principal has at most one role per scope.
    #[n(3)]
    pub roles: Vec<RoleBinding>,
    #[n(4)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(5)]
    pub revision: u64,
}

impl Record for Principal {
    type Key = PrincipalId;
    fn key(&self) -> PrincipalId {
        self.id
    }
}

impl crate::Resource for Principal {
    const KIND: Kind = Kind::Principal;
    fn project(&self) -> Option<ProjectId> {
        None
    }
    fn name(&self) -> &str {
        self.name.as_str()
    }
    fn revision(&self) -> u64 {
        self.revision
    }
}

impl Principal {
    /// Returns its keys in the index of projects' members.
    pub(crate) fn memberships(&self) -> impl Iterator<Item = (ProjectId, PrincipalId)> {
        let projects = self.roles.iter().filter_map(|binding| binding.project);
        projects.map(|project| (project, self.id))
    }

    /// The role bound to exactly this scope.
    pub fn role_at(&self, project: Option<ProjectId>) -> Option<AccessRole> {
        let bound = self.roles.iter().find(|binding| binding.project == project);
        bound.map(|binding| binding.role)
    }

    /// The effective role in a scope: a cluster admin is an admin everywhere, and a parent's admin
    /// in its children. A class's assistants have that role in its children.
    pub fn permissions_at(&self, state: &State, project: Option<ProjectId>) -> Option<AccessRole> {
        let parent = project.and_then(|project| crate::identity::child::parent_of(state, project));
        match [None, parent]
            .map(|scope| self.role_at(scope))
            .contains(&Some(AccessRole::Admin))
        {
            true => Some(AccessRole::Admin),
            false => self.role_at(project).or_else(|| {
                let assists = assistant::assists_with(state, self.id, project?);
                assists.then_some(AccessRole::Assistant)
            }),
        }
    }
}

/// Returns the principals that have a role of their own in the project, in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Principal> {
    let keys = (project, PrincipalId(0))..=(project, PrincipalId(u64::MAX));
    let members = state.derived.project_members.range(keys);
    members.filter_map(|(_, id)| state.principals.get(id))
}

pub fn by_name<'a>(state: &'a State, name: &str) -> Option<&'a Principal> {
    state
        .principals
        .iter()
        .find(|principal| principal.name.as_str() == name)
}

pub(crate) fn create(state: &mut State, command: &CreatePrincipal) -> Result<Outcome, Refusal> {
    resource::check_room("principals", state.principals.len(), PRINCIPALS_MAX)?;
    resource::check_name(state.principals.iter(), &command.name)?;
    resource::check_id::<crate::Principal>(state, &command.id)?;
    state.principals.put(Principal {
        id: command.id,
        name: command.name.clone(),
        kind: command.kind,
        roles: Vec::new(),
        created_at: state.time,
        revision: state.index,
    });
    Ok(Outcome::Principal(command.id))
}

pub fn check_legal(role: Option<AccessRole>, project: Option<ProjectId>) -> Result<(), Refusal> {
    if role.is_some_and(|role| !role.is_legal(project)) {
        let rule = "viewer, member or admin in a project; operator or admin in the cluster";
        return Err(Refusal::invalid("role", rule));
    }
    Ok(())
}

pub(crate) fn set_role(state: &mut State, command: &SetRole) -> Result<Outcome, Refusal> {
    if state
        .people
        .get(&command.principal)
        .is_some_and(|person| person.identity.is_some())
    {
        let why = "gets its roles from the identity provider; change its groups there";
        return Err(Refusal::blocked(Kind::Principal, command.principal, why));
    }
    let had_role = |project: &ProjectId| {
        let principal = state.principals.get(&command.principal);
        principal.is_some_and(|principal| principal.role_at(Some(*project)).is_some())
    };
    let left_project = command
        .project
        .filter(|project| command.role.is_none() && had_role(project));
    let outcome = bind(state, command)?;
    if let Some(project) = left_project {
        removal::Removal::plan(state, command.principal, project).carry_out(state, project);
    }
    Ok(outcome)
}

/// The addresses of the people who administer a project, or the cluster.
pub fn admin_addresses(state: &State, scope: Option<ProjectId>) -> Vec<String> {
    addresses(state, scope, AccessRole::Admin)
}

/// The addresses of the people who have at least this role of their own in a scope.
pub fn addresses(state: &State, scope: Option<ProjectId>, role: AccessRole) -> Vec<String> {
    let candidates = match scope {
        Some(project) => Vec::from_iter(of_project(state, project)),
        None => Vec::from_iter(state.principals.iter()),
    };
    candidates
        .into_iter()
        .filter(|principal| principal.role_at(scope) >= Some(role))
        .filter_map(|principal| state.people.get(&principal.id))
        .filter(|person| {
            !person.email.is_empty()
                && !crate::identity::person::is_removed_by_provider(state, person.id)
        })
        .map(|person| person.email.clone())
        .collect()
}

/// Sets or removes a role. Unlike [`set_role`], it also serves people of an identity provider.
pub(crate) fn bind(state: &mut State, command: &SetRole) -> Result<Outcome, Refusal> {
    let mut principal = resource::get::<Principal>(state, &command.principal)?.clone();
    if let Some(id) = command.project {
        project::find(state, id)?;
    }
    check_legal(command.role, command.project)?;
    principal
        .roles
        .retain(|binding| binding.project != command.project);
    if let Some(role) = command.role {
        resource::check_room(
            "roles per principal",
            principal.roles.len(),
            ROLES_PER_PRINCIPAL_MAX,
        )?;
        let project = command.project;
        principal.roles.push(RoleBinding { project, role });
        principal.roles.sort_by_key(|binding| binding.project);
        crate::identity::invitation::close_lapsed(state, principal.id);
    }
    let membership = command.project.zip(Some(principal.id));
    let members = &mut state.derived.project_members;
    crate::storage::volume::mark(members, membership, command.role.is_some());
    principal.revision = state.index;
    state.principals.put(principal);
    Ok(Outcome::Principal(command.principal))
}

pub(crate) fn delete(state: &mut State, id: PrincipalId) -> Result<Outcome, Refusal> {
    let principal = resource::get::<Principal>(state, &id)?;
    for membership in Vec::from_iter(principal.memberships()) {
        state.derived.project_members.remove(&membership);
    }
    forget(state, id);
    Ok(Outcome::Done)
}

fn forget(state: &mut State, id: PrincipalId) {
    access_key::forget_principal(state, id);
    state.people.remove(&id);
    state.principals.remove(&id);
}

/// Ends a member's role in a project with all that it has opened, and the account if that has no
/// other role.
pub(crate) fn expel(state: &mut State, id: PrincipalId, project: ProjectId) {
    let Some(mut member) = state.principals.get(&id).cloned() else {
        return;
    };
    member
        .roles
        .retain(|binding| binding.project != Some(project));
    member.revision = state.index;
    let has_other_role = !member.roles.is_empty();
    state.derived.project_members.remove(&(project, id));
    state.principals.put(member);
    removal::Removal::plan(state, id, project).carry_out(state, project);
    if !has_other_role {
        forget(state, id);
    }
}

/// Removes the role bindings of a deleted project.
pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    let ids = Vec::from_iter(of_project(state, project).map(|principal| principal.id));
    let index = state.index;
    for id in ids {
        state.derived.project_members.remove(&(project, id));
        state.principals.update(&id, |principal| {
            principal
                .roles
                .retain(|binding| binding.project != Some(project));
            principal.revision = index;
        });
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreatePrincipal {
    /// The proposer generates the id.
    #[n(0)]
    pub id: PrincipalId,
    /// The name is unique in the cluster.
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub kind: PrincipalKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetRole {
    #[n(0)]
    pub principal: PrincipalId,
    /// The scope; `None` for the cluster.
    #[n(1)]
    pub project: Option<ProjectId>,
    /// `None` removes the role.
    #[n(2)]
    pub role: Option<AccessRole>,
}

pub(crate) fn note_create(_: &State, command: &CreatePrincipal) -> Note {
    Note::new(
        "principal.create",
        Kind::Principal,
        command.id,
        &command.name,
    )
}

pub(crate) fn note_role(state: &State, command: &SetRole) -> Note {
    Note::about::<Principal>("principal.role", state, &command.principal)
        .in_project(command.project)
        .detail(command.role.map_or("role taken", |role| role.word()))
}

pub(crate) fn note_delete(state: &State, id: PrincipalId) -> Note {
    Note::about::<Principal>("principal.delete", state, &id)
}
