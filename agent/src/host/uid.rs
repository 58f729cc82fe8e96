//! Allocates one uid per instance, so that a compromised QEMU cannot reach the processes, sockets
//! or files of others.

use std::collections::BTreeSet;
use std::ops::Range;

/// Size of one agent's range, more than a host has instances. Agents that share a host get disjoint
/// ranges.
pub const UIDS_PER_HOST: u32 = 4096;

/// Lower uids belong to system and user accounts, whose processes a wrong setting must never turn
/// into instances.
pub const UID_BASE_MIN: u32 = 65_536;

/// The range that begins at `base`, if guests may have it.
pub fn range(base: u32) -> Option<Range<u32>> {
    let end = base.checked_add(UIDS_PER_HOST)?;
    (base >= UID_BASE_MIN).then_some(base..end)
}

/// The last uid of the range is reserved for the snapshot builder's VMs, which run one at a time.
pub fn of_snapshot_builder(base: u32) -> u32 {
    base + UIDS_PER_HOST - 1
}

/// The lowest uid of the range that no record holds.
pub fn lowest_free(uids: Range<u32>, held: &BTreeSet<u32>) -> Option<u32> {
    uids.into_iter().find(|uid| !held.contains(uid))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_lowest_gap_is_taken_and_a_full_range_yields_none() {
        let held = BTreeSet::from([10, 11, 13]);
        assert_eq!(lowest_free(10..20, &held), Some(12));
        assert_eq!(lowest_free(10..12, &held), None);
        assert_eq!(range(1000), None);
        assert_eq!(range(u32::MAX), None);
    }
}
