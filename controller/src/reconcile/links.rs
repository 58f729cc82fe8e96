//! Records the addresses of hosts and controllers, so that guests in their LAN or with public IPv6
//! cannot reach them. Also records missing interfaces, and occupied addresses of external networks.

use std::net::Ipv4Addr;
use std::time::Duration;

use nube_state::uplink::{self, Links, Survey};
use nube_state::{Command, State, network};
use nube_types::limits::TICK_MS;
use tokio::time::Instant;

use super::{leading_term, propose};
use crate::agents::links;
use crate::context::{Context, SharedContext};

const EVERY: Duration = Duration::from_secs(30);
/// Of one host. All of them travel in one log entry.
const ADDRESSES_MAX: usize = 32;

/// So many of a network's next addresses are probed.
const AHEAD: usize = 16;

pub async fn run(context: SharedContext) {
    let (mut surveyed_at, mut surveyed_for) = (Instant::now(), None);
    loop {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        let state = context.views.now();
        let uplink = uplink::of(&state);
        let is_needed = !uplink.prefixes.is_empty() || !uplink.external.is_empty();
        let inputs = Some((
            state.uplink.digest(),
            state.nodes.len(),
            state.members.len(),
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
        if survey == uplink.survey
            || propose(&context, term, Command::SurveyLinks(survey))
                .await
                .is_ok()
        {
            (surveyed_at, surveyed_for) = (Instant::now(), inputs);
        }
    }
}

/// What does not answer stays as it was last seen.
async fn survey(context: &Context, state: &State) -> Survey {
    let (uplink, mut survey) = (uplink::of(state), Survey::default());
    for node in state.hosts() {
        let mut known = uplink
            .survey
            .hosts
            .get(&node.facts.id)
            .cloned()
            .unwrap_or_default();
        known.addresses.extend(
            node.facts
                .overlay_address
                .map(|it| std::net::IpAddr::V4(Ipv4Addr::from(it))),
        );
        survey.hosts.insert(node.facts.id, known);
    }
    for seen in links::all(context, state, false).await.iter().flatten() {
        let lans = uplink.external.values().map(|it| &it.lan);
        let missing = lans.filter(|it| it.includes(seen.node) && !seen.has_link(&it.interface));
        let links = Links {
            addresses: seen
                .addresses()
                .map(|it| it.0)
                .take(ADDRESSES_MAX)
                .collect(),
            missing: missing.map(|it| it.interface.clone()).collect(),
        };
        survey.hosts.insert(seen.node.facts.id, links);
    }
    for it in uplink.external.values() {
        let known = Vec::from_iter(
            uplink
                .survey
                .occupied
                .iter()
                .copied()
                .filter(|address| it.lan.range.has((*address).into())),
        );
        let networks = it.networks.keys().filter_map(|id| state.networks.get(id));
        let mut probed = std::collections::BTreeSet::from_iter(
            networks.flat_map(|it| network::upcoming(state, it, None, AHEAD)),
        );
        probed.extend(&known);
        let answers = links::probe(context, state, &it.lan, Vec::from_iter(probed)).await;
        survey
            .occupied
            .extend(answers.map_or(known, |it| it.into_keys().collect()));
    }
    let members = state.members.iter().filter(|it| it.removed_at.is_none());
    let names = Vec::from_iter(members.flat_map(|it| it.agent_address.iter().chain([&it.address])));
    for name in names {
        match tokio::net::lookup_host(name).await {
            Ok(found) => survey.controllers.extend(found.map(|it| it.ip())),
            Err(error) => {
                tracing::warn!(name, %error, "cannot resolve a controller");
                survey.controllers.extend(&uplink.survey.controllers);
            }
        }
    }
    survey
}
