//! Communication with other controllers: Raft messages, snapshots and forwarded commands.

pub mod directory;
pub mod forward;
pub mod transport;
pub mod versions;
