//! Orders the texts of a column as people expect: `web-9` before `web-10`, and 512 MiB before 2 GiB.

use nube_types::Nanos;

const UNITS: [(&str, i128); 4] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Piece {
    Number(i128),
    Text(String),
}

/// Returns the sort key of a text: its amount or size, or else its runs of digits and of other
/// characters.
pub fn key(text: &str) -> Vec<Piece> {
    if let Some(quantity) = quantity(text) {
        return vec![Piece::Number(quantity)];
    }
    let letters = Vec::from_iter(text.to_lowercase().chars());
    let runs = letters.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let piece = |run: String| run.parse().map_or(Piece::Text(run), Piece::Number);
    runs.map(String::from_iter).map(piece).collect()
}

/// Reads an amount of money or a size, in billionths.
fn quantity(text: &str) -> Option<i128> {
    // An amount below one cent sorts right after zero.
    if text.starts_with("less than ") {
        return Some(1);
    }
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let digits = number.trim_start_matches('-');
    let sign = if digits == number { 1 } else { -1 };
    let Nanos(nanos) = Nanos::parse(digits).ok()?;
    let unit = UNITS.iter().find(|(name, _)| unit.starts_with(name));
    Some(sign * i128::from(nanos) * unit.map_or(1, |(_, factor)| *factor))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn names_addresses_sizes_and_amounts_have_their_usual_order() {
        for column in [
            ["db", "Web-9", "web-10", "web-10a"],
            ["10.0.0.9", "10.0.0.10", "10.0.1.2", "192.0.2.1:80"],
            ["512 MiB", "1.5 GiB", "10 GiB", "1 TiB"],
            ["-2.50 EUR", "0.00 EUR", "less than 0.01 EUR", "0.01 EUR"],
            ["0.0020 EUR", "0.01 EUR", "9.00 EUR", "10.00 EUR"],
        ] {
            assert!(column.is_sorted_by(|a, b| key(a) < key(b)), "{column:?}");
        }
    }
}
