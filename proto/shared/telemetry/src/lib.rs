//! Telemetry for all Nube processes: log lines on standard error (`log`), spans for an OTLP
//! collector (`trace`), and Prometheus metrics over plain HTTP (`endpoint`). `process` has the
//! metrics of the process itself, and `writer` helps to write all others.
//!
//! Tenant names, secrets and untrusted text never become labels.

pub mod endpoint;
pub mod log;
pub mod names;
pub mod process;
pub mod trace;
pub mod writer;

/// Re-exported so that all crates use the same version.
pub use prometheus_client;
