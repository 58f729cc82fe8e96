//! Records the addresses of hosts and controllers, so that neither webhooks nor guests in their LAN
//! or with public IPv6 can reach them, while all guests can reach the proxy. Also records missing
//! interfaces, and occupied addresses of external networks.

use std::net::Ipv4Addr;
use std::time::Duration;

use nube_state::cluster::version;
use nube_state::network::network;
use nube_state::network::uplink::{self, Links, Survey};
use nube_state::{Command, State};
use nube_types::limits::TICK_MS;
use tokio::time::Instant;

use super::{leading_term, propose};
use crate::agents::links;
use crate::context::{Context, SharedContext};

const EVERY: Duration = Duration::from_secs(30);
/// The limit for one host. The addresses of all hosts travel in one log entry.
const ADDRESSES_MAX: usize = 32;

/// So many of a network's next addresses are probed.
const AHEAD: usize = 16;

/// Surveys the links when the uplink or the number of machines changes, and else periodically.
pub async fn run(context: SharedContext) {
    let mut surveyed_at = Instant::now();
    let mut surveyed_for = None;
    loop {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        let state = context.views.now();
        let uplink = uplink::current(&state);
        let is_needed = version::current(&state) >= version::V4
            || !uplink.prefixes.is_empty()
            || !uplink.external.is_empty();
        let inputs = Some((
            state.uplink.digest(),
            state.nodes.len(),
            state.members.len(),
            is_needed,
        ));
        let is_due = inputs != surveyed_for || surveyed_at.elapsed() >= EVERY;
        let Some(term) = leading_term(&context).filter(|_| is_due) else {
            continue;
        };
        let survey = if is_needed {
            survey(&context, &state).await
        } else {
            Survey::default()
        };
        let is_recorded = survey == uplink.survey
            || propose(&context, term, Command::SurveyLinks(survey))
                .await
                .is_ok();
        if is_recorded {
            surveyed_at = Instant::now();
            surveyed_for = inputs;
        }
    }
}

/// Asks hosts, LANs and DNS. Whatever does not answer stays as it was last seen.
async fn survey(context: &Context, state: &State) -> Survey {
    let mut survey = Survey::default();
    add_hosts(context, state, &mut survey).await;
    add_occupied_addresses(context, state, &mut survey).await;
    add_controllers(state, &mut survey).await;
    survey
}

/// Adds each host's addresses and missing interfaces. A silent host keeps those of the last survey.
async fn add_hosts(context: &Context, state: &State, survey: &mut Survey) {
    let uplink = uplink::current(state);
    for node in state.hosts() {
        let last_seen = uplink.survey.hosts.get(&node.facts.id);
        let mut links = last_seen.cloned().unwrap_or_default();
        let overlay = node.facts.overlay_address.map(Ipv4Addr::from);
        links.addresses.extend(overlay.map(std::net::IpAddr::V4));
        survey.hosts.insert(node.facts.id, links);
    }
    for host in links::ask_all(context, state, false).await.iter().flatten() {
        let lans = uplink.external.values().map(|external| &external.lan);
        let missing = lans.filter(|lan| lan.includes(host.node) && !host.has_link(&lan.interface));
        let addresses = host.addresses().map(|(address, _)| address);
        let links = Links {
            addresses: addresses.take(ADDRESSES_MAX).collect(),
            missing: missing.map(|lan| lan.interface.clone()).collect(),
        };
        survey.hosts.insert(host.node.facts.id, links);
    }
}

/// Probes the addresses that guests would get next, and those that were occupied before.
async fn add_occupied_addresses(context: &Context, state: &State, survey: &mut Survey) {
    let uplink = uplink::current(state);
    for external in uplink.external.values() {
        let lan = &external.lan;
        let occupied = uplink.survey.occupied.iter().copied();
        let occupied_before =
            Vec::from_iter(occupied.filter(|address| lan.range.has((*address).into())));
        let networks = external
            .networks
            .keys()
            .filter_map(|id| state.networks.get(id));
        let upcoming = networks.flat_map(|network| network::upcoming(state, network, None, AHEAD));
        let mut probed = std::collections::BTreeSet::from_iter(upcoming);
        probed.extend(&occupied_before);
        let answers = links::probe(context, state, lan, Vec::from_iter(probed)).await;
        let occupied_now = answers.map_or(occupied_before, |answers| answers.into_keys().collect());
        survey.occupied.extend(occupied_now);
    }
}

/// Resolves the controllers' names. If one fails, the last survey's addresses are kept as well.
async fn add_controllers(state: &State, survey: &mut Survey) {
    let members = state
        .members
        .iter()
        .filter(|member| member.removed_at.is_none());
    let names = Vec::from_iter(
        members.flat_map(|member| member.agent_address.iter().chain([&member.address])),
    );
    for name in names {
        match tokio::net::lookup_host(name).await {
            Ok(resolved) => survey
                .controllers
                .extend(resolved.map(|address| address.ip())),
            Err(error) => {
                tracing::warn!(name, %error, "cannot resolve a controller");
                survey
                    .controllers
                    .extend(&uplink::current(state).survey.controllers);
            }
        }
    }
}
