//! Identity holds the projects, the principals that act in them, and their roles and credentials.
//!
//! # Terms
//!
//! - A *project* owns and pays for resources. Its *quota* limits how many may exist at once.
//! - A *child* is a project that gets its quota, limits and admins from its *parent* (`child`).
//! - A *principal* is a user or a service account (`principal`).
//! - A *scope* is one project or the whole cluster. The code writes the cluster as `None`.
//! - A *role binding* gives a principal one role in one scope. The controller maps roles to
//!   permissions.
//! - A *person* is a principal that logs in, with a password or through an identity provider. Each
//!   *login* is stored in the person's record (`person`).
//! - A *session* is issued for an access key and lives in a sealed token. The state records only
//!   its logout, and only until the token expires (`session`).
//! - The *dependents* of an access key are the keys that were created with it, directly or
//!   indirectly.
//! - An access key is *asleep*, or suspended, if it was restored from a backup and has not been
//!   confirmed since. It gives no access, because it may have been deleted after the backup.
//! - *Onboarding* creates a project, its first user and that user's access key in one entry.
//!
//! # Invariants
//!
//! - No request is accepted that would take a project over its quota (C19).
//! - A principal's name is unique in the cluster, and a principal has at most one role in each
//!   scope.
//! - The effective role of an access key never exceeds the current role of its principal.
//! - The state holds only the SHA-256 of an access key's secret.
//! - An access key expires no later than the key that created it. Deleting a key deletes its
//!   dependents.
//! - The logouts of an access key and the logins of a person are limited in number, and are deleted
//!   with the key or the principal. An ended session is never accepted again (C17).
//! - An invitation lasts no longer than its sender's permission to issue it.
//!
//! In the diagram, each arrow leads from a record to one that it refers to.
//!
//! ```text
//! person ──► principal ── role binding ──► project ◄── SSH key
//!                ▲                          ▲   ▲
//!                │                          │   └───── invitation
//!            access key ────── scope ───────┘
//!                ▲
//!                │
//!          ended sessions
//! ```

pub mod access_key;
pub mod child;
pub mod class;
pub mod invitation;
pub mod onboarding;
pub mod person;
pub mod principal;
pub mod project;
pub mod session;
pub mod ssh_key;
