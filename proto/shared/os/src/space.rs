//! The free space of a file system, and when it is too little.

/// Below this share, a large disk leaves its operator a few days.
const LOW_PERCENT: u64 = 5;
/// A small disk is low below this size instead, unless that is more than [`SMALL_DISK_PERCENT`].
const LOW_MIB: u64 = 2_048;
const SMALL_DISK_PERCENT: u64 = 25;
/// Below this size, one more guest or image could fill the disk.
const FULL_MIB: u64 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub free_mib: u64,
    pub size_mib: u64,
}

impl Space {
    /// Takes the counts of blocks that `statvfs` reports.
    pub fn from_blocks(free: u64, all: u64, block_bytes: u64) -> Self {
        Self {
            free_mib: free.saturating_mul(block_bytes) >> 20,
            size_mib: all.saturating_mul(block_bytes) >> 20,
        }
    }

    fn share_mib(self, percent: u64) -> u64 {
        self.size_mib.saturating_mul(percent) / 100
    }

    pub fn is_low(self) -> bool {
        let of_small_disk = LOW_MIB.min(self.share_mib(SMALL_DISK_PERCENT));
        self.free_mib < self.share_mib(LOW_PERCENT).max(of_small_disk)
    }

    pub fn is_full(self) -> bool {
        self.is_low() && self.free_mib < FULL_MIB
    }

    /// Describes a shortage. The text omits the free space, so that it changes seldom.
    pub fn shortage(self) -> Option<String> {
        let level = match (self.is_full(), self.is_low()) {
            (true, _) => "full",
            (false, true) => "nearly full",
            (false, false) => return None,
        };
        let size_gib = self.size_mib.div_ceil(1024);
        Some(format!("its disk of {size_gib} GiB is {level}"))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_limits_follow_the_size_of_the_disk() {
        for (size_mib, free_mib, expected) in [
            (1_000_000, 50_000, (false, false)),
            (1_000_000, 49_999, (true, false)),
            (20_000, 2_047, (true, false)),
            (4_000, 1_000, (false, false)),
            (4_000, 127, (true, true)),
            (256, 100, (false, false)),
            (0, 0, (false, false)),
        ] {
            let space = Space { free_mib, size_mib };
            assert_eq!((space.is_low(), space.is_full()), expected, "{space:?}");
        }
    }
}
