//! The service for principals and roles. Cluster admins manage all principals. Project admins see
//! the principals of their project and manage the roles in it.

use nube_proto::v1;
use nube_proto::v1::principal_service_server::PrincipalService;
use nube_state::command::{CreatePrincipal, SetRole};
use nube_state::{AccessRole, Command, Kind, Outcome, Principal, PrincipalKind, State};
use nube_types::PrincipalId;
use nube_types::ProjectId;
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::auth::Caller;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Converts an API role. `None` means unspecified.
pub fn role(field: &str, number: i32) -> Result<Option<AccessRole>, Status> {
    match v1::AccessRole::try_from(number) {
        Ok(v1::AccessRole::Unspecified) => Ok(None),
        Ok(v1::AccessRole::Viewer) => Ok(Some(AccessRole::Viewer)),
        Ok(v1::AccessRole::Member) => Ok(Some(AccessRole::Member)),
        Ok(v1::AccessRole::Operator) => Ok(Some(AccessRole::Operator)),
        Ok(v1::AccessRole::Admin) => Ok(Some(AccessRole::Admin)),
        Ok(v1::AccessRole::Assistant) => Err(status::invalid(
            field,
            "an assistant is added with `cloudctl class assistant`",
        )),
        Err(_) => Err(status::invalid(field, "viewer, member, operator or admin")),
    }
}

/// Callers see themselves, project admins their project's principals, and cluster roles all.
fn visible(caller: &Caller, principal: &Principal) -> bool {
    let is_project_admin = caller.project_role == Some(AccessRole::Admin);
    caller.sees_all_projects()
        || caller.principal == Some(principal.id)
        || (is_project_admin && principal.role_at(Some(caller.project)).is_some())
}

/// Returns whether a project admin may grant a role to a principal that it cannot see. A person
/// must be invited instead, and a project's AWS principal would reveal that its project exists.
fn may_be_added_by_name(state: &State, principal: &Principal) -> bool {
    let is_for_aws =
        principal.kind == PrincipalKind::Service && principal.name.as_str().starts_with("aws-");
    state.people.get(&principal.id).is_none() && !is_for_aws
}

/// Only a cluster admin can leave a project without a user who administers it.
pub(crate) fn check_not_last_admin(
    state: &State,
    caller: &Caller,
    principal: &Principal,
    project: Option<ProjectId>,
    new_role: Option<AccessRole>,
) -> Result<(), Status> {
    let is_admin = |principal: &Principal| {
        principal.kind == PrincipalKind::User
            && principal.role_at(project) == Some(AccessRole::Admin)
    };
    let steps_down = is_admin(principal) && new_role != Some(AccessRole::Admin);
    // A child always has its parent's admins.
    let is_child =
        project.is_some_and(|id| nube_state::identity::child::parent_of(state, id).is_some());
    if !steps_down
        || is_child
        || caller.is_cluster_admin()
        || state
            .principals
            .iter()
            .any(|other| other.id != principal.id && is_admin(other))
    {
        return Ok(());
    }
    let text = format!(
        "`{}` is the project's last admin; make another member an admin first",
        principal.name
    );
    Err(status::precondition("LAST_ADMIN", text))
}

fn show(state: &State, caller: &Caller, principal: &Principal) -> Reply<v1::Principal> {
    let only = (!caller.sees_all_projects()).then_some(caller.project);
    Ok(Response::new(convert::principal(state, principal, only)))
}

pub(crate) fn changed_principal(caller: &Caller, done: &Done) -> Reply<v1::Principal> {
    let Outcome::Principal(id) = done.outcome else {
        return Err(done.unexpected("changing a principal"));
    };
    show(&done.state, caller, resolve::by_id(&done.state, id)?)
}

#[tonic::async_trait]
impl PrincipalService for Service {
    async fn create_principal(
        &self,
        request: Request<v1::CreatePrincipalRequest>,
    ) -> Reply<v1::Principal> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let kind = match v1::PrincipalKind::try_from(change.kind) {
            Ok(v1::PrincipalKind::Unspecified | v1::PrincipalKind::User) => PrincipalKind::User,
            Ok(v1::PrincipalKind::Service) => PrincipalKind::Service,
            Err(_) => return Err(status::invalid("kind", "user or service")),
        };
        let create = |_: &State| {
            Ok(Command::CreatePrincipal(CreatePrincipal {
                id: PrincipalId(rand::random()),
                name: name.clone(),
                kind,
            }))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        changed_principal(&permit, &done)
    }

    async fn get_principal(
        &self,
        request: Request<v1::GetPrincipalRequest>,
    ) -> Reply<v1::Principal> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let principal = resolve::principal(&state, &message.principal)?;
        if !visible(&caller, principal) {
            return Err(status::not_found(Kind::Principal, &message.principal));
        }
        show(&state, &caller, principal)
    }

    async fn list_principals(
        &self,
        request: Request<v1::ListPrincipalsRequest>,
    ) -> Reply<v1::ListPrincipalsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let only = (!caller.sees_all_projects()).then_some(caller.project);
        let principals = state
            .principals
            .iter()
            .filter(|principal| visible(&caller, principal));
        let show = |principal: &_| convert::principal(&state, principal, only);
        page::list(&message, &state, principals, |principal| principal.id, show)
    }

    async fn set_role(&self, request: Request<v1::SetRoleRequest>) -> Reply<v1::Principal> {
        let (permit, change) = mutate::take(request)?;
        let role = role("role", change.role)?;
        if !permit.is_cluster_admin() && change.project.is_empty() {
            let text = "only cluster admins can grant cluster roles; name your project";
            return Err(status::forbidden(text));
        }
        let set = |state: &State| {
            let project = match change.project.as_str() {
                "" => None,
                text => Some(resolve::project_of(state, &permit, text)?.id),
            };
            let principal = resolve::principal(state, &change.principal)?;
            let is_grant = role.is_some() && may_be_added_by_name(state, principal);
            if !is_grant && !visible(&permit, principal) {
                return Err(status::not_found(Kind::Principal, &change.principal));
            }
            check_not_last_admin(state, &permit, principal, project, role)?;
            let principal = principal.id;
            Ok(Command::SetRole(SetRole {
                principal,
                project,
                role,
            }))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        changed_principal(&permit, &done)
    }

    async fn delete_principal(
        &self,
        request: Request<v1::DeletePrincipalRequest>,
    ) -> Reply<v1::DeletePrincipalResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = super::person::find::user(state, &change.principal, |_| true)?.id;
            Ok(Command::DeletePrincipal(id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeletePrincipalResponse {}))
    }
}
