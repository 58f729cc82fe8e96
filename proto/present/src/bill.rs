//! Totals of bill lines. The controllers round each line once, so these are plain sums.

use std::collections::BTreeMap;

use nube_proto::v1::{Bill, BillLine};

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

/// Only traffic has a price per GiB, and nothing but traffic has none per hour.
pub fn is_traffic(line: &BillLine) -> bool {
    line.price_nanos_per_gib != 0 || line.bytes_out != 0
}
