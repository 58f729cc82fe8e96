//! The shell of a controller: everything with a clock, a socket or a disk. It
//! decides nothing about instances: it checks, asks the pure rooms, proposes,
//! and shows what was committed.
//!
//! Reading order: `server` (what is put together), `authorise` (who may call
//! what), `api` (tenants), `propose`
//! (the one way in), `machine` (what an entry meets), `view` (what reads see),
//! `agents` (hosts), `reconcile` (the leader's loops), `peer` (other replicas).

pub mod agents;
pub mod api;
pub mod auth;
pub mod config;
pub mod context;
#[cfg(test)]
mod fixture;
pub mod images;
pub mod metrics;
pub mod placement;
pub mod reconcile;
pub mod replica;
pub mod server;
pub mod setup;
pub mod wire;
