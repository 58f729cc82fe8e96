//! What the tests check on a host, by subject.

pub mod apt;
pub mod catalog;
pub mod containers;
pub mod data_disk;
pub mod device;
pub mod firewall;
pub mod guests;
pub mod hardening;
pub mod init;
pub mod join;
pub mod moves;
pub mod neighbor;
pub mod power;
pub mod proof;
pub mod sleep;
pub mod upkeep;
pub mod uplink;
