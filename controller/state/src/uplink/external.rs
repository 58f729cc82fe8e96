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
use crate::{Kind, Network, Node, Outcome, Refusal, State, address, network, reference, resource};

/// Each address is probed when the range is added.
const LENGTH_MIN: u8 = 20;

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

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct External {
    #[n(0)]
    pub lan: Lan,
    /// False for one that was revoked while it was in use.
    #[n(1)]
    pub networks: BTreeMap<NetworkId, bool>,
}

impl Lan {
    pub fn includes(&self, node: &Node) -> bool {
        self.zone
            .as_ref()
            .is_none_or(|it| it.as_str() == node.facts.zone.as_str())
    }
}

pub fn of_network(state: &State, id: NetworkId) -> Option<&External> {
    super::of(state)
        .external
        .values()
        .find(|it| it.networks.contains_key(&id))
}

pub fn is_revoked(state: &State, id: NetworkId) -> bool {
    of_network(state, id).is_some_and(|it| !it.networks[&id])
}

/// The other networks with the same addresses.
pub(crate) fn siblings(state: &State, id: NetworkId) -> impl Iterator<Item = NetworkId> {
    let all = of_network(state, id)
        .into_iter()
        .flat_map(|it| it.networks.keys());
    all.copied().filter(move |it| *it != id)
}

/// Refuses `what`, in the plural, for an external network.
pub(crate) fn refuse(state: &State, id: NetworkId, what: &str) -> Result<(), Refusal> {
    let Some(external) = of_network(state, id) else {
        return Ok(());
    };
    let why = format!(
        "is part of the LAN {}, and has no {what}; use another network",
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
    let uplink = super::of(state);
    if let Some((name, _)) = uplink
        .external
        .iter()
        .find(|it| it.1.lan.range.overlaps(range))
    {
        return Err(in_use(
            range,
            format!("overlaps the external network `{name}`"),
        ));
    }
    match uplink
        .port_ranges
        .iter()
        .find(|it| range.has(it.ports.address.into()))
    {
        Some(it) => Err(in_use(
            range,
            format!("contains the port range {}", it.ports),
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
        Some(it) if it.lan == *lan => return Ok(()),
        None if name.as_str() != network::DEFAULT => {}
        _ => {
            return Err(Refusal::NameTaken {
                kind: Kind::Network,
                name: name.clone(),
            });
        }
    }
    let Lan {
        range,
        whole,
        router,
        ..
    } = *lan;
    let (field, rule) = if !(LENGTH_MIN..=SUBNET_PREFIX_LENGTH_MAX).contains(&range.length()) {
        (
            "cidr",
            format!("{range} is not /{LENGTH_MIN} to /{SUBNET_PREFIX_LENGTH_MAX}"),
        )
    } else if !whole.contains(range) || !whole.has(router) || whole.length() < 8 {
        (
            "cidr",
            format!("{range} is not a part of the router's LAN {whole}"),
        )
    } else if range.has(router) {
        (
            "cidr",
            format!("{range} contains the router; choose a part of the LAN that nothing uses"),
        )
    } else if let Some(pool) = state
        .address_pools
        .iter()
        .find(|it| it.range.overlaps(range))
    {
        ("cidr", format!("{range} overlaps the pool {}", pool.range))
    } else if !is_interface_name(&lan.interface) {
        (
            "interface",
            "1 to 15 letters, digits, `.`, `_` and `-`, such as eth0.30".to_owned(),
        )
    } else {
        address::check_range(range)?;
        check_apart(state, range)?;
        resource::check_room(
            "external networks",
            uplink.external.len(),
            UPLINK_ENTRIES_MAX,
        )?;
        uplink.external.insert(
            name.clone(),
            External {
                lan: lan.clone(),
                networks: BTreeMap::new(),
            },
        );
        return Ok(());
    };
    Err(Refusal::invalid(field, rule))
}

fn find<'a>(state: &'a State, name: &Name) -> Result<&'a External, Refusal> {
    super::of(state)
        .external
        .get(name)
        .ok_or_else(|| Refusal::not_found(Kind::Network, name))
}

pub(super) fn remove(state: &State, uplink: &mut Uplink, name: &Name) -> Result<(), Refusal> {
    if let Some(it) = find(state, name)?
        .networks
        .keys()
        .find_map(|id| state.networks.get(id))
    {
        let project = crate::account::project_name(state, it.project);
        let why = format!("is in project `{project}`; revoke it there, once it is empty");
        return Err(Refusal::conflict(Kind::Network, name, why));
    }
    uplink.external.remove(name);
    Ok(())
}

fn granted(state: &State, name: &Name, project: ProjectId) -> Option<NetworkId> {
    let id = network::by_name(state, project, name.as_str())?.id;
    of_network(state, id).map(|_| id)
}

fn set(state: &mut State, name: &Name, id: NetworkId, is_granted: bool) {
    let (mut uplink, index) = (super::of(state).clone(), state.index);
    uplink.external.entry(name.clone()).and_modify(|it| {
        it.networks.insert(id, is_granted);
    });
    state.networks.update(&id, |it| it.revision = index);
    super::store_for(state, uplink, vec![id]);
}

pub(super) fn grant(
    state: &mut State,
    name: &Name,
    project: ProjectId,
    id: NetworkId,
) -> Result<Outcome, Refusal> {
    let (lan, known) = (
        find(state, name)?.lan.clone(),
        granted(state, name, project),
    );
    if known.is_none() {
        crate::project::find(state, project)?;
        let new = CreateNetwork {
            project,
            id,
            name: name.clone(),
            range: lan.range,
            isolated: false,
            without_subnet: false,
            restrict_dns: false,
        };
        network::create_with_any_range(state, &new)?;
        state.networks.update(&id, |it| it.zone = lan.zone);
    }
    set(state, name, known.unwrap_or(id), true);
    Ok(Outcome::Done)
}

pub(super) fn revoke(
    state: &mut State,
    name: &Name,
    project: ProjectId,
) -> Result<Outcome, Refusal> {
    find(state, name)?;
    match granted(state, name, project) {
        Some(id) if reference::is_used(state, (Kind::Network, id.0)) => set(state, name, id, false),
        Some(id) => network::forget(state, project, id),
        None => {}
    }
    Ok(Outcome::Done)
}

pub(crate) fn forget_network(state: &mut State, id: NetworkId) {
    if of_network(state, id).is_some() {
        state.uplink.update(&0, |it| {
            it.external.values_mut().for_each(|it| {
                it.networks.remove(&id);
            })
        });
    }
}
