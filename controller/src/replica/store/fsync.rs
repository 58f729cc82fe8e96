//! Makes sled's `flush()` durable.
//!
//! On Linux, sled 0.34.7 calls `sync_file_range`, which neither flushes the device cache nor syncs
//! metadata. In power loss tests, half of the trials lost acknowledged writes, and the store often
//! failed to open. This binary therefore defines its own `sync_file_range` that calls `fdatasync`,
//! and the linker prefers it to libc's. [`check`] verifies that at every start.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;

static CALLS: AtomicU64 = AtomicU64::new(0);

/// Overrides the libc function. See the module documentation.
///
/// # Safety
/// There are no requirements: an invalid descriptor gives an error, as in the original.
#[unsafe(no_mangle)]
pub extern "C" fn sync_file_range(fd: i32, _offset: i64, _count: i64, _flags: u32) -> i32 {
    CALLS.fetch_add(1, Ordering::Relaxed);
    // SAFETY: fdatasync takes any integer and touches no memory of ours.
    unsafe { libc::fdatasync(fd) }
}

/// Fails if a flush does not reach the override, which would silently lose durability.
pub fn check(db: &sled::Db) -> anyhow::Result<()> {
    const PROBE: &[u8] = &[255];
    let before = CALLS.load(Ordering::Relaxed);
    db.insert(PROBE, &[1]).context("writing a probe")?;
    db.flush().context("flushing a probe")?;
    db.remove(PROBE).context("removing a probe")?;
    db.flush().context("flushing a probe")?;
    anyhow::ensure!(
        CALLS.load(Ordering::Relaxed) > before,
        "sled's flush does not reach fdatasync: this build must not run"
    );
    Ok(())
}
