//! Tests of the control plane with real processes, one module per guarantee. They need root.

mod api_table;
mod billing;
mod changes;
mod cluster;
mod compute;
mod identity;
mod inputs;
mod receiver;
mod storage;
