//! Tests of the control plane with real processes, one module per guarantee. They need root.

mod abuse;
mod api_table;
mod backup;
mod billing;
mod catalog;
mod changes;
mod greedy;
mod image_bucket;
mod image_files;
mod inputs;
mod leader_kills;
mod membership;
mod partitions;
mod people;
mod renewal;
mod replace;
mod scaling_group;
mod sessions;
mod shared_images;
mod shares;
mod ssh_keys;
mod tenancy;
mod watch;
