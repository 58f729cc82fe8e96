//! Explains one line of a bill: from the amount back to runs, log indexes, price
//! version and rounding. The steps are data, and the API turns them into text. A line
//! that does not follow from its own runs and the price book gets an error instead of
//! an explanation.

use std::fmt;

use nube_types::{Mib, Nanos, TimestampMs};

use crate::line::{LineId, LinePart, RatedLine, TrafficRow};
use crate::price::PriceBook;
use crate::round::{Rounded, Unit};

/// One step from usage to amount, in reading order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A run contributed seconds of use.
    Run {
        /// Number of the run: the first run of an instance is 1.
        run: u32,
        /// Start of the use in this line, included.
        from: TimestampMs,
        /// End of the use in this line, excluded.
        to: TimestampMs,
        seconds: u64,
        /// Log index of the entry that committed the instance as running.
        start_index: u64,
        /// Log index of the entry that ended the run; `None` while the run was open.
        end_index: Option<u64>,
        /// See `UsageInterval::size`.
        size: u64,
    },
    /// A run was shorter than the minimum charge.
    Minimum {
        run: u32,
        /// The minimum charge of the price version in force at the start of the run.
        minimum_seconds: u32,
        /// Seconds charged in addition to the use.
        added: u64,
    },
    /// The seconds that are charged: the use and what was added for the minimum charge.
    Charged {
        seconds: u64,
        minimum_seconds_added: u64,
        /// Their sum; for storage, multiplied by its size.
        quantity: u64,
        unit: Unit,
    },
    /// Bytes that hosts reported.
    Traffic(TrafficRow),
    /// The price version that was in force.
    Price {
        version: u32,
        effective_from: TimestampMs,
        /// Nano-units per hour, or as the unit says.
        nanos_per_hour: u64,
        unit: Unit,
    },
    /// The price book had no price for this resource, so nothing is charged.
    Unpriced,
    /// Quantity × price, with the exact remainder.
    Round(Rounded),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Run {
                run,
                seconds,
                start_index,
                end_index,
                size,
                ..
            } => {
                let end = end_index.map_or("still open".to_owned(), |i| format!("closed by {i}"));
                let usage = match size {
                    1 => "use".to_owned(),
                    _ => Mib(*size).to_string(),
                };
                format!(
                    "run {run}: {seconds} s of {usage}; opened by log entry {start_index}, {end}"
                )
            }
            Self::Minimum {
                run,
                minimum_seconds,
                added,
            } => {
                format!(
                    "run {run}: shorter than the minimum of {minimum_seconds} s, so {added} s more"
                )
            }
            Self::Charged {
                seconds,
                minimum_seconds_added,
                quantity,
                unit,
            } => match unit {
                Unit::MibSecond => format!("charged: seconds × MiB = {quantity}"),
                Unit::Second | Unit::Byte => {
                    format!("charged: {seconds} s + {minimum_seconds_added} s = {quantity} s")
                }
            },
            Self::Price {
                version,
                nanos_per_hour,
                unit,
                ..
            } => {
                let price = Nanos(i64::try_from(*nanos_per_hour).unwrap_or(i64::MAX));
                let per = unit.priced_per();
                format!("price version {version}: {price} per {per}")
            }
            Self::Traffic(row) => format!(
                "{} bytes to the internet and {} from it, as reported by log entries {} to {}",
                row.bytes_out, row.bytes_in, row.first_index, row.last_index
            ),
            Self::Unpriced => "the price book has no price for it: nothing is charged".to_owned(),
            Self::Round(rounded) => rounded.to_string(),
        })
    }
}

/// The steps from usage to amount for one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    pub line: LineId,
    pub steps: Vec<Step>,
    /// The result of the last step. It equals the amount of the line.
    pub amount: Nanos,
}

/// Why a line cannot be explained: it does not follow from its runs and the price book.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExplainError {
    /// The seconds of the line are not the sum of the seconds of its runs.
    #[error("line `{line}` has {line_seconds} s but its runs have {part_seconds} s")]
    SecondsDiffer {
        line: LineId,
        /// Charged seconds according to the line.
        line_seconds: u64,
        /// Charged seconds according to its runs.
        part_seconds: u64,
    },
    /// The price book has another price, or none, under the version that the line
    /// names.
    #[error("line `{line}` has {line_price} nano-units an hour, unlike the price book")]
    PriceDiffers {
        line: LineId,
        /// Nano-units per hour according to the line.
        line_price: u64,
    },
    /// Seconds × price does not give the line's amount.
    #[error("line `{line}` has {line_amount} but its steps give {amount}")]
    AmountDiffers {
        line: LineId,
        line_amount: Nanos,
        /// The amount that the steps lead to.
        amount: Nanos,
    },
}

/// Derives a line's amount from its runs and the price book, and checks every step.
pub fn explain(line: &RatedLine, book: &PriceBook) -> Result<Explanation, ExplainError> {
    let mut steps = run_steps(line, book);
    steps.push(match &line.traffic {
        Some(row) => Step::Traffic(row.clone()),
        None => charged_step(line)?,
    });
    steps.push(price_step(line, book)?);
    let rounded = line.rounded();
    if rounded.amount != line.amount {
        return Err(ExplainError::AmountDiffers {
            line: line.id(),
            line_amount: line.amount,
            amount: rounded.amount,
        });
    }
    steps.push(Step::Round(rounded));
    Ok(Explanation {
        line: line.id(),
        steps,
        amount: rounded.amount,
    })
}

fn run_steps(line: &RatedLine, book: &PriceBook) -> Vec<Step> {
    let minimum_seconds = book
        .version(line.price_version)
        .map_or(0, |version| version.minimum_seconds);
    let mut steps = Vec::new();
    for part in &line.parts {
        steps.push(Step::Run {
            run: part.run,
            from: part.from,
            to: part.to,
            seconds: part.seconds(),
            start_index: part.start_index,
            end_index: part.end_index,
            size: part.size,
        });
        if part.minimum_seconds_added > 0 {
            steps.push(Step::Minimum {
                run: part.run,
                minimum_seconds,
                added: part.minimum_seconds_added,
            });
        }
    }
    steps
}

/// Adds up the line's runs, and fails if the line states other totals.
fn charged_step(line: &RatedLine) -> Result<Step, ExplainError> {
    let seconds: u64 = line.parts.iter().map(|part| part.seconds()).sum();
    let added: u64 = line
        .parts
        .iter()
        .map(|part| part.minimum_seconds_added)
        .sum();
    let quantities = line.parts.iter().map(LinePart::quantity);
    let quantity = quantities.fold(0, u64::saturating_add);
    let stated_by_line = (line.seconds, line.minimum_seconds_added, line.quantity);
    if (seconds, added, quantity) != stated_by_line {
        return Err(ExplainError::SecondsDiffer {
            line: line.id(),
            line_seconds: line.charged_seconds(),
            part_seconds: seconds.saturating_add(added),
        });
    }
    Ok(Step::Charged {
        seconds,
        minimum_seconds_added: added,
        quantity,
        unit: line.unit(),
    })
}

/// Looks up the line's price in the book, and fails if the book has another one.
fn price_step(line: &RatedLine, book: &PriceBook) -> Result<Step, ExplainError> {
    if !line.is_priced() && line.price_nanos == 0 {
        return Ok(Step::Unpriced);
    }
    let version = book.version(line.price_version);
    version
        .filter(|version| version.entries.get(&line.resource) == Some(&line.price_nanos))
        .map(|version| Step::Price {
            version: version.version,
            effective_from: version.effective_from,
            nanos_per_hour: line.price_nanos,
            unit: line.unit(),
        })
        .ok_or_else(|| ExplainError::PriceDiffers {
            line: line.id(),
            line_price: line.price_nanos,
        })
}
