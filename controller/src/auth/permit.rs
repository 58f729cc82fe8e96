//! Proof that a caller's permission was checked.
//!
//! Only the layer and the checks in this file create a [`Permit`]. Returning the stored outcome of
//! a request and deriving a secret both require one, so a handler cannot do either before it has
//! authorized the caller.

use std::ops::Deref;

use nube_state::{AccessKey, AccessRole, Command};
use nube_types::{AccessKeyId, PrincipalId, ProjectId};
use tonic::{Request, Status};

use super::{Caller, Rule};
use crate::wire::status;

/// A caller that is authorized to make the requested change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit(Caller);

impl Deref for Permit {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.0
    }
}

impl Permit {
    /// A permit for a caller that passed a project or cluster rule. Other rules give none, and the
    /// handler must use [`KeyPermissions`].
    pub(super) fn by_rule(caller: &Caller, rule: Rule) -> Option<Self> {
        matches!(rule, Rule::Project(_) | Rule::Cluster(_)).then(|| Self(caller.clone()))
    }

    /// The caller, for streams that check its permission again.
    pub fn caller(&self) -> Caller {
        self.0.clone()
    }
}

/// The permit that the layer attached to a request.
pub fn permit<T>(request: &Request<T>) -> Result<Permit, Status> {
    let permit = request.extensions().get::<Permit>().cloned();
    permit.ok_or_else(|| status::unauthenticated("no permit"))
}

/// Permissions on access keys. A caller acts only in the scope of its own key, and up to its role
/// there. A cluster admin acts in every scope.
pub struct KeyPermissions<'a>(&'a Caller);

impl<'a> KeyPermissions<'a> {
    pub fn of(caller: &'a Caller) -> Self {
        Self(caller)
    }

    /// The caller's scope: a project, or `None` for the cluster.
    fn place(&self) -> Option<ProjectId> {
        self.0.cell_role.is_none().then_some(self.0.project)
    }

    fn role(&self) -> Option<AccessRole> {
        self.0.cell_role.or(self.0.project_role)
    }

    /// A caller sees its own keys in its scope. An admin sees all keys in that scope.
    pub fn sees(&self, key: &AccessKey) -> bool {
        let own = self.0.principal == Some(key.principal);
        self.0.is_cluster_admin()
            || key.project == self.place() && (own || self.role() == Some(AccessRole::Admin))
    }

    /// Authorizes deleting a key. A stolen read-only key must not be able to lock its owner out.
    /// `key` is `None` if it does not exist or is not visible. That is allowed, so that a retry
    /// gets its stored outcome.
    pub fn ends(&self, key: Option<&AccessKey>) -> Result<Permit, Status> {
        let is_greater = |key: &AccessKey| self.role() < Some(key.role);
        if !self.0.is_cluster_admin() && key.is_some_and(is_greater) {
            let text = "this key has a greater role than the one that you call with";
            return Err(status::forbidden(text));
        }
        Ok(Permit(self.0.clone()))
    }

    /// Authorizes ending the caller's own session, and returns the command that does so.
    pub fn logs_out(&self) -> Result<(Permit, Command), Status> {
        let Some((key, session)) = self.0.access_key.zip(self.0.session) else {
            let text = "only a session token can be logged out".to_owned();
            return Err(status::precondition("NO_SESSION", text));
        };
        Ok((Permit(self.0.clone()), Command::EndSession(key, session)))
    }

    /// Authorizes reading a key's secret for AWS clients. It would outlive a session.
    pub fn signs(&self, key: Option<AccessKeyId>) -> Result<Permit, Status> {
        let is_allowed = self.0.is_cluster_admin() || key.is_some() && key == self.0.access_key;
        if is_allowed && self.0.session.is_none() {
            return Ok(Permit(self.0.clone()));
        }
        let text = "you get AWS credentials only for the access key that you call with, and not \
                    with a session token; a cluster admin gets them for any key";
        Err(status::forbidden(text))
    }

    /// Authorizes creating a key. Only a cluster admin may do so for another principal, because a
    /// project admin could otherwise impersonate that principal.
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
        let text = "you can create keys only for yourself, in the scope of the key that you call \
                    with and with no greater role; only a cluster admin can create keys for others";
        Err(status::forbidden(text))
    }
}
