//! Lays out an invoice as plain text.

use std::iter::once;

use nube_proto::v1::Invoice;

use super::document::{Document, wrap};

const WIDTH: usize = 80;
const LABEL_WIDTH: usize = 18;
const DESCRIPTION_WIDTH_MIN: usize = 16;

/// The complete document, in 80 columns unless its numbers need more.
pub fn text(invoice: &Invoice) -> String {
    let document = Document::new(invoice);
    let mut sections = vec![vec![document.heading()]];
    for (role, lines) in &document.parties {
        sections.push(field(role, lines));
    }
    let facts = document.facts.iter();
    let facts = facts.flat_map(|(label, value)| field(label, std::slice::from_ref(value)));
    sections.push(facts.collect());
    sections.push(table(&document));
    sections.push(wrapped(&document.notes, WIDTH));
    sections.push(wrapped(&document.hashes, WIDTH));
    sections.retain(|lines| !lines.is_empty());
    let sections: Vec<String> = sections.iter().map(|lines| lines.join("\n")).collect();
    format!("{}\n", sections.join("\n\n"))
}

fn wrapped(texts: &[String], width: usize) -> Vec<String> {
    let lines = |text: &String| wrap(text, |line| line.chars().count() <= width);
    texts.iter().flat_map(lines).collect()
}

fn field(label: &str, values: &[String]) -> Vec<String> {
    let labels = once(label).chain(std::iter::repeat(""));
    labels
        .zip(wrapped(values, WIDTH - LABEL_WIDTH))
        .map(|(label, line)| format!("{label:LABEL_WIDTH$}{line}"))
        .collect()
}

fn table(document: &Document) -> Vec<String> {
    let rows = || once(&document.header).chain(&document.rows);
    let [count_width, unit_width, price_width, amount_width] = [1_usize, 2, 3, 4].map(|column| {
        let widths = rows().map(|row| row[column].chars().count());
        widths.fold(0, usize::max).min(WIDTH)
    });
    // 7 is the sum of the gaps between the columns.
    let numbers = count_width + unit_width + price_width + amount_width + 7;
    let text_width = WIDTH.saturating_sub(numbers).max(DESCRIPTION_WIDTH_MIN);
    let rule = "-".repeat(text_width + numbers);
    let mut lines = Vec::new();
    for (index, [description, count, unit, price, amount]) in rows().enumerate() {
        let mut parts = wrap(description, |line| line.chars().count() <= text_width).into_iter();
        let first = parts.next().unwrap_or_default();
        lines.push(format!(
            "{first:text_width$}  {count:>count_width$} {unit:unit_width$}  \
             {price:>price_width$}  {amount:>amount_width$}"
        ));
        lines.extend(parts);
        if index == 0 {
            lines.push(rule.clone());
        }
    }
    lines.push(rule);
    // A total's label ends two spaces before the column of amounts.
    let label_width = text_width + numbers - amount_width - 2;
    for (label, amount) in document.subtotals.iter().chain([&document.total]) {
        lines.push(format!("{label:>label_width$}  {amount:>amount_width$}"));
    }
    lines
}
