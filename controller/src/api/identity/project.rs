//! The project service.

mod closure;

use nube_proto::v1;
use nube_proto::v1::project_service_server::ProjectService;
use nube_state::command::{CreatePrincipal, CreateProject, OnboardProject, SetProjectIsolation};
use nube_state::{Command, Isolation, Kind, Outcome, PrincipalKind, Quota, State, label};
use nube_types::{AccessKeyId, Name, NetworkId, PrincipalId, ProjectId};
use tonic::{Request, Response, Status};

use super::access_key;
use crate::api::cluster::join::redeem;
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::auth::Caller;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

fn quota(quota: &v1::Quota) -> Quota {
    let mut stored = Quota {
        instances: quota.instances,
        vcpus: quota.vcpus,
        memory_mib: quota.memory_mib,
        disk_mib: quota.disk_mib,
        ssh_keys: quota.ssh_keys,
        images: quota.images,
        addresses: (quota.addresses != 0).then_some(quota.addresses),
        image_mib: (quota.image_mib != 0).then_some(quota.image_mib),
        exposed_ports: None,
        names: None,
        devices: None,
    };
    // The default is stored as `None`, so that it does not need a newer cluster version.
    stored.exposed_ports =
        Some(quota.exposed_ports).filter(|ports| ![0, stored.exposed_ports_max()].contains(ports));
    stored.names = Some(quota.names).filter(|names| ![0, stored.names_max()].contains(names));
    match quota.devices {
        0 => stored,
        limit => stored.with_devices(limit),
    }
}

/// Returns `current` with these fields of `requested`.
fn with_fields(
    mut current: Quota,
    requested: &v1::Quota,
    fields: &[String],
) -> Result<Quota, Status> {
    for field in fields {
        match field.as_str() {
            "instances" => current.instances = requested.instances,
            "vcpus" => current.vcpus = requested.vcpus,
            "memory_mib" => current.memory_mib = requested.memory_mib,
            "disk_mib" => current.disk_mib = requested.disk_mib,
            "ssh_keys" => current.ssh_keys = requested.ssh_keys,
            "images" => current.images = requested.images,
            "addresses" => current.addresses = Some(requested.addresses),
            "image_mib" => current.image_mib = Some(requested.image_mib),
            "exposed_ports" => current.exposed_ports = Some(requested.exposed_ports),
            "names" => current.names = Some(requested.names),
            "devices" => current = current.with_devices(requested.devices),
            other => {
                let known = Quota::RESOURCES.join(", ");
                let rule = format!("`{:.40}` is no quota; use {known}", other.escape_debug());
                return Err(status::invalid("fields", rule));
            }
        }
    }
    Ok(current)
}

fn new_project(name: &Name, wanted: Option<&v1::Quota>) -> CreateProject {
    CreateProject {
        id: ProjectId(rand::random()),
        name: name.clone(),
        network: NetworkId(rand::random()),
        quota: wanted.map(quota),
    }
}

fn isolation(number: i32) -> Result<Isolation, Status> {
    match v1::IsolationClass::try_from(number) {
        Ok(v1::IsolationClass::None) => Ok(Isolation::None),
        Ok(v1::IsolationClass::SharedKernel) => Ok(Isolation::SharedKernel),
        Ok(v1::IsolationClass::Hardware) => Ok(Isolation::Hardware),
        Ok(v1::IsolationClass::Unspecified) | Err(_) => {
            let rule = "none, shared-kernel or hardware";
            Err(status::invalid("isolation_min", rule))
        }
    }
}

fn show(state: &State, id: ProjectId) -> Result<v1::Project, Status> {
    Ok(convert::project(state, resolve::by_id(state, id)?))
}

/// Tenants see their own project. A cluster role sees all of them.
fn visible(caller: &Caller, project: ProjectId) -> bool {
    caller.sees_all_projects() || caller.project == project
}

fn changed_project(done: &Done) -> Reply<v1::Project> {
    match done.outcome {
        Outcome::Project(id) => done.show(id, convert::project),
        _ => Err(done.unexpected("changing a project")),
    }
}

#[tonic::async_trait]
impl ProjectService for Service {
    async fn create_project(
        &self,
        request: Request<v1::CreateProjectRequest>,
    ) -> Reply<v1::Project> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let create = |_: &State| {
            Ok(Command::CreateProject(new_project(
                &name,
                change.quota.as_ref(),
            )))
        };
        changed_project(&mutate(&self.context, &change, &permit, create).await?)
    }

    async fn onboard_project(
        &self,
        request: Request<v1::OnboardProjectRequest>,
    ) -> Reply<v1::OnboardProjectResponse> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let user = field::name("user", &change.user)?;
        let ttl_ms = access_key::ttl_ms(change.ttl_seconds)?;
        let secret = |id| {
            self.context
                .secret()
                .access_key_secret(&permit, id, change.id())
        };
        let onboard = |_: &State| {
            let key = AccessKeyId(rand::random());
            Ok(Command::OnboardProject(Box::new(OnboardProject {
                project: new_project(&name, change.quota.as_ref()),
                user: CreatePrincipal {
                    id: PrincipalId(rand::random()),
                    name: user.clone(),
                    kind: PrincipalKind::User,
                },
                key,
                secret_hash: auth::hash(&secret(key)),
                ttl_ms,
                // The tenant's key must outlive the operator's.
                made_with: None,
            })))
        };
        self.context.await_members().await?;
        let done = mutate(&self.context, &change, &permit, onboard).await?;
        let key = access_key::created_key(&done)?;
        let secret = self
            .context
            .secret()
            .created_key_secret(&permit, key, change.id());
        Ok(Response::new(v1::OnboardProjectResponse {
            project: key.project.map(|id| show(&done.state, id)).transpose()?,
            access_key: Some(convert::access_key(&done.state, key)),
            token: format!("{}{}.{secret}", auth::TOKEN_PREFIX, key.id),
            controllers: redeem::addresses(&done.state, v1::JoinRole::Controller),
        }))
    }

    async fn get_project(&self, request: Request<v1::GetProjectRequest>) -> Reply<v1::Project> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        if message.project.is_empty() {
            return show(&state, caller.project).map(Response::new);
        }
        let project = resolve::project_of(&state, &caller, &message.project)?;
        Ok(Response::new(convert::project(&state, project)))
    }

    async fn list_projects(
        &self,
        request: Request<v1::ListProjectsRequest>,
    ) -> Reply<v1::ListProjectsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        // A key is confined to its project, but a person's login has all of the person's roles.
        let person = caller
            .login
            .and(caller.principal)
            .and_then(|id| state.principals.get(&id));
        let has_role =
            |project| person.is_some_and(|person| person.role_at(Some(project)).is_some());
        let projects = state
            .projects
            .iter()
            .filter(|project| visible(&caller, project.id) || has_role(project.id));
        let projects = projects
            .filter(|project| label::selects(&state, Kind::Project, project.id.0, &message.labels));
        let show = |project: &_| convert::project(&state, project);
        page::list(&message, &state, projects, |project| project.id, show)
    }

    async fn set_project_quota(
        &self,
        request: Request<v1::SetProjectQuotaRequest>,
    ) -> Reply<v1::Project> {
        let (permit, change) = mutate::take(request)?;
        let requested = change
            .quota
            .ok_or_else(|| status::invalid("quota", "required"))?;
        // An omitted limit keeps its stored value, which must not come from a stale view.
        self.context.read().await?;
        let set = |state: &State| {
            let project = resolve::project(state, &change.project)?;
            if !change.fields.is_empty() {
                let wanted = with_fields(project.quota, &requested, &change.fields)?;
                return Ok(Command::SetProjectQuota(project.id, wanted));
            }
            let mut wanted = quota(&requested);
            // Older clients send 0, and newer ones send back the default that they were shown.
            if [0, project.quota.exposed_ports_max()].contains(&requested.exposed_ports) {
                wanted.exposed_ports = project.quota.exposed_ports;
            }
            if [0, project.quota.names_max()].contains(&requested.names) {
                wanted.names = project.quota.names;
            }
            if [0, project.quota.devices_max()].contains(&requested.devices) {
                wanted.devices = project.quota.devices;
            }
            // A child's limit can be zero, which a client sends back and does not mean as the default.
            let keep_zero = |current: Option<u64>| current.filter(|limit| *limit == 0);
            wanted.addresses = wanted.addresses.or(keep_zero(project.quota.addresses));
            wanted.image_mib = wanted.image_mib.or(keep_zero(project.quota.image_mib));
            Ok(Command::SetProjectQuota(project.id, wanted))
        };
        changed_project(&mutate(&self.context, &change, &permit, set).await?)
    }

    async fn set_project_isolation(
        &self,
        request: Request<v1::SetProjectIsolationRequest>,
    ) -> Reply<v1::Project> {
        let (permit, change) = mutate::take(request)?;
        let min = isolation(change.isolation_min)?;
        if change.binding && !permit.is_cluster_admin() {
            let text = "only cluster admins can set a minimum that binds project admins";
            return Err(status::forbidden(text));
        }
        let set = |state: &State| {
            let project = match change.project.as_str() {
                "" => permit.project,
                named => resolve::project_of(state, &permit, named)?.id,
            };
            Ok(Command::SetProjectIsolation(SetProjectIsolation {
                project,
                min,
                binding: change.binding,
            }))
        };
        let project = changed_project(&mutate(&self.context, &change, &permit, set).await?)?;
        let shown = project.get_ref();
        if !change.binding && shown.isolation_min_binding() > v1::IsolationClass::None {
            crate::api::warning::add(
                "the cluster admins' own minimum still applies too; they change it with `--binding`",
            );
        }
        Ok(project)
    }

    async fn get_project_contents(
        &self,
        request: Request<v1::GetProjectContentsRequest>,
    ) -> Reply<v1::ProjectContents> {
        let caller = auth::caller(&request)?;
        let state = self.context.read().await?;
        Ok(Response::new(closure::contents(&state, caller.project)))
    }

    async fn close_project(
        &self,
        request: Request<v1::CloseProjectRequest>,
    ) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|_, result| closure::review(result.state, result.outcome));
        let close = |state: &State| closure::command(state, &permit, &change);
        let done = mutate(&self.context, &change, &permit, close).await?;
        crate::api::cluster::operation::shown(&done, &permit)
    }

    async fn delete_project(
        &self,
        request: Request<v1::DeleteProjectRequest>,
    ) -> Reply<v1::DeleteProjectResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = resolve::project(state, &change.project)?.id;
            Ok(Command::DeleteProject(id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteProjectResponse {}))
    }
}
