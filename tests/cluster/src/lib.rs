//! Helpers for the control plane tests: `api` connects to controllers with any identity, and `raw`
//! calls any method with any bytes.

pub mod api;
pub mod raw;
