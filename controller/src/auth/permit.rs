//! Proof that a caller's permission was checked.
//!
//! Only the layer and the checks in this file create a [`Permit`]. Returning the stored outcome of
//! a request and deriving a secret both require one, so a handler cannot do either before it has
//! authorized the caller.

use std::ops::Deref;

use nube_state::identity::person::change::ChangePerson;
use nube_state::{AccessKey, AccessRole, Command};
use nube_types::{AccessKeyId, PrincipalId, ProjectId};
use tonic::{Request, Status};

use super::{Caller, Rule};
use crate::wire::status;

/// A caller that is authorized to make the requested change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit {
    caller: Caller,
}

impl Deref for Permit {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl Permit {
    /// A permit for a caller that passed a project or cluster rule. Other rules give none, and the
    /// handler must use [`KeyPermissions`].
    pub(super) fn by_rule(caller: &Caller, rule: Rule) -> Option<Self> {
        matches!(
            rule,
            Rule::Project(_) | Rule::Assisted(..) | Rule::Cluster(_)
        )
        .then(|| Self {
            caller: caller.clone(),
        })
    }

    /// Returns a permit for work in the background, which needs the role but outlasts a logout.
    pub fn detached(&self) -> Self {
        let caller = Caller {
            session: None,
            login: None,
            ..self.caller()
        };
        Self { caller }
    }

    /// Authorizes a change to the caller's own person. Also returns the person and the login.
    pub fn of_login(caller: &Caller) -> Result<(Self, PrincipalId, u64), Status> {
        let text = "this needs a person's login, not an access key or a certificate";
        let (person, login) = caller
            .principal
            .zip(caller.login)
            .ok_or_else(|| status::precondition("NO_LOGIN", text.to_owned()))?;
        Ok((
            Self {
                caller: caller.clone(),
            },
            person,
            login,
        ))
    }

    /// The caller, for streams that check its permission again.
    pub fn caller(&self) -> Caller {
        self.caller.clone()
    }
}

/// The permit that the layer attached to a request.
pub fn permit<T>(request: &Request<T>) -> Result<Permit, Status> {
    let permit = request.extensions().get::<Permit>().cloned();
    permit.ok_or_else(|| status::unauthenticated("no permit"))
}

/// Permissions on access keys. A caller acts only in the scope of its own key, and up to its role
/// there. A cluster admin acts in every scope.
pub struct KeyPermissions<'a> {
    caller: &'a Caller,
}

impl<'a> KeyPermissions<'a> {
    pub fn new(caller: &'a Caller) -> Self {
        Self { caller }
    }

    fn permit(&self) -> Permit {
        Permit {
            caller: self.caller.clone(),
        }
    }

    /// Returns the caller's role in a project, or for `None` in the cluster. A cluster-wide key has
    /// no role in a project here, whereas a person's login has both kinds at once.
    fn role(&self, scope: Option<ProjectId>) -> Option<AccessRole> {
        match scope {
            None => self.caller.cell_role,
            Some(project) => {
                let is_cluster_key = self.caller.cell_role.is_some() && self.caller.login.is_none();
                let applies = project == self.caller.project && !is_cluster_key;
                self.caller.project_role.filter(|_| applies)
            }
        }
    }

    /// A caller sees its own keys in its scope. An admin sees all keys in that scope.
    pub fn sees(&self, key: &AccessKey) -> bool {
        let is_own = self.caller.principal == Some(key.principal);
        self.caller.is_cluster_admin()
            || self
                .role(key.project)
                .is_some_and(|role| is_own || role == AccessRole::Admin)
    }

    /// Authorizes deleting a key. A stolen read-only key must not be able to lock its owner out.
    /// `key` is `None` if it does not exist or is not visible. That is allowed, so that a retry
    /// gets its stored outcome.
    pub fn ends(&self, key: Option<&AccessKey>) -> Result<Permit, Status> {
        let is_greater = |key: &AccessKey| self.role(key.project) < Some(key.role);
        if !self.caller.is_cluster_admin() && key.is_some_and(is_greater) {
            let text = "this key has a greater role than the one that you call with";
            return Err(status::forbidden(text));
        }
        Ok(self.permit())
    }

    /// Authorizes ending the caller's own session, and returns the command that does so.
    pub fn logs_out(&self) -> Result<(Permit, Command), Status> {
        if let Ok((permit, person, login)) = Permit::of_login(self.caller) {
            return Ok((
                permit,
                Command::ChangePerson(person, ChangePerson::LogOut(login)),
            ));
        }
        let Some((key, session)) = self.caller.access_key.zip(self.caller.session) else {
            let text = "only a session token can be logged out".to_owned();
            return Err(status::precondition("NO_SESSION", text));
        };
        Ok((self.permit(), Command::EndSession(key, session)))
    }

    /// Authorizes reading a key's secret for AWS clients. A login or a session token may not,
    /// because the secret would outlive it.
    pub fn signs(&self, key: Option<AccessKeyId>) -> Result<Permit, Status> {
        let is_calling_key = key.is_some() && key == self.caller.access_key;
        let is_allowed = self.caller.is_cluster_admin() || is_calling_key;
        if is_allowed && !self.caller.can_log_out() {
            return Ok(self.permit());
        }
        let text = "you get AWS credentials only for the access key that you call with, and not \
                    with a login or a session token; a cluster admin gets them for any key";
        Err(status::forbidden(text))
    }

    /// Authorizes replacing a key, which reveals the new secret. `key` is as for [`Self::ends`].
    pub fn rotates(&self, key: Option<&AccessKey>, is_of_service: bool) -> Result<Permit, Status> {
        let is_own = key.is_none_or(|key| self.caller.principal == Some(key.principal));
        if !is_own && !is_of_service && !self.caller.is_cluster_admin() {
            return Err(status::forbidden(
                "this key is another user's; delete it, or let its owner rotate it",
            ));
        }
        self.ends(key)
    }

    /// Authorizes creating a key. Only a cluster admin may do so for another principal, because a
    /// project admin could otherwise impersonate that principal.
    pub fn makes(
        &self,
        principal: PrincipalId,
        scope: Option<ProjectId>,
        role: AccessRole,
    ) -> Result<Permit, Status> {
        let is_own = self.caller.principal == Some(principal);
        let is_within_role = self.role(scope) >= Some(role);
        if self.caller.is_cluster_admin() || (is_own && is_within_role) {
            return Ok(self.permit());
        }
        let text = "you can create keys only for yourself, in the scope of the key that you call \
                    with and with no greater role; only a cluster admin can create keys for others";
        Err(status::forbidden(text))
    }
}
