//! The service for launch templates. A version is stored as its message, sealed like user-data.

use minicbor::bytes::ByteVec;
use nube_proto::v1;
use nube_proto::v1::launch_template_service_server::LaunchTemplateService;
use nube_state::compute::launch_template::{self, Change, LaunchTemplate, TemplateVersion};
use nube_state::{Command, Kind, State, label};
use nube_types::label::AWS_KIND;
use nube_types::limits::{TEMPLATE_VERSION_BYTES_MAX, TEMPLATE_VERSIONS_PER_PROJECT_MAX};
use nube_types::{LaunchTemplateId, ProjectId};
use prost::Message;
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::launch_template as show;
use crate::wire::{Reply, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

impl Service {
    fn seal(
        &self,
        project: ProjectId,
        version: &v1::LaunchTemplateVersion,
    ) -> Result<ByteVec, Status> {
        field::description("version.description", &version.description)?;
        let bytes = version.encoded_len();
        if bytes > TEMPLATE_VERSION_BYTES_MAX {
            let rule = format!("{bytes} bytes are more than {TEMPLATE_VERSION_BYTES_MAX}");
            return Err(status::invalid("version", rule));
        }
        let sealed = self
            .context
            .secret()
            .seal(project, &version.encode_to_vec());
        Ok(sealed.into())
    }

    fn open(&self, version: &TemplateVersion) -> Result<v1::LaunchTemplateVersion, Status> {
        let clear = self.context.secret().open(version.project, &version.sealed);
        let clear =
            clear.and_then(|bytes| v1::LaunchTemplateVersion::decode(bytes.as_slice()).ok());
        let clear = clear
            .ok_or_else(|| status::fault("reading a launch template", &"it cannot be decrypted"))?;
        Ok(v1::LaunchTemplateVersion {
            number: version.number,
            created_at_ms: version.created_at.0,
            ..clear
        })
    }
}

fn command(
    state: &State,
    project: ProjectId,
    reference: &str,
    change: Change,
) -> Result<Command, Status> {
    let id = resolve::owned::<LaunchTemplate>(state, project, reference)?.id;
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
        let templates = launch_template::of_project(&state, caller.project);
        let wants_records = message.labels.contains_key(AWS_KIND);
        let templates = templates.filter(|template| {
            let labels = label::labels_of(&state, Kind::LaunchTemplate, template.id.0);
            label::selects(&state, Kind::LaunchTemplate, template.id.0, &message.labels)
                && (wants_records || !labels.contains_key(AWS_KIND))
        });
        page::list(
            &message,
            &state,
            templates,
            |template| template.id,
            |template| show(&state, template),
        )
    }

    async fn list_launch_template_versions(
        &self,
        request: Request<v1::ListLaunchTemplateVersionsRequest>,
    ) -> Reply<v1::ListLaunchTemplateVersionsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let template: &LaunchTemplate =
            resolve::owned(&state, caller.project, &message.launch_template)?;
        let versions = launch_template::versions(&state, template.project, template.id)
            .filter(|version| message.number == 0 || message.number == version.number);
        let versions = versions
            .map(|version| self.open(version))
            .collect::<Result<Vec<_>, _>>()?;
        page::list(
            &message,
            &state,
            versions.iter(),
            |version| version.number,
            Clone::clone,
        )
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
                .map(|version| self.seal(permit.project, version))
                .transpose()?,
            remove: change.remove.clone(),
            default: Some(change.default_version).filter(|number| *number > 0),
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
