//! Makes the billed seconds of many short wakes add up to the time awake. A run's ends are rounded
//! down, so a wake within one second is free, and one across its end costs a whole second. The
//! difference is carried, and moves a later wake or sleep back by a second.

use nube_types::{InstanceId, TimestampMs};

use super::Sleep;
use crate::State;
use crate::billing::usage;
use crate::cluster::version;

const SECOND_MS: u64 = 1_000;
/// Rounding alone never carries more. A larger difference has another cause, such as a sealed month.
const CARRIED_MS_MAX: i64 = 2_000;

/// Returns the time at which the ledger records the sleep or wake in `sleep.last`. The one before it
/// was at `previous_at_ms`.
pub(super) fn billed_time(
    state: &State,
    id: InstanceId,
    sleep: &mut Sleep,
    previous_at_ms: u64,
) -> TimestampMs {
    let at = TimestampMs(sleep.last.at_ms);
    let second_earlier = TimestampMs(at.0.saturating_sub(SECOND_MS));
    let carried_ms = sleep.unbilled_ms.unwrap_or_default();
    if !sleep.last.is_asleep {
        let is_underbilled = carried_ms >= SECOND_MS.cast_signed();
        return if is_underbilled { second_earlier } else { at };
    }
    let run_after_sleep = usage::newest(state, id.into())
        .filter(|run| run.is_open() && run.earlier_seconds.is_some())
        .filter(|_| version::current(state) >= version::V4);
    let Some(run) = run_after_sleep else {
        return at;
    };
    let awake_ms = at.0.saturating_sub(previous_at_ms).cast_signed();
    let unbilled_until = |end| carried_ms + awake_ms - (run.seconds(end) * SECOND_MS).cast_signed();
    let is_overbilled = unbilled_until(at) <= -SECOND_MS.cast_signed();
    let end = match is_overbilled {
        true => second_earlier.max(run.start),
        false => at,
    };
    sleep.unbilled_ms = Some(unbilled_until(end).clamp(-CARRIED_MS_MAX, CARRIED_MS_MAX));
    end
}
