//! The billed runs of an instance that sleeps: its time awake, its time asleep and its saved memory.

use nube_billing::{EndReason, Subject, UsageInterval};
use nube_types::TimestampMs;
use nube_types::sleep::RESOURCE_PREFIX;

use super::is_limited;
use crate::billing::usage;
use crate::{Instance, State};

/// Opens the run that follows a sleep. A guest that wakes to shut down is billed as any other.
pub(super) fn continue_run(state: &mut State, instance: &mut Instance, at: TimestampMs) {
    let overrun = state
        .overruns
        .get(&instance.id)
        .filter(|overrun| at < overrun.until);
    let is_executing = instance.is_up() && !instance.is_paused() && !instance.is_off_without_room();
    let is_billed = (is_executing || overrun.is_some()) && !instance.is_held_asleep();
    let resource = overrun.map_or(&instance.instance_type, |overrun| &overrun.resource);
    let run = usage::next_at(state, instance, (instance.id.into(), resource), at);
    if let Some(run) = run.filter(|_| is_billed && !is_limited(state, instance)) {
        instance.runs = run.run;
        usage::add(state, run);
    }
}

/// Opens or closes the runs of the time asleep and of the saved memory.
pub(super) fn meter(state: &mut State, instance: &Instance, at: TimestampMs, why: EndReason) {
    let saved_mib = instance
        .sleep
        .as_ref()
        .map_or(0, |sleep| sleep.last.saved_mib);
    let asleep_resource = format!("{RESOURCE_PREFIX}{}", instance.instance_type);
    // After a stop, only the journal opens runs, and only within the overrun, which ends them.
    let overrun = state
        .overruns
        .get(&instance.id)
        .filter(|overrun| at < overrun.until);
    let has_woken_in_overrun = why == EndReason::Woke && overrun.is_some();
    let may_open = instance.is_up() || has_woken_in_overrun;
    // The time asleep counts as compute, which ends at a hard limit. Saved memory is storage.
    let asleep_size = u64::from(!instance.is_held_asleep());
    for (subject, resource, size) in [
        (
            Subject::Asleep(instance.id),
            asleep_resource.as_str(),
            asleep_size,
        ),
        (Subject::Memory(instance.id), nube_billing::DISK, saved_mib),
    ] {
        if !instance.has_sleep_runs() || why == EndReason::HostLost || size == 0 {
            usage::close(state, subject, at, why);
        } else if may_open
            && let Some(run) = usage::next_at(state, instance, (subject, resource), at)
        {
            usage::add(state, UsageInterval { size, ..run });
        }
    }
}

/// Charges the rest of the minimum time to an instance whose start has ended during a sleep.
pub(super) fn settle_minimum(state: &mut State, instance: &mut Instance) {
    let last = usage::newest(state, instance.id.into());
    let run = last
        .and_then(|run| usage::next_at(state, instance, (run.subject, &run.resource), state.time));
    let minimum = state
        .prices
        .version_at(state.time)
        .map_or(0, |prices| prices.minimum_seconds);
    let is_owed = |run: &UsageInterval| {
        run.earlier_seconds.is_some() && run.short_of(minimum, state.time) > 0
    };
    if let Some(mut run) = run.filter(|run| is_owed(run) && !is_limited(state, instance)) {
        run.close(state.time, state.index, EndReason::Stopped);
        instance.runs = run.run;
        usage::add(state, run);
    }
}
