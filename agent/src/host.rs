//! Idempotent wrappers for the host's kernel facilities: processes, network namespaces, taps,
//! nftables, cgroups and uids. They know nothing about desired state or controllers.

pub mod accelerator;
pub mod cgroup;
pub mod changes;
pub mod clock;
pub mod copy;
pub mod fingerprint;
mod kvm;
pub mod link;
pub mod namespace;
pub mod nft;
pub mod process;
pub mod settled;
pub mod tap;
pub mod tcp_probe;
pub mod tool;
pub mod uid;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: each change is a single call, so a panic leaves the state consistent.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
