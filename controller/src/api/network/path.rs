//! Explains whether a packet would be delivered. It evaluates the hosts' rules on a view, in the
//! order in which a packet meets them. No packet is sent.
//!
//! ```text
//!  instance ─► source ─► egress rules ─► route ─────────────► ingress rules ─► state
//!                │            └► internet gateway ─► elastic address ▲
//!                └► load balancer ─► egress rules ─► route ──────────┴─ (of a target)
//!  internet ─► elastic address ─► internet gateway ─► ingress rules or load balancer
//! ```

mod end;
mod rules;
mod walk;

use nube_present::resource::network::exposed_port;
use nube_proto::v1;
use nube_state::State;
use nube_state::network::security_group::Protocol;
use nube_state::network::{proxy, published_name};
use nube_types::ProjectId;
use tonic::Status;

use crate::wire::{convert, field, status};
use end::{From, To};
use walk::Walk;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Packet {
    protocol: Protocol,
    /// Destination port, or 0 for ICMP.
    port: u16,
}

impl Packet {
    fn read(message: &v1::ExplainPathRequest) -> Result<Self, Status> {
        let protocol = match (message.protocol.as_str(), message.port) {
            ("", 0) | ("icmp", _) => Protocol::Icmp,
            ("" | "tcp", _) => Protocol::Tcp,
            ("udp", _) => Protocol::Udp,
            _ => return Err(status::invalid("protocol", "tcp, udp or icmp")),
        };
        let port = match (protocol, message.port) {
            (Protocol::Icmp, 0) => 0,
            (Protocol::Icmp, _) => return Err(status::invalid("port", "icmp has no ports")),
            (_, port) => field::port("port", port)?,
        };
        Ok(Self { protocol, port })
    }

    fn to_port(self, port: u16) -> Self {
        Self { port, ..self }
    }

    fn describe(self) -> String {
        let word = convert::protocol_word(self.protocol);
        match self.port {
            0 => word.to_owned(),
            port => format!("{word} {port}"),
        }
    }
}

pub fn explain(
    state: &State,
    project: ProjectId,
    message: &v1::ExplainPathRequest,
) -> Result<v1::PathExplanation, Status> {
    follow(state, project, message).map(|(path, _)| path)
}

/// Returns the summary of a path whose security groups let nobody in on its port.
pub fn why_closed(
    state: &State,
    project: ProjectId,
    message: &v1::ExplainPathRequest,
) -> Option<String> {
    // A target that has no path yet, such as a balancer without members, is not closed.
    let (path, is_open_to_some) = follow(state, project, message).ok()?;
    (exposed_port::is_blocked(&path) && !is_open_to_some).then_some(path.summary)
}

/// Explains a path, and returns whether the rules that block it let other addresses in.
fn follow(
    state: &State,
    project: ProjectId,
    message: &v1::ExplainPathRequest,
) -> Result<(v1::PathExplanation, bool), Status> {
    let mut packet = Packet::read(message)?;
    let from = From::read(state, project, &message.from)?;
    let to = To::read(state, project, from, &message.to)?;
    if let (To::Published(published), Some(proxy)) = (to, proxy::settings(state))
        && message.protocol.is_empty()
        && message.port == 0
    {
        let is_secure = published_name::claim::find(state, &published.name)
            .is_some_and(|claim| claim.served_certificate(proxy).is_some());
        let port = if is_secure {
            proxy.https_port
        } else {
            proxy.http_port
        };
        packet = Packet {
            protocol: Protocol::Tcp,
            port,
        };
    }
    let from_name = from.describe();
    let to_name = to.describe();
    let mut walk = Walk::new(state, packet);
    let passes = walk.follow(from, to).is_ok();
    let is_open_to_some = walk.is_open_to_some;
    let (steps, advice) = walk.into_parts();
    let traffic = packet.describe();
    let summary = match advice {
        None => format!("{traffic} from {from_name} reaches {to_name}"),
        Some(advice) => format!("{traffic} from {from_name} does not reach {to_name}: {advice}"),
    };
    let path = v1::PathExplanation {
        passes,
        summary,
        steps,
        revision: state.index,
    };
    Ok((path, is_open_to_some))
}

#[cfg(test)]
mod test;
