//! CSV that is safe to open in a spreadsheet.

pub fn csv(rows: Vec<Vec<String>>) -> Result<Vec<u8>, String> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in rows {
        writer
            .write_record(row.into_iter().map(not_a_formula))
            .map_err(|error| error.to_string())?;
    }
    writer.into_inner().map_err(|error| error.to_string())
}

/// Prefixes text that a spreadsheet would run as a formula. Numbers stay numbers.
pub fn not_a_formula(field: String) -> String {
    let is_negative_number = field.strip_prefix('-').is_some_and(|digits| {
        digits
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
    });
    match field.trim_start().starts_with(['=', '+', '-', '@']) && !is_negative_number {
        true => format!("'{field}"),
        false => field,
    }
}
