//! The access key service. A key's secret is returned only at creation.

use nube_proto::v1;
use nube_proto::v1::access_key_service_server::AccessKeyService;
use nube_state::cluster::version;
use nube_state::command::CreateAccessKey;
use nube_state::identity::class::assistant;
use nube_state::identity::session::Session;
use nube_state::{AccessKey, AccessRole, Command, Kind, Outcome, PrincipalKind, State};
use nube_types::limits::{ACCESS_KEY_TTL_SECONDS_MAX, ACCESS_KEY_TTL_SECONDS_MIN};
use nube_types::{AccessKeyId, PrincipalId, ProjectId};
use tonic::{Request, Response, Status};

use super::principal;
use crate::api::cluster::join::redeem;
use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::auth;
use crate::auth::{Caller, KeyPermissions, Permit, TOKEN_PREFIX};
use crate::context::SharedContext;
use crate::wire::{Reply, convert, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Validates a key's lifetime and converts it. Returns `None` for a key that never expires.
pub fn ttl_ms(seconds: u64) -> Result<Option<u64>, Status> {
    match seconds {
        0 => Ok(None),
        ACCESS_KEY_TTL_SECONDS_MIN..=ACCESS_KEY_TTL_SECONDS_MAX => Ok(Some(seconds * 1000)),
        _ => {
            let min = ACCESS_KEY_TTL_SECONDS_MIN;
            let max = ACCESS_KEY_TTL_SECONDS_MAX;
            let rule = format!("{min} to {max}, or 0 for no expiry");
            Err(status::invalid("ttl_seconds", rule))
        }
    }
}

/// An authorized request for a key.
struct Permitted {
    permit: Permit,
    principal: PrincipalId,
    project: Option<ProjectId>,
    role: AccessRole,
    ttl_ms: Option<u64>,
}

/// Validates the request and checks that the caller may create this key.
fn authorize_creation(
    state: &State,
    caller: &Caller,
    message: &v1::CreateAccessKeyRequest,
) -> Result<Permitted, Status> {
    let role = principal::role("role", message.role)?;
    let role = role.ok_or_else(|| status::invalid("role", "required"))?;
    let ttl_ms = ttl_ms(message.ttl_seconds)?;
    let principal = match message.principal.as_str() {
        "" => caller.principal.ok_or_else(|| {
            status::invalid("principal", "required when you call with a certificate")
        })?,
        text => resolve::principal(state, text)?.id,
    };
    let project = match message.project.as_str() {
        "" => None,
        text => Some(resolve::project_of(state, caller, text)?.id),
    };
    let permit = KeyPermissions::new(caller).makes(principal, project, role)?;
    let calling_key = caller.access_key.and_then(|id| state.access_keys.get(&id));
    // A new key with a lifetime must not outlast the key that creates it.
    let calling_key_expiry = calling_key.and_then(|key| key.expires_at);
    if let (Some(end), Some(ttl_ms)) = (calling_key_expiry, ttl_ms)
        && state.time.0.saturating_add(ttl_ms) > end.0
    {
        let seconds_left = end.0.saturating_sub(state.time.0) / 1000;
        let rule = format!("at most {seconds_left}: the key that you call with expires then");
        return Err(status::invalid("ttl_seconds", rule));
    }
    Ok(Permitted {
        permit,
        principal,
        project,
        role,
        ttl_ms,
    })
}

/// The key with this id, if it is visible to the caller.
fn find<'a>(state: &'a State, caller: &Caller, reference: &str) -> Option<&'a AccessKey> {
    let id = reference.parse::<AccessKeyId>().ok()?;
    let key = state.access_keys.get(&id)?;
    KeyPermissions::new(caller).sees(key).then_some(key)
}

fn require<'a>(state: &'a State, caller: &Caller, id: &str) -> Result<&'a AccessKey, Status> {
    find(state, caller, id).ok_or_else(|| status::not_found(Kind::AccessKey, id))
}

/// Returns a warning for each other key that ends with this one, so none is lost unannounced.
fn dependent_key_warnings(state: &State, caller: &Caller, reference: &str) -> Vec<String> {
    let Some(ending) = find(state, caller, reference) else {
        return Vec::new();
    };
    let ending_keys = nube_state::identity::access_key::with_dependents(state, vec![ending.id]);
    let others = ending_keys
        .iter()
        .filter(|id| **id != ending.id)
        .filter_map(|id| state.access_keys.get(id));
    let describe = |key: &AccessKey| {
        let owner = state
            .principals
            .get(&key.principal)
            .map_or("", |owner| owner.name.as_str());
        format!(
            "the key {} of {owner} has ended too, because it was created or rotated with {}",
            key.id, ending.id
        )
    };
    others.map(describe).collect()
}

/// Returns a warning if the key ends with another principal's key, which created it.
fn dependence_warning(state: &State, key: &AccessKey) -> Option<String> {
    let maker = state.access_keys.get(&key.made_with?)?;
    (maker.principal != key.principal).then(|| {
        format!(
            "this key ends when {} is deleted or rotated; a key from a person's login or an \
             operator certificate does not depend on another",
            maker.id
        )
    })
}

/// The key that a change created.
pub fn created_key(done: &mutate::Done) -> Result<&AccessKey, Status> {
    let Outcome::AccessKey(id) = done.outcome else {
        return Err(done.unexpected("making a key"));
    };
    resolve::by_id(&done.state, id)
}

impl Service {
    /// Returns `None` if this controller serves no EC2 endpoint.
    fn aws_credentials(&self, key: &AccessKey) -> Option<v1::AwsCredentials> {
        Some(v1::AwsCredentials {
            access_key_id: key.id.to_string(),
            secret_access_key: self.context.secret().signing_secret(key),
            endpoint_url: self.context.config.console_url()?,
            region: nube_types::net::REGION.to_owned(),
        })
    }

    /// Answers with a new key's token and AWS credentials. The AWS secret reveals nothing further,
    /// because the token's holder may ask for it.
    fn show_new_key(
        &self,
        state: &State,
        key: &AccessKey,
        secret: &str,
        mut warnings: Vec<String>,
    ) -> Response<v1::CreateAccessKeyResponse> {
        warnings.extend(dependence_warning(state, key));
        Response::new(v1::CreateAccessKeyResponse {
            access_key: Some(convert::access_key(state, key)),
            token: format!("{TOKEN_PREFIX}{}.{secret}", key.id),
            warnings,
            controllers: redeem::addresses(state, v1::JoinRole::Controller),
            ca: self.context.ca_for_clients(),
            aws: self.aws_credentials(key),
        })
    }
}

#[tonic::async_trait]
impl AccessKeyService for Service {
    async fn create_access_key(
        &self,
        request: Request<v1::CreateAccessKeyRequest>,
    ) -> Reply<v1::CreateAccessKeyResponse> {
        let (caller, change) = mutate::ask(request)?;
        let permitted = mutate::look(&self.context, |state| {
            authorize_creation(state, &caller, &change)
        })
        .await?;
        let permit = &permitted.permit;
        let secret = |id| {
            self.context
                .secret()
                .access_key_secret(permit, id, change.id())
        };
        let create = |_: &State| {
            let id = AccessKeyId(rand::random());
            Ok(Command::CreateAccessKey(CreateAccessKey {
                id,
                principal: permitted.principal,
                project: permitted.project,
                role: permitted.role,
                secret_hash: auth::hash(&secret(id)),
                ttl_ms: permitted.ttl_ms,
                made_with: permit.access_key,
            }))
        };
        let done = mutate(&self.context, &change, permit, create).await?;
        let key = created_key(&done)?;
        let secret = self
            .context
            .secret()
            .created_key_secret(permit, key, change.id());
        Ok(self.show_new_key(&done.state, key, &secret, Vec::new()))
    }

    async fn list_access_keys(
        &self,
        request: Request<v1::ListAccessKeysRequest>,
    ) -> Reply<v1::ListAccessKeysResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let permissions = KeyPermissions::new(&caller);
        let keys = state.access_keys.iter().filter(|key| permissions.sees(key));
        let show = |key: &_| convert::access_key(&state, key);
        page::list(&message, &state, keys, |key| key.id, show)
    }

    async fn delete_access_key(
        &self,
        request: Request<v1::DeleteAccessKeyRequest>,
    ) -> Reply<v1::DeleteAccessKeyResponse> {
        let (caller, change) = mutate::ask(request)?;
        let reference = &change.access_key;
        if reference.is_empty() {
            return Err(status::invalid("access_key", "required: an id"));
        }
        let may_end =
            |state: &State| KeyPermissions::new(&caller).ends(find(state, &caller, reference));
        let permit = mutate::look(&self.context, may_end).await?;
        let delete = |state: &State| {
            // Check again: the key may have appeared since the check above.
            KeyPermissions::new(&caller).ends(find(state, &caller, reference))?;
            let key = require(state, &caller, reference)?;
            Ok(Command::DeleteAccessKey(key.id))
        };
        let warnings = dependent_key_warnings(&*self.context.read().await?, &caller, reference);
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteAccessKeyResponse { warnings }))
    }

    async fn rotate_access_key(
        &self,
        request: Request<v1::RotateAccessKeyRequest>,
    ) -> Reply<v1::CreateAccessKeyResponse> {
        let (caller, change) = mutate::ask(request)?;
        let may_rotate = |state: &State| {
            let key = find(state, &caller, &change.access_key);
            let owner = key.and_then(|key| state.principals.get(&key.principal));
            KeyPermissions::new(&caller).rotates(
                key,
                owner.is_some_and(|owner| owner.kind == PrincipalKind::Service),
            )
        };
        let permit = mutate::look(&self.context, may_rotate).await?;
        let secret = |id| {
            self.context
                .secret()
                .access_key_secret(&permit, id, change.id())
        };
        let absent = || status::not_found(Kind::AccessKey, &change.access_key);
        let rotate = |state: &State| {
            may_rotate(state)?;
            let old = require(state, &caller, &change.access_key)?;
            let id = AccessKeyId(rand::random());
            if nube_state::identity::access_key::is_asleep(state, old) {
                return Err(status::precondition(
                    "WRONG_STATE",
                    "a cluster admin has to confirm this key first".to_owned(),
                ));
            }
            // The new key ends with the calling key, so that the caller gains no access that
            // outlasts its own. A key that rotates itself keeps its earlier dependence.
            let made_with = caller
                .access_key
                .filter(|id| *id != old.id)
                .or(old.made_with);
            let new = CreateAccessKey {
                id,
                principal: old.principal,
                project: old.project,
                role: old.role,
                secret_hash: auth::hash(&secret(id)),
                ttl_ms: None,
                made_with,
            };
            let rotated_by = caller.principal.filter(|caller| {
                *caller != old.principal && version::current(state) >= version::V3
            });
            Ok(Command::RotateAccessKey(old.id, new, rotated_by))
        };
        let warnings =
            dependent_key_warnings(&*self.context.read().await?, &caller, &change.access_key);
        let done = mutate(&self.context, &change, &permit, rotate).await?;
        let Outcome::AccessKey(id) = done.outcome else {
            return Err(absent());
        };
        let key = done.state.access_keys.get(&id).ok_or_else(absent)?;
        let secret = self
            .context
            .secret()
            .created_key_secret(&permit, key, change.id());
        Ok(self.show_new_key(&done.state, key, &secret, warnings))
    }

    async fn confirm_access_key(
        &self,
        request: Request<v1::ConfirmAccessKeyRequest>,
    ) -> Reply<v1::AccessKey> {
        let (permit, change) = mutate::take(request)?;
        let reference = &change.access_key;
        let confirm = |state: &State| {
            let key = require(state, &permit, reference)?;
            Ok(Command::ConfirmAccessKey(key.id))
        };
        let done = mutate(&self.context, &change, &permit, confirm).await?;
        let key = require(&done.state, &permit, reference)?;
        Ok(Response::new(convert::access_key(&done.state, key)))
    }

    async fn create_session(
        &self,
        request: Request<v1::CreateSessionRequest>,
    ) -> Reply<v1::CreateSessionResponse> {
        let (caller, _) = auth::take(request)?;
        let (Some(id), None) = (caller.access_key, caller.session) else {
            let text = "only an access key can start a session".to_owned();
            return Err(status::precondition("ACCESS_KEY_NEEDED", text));
        };
        let state = self.context.read().await?;
        if version::current(&state) < version::SESSIONS {
            let text = "logins are possible once every controller has been upgraded".to_owned();
            return Err(status::precondition("UPGRADE_PENDING", text));
        }
        let key = state.access_keys.get(&id);
        let key = key.filter(|_| caller.is_still_valid(&state));
        let key = key.ok_or_else(|| status::unauthenticated(auth::BAD_KEY))?;
        let session = Session::new(&state, key, rand::random());
        Ok(Response::new(v1::CreateSessionResponse {
            token: auth::session::token(
                &self.context.secret(),
                &self.context.config.cluster_id,
                key,
                session,
            ),
            expires_at_ms: session.expires_at.0,
            ttl_seconds: session.expires_at.since_ms(state.time) / 1000,
        }))
    }

    async fn end_session(
        &self,
        request: Request<v1::EndSessionRequest>,
    ) -> Reply<v1::EndSessionResponse> {
        let (caller, change) = mutate::ask(request)?;
        let (permit, command) = KeyPermissions::new(&caller).logs_out()?;
        // The stored outcome of the same request id could be the logout of another session.
        mutate(&self.context, &change.aside(), &permit, |_| {
            Ok(command.clone())
        })
        .await?;
        Ok(Response::new(v1::EndSessionResponse {}))
    }

    async fn get_aws_credentials(
        &self,
        request: Request<v1::GetAwsCredentialsRequest>,
    ) -> Reply<v1::AwsCredentials> {
        let (caller, message) = auth::take(request)?;
        let reference = match message.access_key.as_str() {
            "" => convert::id_or_empty(caller.access_key),
            named => named.to_owned(),
        };
        let permit = KeyPermissions::new(&caller).signs(reference.parse().ok())?;
        if reference.is_empty() {
            return Err(status::invalid(
                "access_key",
                "required when you call with a certificate",
            ));
        }
        let state = self.context.read().await?;
        let key = require(&state, &permit, &reference)?;
        let text = "this controller serves no EC2 endpoint; the operator can set `console_listen`";
        let credentials = self
            .aws_credentials(key)
            .ok_or_else(|| status::precondition("NO_ENDPOINT", text.to_owned()))?;
        if caller.access_key != Some(key.id) && version::current(&state) >= version::ACCOUNTING {
            mutate::submit(
                &self.context,
                &caller,
                Command::RevealAwsSecret(key.id),
                true,
            )
            .await?;
        }
        Ok(Response::new(credentials))
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let (caller, _) = auth::take(request)?;
        // Clients wait for a quorum with this call, but the console must be able to show its loss.
        let state = match caller.can_log_out() {
            true => self.context.views.now(),
            false => self.context.read().await?,
        };
        let person = caller
            .login
            .and(caller.principal)
            .and_then(|id| state.principals.get(&id));
        let project = state.projects.get(&caller.project);
        let role_number =
            |role: Option<AccessRole>| role.map_or(0, |role| convert::role(role).into());
        Ok(Response::new(v1::WhoAmIResponse {
            cluster_version_max: nube_state::cluster::version::MAX,
            person: person.map(|person| convert::principal(&state, person, None)),
            site: Some(convert::site::profile(&state, false)),
            parent_name: convert::child::parent_name(&state, caller.project),
            may_have_children: state.parents.get(&caller.project).is_some(),
            assists: person.is_some_and(|person| {
                assistant::classes(&state, person.id, caller.project)
                    .next()
                    .is_some()
                    || assistant::assists_with(&state, person.id, caller.project)
            }),
            project_role: role_number(caller.project_role),
            cell_role: role_number(caller.cell_role),
            actor: caller.actor,
            access_key_id: convert::id_or_empty(caller.access_key),
            project_id: caller.project.to_string(),
            project_name: project.map(|p| p.name.to_string()).unwrap_or_default(),
            revision: state.index,
        }))
    }
}
