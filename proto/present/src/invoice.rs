//! Renders invoices and credit notes as text, PDF and UBL.

mod document;
mod font;
mod layout;
mod pdf;
mod plain;
#[cfg(test)]
mod test;
mod ubl;

use nube_proto::v1::{Invoice, InvoiceKind, InvoiceLine, InvoiceLineKind, PriceUnit};
use nube_types::Nanos;

pub use self::document::Document;
pub use self::font::{lacking, lacking_by_default};
pub use self::pdf::pdf;
pub use self::plain::text;
pub use self::ubl::ubl;
use crate::text::{escape, percent};

/// Returns `Invoice`, `Credit note` or `Draft invoice`.
pub fn title(invoice: &Invoice) -> &'static str {
    match invoice.kind() {
        InvoiceKind::Invoice | InvoiceKind::Unspecified => "Invoice",
        InvoiceKind::CreditNote => "Credit note",
        InvoiceKind::Draft => "Draft invoice",
    }
}

/// Prints an amount with exactly the decimals of the invoice's currency.
pub fn rounded(invoice: &Invoice, nanos: i64) -> String {
    decimal(nanos.into(), Nanos::PER_UNIT, invoice.decimals.min(9))
}

/// Like [`rounded`], but negative for a credit note, as lists show it.
pub fn signed(invoice: &Invoice, nanos: i64) -> String {
    match invoice.kind() {
        InvoiceKind::CreditNote => rounded(invoice, nanos.saturating_neg()),
        _ => rounded(invoice, nanos),
    }
}

/// Returns the status in words, and whether it is paid, which is `None` if there is nothing to pay.
pub fn status(invoice: &Invoice) -> (String, Option<bool>) {
    let is_credited = invoice.credited_nanos > 0;
    match invoice.kind() {
        InvoiceKind::Draft => ("draft".into(), None),
        InvoiceKind::CreditNote => (format!("credits {}", invoice.corrects), None),
        _ if is_credited && invoice.credited_nanos == invoice.net_nanos => {
            ("credited".into(), None)
        }
        _ if invoice.paid_at_ms > 0 || invoice.due_nanos == 0 => ("paid".into(), Some(true)),
        _ if invoice.open_nanos == Some(0) => ("paid".into(), Some(true)),
        _ => {
            let word = if invoice.overdue { "overdue" } else { "due" };
            let partly_open = invoice
                .open_nanos
                .filter(|open_nanos| *open_nanos != invoice.gross_nanos);
            let open_note =
                partly_open.map(|open_nanos| format!(", {} open", rounded(invoice, open_nanos)));
            let text = format!(
                "{word} {}{}",
                invoice.due_day,
                open_note.unwrap_or_default()
            );
            (text, Some(false))
        }
    }
}

/// Returns the due date, IBAN and payment terms. A credit note asks for no payment.
fn payment(invoice: &Invoice) -> [&str; 3] {
    match invoice.kind() {
        InvoiceKind::CreditNote => [""; 3],
        _ => [&invoice.due_day, &invoice.iban, &invoice.payment_terms].map(String::as_str),
    }
}

/// Returns a file name without an extension. The server's text must not choose a directory.
pub fn file_name(invoice: &Invoice) -> String {
    let name = match invoice.kind() {
        InvoiceKind::Draft => format!("draft-{}", invoice.month),
        _ => invoice.number.clone(),
    };
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

/// Describes what a line charges or deducts. The result is escaped.
pub fn describe(line: &InvoiceLine) -> String {
    let asleep = line
        .resource
        .strip_prefix(nube_types::sleep::RESOURCE_PREFIX)
        .map(|instance_type| format!("{instance_type} asleep"));
    let resource = escape(match line.resource.as_str() {
        _ if !line.description.is_empty() => &line.description,
        "address" => "Elastic address",
        "exposed-port" => "Exposed port",
        "disk" => "Disk storage",
        "image" => "Image storage",
        "snapshot" => "Snapshot storage",
        "internet-out" => "Internet traffic",
        instance_type => asleep.as_deref().unwrap_or(instance_type),
    });
    match line.kind() {
        InvoiceLineKind::Usage if line.price_nanos == 0 => format!("{resource}, free"),
        InvoiceLineKind::Usage | InvoiceLineKind::Charge => resource,
        InvoiceLineKind::MonthlyCap => format!("Monthly cap, {resource}"),
        InvoiceLineKind::Discount => format!("Discount {}", percent(line.basis_points)),
        InvoiceLineKind::SpendingLimit => "Compute past the spending limit".to_owned(),
        InvoiceLineKind::GrantedCredit => "Granted credit".to_owned(),
        InvoiceLineKind::Child => format!("Project {resource}"),
        InvoiceLineKind::Correction => "Correction".to_owned(),
        InvoiceLineKind::Unspecified => "Other".to_owned(),
    }
}

/// Returns the quantity of a usage line in the unit of its price, and that unit's symbol.
fn quantity(line: &InvoiceLine) -> (String, &'static str) {
    quantity_with(line, 3)
}

/// Does the same as [`quantity`], with `decimals_min` decimals for a price below one unit.
fn quantity_with(line: &InvoiceLine, decimals_min: u32) -> (String, &'static str) {
    let (per_unit, symbol) = match line.unit() {
        PriceUnit::Hour => (3600, "h"),
        PriceUnit::GibHour => (3600 * 1024, "GiB-h"),
        PriceUnit::Gib => (1 << 30, "GiB"),
        PriceUnit::Unspecified => (1, ""),
    };
    // One more decimal per whole digit of the price keeps quantity times price within 0.0005 of
    // the exact amount.
    let whole = (line.price_nanos / Nanos::PER_UNIT).unsigned_abs();
    let decimals = whole.checked_ilog10().map_or(decimals_min, |log| log + 4);
    (decimal(line.quantity.into(), per_unit, decimals), symbol)
}

/// Prints a quotient, rounded with ties upward. A 64-bit dividend allows up to 18 decimals.
fn decimal(dividend: i128, divisor: i64, decimals: u32) -> String {
    let scale = 10_i128.pow(decimals);
    let divisor = i128::from(divisor);
    let scaled = (dividend * scale + divisor / 2).div_euclid(divisor);
    let sign = if scaled < 0 { "-" } else { "" };
    let whole = scaled.abs() / scale;
    let fraction = scaled.abs() % scale;
    match decimals as usize {
        0 => format!("{sign}{whole}"),
        width => format!("{sign}{whole}.{fraction:0width$}"),
    }
}

/// Returns the rows of the invoice list for an accountant's CSV file. Credit notes are negative.
pub fn spreadsheet(invoices: &[Invoice]) -> Vec<Vec<String>> {
    let header = "number kind issue_day due_day month project buyer country vat_id currency net vat gross open status";
    let row = |invoice: &Invoice| {
        let buyer = invoice.buyer.clone().unwrap_or_default();
        let kind = title(invoice).to_owned();
        let (status_text, _) = status(invoice);
        let texts = [
            &invoice.number,
            &kind,
            &invoice.issue_day,
            &invoice.due_day,
            &invoice.month,
            &invoice.project_name,
            &buyer.name,
            &buyer.country,
            &buyer.vat_id,
            &invoice.currency,
        ];
        let amounts = [
            invoice.net_nanos,
            invoice.vat_nanos,
            invoice.gross_nanos,
            invoice.open_nanos(),
        ]
        .map(|nanos| signed(invoice, nanos));
        texts
            .into_iter()
            .cloned()
            .chain(amounts)
            .chain([status_text])
            .collect()
    };
    [header.split(' ').map(str::to_owned).collect()]
        .into_iter()
        .chain(invoices.iter().map(row))
        .collect()
}
