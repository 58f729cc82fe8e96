//! Fuzz targets for every parser of external input, each a plain function over bytes.
//!
//! A panic is a bug: no input may crash a process, and a log entry that crashes one replica crashes
//! all of them.
//!
//! `tests/replay.rs` runs each file in `corpus/<target>/` and thousands of seeded mutations in CI.
//! `cargo xtask fuzz [TARGET] [--minutes N]` runs libFuzzer with coverage feedback.
//!
//! Add a crashing input to the corpus together with its fix. To regenerate the seeds from real
//! encodings, run `UPDATE_CORPUS=1 cargo test -p nube-fuzz --test replay`.

pub mod cbor;
pub mod disk;
pub mod grpc;
pub mod guest;
pub mod log;
pub mod mutate;
pub mod seeds;
pub mod service;
pub mod text;

pub type Target = fn(&[u8]);

pub const TARGETS: &[(&str, Target)] = &[
    ("log_record", log::record),
    ("snapshot", log::snapshot),
    ("envelope", log::envelope),
    ("apply", log::apply),
    ("outcome", log::outcome),
    ("peer", log::peer),
    ("grpc", grpc::message),
    ("backup", grpc::backup),
    ("config", text::config),
    ("join_token", text::join_token),
    ("ssh_key", text::ssh_key),
    ("option", text::option),
    ("seed", guest::seed),
    ("qmp", guest::qmp),
    ("metadata", service::metadata),
    ("addresses", service::addresses),
    ("names", service::names),
    ("disk", disk::disk),
];

pub fn target(name: &str) -> Option<Target> {
    let found = TARGETS.iter().find(|(known, _)| *known == name);
    found.map(|(_, target)| *target)
}
