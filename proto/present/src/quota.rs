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

pub fn usage(project: &Project) -> [Usage; 10] {
    let limit = project.quota.unwrap_or_default();
    let used = project.used.unwrap_or_default();
    let row = |name, used, limit, text: fn(u64) -> String| Usage {
        name,
        used,
        limit,
        text,
    };
    let count = |count: u64| count.to_string();
    [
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
    ]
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

/// Parses a limit of addresses. Zero is refused, because the API takes it for the default.
pub fn parse_addresses(text: &str) -> Result<u64, String> {
    let count = Some(parse_count(text)?).filter(|count| *count > 0);
    count.ok_or_else(|| "at least 1, or `unlimited`".to_owned())
}
