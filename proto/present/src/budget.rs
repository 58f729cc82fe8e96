//! Reads and describes budgets, and how long a project's money lasts.

use nube_proto::v1::{Budget, BudgetAction, BudgetThreshold, Runway};
use nube_types::Nanos;

use crate::text::{enum_word, escape, plural};

/// Describes how long the money lasts, in one sentence without a full stop.
pub fn runway(runway: &Runway) -> String {
    let left = crate::text::cents(runway.left_nanos);
    let currency = escape(&runway.currency);
    let source = match runway.is_credit {
        true => "credit",
        false if runway.is_parents_limit => "spending limit",
        false => "budget",
    };
    let then = match runway.action() {
        BudgetAction::Stop if runway.is_parents_limit => ", then instances sleep or stop",
        BudgetAction::Stop => ", then instances stop",
        BudgetAction::Refuse => ", then new resources are refused",
        BudgetAction::Warn | BudgetAction::Unspecified => "",
    };
    match runway.seconds {
        _ if runway.left_nanos == 0 => format!("the {source} is used up"),
        Some(seconds) => {
            let time = roughly(seconds);
            format!("{left} {currency} of {source} lasts about {time}{then}")
        }
        None if runway.is_credit || runway.is_parents_limit => {
            format!("{left} {currency} of {source} is left")
        }
        None => format!("{left} {currency} of budget lasts until the month ends"),
    }
}

/// Prints a duration in the largest unit of which it has at least two, rounded down.
pub fn roughly(seconds: u64) -> String {
    let (unit, name) = match seconds {
        0..120 => (1, "second"),
        120..7_200 => (60, "minute"),
        7_200..172_800 => (3_600, "hour"),
        _ => (86_400, "day"),
    };
    plural(usize::try_from(seconds / unit).unwrap_or(usize::MAX), name)
}

/// As `stop at 100%, reached`.
pub fn threshold(threshold: &BudgetThreshold) -> String {
    let action = enum_word(threshold.action().as_str_name(), "BUDGET_ACTION");
    let reached = if threshold.reached { ", reached" } else { "" };
    format!("{action} at {}%{reached}", threshold.percent)
}

/// What a spending limit prevents now; empty if nothing.
pub fn in_force(budget: &Budget) -> &'static str {
    match budget.in_force() {
        _ if !budget.suspension.is_empty() => "the operator has suspended the project",
        BudgetAction::Stop if budget.sleep_at_limit => {
            "instances sleep; starts and new resources are refused"
        }
        BudgetAction::Stop => "instances were stopped; starts and new resources are refused",
        BudgetAction::Refuse => "starts and new resources are refused",
        BudgetAction::Warn | BudgetAction::Unspecified => "",
    }
}

/// Gives a budget without thresholds the default ones. An empty list would keep its former ones.
pub fn or_warnings(thresholds: &mut Vec<BudgetThreshold>) {
    if thresholds.is_empty() {
        thresholds.extend([80, 100].map(|percent| BudgetThreshold {
            percent,
            action: BudgetAction::Warn.into(),
            reached: false,
        }));
    }
}

/// An amount above zero.
pub fn parse_positive_amount(text: &str) -> Result<i64, String> {
    match Nanos::parse(text)?.0 {
        0 => Err("it must be above zero".to_owned()),
        nanos => Ok(nanos),
    }
}

/// Returns a warning if the point in an amount such as `1.000` may be meant to separate thousands.
pub fn doubt_about_amount(text: &str) -> Option<String> {
    let (whole, rest) = text.trim().split_once('.')?;
    let is_grouped = matches!(whole.parse(), Ok(1..=999_u32)) && rest.len() == 3;
    let read = Nanos::parse(text).ok().filter(|_| is_grouped)?.text(2);
    Some(format!(
        "`{whole}.{rest}` was read as {read}; for thousands, write {whole}{rest}"
    ))
}

/// Returns a warning if a VAT rate such as `0.19` may be meant as a fraction, not a percentage.
pub fn doubt_about_rate(text: &str) -> Option<String> {
    let points = nube_types::amount::parse_basis_points(text).ok()?;
    let text = text.trim();
    let read = crate::text::percent(points);
    ((1..100).contains(&points) && !text.ends_with('%'))
        .then(|| format!("`{text}` was read as {read}; for {points}%, write {points}"))
}

/// A whole percentage, with or without its sign.
pub fn parse_percent(text: &str) -> Result<u32, String> {
    match text.trim().trim_end_matches('%').trim_end().parse() {
        Ok(percent @ 1..) => Ok(percent),
        _ => Err("a whole percentage above zero, such as 80 or 80%".to_owned()),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn i11_an_ambiguous_number_is_shown_as_it_was_read() {
        let amount = "`1.000` was read as 1.00; for thousands, write 1000";
        assert_eq!(doubt_about_amount(" 1.000").as_deref(), Some(amount));
        let rate = "`0.19` was read as 0.19%; for 19%, write 19";
        assert_eq!(doubt_about_rate("0.19").as_deref(), Some(rate));
        assert!(
            ["1000", "1.00", "0.125", "1000.000"]
                .into_iter()
                .all(|amount| doubt_about_amount(amount).is_none())
        );
        assert!(
            ["19", "0", "5.5", "0.19%"]
                .into_iter()
                .all(|rate| doubt_about_rate(rate).is_none())
        );
    }

    #[test]
    fn the_sentence_names_the_time_and_the_consequence() {
        let mut left = Runway {
            is_credit: true,
            action: BudgetAction::Stop.into(),
            left_nanos: 12_300_000_000,
            seconds: Some(553_500),
            currency: "EUR".to_owned(),
            is_parents_limit: false,
        };
        let text = "12.30 EUR of credit lasts about 6 days, then instances stop";
        assert_eq!(runway(&left), text);
        (left.is_credit, left.seconds) = (false, None);
        let text = "12.30 EUR of budget lasts until the month ends";
        assert_eq!(runway(&left), text);
        left.left_nanos = 0;
        assert_eq!(runway(&left), "the budget is used up");
    }
}
