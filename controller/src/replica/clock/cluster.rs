//! The cluster clock: replicated time that advances with the leader's monotonic clock and is slewed
//! towards the time that a quorum of wall clocks agrees on (D4). All clock readings are arguments,
//! so the simulator runs the same code.
//!
//! ```text
//!  wall clocks of voters ─ sample ─► agreement of a quorum ─┐ pull: 500 ms per second
//!  newest committed entry ─ observe ─► anchor ── now(mono) ◄┘
//! ```
//!
//! - Clocks *agree* when they are within [`AGREE_MS`], and a majority of the voters must. A single
//!   clock that jumps, drifts or stops has no effect. Without a majority, only the monotonic clock
//!   advances time.
//! - Only recent samples ([`FRESH_MS`]) steer time. Otherwise an old sample of a clock that has
//!   since been corrected could agree with one that now has the same error, although a majority was
//!   correct throughout.
//! - Slewing keeps the rate between 0.5 and 1.5, which bounds the error of a bill.
//! - One forward step to the quorum's time is allowed, when a process first leads, because time did
//!   not advance while the whole cluster was down.

use std::collections::BTreeMap;

use nube_state::State;
use nube_types::TimestampMs;

/// Clocks within this distance agree. A larger value trusts a worse clock. A smaller one makes a
/// slow network look like disagreement.
pub const AGREE_MS: i64 = 500;
/// Slew per second of monotonic time. A larger value distorts bills more while the clocks are
/// corrected. A smaller one converges more slowly.
pub const PULL_MS_PER_SECOND: u64 = 500;
/// Samples with a longer round trip are too imprecise and are dropped.
pub const ROUND_TRIP_MS_MAX: u64 = 500;
/// How long a sample is used for comparisons: a few of a follower's sampling rounds.
pub const SAMPLE_LIFE_MS: u64 = 15_000;
/// How long a sample steers time. A larger value trusts a clock longer after it has changed. It
/// must cover a leader's round and its timeout, or slewing is interrupted.
pub const FRESH_MS: u64 = 2_000;
/// Smaller gaps after a restart are slewed instead of stepped.
pub const STEP_MS_MIN: i64 = 5_000;
/// How far a follower's estimate may be ahead of the newest entry: a tick, an election and a margin
/// for clock drift.
const FOLLOWER_AHEAD_MS_MAX: u64 = 5_000;

/// The members whose wall clocks to sample: the voters.
///
/// A new member that no leader has contacted yet knows no voters, and uses the members from its
/// join response. If it was removed in the meantime, their rejection is its only way to learn that
/// and exit.
pub fn whom_to_ask(voters: &[u64], from_join: &[u64]) -> Vec<u64> {
    let asked = if voters.is_empty() { from_join } else { voters };
    asked.to_vec()
}

/// One reading of a member's wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// The member's wall clock minus the local monotonic clock, at the middle of the round trip.
    pub offset_ms: i64,
    /// Local monotonic time of the response.
    pub taken_ms: u64,
    /// Zero for the local clock.
    pub round_trip_ms: u64,
}

impl Sample {
    /// `asked_ms` and `answered_ms` are the monotonic times of the request and the response.
    pub fn new(wall: TimestampMs, asked_ms: u64, answered_ms: u64) -> Self {
        let round_trip_ms = answered_ms.saturating_sub(asked_ms);
        let middle_ms = asked_ms.saturating_add(round_trip_ms / 2);
        Self {
            offset_ms: signed(wall.0).saturating_sub(signed(middle_ms)),
            taken_ms: answered_ms,
            round_trip_ms,
        }
    }

    /// Returns the monotonic time at which the sample expires, if samples live for `life_ms`.
    fn ends_ms(&self, life_ms: u64) -> u64 {
        self.taken_ms.saturating_add(life_ms)
    }
}

/// The time that a majority of the clocks agrees on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Agreement {
    /// Median of the agreeing wall clocks, minus the local monotonic clock.
    pub offset_ms: i64,
    /// Number of agreeing clocks.
    pub members: usize,
    /// When the oldest of its samples expires.
    pub until_ms: u64,
}

/// What [`ClusterClock::steer`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Steered {
    /// No majority agrees, so only the monotonic clock is used.
    Free,
    /// Slewing. The value is how many milliseconds time is behind the majority.
    Pulled(i64),
    /// Stepped forward by this many milliseconds.
    Stepped(i64),
}

/// A slew in progress. It closes `gap_ms`, and stops at the monotonic time `until_ms`.
#[derive(Debug, Clone, Copy)]
struct Pull {
    gap_ms: i64,
    until_ms: u64,
}

#[derive(Debug, Clone)]
pub struct ClusterClock {
    samples: BTreeMap<u64, Sample>,
    /// A monotonic instant, and the replicated time at that instant.
    anchor: (u64, u64),
    pull: Option<Pull>,
    /// From all valid samples. Used to compare individual clocks.
    agreement: Option<Agreement>,
    /// From fresh samples only. Used to steer.
    guide: Option<Agreement>,
    /// The one forward step of this process is still available.
    may_step: bool,
    leading: bool,
    is_set: bool,
}

impl ClusterClock {
    /// Starts from the time of the newest known entry, which is zero in a new cluster.
    pub fn new(mono_ms: u64, replicated: TimestampMs) -> Self {
        Self {
            samples: BTreeMap::new(),
            anchor: (mono_ms, replicated.0),
            pull: None,
            agreement: None,
            guide: None,
            may_step: true,
            leading: false,
            is_set: replicated.0 > 0,
        }
    }

    /// Time for the next entry. Never smaller than at an earlier instant while this
    /// member leads.
    pub fn now(&self, mono_ms: u64) -> TimestampMs {
        let elapsed_ms = mono_ms.saturating_sub(self.anchor.0);
        let free = self.anchor.1.saturating_add(elapsed_ms);
        let pulled = self.pull.map_or(0, |pull| {
            let pulling_ms = elapsed_ms.min(pull.until_ms.saturating_sub(self.anchor.0));
            // The slew is limited to `PULL_MS_PER_SECOND`, pro rata for part of a second.
            let most = signed(pulling_ms / 1_000 * PULL_MS_PER_SECOND)
                + signed(pulling_ms % 1_000 * PULL_MS_PER_SECOND / 1_000);
            pull.gap_ms.clamp(-most, most)
        });
        TimestampMs(free.saturating_add_signed(pulled))
    }

    /// False in a new cluster until a quorum of clocks has agreed. The first entry must wait for
    /// it.
    pub fn is_set(&self) -> bool {
        self.is_set
    }

    /// The timestamp for the entry after this state. The first one after a restore decides how much
    /// has passed since the backup, so it has none until a quorum of clocks agrees.
    pub fn stamp(&self, mono_ms: u64, state: &State) -> Option<TimestampMs> {
        let now = self.now(mono_ms);
        if state.cluster.and_then(|cluster| cluster.restored_at) != Some(state.index) {
            return Some(now);
        }
        let agreed = self.guide.filter(|guide| mono_ms < guide.until_ms)?;
        Some(now.max(TimestampMs(mono_ms.saturating_add_signed(agreed.offset_ms))))
    }

    /// Records a sample, unless its round trip was too slow.
    pub fn sample(&mut self, member: u64, sample: Sample) {
        if sample.round_trip_ms <= ROUND_TRIP_MS_MAX {
            self.samples.insert(member, sample);
        }
    }

    /// Records the timestamp of an applied entry. The clock jumps forward to it if it is later than
    /// the estimate. Only a follower also jumps back, if its estimate has run far ahead.
    pub fn observe(&mut self, mono_ms: u64, replicated: TimestampMs) {
        let guess = self.now(mono_ms).0;
        let far_ahead = guess.saturating_sub(replicated.0) > FOLLOWER_AHEAD_MS_MAX;
        self.is_set |= replicated.0 > 0;
        if replicated.0 > guess || (far_ahead && !self.leading && replicated.0 > 0) {
            self.anchor = (mono_ms, replicated.0);
            self.aim();
        }
    }

    /// Reevaluates the samples. Call it about once a second, and on every change of leadership.
    pub fn steer(&mut self, mono_ms: u64, voters: &[u64], leading: bool) -> Steered {
        self.anchor = (mono_ms, self.now(mono_ms).0);
        self.leading = leading;
        let agreed = |life_ms| agreement(&self.samples, voters, mono_ms, life_ms);
        (self.agreement, self.guide) = (agreed(SAMPLE_LIFE_MS), agreed(FRESH_MS));
        self.aim();
        let Some(pull) = self.pull else {
            return Steered::Free;
        };
        // Only the leader may step, and only the first time that it leads with an agreement.
        if !leading {
            return Steered::Pulled(pull.gap_ms);
        }
        let first = std::mem::take(&mut self.may_step) || !self.is_set;
        self.is_set = true;
        if first && pull.gap_ms >= STEP_MS_MIN {
            self.anchor.1 = self.anchor.1.saturating_add_signed(pull.gap_ms);
            self.aim();
            return Steered::Stepped(pull.gap_ms);
        }
        Steered::Pulled(pull.gap_ms)
    }

    /// Recomputes the slew from the gap between the anchor and the majority's time.
    fn aim(&mut self) {
        let (mono_ms, time_ms) = self.anchor;
        self.pull = self.guide.map(|agreement| {
            let wall_ms = agreement.offset_ms.saturating_add(signed(mono_ms));
            Pull {
                gap_ms: wall_ms.saturating_sub(signed(time_ms)),
                until_ms: agreement.until_ms,
            }
        });
    }

    /// The majority's time, if its samples are still valid.
    pub fn agreement(&self, mono_ms: u64) -> Option<Agreement> {
        self.agreement
            .filter(|agreement| mono_ms < agreement.until_ms)
    }

    /// How far a member's wall clock is from the majority's; positive: ahead.
    pub fn error_ms(&self, member: u64, mono_ms: u64) -> Option<i64> {
        let sample = self.samples.get(&member);
        let sample = sample.filter(|sample| mono_ms < sample.ends_ms(SAMPLE_LIFE_MS))?;
        let agreement = self.agreement(mono_ms)?;
        Some(sample.offset_ms.saturating_sub(agreement.offset_ms))
    }
}

/// The largest group of clocks within [`AGREE_MS`], if it is a majority of the voters. A tie goes
/// to the tighter group. Samples are valid for `life_ms`.
fn agreement(
    samples: &BTreeMap<u64, Sample>,
    voters: &[u64],
    mono_ms: u64,
    life_ms: u64,
) -> Option<Agreement> {
    let valid = voters.iter().filter_map(|id| samples.get(id));
    let mut valid: Vec<&Sample> = valid
        .filter(|sample| mono_ms < sample.ends_ms(life_ms))
        .collect();
    valid.sort_by_key(|sample| sample.offset_ms);
    let spread = |group: &&[&Sample]| {
        let (first, last) = (group[0].offset_ms, group[group.len() - 1].offset_ms);
        last.saturating_sub(first)
    };
    let quorum = voters.len() / 2 + 1;
    let group = (quorum..=valid.len()).rev().find_map(|size| {
        let groups = valid.windows(size);
        let agreeing = groups.filter(|group| spread(group) <= AGREE_MS);
        agreeing.min_by_key(spread)
    })?;
    // The median lies between the two middle samples, which are the same in a group of odd size.
    let low = group[(group.len() - 1) / 2].offset_ms;
    let high = group[group.len() / 2].offset_ms;
    Some(Agreement {
        offset_ms: low.saturating_add(high.saturating_sub(low) / 2),
        members: group.len(),
        until_ms: group.iter().map(|sample| sample.ends_ms(life_ms)).min()?,
    })
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod test;
