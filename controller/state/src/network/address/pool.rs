//! Pools of elastic addresses. Every address of a pool can be allocated, because a pool is not a
//! subnet and has no gateway or broadcast address.

use std::net::Ipv4Addr;

use nube_types::limits::ADDRESS_POOLS_MAX;
use nube_types::net::{Ipv4Prefix, LINK_LOCAL, TRANSIT};

use super::AddressPool;
use crate::network::network;
use crate::network::uplink::{external, port_range};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;

/// A shorter prefix cannot be a real allocation.
const LENGTH_MIN: u8 = 8;

pub fn pool_of(state: &State, address: Ipv4Addr) -> Option<&AddressPool> {
    state
        .address_pools
        .iter()
        .find(|pool| pool.range.has(address))
}

/// Returns how many addresses of a range are allocated.
pub fn held(state: &State, range: Ipv4Prefix) -> u32 {
    let numbers = range.address().to_bits()..=range.last().to_bits();
    let held = state.derived.network.numbers.range(numbers).count();
    u32::try_from(held).unwrap_or(u32::MAX)
}

pub(crate) fn check_range(range: Ipv4Prefix) -> Result<(), Refusal> {
    let invalid = |rule| Refusal::Invalid {
        field: "cidr".to_owned(),
        rule,
    };
    if !(LENGTH_MIN..=32).contains(&range.length()) {
        let rule = format!(
            "/{} is not a length of a pool: /{LENGTH_MIN} to /32",
            range.length()
        );
        return Err(invalid(rule));
    }
    if Ipv4Prefix::exact(range.address(), range.length()) != Some(range) {
        return Err(invalid(format!("{range} has host bits set")));
    }
    let reserved_ranges = [
        (LINK_LOCAL, "link-local addresses"),
        (TRANSIT, "addresses between hosts"),
        (
            first_octet_prefix(0, 8),
            "addresses of this network (RFC 1122)",
        ),
        (first_octet_prefix(127, 8), "loopback addresses"),
        (first_octet_prefix(224, 4), "multicast addresses"),
        (first_octet_prefix(240, 4), "reserved addresses"),
    ];
    for (reserved, description) in reserved_ranges {
        if reserved.overlaps(range) {
            return Err(invalid(format!(
                "{range} has {description} in it ({reserved})"
            )));
        }
    }
    Ok(())
}

fn first_octet_prefix(first_octet: u8, length: u8) -> Ipv4Prefix {
    Ipv4Prefix::around(Ipv4Addr::new(first_octet, 0, 0, 0), length)
}

pub(crate) fn add(state: &mut State, range: Ipv4Prefix) -> Result<Outcome, Refusal> {
    check_range(range)?;
    if let Some(pool) = state
        .address_pools
        .iter()
        .find(|pool| pool.range.overlaps(range))
    {
        if pool.range == range {
            return Ok(Outcome::Done);
        }
        return Err(Refusal::Invalid {
            field: "cidr".to_owned(),
            rule: format!("{range} overlaps the pool {}", pool.range),
        });
    }
    external::check_apart(state, range)?;
    resource::check_room(
        "address pools",
        state.address_pools.len(),
        ADDRESS_POOLS_MAX,
    )?;
    let revision = state.index;
    state.address_pools.put(AddressPool {
        range,
        next_offset: 0,
        revision,
    });
    Ok(Outcome::Done)
}

pub(crate) fn remove(state: &mut State, range: Ipv4Prefix) -> Result<Outcome, Refusal> {
    let key = range.address().to_bits();
    let pool = state.address_pools.get(&key);
    if pool.is_none_or(|pool| pool.range != range) {
        return Err(Refusal::NotFound {
            kind: Kind::AddressPool,
            reference: range.to_string(),
        });
    }
    let count = held(state, range);
    if count > 0 {
        let why = format!("has {count} addresses that are held; have them released first");
        return Err(Refusal::AddressInUse {
            address: range.to_string(),
            why,
        });
    }
    external::check_apart(state, range)?;
    state.address_pools.remove(&key);
    Ok(Outcome::Done)
}

/// The base of the first pool with a free address, and that pool's next free address after the last
/// one allocated. Takes at most one step per unavailable address.
pub(super) fn next_free(state: &State) -> Option<(u32, u32)> {
    let is_free = |number: &u32| {
        !state.derived.network.numbers.contains_key(number)
            && port_range::on(state, *number).is_none()
            && network::waits_until(state, network::PUBLIC, *number).is_none()
    };
    state.address_pools.iter().find_map(|pool| {
        let base = pool.range.address().to_bits();
        let size = pool.range.size();
        let number = |step: u64| {
            let offset = (u64::from(pool.next_offset) + step) % size;
            base + u32::try_from(offset).unwrap_or(u32::MAX)
        };
        let free_number = (0..size).map(number).find(is_free);
        free_number.map(|number| (base, number))
    })
}
