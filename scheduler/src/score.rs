//! Scores: which of the fitting hosts wins. They are integers, so that every controller
//! and every replay computes the same. A score is the sum of its parts, and the parts
//! are kept because dry runs show them.
//!
//! The parts are ranked: each one outweighs the sum of all that follow it.
//!
//! 1. `group`: the host with fewer instances of the same launch wins.
//! 2. `balance` (only for packing, and only while hosts may be opened): a host wins if
//!    the placement strands nothing there, that is, leaves no vCPUs without memory and no
//!    memory without vCPUs (see `balance`).
//! 3. `in_use` (only for packing): a host that holds instances wins over an empty one.
//! 4. The level: how much of vCPUs, memory and disk is free (spreading) or used
//!    (packing), in permille, and the number of instances.
//!
//! Packing "opens" an empty host rather than strand something on a host in use, because
//! it can only keep hosts in balance while it has a choice among several. It opens
//! hosts only while those in use are almost full and few of them have much space (see
//! `Census`). Otherwise a load that cannot be balanced would open every host, and no
//! host would ever become empty again.
//!
//! The level describes a host *before* the placement, and the other parts compare two
//! amounts. So an index can keep hosts sorted by level, and need not score each one for
//! each request (see `index`).

use std::fmt;

use crate::balance::Ratio;
use crate::filter::suits_host;
use crate::model::{Host, Request, Strategy};

/// The largest value for one resource: permille of the host's capacity.
const SCALE: u64 = 1_000;
/// The number of instances decides only where permille are too coarse, for a small
/// guest on a large host. More instances than this do not count.
const INSTANCES_COUNTED_MAX: u32 = 500;
/// The largest possible level: three resources and the number of instances.
const LEVEL_MAX: i64 = 3 * SCALE.cast_signed() + INSTANCES_COUNTED_MAX as i64;
/// Outweighs every level.
const IN_USE: i64 = 10_000;
/// Outweighs `IN_USE` and every level together.
pub(crate) const BALANCE: i64 = 20_000;
/// One more instance of the same launch on a host outweighs all other parts together,
/// so that a launch spreads as far as the hosts allow.
const GROUP_PENALTY: i64 = 100_000;
/// Packing may open hosts for balance while those in use are this full, in percent of
/// their scarcer resource. With 96 a balanced mix fills only 95 % of a fleet, because
/// stranded capacity keeps the hosts in use below the limit for ever. With a lower limit
/// more hosts stay in use after many instances came and went.
const OPENING_PERCENT: u128 = 93;
/// Packing may open hosts only while fewer than one host in this many is roomy. Without
/// this limit the last large guests would find only half full hosts.
const HOSTS_PER_ROOMY: u64 = 50;
/// A host in use is roomy if at least one part in this many of its vCPUs and of its
/// memory is free.
const ROOMY_PART: u64 = 4;

const _: () = assert!(IN_USE > LEVEL_MAX);
const _: () = assert!(BALANCE > IN_USE + LEVEL_MAX);
const _: () = assert!(GROUP_PENALTY > BALANCE + IN_USE + LEVEL_MAX);

/// How full the hosts are that could serve a request if they had the capacity. It
/// decides whether packing may open another host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Census {
    hosts: u64,
    roomy: u64,
    vcpus_used: u128,
    vcpus: u128,
    memory_used_mib: u128,
    memory_mib: u128,
}

impl Census {
    /// Counts the hosts that pass all filters of a request except those for free
    /// capacity.
    pub fn of(hosts: &[Host], request: &Request) -> Self {
        if request.strategy == Strategy::Spread {
            // Only packing uses the census.
            return Self::default();
        }
        let suited = hosts.iter().filter(|host| suits_host(host, request));
        suited.fold(Self::default(), |sum, host| sum.plus(Self::of_host(host)))
    }

    /// Counts a single host. Only hosts in use add capacity, because `may_open_host` is about them.
    pub(crate) fn of_host(host: &Host) -> Self {
        if host.instances == 0 {
            return Self {
                hosts: 1,
                ..Self::default()
            };
        }
        let vcpus = host.vcpus_capacity();
        let vcpus_free = host.vcpus_free();
        let memory_mib = host.memory_total.0;
        let memory_free = host.memory_free().0;
        let roomy = vcpus_free >= vcpus.div_ceil(ROOMY_PART)
            && memory_free >= memory_mib.div_ceil(ROOMY_PART);
        Self {
            hosts: 1,
            roomy: roomy.into(),
            vcpus_used: (vcpus - vcpus_free).into(),
            vcpus: vcpus.into(),
            memory_used_mib: (memory_mib - memory_free).into(),
            memory_mib: memory_mib.into(),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            hosts: self.hosts + other.hosts,
            roomy: self.roomy + other.roomy,
            vcpus_used: self.vcpus_used + other.vcpus_used,
            vcpus: self.vcpus + other.vcpus,
            memory_used_mib: self.memory_used_mib + other.memory_used_mib,
            memory_mib: self.memory_mib + other.memory_mib,
        }
    }

    /// Takes back what `plus` added.
    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            hosts: self.hosts - other.hosts,
            roomy: self.roomy - other.roomy,
            vcpus_used: self.vcpus_used - other.vcpus_used,
            vcpus: self.vcpus - other.vcpus,
            memory_used_mib: self.memory_used_mib - other.memory_used_mib,
            memory_mib: self.memory_mib - other.memory_mib,
        }
    }

    /// Whether packing may open an empty host when the placement would strand something
    /// on all others.
    pub(crate) fn may_open_host(self) -> bool {
        let is_full = |used, capacity| used * 100 >= capacity * OPENING_PERCENT;
        let in_use_full =
            is_full(self.vcpus_used, self.vcpus) || is_full(self.memory_used_mib, self.memory_mib);
        in_use_full && self.roomy * HOSTS_PER_ROOMY < self.hosts
    }
}

/// The parts of a host's score for one request. The largest sum wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Score {
    /// Permille of the vCPUs that are free (spreading) or used (packing).
    pub vcpus: i64,
    /// Permille of the memory that is free (spreading) or used (packing).
    pub memory: i64,
    /// Permille of the disk that is free (spreading) or used (packing).
    pub disk: i64,
    /// Larger with fewer instances on the host (spreading) or with more (packing).
    pub instances: i64,
    /// Above zero if the placement strands nothing. Only for packing, while hosts may
    /// be opened.
    pub balance: i64,
    /// Above zero if the host holds instances already. Only for packing.
    pub in_use: i64,
    /// Below zero for each instance of the same launch on the host.
    pub group: i64,
}

impl Score {
    pub fn total(&self) -> i64 {
        self.level() + self.balance + self.in_use + self.group
    }

    fn level(&self) -> i64 {
        self.vcpus + self.memory + self.disk + self.instances
    }
}

/// Scores a host that has passed every filter.
pub fn score(host: &Host, request: &Request, census: Census) -> Score {
    let parts = parts(host, request.strategy);
    let group = -GROUP_PENALTY * i64::from(host.same_group);
    match request.strategy {
        Strategy::Spread => Score { group, ..parts },
        Strategy::Pack => {
            let ratio = Ratio::of(host);
            let balanced =
                census.may_open_host() && ratio.slack(host).covers(ratio.slack_needed(request));
            Score {
                group,
                balance: if balanced { BALANCE } else { 0 },
                in_use: in_use_part(host.instances > 0),
                ..parts
            }
        }
    }
}

/// The parts that the level consists of; the others are zero.
fn parts(host: &Host, strategy: Strategy) -> Score {
    let vcpus = free_permille(host.vcpus_free(), host.vcpus_capacity());
    let memory = free_permille(host.memory_free().0, host.memory_total.0);
    let disk = free_permille(host.disk_free().0, host.disk_total.0);
    let instances = i64::from(host.instances.min(INSTANCES_COUNTED_MAX));
    let full = SCALE.cast_signed();
    let (vcpus, memory, disk, instances) = match strategy {
        Strategy::Spread => (vcpus, memory, disk, -instances),
        Strategy::Pack => (full - vcpus, full - memory, full - disk, instances),
    };
    Score {
        vcpus,
        memory,
        disk,
        instances,
        ..Score::default()
    }
}

/// The levels of a host for spreading and for packing.
pub(crate) fn levels(host: &Host) -> (i32, i32) {
    let spread = parts(host, Strategy::Spread).level();
    // Packing counts what spreading does not: the used part of each of the three resources.
    let pack = 3 * SCALE.cast_signed() - spread;
    let narrow = |level| i32::try_from(level).expect("a level is within 4,000 of zero");
    (narrow(spread), narrow(pack))
}

pub(crate) fn in_use_part(in_use: bool) -> i64 {
    if in_use { IN_USE } else { 0 }
}

/// How much of the capacity is free in permille, from 0 to `SCALE`. A host without this
/// resource counts as full.
fn free_permille(free: u64, capacity: u64) -> i64 {
    let permille = match free.checked_mul(SCALE) {
        Some(scaled) => scaled.checked_div(capacity).unwrap_or(0),
        // The product overflows 64 bits, so the slower 128-bit division is needed.
        None => {
            let scaled = u128::from(free) * u128::from(SCALE);
            let permille = scaled.checked_div(u128::from(capacity)).unwrap_or(0);
            u64::try_from(permille).unwrap_or(SCALE)
        }
    };
    permille.min(SCALE).cast_signed()
}

impl fmt::Display for Score {
    /// Prints for example `2403 = vcpus 750 + memory 750 + disk 900 + instances 3`,
    /// without the parts that are zero.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.total())?;
        let parts = [
            ("vcpus", self.vcpus),
            ("memory", self.memory),
            ("disk", self.disk),
            ("instances", self.instances),
            ("balance", self.balance),
            ("in_use", self.in_use),
            ("group", self.group),
        ];
        let mut separator = " =";
        for (name, part) in parts.into_iter().filter(|(_, part)| *part != 0) {
            write!(f, "{separator} {name} {part}")?;
            separator = " +";
        }
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn permille_stay_on_their_scale() {
        assert_eq!(free_permille(75, 100), 750);
        assert_eq!(free_permille(0, 100), 0);
        assert_eq!(free_permille(0, 0), 0);
        assert_eq!(free_permille(5, 0), 0);
        assert_eq!(free_permille(u64::MAX, u64::MAX), 1_000);
        assert_eq!(free_permille(u64::MAX / 2, u64::MAX), 499);
        assert_eq!(free_permille(u64::MAX, 1), 1_000);
    }
}
