//! Checks that everything billable has a price, that months close, that invoices will be right, and
//! that the controllers store the files that are paid for.

use jiff::ToSpan;
use jiff::civil::Date;
use nube_proto::v1::{Account, BillingDetails, Invoice, PriceBook, Site, StorageCheck};
use nube_types::limits::INVOICE_OPEN_MONTHS;

use super::Check;
use crate::text::{bytes, plural};

/// A check names this many projects, and counts the rest.
const NAMED_MAX: usize = 5;

pub fn check(book: &PriceBook, details: &BillingDetails) -> Vec<Check> {
    let priced = book
        .versions
        .first()
        .map_or(0, |version| version.prices.len());
    let prices = match book.unpriced.as_slice() {
        [] => Check::ok("bill", "prices", plural(priced, "resource") + " priced"),
        unpriced => Check::warn(
            "bill",
            "prices",
            format!("no price for {}", unpriced.join(", ")),
            "they cost nothing; add them to the output of `cloudctl price show`, and apply it",
        ),
    };
    vec![prices, invoices(details)]
}

/// Checks that the open month can close, and that its invoices will be right.
pub fn invoices(details: &BillingDetails) -> Check {
    let month = &details.open_month;
    match details.closing_blocked.as_str() {
        cause if details.awaits_number => {
            let todo = format!(
                "look up the last number that you sent out; `cloudctl invoice next-number {}` \
                 is right only if none was issued after the backup",
                details.next_number
            );
            Check::warn("bill", "invoices", cause, todo)
        }
        "" if !details.seller_problem.is_empty() => {
            let todo = "correct it with `cloudctl invoice seller` before the month ends";
            Check::warn("bill", "invoices", &details.seller_problem, todo)
        }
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
    }
}

/// Returns warnings about buyers' details, and none if all are in order.
pub fn buyers(accounts: &[Account]) -> Vec<Check> {
    let check = |name, problem_of: &dyn Fn(&Account) -> Option<String>, todo: &str| {
        let existing = accounts.iter().filter(|account| !account.deleted);
        let problems = existing.filter_map(|account| {
            Some(format!(
                "{}: {}",
                account.project_name,
                problem_of(account)?
            ))
        });
        let mut lines: Vec<_> = problems.collect();
        let more = lines.len().saturating_sub(NAMED_MAX);
        lines.truncate(NAMED_MAX);
        if more > 0 {
            lines.push(format!("and {more} more; see `cloudctl credit list`"));
        }
        (!lines.is_empty()).then(|| Check::warn("bill", name, lines.join("; "), todo))
    };
    let wrong = |account: &Account| {
        Some(account.buyer_problem.clone()).filter(|problem| !problem.is_empty())
    };
    let pending =
        |account: &Account| Some(account.pending_buyer.clone()).filter(|buyer| !buyer.is_empty());
    let approve = "these details lower VAT; `cloudctl invoice buyer --project NAME` shows them, and \
                   takes --approve or --reject";
    let correct = "correct them with `cloudctl invoice buyer --project NAME`";
    let checks = [
        check("buyers", &wrong, correct),
        check("approvals", &pending, approve),
    ];
    checks.into_iter().flatten().collect()
}

/// Returns the months whose invoices the next three closings archive, oldest first.
pub fn expiring_months(open_month: &str) -> Vec<String> {
    let month = |ahead: i64| {
        let open: Date = format!("{open_month}-01").parse().ok()?;
        // An invoice's age counts from its issue, in the month after its usage.
        let age = i64::from(INVOICE_OPEN_MONTHS) + 1 - ahead;
        let first = open.checked_sub(age.months()).ok()?;
        Some(first.strftime("%Y-%m").to_string())
    };
    (0..3).filter_map(month).collect()
}

/// Returns a warning about the unpaid invoices of [`expiring_months`].
pub fn expiring(unpaid: &[Invoice]) -> Option<Check> {
    let month = &unpaid.first()?.month;
    let count = plural(unpaid.len(), "unpaid invoice");
    let found = format!("{count} from {month} on will become read-only");
    let todo = format!(
        "an invoice can be marked as paid or credited for {INVOICE_OPEN_MONTHS} months; see \
         `cloudctl invoice list --all-projects --unpaid --month {month}`"
    );
    Some(Check::warn("bill", "old invoices", found, todo))
}

/// Checks how each controller's store, given with its address, compares with the account.
pub fn stored_files(stores: &[(String, StorageCheck)]) -> Option<Check> {
    let warn = |found: String, todo| Some(Check::warn("bill", "stored files", found, todo));
    if let Some((address, store)) = stores.iter().find(|(_, store)| store.missing_files > 0) {
        let count = plural(store.missing_files as usize, "file");
        let size = bytes(store.missing_bytes);
        let todo = "it copies them from other controllers; if this stays, import the images again";
        return warn(format!("{address} lacks {count} of {size}"), todo);
    }
    if let Some((address, store)) = stores.iter().find(|(_, store)| store.foreign_files > 0) {
        let count = plural(store.foreign_files as usize, "file");
        let size = bytes(store.foreign_bytes);
        let todo = "move what is not named by a digest out of its store's directory `sha256`";
        return warn(
            format!("{address} has {count} of {size} that no project has"),
            todo,
        );
    }
    let (_, store) = stores
        .iter()
        .max_by_key(|(_, store)| store.unreferenced_bytes)?;
    let paid = bytes(store.accounted_bytes);
    let waiting = bytes(store.unreferenced_bytes);
    let found = format!("{paid} in the account, {waiting} await removal");
    Some(Check::ok("bill", "stored files", found))
}

/// Returns warnings about the mail and the certificate that customers get, if they have problems.
pub fn site(site: &Site) -> Vec<Check> {
    let mail = (site.failing_mail > 0).then(|| {
        let found = plural(site.failing_mail as usize, "message") + " not delivered";
        Check::warn(
            "bill",
            "mail",
            found,
            "`cloudctl mail list` shows the causes",
        )
    });
    let todo = "remove the cause; `cloudctl site set --acme DIRECTORY` then orders at once";
    let problem = Some(&site.certificate_problem).filter(|problem| !problem.is_empty());
    mail.into_iter()
        .chain(problem.map(|problem| Check::warn("bill", "site certificate", problem, todo)))
        .collect()
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::health::{Verdict, worst};

    #[test]
    fn wrong_buyers_and_missing_files_are_reported() {
        let mut account = Account {
            project_name: "acme".to_owned(),
            ..Account::default()
        };
        assert!(buyers(std::slice::from_ref(&account)).is_empty());
        account.buyer_problem = "it has no street or city".to_owned();
        assert_eq!(
            buyers(&[account])[0].found,
            "acme: it has no street or city"
        );
        let verdict = |store| stored_files(&[("one".to_owned(), store)]).map(|check| check.verdict);
        let mut store = StorageCheck::default();
        assert_eq!(verdict(store), Some(Verdict::Ok));
        store.missing_files = 1;
        assert_eq!(verdict(store), Some(Verdict::Warn));
    }

    #[test]
    fn unpaid_invoices_are_reported_before_they_are_archived() {
        assert_eq!(
            expiring_months("2028-12"),
            ["2026-11", "2026-12", "2027-01"]
        );
        assert!(expiring_months("").is_empty());
        assert_eq!(expiring(&[]), None);
        let unpaid = Invoice {
            month: "2026-11".to_owned(),
            ..Invoice::default()
        };
        let found = expiring(&[unpaid]).expect("a warning").found;
        assert_eq!(
            found,
            "1 unpaid invoice from 2026-11 on will become read-only"
        );
    }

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
