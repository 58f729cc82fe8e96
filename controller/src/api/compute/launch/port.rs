//! The network, subnet, address, security groups and segments of a launch.

use nube_proto::v1;
use nube_state::State;
use nube_state::network::exposed_port::Service;
use nube_state::network::network;
use nube_state::network::segment::Segment;
use nube_state::network::subnet::{SubnetView, count_free};
use nube_types::SegmentId;
use nube_types::limits::INTERFACES_PER_INSTANCE_MAX;
use nube_types::{Name, NetworkId, ProjectId, SecurityGroupId, SubnetId};
use tonic::Status;

use crate::api::network::{exposed_port, security_group};
use crate::api::resolve;
use crate::wire::{field, status};

pub struct Port {
    pub network: Option<NetworkId>,
    pub subnet: Option<SubnetId>,
    /// The zone of the subnet.
    pub zone: Option<Name>,
    pub address: Option<u32>,
    pub expose: Option<Vec<Service>>,
    pub security_groups: Vec<SecurityGroupId>,
    pub segments: Vec<SegmentId>,
}

/// Chooses a subnet for a launch that names none. Where subnets have zones, the subnet must be
/// known before the host is chosen. Elsewhere this returns `None`, and `apply` takes any address.
fn choose_subnet(
    state: &State,
    network: NetworkId,
    request: &v1::LaunchInstancesRequest,
) -> Result<Option<SubnetView>, Status> {
    let mut subnets = network::subnets(state, network);
    if subnets.is_empty() {
        let text = "the network has no subnet; create one first".to_owned();
        return Err(status::precondition("NO_SUBNET", text));
    }
    if subnets.iter().all(|subnet| subnet.zone.is_none()) {
        return Ok(None);
    }
    let suits = |subnet: &SubnetView| match request.ip.parse() {
        Ok(address) => subnet.range.has(address),
        Err(_) => {
            let is_requested_zone =
                |zone: &Name| request.zone.is_empty() || zone.as_str() == request.zone;
            subnet.zone.as_ref().is_none_or(is_requested_zone)
                && count_free(state, network, subnet.range) >= request.count.max(1)
        }
    };
    let position = subnets.iter().position(suits).unwrap_or(0);
    Ok(Some(subnets.swap_remove(position)))
}

pub fn check(
    state: &State,
    project: ProjectId,
    request: &v1::LaunchInstancesRequest,
) -> Result<Port, Status> {
    let named = field::optional(&request.network, |name| {
        resolve::network(state, project, name)
    })?;
    let segments = segments(state, project, request)?;
    let named = named
        .map(|network| network.id)
        .or(segments.first().map(|segment| segment.network));
    let (network, subnet) = match request.subnet.as_str() {
        "" => {
            let network = named.or(network::default_of(state, project).map(|network| network.id));
            let chosen = network
                .map(|id| choose_subnet(state, id, request))
                .transpose()?;
            (named, chosen.flatten())
        }
        subnet => {
            let (network, subnet) = resolve::subnet(state, project, &request.network, subnet)?;
            (Some(network), Some(subnet))
        }
    };
    let zone = subnet.as_ref().and_then(|subnet| subnet.zone.clone());
    if let Some(zone) = &zone
        && !["", zone.as_str()].contains(&request.zone.as_str())
    {
        let rule =
            format!("the subnet is in zone `{zone}`; leave the zone out, or choose another subnet");
        return Err(status::invalid("zone", rule));
    }
    let address = match request.ip.as_str() {
        "" => None,
        _ if request.count > 1 => {
            let rule = format!("one address for {} instances", request.count);
            return Err(status::invalid("ip", rule));
        }
        text => Some(field::ipv4("ip", text)?.to_bits()),
    };
    Ok(Port {
        network,
        subnet: subnet.map(|subnet| subnet.id),
        zone,
        address,
        expose: exposed_port::launch_services(&request.expose)?,
        security_groups: security_group::groups(state, project, &request.security_groups)?,
        segments: segments.iter().map(|segment| segment.id).collect(),
    })
}

fn segments<'a>(
    state: &'a State,
    project: ProjectId,
    request: &v1::LaunchInstancesRequest,
) -> Result<Vec<&'a Segment>, Status> {
    field::at_most(
        "segments",
        request.segments.len(),
        INTERFACES_PER_INSTANCE_MAX,
    )?;
    if request.without_way_out && request.segments.is_empty() {
        let rule =
            "it needs a segment; for an instance without one, use a network without a gateway";
        return Err(status::invalid("without_way_out", rule));
    }
    request
        .segments
        .iter()
        .map(|name| resolve::owned(state, project, name))
        .collect()
}

/// Returns the port that each instance publishes under its name.
pub fn published(request: &v1::LaunchInstancesRequest) -> Result<Option<u16>, Status> {
    if request.publish_with_login && request.publish_port == 0 {
        return Err(status::invalid(
            "publish_with_login",
            "it needs `publish_port`",
        ));
    }
    (request.publish_port != 0)
        .then(|| field::port("publish_port", request.publish_port))
        .transpose()
}
