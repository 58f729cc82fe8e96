//! The instance service.

mod filter;
mod sleep;

use std::sync::Arc;

use nube_proto::v1;
use nube_proto::v1::instance_service_server::InstanceService;
use nube_state::command::{ChangeInstance, PowerAction};
use nube_state::compute::instance::sleep::Request::{Sleep, SleepUntilWoken, Wake};
use nube_state::compute::timetable::Owner;
use nube_state::{Command, InstanceState, Outcome, State};
use nube_types::InstanceId;
use tonic::{Request, Response, Status, Streaming};

use super::{clone, exec, launch, preview, resize, serial, stream, update};
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::stream::BoxStream;
use crate::wire::timetable;
use crate::wire::{Reply, convert, page, status};

pub struct Service {
    pub context: SharedContext,
}

impl Service {
    async fn change(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
        action: PowerAction,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        let command = |state: &State| {
            let reference = &change.instance;
            let instance = resolve::instance(state, permit.project, reference)?;
            Ok(Command::ChangeInstance(ChangeInstance {
                project: permit.project,
                instance: instance.id,
                action,
                force: change.force,
                by_name: reference.parse::<InstanceId>().is_err(),
            }))
        };
        let done = mutate(&self.context, &change, &permit, command).await?;
        changed(&done, &permit)
    }
}

fn launched(done: &Done, caller: &auth::Caller) -> Reply<v1::LaunchInstancesResponse> {
    let Outcome::Instances(ids) = &done.outcome else {
        return Err(done.unexpected("launching"));
    };
    let instances = ids
        .iter()
        .map(|id| show(&done.state, *id, caller.sees_hosts()));
    Ok(Response::new(v1::LaunchInstancesResponse {
        runway: convert::runway::runway(&done.state, caller.project, nube_types::Nanos(0)),
        instances: instances.collect::<Result<_, _>>()?,
        revision: done.revision,
    }))
}

/// The instance that a change affected. It is looked up by id, because on a retry its name may be
/// unused or belong to another instance.
pub fn changed(done: &Done, caller: &auth::Caller) -> Reply<v1::Instance> {
    match &done.outcome {
        Outcome::Instances(ids) if let [id, ..] = ids.as_slice() => {
            show(&done.state, *id, caller.sees_hosts()).map(Response::new)
        }
        _ => Err(done.unexpected("changing an instance")),
    }
}

fn show(state: &State, id: InstanceId, sees_hosts: bool) -> Result<v1::Instance, Status> {
    let instance = resolve::by_id(state, id)?;
    Ok(convert::instance(state, instance, sees_hosts))
}

/// Streams the instance now and after each change, until it is deleted.
fn follow(context: SharedContext, id: InstanceId, sees_hosts: bool) -> BoxStream<v1::Instance> {
    Box::pin(async_stream::try_stream! {
        let mut views = context.views.clone();
        let mut last_sent = None;
        loop {
            let state = views.take();
            let Some(instance) = state.instances.get(&id) else { break };
            let reachable = state.nodes.get(&instance.node).map(|node| node.reachable);
            let current = Some((instance.revision, reachable));
            if last_sent != current {
                last_sent = current;
                yield convert::instance(&state, instance, sees_hosts);
            }
            if instance.state == InstanceState::Deleted {
                break;
            }
            drop(state);
            if !views.changed().await {
                break;
            }
        }
    })
}

#[tonic::async_trait]
impl InstanceService for Service {
    type WatchInstanceStream = BoxStream<v1::Instance>;
    type ReadSerialLogStream = BoxStream<v1::SerialLogChunk>;
    type OpenTunnelStream = BoxStream<v1::TunnelResponse>;
    type OpenConsoleStream = BoxStream<v1::ConsoleResponse>;
    type ExecStream = BoxStream<v1::ExecResponse>;

    async fn preview_launch(
        &self,
        request: Request<v1::LaunchInstancesRequest>,
    ) -> Reply<v1::LaunchPreview> {
        let (caller, message) = auth::take(request)?;
        let preview = preview::preview(&self.context, &caller, &message).await?;
        Ok(Response::new(preview))
    }

    async fn explain_instance(
        &self,
        request: Request<v1::GetInstanceRequest>,
    ) -> Reply<v1::PlacementExplanation> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        preview::explain(&state, &caller, &message.instance).map(Response::new)
    }

    async fn open_console(
        &self,
        request: Request<Streaming<v1::ConsoleRequest>>,
    ) -> Reply<Self::OpenConsoleStream> {
        let (caller, messages) = auth::take(request)?;
        let console = serial::console(&self.context, caller.project, messages).await?;
        Ok(Response::new(console))
    }

    async fn exec(&self, request: Request<Streaming<v1::ExecRequest>>) -> Reply<Self::ExecStream> {
        let (caller, messages) = auth::take(request)?;
        let answers = exec::exec(&self.context, caller, Box::pin(messages)).await?;
        Ok(Response::new(answers))
    }

    async fn run_command(
        &self,
        request: Request<v1::RunCommandRequest>,
    ) -> Reply<v1::RunCommandResponse> {
        let (caller, message) = auth::take(request)?;
        let result = exec::whole::run(&self.context, caller, message).await;
        result.map(Response::new)
    }

    async fn get_serial_log(
        &self,
        request: Request<v1::GetSerialLogRequest>,
    ) -> Reply<v1::SerialLogChunk> {
        let (caller, message) = auth::take(request)?;
        let log = serial::whole_log(&self.context, caller.project, message).await;
        log.map(Response::new)
    }

    async fn launch_instances(
        &self,
        request: Request<v1::LaunchInstancesRequest>,
    ) -> Reply<v1::LaunchInstancesResponse> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_launch);
        launch::catch_up(&self.context, permit.project, &change).await?;
        crate::api::network::uplink::probe_launch(&self.context, &permit, &change).await?;
        let launch = |state: &State| launch::command(&self.context, state, &permit, &change);
        let admission = self
            .context
            .pace
            .admit(&self.context.views.now(), permit.project);
        let turn = admission.await;
        let done = mutate(&self.context, &change, &permit, launch).await?;
        if let Outcome::Instances(ids) = &done.outcome {
            turn.launched(ids);
        }
        launched(&done, &permit)
    }

    async fn clone_instance(
        &self,
        request: Request<v1::CloneInstanceRequest>,
    ) -> Reply<v1::LaunchInstancesResponse> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_clone);
        let done = clone::clone(&self.context, &permit, &change).await?;
        launched(&done, &permit)
    }

    async fn get_instance(&self, request: Request<v1::GetInstanceRequest>) -> Reply<v1::Instance> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let instance = resolve::instance(&state, caller.project, &message.instance)?;
        let mut shown = convert::instance(&state, instance, caller.sees_hosts());
        if message.with_user_data_state && shown.has_user_data {
            let (state, detail) =
                super::user_data::state(&self.context, caller.project, &shown.id).await;
            shown.set_user_data_state(state);
            shown.user_data_detail = detail;
        }
        let is_running_vm = shown.hardware.is_some() && shown.state() == v1::InstanceState::Running;
        if let Some(sleep) = shown.sleep.as_mut().filter(|_| message.with_sleep_state) {
            sleep.awake_because = sleep::awake_because(&self.context, &state, instance).await;
        }
        if message.with_boot_state && is_running_vm {
            super::boot::fill(&self.context, &state, instance, &mut shown).await;
        }
        Ok(Response::new(shown))
    }

    async fn list_instances(
        &self,
        request: Request<v1::ListInstancesRequest>,
    ) -> Reply<v1::ListInstancesResponse> {
        let (caller, message) = auth::take(request)?;
        let mut is_wanted = filter::predicate(&message)?;
        let state = self.context.read().await?;
        let after = page::after(&message.page_token)?;
        let instances: Box<dyn Iterator<Item = _>> = match caller.scope(message.all_projects)? {
            Some(project) => Box::new(state.instances_of(project, after)),
            None => {
                let from = state.instances.range_from(after.unwrap_or(InstanceId(0)));
                Box::new(from.filter(move |instance| Some(instance.id) != after))
            }
        };
        let wanted = instances.filter(|instance| is_wanted(instance));
        let show = |instance: &_| convert::instance(&state, instance, caller.sees_hosts());
        page::list(&message, &state, wanted, |instance| instance.id, show)
    }

    async fn watch_instance(
        &self,
        request: Request<v1::GetInstanceRequest>,
    ) -> Reply<Self::WatchInstanceStream> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let id = resolve::instance(&state, caller.project, &message.instance)?.id;
        let stream = follow(Arc::clone(&self.context), id, caller.sees_hosts());
        Ok(Response::new(stream))
    }

    async fn sleep_instance(
        &self,
        request: Request<v1::SleepInstanceRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        let sleep_request = if change.until_woken {
            SleepUntilWoken
        } else {
            Sleep
        };
        let command =
            |state: &State| sleep::command(state, permit.project, &change.instance, sleep_request);
        let done = mutate(&self.context, &change, &permit, command).await?;
        changed(&done, &permit)
    }

    async fn set_timetable(
        &self,
        request: Request<v1::SetTimetableRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        // The running lesson keeps its end, which must not come from a stale view.
        self.context.read().await?;
        let find = |state: &State| {
            resolve::instance(state, permit.project, &change.instance).map(|instance| instance.id)
        };
        let set = |state: &State| {
            let plan = change
                .timetable
                .as_ref()
                .map(|requested| timetable::read(requested, state.time));
            let owner = Owner::Instance(permit.project, find(state)?);
            let old = nube_state::compute::timetable::get(state, &owner);
            let plan = plan
                .transpose()?
                .map(|plan| timetable::after_running_lesson(old, plan, state.time));
            Ok(Command::SetTimetable(owner, plan))
        };
        let state = mutate(&self.context, &change, &permit, set).await?.state;
        let instance = resolve::by_id(&state, find(&state)?)?;
        warning::if_stopped_instead_of_sleep(instance, change.timetable.is_some());
        Ok(Response::new(convert::instance(
            &state,
            instance,
            permit.sees_hosts(),
        )))
    }

    async fn wake_instance(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        let command = |state: &State| sleep::command(state, permit.project, &change.instance, Wake);
        let done = mutate(&self.context, &change, &permit, command).await?;
        changed(&done, &permit)
    }

    async fn start_instance(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
    ) -> Reply<v1::Instance> {
        self.change(request, PowerAction::Start).await
    }

    async fn stop_instance(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
    ) -> Reply<v1::Instance> {
        self.change(request, PowerAction::Stop).await
    }

    async fn reboot_instance(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
    ) -> Reply<v1::Instance> {
        self.change(request, PowerAction::Reboot).await
    }

    async fn resize_instance(
        &self,
        request: Request<v1::ResizeInstanceRequest>,
    ) -> Reply<v1::ResizeInstanceResponse> {
        let (permit, change) = mutate::take(request)?;
        let (done, disk_grown) = resize::resize(&self.context, &permit, &change).await?;
        let instance = changed(&done, &permit)?.into_inner();
        Ok(Response::new(v1::ResizeInstanceResponse {
            instance: Some(instance),
            disk_grown,
        }))
    }

    async fn preview_resize(
        &self,
        request: Request<v1::ResizeInstanceRequest>,
    ) -> Reply<v1::ResizePreview> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        resize::preview(&state, caller.project, &message).map(Response::new)
    }

    async fn update_instance(
        &self,
        request: Request<v1::UpdateInstanceRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        // On a stale view, a new behavior could look like the present one, and be left out.
        self.context.read().await?;
        let command =
            |state: &State| update::command(&self.context, state, permit.project, &change);
        let done = mutate(&self.context, &change, &permit, command).await?;
        if let Ok(instance) = resolve::instance(&done.state, permit.project, &change.instance) {
            warning::if_stopped_instead_of_sleep(instance, change.sleep_policy.is_some());
        }
        changed(&done, &permit)
    }

    async fn get_user_data(&self, request: Request<v1::GetInstanceRequest>) -> Reply<v1::UserData> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let instance = resolve::instance(&state, caller.project, &message.instance)?;
        let data = self
            .context
            .secret()
            .open(caller.project, &instance.user_data_sealed);
        let data = data.ok_or_else(|| status::fault("reading user-data", &"another secret"))?;
        Ok(Response::new(v1::UserData { data: data.into() }))
    }

    async fn rebuild_instance(
        &self,
        request: Request<v1::RebuildInstanceRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        // A stale view could resolve a name to another instance or an older image.
        self.context.read().await?;
        let command =
            |state: &State| update::rebuild(&self.context, state, permit.project, &change);
        let done = mutate(&self.context, &change, &permit, command).await?;
        changed(&done, &permit)
    }

    async fn delete_instance(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
    ) -> Reply<v1::Instance> {
        self.change(request, PowerAction::Delete).await
    }

    async fn read_serial_log(
        &self,
        request: Request<v1::ReadSerialLogRequest>,
    ) -> Reply<Self::ReadSerialLogStream> {
        let (caller, message) = auth::take(request)?;
        let log = serial::log(&self.context, caller.project, message).await?;
        Ok(Response::new(log))
    }

    async fn open_tunnel(
        &self,
        request: Request<Streaming<v1::TunnelRequest>>,
    ) -> Reply<Self::OpenTunnelStream> {
        let (caller, messages) = auth::take(request)?;
        let tunnel = stream::tunnel(&self.context, caller, messages).await?;
        Ok(Response::new(tunnel))
    }
}
