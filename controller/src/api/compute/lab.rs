//! The service for labs.

mod definition;
pub(crate) mod up;

pub(crate) use definition::lab_name;

use nube_proto::v1;
use nube_proto::v1::lab_service_server::LabService;
use nube_state::billing::account;
use nube_state::compute::lab::change::{ChangeLab, LabEdit};
use nube_state::compute::lab::{self, Lab, settings};
use nube_state::identity::child;
use nube_state::{Command, Kind, Refusal, State, apply};
use nube_types::{LabId, ProjectId};
use tonic::{Request, Response, Status};

use self::definition::Source;
use self::up::Servers;
use crate::api::mutate::{self, Done, mutate, mutate_after};
use crate::api::resolve;
use crate::auth::{self, Caller};
use crate::context::{Context, SharedContext};
use crate::wire::{Reply, convert, field, page, status};

const IMAGE_NAME_BYTES_MAX: usize = 200;

pub struct Service {
    pub context: SharedContext,
}

/// Explains that the project's containers may not configure their network, and how to allow it.
pub fn why_not_allowed(state: &State, project: ProjectId) -> String {
    let name = account::project_name(state, child::payer(state, project));
    format!(
        "this project's containers may not configure their network; an operator allows it with `cloudctl lab allow --project {name}`, and a VM needs no permission"
    )
}

fn apply_command(
    context: &Context,
    state: &State,
    caller: &Caller,
    source: &Source,
    spec: Option<&v1::LabSpec>,
) -> Result<Command, Status> {
    let definition = source.definition(context, state, caller.project)?;
    let servers = match spec.is_some_and(|spec| spec.without_servers) {
        true => Servers::Untouched,
        false => Servers::Launched,
    };
    up::command(
        context,
        state,
        caller,
        (&source.name, Some(definition)),
        servers,
    )
}

/// Describes the lab as it would be in `after`.
fn plan(before: &State, after: &State, lab: &Lab) -> Result<v1::LabPlan, Status> {
    let (definition, _) = lab
        .definition(after)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    let mut plan = v1::LabPlan {
        name: lab.name.to_string(),
        segments: u32::try_from(definition.segments().len()).unwrap_or(u32::MAX),
        currency: after.prices.currency.clone(),
        ..Default::default()
    };
    for (name, server, member) in convert::lab::servers(after, lab) {
        let mut planned = v1::PlannedServer {
            name: name.to_owned(),
            is_new: member.is_some_and(|member| before.instances.get(&member.id).is_none()),
            difference: convert::lab::difference(server, member),
            ..Default::default()
        };
        if let Some(server) = server {
            let size = up::size_of(after, server)?;
            let price = convert::price_of(after, lab.project, &size.name, size.disk);
            plan.running_nanos_per_hour =
                plan.running_nanos_per_hour.saturating_add(price.running.0);
            plan.always_nanos_per_hour = plan.always_nanos_per_hour.saturating_add(price.always.0);
            planned.image_name =
                convert::image_name(after, resolve::by_id(after, server.image)?, lab.project);
            planned.instance_type = size.name;
            planned.segments = server
                .links
                .iter()
                .map(|link| link.segment.to_string())
                .collect();
        }
        plan.servers.push(planned);
    }
    Ok(plan)
}

/// Marks a running server whose start script has failed at its last boot.
async fn note_failed_start(context: &Context, project: ProjectId, instance: &mut v1::Instance) {
    if instance.state() != v1::InstanceState::Running || !instance.has_user_data {
        return;
    }
    let log = super::user_data::log(context, project, &instance.id)
        .await
        .unwrap_or_default();
    if let Some(status @ 1..) =
        nube_client::lab::StartResult::in_log(&log).map(|result| result.status)
    {
        instance.set_user_data_state(v1::UserDataState::Failed);
        instance.user_data_detail = format!(
            "its start script ended with status {status}; its output is in /var/log/startup.log"
        );
    }
}

fn edit(lab: &Lab, change: LabEdit) -> Command {
    Command::ChangeLab(Box::new(ChangeLab {
        project: lab.project,
        id: lab.id,
        change,
    }))
}

fn show(done: &Done, caller: &Caller) -> Reply<v1::Lab> {
    let lab = done.record(LabId)?;
    Ok(Response::new(convert::lab::lab(
        &done.state,
        lab,
        caller.sees_hosts(),
    )))
}

fn show_settings(state: &State, project: ProjectId) -> Response<v1::LabSettings> {
    Response::new(v1::LabSettings {
        network_admin: settings::allows_network_admin(state, project),
        images: definition::image_names(state),
    })
}

#[tonic::async_trait]
impl LabService for Service {
    async fn plan_lab(&self, request: Request<v1::PlanLabRequest>) -> Reply<v1::LabPlan> {
        let (caller, message) = auth::take(request)?;
        let source = Source::read(message.spec.as_ref()).await?;
        let state = self.context.read().await?;
        let command = apply_command(
            &self.context,
            &state,
            &caller,
            &source,
            message.spec.as_ref(),
        )?;
        let after =
            apply::previewed(&state, &command).map_err(|refusal| status::from_refusal(&refusal))?;
        let lab = resolve::owned(&after, caller.project, source.name.as_str())?;
        plan(&state, &after, lab).map(Response::new)
    }

    async fn apply_lab(&self, request: Request<v1::ApplyLabRequest>) -> Reply<v1::Lab> {
        let (permit, change) = mutate::take(request)?;
        let source = Source::read(change.spec.as_ref()).await?;
        // A stale view would miss a server that was just deleted, or an image's newest version.
        let state = self.context.read().await?;
        let admission = self.context.pace.admit(&state, permit.project);
        drop(state);
        let turn = admission.await;
        let command = |state: &State| {
            // Of two concurrent creations, the state machine refuses the second for its name.
            if change.only_if_new
                && lab::by_name(state, permit.project, source.name.as_str()).is_some()
            {
                return Err(status::from_refusal(&Refusal::NameTaken {
                    kind: Kind::Lab,
                    name: source.name.clone(),
                }));
            }
            apply_command(&self.context, state, &permit, &source, change.spec.as_ref())
        };
        let done = mutate(&self.context, &change, &permit, command).await?;
        let members = lab::members(&done.state, LabId(done.digits()?));
        turn.launched(&Vec::from_iter(members.iter().map(|(_, member)| member.id)));
        show(&done, &permit)
    }

    async fn get_lab(&self, request: Request<v1::GetLabRequest>) -> Reply<v1::Lab> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let lab = resolve::owned(&state, caller.project, &message.lab)?;
        let mut shown = convert::lab::lab(&state, lab, caller.sees_hosts());
        drop(state);
        let instances = shown
            .servers
            .iter_mut()
            .filter_map(|server| server.instance.as_mut());
        futures::future::join_all(
            instances.map(|instance| note_failed_start(&self.context, caller.project, instance)),
        )
        .await;
        Ok(Response::new(shown))
    }

    async fn list_labs(
        &self,
        request: Request<v1::ListLabsRequest>,
    ) -> Reply<v1::ListLabsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let labs = lab::of_project(&state, caller.project);
        page::list(
            &message,
            &state,
            labs,
            |lab| lab.id,
            |lab| convert::lab::lab(&state, lab, caller.sees_hosts()),
        )
    }

    async fn control_lab(&self, request: Request<v1::ControlLabRequest>) -> Reply<v1::Lab> {
        let (permit, change) = mutate::take(request)?;
        // A stale view would reset the servers to an earlier definition.
        let state = self.context.read().await?;
        let is_of_class = resolve::owned::<Lab>(&state, permit.project, &change.lab)
            .is_ok_and(|lab| lab.own_definition.is_none());
        // If the teacher has enlarged the lab, the student's quota grows with it.
        let fitting = match is_of_class && change.action() == v1::LabAction::Reset {
            true => crate::api::identity::child::lab::fitting(&state, permit.project)?,
            false => None,
        };
        drop(state);
        let command = |state: &State| {
            let lab: &Lab = resolve::owned(state, permit.project, &change.lab)?;
            match change.action() {
                v1::LabAction::Wake => Ok(edit(lab, LabEdit::Wake)),
                v1::LabAction::Sleep => Ok(edit(lab, LabEdit::Sleep)),
                v1::LabAction::Stop => Ok(edit(lab, LabEdit::Stop)),
                v1::LabAction::Reset => up::command(
                    &self.context,
                    state,
                    &permit,
                    (&lab.name, None),
                    Servers::LaunchedOrReset,
                ),
                v1::LabAction::Unspecified => {
                    Err(status::invalid("action", "wake, sleep, stop or reset"))
                }
            }
        };
        let done = mutate_after(&self.context, &change, &permit, fitting, command).await?;
        show(&done, &permit)
    }

    async fn delete_lab(
        &self,
        request: Request<v1::DeleteLabRequest>,
    ) -> Reply<v1::DeleteLabResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            Ok(edit(
                resolve::owned(state, permit.project, &change.lab)?,
                LabEdit::Delete,
            ))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteLabResponse {}))
    }

    async fn get_lab_settings(
        &self,
        request: Request<v1::GetLabSettingsRequest>,
    ) -> Reply<v1::LabSettings> {
        let (caller, _) = auth::take(request)?;
        Ok(show_settings(&*self.context.read().await?, caller.project))
    }

    async fn allow_network_admin(
        &self,
        request: Request<v1::AllowNetworkAdminRequest>,
    ) -> Reply<v1::LabSettings> {
        let (permit, change) = mutate::take(request)?;
        let allow = |_: &State| {
            Ok(Command::ChangeLabSettings(
                settings::Change::AllowNetworkAdmin(permit.project, change.allowed),
            ))
        };
        let done = mutate(&self.context, &change, &permit, allow).await?;
        if !change.allowed && settings::allows_network_admin(&done.state, permit.project) {
            crate::api::warning::add(
                "the project keeps the permission of its parent; take it back there",
            );
        }
        Ok(show_settings(&done.state, permit.project))
    }

    async fn map_lab_image(
        &self,
        request: Request<v1::MapLabImageRequest>,
    ) -> Reply<v1::LabSettings> {
        let (permit, change) = mutate::take(request)?;
        resolve::required("name", &change.name)?;
        let name = field::printable(
            "name",
            definition::short_image_name(&change.name),
            IMAGE_NAME_BYTES_MAX,
        )?;
        let map = |state: &State| {
            let image = field::optional(&change.image, |image| {
                resolve::image(state, permit.project, image)
            })?;
            if image.is_some_and(|image| image.spec.disk_format != nube_state::DiskFormat::Rootfs) {
                return Err(status::invalid(
                    "image",
                    "Kathará's devices need an image for system containers, such as `network-lab`",
                ));
            }
            let reference = image.map(|_| change.image.clone());
            Ok(Command::ChangeLabSettings(settings::Change::MapImage(
                name.clone(),
                reference,
            )))
        };
        let done = mutate(&self.context, &change, &permit, map).await?;
        Ok(show_settings(&done.state, permit.project))
    }
}
