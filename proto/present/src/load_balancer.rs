//! Describes load balancers, and reads their listeners as people type them.

use nube_proto::v1::{Listener, LoadBalancer};

pub fn healthy(balancer: &LoadBalancer) -> String {
    let good = balancer.targets.iter().filter(|t| t.state == "healthy");
    format!("{}/{}", good.count(), balancer.targets.len())
}

pub fn listeners(balancer: &LoadBalancer) -> String {
    let listeners = balancer
        .listeners
        .iter()
        .map(|one| format!("{}:{}:{}", one.protocol, one.port, one.target_port));
    listeners.collect::<Vec<_>>().join(",")
}

pub fn health_check(balancer: &LoadBalancer) -> String {
    let check = balancer.health_check.unwrap_or_default();
    format!(
        "tcp {} every {} s, {} in a row",
        check.port, check.interval_seconds, check.threshold
    )
}

/// `tcp:80` or `tcp:80:8080`.
pub fn parse_listener(text: &str) -> Result<Listener, String> {
    let refuse = || "PROTOCOL:PORT[:TARGET-PORT], as tcp:80:8080; tcp or udp".to_owned();
    let port = |text: &str| {
        nube_types::port::parse(text)
            .map(u32::from)
            .map_err(|_| refuse())
    };
    let text = text.to_ascii_lowercase();
    let parts: Vec<&str> = text.split(':').collect();
    let (protocol, port, target_port) = match parts.as_slice() {
        [protocol @ ("tcp" | "udp"), own] => (*protocol, port(own)?, 0),
        [protocol @ ("tcp" | "udp"), own, target] => (*protocol, port(own)?, port(target)?),
        _ => return Err(refuse()),
    };
    Ok(Listener {
        protocol: protocol.to_owned(),
        port,
        target_port,
    })
}
