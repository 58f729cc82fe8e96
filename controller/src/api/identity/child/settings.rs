//! Applies the fields that a request sets to a child's quota and limits.

use nube_proto::v1;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::{Child, UpdateChild};
use nube_state::{Quota, State};
use nube_types::{Nanos, TimestampMs};
use tonic::Status;

use crate::api::warning;
use crate::wire::field;

pub const SSH_KEYS_PER_PERSON: u64 = 2;
const ALLOWED_TYPES_MAX: usize = 32;

pub const QUOTA_DEFAULT: Quota = Quota {
    instances: 1,
    vcpus: 1,
    memory_mib: 2 * 1024,
    disk_mib: 20 * 1024,
    ssh_keys: SSH_KEYS_PER_PERSON,
    ..Quota::NONE
};

/// Returns `current` with the amounts that the request sets.
pub fn quota(requested: Option<v1::ChildQuota>, current: Quota) -> Quota {
    let requested = requested.unwrap_or_default();
    Quota {
        instances: requested.instances.unwrap_or(current.instances),
        vcpus: requested.vcpus.unwrap_or(current.vcpus),
        memory_mib: requested.memory_mib.unwrap_or(current.memory_mib),
        disk_mib: requested.disk_mib.unwrap_or(current.disk_mib),
        ssh_keys: requested.ssh_keys.unwrap_or(current.ssh_keys),
        images: requested.images.unwrap_or(current.images),
        addresses: requested.addresses.or(current.addresses),
        image_mib: requested.image_mib.or(current.image_mib),
        exposed_ports: requested.exposed_ports.or(current.exposed_ports),
        names: requested.names.or(current.names),
        devices: None,
    }
    .with_devices(requested.devices.unwrap_or(current.devices_max()))
}

/// Returns `limits` with the fields that the request sets. A zero removes the spending limit, the
/// idle time or the end.
pub fn limits(
    state: &State,
    requested: Option<&v1::ChildLimits>,
    mut limits: Limits,
) -> Result<Limits, Status> {
    let Some(requested) = requested else {
        return Ok(limits);
    };
    if let Some(nanos) = requested.spending_nanos {
        limits.spending = (nanos != 0).then_some(Nanos(nanos));
    }
    if let Some(seconds) = requested.idle_sleep_seconds {
        limits.idle_sleep_s = (seconds != 0).then_some(seconds);
    }
    if let Some(ms) = requested.ends_at_ms {
        limits.ends_at = (ms != 0).then_some(TimestampMs(ms));
    }
    if let Some(list) = &requested.instance_types {
        let list = field::printable("instance_types", list, ALLOWED_TYPES_MAX * 64)?;
        let names = list.split([',', ' ']).filter(|name| !name.is_empty());
        limits.instance_types = names
            .map(|name| field::type_or_alias(state, name))
            .collect();
        field::at_most(
            "instance_types",
            limits.instance_types.len(),
            ALLOWED_TYPES_MAX,
        )?;
    }
    limits.is_monthly = requested.monthly.unwrap_or(limits.is_monthly);
    limits.sleeps_at_limit = requested.sleep_at_limit.unwrap_or(limits.sleeps_at_limit);
    limits.grace_s = requested.grace_seconds.unwrap_or(limits.grace_s);
    Ok(limits)
}

/// Warns of the effects of an update that teachers do not expect.
pub fn warn_of_surprises(child: &Child, quota: &Quota, update: &UpdateChild) {
    if let Some((old, new)) = child.limits.ends_at.zip(update.limits.ends_at)
        && new < old
    {
        let [old, new] = [old, new].map(|end| nube_present::text::minute(end.0));
        warning::add(format!(
            "the end is now earlier: it has moved from {old} to {new}; a duration such as 30d counts from now"
        ));
    }
    let new = &update.quota;
    let has_same_room = (new.vcpus, new.memory_mib, new.disk_mib)
        == (quota.vcpus, quota.memory_mib, quota.disk_mib);
    if new.instances > quota.instances && has_same_room {
        warning::add(
            "further servers also need vCPUs, memory and disk, whose quotas have not changed",
        );
    }
}
