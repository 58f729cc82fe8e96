//! The replicated state machine: the cluster's state, and the only code that changes it.
//!
//! Reading order: `command`, `outcome`, `tables` and `state`, `apply`, then one module per
//! resource.
//!
//! ```text
//!  Envelope{request, at, command} ──► apply ──► resource module ──► Table::put/remove
//!                                       │                               │
//!                                    Outcome                  Change (for the store)
//! ```
//!
//! The crate uses no clock, randomness, floats, hash maps, threads or I/O. Ids, time and entropy
//! come with the command. Bad client input ends in a [`Refusal`]. A broken invariant panics,
//! because a diverged replica is worse than a dead one.

#![forbid(unsafe_code)]

pub mod apply;
pub mod billing;
pub mod change_log;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod compute;
pub mod identity;
pub mod invariant;
pub mod label;
pub mod network;
pub mod outcome;
pub mod reason;
pub mod reference;
pub mod request;
pub mod resource;
pub mod ring;
pub mod site;
pub mod state;
pub mod storage;
pub mod table;
pub mod tables;
mod tick;
pub mod watched;

pub use apply::apply;
pub use billing::account::Account;
pub use billing::traffic::{TrafficCounter, TrafficUsage};
pub use cluster::event::Event;
pub use cluster::join_token::{JoinRole, JoinToken, Joined};
pub use cluster::member::Member;
pub use cluster::node::{Accelerator, Node, NodeFacts};
pub use cluster::operation::Operation;
pub use codec::{CodecError, FORMAT};
pub use command::{Command, Envelope, Request};
pub use compute::eviction::Eviction;
pub use compute::instance::{
    DesiredState, HostFailurePolicy, Instance, InstanceStage, InstanceState,
};
pub use compute::instance_type::InstanceType;
pub use compute::isolation::Isolation;
pub use compute::placement::{Explanation, HostNeeds, HostVerdict, Placement};
pub use compute::scaling_group::ScalingGroup;
pub use identity::access_key::AccessKey;
pub use identity::principal::{AccessRole, Principal, PrincipalKind, RoleBinding};
pub use identity::project::{Project, Quota};
pub use identity::ssh_key::SshKey;
pub use network::address::{Address, AddressPool, AddressTarget};
pub use network::load_balancer::{LoadBalancer, TargetHealth};
pub use network::network::Network;
pub use network::security_group::{SecurityGroup, SecurityRule};
pub use network::subnet::Subnet;
pub use outcome::{Kind, Outcome, Refusal};
pub use reason::Reason;
pub use resource::Resource;
pub use state::{Cluster, State};
pub use storage::backup::Backup;
pub use storage::image::{Blob, Datasource, DiskFormat, DiskUse, Firmware, Image};
pub use storage::snapshot::Snapshot;
pub use storage::volume::Volume;
pub use table::{Change, Table};
pub use watched::Watched;
