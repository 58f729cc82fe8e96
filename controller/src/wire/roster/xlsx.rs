//! Reads the text of an xlsx file's fields within a fixed budget of memory.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};

use anyhow::{Context, Result, bail, ensure};
use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, escape};
use zip::ZipArchive;

use super::{Record, clean};

pub(super) const MAGIC: &[u8] = b"PK\x03\x04";
/// The limit covers the XML and the copies of shared strings. It fits 1,000 rows of 150 columns.
const UNPACKED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Sheets are limited, because opening one takes time even if it is empty.
const SHEETS_MAX: usize = 100;
const SHARED_STRINGS: &str = "xl/sharedStrings.xml";

/// Returns the rows of the one sheet that has addresses.
pub(super) fn records(bytes: &[u8]) -> Result<Vec<Record>, String> {
    read(bytes).map_err(|error| {
        // A parser's message can quote any amount of the file.
        let cause = clean(&format!("{:.200}", error.to_string()));
        format!("cannot read the roster as xlsx: {cause}; save the sheet with the class as CSV")
    })
}

fn read(bytes: &[u8]) -> Result<Vec<Record>> {
    let mut workbook = Workbook {
        archive: ZipArchive::new(Cursor::new(bytes))?,
        shared_strings: Vec::new(),
        bytes_left: UNPACKED_BYTES_MAX,
    };
    let mut sheets = Vec::new();
    let mut shared_strings = None;
    for name in workbook.archive.file_names() {
        let name = name?.into_owned();
        if name.eq_ignore_ascii_case(SHARED_STRINGS) {
            shared_strings = Some(name);
        } else if name.starts_with("xl/worksheets/") && name.ends_with(".xml") {
            sheets.push(name);
        }
    }
    ensure!(!sheets.is_empty(), "it has another format");
    ensure!(
        sheets.len() <= SHEETS_MAX,
        "it has more than {SHEETS_MAX} sheets"
    );
    if let Some(name) = shared_strings {
        workbook.read_shared_strings(&name)?;
    }
    let mut roster = Vec::new();
    for name in sheets {
        let records = workbook.read_sheet(&name)?;
        if records.iter().any(Record::has_at_sign) {
            ensure!(roster.is_empty(), "several sheets have addresses");
            roster = records;
        }
    }
    Ok(roster)
}

struct Workbook<'a> {
    archive: ZipArchive<Cursor<&'a [u8]>>,
    shared_strings: Vec<String>,
    bytes_left: usize,
}

impl Workbook<'_> {
    /// Counts bytes against `UNPACKED_BYTES_MAX`, and fails if they exceed it.
    fn spend(&mut self, bytes: usize) -> Result<()> {
        ensure!(
            bytes <= self.bytes_left,
            "it unpacks to more than {} MiB",
            UNPACKED_BYTES_MAX >> 20
        );
        self.bytes_left -= bytes;
        Ok(())
    }

    fn unpack(&mut self, name: &str) -> Result<String> {
        let mut bytes = Vec::new();
        let file = self.archive.by_name(name)?;
        file.take(self.bytes_left as u64 + 1)
            .read_to_end(&mut bytes)?;
        self.spend(bytes.len())?;
        Ok(String::from_utf8(bytes)?)
    }

    fn read_shared_strings(&mut self, name: &str) -> Result<()> {
        let xml = self.unpack(name)?;
        let mut reader = xml_reader(&xml);
        loop {
            match reader.read_event()? {
                Event::Start(element) if is_named(&element, "si") => {
                    self.shared_strings.push(read_value(&mut reader, &element)?);
                }
                Event::Eof => return Ok(()),
                _ => {}
            }
        }
    }

    fn read_sheet(&mut self, name: &str) -> Result<Vec<Record>> {
        let xml = self.unpack(name)?;
        let mut reader = xml_reader(&xml);
        let mut records = Vec::new();
        let mut number: usize = 0;
        loop {
            match reader.read_event()? {
                Event::Start(row) if is_named(&row, "row") => {
                    number = match attribute(&row, "r")? {
                        Some(stated) => stated.parse()?,
                        None => number.saturating_add(1),
                    };
                    let fields = self.read_row(&mut reader)?;
                    // One row past the limit is enough for the roster to be refused.
                    if !fields.is_empty() && records.len() <= super::RECORDS_MAX {
                        records.push(Record { number, fields });
                    }
                }
                Event::End(end) if end.local_name().as_ref() == b"sheetData" => return Ok(records),
                Event::Eof => bail!("a sheet is cut off"),
                _ => {}
            }
        }
    }

    fn read_row(&mut self, reader: &mut Reader<&[u8]>) -> Result<BTreeMap<usize, String>> {
        let mut fields = BTreeMap::new();
        let mut column = 0;
        loop {
            match reader.read_event()? {
                Event::Start(field) if is_named(&field, "c") => {
                    if let Some(reference) = attribute(&field, "r")? {
                        column = column_index(&reference)?;
                    }
                    let mut value = read_value(reader, &field)?;
                    // The value of a field of type `s` is an index into the shared strings.
                    if !value.is_empty() && attribute(&field, "t")?.as_deref() == Some("s") {
                        let shared = self.shared_strings.get(value.parse::<usize>()?);
                        value = shared.context("a field's text is missing")?.clone();
                        self.spend(value.len())?;
                    }
                    if !value.is_empty() {
                        ensure!(
                            fields.insert(column, value).is_none(),
                            "a field has two values"
                        );
                    }
                    column += 1;
                }
                Event::End(end) if end.local_name().as_ref() == b"row" => return Ok(fields),
                Event::Eof => bail!("a row is cut off"),
                _ => {}
            }
        }
    }
}

fn xml_reader(xml: &str) -> Reader<&[u8]> {
    let mut reader = Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;
    reader
}

fn is_named(element: &BytesStart, name: &str) -> bool {
    element.local_name().as_ref() == name.as_bytes()
}

fn attribute(element: &BytesStart, name: &str) -> Result<Option<String>> {
    let attribute = element.try_get_attribute(name)?;
    Ok(attribute.map(|attribute| String::from_utf8_lossy(&attribute.value).into_owned()))
}

/// Returns 0 for `A7`, and 26 for `AA7`.
fn column_index(reference: &str) -> Result<usize> {
    let letters = reference.bytes().take_while(u8::is_ascii_uppercase);
    ensure!(
        (1..=3).contains(&letters.clone().count()),
        "`{reference}` is not a field"
    );
    Ok(letters.fold(0, |column, letter| {
        column * 26 + usize::from(letter - b'A') + 1
    }) - 1)
}

/// Returns the text of a field or a shared string, without its formula and pronunciation.
fn read_value(reader: &mut Reader<&[u8]>, parent: &BytesStart) -> Result<String> {
    let mut value = String::new();
    let mut is_in_value = false;
    loop {
        match reader.read_event()? {
            Event::Start(element) if is_named(&element, "rPh") => {
                reader.read_to_end(element.name())?;
            }
            Event::Start(element) => {
                is_in_value = is_named(&element, "t") || is_named(&element, "v")
            }
            Event::Text(text) if is_in_value => value.push_str(&text.decode()?),
            Event::CData(text) if is_in_value => value.push_str(&text.decode()?),
            Event::GeneralRef(entity) if is_in_value => {
                value.push_str(&escape::unescape(&format!("&{};", entity.decode()?))?);
            }
            // Excel has an escape of its own for a carriage return.
            Event::End(end) if end.name() == parent.name() => {
                return Ok(clean(&value.replace("_x000D_", " ")));
            }
            Event::End(_) => is_in_value = false,
            Event::Eof => bail!("a field is cut off"),
            _ => {}
        }
    }
}
