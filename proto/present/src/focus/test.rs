//! Tests that the rows of the export add up to the invoices.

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
fn a_childs_usage_counts_once_with_and_without_its_bill_lines() {
    let mut invoice = document("1", InvoiceKind::Invoice);
    invoice.lines = vec![InvoiceLine {
        kind: InvoiceLineKind::Child.into(),
        resource: "p-2".into(),
        amount_nanos: 10 * CENT,
        ..InvoiceLine::default()
    }];
    let invoices = [invoice];
    let child_line = BillLine {
        project_id: "p-2".into(),
        ..line()
    };
    let names = "InvoiceId BillingAccountId SubAccountId BilledCost";
    assert_eq!(
        select(&[], &invoices, names),
        ["1|p-1|p-2|0.10", "1|p-1|p-1|0.02"]
    );
    assert_eq!(
        select(&[child_line], &invoices, names),
        [
            "1|p-1|p-2|0.100333333",
            "1|p-1|p-2|-0.000333333",
            "1|p-1|p-1|0.02"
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
