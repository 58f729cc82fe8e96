//! The leader's loop that asks hosts whether the guests of new group members answer.

use std::time::Duration;

use futures::StreamExt;
use nube_proto::agent::v1::TunnelTarget;
use nube_proto::agent::v1::open_stream::Kind;
use nube_state::compute::scaling_group::members;
use nube_state::{Command, Instance, InstanceState, State};
use nube_types::{ProjectId, ScalingGroupId};

use super::{leading_term, propose};
use crate::context::{Context, SharedContext};

const EVERY: Duration = Duration::from_millis(500);
/// A guest that does not answer occupies one of the `AT_ONCE` probes for this long.
const ANSWER_WAIT_MS: u32 = 500;
const AT_ONCE: usize = 16;

struct Probe {
    group: ScalingGroupId,
    instance: Instance,
    port: u16,
}

fn due(state: &State) -> Vec<Probe> {
    let mut probes = Vec::new();
    for group in state
        .scaling_groups
        .iter()
        .filter(|group| group.policy.ready_port.is_some() && group.counts.starting > 0)
    {
        for member in members(state, group.id) {
            let instance = state.instances.get(&member.instance);
            let running = instance.filter(|instance| instance.state == InstanceState::Running);
            if let Some((instance, port)) = running.zip(member.awaited_port(group)) {
                probes.push(Probe {
                    group: group.id,
                    instance: instance.clone(),
                    port,
                });
            }
        }
    }
    probes
}

async fn confirm_if_ready(context: &Context, term: u64, probe: Probe) {
    let Probe {
        group,
        instance,
        port,
    } = probe;
    let tunnel = Kind::Tunnel(TunnelTarget {
        port: port.into(),
        wait_ms: ANSWER_WAIT_MS,
        knock: true,
    });
    // No project has this id, so the probes count against no tenant's limit of streams.
    let place = (instance.node, ProjectId(0), instance.id);
    let wait = Duration::from_millis(ANSWER_WAIT_MS.into());
    match context.agents.open_stream_to(place, tunnel, wait).await {
        // A failed proposal is logged, and the next round asks again.
        Ok(_) => drop(propose(context, term, Command::ConfirmMember(group, instance.id)).await),
        Err(status) => tracing::debug!(instance = %instance.id, "not ready: {}", status.message()),
    }
}

pub async fn run(context: SharedContext) {
    loop {
        tokio::time::sleep(EVERY).await;
        if let Some(term) = leading_term(&context) {
            let probes = futures::stream::iter(due(&context.views.now()));
            probes
                .for_each_concurrent(AT_ONCE, |probe| confirm_if_ready(&context, term, probe))
                .await;
        }
    }
}
