//! Sizes a group for its CPU target. Measurements stay outside the log: the leader proposes only
//! the resulting size.

use std::collections::VecDeque;

use minicbor::{Decode, Encode};
use nube_types::{ScalingGroupId, TimestampMs};

use super::{ScalingGroup, store};
use crate::cluster::event::Note;
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;

/// Use that exceeds the target by less than this fraction (1/n) adds no member.
const TOLERANCE_PART: u64 = 10;
/// Saturated members measure slightly below 100%.
const TOLERATED_MAX: u64 = 95;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct AutoscaleGroup {
    #[n(0)]
    pub id: ScalingGroupId,
    /// The command is ignored if the group's `scaled_at` differs, so that an owner's change wins.
    #[n(1)]
    pub scaled_at: TimestampMs,
    #[n(2)]
    pub desired: u32,
    /// The measured load, which the event shows.
    #[n(3)]
    pub cpu_percent: u32,
}

/// The average over a group's healthy members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    pub members: u32,
    pub cpu_percent: u32,
}

/// A group's recent measurements, in the leader's memory.
#[derive(Debug, Default)]
pub struct Window {
    samples: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    at: TimestampMs,
    load: Load,
    /// New members took load that was not measured.
    is_partial: bool,
}

/// Returns whether less than the group's cooldown has passed since this time.
fn is_cooling(group: &ScalingGroup, since: TimestampMs, now: TimestampMs) -> bool {
    now.since_ms(since) < u64::from(group.policy.cooldown_s) * 1000
}

/// Returns the number of members at which a sample's load would meet the CPU target, within the
/// group's range. With `is_tolerant`, a load slightly above the target needs no further member.
fn members_needed(group: &ScalingGroup, sample: &Sample, is_tolerant: bool) -> u32 {
    let target = u64::from(group.policy.cpu_target_percent);
    let members = u64::from(sample.load.members);
    let percent = u64::from(sample.load.cpu_percent);
    let mut needed = (members * percent).div_ceil(target);
    if is_tolerant && percent <= TOLERATED_MAX.min(target + target / TOLERANCE_PART) {
        needed = needed.min(members);
    }
    // An empty group has no load that would make it grow again.
    let needed = u32::try_from(needed).unwrap_or(u32::MAX).max(1);
    needed.max(group.policy.min).min(group.policy.max)
}

impl Window {
    /// Adds a measurement, or starts over if `load` is `None`. The group grows after two high
    /// measurements in a row, and shrinks only after a whole cooldown of low ones.
    pub fn observe(
        &mut self,
        group: &ScalingGroup,
        now: TimestampMs,
        load: Option<Load>,
    ) -> Option<AutoscaleGroup> {
        let has_target = group.policy.cpu_target_percent > 0;
        let Some(load) = load.filter(|_| has_target) else {
            self.samples.clear();
            return None;
        };
        self.samples.push_back(Sample {
            at: now,
            load,
            is_partial: group.counts.starting > 0,
        });
        // The window keeps at least two samples, and at most one that is older than the cooldown.
        while self.samples.len() > 2 && !is_cooling(group, self.samples[1].at, now) {
            self.samples.pop_front();
        }
        let last_two = self.samples.iter().rev().take(2);
        let size_to_grow_to = last_two
            .map(|sample| members_needed(group, sample, true))
            .min()?;
        let size_to_shrink_to = self
            .samples
            .iter()
            .map(|sample| members_needed(group, sample, false))
            .max()?;
        let spans_cooldown = !is_cooling(group, self.samples[0].at, now);
        let is_complete = spans_cooldown && self.samples.iter().all(|sample| !sample.is_partial);
        let desired = match group.desired {
            _ if self.samples.len() < 2 || is_cooling(group, group.scaled_at, now) => return None,
            desired if size_to_grow_to > desired => size_to_grow_to,
            desired if size_to_shrink_to < desired && is_complete => size_to_shrink_to,
            _ => return None,
        };
        Some(AutoscaleGroup {
            id: group.id,
            scaled_at: group.scaled_at,
            desired,
            cpu_percent: load.cpu_percent,
        })
    }
}

pub(crate) fn apply(state: &mut State, command: &AutoscaleGroup) -> Result<Outcome, Refusal> {
    let mut group = resource::get::<ScalingGroup>(state, &command.id)?.clone();
    let policy = group.policy;
    let from = group.desired;
    let to = command.desired.max(policy.min).min(policy.max);
    let used = command.cpu_percent;
    let target = policy.cpu_target_percent;
    if target > 0 && group.scaled_at == command.scaled_at && to != from {
        let note = Note::about::<ScalingGroup>("scaling_group.scale", state, &group.id);
        let detail = format!("{from} to {to}: CPU at {used}%, target {target}%");
        state
            .notes
            .push(note.in_project(group.project).detail(detail));
        group.desired = to;
        group.scaled_at = state.time;
        store(state, group);
    }
    Ok(Outcome::Done)
}
