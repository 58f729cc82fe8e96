//! Stops the VMs that should hand their devices on: those that are idle, and those whose turn is over
//! while another waits. Each is warned first, and goes on if the cause ends meanwhile.

mod awaited;

use nube_types::TimestampMs;
use nube_types::limits::DEVICE_WARNING_MS;

pub use self::awaited::expected_hosts;
use super::grant;
use crate::cluster::event::Note;
use crate::cluster::problem;
use crate::compute::instance::{self, power};
use crate::{Instance, InstanceState, Reason, State};

/// Returns after how many idle seconds a VM with devices is warned: its type's time or its owner's.
pub fn idle_seconds(instance: &Instance) -> Option<u32> {
    let owner_idle_s = instance
        .sleep_policy()
        .and_then(|policy| policy.after_seconds);
    instance
        .device_need()?
        .idle_s
        .into_iter()
        .chain(owner_idle_s)
        .min()
}

/// Returns the length of the warning, which is at most half of the turn or the idle time.
fn warning_ms(seconds: u32) -> u64 {
    DEVICE_WARNING_MS.min(u64::from(seconds) * 1000 / 2)
}

pub(crate) fn advance(state: &mut State) {
    let holders = state
        .derived
        .device_holders
        .iter()
        .filter_map(|(_, id)| state.instances.get(id));
    let holders = Vec::from_iter(holders.cloned());
    if holders.is_empty() {
        return;
    }
    let awaited = awaited::holders(state);
    for holder in holders {
        let Some((room, need)) = holder.room.as_ref().zip(holder.device_need()) else {
            continue;
        };
        let is_awaited = awaited.contains(&holder.id);
        let held_ms = state.time.since_ms(room.granted_at);
        let ended_turn = need.turn_s.filter(|turn_s| {
            is_awaited && held_ms + warning_ms(*turn_s) >= u64::from(*turn_s) * 1000
        });
        let is_idle = holder
            .sleep
            .as_ref()
            .is_some_and(|sleep| sleep.last.is_idle);
        let has_failed = is_awaited && holder.state == InstanceState::Failed;

        if has_failed {
            grant::vacate(state, holder);
        } else if let Some(turn_s) = ended_turn {
            // A VM that is starting again keeps the warning that it has had.
            if holder.is_up() {
                warn_or_stop(state, holder, warning_ms(turn_s), Reason::TurnOver);
            }
        } else if let Some(idle_s) = idle_seconds(&holder).filter(|_| is_idle) {
            warn_or_stop(state, holder, warning_ms(idle_s), Reason::IdleWithDevice);
        } else if room.stops_at.is_some() {
            set_stop(state, holder, None);
        }
    }
}

fn set_stop(state: &mut State, mut holder: Instance, at: Option<TimestampMs>) {
    holder.room.get_or_insert_default().stops_at = at;
    instance::store(state, holder);
}

fn warn_or_stop(state: &mut State, holder: Instance, warning_ms: u64, reason: Reason<'_>) {
    match holder.room.as_ref().and_then(|room| room.stops_at) {
        Some(at) if at <= state.time => power::stop(state, holder, false, reason.to_string()),
        Some(_) => {}
        None => {
            let why = match reason {
                Reason::TurnOver => "its turn at its device ends, and another server waits",
                _ => "it is idle, and has a device",
            };
            let cause = format!(
                "it is shut down in {} s, because {why}; save your work",
                warning_ms / 1000
            );
            let note = Note::of_instance("instance.state", state, holder.project, holder.id);
            state.notes.push(note.detail(&cause));
            problem::record_incident(
                state,
                holder.project,
                format!("turn of {}", holder.name),
                cause,
            );
            set_stop(state, holder, Some(TimestampMs(state.time.0 + warning_ms)));
        }
    }
}
