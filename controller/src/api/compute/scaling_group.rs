//! The scaling group service. `reconcile::scaling` launches and deletes the members.

use nube_proto::v1;
use nube_proto::v1::scaling_group_service_server::ScalingGroupService;
use nube_state::cluster::version;
use nube_state::command::{CreateScalingGroup, PolicyChange, UpdateScalingGroup};
use nube_state::compute::scaling_group::{self, Extras, GroupMember, Template};
use nube_state::{Command, Kind, ScalingGroup, State, label};
use nube_types::ScalingGroupId;
use tonic::{Request, Response, Status};

use super::launch;
use crate::api::mutate::{self, Done, mutate};
use crate::api::{resolve, warning};
use crate::auth::{self, Caller};
use crate::context::{Context, SharedContext};
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

fn shown(done: &Done) -> Reply<v1::ScalingGroup> {
    done.show(ScalingGroupId(done.digits()?), convert::scaling_group)
}

fn policy(message: Option<v1::ScalingPolicy>) -> Result<PolicyChange, Status> {
    let message = message.unwrap_or_default();
    let ready_port = message.ready_port.map(u16::try_from).transpose();
    Ok(PolicyChange {
        min: message.min,
        max: message.max,
        cpu_target_percent: message.cpu_target_percent,
        cooldown_s: message.cooldown_seconds,
        warmup_s: message.warmup_seconds,
        grace_s: message.grace_seconds,
        drain_s: message.drain_seconds,
        ready_port: ready_port
            .map_err(|_| status::invalid("ready_port", "1 to 65535, or 0 for none"))?,
    })
}

/// Refuses what has a meaning only for single instances.
fn check_template(template: &v1::LaunchInstancesRequest) -> Result<(), Status> {
    let is_leased = matches!(
        template.on_host_failure(),
        v1::HostFailurePolicy::Replace | v1::HostFailurePolicy::Restore
    );
    let fields = [
        ("name", !template.name.is_empty()),
        ("count", template.count > 1),
        ("boot_volume", !template.boot_volume.is_empty()),
        ("volumes", !template.volumes.is_empty()),
        ("ip", !template.ip.is_empty()),
        ("expose", !template.expose.is_empty()),
        ("publish_port", template.publish_port != 0),
        ("node", !template.node.is_empty()),
        ("if_revision", template.if_revision != 0),
        ("delete_protection", template.delete_protection),
        ("expires_at_ms", template.expires_at_ms != 0),
        ("expires_in_seconds", template.expires_in_seconds != 0),
        (
            "strategy",
            template.strategy() == v1::PlacementStrategy::Pack,
        ),
        ("on_host_failure", is_leased),
        ("restore_delay_seconds", template.restore_delay_seconds != 0),
        ("start_priority", template.start_priority != 0),
        ("one_zone", template.one_zone),
        ("segments", !template.segments.is_empty()),
        ("without_way_out", template.without_way_out),
    ];
    match fields.into_iter().find(|(_, is_set)| *is_set) {
        None => Ok(()),
        Some((name, _)) => Err(status::invalid(
            &format!("template.{name}"),
            "a scaling group decides this for its members; leave it out",
        )),
    }
}

/// A zone and a subnet over which a group spreads its members.
type Place = (Option<String>, Option<nube_types::SubnetId>);

/// Resolves names of zones and subnets. A subnet also sets the network of `request`.
fn places(
    state: &State,
    caller: &Caller,
    request: &mut v1::LaunchInstancesRequest,
    place_names: &[String],
) -> Result<Vec<Place>, Status> {
    let max = nube_types::limits::SUBNETS_PER_NETWORK_MAX;
    let has_place = !request.subnet.is_empty() || !request.zone.is_empty();
    let conflicts_with_template = !place_names.is_empty() && has_place;
    if place_names.len() > max || conflicts_with_template {
        return Err(status::invalid(
            "places",
            format!("at most {max}, and no subnet or zone in the template"),
        ));
    }
    let mut places = Vec::new();
    for name in place_names {
        if state.hosts().any(|host| host.facts.zone == *name) {
            places.push((Some(name.clone()), None));
            continue;
        }
        let (network, subnet) = resolve::subnet(state, caller.project, &request.network, name)?;
        request.network = network.to_string();
        places.push((subnet.zone.map(|zone| zone.to_string()), Some(subnet.id)));
    }
    Ok(places)
}

/// Gives each place that names only a zone the first subnet that can serve that zone.
fn assign_subnets(
    state: &State,
    network: nube_types::NetworkId,
    places: &mut [Place],
) -> Result<(), Status> {
    let subnets = nube_state::network::network::subnets(state, network);
    for (zone, subnet) in places {
        let in_zone = subnets.iter().find(|candidate| {
            candidate
                .zone
                .as_ref()
                .is_none_or(|subnet_zone| Some(subnet_zone.as_str()) == zone.as_deref())
        });
        let absent = || {
            status::invalid(
                "places",
                "a zone has no subnet of the network; create one first",
            )
        };
        *subnet = Some(
            subnet
                .or(in_zone.map(|candidate| candidate.id))
                .ok_or_else(absent)?,
        );
    }
    Ok(())
}

/// Validates a launch request as a launch does, and keeps what the members have in common.
fn template(
    context: &Context,
    state: &State,
    caller: &Caller,
    mut request: v1::LaunchInstancesRequest,
    place_names: &[String],
) -> Result<Template, Status> {
    check_template(&request)?;
    let mut places = places(state, caller, &mut request, place_names)?;
    let image = launch::image(state, caller.project, &request)?;
    let validated = launch::check(context, state, caller, &request, image)?;
    let mut launch = launch::propose(context, validated, Vec::new());
    let default = || resolve::network(state, caller.project, "").map(|network| network.id);
    let network = launch.network.map_or_else(default, Ok)?;
    let options = launch.options.unwrap_or_default();
    if !places.is_empty() {
        launch.subnet = None;
        launch.needs.zone = None;
    }
    assign_subnets(state, network, &mut places)?;
    let extras = Extras {
        behavior: options.behavior,
        sleep_policy: launch.sleep_policy,
        // Version 0.2.0 accepts this field and ignores it.
        public_address: options
            .public_address
            .filter(|_| version::current(state) >= version::V2),
        new_volumes: launch.new_volumes.unwrap_or_default(),
        root_disk_labels: field::labels("template.root_disk_labels", &request.root_disk_labels)?,
        port_labels: field::labels("template.port_labels", &request.port_labels)?,
        places,
        // `options` drops it without a prefix, but the operator may add one later.
        without_public_ipv6: request.without_public_ipv6,
    };
    Ok(Template {
        instance_type: launch.instance_type,
        image: launch.image,
        ssh_keys: launch.ssh_keys,
        user_data_sealed: launch.user_data_sealed,
        labels: launch.labels,
        needs: launch.needs,
        network,
        subnet: launch.subnet,
        security_groups: launch.security_groups,
        disk: options.disk,
        extras: (extras != Extras::default()).then(|| Box::new(extras)),
    })
}

fn create(
    context: &Context,
    state: &State,
    caller: &Caller,
    request: &v1::CreateScalingGroupRequest,
) -> Result<Command, Status> {
    let name = field::host_name("name", &request.name)?;
    let template = request.template.clone();
    let mut template = template.ok_or_else(|| status::invalid("template", "required"))?;

    let balancer = match request.load_balancer.as_str() {
        "" => None,
        named => Some(resolve::load_balancer(state, caller.project, named)?),
    };
    if let Some(balancer) = balancer.filter(|_| template.network.is_empty()) {
        template.network = balancer.network.to_string();
    }

    Ok(Command::CreateScalingGroup(Box::new(CreateScalingGroup {
        id: ScalingGroupId(rand::random()),
        project: caller.project,
        name,
        template: self::template(context, state, caller, template, &request.places)?,
        load_balancer: balancer.map(|balancer| balancer.id),
        policy: policy(request.policy)?,
        desired: request.desired,
    })))
}

fn update(
    context: &Context,
    state: &State,
    caller: &Caller,
    request: &v1::UpdateScalingGroupRequest,
) -> Result<Command, Status> {
    let project = caller.project;
    let group: &ScalingGroup = resolve::owned(state, project, &request.scaling_group)?;
    let size =
        Some(field::type_or_alias(state, &request.instance_type)).filter(|name| !name.is_empty());
    let image = (!request.image.is_empty()).then(|| {
        // The type selects between the image's versions for VMs and for containers.
        let wanted = v1::LaunchInstancesRequest {
            image: request.image.clone(),
            instance_type: size
                .as_ref()
                .unwrap_or(&group.template.instance_type)
                .clone(),
            ..Default::default()
        };
        launch::image(state, project, &wanted).map(|image| image.id)
    });
    // Drop unchanged user-data. Sealed again, it would differ, and all members would be replaced.
    let sealed = &group.template.user_data_sealed;
    let is_new = |data: &&[u8]| context.secret().open(project, sealed).as_deref() != Some(*data);
    let user_data = request.user_data.as_deref().filter(is_new);
    let user_data = user_data.map(|data| launch::user_data(context, project, data));
    let keys =
        (!request.ssh_keys.is_empty()).then(|| launch::keys(state, project, &request.ssh_keys));
    Ok(Command::UpdateScalingGroup(Box::new(UpdateScalingGroup {
        project,
        id: group.id,
        policy: policy(request.policy)?,
        desired: request.desired,
        image: image.transpose()?,
        instance_type: size,
        user_data_sealed: user_data.transpose()?,
        ssh_keys: keys.transpose()?,
        template: request
            .template
            .clone()
            .map(|launch| template(context, state, caller, launch, &request.places))
            .transpose()?,
        replaces_members: request.replace_members,
        load_balancer: field::optional(request.load_balancer(), |name| {
            Ok(resolve::load_balancer(state, project, name)?.id)
        })?,
        leaves_load_balancer: request.load_balancer.as_deref() == Some(""),
        if_revision: (request.if_revision != 0).then_some(request.if_revision),
    })))
}

fn review(template: Option<&v1::LaunchInstancesRequest>, applied: &mutate::Applied<'_>) {
    // The image may have been deleted before a retry.
    if let Some(template) = template
        && let Ok(image) = launch::image(applied.state, applied.project, template)
    {
        warning::if_user_data_is_ignored(&template.user_data, image);
    }
}

#[tonic::async_trait]
impl ScalingGroupService for Service {
    async fn create_scaling_group(
        &self,
        request: Request<v1::CreateScalingGroupRequest>,
    ) -> Reply<v1::ScalingGroup> {
        let (permit, change) = mutate::take(request)?;
        let change =
            change.reviewed_by(|request, applied| review(request.template.as_ref(), applied));
        // The template keeps the image version and the key that the names mean now.
        self.context.read().await?;
        let command = |state: &State| create(&self.context, state, &permit, &change);
        shown(&mutate(&self.context, &change, &permit, command).await?)
    }

    async fn get_scaling_group(
        &self,
        request: Request<v1::GetScalingGroupRequest>,
    ) -> Reply<v1::ScalingGroup> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let group = resolve::owned(&state, caller.project, &message.scaling_group)?;
        Ok(Response::new(convert::scaling_group(&state, group)))
    }

    async fn list_scaling_groups(
        &self,
        request: Request<v1::ListScalingGroupsRequest>,
    ) -> Reply<v1::ListScalingGroupsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let groups = scaling_group::of_project(&state, caller.project).filter(|group| {
            label::selects(&state, Kind::ScalingGroup, group.id.0, &message.labels)
        });
        let show = |group: &_| convert::scaling_group(&state, group);
        page::list(&message, &state, groups, |group| group.id, show)
    }

    async fn list_scaling_group_members(
        &self,
        request: Request<v1::ListScalingGroupMembersRequest>,
    ) -> Reply<v1::ListScalingGroupMembersResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let group: &ScalingGroup = resolve::owned(&state, caller.project, &message.scaling_group)?;
        let members = scaling_group::members(&state, group.id);
        let template = group.template.digest();
        let show = |member: &GroupMember| convert::group_member(&state, group, template, member);
        page::list(&message, &state, members, |member| member.instance, show)
    }

    async fn update_scaling_group(
        &self,
        request: Request<v1::UpdateScalingGroupRequest>,
    ) -> Reply<v1::ScalingGroup> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|request, applied| {
            review(request.template.as_ref(), applied);
            warning::if_rollout_is_unchecked(applied);
        });
        // An image's name must mean its newest version.
        self.context.read().await?;
        let command = |state: &State| update(&self.context, state, &permit, &change);
        shown(&mutate(&self.context, &change, &permit, command).await?)
    }

    async fn delete_scaling_group(
        &self,
        request: Request<v1::DeleteScalingGroupRequest>,
    ) -> Reply<v1::DeleteScalingGroupResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let group: &ScalingGroup =
                resolve::owned(state, permit.project, &change.scaling_group)?;
            Ok(Command::DeleteScalingGroup(permit.project, group.id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteScalingGroupResponse {}))
    }
}
