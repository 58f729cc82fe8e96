//! This controller as a replica: proposals, the applied state, its store, the clock and the peers.

pub mod clock;
pub mod peer;
pub mod propose;
pub mod replay;
pub mod state_machine;
pub mod store;
pub mod view;
pub mod watch;
