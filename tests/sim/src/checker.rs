//! The checks of the simulator. They see everything, change nothing, and end the run at the first
//! broken law. Laws are named by their numbers in tests/invariants.md.
//!
//! `reference` is the one history that all replicas must agree on. The other checks compare it with
//! what clients, watchers and hosts saw.

pub mod calls;
pub mod reference;
pub mod registers;
pub mod terms;
pub mod watch;

use crate::marks::Marks;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its number, for example `A1`.
    pub invariant: &'static str,
    /// What was observed.
    pub text: String,
}

/// Ends the run because a law is broken. The caller of the run catches the panic and prints the
/// seed.
pub fn fail(invariant: &'static str, text: impl Into<String>) -> ! {
    let text = text.into();
    std::panic::panic_any(Violation { invariant, text })
}

/// Ends the run unless `holds` is true.
pub fn hold(invariant: &'static str, holds: bool, text: impl FnOnce() -> String) {
    if !holds {
        fail(invariant, text());
    }
}

#[derive(Default)]
pub struct Checker {
    /// One leader per term (A6).
    pub terms: terms::Terms,
    /// The one history (A4, A5, A6, C2, C3, D2, D4, H).
    pub reference: reference::Reference,
    /// What clients saw (A1, A2, A3).
    pub calls: calls::Calls,
    /// What clients saw of limits (A2).
    pub registers: registers::Registers,
    /// What watchers saw (A9).
    pub watch: watch::Watchers,
    /// Counts of events that some good runs must contain.
    pub marks: Marks,
}
