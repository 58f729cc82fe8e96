//! Rating: usage × price book → lines that can be checked and explained.
//!
//! ```text
//! UsageInterval (committed runs) ─┐
//!                                 ├─► rate() ─► RatedLine ─► explain()
//! PriceBook (versions by date) ───┘                 ▲
//! Transition (the log's own history) ─► verify() ───┘ must agree to the second
//! ```
//!
//! Integers only: no clock, no float, no I/O, and no knowledge of the state
//! crate. Time comes in as replicated time, so each replica rates alike. Called
//! by the state machine (usage views), the controller's API (bills, dry runs)
//! and the `bill verify` command.
//!
//! Reading order: `day`, `price`, `interval`, `round`, `line`, `rate`,
//! `explain`, `verify`. For months: `terms`, `statement`, `party`, `invoice`.

#![forbid(unsafe_code)]

pub mod code;
pub mod day;
pub mod explain;
pub mod interval;
pub mod invoice;
pub mod line;
pub mod month;
pub mod party;
pub mod price;
pub mod quote;
pub mod rate;
pub mod round;
pub mod statement;
pub mod subject;
pub mod terms;
pub mod vat_id;
pub mod verify;

pub use day::{UtcDay, rfc3339};
pub use explain::{ExplainError, Explanation, Step, explain};
pub use interval::{EndReason, UsageInterval};
pub use line::{LineId, LinePart, RatedLine, SubjectTotal, TrafficRow, total, totals_by_subject};
pub use month::UtcMonth;
pub use price::{PriceBook, PriceError, PriceVersion};
pub use rate::{rate, rate_traffic};
pub use round::{Rounded, Rounding, Unit};
pub use subject::{ADDRESS, DISK, EXPOSED_PORT, IMAGE, INTERNET_OUT, SNAPSHOT, Subject};
pub use verify::{Field, Finding, LineSum, Report, Transition, TransitionKind, verify};
