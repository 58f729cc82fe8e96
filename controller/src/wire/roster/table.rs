//! A roster with a header, and one person in each row below it.

use std::collections::{BTreeMap, BTreeSet};

use nube_types::email;

use super::heading::{Header, Heading};
use super::{People, Record, quote, team_key};

/// The gradebooks of Canvas and Google Classroom have these rows, which are not people.
const GRADEBOOK_ROWS: [&str; 7] = [
    "Date",
    "Points",
    "Points Possible",
    "Manual Posting",
    "Muted",
    "Student, Test",
    "Test Student",
];

/// Returns whether the row is like `3. In-Meeting Activities`. In an attendance report of Teams, the
/// sections after that of the participants list the same people again.
fn is_section_title(record: &Record) -> bool {
    record.fields.len() == 1 && record.line().starts_with("3. ") && !record.has_at_sign()
}

fn without_later_sections<'a>(
    header: &Header,
    records: &'a [Record],
    people: &mut People,
) -> &'a [Record] {
    let is_later =
        |record: &Record| record.number > header.record.number && is_section_title(record);
    let end = records.iter().position(is_later).unwrap_or(records.len());
    let (read, skipped) = records.split_at(end);
    if let Some(title) = skipped.first() {
        people.note(
            "the sections from this one on were skipped",
            title.number,
            &title.line(),
        );
    }
    read
}

pub(super) fn read(header: Header, records: &[Record], people: &mut People) -> Result<(), String> {
    let records = without_later_sections(&header, records, people);
    let (titles, body): (Vec<&Record>, Vec<&Record>) = records
        .iter()
        .filter(|record| record.fields != header.record.fields)
        .partition(|record| record.number < header.record.number);
    let email_column = email_column(&header, &body)?;
    if header.column(Heading::Email).is_none() {
        let note = "no column is headed `Email`, so invitations go to the values in the column";
        people.note(
            note,
            header.record.number,
            header.record.field(Some(email_column)),
        );
    }
    for title in titles {
        skip_title(title, email_column, people)?;
    }
    let team_column = header
        .column(Heading::Team)
        .or(header.column(Heading::Group));
    let team_column =
        team_column.filter(|column| body.iter().any(|record| record.fields.contains_key(column)));
    if team_column.is_some() {
        let note = "people share a server if they have the same value in the column";
        people.note(note, header.record.number, header.record.field(team_column));
    }
    note_other_roles(&header, &body, people);
    for record in body {
        let address = record.field(Some(email_column));
        if is_gradebook_row(record) {
            people.note(
                "rows that a gradebook adds were skipped",
                record.number,
                &record.line(),
            );
            continue;
        }
        if address.is_empty() {
            return Err(format!(
                "row {}: {} has no e-mail address in the column {}; add one or remove the row",
                record.number,
                quote(&record.line()),
                quote(header.record.field(Some(email_column)))
            ));
        }
        let team = record.field(team_column);
        people.add(record.number, address, &name(&header, record), team)?;
        if team_column.is_some() {
            check_width(&header, record)?;
            if team_key(team).is_empty() {
                people.note(
                    "people without a team get their own server",
                    record.number,
                    address,
                );
            }
        }
        note_other_address(record, address, people);
    }
    Ok(())
}

fn note_other_address(record: &Record, address: &str, people: &mut People) {
    let mut fields = record.fields.values();
    if let Some(other) =
        fields.find(|field| field.contains('@') && !field.eq_ignore_ascii_case(address))
    {
        people.note(
            "addresses in other columns were ignored",
            record.number,
            other,
        );
    }
}

/// Notes the people whose role is not the most common one, which is taken for the students'.
fn note_other_roles(header: &Header, body: &[&Record], people: &mut People) {
    let column = header.column(Heading::Role);
    let mut counts = BTreeMap::<&str, usize>::new();
    for record in body {
        *counts.entry(record.field(column)).or_default() += 1;
    }
    let usual = counts
        .into_iter()
        .max_by_key(|(_, count)| *count)
        .map(|(role, _)| role);
    for record in body
        .iter()
        .filter(|record| Some(record.field(column)) != usual)
    {
        let note = "people with another role get a server too, unless you remove their rows";
        people.note(note, record.number, record.field(column));
    }
}

/// Returns the column headed `Email`, or else the one that holds addresses.
fn email_column(header: &Header, body: &[&Record]) -> Result<usize, String> {
    if let Some(column) = header.column(Heading::Email) {
        return Ok(column);
    }
    let fields = body.iter().flat_map(|record| &record.fields);
    let addresses = fields.filter(|(_, field)| field.contains('@') && email::parse(field).is_ok());
    let mut columns: BTreeSet<usize> = addresses.map(|(column, _)| *column).collect();
    let number = header.record.number;
    match (columns.pop_first(), columns.pop_first()) {
        (Some(column), None) => Ok(column),
        (None, _) => Err(format!(
            "row {number}: no column under {} has e-mail addresses; add a column `Email`, or choose the column of user names with --email-column and give a domain with --domain",
            quote(&header.record.line())
        )),
        (first, second) => Err(format!(
            "row {number}: both {} and {} have addresses; name the right column `Email`, or choose it with --email-column",
            quote(header.record.field(first)),
            quote(header.record.field(second))
        )),
    }
}

/// Skips a row above the header, but refuses one with a person: sorting a sheet can move people there.
fn skip_title(title: &Record, email_column: usize, people: &mut People) -> Result<(), String> {
    let field = title.field(Some(email_column));
    if email::parse(field).is_ok() {
        return Err(format!(
            "row {}: {} is above the header; move the row below it, or remove the row",
            title.number,
            quote(field)
        ));
    }
    if title.has_at_sign() {
        people.note(
            "rows above the header were skipped",
            title.number,
            &title.line(),
        );
    }
    Ok(())
}

fn is_gradebook_row(record: &Record) -> bool {
    let first = record.fields.values().next();
    !record.has_at_sign() && first.is_some_and(|field| GRADEBOOK_ROWS.contains(&field.as_str()))
}

/// Refuses a row that is wider than the header. An unquoted comma shifts the fields after it, which
/// would put the person into a wrong team.
fn check_width(header: &Header, record: &Record) -> Result<(), String> {
    match record.fields.last_key_value() {
        Some((column, field)) if Some(column) > header.record.fields.keys().next_back() => {
            Err(format!(
                "row {}: {} is in a column without a heading; name the column, or put quotes \
             around a value that contains the separator",
                record.number,
                quote(field)
            ))
        }
        _ => Ok(()),
    }
}

/// Returns a person's full name. If only the first or the last name has its own heading, a column
/// such as `Nom` or `Nombre` holds the other part.
fn name(header: &Header, record: &Record) -> String {
    let whole = header.column(Heading::Name);
    let first = header.column(Heading::FirstName).or(whole);
    let last = header.column(Heading::LastName).or(whole);
    let last = last.filter(|column| Some(*column) != first);
    format!("{} {}", record.field(first), record.field(last))
        .trim()
        .to_owned()
}
