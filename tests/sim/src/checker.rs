//! The simulator's invariant checks. They observe everything, change nothing, and stop the run at
//! the first violation. Invariants are numbered as in docs/development/invariants.md.
//!
//! `reference` is the history that all replicas must agree on. The other checks compare it with
//! what clients, watchers and hosts observed.

pub mod books;
pub mod calls;
pub mod data;
pub mod groups;
mod hosts;
pub mod hours;
mod labs;
mod networks;
pub mod reference;
pub mod registers;
pub mod reports;
pub mod room;
mod runs;
mod settings;
pub mod storage;
pub mod terms;
pub mod views;
pub mod watch;

use crate::marks::Marks;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// For example `A1`.
    pub invariant: &'static str,
    pub text: String,
}

/// Stops the run with a violation. The caller of the run catches the panic and prints the seed.
pub fn fail(invariant: &'static str, text: impl Into<String>) -> ! {
    let text = text.into();
    std::panic::panic_any(Violation { invariant, text })
}

pub fn hold(invariant: &'static str, holds: bool, text: impl FnOnce() -> String) {
    if !holds {
        fail(invariant, text());
    }
}

#[derive(Default)]
pub struct Checker {
    /// One leader per term (A6).
    pub terms: terms::Terms,
    /// The reference history (A4, A5, A6, C2, C3, C14, C15, C16, C19, C23, C26, C27, D2, D4, D8, D9, H).
    pub reference: reference::Reference,
    /// What clients saw (A1, A2, A3).
    pub calls: calls::Calls,
    /// What clients saw of limits (A2).
    pub registers: registers::Registers,
    /// What hosts ran (D12).
    pub runs: runs::Runs,
    /// What hosts must have received (C22).
    pub sent: views::Sent,
    /// What watchers saw (A9).
    pub watch: watch::Watchers,
    /// Coverage counters.
    pub marks: Marks,
}
