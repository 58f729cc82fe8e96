//! The service for launch templates. A version is stored as its message, sealed like user-data.

use minicbor::bytes::ByteVec;
use nube_proto::v1;
use nube_proto::v1::launch_template_service_server::LaunchTemplateService;
use nube_state::launch_template::{self, Change, LaunchTemplate, TemplateVersion};
use nube_state::{Command, Kind, State, label};
use nube_types::limits::{TEMPLATE_VERSION_BYTES_MAX, TEMPLATE_VERSIONS_PER_PROJECT_MAX};
use nube_types::{LaunchTemplateId, ProjectId};
use prost::Message;
use tonic::{Request, Response, Status};

use super::mutate::{self, mutate};
use super::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::launch_template as show;
use crate::wire::{Reply, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

impl Service {
    fn seal(&self, project: ProjectId, it: &v1::LaunchTemplateVersion) -> Result<ByteVec, Status> {
        field::description("version.description", &it.description)?;
        match it.encoded_len() {
            ..=TEMPLATE_VERSION_BYTES_MAX => Ok(self
                .context
                .secret
                .seal(project, &it.encode_to_vec())
                .into()),
            bytes => Err(status::invalid(
                "version",
                format!("{bytes} bytes are more than {TEMPLATE_VERSION_BYTES_MAX}"),
            )),
        }
    }

    fn open(&self, it: &TemplateVersion) -> Result<v1::LaunchTemplateVersion, Status> {
        let clear = self.context.secret.open(it.project, &it.sealed);
        let clear = clear.and_then(|it| v1::LaunchTemplateVersion::decode(it.as_slice()).ok());
        let clear = clear
            .ok_or_else(|| status::fault("reading a launch template", &"it cannot be decrypted"))?;
        Ok(v1::LaunchTemplateVersion {
            number: it.number,
            created_at_ms: it.created_at.0,
            ..clear
        })
    }
}

fn command(
    state: &State,
    project: ProjectId,
    named: &str,
    change: Change,
) -> Result<Command, Status> {
    let id = resolve::owned::<LaunchTemplate>(state, project, named)?.id;
    Ok(Command::ChangeTemplate(project, id, change))
}

#[tonic::async_trait]
impl LaunchTemplateService for Service {
    async fn create_launch_template(
        &self,
        request: Request<v1::CreateLaunchTemplateRequest>,
    ) -> Reply<v1::LaunchTemplate> {
        let (permit, change) = mutate::take(request)?;
        let sealed = self.seal(permit.project, &change.version.clone().unwrap_or_default())?;
        let new = Change::Create(field::name("name", &change.name)?, sealed);
        let create = |_: &State| {
            Ok(Command::ChangeTemplate(
                permit.project,
                LaunchTemplateId(rand::random()),
                new.clone(),
            ))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        done.show(LaunchTemplateId(done.digits()?), show)
    }

    async fn list_launch_templates(
        &self,
        request: Request<v1::ListLaunchTemplatesRequest>,
    ) -> Reply<v1::ListLaunchTemplatesResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let all = launch_template::of_project(&state, caller.project);
        let all =
            all.filter(|it| label::selects(&state, Kind::LaunchTemplate, it.id.0, &message.labels));
        page::list(&message, &state, all, |it| it.id, |it| show(&state, it))
    }

    async fn list_launch_template_versions(
        &self,
        request: Request<v1::ListLaunchTemplateVersionsRequest>,
    ) -> Reply<v1::ListLaunchTemplateVersionsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let it: &LaunchTemplate = resolve::owned(&state, caller.project, &message.launch_template)?;
        let all = launch_template::versions(&state, it.project, it.id)
            .filter(|it| [0, it.number].contains(&message.number));
        let all = all.map(|it| self.open(it)).collect::<Result<Vec<_>, _>>()?;
        page::list(&message, &state, all.iter(), |it| it.number, Clone::clone)
    }

    async fn update_launch_template(
        &self,
        request: Request<v1::UpdateLaunchTemplateRequest>,
    ) -> Reply<v1::LaunchTemplate> {
        let (permit, change) = mutate::take(request)?;
        field::at_most(
            "remove",
            change.remove.len(),
            TEMPLATE_VERSIONS_PER_PROJECT_MAX,
        )?;
        let new = Change::Update {
            add: change
                .add
                .as_ref()
                .map(|it| self.seal(permit.project, it))
                .transpose()?,
            remove: change.remove.clone(),
            default: Some(change.default_version).filter(|it| *it > 0),
        };
        let update =
            |state: &State| command(state, permit.project, &change.launch_template, new.clone());
        let done = mutate(&self.context, &change, &permit, update).await?;
        done.show(LaunchTemplateId(done.digits()?), show)
    }

    async fn delete_launch_template(
        &self,
        request: Request<v1::DeleteLaunchTemplateRequest>,
    ) -> Reply<v1::DeleteLaunchTemplateResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            command(
                state,
                permit.project,
                &change.launch_template,
                Change::Delete,
            )
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteLaunchTemplateResponse {}))
    }
}
