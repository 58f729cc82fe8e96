//! Limits the texts that agents report, which are only displayed.

use nube_types::limits::REASON_BYTES_MAX;

use super::NodeFacts;

/// Limit on the unknown objects that are stored per host.
const UNKNOWN_LISTED_MAX: usize = 20;
/// Limit on the drivers that a host may report; only a few exist.
const DRIVERS_MAX: usize = 16;

pub(super) fn bounded_facts(facts: &NodeFacts) -> NodeFacts {
    let drivers = facts.drivers.iter().take(DRIVERS_MAX);
    NodeFacts {
        zone: bounded(&facts.zone),
        boot_id: bounded(&facts.boot_id),
        agent_version: bounded(&facts.agent_version),
        hypervisor_version: bounded(&facts.hypervisor_version),
        kernel_version: bounded(&facts.kernel_version),
        accelerator_reason: bounded(&facts.accelerator_reason),
        drivers: drivers.map(|name| bounded(name)).collect(),
        unknown: bounded_unknown(&facts.unknown),
        ..facts.clone()
    }
}

pub(crate) fn bounded_unknown(unknown: &[String]) -> Vec<String> {
    let listed = unknown.iter().take(UNKNOWN_LISTED_MAX);
    listed.map(|text| bounded(text)).collect()
}

/// Truncates a text to `REASON_BYTES_MAX` at a character boundary.
pub(crate) fn bounded(text: &str) -> String {
    let mut end = text.len().min(REASON_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}
