//! Converts one month's bill lines and invoices to rows of FOCUS 1.2, the FinOps cost format.

use std::collections::BTreeMap;

use jiff::civil::Date;
use nube_proto::v1::{BillLine, InstanceKind, Invoice, InvoiceKind, InvoiceLineKind};

use crate::bill::is_traffic;
use crate::text::{money, percent};

/// The columns of a group are separated by spaces and share a value, which a `Row` stores
/// under the first name.
const COLUMNS: &[&str] = &[
    "BilledCost EffectiveCost ListCost ContractedCost PricingCurrencyEffectiveCost",
    "BillingCurrency PricingCurrency",
    "BillingAccountId SubAccountId",
    "BillingAccountName SubAccountName",
    "BillingAccountType SubAccountType",
    "BillingPeriodStart",
    "BillingPeriodEnd",
    "ChargePeriodStart",
    "ChargePeriodEnd",
    "ChargeCategory",
    "ChargeClass",
    "ChargeDescription",
    "ChargeFrequency",
    "InvoiceId",
    "ProviderName PublisherName InvoiceIssuerName",
    "ServiceCategory",
    "ServiceSubcategory",
    "ServiceName",
    "ResourceId",
    "ResourceName",
    "ResourceType",
    "ConsumedQuantity",
    "PricingQuantity",
    "PricingUnit ConsumedUnit",
    "PricingCategory",
    "ListUnitPrice ContractedUnitPrice PricingCurrencyListUnitPrice \
     PricingCurrencyContractedUnitPrice",
    "SkuId",
    "SkuPriceId",
    "SkuMeter",
    "SkuPriceDetails",
    "CommitmentDiscountStatus",
    "Tags",
    "RegionId RegionName",
    // A line can cover several zones, so this is always null.
    "AvailabilityZone",
];

const ROUNDING: &str = "Allowances, tiers and rounding";

const BYTES_PER_GIB: u128 = 1 << 30;
const SECONDS_PER_HOUR: u128 = 3600;
const MIB_SECONDS_PER_GIB_HOUR: u128 = 1024 * SECONDS_PER_HOUR;

type Row = BTreeMap<&'static str, String>;

/// One project's share of the month.
#[derive(Default)]
struct Project<'a> {
    lines: Vec<&'a BillLine>,
    documents: Vec<&'a Invoice>,
}

/// Returns the header and the rows; an empty string is null. For each `InvoiceId`, the sum of
/// `BilledCost` is the document's gross total, negated for a credit note.
pub fn rows(
    lines: &[BillLine],
    invoices: &[Invoice],
    currency: &str,
    provider: &str,
) -> Vec<Vec<String>> {
    let mut projects: BTreeMap<&str, Project<'_>> = BTreeMap::new();
    for line in lines {
        let project = projects.entry(&line.project_id).or_default();
        project.lines.push(line);
    }
    for invoice in invoices {
        let project = projects.entry(&invoice.project_id).or_default();
        project.documents.push(invoice);
    }
    let common = Row::from([
        ("BillingCurrency", currency.to_owned()),
        ("BillingAccountType", "Project".to_owned()),
        ("ChargeFrequency", "Usage-Based".to_owned()),
        ("ProviderName", provider.to_owned()),
        ("ServiceCategory", "Other".to_owned()),
        ("ServiceSubcategory", "Other (Other)".to_owned()),
        ("ServiceName", "Billing".to_owned()),
    ]);
    let mut table: Vec<Vec<String>> = vec![columns().map(|(_, name)| name.to_owned()).collect()];
    for Project { lines, documents } in projects.values() {
        table.extend(project_rows(lines, documents).iter().map(|row| {
            let value = |key: &str| row.get(key).or(common.get(key)).cloned();
            columns()
                .map(|(key, _)| value(key).unwrap_or_default())
                .collect::<Vec<String>>()
        }));
    }
    table
}

/// The key in a `Row` and the name of each column.
fn columns() -> impl Iterator<Item = (&'static str, &'static str)> {
    COLUMNS.iter().copied().flat_map(|group| {
        let key = group.split(' ').next().unwrap_or(group);
        group.split(' ').map(move |name| (key, name))
    })
}

/// Returns the rows of one project. Its usage belongs to the first invoice, and every other
/// document gets rows for its own amounts.
fn project_rows(lines: &[&BillLine], documents: &[&Invoice]) -> Vec<Row> {
    let first_invoice = documents
        .iter()
        .position(|document| document.kind() != InvoiceKind::CreditNote);
    let number = first_invoice.map_or("", |at| documents[at].number.as_str());
    let usage_rows_nanos = sum(lines.iter().map(|line| line.amount_nanos));
    let mut rows: Vec<Row> = lines.iter().map(|line| usage(line, number)).collect();
    // Usage that rounds to zero gets no invoice, so nothing is billed for it.
    if let (None, Some(line)) = (first_invoice, lines.first()) {
        let base = account(&line.project_id, &line.project_name, &line.day, "");
        let nanos = usage_rows_nanos.saturating_neg();
        rows.extend(charge(&base, "Adjustment", ROUNDING, nanos));
    }
    for (at, document) in documents.iter().enumerate() {
        rows.extend(adjustments(
            document,
            (first_invoice == Some(at)).then_some(usage_rows_nanos),
        ));
    }
    rows
}

fn sum(amounts: impl Iterator<Item = i64>) -> i64 {
    amounts.fold(0, i64::saturating_add)
}

fn midnight(day: Option<Date>) -> String {
    day.map(|day| format!("{day}T00:00:00Z"))
        .unwrap_or_default()
}

/// Returns the columns that all charges of a project share, for the whole month of `day`.
fn account(id: &str, name: &str, day: &str, number: &str) -> Row {
    let day = day.parse::<Date>().ok();
    let start = midnight(day.map(Date::first_of_month));
    let end = midnight(day.and_then(|day| day.last_of_month().tomorrow().ok()));
    let name = if name.is_empty() { id } else { name };
    Row::from([
        ("BillingAccountId", id.to_owned()),
        ("BillingAccountName", name.to_owned()),
        ("BillingPeriodStart", start.clone()),
        ("BillingPeriodEnd", end.clone()),
        ("ChargePeriodStart", start),
        ("ChargePeriodEnd", end),
        ("InvoiceId", number.to_owned()),
    ])
}

/// Returns `base` with a charge added, or `None` if the amount is zero.
fn charge(base: &Row, category: &str, description: &str, nanos: i64) -> Option<Row> {
    let mut row = base.clone();
    row.extend([
        ("BilledCost", money(nanos, 2)),
        ("ChargeCategory", category.to_owned()),
        ("ChargeDescription", description.to_owned()),
    ]);
    (nanos != 0).then_some(row)
}

/// Returns the rows that bring the usage rows to the document's gross total. `usage_rows_nanos` is
/// the sum of the usage rows, if they belong to this document.
fn adjustments(document: &Invoice, usage_rows_nanos: Option<i64>) -> Vec<Row> {
    let id = &document.project_id;
    let name = &document.project_name;
    let mut base = account(id, name, &document.first_day, &document.number);
    let is_credit_note = document.kind() == InvoiceKind::CreditNote;
    if is_credit_note || !document.corrects.is_empty() {
        base.insert("ChargeClass", "Correction".to_owned());
    }
    let row = |category: &str, description: &str, nanos: i64| {
        let nanos = nanos.saturating_mul(if is_credit_note { -1 } else { 1 });
        charge(&base, category, description, nanos)
    };
    let (usage_lines, others): (Vec<_>, Vec<_>) = document
        .lines
        .iter()
        .partition(|line| line.kind() == InvoiceLineKind::Usage);
    let usage_nanos = sum(usage_lines.iter().map(|line| line.amount_nanos));
    let mut rows = vec![match usage_rows_nanos {
        Some(rows_nanos) => {
            let difference = usage_nanos.saturating_sub(rows_nanos);
            row("Adjustment", ROUNDING, difference)
        }
        None if is_credit_note => row("Adjustment", "Credited usage", usage_nanos),
        None => row("Adjustment", "Reissued usage", usage_nanos),
    }];
    for line in others {
        let (category, description) = match line.kind() {
            InvoiceLineKind::MonthlyCap => {
                ("Adjustment", format!("Monthly cap of {}", line.resource))
            }
            InvoiceLineKind::Discount => (
                "Credit",
                format!("Discount of {}", percent(line.basis_points)),
            ),
            InvoiceLineKind::SpendingLimit => ("Adjustment", "Spending limit".to_owned()),
            InvoiceLineKind::GrantedCredit => ("Credit", "Granted credit".to_owned()),
            InvoiceLineKind::Charge => ("Adjustment", line.description.clone()),
            _ => ("Adjustment", "Correction".to_owned()),
        };
        rows.push(row(category, &description, line.amount_nanos));
    }
    rows.push(row("Tax", "VAT", document.vat_nanos));
    rows.into_iter().flatten().collect()
}

/// The service's category, subcategory and name, and the type of the resource.
fn service(line: &BillLine) -> [&'static str; 4] {
    match line.resource.as_str() {
        "internet-out" => ["Networking", "Network Connectivity", "Traffic", "Instance"],
        "address" => [
            "Networking",
            "Network Infrastructure",
            "Addresses",
            "Address",
        ],
        "exposed-port" => [
            "Networking",
            "Network Infrastructure",
            "Exposed ports",
            "Port",
        ],
        "disk" => ["Storage", "Block Storage", "Disks", "Instance"],
        "image" => ["Storage", "Block Storage", "Images", "Image"],
        "snapshot" => ["Storage", "Backup Storage", "Snapshots", "Snapshot"],
        _ if line.kind() == InstanceKind::Container => {
            ["Compute", "Containers", "Containers", "Instance"]
        }
        _ => ["Compute", "Virtual Machines", "Machines", "Instance"],
    }
}

/// Prints `amount / per_unit`. Fifteen decimals keep quantity × price within a nano-unit of the
/// cost.
fn quantity(amount: u64, per_unit: u128) -> String {
    const SCALE: u128 = 10_u128.pow(15);
    let scaled = (u128::from(amount) * SCALE + per_unit / 2) / per_unit;
    let decimals = format!("{:015}", scaled % SCALE);
    format!("{}.{:0<2}", scaled / SCALE, decimals.trim_end_matches('0'))
}

/// Returns the row of a bill line. `number` is that of its invoice, and empty if there is none.
fn usage(line: &BillLine, number: &str) -> Row {
    let [category, subcategory, name, resource_type] = service(line);
    // `is_traffic` looks at the price and the bytes, so it misses a traffic line where both are
    // zero. The service's name catches that one.
    let is_priced_per_gib = is_traffic(line) || name == "Traffic";
    let is_storage = category == "Storage";
    let (unit, per_unit, consumed) = if is_priced_per_gib {
        ("GiB", BYTES_PER_GIB, line.bytes_out)
    } else if is_storage {
        ("GiB-Hours", MIB_SECONDS_PER_GIB_HOUR, line.mib_seconds)
    } else {
        ("Hours", SECONDS_PER_HOUR, line.seconds)
    };
    let price = if is_priced_per_gib {
        line.price_nanos_per_gib
    } else {
        line.price_nanos_per_hour
    };
    // Only plain hours have a minimum charge. Its seconds are priced, but not consumed.
    let priced = if is_priced_per_gib || is_storage {
        consumed
    } else {
        consumed.saturating_add(line.minimum_seconds)
    };
    let day = line.day.parse::<Date>().ok();
    let next = day.and_then(|day| day.tomorrow().ok());
    let tags = serde_json::to_string(&line.labels).ok();
    let tags = tags.filter(|_| !line.labels.is_empty());
    let sku = &line.resource;
    let mut row = account(&line.project_id, &line.project_name, &line.day, number);
    row.extend([
        ("BilledCost", money(line.amount_nanos, 2)),
        ("ChargePeriodStart", midnight(day)),
        ("ChargePeriodEnd", midnight(next)),
        ("ChargeCategory", "Usage".to_owned()),
        ("ChargeDescription", format!("Usage of {sku}")),
        ("ServiceCategory", category.to_owned()),
        ("ServiceSubcategory", subcategory.to_owned()),
        ("ServiceName", name.to_owned()),
        ("ResourceId", line.resource_id.clone()),
        ("ResourceName", line.resource_name.clone()),
        ("ResourceType", resource_type.to_owned()),
        ("ConsumedQuantity", quantity(consumed, per_unit)),
        ("PricingQuantity", quantity(priced, per_unit)),
        ("PricingUnit", unit.to_owned()),
        ("PricingCategory", "Standard".to_owned()),
        ("ListUnitPrice", money(price, 2)),
        ("SkuId", sku.clone()),
        ("SkuPriceId", format!("{sku}/v{}", line.price_version)),
        ("SkuMeter", category.to_owned()),
        ("Tags", tags.unwrap_or_default()),
        ("RegionId", nube_types::net::REGION.to_owned()),
    ]);
    row
}

#[cfg(test)]
mod test {
    use nube_proto::v1::InvoiceLine;

    use super::*;

    const CENT: i64 = 10_000_000;

    fn line() -> BillLine {
        BillLine {
            resource: "n1.large".into(),
            resource_id: "i-1".into(),
            project_id: "p-1".into(),
            day: "2026-12-31".into(),
            price_version: 2,
            price_nanos_per_hour: 6_020_000_000,
            seconds: 45,
            minimum_seconds: 15,
            amount_nanos: 100_333_333,
            labels: [("team".to_owned(), "a\"b".to_owned())].into(),
            ..BillLine::default()
        }
    }

    fn document(number: &str, kind: InvoiceKind) -> Invoice {
        let item = |kind: InvoiceLineKind, cents: i64| InvoiceLine {
            kind: kind.into(),
            basis_points: 1000,
            amount_nanos: cents * CENT,
            ..InvoiceLine::default()
        };
        Invoice {
            number: number.into(),
            kind: kind.into(),
            project_id: "p-1".into(),
            first_day: "2026-12-01".into(),
            lines: vec![
                item(InvoiceLineKind::Usage, 10),
                item(InvoiceLineKind::Discount, -1),
            ],
            vat_nanos: 2 * CENT,
            ..Invoice::default()
        }
    }

    /// The named columns of each row.
    fn select(lines: &[BillLine], invoices: &[Invoice], names: &str) -> Vec<String> {
        let table = rows(lines, invoices, "EUR", "Nube");
        let at = |name: &str| table[0].iter().position(|one| one == name).expect(name);
        let pick = |row: &Vec<String>| {
            let values: Vec<&str> = names
                .split(' ')
                .map(|name| row[at(name)].as_str())
                .collect();
            values.join("|")
        };
        table[1..].iter().map(pick).collect()
    }

    #[test]
    fn each_document_adds_up_to_its_gross_total() {
        let documents = [
            document("1", InvoiceKind::Invoice),
            document("2", InvoiceKind::CreditNote),
        ];
        let names = "InvoiceId ChargeCategory ChargeClass ChargeDescription BilledCost";
        assert_eq!(
            select(&[line()], &documents, names),
            [
                "1|Usage||Usage of n1.large|0.100333333",
                "1|Adjustment||Allowances, tiers and rounding|-0.000333333",
                "1|Credit||Discount of 10%|-0.01",
                "1|Tax||VAT|0.02",
                "2|Adjustment|Correction|Credited usage|-0.10",
                "2|Credit|Correction|Discount of 10%|0.01",
                "2|Tax|Correction|VAT|-0.02",
            ]
        );
    }

    #[test]
    fn usage_without_a_document_adds_up_to_zero() {
        let names = "InvoiceId BilledCost ChargePeriodStart BillingPeriodEnd Tags";
        assert_eq!(
            select(&[line()], &[], names),
            [
                r#"|0.100333333|2026-12-31T00:00:00Z|2027-01-01T00:00:00Z|{"team":"a\"b"}"#,
                "|-0.100333333|2026-12-01T00:00:00Z|2027-01-01T00:00:00Z|",
            ]
        );
    }

    #[test]
    fn quantities_are_in_the_unit_of_the_price() {
        let disk = BillLine {
            resource: "disk".into(),
            mib_seconds: 10 * 1024 * 3600,
            ..line()
        };
        let traffic = BillLine {
            resource: "internet-out".into(),
            bytes_out: 3 << 29,
            price_nanos_per_gib: 2 * CENT,
            ..line()
        };
        let names = "ConsumedQuantity PricingQuantity PricingUnit ListUnitPrice SkuPriceId";
        assert_eq!(
            select(&[line(), disk, traffic], &[], names)[..3],
            [
                "0.0125|0.016666666666667|Hours|6.02|n1.large/v2",
                "10.00|10.00|GiB-Hours|6.02|disk/v2",
                "1.50|1.50|GiB|0.02|internet-out/v2",
            ]
        );
    }
}
