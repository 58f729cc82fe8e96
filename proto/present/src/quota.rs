//! Reads and describes the limits of a project.

use nube_proto::v1::Project;
use nube_types::Mib;

use crate::text::amount_mib;

/// The API's value for no limit.
pub const UNLIMITED: u64 = u64::MAX;

pub struct Usage {
    pub name: &'static str,
    pub used: u64,
    pub limit: u64,
    /// Prints an amount in the unit of this limit.
    pub text: fn(u64) -> String,
}

pub fn usage(project: &Project) -> Vec<Usage> {
    let limit = project.quota.unwrap_or_default();
    let used = project.used.unwrap_or_default();
    let row = |name, used, limit, text: fn(u64) -> String| Usage {
        name,
        used,
        limit,
        text,
    };
    let count = |count: u64| count.to_string();
    let mut rows = vec![
        row("instances", used.instances, limit.instances, count),
        row("vcpus", used.vcpus, limit.vcpus, count),
        row("memory", used.memory_mib, limit.memory_mib, amount_mib),
        row("disk", used.disk_mib, limit.disk_mib, amount_mib),
        row("ssh keys", used.ssh_keys, limit.ssh_keys, count),
        row("images", used.images, limit.images, count),
        row("image files", used.image_mib, limit.image_mib, amount_mib),
        row("addresses", used.addresses, limit.addresses, count),
        row(
            "exposed ports",
            used.exposed_ports,
            limit.exposed_ports,
            count,
        ),
        row("names", used.names, limit.names, count),
    ];
    // Most clusters have no devices.
    if used.devices > 0 || ![0, UNLIMITED].contains(&limit.devices) {
        rows.push(row("devices", used.devices, limit.devices, count));
    }
    rows
}

pub fn parse_size(text: &str) -> Result<u64, String> {
    match text {
        "unlimited" => Ok(UNLIMITED),
        _ => Mib::parse(text, Mib(1)).map(|size| size.0),
    }
}

pub fn parse_count(text: &str) -> Result<u64, String> {
    match text {
        "unlimited" => Ok(UNLIMITED),
        _ => text
            .parse()
            .map_err(|_| "a whole number, or `unlimited`".to_owned()),
    }
}

/// Returns the `fields` for a request that changes a whole quota from `before` to `after`. They are
/// needed only to lower a limit to 0 for which 0 would otherwise mean the default or no change.
/// In other cases the list is empty, because older clusters do not know `fields`.
pub fn fields_to_set(before: &nube_proto::v1::Quota, after: &nube_proto::v1::Quota) -> Vec<String> {
    let ambiguous = |quota: &nube_proto::v1::Quota| {
        [
            quota.addresses,
            quota.image_mib,
            quota.exposed_ports,
            quota.names,
            quota.devices,
        ]
    };
    let mut limits = ambiguous(before).into_iter().zip(ambiguous(after));
    let all = "instances vcpus memory_mib disk_mib ssh_keys images addresses image_mib exposed_ports names";
    let devices = (before.devices != after.devices).then_some("devices");
    match limits.any(|(before, after)| before > 0 && after == 0) {
        true => all.split(' ').chain(devices).map(str::to_owned).collect(),
        false => Vec::new(),
    }
}
