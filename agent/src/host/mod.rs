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
pub mod clean;
pub mod clock;
pub mod copy;
pub mod durable;
pub mod fingerprint;
pub mod firewall;
pub mod knock;
mod kvm;
pub mod link;
pub mod namespace;
pub mod network;
pub mod nft;
pub mod port;
pub mod process;
#[cfg(test)]
pub mod scratch;
pub mod settled;
pub mod tap;
pub mod testbed;
mod tool;
pub mod uid;
pub mod veth;
pub mod wireguard;
