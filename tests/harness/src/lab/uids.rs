//! Reserves the uids of a lab's guests. An agent kills every process with the uid of an instance
//! that it removes, so labs that run at the same time must not share one.

use std::fs::{File, TryLockError};

/// Matches the uid range that `bootstrap` assigns to each host.
pub(super) const UIDS_PER_HOST: u32 = 4_096;
/// Above the uids that `cloudctl up` assigns.
const UIDS_FROM: u32 = 500_000_000;
/// Each lab has uids for as many hosts as a plan can name.
const UIDS_PER_LAB: u32 = UIDS_PER_HOST << u8::BITS;
const RANGES: u32 = 256;

/// A range of uids, which no other lab takes until this value is dropped.
pub(super) struct ReservedUids {
    pub first: u32,
    _lock: File,
}

impl ReservedUids {
    pub fn take() -> anyhow::Result<Self> {
        // A random start avoids the range of a killed lab, whose guests a later test removes.
        Self::take_from(rand::random_range(0..RANGES))
    }

    fn take_from(start: u32) -> anyhow::Result<Self> {
        for range in (start..RANGES).chain(0..start) {
            let lock = File::create(std::env::temp_dir().join(format!("nube-uids-{range}.lock")))?;
            match lock.try_lock() {
                Ok(()) => {
                    let first = UIDS_FROM + range * UIDS_PER_LAB;
                    return Ok(Self { first, _lock: lock });
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error.into()),
            }
        }
        anyhow::bail!("no range of uids is free")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_labs_share_no_uid() -> anyhow::Result<()> {
        let one = ReservedUids::take_from(0)?;
        let other = ReservedUids::take_from(0)?;
        assert!(one.first.abs_diff(other.first) >= UIDS_PER_LAB);
        Ok(())
    }
}
