//! Validates a network's load balancers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use nube_proto::agent::v1::{DesiredListener, DesiredLoadBalancer};
use nube_types::LoadBalancerId;
use nube_types::SecurityGroupId;
use nube_types::limits::{LISTENERS_PER_LOAD_BALANCER_MAX, TARGETS_PER_LOAD_BALANCER_MAX};

use super::RuleSpec;
use super::{ListenerSpec, LoadBalancerSpec, Ports, Protocol, address, id, port, protocol};

const HEALTH_TIMEOUT_SECONDS_DEFAULT: u32 = 5;
const HEALTHY_STATUSES_DEFAULT: RangeInclusive<u32> = 200..=399;

/// How the targets of a load balancer are checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthSpec {
    /// The TCP port that must accept.
    pub port: u16,
    /// If it is not empty, the check is an HTTP request for this path.
    pub path: String,
    /// The HTTP statuses that pass.
    pub statuses: Vec<RangeInclusive<u32>>,
    pub interval: Duration,
    pub timeout: Duration,
    /// Consecutive successes after which a target becomes healthy.
    pub healthy_threshold: u8,
    /// Consecutive failures after which a target becomes unhealthy.
    pub unhealthy_threshold: u8,
}

fn health(wire: &DesiredLoadBalancer) -> Result<HealthSpec, String> {
    if !wire.health_path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("health_path: not a path".to_owned());
    }
    let or_default = |value: u32, default| if value == 0 { default } else { value };
    let threshold = |count: u32| u8::try_from(count.clamp(1, 10)).expect("in range");
    let mut statuses = Vec::from_iter(
        wire.health_statuses
            .iter()
            .map(|range| range.first..=range.last),
    );
    if statuses.is_empty() {
        statuses.push(HEALTHY_STATUSES_DEFAULT);
    }
    Ok(HealthSpec {
        port: port(wire.health_port)?,
        path: wire.health_path.clone(),
        statuses,
        interval: Duration::from_millis(wire.health_interval_ms.clamp(200, 300_000).into()),
        timeout: Duration::from_secs(
            or_default(wire.health_timeout_seconds, HEALTH_TIMEOUT_SECONDS_DEFAULT).into(),
        ),
        healthy_threshold: threshold(wire.health_threshold),
        unhealthy_threshold: threshold(or_default(wire.unhealthy_threshold, wire.health_threshold)),
    })
}

pub(super) fn check(
    wire: &DesiredLoadBalancer,
    ports: &Ports,
    groups: &BTreeMap<SecurityGroupId, Vec<RuleSpec>>,
) -> Result<(LoadBalancerId, LoadBalancerSpec), String> {
    let count = wire.listeners.len();
    if count == 0 || count > LISTENERS_PER_LOAD_BALANCER_MAX {
        return Err(format!("listeners: {count}"));
    }
    if wire.targets.len() > TARGETS_PER_LOAD_BALANCER_MAX {
        return Err("targets: too many".to_owned());
    }
    let security_groups = wire
        .security_group_ids
        .iter()
        .map(|group| id("security_group_ids", group));
    let security_groups = security_groups.collect::<Result<Vec<_>, _>>()?;
    if let Some(unknown) = security_groups
        .iter()
        .find(|group| !groups.contains_key(group))
    {
        return Err(format!("security_group_ids: {unknown} is unknown"));
    }
    let mut targets = BTreeMap::new();
    for target in &wire.targets {
        let instance = id("instance_id", &target.instance_id)?;
        if !ports.contains_key(&instance) {
            return Err(format!("targets: {instance} has no port here"));
        }
        targets.insert(instance, target.takes_new);
    }
    let spec = LoadBalancerSpec {
        address: address("address", &wire.address)?,
        listeners: wire
            .listeners
            .iter()
            .map(listener)
            .collect::<Result<_, _>>()?,
        targets,
        health: health(wire)?,
        security_groups,
        keeps_client_address: wire.keeps_client_address,
        applies_security_groups: wire.applies_security_groups || wire.keeps_client_address,
        edge: (!wire.edge.is_empty())
            .then(|| address("edge", &wire.edge))
            .transpose()?,
    };
    Ok((id("load_balancer_id", &wire.load_balancer_id)?, spec))
}

fn listener(wire: &DesiredListener) -> Result<ListenerSpec, String> {
    let protocol = protocol(&wire.protocol)?;
    if !matches!(protocol, Protocol::Tcp | Protocol::Udp) {
        return Err("listener: neither tcp nor udp".to_owned());
    }
    Ok(ListenerSpec {
        protocol,
        port: port(wire.port)?,
        target_port: port(wire.target_port)?,
    })
}
