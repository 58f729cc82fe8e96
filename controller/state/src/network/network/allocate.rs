//! Allocates private addresses: either the requested one, or the next free ones after the last
//! allocation, so that reuse comes as late as possible. Released addresses are quarantined first.

use std::net::Ipv4Addr;

use nube_types::limits::{ADDRESS_QUARANTINE_MS, PORTS_PER_NETWORK_MAX};
use nube_types::net::Ipv4Prefix;
use nube_types::{NetworkId, SubnetId, TimestampMs};

use super::{Network, ReleasedAddress};
use crate::network::subnet::{self, Subnet};
use crate::network::uplink::external;
use crate::outcome::Refusal;
use crate::resource;
use crate::state::State;
use crate::table::Record;

/// Offsets 0 (network), 1 (gateway), 2 and 3 (reserved for services) are never allocated, nor is
/// the broadcast address.
pub(crate) const FIRST: u32 = 4;

/// A request for addresses in a network.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ask {
    pub network: NetworkId,
    /// `None` stands for any subnet.
    pub subnet: Option<SubnetId>,
    /// `None` stands for the next free addresses.
    pub address: Option<u32>,
    pub count: usize,
}

/// Returns the number of allocatable addresses in a range.
pub(crate) fn usable(range: Ipv4Prefix) -> u32 {
    let size = u32::try_from(range.size()).unwrap_or(u32::MAX);
    // The last address is for broadcasts.
    size.saturating_sub(FIRST + 1)
}

/// A range to search, and where the search starts.
struct Pool {
    /// `None`: the network's first subnet, which is part of its record.
    subnet: Option<SubnetId>,
    range: Ipv4Prefix,
    next_offset: u32,
}

/// Allocates all requested addresses, or none. The caller must not refuse after this succeeds.
pub(crate) fn allocate(state: &mut State, request: &Ask) -> Result<Vec<u32>, Refusal> {
    let network = state.networks.get(&request.network);
    let network = network.ok_or(Refusal::NoAddress)?.clone();
    check_ports(state, &network, request.count)?;
    if external::is_revoked(state, network.id) {
        let why = "was revoked by the operator; choose another network";
        return Err(Refusal::blocked(crate::Kind::Network, network.name(), why));
    }
    let pools = pools(state, &network, request.subnet)?;
    if let Some(address) = request.address {
        check_static(state, &network, &pools, request, address)?;
        state.released_addresses.remove(&(network.id, address));
        return Ok(vec![address]);
    }
    let mut addresses = Vec::new();
    let mut new_search_starts = Vec::new();
    for pool in pools {
        let offsets = search(state, network.id, &pool, request.count - addresses.len());
        if let Some(last) = offsets.last() {
            new_search_starts.push((pool.subnet, last + 1));
        }
        let base = pool.range.address().to_bits();
        addresses.extend(offsets.into_iter().map(|offset| base + offset));
    }
    if addresses.len() < request.count {
        return Err(Refusal::NoAddress);
    }
    for (subnet, next_offset) in new_search_starts {
        match subnet {
            None => state
                .networks
                .update(&network.id, |network| network.next_offset = next_offset),
            Some(id) => state
                .subnets
                .update(&id, |subnet| subnet.next_offset = next_offset),
        };
    }
    for address in &addresses {
        state.released_addresses.remove(&(network.id, *address));
    }
    Ok(addresses)
}

/// Clusters of the first version have no port limit on default networks, and their logs must still
/// replay to the same states. They are recognised by a first price version without addresses.
fn check_ports(state: &State, network: &Network, count: usize) -> Result<(), Refusal> {
    let first = state.prices.versions.first();
    let has_address_price = first.is_some_and(|version| {
        version
            .entries
            .contains_key(crate::network::address::RESOURCE)
    });
    if network.is_default() && !has_address_price {
        return Ok(());
    }
    let ports = super::port_count(state, network.id) as usize
        + super::load_balancers(state, network.id).count();
    if ports + count > PORTS_PER_NETWORK_MAX {
        let what = "ports of a network".to_owned();
        let limit = PORTS_PER_NETWORK_MAX as u64;
        return Err(Refusal::LimitReached { what, limit });
    }
    Ok(())
}

/// Returns the requested subnet, or else all of the network's subnets.
fn pools(
    state: &State,
    network: &Network,
    requested: Option<SubnetId>,
) -> Result<Vec<Pool>, Refusal> {
    let first = (!network.without_subnet).then(|| Pool {
        subnet: None,
        range: network.range(),
        next_offset: network.next_offset,
    });
    let further = subnet::further(state, network.id).map(|subnet| Pool {
        subnet: Some(subnet.id),
        range: subnet.range,
        next_offset: subnet.next_offset,
    });
    let Some(requested) = requested else {
        return Ok(first.into_iter().chain(further).collect());
    };
    if let Some(first) = first.filter(|_| requested == subnet::first_id(network.id)) {
        return Ok(vec![first]);
    }
    let pool = further
        .into_iter()
        .find(|pool| pool.subnet == Some(requested));
    Ok(vec![
        pool.ok_or_else(|| resource::absent::<Subnet>(&requested))?,
    ])
}

/// Returns the offsets of free addresses. It skips at most one step per unavailable address.
fn search(state: &State, network: NetworkId, pool: &Pool, count: usize) -> Vec<u32> {
    let usable = usable(pool.range);
    let base = pool.range.address().to_bits();
    let begin = pool.next_offset.saturating_sub(FIRST);
    let offset = |step| FIRST + (begin + step) % usable;
    (0..usable)
        .map(offset)
        .filter(|offset| is_free(state, network, base + offset))
        .take(count)
        .collect()
}

/// Returns whether an address is neither held nor in quarantine. In an external network, it must
/// also be unused on the LAN and in the other networks of that LAN.
fn is_free(state: &State, id: NetworkId, address: u32) -> bool {
    let is_occupied = crate::network::uplink::current(state)
        .survey
        .occupied
        .contains(&address)
        && external::of_network(state, id).is_some();
    !is_occupied
        && external::siblings(state, id).chain([id]).all(|id| {
            waits_until(state, id, address).is_none()
                && !state.derived.addresses.contains_key(&(id, address))
        })
}

/// Returns the free addresses that a launch in a network's first subnet would get.
pub fn upcoming(
    state: &State,
    network: &Network,
    requested: Option<u32>,
    count: usize,
) -> Vec<u32> {
    let pool = Pool {
        subnet: None,
        range: network.range(),
        next_offset: network.next_offset,
    };
    match requested {
        Some(_) => Vec::from_iter(requested.filter(|address| {
            pool.range.has((*address).into()) && is_free(state, network.id, *address)
        })),
        None => search(state, network.id, &pool, count)
            .iter()
            .map(|offset| network.base + offset)
            .collect(),
    }
}

/// A requested address must be allocatable and free.
fn check_static(
    state: &State,
    network: &Network,
    pools: &[Pool],
    request: &Ask,
    address: u32,
) -> Result<(), Refusal> {
    let ipv4 = Ipv4Addr::from(address);
    let invalid = |rule| Refusal::Invalid {
        field: "address".to_owned(),
        rule,
    };
    if request.count != 1 {
        return Err(invalid("only for one instance at a time".to_owned()));
    }
    let Some(pool) = pools.iter().find(|pool| pool.range.has(ipv4)) else {
        let ranges: Vec<_> = pools.iter().map(|pool| pool.range.to_string()).collect();
        let rule = format!("{ipv4} is not in {}", ranges.join(", "));
        return Err(invalid(rule));
    };
    let offset = address - pool.range.address().to_bits();
    if offset < FIRST || ipv4 == pool.range.last() {
        let purpose = match offset {
            0 => "names the subnet itself",
            1 => "is the gateway",
            2 | 3 => "is kept for services",
            _ => "is the broadcast address",
        };
        return Err(invalid(format!("{ipv4} {purpose}; choose another one")));
    }
    let in_use = |why| Refusal::AddressInUse {
        address: ipv4.to_string(),
        why,
    };
    if let Some(holder) = state.derived.addresses.get(&(network.id, address)) {
        let why = format!("is held by {}", super::holder_text(state, *holder));
        return Err(in_use(why));
    }
    if let Some(until) = waits_until(state, network.id, address) {
        let seconds = until.since_ms(state.time).div_ceil(1000);
        let why = format!("was released just now; it may be given again in {seconds} s");
        return Err(in_use(why));
    }
    if !is_free(state, network.id, address) {
        return Err(in_use(
            "is in use on the LAN; choose another one".to_owned(),
        ));
    }
    Ok(())
}

/// Returns when the quarantine of an address ends, if it is under one.
pub(crate) fn waits_until(state: &State, id: NetworkId, address: u32) -> Option<TimestampMs> {
    let released = state.released_addresses.get(&(id, address))?;
    let until = released.released_at.0.saturating_add(ADDRESS_QUARANTINE_MS);
    released.waits(state.time).then_some(TimestampMs(until))
}

/// Starts the quarantine of an address.
pub(crate) fn release(state: &mut State, network: NetworkId, address: u32) {
    let released_at = state.time;
    state.released_addresses.put(ReleasedAddress {
        network,
        address,
        released_at,
    });
}

/// Removes expired quarantines. Bounded work per call.
pub(crate) fn expire(state: &mut State) {
    const AT_ONCE: usize = 1_000;
    let time = state.time;
    let is_expired = |released: &&ReleasedAddress| !released.waits(time);
    let keys: Vec<_> = state
        .released_addresses
        .iter()
        .filter(is_expired)
        .take(AT_ONCE)
        .map(Record::key)
        .collect();
    for key in keys {
        state.released_addresses.remove(&key);
    }
}
