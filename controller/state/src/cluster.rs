//! The cluster area holds the controllers and hosts, and the time, events and operations they
//! share.
//!
//! # Terms
//!
//! - A *member* is a controller. A removed member stays as a *tombstone* (`member`).
//! - A *node* is the record of a compute host. Its *facts* are what its agent reports (`node`).
//! - A *ceiling* is the set of upper bounds on a host's facts (`trust`).
//! - An *installation* is the identity that a host gets by redeeming a join token (`join_token`).
//! - The *agent epoch* rises with each start of a host's agent, so that older reports can be
//!   ignored.
//! - *Cluster time* is the replicated time that entries carry. A *gap* is a jump of more than a day
//!   in it, which needs a confirmation (`clock`).
//! - The *cluster version* says which log entries every controller can apply (`version`).
//! - A *mark* is a log index at which each replica remembers the hash of its state (`hash_check`).
//! - An *operation* is work that outlives its request: a move, a backup or a task (`operation`).
//! - An *adoption* makes the state follow a host that has an instance or a volume that the state
//!   does not place there, as after a restore. It deletes no data (`adoption`).
//! - A *problem* is a health check that does not pass. A *bulletin* tells its *audience* of the
//!   problems that have begun or ended (`problem`).
//! - An *impaired* host answers, but gets no new work because of a problem (`node`).
//! - The *residents* of a host in *maintenance* return to it afterwards (`maintenance`).
//! - A *rotation* replaces the CA (`ca`), or begins a new *generation* of the cluster secret (`secret`).
//!
//! # Invariants
//!
//! - Member ids are never reused. A join token admits one controller or host, in the token's role
//!   (A7).
//! - One installation represents a host, and joining again revokes the previous one. An agent
//!   cannot raise its facts above the ceiling.
//! - Cluster time never goes backward. While a gap is unconfirmed, no month closes automatically,
//!   no spending limit starts to act and no instance expires (D4).
//! - The cluster version never falls, and no command is proposed before the version that enables
//!   it.
//! - A replica whose hash at a mark differs from the leader's stops applying entries (A4).
//! - Every mutation that takes effect has exactly one audit record, written by the same entry (E5).
//! - An instance or volume has at most one running move, and belongs to the source host until the
//!   entry that switches it to the target (C16).
//!
//! The diagram shows how controllers and hosts join and leave.
//!
//! ```text
//!              ┌─ controller ─► member ── remove ──► tombstone
//! join token ──┤
//!              └─ host ─► admitted ── handshake ──► reachable ◄──► unreachable
//!                                                       │               │
//!                                                       └─► removed ◄───┘
//! ```

pub mod adoption;
pub mod backup_schedule;
pub mod ca;
pub mod clock;
pub mod event;
pub mod hash_check;
pub mod join_token;
pub mod maintenance;
pub mod member;
pub mod node;
pub mod operation;
pub mod operator;
pub mod problem;
pub mod roll;
pub mod secret;
pub mod trust;
pub mod version;
