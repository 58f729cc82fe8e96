//! Tests of the control plane for the cluster's controllers, hosts, events and operations.

pub mod abuse;
pub mod bug_report;
pub mod cluster_backup;
pub mod greedy;
pub mod leader_kills;
pub mod membership;
pub mod partitions;
pub mod renewal;
pub mod rotation;
pub mod scheduled_backup;
pub mod shares;
pub mod upkeep;
pub mod watch;
