//! Compute holds the instances, what they are launched from, and their placement on hosts.
//!
//! # Terms
//!
//! - The *desired state* is what the owner has requested: running, stopped or deleted. The
//!   instance's *state* follows the reports of its host, and deadlines.
//! - The *generation* rises with each change of the desired state. The *applied generation* is the
//!   newest one that the host has carried out.
//! - A *placement* assigns an instance to a host. Its *placement epoch* rises with each new
//!   placement, including a rebuild on the same host.
//! - A *replaceable* instance runs only while its host holds a lease from the leader, and starts
//!   elsewhere with a new disk if that host is lost.
//! - A *fence* records that all leases of an unreachable host have expired. It ends when the host's
//!   agent reconnects.
//! - An *eviction* is the cleanup that the old host owes for a replaced instance (`eviction`).
//! - A *sleeping* instance is one that its host has suspended. Its state stays `running`.
//! - *Room* is the vCPUs, memory and devices that a guest needs. Some instances *release* it while
//!   they are stopped or asleep, and then *wait* for a *grant* (`room`).
//! - A *lab* is several instances with their segments, which sleep and wake together (`lab`).
//! - A *step* carries out the plan of a scaling group, which launches and removes its *members*.
//!
//! # Invariants
//!
//! - An instance never runs on two hosts. It is replaced only after its host is fenced (C1).
//! - A launch creates all of its instances or none, and checks each host's capacity again when it
//!   is applied. Reservations exceed a capacity only if that capacity was reduced (C2).
//! - A report changes an instance only if it comes from its host and its current placement epoch
//!   (C6).
//! - A host with a pending eviction accepts no instances, and the evicted capacity stays reserved
//!   (C7).
//! - A delete is final, and is accepted in every state unless the instance is protected or a
//!   requested backup of it is running (C8).
//! - A scaling group's members are exactly the instances that it launched and whose deletion has
//!   not been requested. Its desired size is between its minimum and its maximum (C14).
//!
//! The diagram shows the usual changes of an instance's state.
//!
//! ```text
//! launch ──► pending ──► starting ──► running ──► stopping ──► stopped
//!               ▲           │            │                        │
//!               │           └─► failed ◄─┘                        │
//!               │                 │                               │
//!               └───── start ─────┴───────────────────────────────┘
//!
//! any state ── delete ──► deleting ── report, or host unreachable ──► deleted
//! ```

pub mod eviction;
pub mod exec;
pub mod hardware;
pub mod instance;
pub mod instance_type;
pub mod isolation;
pub mod lab;
pub mod launch_template;
pub mod placement;
pub mod room;
pub mod scaling_group;
pub mod timetable;
