//! Totals and wording of bill lines. The controllers round each line once, so totals are plain
//! sums.

use std::collections::BTreeMap;

use nube_proto::v1::{Bill, BillLine, BillLineExplanation, BillVerification, InstanceKind};

use crate::text::{bytes, escape, hms, money, time};

/// Lines added up under one key.
pub struct Sum<'a> {
    pub last: &'a BillLine,
    pub lines: usize,
    pub seconds: u64,
    pub minimum_seconds: u64,
    pub mib_seconds: u64,
    pub bytes_out: u64,
    pub bytes_in: u64,
    pub amount_nanos: i64,
    pub open: bool,
}

pub fn sums(bill: &Bill, key: impl Fn(&BillLine) -> String) -> Vec<Sum<'_>> {
    let mut sums: BTreeMap<String, Sum<'_>> = BTreeMap::new();
    for line in &bill.lines {
        let sum = sums.entry(key(line)).or_insert(Sum {
            last: line,
            lines: 0,
            seconds: 0,
            minimum_seconds: 0,
            mib_seconds: 0,
            bytes_out: 0,
            bytes_in: 0,
            amount_nanos: 0,
            open: false,
        });
        sum.last = line;
        sum.lines += 1;
        sum.seconds = sum.seconds.saturating_add(line.seconds);
        sum.minimum_seconds = sum.minimum_seconds.saturating_add(line.minimum_seconds);
        sum.mib_seconds = sum.mib_seconds.saturating_add(line.mib_seconds);
        sum.bytes_out = sum.bytes_out.saturating_add(line.bytes_out);
        sum.bytes_in = sum.bytes_in.saturating_add(line.bytes_in);
        sum.amount_nanos = sum.amount_nanos.saturating_add(line.amount_nanos);
        sum.open |= line.open;
    }
    sums.into_values().collect()
}

/// Grouping key: a resource id and what it is billed for.
pub fn thing(line: &BillLine) -> String {
    format!("{}/{}", line.resource_id, line.resource)
}

/// Returns whether the line is for traffic, which alone has a price per GiB or outgoing bytes.
pub fn is_traffic(line: &BillLine) -> bool {
    line.price_nanos_per_gib != 0 || line.bytes_out != 0
}

pub fn price(line: &BillLine) -> String {
    if is_traffic(line) {
        return format!("{}/GiB", money(line.price_nanos_per_gib, 4));
    }
    let hour = line.price_nanos_per_hour;
    match line.mib_seconds {
        0 => format!("{}/h", money(hour, 4)),
        _ => format!("{}/GiB/h", money(hour, 6)),
    }
}

/// Traffic in bytes, storage in GiB × hours, and all else in time.
pub fn used(sum: &Sum<'_>) -> String {
    if is_traffic(sum.last) {
        return bytes(sum.bytes_out);
    }
    match sum.mib_seconds {
        0 => hms(sum.seconds),
        mib_seconds => {
            let thousandths = u128::from(mib_seconds) * 1000 / (1024 * 3600);
            format!("{}.{:03} GiB h", thousandths / 1000, thousandths % 1000)
        }
    }
}

/// The month's first day.
pub fn parse_month(text: &str) -> Result<jiff::civil::Date, String> {
    let first = format!("{}-01", text.trim()).parse();
    first.map_err(|_| "a month has the form 2026-11".to_owned())
}

/// What a verification compared, as names and values.
pub fn compared(verification: &BillVerification) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    let mut add = |name, value: String| fields.push((name, value));
    add("compared at", format!("log index {}", verification.index));
    let replayed = format!(
        "{} entries from snapshot {}",
        verification.entries_replayed, verification.snapshot_index
    );
    add("replayed", replayed);
    add("intervals", verification.intervals.to_string());
    add("transitions", verification.transitions.to_string());
    if verification.invoices > 0 {
        add("invoices", verification.invoices.to_string());
    }
    let ledger = verification.seconds_ledger;
    let recomputed = verification.seconds_recomputed;
    add(
        "seconds",
        format!("{ledger} in the ledger, {recomputed} recomputed"),
    );
    let ledger = verification.bytes_ledger;
    let recomputed = verification.bytes_recomputed;
    add(
        "bytes out",
        format!("{ledger} in the ledger, {recomputed} as hosts counted"),
    );
    add("live state", verification.state_hash.clone());
    add("rebuilt", verification.replayed_state_hash.clone());
    fields
}

/// The line that is explained, as names and values.
pub fn explained(line: &BillLine, price_effective_from_ms: u64) -> [(&'static str, String); 5] {
    let kind = match (line.resource.as_str(), line.kind()) {
        ("address", _) => "address",
        ("exposed-port", _) => "port",
        ("image", _) => "image",
        ("snapshot", _) => "snapshot",
        (_, InstanceKind::Machine) => "machine",
        (_, InstanceKind::Container) => "container",
        _ => "instance",
    };
    let version = line.price_version;
    let since = time(price_effective_from_ms);
    let price = format!("{}, version {version} in effect since {since}", price(line));
    [
        ("line", line.id.clone()),
        (
            kind,
            format!("{} ({})", line.resource_name, line.resource_id),
        ),
        ("resource", line.resource.clone()),
        ("price", price),
        ("amount", money(line.amount_nanos, 9)),
    ]
}

/// The last step of an explanation. The result is escaped.
pub fn formula(explanation: &BillLineExplanation) -> String {
    let numerator = escape(&explanation.numerator);
    let denominator = escape(&explanation.denominator);
    format!("amount = round_half_even({numerator} / {denominator}) nano-units")
}
