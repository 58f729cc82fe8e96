//! Checks what clients of a cloud saw. The simulator and the tests with real processes
//! record it in the same form, and the checks say whether a correct cloud could have
//! given these answers.
//!
//! ```text
//!   recorded ─┬─ Event   ─► linear     one order explains all answers  (A2)
//!             ├─ Sight   ─► revisions  revisions respect real time     (A2)
//!             ├─ Stream  ─► watch      ordered, unique, whole, no gap  (A9)
//!             └─ Effect  ─► effects    one effect per request id       (A3)
//! ```
//!
//! Nothing here has a clock or does I/O, and nothing uses code of the cloud: a check
//! that shares code with what it checks would share its mistakes. Times are plain
//! numbers from one clock for all clients, in whatever unit the recorder has (steps of
//! a simulation, microseconds). Two operations count as concurrent unless one ended
//! *before* the other began. So a coarse clock can hide an error but never report a
//! false one.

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
