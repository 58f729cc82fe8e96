//! Chooses the next action for one instance from its desired and observed state. No I/O. The table
//! in `plan/test.rs` lists every combination.
//!
//! Rules, by priority:
//! 1. One verb at a time per instance. Only a fetch may be interrupted, because it changes nothing
//!    of the instance.
//! 2. Delete wins in every state and is retried until it succeeds.
//! 3. A leased guest whose lease has expired is killed whatever its desired state, because another
//!    host may be starting it.
//! 4. An instance that the leader does not list is never touched.
//! 5. A run of an older placement is killed before anything new starts.
//! 6. A desired state that is reached causes no action.

#[cfg(test)]
pub(crate) mod test;

use crate::reconciler::instance::{
    Desire, DesiredInstance, Ending, Failure, LocalInstance, Phase, Verb,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Do(Verb),
    /// The desired state is already reached: mark it as applied.
    Fulfil,
    /// The desired state cannot be reached, for the given reason.
    Refuse(String),
    /// The host's lease has expired: kill the guest.
    Fence,
    /// The instance is unlisted and has nothing on the host: drop its state and record.
    Forget,
}

/// What the host's lease lets an instance do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeasePermit {
    /// Everything: it needs no lease, or the lease is in force.
    Start,
    /// Keep running, because a previous agent process's lease has not expired. Nothing may start.
    RunOn,
    /// The lease has expired.
    Stop,
}

/// What to do now, and when to plan again if no event comes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    pub action: Option<Action>,
    pub wake_at_ms: Option<u64>,
}

impl Plan {
    fn none() -> Self {
        Self::default()
    }

    fn act(action: Action) -> Self {
        Self {
            action: Some(action),
            wake_at_ms: None,
        }
    }

    fn verb(verb: Verb) -> Self {
        Self::act(Action::Do(verb))
    }

    fn verb_at(verb: Verb, at_ms: u64, now_ms: u64) -> Self {
        Self::act_at(Action::Do(verb), at_ms, now_ms)
    }

    fn act_at(action: Action, at_ms: u64, now_ms: u64) -> Self {
        if now_ms >= at_ms {
            return Self::act(action);
        }
        Self {
            action: None,
            wake_at_ms: Some(at_ms),
        }
    }

    /// For a state that is as desired: only the generation is left to note.
    fn noted(desired: &DesiredInstance, machine: &LocalInstance) -> Self {
        if machine.applied < desired.version {
            Self::act(Action::Fulfil)
        } else {
            Self::none()
        }
    }
}

/// Returns the next action by the rules above. `desired` is `None` for an unlisted instance.
pub fn plan(
    desired: Option<&DesiredInstance>,
    machine: &LocalInstance,
    permit: LeasePermit,
    now_ms: u64,
) -> Plan {
    let busy = machine.busy.map(|busy| busy.verb);
    let deleted = desired.is_some_and(|desired| desired.desire == Desire::Deleted);
    if busy.is_none() && !deleted {
        if let Phase::Fencing { retry_at_ms } = machine.phase {
            // Finish fencing even if the host has a lease again.
            return Plan::act_at(Action::Fence, retry_at_ms, now_ms);
        }
        // A failed removal may have left the guest running, and is not retried once the instance is
        // unlisted.
        let is_left = desired.is_none() && matches!(machine.phase, Phase::Removing { .. });
        if permit == LeasePermit::Stop && (machine.is_on() || is_left) {
            return Plan::act(Action::Fence);
        }
    }
    let Some(desired) = desired else {
        return plan_unlisted(machine, busy);
    };
    match busy {
        None => {}
        Some(Verb::Fetch) if deleted => {}
        Some(_) => return Plan::none(),
    }
    if let Phase::Removing { retry_at_ms } = machine.phase {
        // Even for a newer placement, the old resources are removed first.
        return Plan::verb_at(Verb::Remove, retry_at_ms, now_ms);
    }
    match &desired.desire {
        Desire::Deleted => plan_deleted(desired, machine),
        Desire::Stopped => plan_stopped(desired, machine, now_ms),
        Desire::Running(_) => plan_running(desired, machine, permit, now_ms),
        Desire::Refused(reason) => plan_refused(desired, machine, reason, now_ms),
    }
}

fn plan_unlisted(machine: &LocalInstance, busy: Option<Verb>) -> Plan {
    if busy.is_none() && !machine.touched {
        return Plan::act(Action::Forget);
    }
    Plan::none()
}

fn plan_deleted(desired: &DesiredInstance, machine: &LocalInstance) -> Plan {
    match machine.phase {
        Phase::Removed => Plan::noted(desired, machine),
        _ => Plan::verb(Verb::Remove),
    }
}

fn plan_stopped(desired: &DesiredInstance, machine: &LocalInstance, now_ms: u64) -> Plan {
    match &machine.phase {
        Phase::Running => stop(desired, machine),
        Phase::Stopping { cut_at_ms } => go_on_stopping(*cut_at_ms, desired, machine, now_ms),
        Phase::Stopped(_) => Plan::noted(desired, machine),
        // A failed start may have left a process: cut, whatever it was.
        Phase::Failed(failure) if overtakes(desired, failure) && machine.touched => {
            Plan::verb(Verb::PowerCut)
        }
        Phase::Failed(failure) if overtakes(desired, failure) => Plan::act(Action::Fulfil),
        Phase::Failed(_) => Plan::none(),
        Phase::Removed if desired.version.epoch <= machine.epoch => Plan::none(),
        Phase::Absent | Phase::Fetched | Phase::Prepared { .. } | Phase::Removed => {
            Plan::act(Action::Fulfil)
        }
        Phase::Fetching
        | Phase::Preparing
        | Phase::Starting(_)
        | Phase::Fencing { .. }
        | Phase::Removing { .. } => Plan::none(),
    }
}

fn plan_running(
    desired: &DesiredInstance,
    machine: &LocalInstance,
    permit: LeasePermit,
    now_ms: u64,
) -> Plan {
    let outdated = machine.epoch < desired.version.epoch;
    match &machine.phase {
        Phase::Running if outdated => Plan::verb(Verb::PowerCut),
        Phase::Running if machine.owes_reboot(desired) => stop(desired, machine),
        Phase::Running => Plan::noted(desired, machine),
        Phase::Stopping { cut_at_ms } => go_on_stopping(*cut_at_ms, desired, machine, now_ms),
        Phase::Stopped(_) if permit != LeasePermit::Start => Plan::none(),
        Phase::Stopped(ending) if outdated || wants_boot(*ending, desired, machine) => {
            Plan::verb(Verb::Fetch)
        }
        Phase::Stopped(_) => Plan::none(),
        Phase::Fetched if !outdated => Plan::verb(Verb::Prepare),
        Phase::Prepared { fresh: true }
            if !outdated && permit == LeasePermit::Start && !desired.awaits_turn =>
        {
            Plan::verb(Verb::Start)
        }
        Phase::Prepared { fresh: true } if !outdated => Plan::none(),
        Phase::Failed(failure) => retry(failure, desired, now_ms),
        Phase::Removed if !outdated => Plan::none(),
        Phase::Absent | Phase::Fetched | Phase::Prepared { .. } | Phase::Removed => {
            Plan::verb(Verb::Fetch)
        }
        Phase::Fetching
        | Phase::Preparing
        | Phase::Starting(_)
        | Phase::Fencing { .. }
        | Phase::Removing { .. } => Plan::none(),
    }
}

fn plan_refused(
    desired: &DesiredInstance,
    machine: &LocalInstance,
    reason: &str,
    now_ms: u64,
) -> Plan {
    match &machine.phase {
        // An invalid spec is no reason to stop a running guest.
        Phase::Running | Phase::Removed => Plan::none(),
        Phase::Stopping { cut_at_ms } => go_on_stopping(*cut_at_ms, desired, machine, now_ms),
        Phase::Stopped(ending) if ending.is_untold() => Plan::none(),
        Phase::Failed(failure) if !overtakes(desired, failure) => Plan::none(),
        _ => Plan::act(Action::Refuse(reason.to_owned())),
    }
}

/// Whether `desired` supersedes a failure: it is newer, or the failure was not final.
fn overtakes(desired: &DesiredInstance, failure: &Failure) -> bool {
    desired.version > failure.version || failure.retry_at_ms.is_some()
}

fn retry(failure: &Failure, desired: &DesiredInstance, now_ms: u64) -> Plan {
    if desired.version > failure.version {
        return Plan::verb(Verb::Fetch);
    }
    match failure.retry_at_ms {
        Some(at_ms) => Plan::verb_at(Verb::Fetch, at_ms, now_ms),
        None => Plan::none(),
    }
}

fn stop(desired: &DesiredInstance, machine: &LocalInstance) -> Plan {
    let outdated = machine.epoch < desired.version.epoch;
    Plan::verb(if desired.force || outdated {
        Verb::PowerCut
    } else {
        Verb::PowerButton
    })
}

/// Plans the power cut that ends a shutdown's grace period.
fn go_on_stopping(
    cut_at_ms: u64,
    desired: &DesiredInstance,
    machine: &LocalInstance,
    now_ms: u64,
) -> Plan {
    // Before the first failed cut, force means now; afterwards the pause counts.
    let outdated = machine.epoch < desired.version.epoch;
    let is_immediate = (desired.force || outdated) && machine.failures == 0;
    let at_ms = if is_immediate { now_ms } else { cut_at_ms };
    Plan::verb_at(Verb::PowerCut, at_ms, now_ms)
}

/// Returns whether a stopped instance that should run may boot, given how it stopped.
fn wants_boot(ending: Ending, desired: &DesiredInstance, machine: &LocalInstance) -> bool {
    match ending {
        Ending::Asked => true,
        Ending::FoundDead { told } | Ending::Fenced { told } => told,
        Ending::PoweredOff => machine.applied < desired.version || machine.owes_reboot(desired),
    }
}
