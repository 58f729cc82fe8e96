//! Rated lines: the rows of a bill, each with a stable id and the runs that it covers. Totals are
//! plain sums of lines, so nothing is rounded twice. `rate` creates them; the API, invoices and
//! `explain` read them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use nube_types::{InstanceId, Nanos, ProjectId, TimestampMs};

use crate::day::UtcDay;
use crate::round::{Rounded, Unit, price_of};
use crate::subject::Subject;

/// The version number of a line that the price book has no price for. Its amount is
/// zero, and it is shown, so that a missing price is noticed.
pub const UNPRICED: u32 = 0;

/// What one run contributed to a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinePart {
    /// Number of the run (see `UsageInterval::run`).
    pub run: u32,
    /// First second of this part.
    pub from: TimestampMs,
    /// First second after this part.
    pub to: TimestampMs,
    /// Log index that opened the run.
    pub start_index: u64,
    /// Log index that closed the run; `None` if it was open at the time of the rating.
    pub end_index: Option<u64>,
    /// Seconds charged in addition to the use, because the whole run was shorter than
    /// the minimum charge. Only the part that holds the start of the run has them.
    pub minimum_seconds_added: u64,
    /// See `UsageInterval::size`.
    pub size: u64,
}

impl LinePart {
    pub fn seconds(&self) -> u64 {
        self.to.seconds().saturating_sub(self.from.seconds())
    }

    /// Its contribution to the line's quantity.
    pub fn quantity(&self) -> u64 {
        let charged = self.seconds().saturating_add(self.minimum_seconds_added);
        charged.saturating_mul(self.size)
    }
}

/// One row of a bill: a subject, a resource, a UTC day, a price version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RatedLine {
    /// The project that pays.
    pub project: ProjectId,
    pub subject: Subject,
    /// What is priced: the instance type's name, `address`, `image`…
    pub resource: String,
    pub day: UtcDay,
    /// Number of the price version, or `UNPRICED`.
    pub price_version: u32,
    /// That version's price in nano-units; see `Unit::priced_per`.
    pub price_nanos: u64,
    /// Seconds of use.
    pub seconds: u64,
    /// Seconds charged in addition to the use, because runs that started on this day were shorter
    /// than the minimum charge.
    pub minimum_seconds_added: u64,
    /// `quantity × price`, rounded once.
    pub amount: Nanos,
    /// The runs that the line is made of, ordered by run and time.
    pub parts: Vec<LinePart>,
    /// What is charged, in the line's unit.
    pub quantity: u64,
    /// Present on lines of traffic, which have no runs.
    pub traffic: Option<TrafficRow>,
}

/// What one instance sent and received on one day under one price version. The ledger adds each
/// report to its row when it is committed, so rating never splits a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficRow {
    pub instance: InstanceId,
    pub project: ProjectId,
    /// The UTC day on which the reports were committed.
    pub day: UtcDay,
    /// Number of the price version in force then, or `UNPRICED`.
    pub price_version: u32,
    /// To the internet; charged.
    pub bytes_out: u64,
    /// From the internet; free.
    pub bytes_in: u64,
    /// Log indexes of the first and last report that this row counts.
    pub first_index: u64,
    pub last_index: u64,
}

impl RatedLine {
    pub fn unit(&self) -> Unit {
        match self.traffic {
            Some(_) => Unit::Byte,
            None => self.subject.unit(),
        }
    }

    /// Quantity × price, with the exact remainder.
    pub fn rounded(&self) -> Rounded {
        price_of(self.quantity, self.price_nanos, self.unit())
    }

    pub fn id(&self) -> LineId {
        LineId {
            subject: self.subject,
            day: self.day,
            resource: self.resource.clone(),
            price_version: self.price_version,
        }
    }

    /// The seconds that are charged: the use and what was added for the minimum charge.
    pub fn charged_seconds(&self) -> u64 {
        self.seconds.saturating_add(self.minimum_seconds_added)
    }

    /// False when the book had no price for this resource at that time.
    pub fn is_priced(&self) -> bool {
        self.price_version != UNPRICED
    }
}

/// The id of a line, such as `i-00c0ffee00c0ffee/2026-11-22/n1.micro/v1`. It is unique and stable,
/// even while the line's amount still grows. It includes the resource because an instance may
/// change its type within a day.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineId {
    pub subject: Subject,
    pub day: UtcDay,
    pub resource: String,
    /// Number of the price version, or `UNPRICED`.
    pub price_version: u32,
}

/// Why a text is not a line id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{value}` is not a line id of the form i-0123456789abcdef/2026-11-22/n1.micro/v1")]
pub struct ParseLineIdError {
    /// The refused text, escaped and cut to a printable length.
    pub value: String,
}

impl fmt::Display for LineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            subject,
            day,
            resource,
            price_version,
        } = self;
        write!(f, "{subject}/{day}/{resource}/v{price_version}")
    }
}

impl FromStr for LineId {
    type Err = ParseLineIdError;

    /// Accepts exactly what `Display` prints.
    fn from_str(text: &str) -> Result<Self, ParseLineIdError> {
        parse_line_id(text)
            .filter(|id| id.to_string() == text)
            .ok_or_else(|| ParseLineIdError {
                value: text
                    .chars()
                    .take(120)
                    .collect::<String>()
                    .escape_debug()
                    .to_string(),
            })
    }
}

fn parse_line_id(text: &str) -> Option<LineId> {
    let (subject, rest) = text.split_once('/')?;
    let (day, rest) = rest.split_once('/')?;
    let (resource, version) = rest.rsplit_once("/v")?;
    if resource.is_empty() {
        return None;
    }
    Some(LineId {
        subject: subject.parse().ok()?,
        day: day.parse().ok()?,
        resource: resource.to_owned(),
        price_version: version.parse().ok()?,
    })
}

/// What the lines of one subject add up to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SubjectTotal {
    /// Seconds of use.
    pub seconds: u64,
    /// Seconds of minimum charge beyond use.
    pub minimum_seconds_added: u64,
    /// The sum of the lines' rounded amounts.
    pub amount: Nanos,
}

/// Sums lines by project and subject. No second rounding.
pub fn totals_by_subject(lines: &[RatedLine]) -> BTreeMap<(ProjectId, Subject), SubjectTotal> {
    let mut totals: BTreeMap<_, SubjectTotal> = BTreeMap::new();
    for line in lines {
        let sum = totals.entry((line.project, line.subject)).or_default();
        sum.seconds = sum.seconds.saturating_add(line.seconds);
        sum.minimum_seconds_added = sum
            .minimum_seconds_added
            .saturating_add(line.minimum_seconds_added);
        sum.amount = sum.amount.saturating_add(line.amount);
    }
    totals
}

pub fn total(lines: &[RatedLine]) -> Nanos {
    lines.iter().map(|line| line.amount).sum()
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_types::InstanceId;

    #[test]
    fn line_ids_print_and_parse_back() {
        let id = LineId {
            subject: InstanceId(0x00c0_ffee).into(),
            day: UtcDay(20_779),
            resource: "n1.micro".to_owned(),
            price_version: 12,
        };
        let text = "i-0000000000c0ffee/2026-11-22/n1.micro/v12";
        assert_eq!(id.to_string(), text);
        assert_eq!(text.parse(), Ok(id));
    }

    #[test]
    fn other_texts_are_refused() {
        for bad in [
            "",
            "i-0000000000c0ffee",
            "i-0000000000c0ffee/2026-11-22/v1",
            "i-0000000000c0ffee/2026-11-22//v1",
            "i-0000000000c0ffee/2026-11-31/n1.micro/v1",
            "i-0000000000c0ffee/2026-11-22/n1.micro/v01",
            "i-0000000000c0ffee/2026-11-22/n1.micro/v-1",
            "n-0000000000c0ffee/2026-11-22/n1.micro/v1",
        ] {
            assert!(bad.parse::<LineId>().is_err(), "{bad}");
        }
    }
}
