//! Bills a guest that executes although its instance is not `running`: it is shutting down, it was
//! stopped before its first report, or it resumes from a boot snapshot. Its run follows the host's
//! reports, up to a deadline.

use minicbor::{Decode, Encode};
use nube_billing::{EndReason, Subject};
use nube_types::{InstanceId, NodeId, ProjectId, TimestampMs};

use crate::billing::budget;
use crate::billing::usage;
use crate::cluster::{trust, version};
use crate::command::Observed;
use crate::compute::instance::{self, DesiredState, Instance, InstanceStage, InstanceState};
use crate::state::State;
use crate::table::Record;

/// How long a resuming guest is billed. It is longer than an agent waits for such a guest.
const RESUME_MS: u64 = 120_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Overrun {
    #[n(0)]
    pub instance: InstanceId,
    /// The type that the guest was started with.
    #[n(1)]
    pub resource: String,
    /// If the host is lost, the run ends no earlier than this.
    #[n(2)]
    pub since: TimestampMs,
    /// Nothing is billed from this time on.
    #[n(3)]
    pub until: TimestampMs,
}

impl Record for Overrun {
    type Key = InstanceId;
    fn key(&self) -> InstanceId {
        self.instance
    }
}

/// Returns whether the host's reports can open and end the instance's run.
fn follows_reports(state: &State, instance: &Instance) -> bool {
    let node = state.nodes.get(&instance.node);
    version::current(state) >= version::ACCOUNTING
        && node.is_some_and(|node| node.reachable && !node.trust.gone)
}

/// Starts an overrun or renews its deadline. An existing one keeps its instance type.
fn extend(state: &mut State, instance: &Instance, duration_ms: u64) {
    let resource = state
        .overruns
        .get(&instance.id)
        .map(|overrun| &overrun.resource);
    let overrun = Overrun {
        instance: instance.id,
        resource: resource.unwrap_or(&instance.instance_type).clone(),
        since: state.time,
        until: TimestampMs(state.time.0.saturating_add(duration_ms)),
    };
    state.overruns.put(overrun);
}

/// Starts an overrun before a change that makes the host shut the guest down.
pub(crate) fn begin(state: &mut State, instance: &Instance, why: EndReason) {
    if !follows_reports(state, instance) {
        trust::end_run(state, instance, why);
    } else if instance.desired == DesiredState::Running && !instance.is_held_asleep() {
        extend(state, instance, instance.stop_grace_ms());
    }
}

fn end_reason(instance: &Instance) -> EndReason {
    match instance.desired {
        DesiredState::Deleted => EndReason::DeleteRequested,
        DesiredState::Running | DesiredState::Stopped => EndReason::Stopped,
    }
}

/// Handles each report, also of an earlier disk on this host, once the instance's state has
/// followed it.
pub(crate) fn observe(state: &mut State, instance: &mut Instance, observed: &Observed) {
    use {InstanceStage as Stage, InstanceState as Is};
    if instance.state == Is::Running {
        return state.overruns.remove(&instance.id);
    }
    if !follows_reports(state, instance) {
        return;
    }
    if instance.awaits_start() && instance.is_asleep() {
        return observe_no_guest(state, instance, observed);
    }
    // If a guest is executing, it is billed for up to this long from now.
    let duration_ms = match (observed.state, observed.stage) {
        (Is::Starting, Stage::Continued) => RESUME_MS,
        (Is::Running | Is::Stopping, Stage::Running | Stage::Continued) => instance.stop_grace_ms(),
        (Is::Stopping, Stage::Paused) => return observe_no_guest(state, instance, observed),
        // An agent of 0.2.0 does not say whether a guest that it stops still executes.
        (Is::Stopping | Is::Deleting, _) | (Is::Running, Stage::None | Stage::Boot) => return,
        _ => return observe_no_guest(state, instance, observed),
    };
    if instance.desired == DesiredState::Running {
        if observed.state == Is::Starting {
            take_type(state, instance);
        }
        extend(state, instance, duration_ms);
    }
    let overrun = state.overruns.get(&instance.id);
    if let Some(overrun) = overrun.filter(|overrun| state.time < overrun.until)
        && !budget::is_halted(state, instance.project)
    {
        let resource = overrun.resource.clone();
        usage::open(state, instance, &resource);
    }
}

/// Bills the instance's current type from now on, because the next guest has that type.
fn take_type(state: &mut State, instance: &Instance) {
    let overrun = state.overruns.get(&instance.id);
    if overrun.is_some_and(|overrun| overrun.resource != instance.instance_type) {
        let resource = &instance.instance_type;
        state.overruns.update(&instance.id, |overrun| {
            overrun.resource.clone_from(resource)
        });
    }
}

/// Ends the run after a report that no guest is executing.
fn observe_no_guest(state: &mut State, instance: &Instance, observed: &Observed) {
    if observed.found_dead {
        end_unproven(state, instance);
    }
    usage::close(state, instance.id, state.time, end_reason(instance));
    match instance.state {
        InstanceState::Stopped | InstanceState::Deleted => state.overruns.remove(&instance.id),
        // The host may still carry out an earlier start.
        _ => take_type(state, instance),
    }
}

/// Ends the run at the host's last heartbeat.
fn end_unproven(state: &mut State, instance: &Instance) {
    if let Some(overrun) = state.overruns.get(&instance.id) {
        let proven = instance::observe::last_proof(state, instance).max(overrun.since);
        usage::close(state, instance.id, proven, EndReason::HostLost);
    }
}

/// Ends the overruns that `is_over` selects, and their runs.
fn end_all(state: &mut State, is_lost: bool, is_over: impl Fn(&Overrun, &Instance) -> bool) {
    let ended = state.overruns.iter().filter_map(|overrun| {
        state
            .instances
            .get(&overrun.instance)
            .filter(|instance| is_over(overrun, instance))
    });
    for instance in ended.cloned().collect::<Vec<_>>() {
        if is_lost {
            end_unproven(state, &instance);
        }
        let (at, why) = match is_lost {
            true => (
                instance::observe::last_proof(state, &instance),
                EndReason::HostLost,
            ),
            false => (state.time, end_reason(&instance)),
        };
        for subject in [Subject::Instance, Subject::Asleep, Subject::Memory] {
            usage::close(state, subject(instance.id), at, why);
        }
        state.overruns.remove(&instance.id);
    }
}

pub(crate) fn expire(state: &mut State) {
    let now = state.time;
    end_all(state, false, |overrun, _| overrun.until <= now);
}

/// Ends the overruns on a host that becomes unreachable or is removed.
pub(crate) fn lose_host(state: &mut State, node: NodeId) {
    end_all(state, true, |_, instance| instance.node == node);
}

/// Ends the project's overruns, because nothing is billed after a hard limit.
pub(crate) fn cut(state: &mut State, project: ProjectId) {
    end_all(state, false, |_, instance| instance.project == project);
}
