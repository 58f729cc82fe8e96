//! Launches instances: validates the request, schedules it on a view and builds one command. If the
//! placement is stale when it is applied, scheduling is repeated. This prevents oversubscription
//! without blocking other launches.

use nube_proto::v1;
use nube_scheduler::{Accelerator, Driver, Isolation, Strategy};
use nube_state::command::{LaunchInstances, LaunchOptions, NewInstance};
use nube_state::compute::instance::resize;
use nube_state::compute::instance_type;
use nube_state::compute::room;
use nube_state::identity::child::limits;
use nube_state::identity::{project, ssh_key};
use nube_state::storage::snapshot::memory::Memory;
use nube_state::{
    Command, Explanation, HostFailurePolicy, HostNeeds, Image, InstanceType, Kind, Refusal, State,
};
use nube_types::limits::{
    DISK_MIB_MAX, INSTANCES_PER_LAUNCH_MAX, SSH_KEYS_PER_INSTANCE_MAX, USER_DATA_BYTES_MAX,
};
use nube_types::sleep::Policy;
use nube_types::{ImageId, InstanceId, Labels, Mib, Name, NodeId, ProjectId, SshKeyId};
use tonic::Status;

use super::update;
use crate::api::resolve;
use crate::api::warning;
use crate::placement;
use crate::wire::{field, status};

mod devices;
mod kind;
mod port;
mod room_note;
mod schedule;
mod volumes;

use crate::auth::Caller;
use crate::auth::secret;
use crate::context::Context;
pub use kind::image;
pub use room_note::room_note;
pub use schedule::{check_room_for_all, place, place_near};

/// A launch request that has passed validation.
pub struct ValidatedLaunch {
    pub project: ProjectId,
    /// One per instance.
    pub names: Vec<Name>,
    image: ImageId,
    image_named: Option<String>,
    pub size: InstanceType,
    ssh_keys: Vec<SshKeyId>,
    user_data_sealed: Vec<u8>,
    labels: Labels,
    placement: nube_scheduler::Request,
    /// What each instance takes while it runs, if it releases its room and so may wait for it.
    pub running_size: Option<room::Size>,
    /// The only host to consider.
    node: Option<NodeId>,
    pub(crate) volumes: volumes::Volumes,
    if_revision: Option<u64>,
    on_host_failure: HostFailurePolicy,
    cold: bool,
    sleep_policy: Option<Policy>,
    options: LaunchOptions,
    port: port::Port,
    sees_hosts: bool,
    /// The memory that the instances resume, which limits their hosts.
    pub saved_memory: Option<Box<Memory>>,
}

/// Catches up where a stale view would silently change the launch: it may lack the project's only
/// SSH key, just imported through another controller, or choose other hosts than the preview
/// showed.
pub async fn catch_up(
    context: &Context,
    project: ProjectId,
    request: &v1::LaunchInstancesRequest,
) -> Result<(), Status> {
    let state = context.views.now();
    let no_key =
        request.ssh_keys.is_empty() && ssh_key::of_project(&state, project).next().is_none();
    if no_key || request.if_revision > state.placement_revision {
        context.read().await?;
    }
    Ok(())
}

/// Validates and schedules a launch on this state.
pub fn command(
    context: &Context,
    state: &State,
    caller: &Caller,
    request: &v1::LaunchInstancesRequest,
) -> Result<Command, Status> {
    let image = kind::image(state, caller.project, request)?;
    let mut validated = check(context, state, caller, request, image)?;
    check_early(state, &validated)?;
    let mut placed = place(context, state, &validated);
    // With `one_zone`, try to fit all instances into one zone, starting with the best host's.
    let needs_common_zone =
        request.one_zone && request.count > 1 && validated.placement.zone.is_none();
    if needs_common_zone && placed.refusal.is_none() {
        let best = placed
            .chosen
            .first()
            .and_then(|(node, _)| state.nodes.get(node));
        for zone in best
            .map(|host| host.facts.zone.clone())
            .into_iter()
            .chain(super::instance_type::zones(state))
        {
            validated.placement.zone = Some(zone);
            let together = place(context, state, &validated);
            if together.refusal.is_none() {
                placed = together;
                break;
            }
        }
        // The zone is not stored as a need, so the instances may later move to any zone.
        validated.placement.zone = None;
    }
    match placed.refusal {
        Some(refusal) => Err(refusal),
        None => {
            let volumes = validated.volumes.clone();
            Ok(volumes.command(propose(context, validated, placed.chosen)))
        }
    }
}

/// Runs the checks of a launch from `image`, including scheduling, without building a command.
pub fn check_all(
    context: &Context,
    state: &State,
    caller: &Caller,
    request: &v1::LaunchInstancesRequest,
    image: &Image,
) -> Result<ValidatedLaunch, Status> {
    let validated = check(context, state, caller, request, image)?;
    check_early(state, &validated)?;
    match place(context, state, &validated).refusal {
        Some(refusal) => Err(refusal),
        None => Ok(validated),
    }
}

/// Checks that the instance type suits the image.
pub fn check_image(state: &State, validated: &ValidatedLaunch) -> Result<(), Refusal> {
    match state.images.get(&validated.image) {
        None => Ok(()),
        Some(image) => instance_type::check(state, &validated.size, image),
    }
}

/// Reports image and quota errors ahead of a lack of capacity. `apply` checks them again.
fn check_early(state: &State, validated: &ValidatedLaunch) -> Result<(), Status> {
    check_image(state, validated).map_err(|refusal| status::from_refusal(&refusal))?;
    let rows = project::quota_rows(
        state,
        validated.project,
        &validated.size,
        validated.names.len() as u64,
    );
    match rows.iter().find(|row| !row.fits()) {
        Some(row) => Err(status::from_refusal(&project::exceeded(row))),
        None => Ok(()),
    }
}

/// Validates every field. The calling code must check access to the image.
pub fn check(
    context: &Context,
    state: &State,
    caller: &Caller,
    request: &v1::LaunchInstancesRequest,
    image: &Image,
) -> Result<ValidatedLaunch, Status> {
    let project = caller.project;
    let names = names(request)?;
    let labels = field::labels("labels", &request.labels)?;
    let user_data_sealed = user_data(context, project, &request.user_data)?;
    warning::if_user_data_is_ignored(&request.user_data, image);
    let saved_memory = kind::saved_memory(project, request, image)?;
    let mut size = size(
        state,
        project,
        image,
        kind::type_name(request, saved_memory),
    )?;
    let volumes = volumes::check(state, caller, request, &mut size)?;
    let devices = devices::check(state, request, image, volumes.root)?;
    let mut options = options(state, request, &size, image)?;
    options.devices = (devices != image.devices()).then_some(devices);
    size.disk = options.disk.unwrap_or(size.disk);
    let mut placement = wanted_placement(request, &size, devices::driver(image, devices))?;
    let running_size = room::is_released(state, project, &size)
        .then(|| room::size_of(&size, !size.for_containers));
    if let Some(running) = running_size {
        (placement.vcpus, placement.memory, placement.disk) = running;
    }
    placement.disk = crate::placement::with_image(state, image.id, placement.disk);
    placement.disk.0 += volumes.unplaced.0;
    if let Some(project) = state.projects.get(&project) {
        let needed = project.isolation_of_host(image);
        let needed = needed.map_err(|refusal| status::from_refusal(&refusal))?;
        placement.isolation = placement.isolation.max(placement::isolation(needed));
    }
    let on_host_failure = field::host_failure(request.on_host_failure)?.unwrap_or_default();
    let mut ssh_keys = keys(state, project, &request.ssh_keys)?;
    if request.without_default_key && request.ssh_keys.is_empty() {
        ssh_keys.clear();
    }
    let node = node(state, caller, &request.node)?;
    let port = port::check(state, project, request)?;
    placement.zone = placement.zone.or(port.zone.as_ref().map(Name::to_string));
    Ok(ValidatedLaunch {
        project,
        names,
        image: image.id,
        image_named: kind::reference(state, project, &request.image, image),
        size,
        ssh_keys,
        user_data_sealed,
        labels,
        placement,
        running_size,
        node,
        volumes,
        if_revision: (request.if_revision != 0).then_some(request.if_revision),
        on_host_failure,
        cold: request.cold,
        sleep_policy: field::sleep_policy(request.sleep_policy.as_ref())?
            .and_then(Policy::unless_default),
        options,
        port,
        sees_hosts: caller.sees_hosts(),
        saved_memory: saved_memory.cloned().map(Box::new),
    })
}

/// Checks and encrypts user-data.
pub fn user_data(context: &Context, project: ProjectId, data: &[u8]) -> Result<Vec<u8>, Status> {
    if data.len() > USER_DATA_BYTES_MAX {
        let rule = format!("{} bytes are more than {USER_DATA_BYTES_MAX}", data.len());
        return Err(status::invalid("user_data", rule));
    }
    Ok(context.secret().seal(project, data))
}

fn options(
    state: &State,
    request: &v1::LaunchInstancesRequest,
    size: &InstanceType,
    image: &Image,
) -> Result<LaunchOptions, Status> {
    let disk = (request.disk_mib != 0).then_some(Mib(request.disk_mib));
    let min = resize::disk_min(state, size, image);
    let max = Mib(DISK_MIB_MAX);
    if let Some(disk) = disk.filter(|disk| !(min..=max).contains(disk)) {
        let rule = format!("{disk} is not {min} to {max}; this image needs {min}");
        return Err(status::invalid("disk_mib", rule));
    }
    Ok(LaunchOptions {
        disk,
        protected: request.delete_protection,
        expires_at: update::expiry(state, request.expires_at_ms, request.expires_in_seconds)?,
        public_address: request.public_address,
        // Without a prefix it means nothing, and must not need cluster version 2.
        without_public_ipv6: request.without_public_ipv6
            && !nube_state::network::uplink::current(state)
                .prefixes
                .is_empty(),
        devices: None,
        restore_delay_s: Some(request.restore_delay_seconds).filter(|seconds| *seconds != 0),
        start_priority: Some(request.start_priority).filter(|priority| *priority != 0),
        published_port: port::published(request)?,
        publishes_with_login: request.publish_with_login,
        is_confined: request.without_way_out,
        awaits_lesson: false,
        resumes_memory: request.resume_memory,
        behavior: field::behavior(request.behavior.unwrap_or_default())?.over(None),
    })
}

fn node(state: &State, caller: &Caller, named: &str) -> Result<Option<NodeId>, Status> {
    match named {
        "" => Ok(None),
        _ if !caller.is_operator() => Err(status::forbidden(
            "node: choosing a host needs a role in the cluster; leave it out, or name a zone",
        )),
        _ => Ok(Some(resolve::node(state, named)?.facts.id)),
    }
}

/// The named type, or else the image's default. The disk is enlarged if the image needs it.
pub fn size(
    state: &State,
    project: ProjectId,
    image: &Image,
    named: &str,
) -> Result<InstanceType, Status> {
    let size = match named {
        "" => limits::default_type(state, project, image),
        named => state
            .instance_types
            .get(&field::type_or_alias(state, named)),
    };
    let size = size.ok_or_else(|| status::not_found(Kind::InstanceType, named))?;
    limits::check_type(state, project, &size.name)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    Ok(InstanceType {
        disk: resize::disk_of(size, image),
        ..size.clone()
    })
}

fn names(request: &v1::LaunchInstancesRequest) -> Result<Vec<Name>, Status> {
    let count = request.count.max(1);
    if count > INSTANCES_PER_LAUNCH_MAX {
        return Err(status::invalid(
            "count",
            format!("1 to {INSTANCES_PER_LAUNCH_MAX}"),
        ));
    }
    let base = if request.name.is_empty() {
        format!("vm-{:08x}", rand::random::<u32>())
    } else {
        field::host_name("name", &request.name)?.to_string()
    };
    if count == 1 {
        return Ok(vec![field::host_name("name", &base)?]);
    }
    (1..=count)
        .map(|n| field::host_name("name", &format!("{base}-{n}")))
        .collect()
}

fn wanted_placement(
    request: &v1::LaunchInstancesRequest,
    size: &InstanceType,
    driver: Driver,
) -> Result<nube_scheduler::Request, Status> {
    let strategy = match v1::PlacementStrategy::try_from(request.strategy) {
        Ok(v1::PlacementStrategy::Unspecified | v1::PlacementStrategy::Spread) => Strategy::Spread,
        Ok(v1::PlacementStrategy::Pack) => Strategy::Pack,
        Err(_) => return Err(status::invalid("strategy", "spread or pack")),
    };
    let isolation = match v1::IsolationClass::try_from(request.isolation) {
        Ok(v1::IsolationClass::Unspecified | v1::IsolationClass::None) => Isolation::None,
        Ok(v1::IsolationClass::SharedKernel) => Isolation::SharedKernel,
        Ok(v1::IsolationClass::Hardware) => Isolation::Hardware,
        Err(_) => {
            let rule = "none, shared-kernel or hardware";
            return Err(status::invalid("isolation", rule));
        }
    };
    let accelerator = match request.accelerator.as_str() {
        "" => None,
        "kvm" => Some(Accelerator::Kvm),
        "tcg" => Some(Accelerator::Tcg),
        _ => return Err(status::invalid("accelerator", "kvm, tcg, or empty for any")),
    };
    let zone = field::optional(&request.zone, |zone| field::host_name("zone", zone))?;
    Ok(nube_scheduler::Request {
        vcpus: size.vcpus,
        memory: size.memory,
        disk: size.disk,
        accelerator,
        isolation,
        zone: zone.as_ref().map(Name::to_string),
        driver,
        strategy,
    })
}

/// The named keys. If none is named and the project has exactly one key, that key.
pub fn keys(state: &State, project: ProjectId, names: &[String]) -> Result<Vec<SshKeyId>, Status> {
    field::at_most("ssh_keys", names.len(), SSH_KEYS_PER_INSTANCE_MAX)?;
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        let id = resolve::ssh_key(state, project, name)?.id;
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    if names.is_empty() {
        let mut project_keys = ssh_key::of_project(state, project);
        if let (Some(only), None) = (project_keys.next(), project_keys.next()) {
            ids.push(only.id);
        }
    }
    Ok(ids)
}

/// Builds the launch command for the chosen hosts, with a new id for each instance.
pub fn propose(
    context: &Context,
    validated: ValidatedLaunch,
    chosen: Vec<(NodeId, Explanation)>,
) -> LaunchInstances {
    let named = validated.names.iter().zip(chosen);
    let instances = named.map(|(name, (node, why))| {
        let id = InstanceId(rand::random());
        NewInstance {
            id,
            name: name.clone(),
            node,
            ssh_host_public_key: secret::public_text(&context.secret().ssh_host_key(id)),
            explanation: Some(placement::kept(why)),
        }
    });
    let instances = instances.collect();
    LaunchInstances {
        project: validated.project,
        instance_type: validated.size.name,
        image: validated.image,
        ssh_keys: validated.ssh_keys,
        user_data_sealed: validated.user_data_sealed,
        labels: validated.labels,
        instances,
        if_revision: validated.if_revision,
        on_host_failure: validated.on_host_failure,
        needs: HostNeeds {
            cold: validated.cold.then_some(true),
            ..placement::needs(&validated.placement)
        },
        network: validated.port.network,
        subnet: validated.port.subnet,
        address: validated.port.address,
        expose: validated.port.expose,
        segments: Some(validated.port.segments).filter(|segments| !segments.is_empty()),
        sleep_policy: validated.sleep_policy,
        new_volumes: Some(validated.volumes.new).filter(|volumes| !volumes.is_empty()),
        security_groups: validated.port.security_groups,
        image_named: validated.image_named,
        options: Some(validated.options).filter(|options| *options != LaunchOptions::default()),
    }
}
