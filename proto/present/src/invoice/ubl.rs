//! Writes an invoice as EN 16931 in the UBL 2.1 syntax. The schema fixes the order of elements.
//! It is Peppol BIS Billing 3.0 if both parties have endpoints. Names such as BR-O-02 and DE-R-001
//! are rules of those standards.

use nube_proto::v1::{
    Invoice, InvoiceKind, InvoiceLine, InvoiceLineKind, Party, PriceUnit, VatCategory,
};
use nube_types::Nanos;

use super::document::vat_note;
use super::{decimal, describe, payment, quantity, rounded};
use crate::text::{escape, money};

const SCHEMA: &str = "urn:oasis:names:specification:ubl:schema:xsd";
const CENT: i64 = Nanos::PER_UNIT / 100;
const PEPPOL: &str = "#compliant#urn:fdc:peppol.eu:2017:poacc:billing:3.0";
const PEPPOL_PROFILE: &str = "urn:fdc:peppol.eu:2017:poacc:billing:01:1.0";

/// A UBL `Invoice` or `CreditNote`. Fails for a draft, and without the details of both parties.
pub fn ubl(invoice: &Invoice) -> Result<String, String> {
    let (root, type_code) = match invoice.kind() {
        InvoiceKind::Draft => {
            return Err("a draft has no UBL form; wait until its month is invoiced".to_owned());
        }
        InvoiceKind::CreditNote => ("CreditNote", "381"),
        _ => ("Invoice", "380"),
    };
    let (Some(seller), Some(buyer)) = (&invoice.seller, &invoice.buyer) else {
        return Err(missing_party(invoice));
    };
    // BR-CL-08 reads text between number signs as a subject code, unless the note starts with one.
    let note = match invoice.reason.as_str() {
        reason if reason.contains('#') => format!("#AAI#{reason}"),
        reason => reason.to_owned(),
    };
    let (extension, profile) = match seller.endpoint.is_empty() || buyer.endpoint.is_empty() {
        true => ("", ""),
        false => (PEPPOL, PEPPOL_PROFILE),
    };
    let [due_day, iban, terms] = payment(invoice);
    let mut body = vec![
        leaf(
            "CustomizationID",
            &format!("urn:cen.eu:en16931:2017{extension}"),
        ),
        leaf("ProfileID", profile),
        leaf("ID", &invoice.number),
        leaf("IssueDate", &invoice.issue_day),
        leaf("DueDate", due_day),
        leaf(&format!("{root}TypeCode"), type_code),
        leaf("Note", &note),
        leaf("DocumentCurrencyCode", &invoice.currency),
        leaf("TaxCurrencyCode", &invoice.tax_currency),
        leaf("BuyerReference", &invoice.project_name),
        references(invoice),
        group("AccountingSupplierParty", &[party(invoice, seller, true)]),
        group("AccountingCustomerParty", &[party(invoice, buyer, false)]),
        payment_means(invoice, seller, iban),
        group("PaymentTerms", &[leaf("Note", terms)]),
    ];
    let deductions = invoice.lines.iter().filter(|line| line.amount_nanos < 0);
    body.extend(deductions.map(|line| allowance(invoice, line)));
    body.extend([tax_total(invoice), national_tax(invoice), totals(invoice)]);
    let items = invoice.lines.iter().filter(|line| match line.kind() {
        InvoiceLineKind::Usage => line.amount_nanos >= 0,
        _ => line.amount_nanos > 0,
    });
    body.extend(
        items
            .enumerate()
            .map(|(index, line)| item(invoice, index + 1, line)),
    );
    Ok(format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <{root} xmlns=\"{SCHEMA}:{root}-2\" \
         xmlns:cac=\"{SCHEMA}:CommonAggregateComponents-2\" \
         xmlns:cbc=\"{SCHEMA}:CommonBasicComponents-2\">\n{}</{root}>\n",
        indent(&body)
    ))
}

/// Returns the elements for the service period and for the invoice that this one corrects.
fn references(invoice: &Invoice) -> String {
    let days = [
        leaf("StartDate", &invoice.first_day),
        leaf("EndDate", &invoice.last_day),
    ];
    let corrected = group("InvoiceDocumentReference", &[leaf("ID", &invoice.corrects)]);
    group("InvoicePeriod", &days) + &group("BillingReference", &[corrected])
}

/// Returns the element that states how to pay. Its code is from UNTDID 4461.
fn payment_means(invoice: &Invoice, seller: &Party, iban: &str) -> String {
    let code = match (iban, seller.country.as_str()) {
        // DE-R-001 requires the element; 1 leaves the means open.
        ("", "DE") if !seller.endpoint.is_empty() => "1",
        ("", _) => return String::new(),
        // A SEPA transfer. DK-R-005 allows no other with an IBAN alone.
        (_, country) if invoice.currency == "EUR" || country == "DK" => "58",
        // This is a general credit transfer.
        _ => "30",
    };
    let parts = [
        leaf("PaymentMeansCode", code),
        leaf(
            "PaymentID",
            if iban.is_empty() { "" } else { &invoice.number },
        ),
        group("PayeeFinancialAccount", &[leaf("ID", iban)]),
    ];
    group("PaymentMeans", &parts)
}

/// Returns the VAT total in the seller's national currency (BT-111), if there is one.
fn national_tax(invoice: &Invoice) -> String {
    if invoice.tax_currency.is_empty() {
        return String::new();
    }
    let vat = money(invoice.national_vat_nanos, 2);
    let amount = qualified("TaxAmount", ("currencyID", &invoice.tax_currency), &vat);
    group("TaxTotal", &[amount])
}

/// Returns the party's company ID. DK-R-014 and NL-R-003 require the trade register's scheme.
fn registration(party: &Party) -> String {
    let scheme = match party.country.as_str() {
        _ if party.endpoint.is_empty() || party.registration.is_empty() => None,
        "DK" => Some("0184"),
        "NL" => Some("0106"),
        _ => None,
    };
    match scheme {
        Some(scheme) => qualified("CompanyID", ("schemeID", scheme), &party.registration),
        None => leaf("CompanyID", &party.registration),
    }
}

/// Returns the error for an invoice that lacks its seller or buyer.
fn missing_party(invoice: &Invoice) -> String {
    let number = match invoice.kind() {
        InvoiceKind::CreditNote => "NUMBER".to_owned(),
        _ => escape(&invoice.number),
    };
    format!(
        "UBL needs the details of both the seller and the buyer; `cloudctl invoice seller` \
         and `cloudctl invoice buyer` set them, and `cloudctl invoice credit {number} \
         --reissue` issues the invoice again"
    )
}

fn party(invoice: &Invoice, party: &Party, is_seller: bool) -> String {
    // BR-O-02 forbids VAT ids in a document that is not subject to VAT.
    let has_vat_id = category_code(invoice) != "O" && !party.vat_id.is_empty();
    // BR-CO-26 requires some identifier of the seller.
    let needs_id = is_seller && !has_vat_id && party.registration.is_empty();
    let address = [
        leaf("StreetName", &party.street),
        leaf("CityName", &party.city),
        leaf("PostalZone", &party.postal_code),
        group("Country", &[leaf("IdentificationCode", &party.country)]),
    ];
    let endpoint = party.endpoint.split_once(':');
    let endpoint = endpoint.map(|(scheme, id)| qualified("EndpointID", ("schemeID", scheme), id));
    let mut parts = Vec::from_iter(endpoint);
    if needs_id {
        parts.push(group("PartyIdentification", &[leaf("ID", &party.name)]));
    }
    parts.push(group("PostalAddress", &address));
    if has_vat_id {
        parts.push(group(
            "PartyTaxScheme",
            &[leaf("CompanyID", &party.vat_id), tax_scheme()],
        ));
    }
    let entity = [leaf("RegistrationName", &party.name), registration(party)];
    parts.push(group("PartyLegalEntity", &entity));
    // DE-R-005 requires a name with the telephone number.
    let contact = [
        leaf(
            "Name",
            if party.phone.is_empty() {
                ""
            } else {
                &party.name
            },
        ),
        leaf("Telephone", &party.phone),
        leaf("ElectronicMail", &party.email),
    ];
    parts.push(group("Contact", &contact));
    group("Party", &parts)
}

/// Returns the element for a line with a negative amount, which UBL calls an allowance.
fn allowance(invoice: &Invoice, line: &InvoiceLine) -> String {
    let parts = [
        leaf("ChargeIndicator", "false"),
        leaf("AllowanceChargeReason", &describe(line)),
        amount(invoice, "Amount", line.amount_nanos.saturating_neg()),
        category(invoice, "TaxCategory", "", ""),
    ];
    group("AllowanceCharge", &parts)
}

fn tax_total(invoice: &Invoice) -> String {
    let exemption = match category_code(invoice) {
        "S" => String::new(),
        code => format!("VATEX-EU-{code}"),
    };
    let tax = || amount(invoice, "TaxAmount", invoice.vat_nanos);
    let subtotal = [
        amount(invoice, "TaxableAmount", invoice.net_nanos),
        tax(),
        category(invoice, "TaxCategory", &exemption, vat_note(invoice)),
    ];
    group("TaxTotal", &[tax(), group("TaxSubtotal", &subtotal)])
}

fn totals(invoice: &Invoice) -> String {
    let amounts = invoice.lines.iter().map(|line| line.amount_nanos.max(0));
    let charged = amounts.fold(0, i64::saturating_add);
    let parts = [
        ("LineExtensionAmount", charged),
        ("TaxExclusiveAmount", invoice.net_nanos),
        ("TaxInclusiveAmount", invoice.gross_nanos),
        (
            "AllowanceTotalAmount",
            charged.saturating_sub(invoice.net_nanos),
        ),
        ("PrepaidAmount", invoice.prepaid_nanos),
        ("PayableAmount", invoice.due_nanos),
    ];
    group(
        "LegalMonetaryTotal",
        &parts.map(|(name, nanos)| amount(invoice, name, nanos)),
    )
}

/// Returns the element for a line that charges something. `id` is its number, from 1.
fn item(invoice: &Invoice, id: usize, line: &InvoiceLine) -> String {
    let (name, quantity_name) = match invoice.kind() {
        InvoiceKind::CreditNote => ("CreditNoteLine", "CreditedQuantity"),
        _ => ("InvoiceLine", "InvoicedQuantity"),
    };
    let (count, price, exact) = match line.kind() {
        InvoiceLineKind::Usage => {
            let (count, _) = quantity(line);
            (count, line.price_nanos, line.exact_nanos)
        }
        _ => ("1".to_owned(), line.amount_nanos, line.amount_nanos),
    };
    // UN/ECE Recommendation 20 has no code for GiB-hours; C62 is a plain count.
    let (unit, description) = match line.unit() {
        PriceUnit::Hour => ("HUR", ""),
        PriceUnit::Gib => ("E62", ""),
        PriceUnit::GibHour => ("C62", "Quantity in GiB-hours"),
        PriceUnit::Unspecified => ("C62", ""),
    };
    let about = [
        leaf("Description", description),
        leaf("Name", &describe(line)),
        category(invoice, "ClassifiedTaxCategory", "", ""),
    ];
    let parts = [
        leaf("ID", &id.to_string()),
        format!("<cbc:{quantity_name} unitCode=\"{unit}\">{count}</cbc:{quantity_name}>\n"),
        amount(invoice, "LineExtensionAmount", line.amount_nanos),
        rounding(invoice, line.amount_nanos.saturating_sub(exact)),
        group("Item", &about),
        group(
            "Price",
            &[in_currency(invoice, "PriceAmount", &money(price, 2))],
        ),
    ];
    group(name, &parts)
}

/// A currency without decimals rounds a line by more than the 0.02 that recipients tolerate, so
/// the line states the difference.
fn rounding(invoice: &Invoice, nanos: i64) -> String {
    if invoice.decimals > 0 || (-CENT..=CENT).contains(&nanos) {
        return String::new();
    }
    let difference = decimal(i128::from(nanos).abs(), Nanos::PER_UNIT, 2);
    let parts = [
        leaf("ChargeIndicator", if nanos > 0 { "true" } else { "false" }),
        leaf("AllowanceChargeReason", "Rounding"),
        in_currency(invoice, "Amount", &difference),
    ];
    group("AllowanceCharge", &parts)
}

/// Returns the VAT category's code: standard rate, reverse charge, or outside the scope of VAT.
fn category_code(invoice: &Invoice) -> &'static str {
    match invoice.vat_category() {
        VatCategory::Standard => "S",
        VatCategory::ReverseCharge => "AE",
        VatCategory::NotSubject | VatCategory::Unspecified => "O",
    }
}

fn category(invoice: &Invoice, name: &str, exemption_code: &str, exemption: &str) -> String {
    let code = category_code(invoice);
    // BR-O-05 and BR-O-06 forbid a rate in category O.
    let rate = match code {
        "S" => decimal(invoice.vat_basis_points.into(), 100, 2),
        "AE" => "0".to_owned(),
        _ => String::new(),
    };
    let parts = [
        leaf("ID", code),
        leaf("Percent", &rate),
        leaf("TaxExemptionReasonCode", exemption_code),
        leaf("TaxExemptionReason", exemption),
        tax_scheme(),
    ];
    group(name, &parts)
}

fn tax_scheme() -> String {
    group("TaxScheme", &[leaf("ID", "VAT")])
}

fn amount(invoice: &Invoice, name: &str, nanos: i64) -> String {
    in_currency(invoice, name, &rounded(invoice, nanos))
}

fn in_currency(invoice: &Invoice, name: &str, number: &str) -> String {
    qualified(name, ("currencyID", &invoice.currency), number)
}

/// An element with one attribute.
fn qualified(name: &str, (attribute, value): (&str, &str), text: &str) -> String {
    let value = xml_text(value);
    let text = xml_text(text);
    format!("<cbc:{name} {attribute}=\"{value}\">{text}</cbc:{name}>\n")
}

/// An element with text; nothing if the text is empty.
fn leaf(name: &str, text: &str) -> String {
    match text.trim() {
        "" => String::new(),
        text => format!("<cbc:{name}>{}</cbc:{name}>\n", xml_text(text)),
    }
}

/// An element with children; nothing if they are all empty.
fn group(name: &str, children: &[String]) -> String {
    match indent(children).as_str() {
        "" => String::new(),
        children => format!("<cac:{name}>\n{children}</cac:{name}>\n"),
    }
}

fn indent(elements: &[String]) -> String {
    let lines = elements.iter().flat_map(|element| element.lines());
    lines.flat_map(|line| ["  ", line, "\n"]).collect()
}

/// Escapes text for XML, which cannot represent most control characters, nor U+FFFE and U+FFFF.
fn xml_text(text: &str) -> String {
    let text = escape(text).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}");
    quick_xml::escape::escape(text).into_owned()
}
