//! External networks: a range of a LAN in which guests have their own addresses. A grant is a
//! network of the project with that range. All networks of one range share its addresses.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};
use nube_types::limits::{SUBNET_PREFIX_LENGTH_MAX, UPLINK_ENTRIES_MAX};
use nube_types::net::{Ipv4Prefix, is_interface_name};
use nube_types::{Name, NetworkId, ProjectId};

use super::{Uplink, in_use};
use crate::command::CreateNetwork;
use crate::network::{address, network};
use crate::{Kind, Network, Node, Outcome, Refusal, State, reference, resource};

/// The shortest prefix of a range, because each address is probed when the range is added.
const LENGTH_MIN: u8 = 20;
const LAN_LENGTH_MIN: u8 = 8;

/// The operator's LAN, and how hosts reach it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Lan {
    /// The guests' part of `whole`.
    #[n(0)]
    pub range: Ipv4Prefix,
    #[n(1)]
    pub whole: Ipv4Prefix,
    #[n(2)]
    pub router: Ipv4Addr,
    #[n(3)]
    pub interface: String,
    #[n(4)]
    pub zone: Option<Name>,
}

/// An external network, with the networks that projects were granted in it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct External {
    #[n(0)]
    pub lan: Lan,
    /// Whether each network is granted. The value is false if it was revoked while in use.
    #[n(1)]
    pub networks: BTreeMap<NetworkId, bool>,
}

impl Lan {
    /// Returns whether the host is in the LAN's zone. A LAN without a zone includes every host.
    pub fn includes(&self, node: &Node) -> bool {
        self.zone
            .as_ref()
            .is_none_or(|zone| zone.as_str() == node.facts.zone.as_str())
    }
}

pub fn of_network(state: &State, id: NetworkId) -> Option<&External> {
    super::current(state)
        .external
        .values()
        .find(|external| external.networks.contains_key(&id))
}

pub fn is_revoked(state: &State, id: NetworkId) -> bool {
    of_network(state, id).is_some_and(|external| !external.networks[&id])
}

/// Returns the other networks that share the addresses of this external network.
pub(crate) fn siblings(state: &State, id: NetworkId) -> impl Iterator<Item = NetworkId> {
    let networks = of_network(state, id)
        .into_iter()
        .flat_map(|external| external.networks.keys());
    networks.copied().filter(move |sibling| *sibling != id)
}

/// Refuses a feature if the network is external. The feature is named in the plural.
pub(crate) fn refuse(state: &State, id: NetworkId, feature: &str) -> Result<(), Refusal> {
    let Some(external) = of_network(state, id) else {
        return Ok(());
    };
    let why = format!(
        "is part of the LAN {}, and has no {feature}; use another network",
        external.lan.whole
    );
    Err(Refusal::blocked(
        Kind::Network,
        resource::name_of::<Network>(state, &id),
        why,
    ))
}

/// Refuses a range that has an address of an external network or of a port range.
pub(crate) fn check_apart(state: &State, range: Ipv4Prefix) -> Result<(), Refusal> {
    let uplink = super::current(state);
    if let Some((name, _)) = uplink
        .external
        .iter()
        .find(|(_, external)| external.lan.range.overlaps(range))
    {
        return Err(in_use(
            range,
            format!("overlaps the external network `{name}`"),
        ));
    }
    match uplink
        .port_ranges
        .iter()
        .find(|port_range| range.has(port_range.ports.address.into()))
    {
        Some(port_range) => Err(in_use(
            range,
            format!("contains the port range {}", port_range.ports),
        )),
        None => Ok(()),
    }
}

pub(super) fn add(
    state: &State,
    uplink: &mut Uplink,
    name: &Name,
    lan: &Lan,
) -> Result<(), Refusal> {
    match uplink.external.get(name) {
        Some(external) if external.lan == *lan => return Ok(()),
        None if name.as_str() != network::DEFAULT => {}
        _ => {
            return Err(Refusal::NameTaken {
                kind: Kind::Network,
                name: name.clone(),
            });
        }
    }
    check_lan(state, lan)?;
    address::check_range(lan.range)?;
    check_apart(state, lan.range)?;
    resource::check_room(
        "external networks",
        uplink.external.len(),
        UPLINK_ENTRIES_MAX,
    )?;
    let external = External {
        lan: lan.clone(),
        networks: BTreeMap::new(),
    };
    uplink.external.insert(name.clone(), external);
    Ok(())
}

fn check_lan(state: &State, lan: &Lan) -> Result<(), Refusal> {
    let Lan {
        range,
        whole,
        router,
        ..
    } = *lan;
    if !(LENGTH_MIN..=SUBNET_PREFIX_LENGTH_MAX).contains(&range.length()) {
        let rule = format!("{range} is not /{LENGTH_MIN} to /{SUBNET_PREFIX_LENGTH_MAX}");
        return Err(Refusal::invalid("cidr", rule));
    }
    if !whole.contains(range) || !whole.has(router) || whole.length() < LAN_LENGTH_MIN {
        let rule = format!("{range} is not a part of the router's LAN {whole}");
        return Err(Refusal::invalid("cidr", rule));
    }
    if range.has(router) {
        let rule =
            format!("{range} contains the router; choose a part of the LAN that nothing uses");
        return Err(Refusal::invalid("cidr", rule));
    }
    if let Some(pool) = state
        .address_pools
        .iter()
        .find(|pool| pool.range.overlaps(range))
    {
        let rule = format!("{range} overlaps the pool {}", pool.range);
        return Err(Refusal::invalid("cidr", rule));
    }
    if !is_interface_name(&lan.interface) {
        let rule = "1 to 15 letters, digits, `.`, `_` and `-`, such as eth0.30";
        return Err(Refusal::invalid("interface", rule));
    }
    Ok(())
}

fn find<'a>(state: &'a State, name: &Name) -> Result<&'a External, Refusal> {
    super::current(state)
        .external
        .get(name)
        .ok_or_else(|| Refusal::not_found(Kind::Network, name))
}

pub(super) fn remove(state: &State, uplink: &mut Uplink, name: &Name) -> Result<(), Refusal> {
    if let Some(network) = find(state, name)?
        .networks
        .keys()
        .find_map(|id| state.networks.get(id))
    {
        let project = crate::billing::account::project_name(state, network.project);
        let why = format!("is in project `{project}`; revoke it there, once it is empty");
        return Err(Refusal::conflict(Kind::Network, name, why));
    }
    uplink.external.remove(name);
    Ok(())
}

/// Returns the project's network with this name if it is external, even if it is revoked.
fn project_network(state: &State, name: &Name, project: ProjectId) -> Option<NetworkId> {
    let id = network::by_name(state, project, name.as_str())?.id;
    of_network(state, id).map(|_| id)
}

fn set_granted(state: &mut State, name: &Name, id: NetworkId, is_granted: bool) {
    let mut uplink = super::current(state).clone();
    let index = state.index;
    uplink.external.entry(name.clone()).and_modify(|external| {
        external.networks.insert(id, is_granted);
    });
    state
        .networks
        .update(&id, |network| network.revision = index);
    super::store_for(state, uplink, vec![id]);
}

pub(super) fn grant(
    state: &mut State,
    name: &Name,
    project: ProjectId,
    id: NetworkId,
) -> Result<Outcome, Refusal> {
    let lan = find(state, name)?.lan.clone();
    let existing = project_network(state, name, project);
    if existing.is_none() {
        crate::identity::project::find(state, project)?;
        let create = CreateNetwork {
            project,
            id,
            name: name.clone(),
            range: lan.range,
            isolated: false,
            without_subnet: false,
            restrict_dns: false,
        };
        network::create_with_any_range(state, &create)?;
        state
            .networks
            .update(&id, |network| network.zone = lan.zone);
    }
    set_granted(state, name, existing.unwrap_or(id), true);
    Ok(Outcome::Done)
}

/// Deletes the project's network if it is unused, and otherwise cuts it off from the LAN.
pub(super) fn revoke(
    state: &mut State,
    name: &Name,
    project: ProjectId,
) -> Result<Outcome, Refusal> {
    find(state, name)?;
    match project_network(state, name, project) {
        Some(id) if reference::is_used(state, (Kind::Network, id.0)) => {
            set_granted(state, name, id, false)
        }
        Some(id) => network::forget(state, project, id),
        None => {}
    }
    Ok(Outcome::Done)
}

pub(crate) fn forget_network(state: &mut State, id: NetworkId) {
    if of_network(state, id).is_some() {
        state.uplink.update(&0, |uplink| {
            for external in uplink.external.values_mut() {
                external.networks.remove(&id);
            }
        });
    }
}
