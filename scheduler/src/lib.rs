//! Placement: which host gets an instance, and why the others do not.
//!
//! ```text
//! hosts ─► filter (may it run there? refusals have numbers) ─► score ─► place
//!   └────► fleet (the same choice from an index, without looking at each host)
//! ```
//!
//! The crate is pure: it has types of its own, integers only, and neither clock nor
//! random numbers. It works on a view that may be out of date. The state machine checks
//! each choice again when it applies it, and refuses one that no longer holds; the
//! controller then chooses again. The controller calls this crate for launches, dry
//! runs and replacements, and the simulator does too.
//!
//! A caller keeps one `Fleet` and reports changes to it: `upsert` for each host whose
//! record or use changed, and `remove` for each that is gone. A launch is
//! `start_group`, then `place` and `reserve` for each instance, and `release` for each
//! if the launch is not committed. A dry run does the same and releases at once. To
//! learn the reasons, call `explain` before `reserve`; it looks at all hosts.
//! `Decision::verdicts` sorts them for display.
//!
//! ```
//! use nube_scheduler::{Fleet, Request};
//! use nube_types::NodeId;
//!
//! fn launch(fleet: &mut Fleet, request: &Request, count: usize) -> Option<Vec<NodeId>> {
//!     fleet.start_group();
//!     let mut chosen = Vec::new();
//!     for _ in 0..count {
//!         let Some((id, _score)) = fleet.place(request) else {
//!             for id in chosen {
//!                 fleet.release(id, request);
//!             }
//!             return None; // `fleet.explain(request).summary()` says why
//!         };
//!         fleet.reserve(id, request);
//!         chosen.push(id);
//!     }
//!     Some(chosen)
//! }
//! # fn main() {}
//! ```
//!
//! Reading order: `model`, `filter`, `score` (with `balance`), `place`, `fleet` (with
//! `index` and `order`).

#![forbid(unsafe_code)]

pub mod balance;
pub mod filter;
pub mod fleet;
mod index;
pub mod model;
mod order;
pub mod place;
pub mod score;

pub use filter::Reason;
pub use fleet::Fleet;
pub use model::{Accelerator, Driver, DriverSet, Host, Isolation, Request, Strategy};
pub use place::{Candidate, Decision, Refusal, Verdict, choose, place};
pub use score::Score;
