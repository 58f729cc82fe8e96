//! The service for a VM's screen, CD drives, rescue and password.

use std::time::Duration;

use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::agent::v1::{ScreenTarget, ScreenshotTarget};
use nube_proto::rpc::Mutation;
use nube_proto::v1;
use nube_proto::v1::vm_service_server::VmService;
use nube_state::compute::instance::media::{Change, ChangeMedia};
use nube_state::storage::image;
use nube_state::{Command, Instance, State};
use nube_types::hardware::{Os, VERSION_DEVICES};
use nube_types::{ImageId, ProjectId};
use tonic::{Request, Response, Status, Streaming};

use super::{instance, serial, stream};
use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::stream::BoxStream;
use crate::wire::{Reply, convert, status};

const SCREENSHOT_MAX: Duration = Duration::from_secs(12);
/// The names of the default rescue images, in order of preference.
const RESCUE_IMAGES: [&str; 2] = ["rescue", "micro"];

const MICRO_IS_LIMITED: &str =
    "`micro` mounts only ext4 and FAT; `cloudctl image build rescue` adds more, and fsck";

pub struct Service {
    pub context: SharedContext,
}

/// The instance that a request names, its change, and whether to cut the power.
type MediaRequest<'a> = Result<(&'a str, Change, bool), Status>;

impl Service {
    async fn change<M: Mutation>(
        &self,
        request: Request<M>,
        read: for<'a> fn(&'a M, &State, ProjectId) -> MediaRequest<'a>,
    ) -> Reply<v1::Instance> {
        let (permit, message) = mutate::take(request)?;
        self.commit(permit, message, read).await
    }

    async fn commit<M: Mutation>(
        &self,
        permit: auth::Permit,
        message: mutate::Change<M>,
        read: for<'a> fn(&'a M, &State, ProjectId) -> MediaRequest<'a>,
    ) -> Reply<v1::Instance> {
        // A stale view could resolve a name to another instance or an older image.
        self.context.read().await?;
        let project = permit.project;
        let command = |state: &State| {
            let (name, change, force) = read(&message, state, project)?;
            let instance = resolve::instance(state, project, name)?.id;
            Ok(Command::ChangeMedia(ChangeMedia {
                project,
                instance,
                change,
                force,
            }))
        };
        let done = mutate(&self.context, &message, &permit, command).await?;
        instance::changed(&done, &permit)
    }

    fn check_screen(&self, instance: &Instance) -> Result<(), Status> {
        if instance.hardware_needed().version >= VERSION_DEVICES {
            return serial::must_have_power(instance, "screen");
        }
        let name = &instance.name;
        let next = match convert::kind(&self.context.views.now(), instance) {
            v1::InstanceKind::Machine => {
                format!("stop it, and run `cloudctl update {name} --hardware-version latest`")
            }
            _ => format!("it is a container, so use `cloudctl exec {name} sh`"),
        };
        Err(status::precondition(
            "NO_SCREEN",
            format!("instance `{name}` has no screen; {next}"),
        ))
    }
}

fn rescue_image(state: &State, project: ProjectId, named: &str) -> Result<ImageId, Status> {
    if !named.is_empty() {
        return Ok(resolve::image(state, project, named)?.id);
    }
    let image = RESCUE_IMAGES
        .iter()
        .find_map(|name| image::find(state, project, name));
    let rule = "the project has no image `rescue`; `cloudctl image build rescue` makes it";
    Ok(image.ok_or_else(|| status::invalid("image", rule))?.id)
}

fn review_rescue(_: &v1::RescueInstanceRequest, applied: &mutate::Applied<'_>) {
    let Some(instance) = warning::first_instance(applied) else {
        return;
    };
    warning::if_without_key(instance);
    let image = instance
        .rescue()
        .and_then(|id| applied.state.images.get(&id));
    if image.is_some_and(|image| image.name().as_str() == "micro") {
        warning::add(MICRO_IS_LIMITED);
    }
}

#[tonic::async_trait]
impl VmService for Service {
    type OpenScreenStream = BoxStream<v1::ConsoleResponse>;

    async fn open_screen(
        &self,
        request: Request<Streaming<v1::ConsoleRequest>>,
    ) -> Reply<Self::OpenScreenStream> {
        let (caller, mut client) = auth::take(request)?;
        let instance =
            serial::requested_instance(&self.context, caller.project, &mut client).await?;
        self.check_screen(&instance)?;
        let attached =
            stream::open(&self.context, &instance, Kind::Screen(ScreenTarget {}), 0).await?;
        Ok(Response::new(serial::relay(
            &self.context,
            &instance,
            client,
            attached,
        )))
    }

    async fn get_screenshot(
        &self,
        request: Request<v1::GetScreenshotRequest>,
    ) -> Reply<v1::Screenshot> {
        let (caller, message) = auth::take(request)?;
        let instance = stream::find(&self.context, caller.project, &message.instance).await?;
        self.check_screen(&instance)?;
        if instance.is_billed_asleep() {
            let name = &instance.name;
            let text = format!("instance `{name}` is asleep; `cloudctl wake {name}` wakes it");
            return Err(status::precondition("ASLEEP", text));
        }
        let place = (instance.node, instance.project, instance.id);
        let kind = Kind::Screenshot(ScreenshotTarget {
            width_max: message.width_max,
            jpeg: message.jpeg,
        });
        self.context
            .agents
            .ask(place, kind, SCREENSHOT_MAX)
            .await
            .map(Response::new)
    }

    async fn insert_cd(&self, request: Request<v1::InsertCdRequest>) -> Reply<v1::Instance> {
        self.change(request, |message, state, project| {
            let image = resolve::image(state, project, &message.image)?.id;
            Ok((
                &message.instance,
                Change::Insert(message.drive, image),
                false,
            ))
        })
        .await
    }

    async fn eject_cd(&self, request: Request<v1::EjectCdRequest>) -> Reply<v1::Instance> {
        self.change(request, |message, _, _| {
            Ok((&message.instance, Change::Eject(message.drive), false))
        })
        .await
    }

    async fn boot_from_cd(&self, request: Request<v1::BootFromCdRequest>) -> Reply<v1::Instance> {
        self.change(request, |message, _, _| {
            Ok((
                &message.instance,
                Change::Boot(message.drive),
                message.force,
            ))
        })
        .await
    }

    async fn rescue_instance(
        &self,
        request: Request<v1::RescueInstanceRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, message) = mutate::take(request)?;
        let message = message.reviewed_by(review_rescue);
        self.commit(permit, message, |message, state, project| {
            let image = rescue_image(state, project, &message.image)?;
            Ok((&message.instance, Change::Rescue(image), message.force))
        })
        .await
    }

    async fn unrescue_instance(
        &self,
        request: Request<v1::ChangeInstanceRequest>,
    ) -> Reply<v1::Instance> {
        self.change(request, |message, _, _| {
            Ok((&message.instance, Change::Unrescue, message.force))
        })
        .await
    }

    async fn reset_password(
        &self,
        request: Request<v1::ResetPasswordRequest>,
    ) -> Reply<v1::Password> {
        let (caller, message) = auth::take(request)?;
        let login = super::password::reset(&self.context, &caller, message).await;
        login.map(Response::new)
    }

    async fn get_password(&self, request: Request<v1::GetPasswordRequest>) -> Reply<v1::Password> {
        let (caller, message) = auth::take(request)?;
        let instance = stream::find(&self.context, caller.project, &message.instance).await?;
        if instance.hardware().devices.os != Os::Windows {
            let text = format!(
                "only a VM with `--os windows` has a first password; `cloudctl password {} --reset` sets one",
                instance.name
            );
            return Err(status::precondition("NO_PASSWORD", text));
        }
        let user = instance.hardware().windows_user(&instance.user).to_owned();
        let mut keys = instance.authorized_keys.iter().cloned();
        Ok(Response::new(v1::Password {
            user,
            password: self.context.secret().password(&instance),
            rsa_public_key: keys
                .find(|key| key.starts_with("ssh-rsa "))
                .unwrap_or_default(),
        }))
    }
}
