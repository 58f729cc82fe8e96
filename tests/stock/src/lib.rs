//! Tests Nube's package on stock Debian hosts, with no manual help.
//!
//! Each host is a VM under QEMU's emulator. Its CPU has AMD-V, so the host has a working
//! `/dev/kvm` on any build machine. The tests need root, QEMU, mmdebstrap, a Debian
//! mirror, and the package from `cargo xtask deb --profile ci`.
//!
//! | Variable | Effect |
//! |---|---|
//! | `NUBE_PACKAGE` | Tests this package instead. Give the longer tests a release package, as their suite does. |
//! | `NUBE_STOCK_PAUSE` | Keeps the hosts running after a failure, and prints how to log in. |

pub mod checks;
mod cluster;
mod disk;
pub mod guide;
mod host;
pub mod outside;
mod paths;
mod process;
mod scenario;
mod ticker;

pub use cluster::VM;
pub use disk::Release;
pub use host::{Hardware, Host, Lan};
pub use scenario::Scenario;
