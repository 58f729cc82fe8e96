//! Reads the roster of a class from a CSV file, an xlsx file or pasted addresses.
//!
//! A person who is missing from the result loses their server. So whatever might be a person is
//! read, refused, or named in a note.

// Indexing is denied, because a tenant supplies the bytes and a panic aborts the controller.
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod heading;
mod list;
mod table;
#[cfg(test)]
mod test;
mod text;
mod xlsx;

use std::collections::BTreeMap;

use unicode_normalization::UnicodeNormalization;

/// The file must be small, because every call that applies a class sends and reads it again.
pub const BYTES_MAX: usize = 1024 * 1024;
/// The people are limited, because a plan lists all of them in one response.
pub const ROWS_MAX: usize = 1000;
/// Names and teams must be short, because they are stored in the replicated state.
pub const NAME_CHARACTERS_MAX: usize = 100;
/// Reading stops after this many rows, which leaves room for titles, headers and duplicates.
const RECORDS_MAX: usize = 2 * ROWS_MAX;
const QUOTED_CHARACTERS_MAX: usize = 60;
/// A note quotes only this many rows, because it becomes a warning in a response's headers.
const EXAMPLES_MAX: usize = 3;

/// The people of a class, in the order of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roster {
    /// There is at least one, and no two have the same address.
    pub rows: Vec<Row>,
    /// What the reader decided, for the teacher to check.
    pub notes: Vec<String>,
}

/// What the teacher has decided about the roster. An empty text leaves the choice to the parser.
#[derive(Debug, Clone, Default)]
pub struct Choices {
    pub email_column: String,
    /// [`NO_TEAMS`] ignores any column of teams.
    pub team_column: String,
    /// This domain is appended to each user name that has no `@`.
    pub domain: String,
}

const NO_TEAMS: &str = "none";
/// A team is suspect if it has this many times the people of the next largest one.
const SUSPECT_TEAM_FACTOR: usize = 3;

/// One person. The name and the team are empty if the roster has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub email: String,
    pub name: String,
    pub team: String,
}

/// A row of the file that is not empty.
struct Record {
    /// The row's number counts from 1, as in a spreadsheet.
    number: usize,
    /// The fields that are not empty, by their column from 0.
    fields: BTreeMap<usize, String>,
}

impl Record {
    fn field(&self, column: Option<usize>) -> &str {
        let field = column.and_then(|column| self.fields.get(&column));
        field.map_or("", String::as_str)
    }

    fn line(&self) -> String {
        let fields: Vec<&str> = self.fields.values().map(String::as_str).collect();
        fields.join(", ")
    }

    fn has_at_sign(&self) -> bool {
        self.fields.values().any(|field| field.contains('@'))
    }
}

/// Returns the roster, or a message with the row, the value and the next step.
pub fn parse(bytes: &[u8], choices: &Choices) -> Result<Roster, String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!(
            "the roster is larger than {} MiB; keep only the addresses, names and teams",
            BYTES_MAX >> 20
        ));
    }
    let records = if bytes.starts_with(xlsx::MAGIC) {
        xlsx::records(bytes)?
    } else {
        text::records(bytes)?
    };
    if records.len() > RECORDS_MAX {
        return Err(too_many_rows());
    }
    let mut people = People {
        domain: clean(&choices.domain).trim_start_matches('@').to_owned(),
        ..People::default()
    };
    match heading::choose_header(&records, choices)? {
        Some(header) => table::read(header, &records, &mut people)?,
        None => list::read(&records, &mut people)?,
    }
    people.into_roster()
}

/// Collects the people, and merges those who are listed twice.
#[derive(Default)]
struct People {
    /// The domain of user names, or empty.
    domain: String,
    /// Each person with the number of their first row.
    rows: Vec<(usize, Row)>,
    index_by_email: BTreeMap<String, usize>,
    /// The shortest spelling of each team, by its key. Until the end, the rows hold only the key.
    teams: BTreeMap<String, String>,
    /// The cases of each note, by the note's text.
    notes: BTreeMap<&'static str, Vec<String>>,
}

impl People {
    /// Adds a person. Without a name, that of the form `Name <address>` is used.
    fn add(&mut self, number: usize, address: &str, name: &str, team: &str) -> Result<(), String> {
        let completed = match address.contains('@') || self.domain.is_empty() {
            true => address.to_owned(),
            false => format!("{address}@{}", self.domain),
        };
        let email = nube_types::email::parse(&completed)
            .map_err(|problem| format!("row {number}: {problem}; correct or remove the row"))?;
        let name = match address.split_once('<') {
            Some((shown, _)) if name.is_empty() && !shown.contains('@') => {
                shown.trim_matches([' ', '"', '\''])
            }
            _ => name,
        };
        for text in [name, team] {
            if text.chars().count() > NAME_CHARACTERS_MAX {
                return Err(format!(
                    "row {number}: {} has more than {NAME_CHARACTERS_MAX} characters; shorten it",
                    quote(text)
                ));
            }
        }
        let key = team_key(team);
        if key.contains(',') {
            let note = "a team's name has a comma, as if it joined several groups; it becomes another team, with a new server, when those change";
            self.note(note, number, team);
        }
        let spelling = self.teams.entry(key.clone()).or_default();
        if !key.is_empty() && (spelling.is_empty() || team.len() < spelling.len()) {
            team.clone_into(spelling);
        }
        let row = Row {
            email,
            name: name.to_owned(),
            team: key,
        };
        self.insert(number, row)
    }

    fn insert(&mut self, number: usize, row: Row) -> Result<(), String> {
        let index = self.index_by_email.get(&row.email);
        let Some((first_number, first)) = index.and_then(|index| self.rows.get_mut(*index)) else {
            if self.rows.len() == ROWS_MAX {
                return Err(too_many_rows());
            }
            self.index_by_email
                .insert(row.email.clone(), self.rows.len());
            self.rows.push((number, row));
            return Ok(());
        };
        if first.team.is_empty() {
            first.team = row.team;
        } else if !row.team.is_empty() && row.team != first.team {
            return Err(format!(
                "row {number}: {} is in the team {}, but in {} in row {first_number}; remove one \
                 of the rows",
                quote(&row.email),
                quote(&row.team),
                quote(&first.team)
            ));
        }
        if first.name.is_empty() {
            first.name = row.name;
        }
        self.note("repeated addresses count as one person", number, &row.email);
        Ok(())
    }

    fn note(&mut self, note: &'static str, number: usize, value: &str) {
        let cases = self.notes.entry(note).or_default();
        cases.push(format!("{} in row {number}", quote(value)));
    }

    /// Notes a team that is far larger than the others. Each learning platform has its own words for
    /// the people without a group.
    fn note_suspect_team(&mut self) {
        let mut teams = BTreeMap::<&str, (usize, usize)>::new();
        for (number, row) in self.rows.iter().filter(|(_, row)| !row.team.is_empty()) {
            teams.entry(&row.team).or_insert((0, *number)).0 += 1;
        }
        let mut by_size = Vec::from_iter(
            teams
                .into_iter()
                .map(|(team, (size, row))| (size, row, team.to_owned())),
        );
        by_size.sort();
        if let [.., (next_size, ..), (size, row, team)] = by_size.as_slice()
            && *size >= SUSPECT_TEAM_FACTOR * next_size.max(&2)
        {
            let note = "one team is far larger than the others; if its name means no team, remove it from those rows";
            self.note(note, *row, team);
        }
    }

    fn into_roster(mut self) -> Result<Roster, String> {
        if self.rows.is_empty() {
            return Err("the roster names nobody; give each person's e-mail address".to_owned());
        }
        self.note_suspect_team();
        let notes = self.notes.into_iter().map(|(note, mut cases)| {
            let omitted = cases.len().saturating_sub(EXAMPLES_MAX);
            if omitted > 0 {
                cases.truncate(EXAMPLES_MAX);
                cases.push(format!("and {omitted} more"));
            }
            format!("{note}: {}", cases.join(", "))
        });
        let rows = self.rows.into_iter().map(|(_, row)| Row {
            team: self.teams.get(&row.team).cloned().unwrap_or_default(),
            ..row
        });
        Ok(Roster {
            rows: rows.collect(),
            notes: notes.collect(),
        })
    }
}

/// Returns the key by which teams are compared. It ignores case, full-width letters and a final
/// period. It is empty for a placeholder such as `n/a`, whose people would otherwise share a server.
fn team_key(team: &str) -> String {
    let folded = team.nfkc().collect::<String>().to_lowercase();
    match folded.trim_end_matches('.') {
        "-" | "--" | "–" | "—" | "?" | "n/a" | "#n/a" | "no group" | "no groups" => {
            String::new()
        }
        // Moodle may translate its words.
        "keine gruppe" | "keine gruppen" | "aucun groupe" | "no hay grupos" | "sin grupo"
        | "nessun gruppo" | "nenhum grupo" | "geen groepen" => String::new(),
        // Stud.IP writes these.
        "keiner gruppe zugeordnet" | "keiner funktion oder gruppe zugeordnet" => String::new(),
        key => key.to_owned(),
    }
}

fn too_many_rows() -> String {
    format!("the roster has more than {ROWS_MAX} rows; split it into several classes")
}

/// Returns the text in NFC, with single spaces and without invisible characters. The joiners stay,
/// because Persian and Indic names need them.
fn clean(text: &str) -> String {
    let is_visible = |character: &char| !matches!(character, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
    let visible: String = text.chars().filter(is_visible).nfc().collect();
    let words =
        visible.split(|character: char| character.is_whitespace() || character.is_control());
    words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

fn quote(text: &str) -> String {
    let shown: String = text.chars().take(QUOTED_CHARACTERS_MAX).collect();
    format!("`{}`", clean(&shown))
}
