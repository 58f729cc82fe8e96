//! Authentication and authorization. Every call passes through here before it reaches a service.
//! The certificate or access key determines the caller and its roles, and the method's rule
//! decides. A method without a rule is rejected.

pub mod authority;
pub mod identity;
pub mod password;
mod permit;
pub mod person;
pub mod pki;
mod rate;
pub mod renew;
mod rules;
pub mod secret;
pub mod session;
pub mod tls;
pub mod token;
pub mod totp;
pub mod visit;

use nube_state::identity::class::{assistant, exam};
use nube_state::identity::session::Session;
use nube_state::identity::{access_key, child, project};
use nube_state::{AccessRole, Kind, PrincipalKind, Project, State};
use nube_types::{AccessKeyId, Name, PrincipalId, ProjectId};
use sha2::{Digest, Sha256};
use tonic::{Request, Status};

use self::identity::{Identity, Role};
use crate::wire::status;

pub use permit::{KeyPermissions, Permit, permit};
pub use rate::Rates;
pub use rules::{Assisting, Rule};

/// Metadata that names the project of a call.
pub const PROJECT_METADATA: &str = "x-nube-project";
/// Precedes the id and the secret in a token.
pub const TOKEN_PREFIX: &str = "nube1.";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// As in the audit log: `user/alice`, `operator/admin`.
    pub actor: String,
    /// The caller's IP address.
    pub source: Option<String>,
    /// `None` for a certificate or a person's login.
    pub access_key: Option<AccessKeyId>,
    /// Set if a session token stands for `access_key`.
    pub session: Option<Session>,
    /// The id of the login, if `principal` is a person who uses one.
    pub login: Option<u64>,
    /// The number of the operator certificate, if one was used.
    pub certificate: Option<u64>,
    pub principal: Option<PrincipalId>,
    pub cell_role: Option<AccessRole>,
    /// The project that the call applies to.
    pub project: ProjectId,
    /// The role in `project`.
    pub project_role: Option<AccessRole>,
    /// Set if the role does not suffice for the call, but the caller is one of a class's assistants.
    pub assisting: Option<Assisting>,
}

impl Caller {
    /// Only cluster roles may see the names and details of hosts.
    pub fn sees_hosts(&self) -> bool {
        self.is_operator()
    }

    /// Other projects, their principals, prices and invoices.
    pub fn sees_all_projects(&self) -> bool {
        self.is_operator()
    }

    /// May choose hosts, cancel an evacuation's moves, and raise a volume's limits.
    pub fn is_operator(&self) -> bool {
        self.cell_role.is_some()
    }

    /// Whether the project, the session and the role that authorized the call are still valid.
    pub fn is_still_valid(&self, state: &State) -> bool {
        if state.projects.get(&self.project).is_none() {
            return false;
        }
        let Some(id) = self.access_key else {
            if let Some(id) = self.principal {
                return person::is_still_valid(state, id, self);
            }
            // The connection ends when the certificate expires.
            let is_valid = |number| nube_state::cluster::operator::is_valid(state, number);
            return self.certificate.is_none_or(is_valid);
        };
        if self
            .session
            .is_some_and(|session| !session.is_open(state, id))
        {
            return false;
        }
        let key = state.access_keys.get(&id);
        let permissions =
            key.and_then(|key| nube_state::identity::access_key::permissions(state, key));
        // A key without a project has cluster scope.
        let needed = match key.map(|key| key.project) {
            Some(None) => self.cell_role,
            _ => self.project_role,
        };
        permissions.is_some() && permissions >= needed
    }

    /// Whether the caller may act on this class of the call's project. An assistant is limited to
    /// their own classes, which the method's rule cannot check.
    pub fn may_reach_class(&self, state: &State, name: &str) -> bool {
        let is_listed = |id| assistant::classes(state, id, self.project).any(|class| class == name);
        self.assisting.is_none() || self.principal.is_some_and(is_listed)
    }

    /// Whether the caller is a student in a running exam. Teachers and assistants are exempt.
    pub fn sits_exam(&self, state: &State) -> bool {
        let supervises = self.assisting.is_some() || self.project_role == Some(AccessRole::Admin);
        !supervises && exam::is_running(state, self.project)
    }

    /// Whether it uses a token that a logout ends.
    pub fn can_log_out(&self) -> bool {
        self.session.is_some() || self.login.is_some()
    }

    /// The call's project, or `None` for all of them.
    pub fn scope(&self, all_projects: bool) -> Result<Option<ProjectId>, Status> {
        if all_projects && !self.sees_all_projects() {
            let text = "all_projects needs role `operator` in the cluster";
            return Err(status::forbidden(text));
        }
        Ok((!all_projects).then_some(self.project))
    }

    /// Whether its credentials have the admin role in a project, which need not be the call's.
    pub fn administers(&self, state: &State, project: ProjectId) -> bool {
        let role = match self.access_key {
            Some(id) => state
                .access_keys
                .get(&id)
                .filter(|key| key.project == Some(project))
                .and_then(|key| access_key::permissions(state, key)),
            None => self
                .principal
                .and_then(|id| state.principals.get(&id)?.role_at(Some(project))),
        };
        self.is_cluster_admin() || role == Some(AccessRole::Admin)
    }

    pub fn is_cluster_admin(&self) -> bool {
        self.cell_role == Some(AccessRole::Admin)
    }
}

/// The credentials presented with a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    None,
    /// A certificate of this cluster.
    Certificate(Identity),
    /// An access key id and the hash of the presented secret.
    Token(AccessKeyId, [u8; 32]),
    /// The same, from a session token that this cluster has sealed.
    Session(AccessKeyId, [u8; 32], Session),
    /// A person's login, from a token that this cluster has signed.
    Login(PrincipalId, u64),
    /// An `authorization` header that is not a valid token.
    Malformed,
}

impl Credentials {
    /// Reads `Bearer nube1.ak-….SECRET`.
    pub fn from_header(value: &str) -> Self {
        let token = value.strip_prefix("Bearer ").map(str::trim);
        let parts = token.and_then(|token| token.strip_prefix(TOKEN_PREFIX)?.split_once('.'));
        let parsed = parts.and_then(|(id, secret)| Some((id.parse().ok()?, secret)));
        match parsed {
            Some((id, secret)) => Self::Token(id, hash(secret)),
            None => Self::Malformed,
        }
    }
}

/// The stored form of a secret.
pub fn hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}

/// Compares two texts in constant time.
pub fn is_same(left: &str, right: &str) -> bool {
    blake3::hash(left.as_bytes()) == blake3::hash(right.as_bytes())
}

/// The IP address of a caller that needs no credentials, attached to its request.
#[derive(Debug, Clone, Default)]
pub struct Source(pub Option<String>);

/// The method's path, attached to each request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Method(pub &'static str);

/// Why a call was denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denied {
    /// Missing or invalid credentials. Unknown, expired and deleted keys share one text.
    Unauthenticated(&'static str),
    /// Authenticated but not allowed. The text names the required role.
    Forbidden(String),
    /// The named project does not exist or is not the caller's.
    NoProject(String),
    /// The method has no rule.
    NoMethod,
    /// The cluster has no first entry yet.
    NotReady,
}

impl Denied {
    pub fn status(&self) -> Status {
        match self {
            Self::Unauthenticated(text) => status::unauthenticated(text),
            Self::Forbidden(text) => status::forbidden(text),
            Self::NoProject(reference) => status::not_found(Kind::Project, reference),
            Self::NoMethod => Status::unimplemented("no such method"),
            Self::NotReady => Status::unavailable("the cluster is not initialised yet"),
        }
    }
}

/// The error text for a key that is not valid.
pub const BAD_KEY: &str = "this access key is unknown, expired or deleted";
pub const SESSION_ENDED: &str = "this session has ended; log in again";
const LOGIN_ENDED: &str = "this login has ended; log in again";
/// The error text for a revoked operator certificate.
pub const REVOKED: &str = "this operator certificate was revoked; `cloud-controller \
                           certify-operator` on a controller's host issues a new one";
/// Returned only to a caller that has the correct secret.
const ASLEEP: &str = "this access key came with the backup that this cloud was restored from: an \
                      admin of the cluster has to confirm it (cloudctl access-key confirm)";

/// Authenticates and authorizes one call on a view. `requested_project` is a name or an ID.
pub fn check(
    state: &State,
    rule: Rule,
    credentials: &Credentials,
    requested_project: Option<&str>,
    source: Option<String>,
) -> Result<Caller, Denied> {
    let default_project = state.cluster.ok_or(Denied::NotReady)?.default_project;
    let mut caller = Caller {
        actor: String::new(),
        source,
        access_key: None,
        session: None,
        login: None,
        certificate: None,
        principal: None,
        cell_role: None,
        project: default_project,
        project_role: None,
        assisting: None,
    };
    let key_project = match credentials {
        Credentials::None => {
            return Err(Denied::Unauthenticated(
                "neither a certificate of this cluster nor an access key",
            ));
        }
        Credentials::Malformed => return Err(Denied::Unauthenticated(BAD_KEY)),
        Credentials::Certificate(identity) => {
            if identity.role != Role::Operator {
                let text = format!("role {} may not call this", identity.role.word());
                return Err(Denied::Forbidden(text));
            }
            if !nube_state::cluster::operator::is_valid(state, identity.installation) {
                return Err(Denied::Unauthenticated(REVOKED));
            }
            caller.certificate = Some(identity.installation);
            caller.actor = identity.actor();
            caller.cell_role = Some(AccessRole::Admin);
            None
        }
        Credentials::Login(id, login) => {
            person::identify(state, *id, *login, rule, requested_project, &mut caller)?;
            return rule.allows(&caller).map(|()| caller);
        }
        Credentials::Token(id, secret_hash) => {
            key_holder(state, *id, secret_hash, &mut caller).map_err(Denied::Unauthenticated)?
        }
        Credentials::Session(id, secret_hash, session) => {
            if !session.is_open(state, *id) {
                return Err(Denied::Unauthenticated(SESSION_ENDED));
            }
            caller.session = Some(*session);
            key_holder(state, *id, secret_hash, &mut caller).map_err(Denied::Unauthenticated)?
        }
    };
    caller.project = choose_project(state, &caller, key_project, requested_project)?.id;
    // A cluster admin is an admin of every project, and any other cluster role is a viewer there.
    caller.project_role = match caller.cell_role {
        Some(AccessRole::Admin) => Some(AccessRole::Admin),
        Some(_) => Some(AccessRole::Viewer),
        None => caller.project_role,
    };
    rule.allows(&caller)?;
    Ok(caller)
}

/// Verifies the key and fills in `caller`. Returns the project that the key is bound to.
fn key_holder(
    state: &State,
    id: AccessKeyId,
    secret_hash: &[u8; 32],
    caller: &mut Caller,
) -> Result<Option<ProjectId>, &'static str> {
    let key = state.access_keys.get(&id).ok_or(BAD_KEY)?;
    // Compare all bytes, so that the time taken does not reveal where the hashes differ.
    let differs = key
        .secret_hash
        .iter()
        .zip(secret_hash)
        .fold(0, |differs, (a, b)| differs | (a ^ b));
    if differs != 0 {
        return Err(BAD_KEY);
    }
    if access_key::is_asleep(state, key) {
        return Err(ASLEEP);
    }
    let permissions = access_key::permissions(state, key).ok_or(BAD_KEY)?;
    let principal = state.principals.get(&key.principal).ok_or(BAD_KEY)?;
    let kind = match principal.kind {
        PrincipalKind::User => "user",
        PrincipalKind::Service => "service",
    };
    caller.actor = format!("{kind}/{}", principal.name);
    caller.access_key = Some(id);
    caller.principal = Some(principal.id);
    match key.project {
        Some(_) => caller.project_role = Some(permissions),
        None => caller.cell_role = Some(permissions),
    }
    Ok(key.project)
}

/// Returns the call's project: the key's if it has one, else the requested or the default one. To
/// a key of one project, every other project looks as if it did not exist, except that an admin's
/// key reaches the project's children.
fn choose_project<'a>(
    state: &'a State,
    caller: &Caller,
    key_project: Option<ProjectId>,
    requested_project: Option<&str>,
) -> Result<&'a Project, Denied> {
    let absent = || Denied::NoProject(requested_project.unwrap_or_default().to_owned());
    let named = match requested_project.filter(|text| !text.is_empty()) {
        None => None,
        Some(text) => Some(find_project(state, text).ok_or_else(absent)?),
    };
    match (key_project, named) {
        (Some(bound), Some(named))
            if caller.project_role == Some(AccessRole::Admin)
                && child::parent_of(state, named.id) == Some(bound) =>
        {
            Ok(named)
        }
        (Some(bound), Some(named)) if named.id != bound => Err(absent()),
        (Some(bound), _) => state.projects.get(&bound).ok_or_else(absent),
        (None, Some(named)) => Ok(named),
        (None, None) => state.projects.get(&caller.project).ok_or_else(absent),
    }
}

/// Finds a project by name or id, without an access check.
pub fn find_project<'a>(state: &'a State, reference: &str) -> Option<&'a Project> {
    match reference.parse::<ProjectId>() {
        Ok(id) => state.projects.get(&id),
        Err(_) => Name::general(reference)
            .ok()
            .and_then(|name| project::by_name(state, &name)),
    }
}

/// The caller of a request that passed the layer.
pub fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    caller.ok_or_else(|| status::unauthenticated("no caller"))
}

/// Like [`check`], and issues the permit if the rule gives one.
pub fn admit(
    state: &State,
    rule: Rule,
    credentials: &Credentials,
    project: Option<&str>,
    source: Option<String>,
) -> Result<(Caller, Option<Permit>), Denied> {
    let caller = check(state, rule, credentials, project, source)?;
    let permit = Permit::by_rule(&caller, rule);
    Ok((caller, permit))
}

/// Splits a request into its caller and its message.
pub fn take<T>(request: Request<T>) -> Result<(Caller, T), Status> {
    let caller = caller(&request)?;
    Ok((caller, request.into_inner()))
}

#[cfg(test)]
mod test;
