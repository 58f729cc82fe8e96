//! Proof that a caller's right to something was checked.
//!
//! Only the checks in this file and the layer make a [`Permit`]. What a right opens
//! asks for one: the first answer to a repeated request, and every secret that is
//! derived from a request. So no handler can look up or derive first and ask
//! afterwards.

use std::ops::Deref;

use nube_state::{AccessKey, AccessRole};
use nube_types::{PrincipalId, ProjectId};
use tonic::{Request, Status};

use super::{Caller, Rule};
use crate::wire::status;

/// A caller who may make the change that he asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit(Caller);

impl Deref for Permit {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.0
    }
}

impl Permit {
    /// Of a caller whom the method's own rule has let in. Where everybody who is
    /// somebody may call, that proves nothing, and the handler has to ask one of the
    /// checks below.
    pub(super) fn by_rule(caller: &Caller, rule: Rule) -> Option<Self> {
        matches!(rule, Rule::Project(_) | Rule::Context(_)).then(|| Self(caller.clone()))
    }

    /// Who it is, for streams that look again whether he may.
    #[must_use]
    pub fn caller(&self) -> Caller {
        self.0.clone()
    }
}

/// The permit that the layer has left with a request.
pub fn permit<T>(request: &Request<T>) -> Result<Permit, Status> {
    let permit = request.extensions().get::<Permit>().cloned();
    permit.ok_or_else(|| status::unauthenticated("no permit"))
}

/// What a call may do with access keys: it acts in the place that it came in for,
/// and no further than its role there. An admin of the cell acts everywhere.
pub struct KeyPermissions<'a>(&'a Caller);

impl<'a> KeyPermissions<'a> {
    /// Of a caller who is somebody.
    #[must_use]
    pub fn of(caller: &'a Caller) -> Self {
        Self(caller)
    }

    /// Absent: the cell.
    fn place(&self) -> Option<ProjectId> {
        self.0.cell_role.is_none().then_some(self.0.project)
    }

    fn role(&self) -> Option<AccessRole> {
        self.0.cell_role.or(self.0.project_role)
    }

    /// One's own keys of this place; an admin sees everybody's here.
    #[must_use]
    pub fn sees(&self, key: &AccessKey) -> bool {
        let own = self.0.principal == Some(key.principal);
        self.0.is_cluster_admin()
            || key.project == self.place() && (own || self.role() == Some(AccessRole::Admin))
    }

    /// A stolen read-only key must not lock its owner out. `key` is absent when there
    /// is none of that id, or none that the caller sees: there is nothing to protect,
    /// and a repeated request must get its first answer.
    pub fn ends(&self, key: Option<&AccessKey>) -> Result<Permit, Status> {
        let is_greater = |key: &AccessKey| self.role() < Some(key.role);
        if !self.0.is_cluster_admin() && key.is_some_and(is_greater) {
            let text = "this key has a greater role than the one that you call with";
            return Err(status::forbidden(text));
        }
        Ok(Permit(self.0.clone()))
    }

    /// Nobody makes keys in somebody else's name but an admin of the cell: a
    /// project's admin would act as that person, in the audit and elsewhere.
    pub fn makes(
        &self,
        whose: PrincipalId,
        place: Option<ProjectId>,
        role: AccessRole,
    ) -> Result<Permit, Status> {
        let own = self.0.principal == Some(whose) && self.place() == place;
        if self.0.is_cluster_admin() || own && self.role() >= Some(role) {
            return Ok(Permit(self.0.clone()));
        }
        let text = "you may make keys for yourself, in the place of the key that you call with and \
                    with no greater role; keys for others are made by an admin of the cell";
        Err(status::forbidden(text))
    }
}
