//! Describes how long a project's money lasts.

use nube_proto::v1::{BudgetAction, Runway};

use crate::text::{amount, escape, plural};

/// One sentence, without a full stop.
#[must_use]
pub fn runway(runway: &Runway) -> String {
    let (left, currency) = (amount(runway.left_nanos), escape(&runway.currency));
    let of = if runway.is_credit { "credit" } else { "budget" };
    let then = match runway.action() {
        BudgetAction::Stop => ", then instances stop",
        BudgetAction::Refuse => ", then new resources are refused",
        BudgetAction::Warn | BudgetAction::Unspecified => "",
    };
    match runway.seconds {
        _ if runway.left_nanos == 0 => format!("the {of} is used up"),
        Some(seconds) => {
            let time = roughly(seconds);
            format!("{left} {currency} of {of} lasts about {time}{then}")
        }
        None if runway.is_credit => format!("{left} {currency} of credit is left"),
        None => format!("{left} {currency} of budget lasts until the month ends"),
    }
}

fn roughly(seconds: u64) -> String {
    let (unit, name) = match seconds {
        0..120 => (1, "second"),
        120..7_200 => (60, "minute"),
        7_200..172_800 => (3_600, "hour"),
        _ => (86_400, "day"),
    };
    plural(usize::try_from(seconds / unit).unwrap_or(usize::MAX), name)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_sentence_names_the_time_and_the_consequence() {
        let mut left = Runway {
            is_credit: true,
            action: BudgetAction::Stop.into(),
            left_nanos: 12_300_000_000,
            seconds: Some(553_500),
            currency: "EUR".to_owned(),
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
