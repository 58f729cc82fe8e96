//! End-to-end tests with real guests, one module per capability. They need root and the
//! images that `tests/run` builds.

mod bad_input;
mod billing;
mod cluster;
mod compute;
mod network;
mod randomized;
mod scenario;
mod site;
mod storage;
mod together;
