//! Finds the hosts that reach the controllers, but not each other. An agent knows only which peers
//! are silent, and not whether they are down.

use std::time::Duration;

use nube_os::firewall::WIREGUARD_PORT;
use nube_os::problem::{Effect, Problem};
use nube_proto::v1::HostProblem;
use nube_types::NodeId;

use super::Registry;

/// A peer counts only when it has been connected for this long, because a host that has just
/// returned is still in the others' reports of silent peers.
const CONNECTED_MIN: Duration = Duration::from_secs(150);
/// A problem's text names at most this many hosts.
const NAMED_MAX: usize = 5;

impl Registry {
    /// Returns a problem if the host's handshakes fail with hosts that are up. If that holds for
    /// most of its possible peers, the fault is probably its own, and placement avoids the host.
    pub(super) fn overlay_problem(&self, node: NodeId) -> Option<HostProblem> {
        let silent_peers = &self.sessions.get(&node)?.health.as_ref()?.silent_peers;
        if silent_peers.is_empty() {
            return None;
        }
        let others = self.sessions.iter().filter(|(other, session)| {
            **other != node && session.opened_at.elapsed() >= CONNECTED_MIN
        });
        let others = Vec::from_iter(others.filter_map(|(_, session)| session.health.as_ref()));
        let unreached = others
            .iter()
            .filter(|other| silent_peers.contains(&other.overlay_address));
        let unreached = Vec::from_iter(unreached.map(|other| other.name.as_str()));
        let effect = match unreached.len() {
            0 => return None,
            count if count * 2 > others.len() => Effect::NoNetwork,
            _ => Effect::Degraded,
        };
        let names = unreached[..unreached.len().min(NAMED_MAX)].join(", ");
        let cause = format!("its guests do not reach those on {names}");
        let advice = format!("let UDP port {WIREGUARD_PORT} pass between the hosts");
        Some(
            Problem::new("overlay", effect, cause)
                .advise(&advice, [])
                .into(),
        )
    }
}
