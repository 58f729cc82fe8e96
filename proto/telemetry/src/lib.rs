//! What every process of the cloud tells about itself: log lines on standard error
//! (`log`), spans for an OTLP collector (`trace`), and metrics for Prometheus over
//! plain HTTP (`endpoint`). The metrics of the process itself are in `process`; `sheet`
//! helps to write all others. The project also calls metrics "figures".
//!
//! Nothing here knows what a controller or an agent does. Names of tenants, secrets and
//! texts from outside never become labels.

pub mod endpoint;
pub mod log;
pub mod names;
pub mod process;
pub mod trace;
pub mod writer;

/// Everybody defines metrics with the version of the library that is used here.
pub use prometheus_client;
