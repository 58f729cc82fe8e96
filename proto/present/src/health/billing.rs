//! Checks that everything billable has a price, and that months close.

use nube_proto::v1::{BillingDetails, PriceBook};

use super::Check;
use crate::text::plural;

#[must_use]
pub fn check(book: &PriceBook, details: &BillingDetails) -> Vec<Check> {
    let priced = book.versions.first().map_or(0, |it| it.prices.len());
    let prices = match book.unpriced.as_slice() {
        [] => Check::ok("bill", "prices", plural(priced, "resource") + " priced"),
        unpriced => Check::warn(
            "bill",
            "prices",
            format!("no price for {}", unpriced.join(", ")),
            "they cost nothing; add them to the output of `cloudctl price show`, and apply it",
        ),
    };
    let month = &details.open_month;
    let invoices = match details.closing_blocked.as_str() {
        "" if details.seller.is_none() => {
            let found = format!("{month} is open; set `invoice seller` before it ends");
            Check::ok("bill", "invoices", found)
        }
        "" => Check::ok("bill", "invoices", format!("{month} is open")),
        cause => Check::warn(
            "bill",
            "invoices",
            format!("{month} is not closed: {cause}"),
            format!(
                "start or remove silent hosts, and check the clock and the seller; \
                 `cloudctl invoice close {month}` then invoices it, which cannot be undone"
            ),
        ),
    };
    vec![prices, invoices]
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::health::{Verdict, worst};

    #[test]
    fn a_missing_price_and_an_overdue_month_are_reported() {
        let (mut book, mut details) = (PriceBook::default(), BillingDetails::default());
        assert_eq!(worst(&check(&book, &details)), Verdict::Ok);
        book.unpriced = vec!["address".to_owned(), "disk".to_owned()];
        details.open_month = "2026-11".to_owned();
        details.closing_blocked = "a host is silent".to_owned();
        let checks = check(&book, &details);
        assert_eq!(checks[0].found, "no price for address, disk");
        assert!(checks[1].todo.contains("invoice close 2026-11"));
        assert!(checks.iter().all(|check| check.verdict == Verdict::Warn));
    }
}
