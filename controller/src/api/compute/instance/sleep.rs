//! Requests to sleep and wake, and what keeps an instance awake.

use std::time::Duration;

use nube_proto::agent::v1::{AwakeReport, AwakeTarget, open_stream};
use nube_state::compute::instance::sleep::{self, Request};
use nube_state::{Command, Instance, InstanceState, State};
use nube_types::ProjectId;
use nube_types::limits::REASON_BYTES_MAX;
use tonic::Status;

use crate::agents::facts;
use crate::api::resolve;
use crate::context::Context;

const DEADLINE: Duration = Duration::from_secs(2);

pub fn command(
    state: &State,
    project: ProjectId,
    reference: &str,
    request: Request,
) -> Result<Command, Status> {
    Ok(Command::RequestSleep(
        project,
        resolve::instance(state, project, reference)?.id,
        request,
    ))
}

/// Returns why an instance that sleeps when idle is awake, or an empty string for any other.
/// The host is asked each time, so nothing enters the Raft log.
pub async fn awake_because(context: &Context, state: &State, instance: &Instance) -> String {
    let sleeps = instance
        .sleep_policy()
        .is_some_and(|policy| policy.after_seconds.is_some());
    if !sleeps || instance.is_asleep() || instance.state != InstanceState::Running {
        return String::new();
    }
    if let Err(refusal) = sleep::check_able(state, instance) {
        return refusal.to_string();
    }
    let kind = open_stream::Kind::Awake(AwakeTarget {});
    match context
        .agents
        .ask::<AwakeReport>(
            (instance.node, instance.project, instance.id),
            kind,
            DEADLINE,
        )
        .await
    {
        Ok(report) => facts::cut(&report.because, REASON_BYTES_MAX),
        Err(_) => "unknown, because its host does not answer".to_owned(),
    }
}
