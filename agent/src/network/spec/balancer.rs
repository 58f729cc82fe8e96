//! Validates a network's load balancers.

use std::collections::BTreeMap;

use nube_proto::agent::v1::{DesiredListener, DesiredLoadBalancer};
use nube_types::LoadBalancerId;
use nube_types::limits::{LISTENERS_PER_LOAD_BALANCER_MAX, TARGETS_PER_LOAD_BALANCER_MAX};

use super::{ListenerSpec, LoadBalancerSpec, Ports, Protocol, address, id, port, protocol};

pub(super) fn check(
    wire: &DesiredLoadBalancer,
    ports: &Ports,
) -> Result<(LoadBalancerId, LoadBalancerSpec), String> {
    let count = wire.listeners.len();
    if count == 0 || count > LISTENERS_PER_LOAD_BALANCER_MAX {
        return Err(format!("listeners: {count}"));
    }
    if wire.targets.len() > TARGETS_PER_LOAD_BALANCER_MAX {
        return Err("targets: too many".to_owned());
    }
    if !wire.health_path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("health_path: not a path".to_owned());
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
        health_port: port(wire.health_port)?,
        health_interval_ms: wire.health_interval_ms.clamp(200, 300_000),
        health_threshold: u8::try_from(wire.health_threshold.clamp(1, 10)).expect("in range"),
        health_path: wire.health_path.clone(),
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
