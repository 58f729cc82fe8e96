//! Converts between a network's parts, which are the same for every host, and one host's view.

use nube_types::NodeId;

use crate::agent::v1::{DesiredNetwork, NetworkPart};

/// The id of the record with a network's settings.
pub const SETTINGS: u64 = 0;

/// Returns the network that these parts form, as `node` sees it, or `None` if its settings are
/// missing.
pub fn assemble(
    parts: impl IntoIterator<Item = NetworkPart>,
    node: NodeId,
) -> Option<DesiredNetwork> {
    let mut settings = None;
    let mut ports = Vec::new();
    let mut addresses = Vec::new();
    for part in parts {
        settings = settings.or(part.settings);
        ports.extend(part.port);
        addresses.extend(part.addresses);
    }
    let mut settings = settings?;
    ports.append(&mut settings.ports);
    addresses.append(&mut settings.addresses);
    // A host's view names no hosts, so comparing an id also clears it.
    let take_and_is_this_node = |id: &mut u64| std::mem::take(id) == node.0;
    for port in &mut ports {
        port.local |= take_and_is_this_node(&mut port.node);
        if !port.local {
            port.image_id.clear();
        }
    }
    let has_gateway = settings.internet_gateway || settings.partial_gateway;
    for address in &mut addresses {
        address.announced |= take_and_is_this_node(&mut address.announcer) && has_gateway;
    }
    Some(DesiredNetwork {
        ports,
        addresses,
        ..settings
    })
}
