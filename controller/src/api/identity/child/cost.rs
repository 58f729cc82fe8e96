//! The most that a child can cost.

use nube_billing::{ADDRESS, DISK, EXPOSED_PORT, IMAGE, SNAPSHOT, UtcMonth};
use nube_state::identity::child::limits::Limits;
use nube_state::{Quota, State};
use nube_types::limits::REPLACED_DISKS_MAX;
use nube_types::{Nanos, ProjectId};

use crate::wire::convert;

const HOUR_MS: u64 = 3_600_000;

/// Returns the most that a child can cost, or `None` if it has no spending limit or no end.
///
/// In the worst case the child reaches its limit at once. Until its deletion it then fills its quota
/// of storage, addresses and ports, which are still billed at the limit, and resets keep its
/// earlier disks.
pub fn highest(state: &State, parent: ProjectId, quota: &Quota, limits: &Limits) -> Option<Nanos> {
    let end = limits.ends_at?.max(state.time);
    let periods = match limits.is_monthly {
        true => UtcMonth::containing(state.time)
            .through(UtcMonth::containing(end))
            .count() as u64,
        false => 1,
    };
    let quote = convert::quote(state, parent);
    // Snapshots and backups share the quotas of images and disks.
    let storage = |resource, mib| quote.hourly(resource, mib).max(quote.hourly(SNAPSHOT, mib));
    let hourly = [
        storage(DISK, quota.disk_mib),
        storage(IMAGE, quota.image_mib_max()),
        quote.hourly(
            SNAPSHOT,
            quota.disk_mib.saturating_mul(REPLACED_DISKS_MAX as u64),
        ),
        quote.hourly(DISK, quota.memory_mib),
        quote.hourly(ADDRESS, quota.addresses_max()),
        quote.hourly(EXPOSED_PORT, quota.exposed_ports_max()),
    ];
    let hours = limits
        .deletion_after(end)
        .since_ms(state.time)
        .div_ceil(HOUR_MS);
    let times = |Nanos(amount), count: u64| Nanos(amount.saturating_mul(count.cast_signed()));
    let up_to_limit = times(limits.spending?, periods);
    let after_limit = times(hourly.into_iter().sum(), hours);
    Some(up_to_limit.saturating_add(after_limit))
}
