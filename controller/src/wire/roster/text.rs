//! Finds the encoding and the separator of a text file, and splits it into fields.

use std::collections::BTreeMap;

use nube_types::text::{NotText, decode_only};

use super::heading::find_header;
use super::{RECORDS_MAX, Record, clean, quote};

/// The bytes 0x80 to 0x9f of Windows-1252. Every other byte is its own code point.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
const NOT_TEXT: &str =
    "the roster is neither text nor an xlsx file without a password; save it as CSV or xlsx";

/// Returns the rows. Without a header, each line is one field.
pub(super) fn records(bytes: &[u8]) -> Result<Vec<Record>, String> {
    let decoded = decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    let (separators, text) = separators(decoded.trim_start_matches('\u{feff}'));
    let mut candidates = Vec::new();
    for separator in separators {
        let table = split(text, separator)?;
        if let Some(header) = find_header(&table.records) {
            candidates.push(((header.rank(), header.record.fields.len()), table));
        }
    }
    match candidates.into_iter().max_by_key(|(rank, _)| *rank) {
        Some((_, table)) => table.open_quote.map_or(Ok(table.records), Err),
        None => Ok(lines(text)),
    }
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    // A file that was joined from two can have lines in UTF-8 and in Windows-1252.
    let by_line = |NotText| {
        bytes
            .split_inclusive(|byte| *byte == b'\n')
            .map(decode_line)
            .collect()
    };
    let text = decode_only(bytes).unwrap_or_else(by_line);
    if text.contains('\0') || text.starts_with("%PDF") {
        return Err(NOT_TEXT.to_owned());
    }
    Ok(text)
}

fn decode_line(line: &[u8]) -> String {
    if let Ok(text) = str::from_utf8(line) {
        return text.to_owned();
    }
    let from_windows = |byte: &u8| {
        let special = byte
            .checked_sub(0x80)
            .and_then(|index| WINDOWS_1252.chars().nth(index.into()));
        special.unwrap_or(char::from(*byte))
    };
    line.iter().map(from_windows).collect()
}

/// Returns the possible separators, of which the last wins a tie, and the text after a `sep=` line.
/// Excel does not count that line as a row.
fn separators(text: &str) -> (Vec<u8>, &str) {
    let (first, rest) = text.split_once('\n').unwrap_or_default();
    match first.trim_matches('"').to_ascii_lowercase().as_bytes() {
        [b's', b'e', b'p', b'=', separator] => (vec![*separator], rest),
        _ => (b"|,;\t".to_vec(), text),
    }
}

#[derive(Default)]
struct Table {
    records: Vec<Record>,
    /// The message about the first field that seems to have swallowed the rows below it.
    open_quote: Option<String>,
}

fn split(text: &str, separator: u8) -> Result<Table, String> {
    let reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator)
        .from_reader(text.as_bytes());
    let mut table = Table::default();
    let mut number = 0;
    for fields in reader.into_records() {
        let fields = fields.map_err(|error| format!("{NOT_TEXT} ({error})"))?;
        // The reader skips empty lines, but a spreadsheet counts them.
        let start = fields.position().map_or(0, csv::Position::byte) as usize;
        let rest = text.get(start..).unwrap_or_default();
        number += 1 + rest.bytes().take_while(|byte| *byte == b'\n').count();
        let hides_address =
            |field: &&str| field.trim().lines().skip(1).any(|line| line.contains('@'));
        if let Some(field) = fields.iter().find(hides_address) {
            table.open_quote.get_or_insert(format!(
                "row {number}: {} continues over lines that have addresses; close its quote, or \
                 give each person a row",
                quote(field)
            ));
        }
        table.records.extend(record(number, &fields));
        if table.records.len() > RECORDS_MAX {
            break;
        }
    }
    Ok(table)
}

fn lines(text: &str) -> Vec<Record> {
    let records = (1..)
        .zip(text.lines())
        .filter_map(|(number, line)| record(number, [line]));
    records.take(RECORDS_MAX + 1).collect()
}

fn record<'a>(number: usize, fields: impl IntoIterator<Item = &'a str>) -> Option<Record> {
    let fields = fields.into_iter().map(clean).enumerate();
    let fields: BTreeMap<_, _> = fields.filter(|(_, field)| !field.is_empty()).collect();
    (!fields.is_empty()).then_some(Record { number, fields })
}
