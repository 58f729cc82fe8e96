//! Billing records what projects use, enforces their spending limits, and issues their invoices.
//!
//! # Terms
//!
//! - A *subject* is something that is metered, such as an instance, a volume or an elastic address.
//! - A *run* is one numbered interval in which a subject is metered. It is *open* until it has an
//!   end.
//! - An *overrun* bills a guest that executes although its instance is not `running`, such as
//!   during a shutdown. It has a deadline (`overrun`).
//! - The *ledger* is the record of runs and traffic, in memory and in archive files (`ledger`).
//! - The *price book* holds the versions of the prices, each with its start time (`price`).
//! - The *books* hold the cluster's billing settings and how far its months are closed (`books`).
//! - A *sealed* month is one whose usage can no longer change (`closing`).
//! - A *hard limit* stops a project's instances. The compute time that they used past the limit is
//!   *waived*: it stays in the ledger, but is not charged (`budget`).
//! - An *archive* is a file of rows that have left memory. The state records its checksum
//!   (`archive`).
//!
//! # Invariants
//!
//! - The runs of a subject are half-open, disjoint and numbered consecutively (D2).
//! - An instance's compute time is metered while it is `running` and not paused or asleep, and
//!   otherwise only during an overrun, which needs a reachable host (D2).
//! - Repeated reports do not change the bill. A run on a lost host ends at the last committed
//!   heartbeat, unless that would change a sealed month (D3).
//! - Invoices and credit notes are numbered in order, and each contains the hash of the previous
//!   document. A project's stored credit is never negative (D8).
//! - No compute time of a project is metered while a hard limit is in force (D9).
//! - The running totals give the same charges as a pass over the project's rows (D10).
//! - A row is in memory or in one archive file, never in both.
//!
//! The diagram shows how usage is charged, and how a month closes.
//!
//! ```text
//! runs and traffic ──► ledger ──► charges ──► budgets and invoices
//!                                    ▲
//!                                price book
//!
//! open ── SealMonth ──► sealed ── IssueInvoices ──► invoiced ── ArchiveRows ──► archived
//! ```

pub mod account;
pub mod archive;
pub mod books;
pub mod budget;
pub mod closing;
pub mod invoice;
pub mod ledger;
pub mod overrun;
pub mod price;
pub mod traffic;
pub mod usage;
