//! The uplink service. A change is compared with the hosts' links before it is proposed.

mod check;
mod suggest;

use std::net::{IpAddr, Ipv4Addr};

use nube_proto::v1;
use nube_proto::v1::change_uplink_request::Change as Asked;
use nube_proto::v1::uplink_service_server::UplinkService;
use nube_state::uplink::external::{self, Lan};
use nube_state::uplink::port_range::{self, Ports};
use nube_state::uplink::{self, Change};
use nube_state::{Command, State, address, apply, network};
use nube_types::limits::INSTANCES_PER_LAUNCH_MAX;
use nube_types::net::{IpPrefix, Ipv4Prefix, PublicPrefix};
use nube_types::{NetworkId, NodeId};
use tonic::{Request, Response, Status};

use super::mutate::{self, mutate};
use super::resolve;
use crate::agents::facts::cut;
use crate::agents::links::{self, Seen};
use crate::auth::Permit;
use crate::context::{Context, SharedContext};
use crate::wire::convert::uplink::uplink as show;
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

fn ports(it: &v1::PortRange) -> Result<Ports, Status> {
    let address = field::ipv4("address", it.address.trim())?.to_bits();
    match &nube_types::port::parse_ranges(&it.ports)
        .map_err(|rule| status::invalid("ports", rule))?[..]
    {
        [one] => Ok(Ports {
            address,
            first: *one.start(),
            last: *one.end(),
        }),
        _ => Err(status::invalid(
            "ports",
            "one port or range; add each on its own",
        )),
    }
}

fn prefix(text: &str) -> Result<PublicPrefix, Status> {
    let range: IpPrefix = field::prefix("cidr", text)?;
    match range.address() {
        IpAddr::V6(address) if range.length() == 64 => Ok(PublicPrefix::of(address)),
        _ => Err(status::invalid(
            "cidr",
            format!("{range} is not an IPv6 /64; of a larger prefix, choose one /64"),
        )),
    }
}

fn node(state: &State, name: &str) -> Result<Option<NodeId>, Status> {
    field::optional(name, |it| Ok(resolve::node(state, it)?.facts.id))
}

/// The host that has the address, or any for a pool address.
fn edge(state: &State, hosts: &[Seen<'_>], ports: Ports, name: &str) -> Result<NodeId, Status> {
    let (address, named) = (Ipv4Addr::from(ports.address), node(state, name)?);
    let mut hosts = hosts
        .iter()
        .filter(|it| named.is_none_or(|id| id == it.node.facts.id));
    let owner = hosts
        .find(|it| it.addresses().any(|it| it.0 == address))
        .map(|it| it.node);
    // An older agent reports no links, and is refused with that cause.
    let owner = owner.or(state
        .hosts()
        .find(|it| it.facts.overlay_address == Some(ports.address) && it.reachable));
    let any = named
        .or(port_range::on(state, ports.address).map(|it| it.node))
        .or(state.hosts().find(|it| it.reachable).map(|it| it.facts.id));
    owner.map(|it| it.facts.id).or(address::pool_of(state, address).and(any)).ok_or_else(|| {
        status::invalid("address", format!("{address} is neither on a reachable host nor in an address pool; see `cloudctl uplink suggest`"))
    })
}

fn lan(hosts: &[Seen<'_>], it: &v1::ExternalNetwork) -> Result<Lan, Status> {
    let (router, length) = it
        .router
        .trim()
        .split_once('/')
        .unwrap_or((it.router.trim(), ""));
    let router = field::ipv4("router", router)?;
    let known = hosts
        .iter()
        .flat_map(Seen::addresses)
        .find(|it| IpPrefix::around(it.0, it.1).has(router.into()));
    let length = if length.is_empty() {
        known.map(|it| it.1)
    } else {
        length.parse().ok()
    };
    let length = length.ok_or_else(|| {
        status::invalid(
            "router",
            format!("add the LAN's prefix length, as in {router}/24"),
        )
    })?;
    Ok(Lan {
        range: field::prefix("cidr", &it.cidr)?,
        whole: Ipv4Prefix::around(router, length),
        router,
        interface: it.interface.trim().to_owned(),
        zone: field::optional(&it.zone, |zone| field::host_name("zone", zone))?,
    })
}

fn read(state: &State, hosts: &[Seen<'_>], asked: &Asked) -> Result<Change, Status> {
    let name = |text| field::host_name("name", text);
    Ok(match asked {
        Asked::LinkMtu(mtu) => Change::LinkMtu(*mtu),
        Asked::ExportTable(table) => Change::ExportTable(*table),
        Asked::AddPortRange(it) => {
            Change::AddPorts(ports(it)?, edge(state, hosts, ports(it)?, &it.node)?)
        }
        Asked::RemovePortRange(it) => Change::RemovePorts(ports(it)?),
        Asked::AddIpv6Prefix(it) => Change::AddPrefix(prefix(&it.cidr)?, node(state, &it.node)?),
        Asked::RemoveIpv6Prefix(it) => Change::RemovePrefix(prefix(it)?),
        Asked::AddExternalNetwork(it) => Change::AddExternal(name(&it.name)?, lan(hosts, it)?),
        Asked::RemoveExternalNetwork(it) => Change::RemoveExternal(name(it)?),
        Asked::Grant(it) => Change::Grant(
            name(&it.network)?,
            resolve::project(state, &it.project)?.id,
            NetworkId(rand::random()),
        ),
        Asked::Revoke(it) => {
            Change::Revoke(name(&it.network)?, resolve::project(state, &it.project)?.id)
        }
    })
}

/// Refuses addresses that another machine in the LAN answers for.
async fn probe(
    context: &Context,
    state: &State,
    lan: &Lan,
    probed: Vec<u32>,
) -> Result<(), Status> {
    let Some((address, mac)) = links::probe(context, state, lan, probed).await?.pop_first() else {
        return Ok(());
    };
    let (address, mac) = (Ipv4Addr::from(address), cut(&mac, 17));
    Err(status::precondition(
        "ADDRESS_IN_USE",
        format!("{address} is in use on the LAN, by {mac}; free it, or choose other addresses"),
    ))
}

/// Probes the addresses that a launch in an external network is about to get.
pub(super) async fn probe_launch(
    context: &Context,
    permit: &Permit,
    asked: &mutate::Change<v1::LaunchInstancesRequest>,
) -> Result<(), Status> {
    let state = context.views.now();
    if uplink::of(&state).external.is_empty() {
        return Ok(());
    }
    // The launch itself reports what is wrong with these names.
    let id = match asked.subnet.as_str() {
        "" => resolve::network(&state, permit.project, &asked.network).map(|it| it.id),
        subnet => resolve::subnet(&state, permit.project, &asked.network, subnet).map(|it| it.0),
    };
    let found = id.ok().and_then(|id| {
        state
            .networks
            .get(&id)
            .zip(external::of_network(&state, id))
    });
    let Some((place, external)) = found else {
        return Ok(());
    };
    if external::is_revoked(&state, place.id)
        || mutate::remembered(context, asked, permit).await?.is_some()
    {
        return Ok(());
    }
    let count = asked.count.clamp(1, INSTANCES_PER_LAUNCH_MAX) as usize;
    let addresses = network::upcoming(
        &state,
        place,
        asked.ip.parse().ok().map(Ipv4Addr::to_bits),
        count,
    );
    probe(context, &state, &external.lan, addresses).await
}

#[tonic::async_trait]
impl UplinkService for Service {
    async fn get_uplink(&self, _: Request<v1::GetUplinkRequest>) -> Reply<v1::Uplink> {
        Ok(Response::new(show(&*self.context.read().await?)))
    }

    async fn change_uplink(&self, request: Request<v1::ChangeUplinkRequest>) -> Reply<v1::Uplink> {
        let (permit, request) = mutate::take(request)?;
        let asked = request
            .change
            .as_ref()
            .ok_or_else(|| status::invalid("change", "required"))?;
        if let Some(done) = mutate::remembered(&self.context, &request, &permit).await? {
            return Ok(Response::new(show(&done.state)));
        }
        let state = self.context.views.now();
        let hosts = match asked {
            Asked::LinkMtu(_) => links::all(&self.context, &state, true).await,
            Asked::AddPortRange(_) | Asked::AddIpv6Prefix(_) | Asked::AddExternalNetwork(_) => {
                links::all(&self.context, &state, false).await
            }
            _ => Vec::new(),
        };
        let hosts = hosts.into_iter().collect::<Result<Vec<_>, _>>()?;
        let change = read(&state, &hosts, asked)?;
        let command = Command::ChangeUplink(change.clone());
        apply::preview(&state, &command).map_err(|it| status::from_refusal(&it))?;
        if let Some(it) = hosts
            .iter()
            .find_map(|it| check::conflict(&state, it, &change))
        {
            return Err(status::precondition(
                "HOST_CONFLICT",
                format!("{}; {}", it.cause, it.advice),
            ));
        }
        if let Change::AddExternal(name, lan) = &change
            && !uplink::of(&state).external.contains_key(name)
        {
            let all = lan.range.address().to_bits()..=lan.range.last().to_bits();
            probe(&self.context, &state, lan, all.collect()).await?;
        }
        let done = mutate(&self.context, &request, &permit, |_| Ok(command.clone())).await?;
        Ok(Response::new(show(&done.state)))
    }

    async fn check_uplink(&self, _: Request<v1::CheckUplinkRequest>) -> Reply<v1::UplinkCheck> {
        let (state, mut answer) = (self.context.read().await?, v1::UplinkCheck::default());
        let hosts = links::all(&self.context, &state, true).await;
        for host in &hosts {
            match host {
                Ok(host) => answer.problems.extend(check::problems(&state, host)),
                Err(silent) => answer.problems.push(check::problem(
                    "links",
                    silent.message().to_owned(),
                    "run this again",
                )),
            }
        }
        let measured = hosts.iter().flatten().map(|it| it.report.path_mtu);
        answer.path_mtu = measured.filter(|it| *it > 0).min().unwrap_or_default();
        answer.suggestions = hosts
            .iter()
            .flatten()
            .take(1)
            .flat_map(suggest::commands)
            .collect();
        Ok(Response::new(answer))
    }
}
