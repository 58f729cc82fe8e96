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
    "BillingAccountId",
    "SubAccountId",
    "BillingAccountName",
    "SubAccountName",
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

/// One project's share of the month, with that of its children.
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
    let parents = parents(invoices);
    for line in lines {
        let owner = line.project_id.as_str();
        let payer = parents.get(owner).copied().unwrap_or(owner);
        let project = projects.entry(payer).or_default();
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

/// Maps the id of each child project to that of the project whose invoice has a line for it.
fn parents(invoices: &[Invoice]) -> BTreeMap<&str, &str> {
    let pairs = invoices.iter().flat_map(|invoice| {
        let children = invoice
            .lines
            .iter()
            .filter(|line| line.kind() == InvoiceLineKind::Child);
        children.map(|line| (line.resource.as_str(), invoice.project_id.as_str()))
    });
    pairs.collect()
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
    let invoice = first_invoice.map(|at| documents[at]);
    let mut usage_rows_nanos: BTreeMap<&str, i64> = BTreeMap::new();
    for line in lines {
        let nanos = usage_rows_nanos.entry(&line.project_id).or_default();
        *nanos = nanos.saturating_add(line.amount_nanos);
    }
    let mut rows: Vec<Row> = lines.iter().map(|line| usage(line, invoice)).collect();
    // Usage that rounds to zero gets no invoice, so nothing is billed for it.
    if let (None, Some(line)) = (first_invoice, lines.first()) {
        let base = account(&line.project_id, &line.project_name, &line.day, "");
        let nanos = sum(usage_rows_nanos.values().copied()).saturating_neg();
        rows.extend(charge(&base, "Adjustment", ROUNDING, nanos));
    }
    for (at, document) in documents.iter().enumerate() {
        rows.extend(adjustments(
            document,
            (first_invoice == Some(at)).then(|| usage_rows_nanos.clone()),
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
        ("SubAccountId", id.to_owned()),
        ("SubAccountName", name.to_owned()),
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
/// the sum of each project's usage rows, if they belong to this document.
fn adjustments(document: &Invoice, mut usage_rows_nanos: Option<BTreeMap<&str, i64>>) -> Vec<Row> {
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
    let (children, others): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|line| line.kind() == InvoiceLineKind::Child);
    let mut rows = Vec::new();
    for child in children {
        // Only an export of all projects has the child's own rows.
        let rows_nanos = usage_rows_nanos
            .as_mut()
            .and_then(|sums| sums.remove(child.resource.as_str()));
        let description = rows_nanos.map_or("Usage of a child project", |_| ROUNDING);
        let nanos = child.amount_nanos.saturating_sub(rows_nanos.unwrap_or(0));
        rows.push(row("Adjustment", description, nanos).map(|mut row| {
            row.insert("SubAccountId", child.resource.clone());
            row.insert("SubAccountName", child.description.clone());
            row
        }));
    }
    rows.push(match usage_rows_nanos {
        Some(sums) => {
            let difference = usage_nanos.saturating_sub(sum(sums.into_values()));
            row("Adjustment", ROUNDING, difference)
        }
        None if is_credit_note => row("Adjustment", "Credited usage", usage_nanos),
        None => row("Adjustment", "Reissued usage", usage_nanos),
    });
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

/// Returns the accounts of a bill line. A child project is a sub-account of its parent.
fn line_account(line: &BillLine, invoice: Option<&Invoice>) -> Row {
    let number = invoice.map_or("", |invoice| &invoice.number);
    let mut row = account(&line.project_id, &line.project_name, &line.day, number);
    if let Some(invoice) = invoice.filter(|invoice| invoice.project_id != line.project_id) {
        row.insert("BillingAccountId", invoice.project_id.clone());
        row.insert("BillingAccountName", invoice.project_name.clone());
    }
    row
}

/// Returns the row of a bill line.
fn usage(line: &BillLine, invoice: Option<&Invoice>) -> Row {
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
    let mut row = line_account(line, invoice);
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
mod test;
