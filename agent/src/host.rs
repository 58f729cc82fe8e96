//! The parts of a host: processes, network namespaces, taps, packet rules, cgroups and
//! uids. Each file wraps one facility of the kernel in operations that can be repeated
//! safely. None of them knows what instances should do, or talks to a controller.
//!
//! ```text
//!  driver/qemu ─► port ─► namespace, link, tap, veth, firewall, wireguard
//!              ─► cgroup, process, uid, durable, settled
//!  main        ─► accelerator (kvm), fingerprint, testbed, clean
//! ```

pub mod accelerator;
pub mod cgroup;
pub mod changes;
pub mod clock;
pub mod copy;
pub mod durable;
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

/// State behind a lock is whole after any panic: each change is one call.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
