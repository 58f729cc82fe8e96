//! The agent: makes one host look like the leader's wishes.
//!
//! ```text
//! controllers ─► session ─► reconciler ─► plan (pure) ─► driver ─► host
//!                   ▲            │  ▲                        │
//!                   └── report ◄─┘  └──────── ends, results ◄┘
//! ```
//!
//! A library, so that the simulator runs what decides: `session::hub` and
//! `reconciler::core`, both without I/O. `run` puts the parts together.

#![deny(unsafe_op_in_unsafe_fn)]

pub mod args;
pub mod config;
pub mod driver;
pub mod error;
mod exporter;
pub mod guest;
pub mod halt;
pub mod health;
pub mod host;
pub mod image;
pub mod log;
pub mod metrics;
pub mod network;
pub mod reconciler;
pub mod run;
pub mod runtime;
pub mod sandbox;
pub mod session;
pub mod stream;
