//! Consistency checkers for recorded client histories. The simulator and the tests with real
//! processes record histories in the same form.
//!
//! ```text
//!   recorded ─┬─ Event       ─► linear     one order explains all answers  (A2)
//!             ├─ Observation ─► revisions  revisions respect real time     (A2)
//!             ├─ Stream      ─► watch      ordered, unique, whole, no gap  (A9)
//!             └─ Effect      ─► effects    one effect per request id       (A3)
//! ```
//!
//! Nothing here has a clock, does I/O or uses product code: a checker that shared code with the
//! system would share its bugs. Times are plain numbers from one clock for all clients, in any
//! unit. Two operations count as concurrent unless one ended *before* the other started, so a
//! coarse clock can hide an error but never report a false one.

mod effects;
mod event;
mod linear;
pub mod model;
mod revisions;
mod watch;

pub use effects::{Ack, Effect, EffectError};
pub use event::Event;
pub use linear::{Model, Violation};
pub use revisions::{Observation, RevisionError};
pub use watch::{Item, Reference, Stream, WatchError};

/// The checks, to be called as `check::linear(&model, &events)`.
pub mod check {
    pub use crate::effects::check as effects;
    pub use crate::linear::check as linear;
    pub use crate::revisions::check as revisions;
    pub use crate::watch::check as watch;
}
