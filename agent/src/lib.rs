//! The agent: reconciles one host with the leader's desired state.
//!
//! ```text
//! controllers ─► session ─► reconciler ─► plan (pure) ─► driver ─► host
//!                   ▲            │  ▲                        │
//!                   └── report ◄─┘  └──────── ends, results ◄┘
//! ```
//!
//! It is a library so that the simulator can run `session::hub`, `reconciler::core` and
//! `storage::core`, which make the decisions and do no I/O. `run` wires the parts together.

#![deny(unsafe_op_in_unsafe_fn)]

pub mod args;
pub mod config;
mod discs;
pub mod driver;
pub mod error;
mod exporter;
mod failure;
pub mod guest;
pub mod halt;
pub mod health;
pub mod host;
pub mod image;
mod keys;
pub mod log;
pub mod metrics;
pub mod network;
pub mod program;
mod proxy;
pub mod reconciler;
pub mod run;
pub mod runtime;
pub mod sandbox;
pub mod session;
pub mod sleep;
pub mod storage;
pub mod stream;
pub mod transfer;
pub mod volume;
mod warm;
