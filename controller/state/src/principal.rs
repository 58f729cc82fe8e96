//! Principals: people and programs, and what each may do where. The one place
//! that turns roles into rights is the controller's `authorise`; here roles are
//! kept, bounded and unique.

use minicbor::{Decode, Encode};
use nube_types::limits::{PRINCIPALS_MAX, ROLES_PER_PRINCIPAL_MAX};
use nube_types::{Name, PrincipalId, ProjectId, TimestampMs};

use crate::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::table::Record;
use crate::{access_key, project, resource};

/// A person or a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum PrincipalKind {
    /// A person.
    #[n(0)]
    User,
    /// A program.
    #[n(1)]
    Service,
}

/// What one may do; a greater one includes the lesser ones of its scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum AccessRole {
    /// Reads a project.
    #[n(0)]
    Viewer,
    /// Also changes it.
    #[n(1)]
    Member,
    /// Runs the cell; reads all projects. Legal for the cell only.
    #[n(2)]
    Operator,
    /// Also its people and keys; for the cell: everything.
    #[n(3)]
    Admin,
}

impl AccessRole {
    /// As people read it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Member => "member",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// It has a meaning in a project, or in the cell.
    #[must_use]
    pub fn is_legal(self, project: Option<ProjectId>) -> bool {
        match self {
            Self::Viewer | Self::Member => project.is_some(),
            Self::Operator => project.is_none(),
            Self::Admin => true,
        }
    }
}

/// One role in one place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RoleBinding {
    /// Absent: the cell.
    #[n(0)]
    pub project: Option<ProjectId>,
    /// The role.
    #[n(1)]
    pub role: AccessRole,
}

/// Someone who acts.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Principal {
    /// Its id.
    #[n(0)]
    pub id: PrincipalId,
    /// Unique in the cell.
    #[n(1)]
    pub name: Name,
    /// Person or program.
    #[n(2)]
    pub kind: PrincipalKind,
    /// At most one per place.
    #[n(3)]
    pub roles: Vec<RoleBinding>,
    /// When it was made.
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
    /// The role bound to exactly this place.
    #[must_use]
    pub fn role_at(&self, project: Option<ProjectId>) -> Option<AccessRole> {
        let bound = self.roles.iter().find(|b| b.project == project);
        bound.map(|binding| binding.role)
    }

    /// What it may do there: an admin of the cell is admin everywhere.
    #[must_use]
    pub fn permissions_at(&self, project: Option<ProjectId>) -> Option<AccessRole> {
        match self.role_at(None) {
            Some(AccessRole::Admin) => Some(AccessRole::Admin),
            _ => self.role_at(project),
        }
    }
}

/// By name.
#[must_use]
pub fn by_name<'a>(state: &'a State, name: &str) -> Option<&'a Principal> {
    state.principals.iter().find(|p| p.name.as_str() == name)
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

pub(crate) fn set_role(state: &mut State, command: &SetRole) -> Result<Outcome, Refusal> {
    let mut principal = resource::get::<Principal>(state, &command.principal)?.clone();
    if let Some(id) = command.project {
        project::find(state, id)?;
    }
    if command
        .role
        .is_some_and(|role| !role.is_legal(command.project))
    {
        return Err(Refusal::Invalid {
            field: "role".to_owned(),
            rule: "viewer, member or admin in a project; operator or admin in the cell".to_owned(),
        });
    }
    principal.roles.retain(|b| b.project != command.project);
    if let Some(role) = command.role {
        resource::check_room(
            "roles per principal",
            principal.roles.len(),
            ROLES_PER_PRINCIPAL_MAX,
        )?;
        let project = command.project;
        principal.roles.push(RoleBinding { project, role });
        principal.roles.sort_by_key(|binding| binding.project);
    }
    principal.revision = state.index;
    state.principals.put(principal);
    Ok(Outcome::Principal(command.principal))
}

pub(crate) fn delete(state: &mut State, id: PrincipalId) -> Result<Outcome, Refusal> {
    resource::get::<Principal>(state, &id)?;
    access_key::forget_principal(state, id);
    state.principals.remove(&id);
    Ok(Outcome::Done)
}

/// A project is gone: so are the roles in it.
pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    let bound = |p: &&Principal| p.role_at(Some(project)).is_some();
    let ids: Vec<PrincipalId> = state
        .principals
        .iter()
        .filter(bound)
        .map(|p| p.id)
        .collect();
    let index = state.index;
    for id in ids {
        state.principals.update(&id, |principal| {
            principal.roles.retain(|b| b.project != Some(project));
            principal.revision = index;
        });
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreatePrincipal {
    /// Drawn by the proposer.
    #[n(0)]
    pub id: PrincipalId,
    /// Unique in the cell.
    #[n(1)]
    pub name: Name,
    /// Person or program.
    #[n(2)]
    pub kind: PrincipalKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetRole {
    /// Whose.
    #[n(0)]
    pub principal: PrincipalId,
    /// Where; absent: the cell.
    #[n(1)]
    pub project: Option<ProjectId>,
    /// Absent: none any more.
    #[n(2)]
    pub role: Option<AccessRole>,
}

pub(crate) fn note_create(_: &State, c: &CreatePrincipal) -> Note {
    Note::new("principal.create", Kind::Principal, c.id, &c.name)
}

pub(crate) fn note_role(state: &State, c: &SetRole) -> Note {
    Note::about::<Principal>("principal.role", state, &c.principal)
        .of(c.project)
        .saying(c.role.map_or("role taken", |role| role.word()))
}

pub(crate) fn note_delete(state: &State, id: PrincipalId) -> Note {
    Note::about::<Principal>("principal.delete", state, &id)
}
