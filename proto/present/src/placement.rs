//! Helpers for displaying a placement explanation.

use nube_proto::v1::{HostVerdict, PlacementExplanation, PlacementStrategy};

use crate::text::plural;

/// As `2 of 3 hosts fit, the emptiest wins`.
pub fn fitting(placement: &PlacementExplanation) -> String {
    let fit = placement.hosts_fitting;
    let total = placement.hosts_total;
    // Tenants are not told how many hosts there are.
    if total == 0 {
        return if chosen(placement).is_some() {
            "it fits"
        } else {
            "no host fits"
        }
        .to_owned();
    }
    if fit == 0 {
        return format!("none of {} fits", plural(total as usize, "host"));
    }
    let verb = if fit == 1 { "fits" } else { "fit" };
    let wins = match placement.strategy() {
        PlacementStrategy::Pack => "the fullest wins",
        PlacementStrategy::Spread | PlacementStrategy::Unspecified => "the emptiest wins",
    };
    let hosts = plural(total as usize, "host");
    format!("{fit} of {hosts} {verb}, {wins}")
}

pub fn chosen(placement: &PlacementExplanation) -> Option<&HostVerdict> {
    placement.hosts.iter().find(|host| host.chosen)
}

/// The node's name or id. Tenants receive an anonymized name.
pub fn host_name(host: &HostVerdict) -> &str {
    match host.node_name.as_str() {
        "" => &host.node_id,
        name => name,
    }
}
