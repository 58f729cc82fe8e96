//! The wording of an invoice, independent of its layout.

use nube_proto::v1::{Invoice, InvoiceKind, InvoiceLineKind, Party, VatCategory};
use nube_types::Nanos;

use super::{decimal, describe, payment, quantity_with, rounded, title};
use crate::text::{country, escape, money, percent};

/// Description, quantity, unit, unit price and amount.
pub type Row = [String; 5];

/// Every text is escaped.
pub struct Document {
    pub title: &'static str,
    pub number: String,
    /// Each party's role and lines, starting with its name.
    pub parties: Vec<(&'static str, Vec<String>)>,
    pub facts: Vec<(&'static str, String)>,
    pub header: Row,
    pub rows: Vec<Row>,
    pub subtotals: Vec<(String, String)>,
    pub total: (String, String),
    pub notes: Vec<String>,
    pub hashes: Vec<String>,
}

impl Document {
    pub fn new(invoice: &Invoice) -> Self {
        let currency = escape(&invoice.currency);
        let address = |party| address(party, invoice.wording);
        let seller = invoice
            .seller
            .iter()
            .map(|seller| ("Seller", address(seller)));
        let project = || vec![escape(&invoice.project_name)];
        let buyer = invoice.buyer.as_ref().map_or_else(project, address);
        let (prepaid, due) = match invoice.kind() {
            InvoiceKind::CreditNote => ("Returned to prepaid credit", "Amount credited"),
            _ => ("Paid from prepaid credit", "Amount due"),
        };
        let sum = |label: &str, nanos: i64| (label.to_owned(), rounded(invoice, nanos));
        let vat = format!("VAT {}", percent(invoice.vat_basis_points));
        let mut subtotals = vec![sum("Net amount", invoice.net_nanos)];
        if invoice.vat_category() == VatCategory::Standard {
            subtotals.push(sum(&vat, invoice.vat_nanos));
        }
        if invoice.prepaid_nanos != 0 {
            subtotals.push(sum("Total", invoice.gross_nanos));
            subtotals.push(sum(prepaid, invoice.prepaid_nanos.saturating_neg()));
        }
        let draft = (invoice.kind() == InvoiceKind::Draft)
            .then_some("This is a draft, not a request for payment. The amounts may change.");
        let [_, iban, terms] = payment(invoice);
        let national = national_vat(invoice);
        let notes = [
            ("", draft.unwrap_or_default()),
            ("Reason: ", invoice.reason.as_str()),
            ("", vat_note(invoice)),
            ("", national.as_str()),
            ("Payment: ", terms),
            ("IBAN: ", iban),
        ];
        let amount = format!("Amount ({currency})");
        let header = ["Description", "Quantity", "", "Unit price", amount.as_str()];
        Self {
            title: title(invoice),
            number: escape(&invoice.number),
            parties: seller.chain([("Buyer", buyer)]).collect(),
            facts: facts(invoice),
            header: header.map(str::to_owned),
            rows: rows(invoice),
            subtotals,
            total: sum(&format!("{due} ({currency})"), invoice.due_nanos),
            notes: labeled(&notes),
            hashes: labeled(&[
                ("Hash: ", invoice.hash.as_str()),
                ("Previous hash: ", invoice.previous_hash.as_str()),
            ]),
        }
    }

    /// Such as `Invoice INV-000042`.
    pub fn heading(&self) -> String {
        let heading = format!("{} {}", self.title, self.number);
        heading.trim_end().to_owned()
    }
}

/// Returns the note with the VAT in the seller's national currency; empty if there is none.
fn national_vat(invoice: &Invoice) -> String {
    let currency = &invoice.currency;
    let national = &invoice.tax_currency;
    if national.is_empty() {
        return String::new();
    }
    let vat = money(invoice.national_vat_nanos, 2);
    let rate = money(invoice.exchange_rate_nanos, 2);
    format!("VAT in {national}: {vat}, at 1 {currency} = {rate} {national}.")
}

/// Why no VAT is charged; empty if it is.
pub(super) fn vat_note(invoice: &Invoice) -> &'static str {
    let seller = invoice.seller.as_ref();
    match invoice.vat_category() {
        VatCategory::Standard => "",
        VatCategory::ReverseCharge => "Reverse charge: the buyer is liable for the VAT.",
        _ if seller.is_none_or(|seller| seller.vat_id.is_empty()) => {
            "Not subject to VAT: the seller has no VAT ID on record."
        }
        _ => "Not subject to VAT: the service is outside the scope of the seller's VAT.",
    }
}

/// Escapes each value and puts its label before it. Omits empty values.
fn labeled(values: &[(&str, &str)]) -> Vec<String> {
    let present = values.iter().filter(|(_, value)| !value.is_empty());
    present
        .map(|(label, value)| format!("{label}{}", escape(value)))
        .collect()
}

/// Returns the lines of a party's address. From wording 1 on, the country has its name.
fn address(party: &Party, wording: u32) -> Vec<String> {
    let city = format!("{} {}", party.postal_code, party.city);
    labeled(&[
        ("", party.name.as_str()),
        ("", party.street.as_str()),
        ("", city.trim()),
        (
            "",
            if wording > 0 {
                country(&party.country)
            } else {
                &party.country
            },
        ),
        ("VAT ID: ", party.vat_id.as_str()),
        ("Registration: ", party.registration.as_str()),
        ("", party.email.as_str()),
        ("", party.phone.as_str()),
    ])
}

fn facts(invoice: &Invoice) -> Vec<(&'static str, String)> {
    let corrects = match invoice.kind() {
        InvoiceKind::CreditNote => "Credits invoice",
        _ => "Replaces invoice",
    };
    let period = format!("{} to {}", invoice.first_day, invoice.last_day);
    let [due_day, ..] = payment(invoice);
    let project = format!("{} ({})", invoice.project_name, invoice.project_id);
    [
        ("Date of issue", invoice.issue_day.as_str()),
        ("Due date", due_day),
        ("Service period", &period),
        ("Project", &project),
        (corrects, &invoice.corrects),
    ]
    .into_iter()
    .filter(|(_, value)| !value.is_empty())
    .map(|(label, value)| (label, escape(value)))
    .collect()
}

fn rows(invoice: &Invoice) -> Vec<Row> {
    // All prices get the decimals of the most precise one, so that their points align.
    let prices = invoice.lines.iter().map(|line| money(line.price_nanos, 0));
    let needed = prices.filter_map(|price| {
        let (_, fraction) = price.split_once('.')?;
        Some(fraction.len() as u32)
    });
    let decimals = needed.fold(invoice.decimals.min(9), u32::max);
    // From wording 1 on, three decimals become four, because they could be read as thousands.
    let instead_of_three = if invoice.wording > 0 { 4 } else { 3 };
    let decimals = if decimals == 3 {
        instead_of_three
    } else {
        decimals
    };
    let rows = invoice.lines.iter().map(|line| {
        let ((count, unit), price) = match line.kind() {
            InvoiceLineKind::Usage => (
                quantity_with(line, instead_of_three),
                decimal(line.price_nanos.into(), Nanos::PER_UNIT, decimals),
            ),
            _ => ((String::new(), ""), String::new()),
        };
        let amount = rounded(invoice, line.amount_nanos);
        [describe(line), count, unit.to_owned(), price, amount]
    });
    rows.collect()
}

/// Breaks text into one or more lines that fit: at spaces, or inside a word that is too long.
pub(super) fn wrap(text: &str, fits: impl Fn(&str) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    for c in text.chars() {
        let end = line.len();
        line.push(c);
        if c != ' ' && end > 0 && !fits(&line) {
            let rest = line.split_off(line.rfind(' ').map_or(end, |space| space + 1));
            lines.push(line.trim_end().to_owned());
            line = rest;
        }
    }
    lines.push(line.trim_end().to_owned());
    lines
}
