//! The names that spreadsheets and learning platforms give to a roster's columns.

use std::collections::BTreeSet;

use unicode_normalization::UnicodeNormalization;

use super::{Choices, NO_TEAMS, Record, clean, quote};

/// A longer field is a sentence, such as a title that mentions e-mail.
const HEADING_CHARACTERS_MAX: usize = 40;
/// The search for the header ends after this many fields, so that a large file costs no more.
const SEARCHED_FIELDS_MAX: usize = 2000;

/// What a column holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Heading {
    Email,
    /// The heading only mentions mail, as `Parent's e-mail` does.
    OtherEmail,
    Name,
    FirstName,
    LastName,
    Team,
    /// Groups are the teams unless another column names teams.
    Group,
    /// A learning platform lists its staff with the students.
    Role,
}

/// The spellings are in lower case, without accents, spaces and punctuation.
const SPELLINGS: [(Heading, &str); 7] = [
    (
        Heading::Email,
        "email emails mail emailaddress emailaddresses studentemail emailadresse mailadresse \
         emailadres adresemail adresseemail adressemail courriel adressedecourriel correo \
         correoelectronico direcciondecorreo enderecodeemail indirizzoemail epost epostadress \
         epostadresse eposta sahkoposti почта 邮箱 电子邮件",
    ),
    (
        Heading::Name,
        "name names fullname displayname student studentname participant vollstandigername \
         teilnehmer schuler nom nomcomplet etudiant eleve nombre nombrecompleto alumno estudiante \
         nome nomecompleto aluno studente naam namn navn nimi imieinazwisko имя фио 姓名 氏名 名前",
    ),
    (
        Heading::FirstName,
        "firstname first givenname forename vorname prenom nombres voornaam fornamn fornavn \
         etunimi imie jmeno",
    ),
    (
        Heading::LastName,
        "lastname last surname familyname nachname familienname nomdefamille apellido apellidos \
         sobrenome apelido cognome achternaam efternamn efternavn etternavn sukunimi nazwisko \
         prijmeni фамилия",
    ),
    (
        Heading::Team,
        "team teams teamname teamnumber teamno teamnr teamid projectteam equipe equipo equipa \
         squadra zespoł команда チーム",
    ),
    (
        Heading::Group,
        "group groups groupname groupnumber groupno projectgroup labgroup gruppe gruppen groupe \
         groupes grupo grupos gruppo gruppi groep groepen grupp grupper grupa grupy ryhma skupina \
         группа 小组",
    ),
    (
        Heading::Role,
        "role roles courserole rolle rollen rollestatus rol ruolo rola роль",
    ),
];

fn recognize(field: &str) -> Option<Heading> {
    if field.chars().count() > HEADING_CHARACTERS_MAX {
        return None;
    }
    let lower = field.to_lowercase();
    let folded: String = lower
        .nfkd()
        .filter(|character| character.is_alphanumeric())
        .collect();
    let known = SPELLINGS
        .iter()
        .find(|(_, spellings)| spellings.split(' ').any(|spelling| spelling == folded));
    let mut words = lower.split([' ', '-', '_']);
    let mentions_mail = words.any(|word| matches!(word, "mail" | "email"));
    known
        .map(|(heading, _)| *heading)
        .or(mentions_mail.then_some(Heading::OtherEmail))
}

/// The row that names the columns.
pub(super) struct Header<'a> {
    pub record: &'a Record,
    headings: BTreeSet<(Heading, usize)>,
}

impl<'a> Header<'a> {
    fn of(record: &'a Record, fields_max: usize) -> Self {
        let fields = record.fields.iter().take(fields_max);
        let headings = fields.filter_map(|(column, field)| Some((recognize(field)?, *column)));
        Self {
            record,
            headings: headings.collect(),
        }
    }

    /// Returns the first column with this heading.
    pub fn column(&self, wanted: Heading) -> Option<usize> {
        let entry = self.headings.iter().find(|(heading, _)| *heading == wanted);
        entry.map(|(_, column)| *column)
    }

    /// Returns whether the row has a column `Email`, and its number of known headings. Of two
    /// candidates, the one with the higher rank is the header.
    pub fn rank(&self) -> (bool, usize) {
        (self.column(Heading::Email).is_some(), self.headings.len())
    }
}

/// Returns the header, with the columns that the teacher has chosen.
pub(super) fn choose_header<'a>(
    records: &'a [Record],
    choices: &Choices,
) -> Result<Option<Header<'a>>, String> {
    let mut header = find_header(records);
    for (heading, content, wanted) in [
        (Heading::Email, "addresses", &choices.email_column),
        (Heading::Team, "teams", &choices.team_column),
    ] {
        let wanted = clean(wanted).to_lowercase();
        if wanted.is_empty() {
            continue;
        }
        let mut column = None;
        if heading != Heading::Team || wanted != NO_TEAMS {
            let (record, position) = find_column(records, &wanted)
                .map_err(|cause| format!("the chosen column of {content} is missing: {cause}"))?;
            if header
                .as_ref()
                .is_none_or(|header| header.record.number != record.number)
            {
                header = Some(Header::of(record, SEARCHED_FIELDS_MAX));
            }
            column = Some((heading, position));
        }
        if let Some(header) = &mut header {
            let is_replaced =
                |known| known == heading || (known, heading) == (Heading::Group, Heading::Team);
            header.headings.retain(|(known, _)| !is_replaced(*known));
            header.headings.extend(column);
        }
    }
    Ok(header)
}

/// Returns the first row that has this heading, which is in lower case, and its column.
fn find_column<'a>(records: &'a [Record], wanted: &str) -> Result<(&'a Record, usize), String> {
    let location = records.iter().find_map(|record| {
        let (column, _) = record
            .fields
            .iter()
            .find(|(_, field)| field.to_lowercase() == wanted)?;
        Some((record, *column))
    });
    location.ok_or_else(|| {
        let first_row = records.first().map(Record::line).unwrap_or_default();
        format!(
            "no column has the heading {}; the first row is {}",
            quote(wanted),
            quote(&first_row)
        )
    })
}

/// Returns the first of the rows that look most like a header.
pub(super) fn find_header(records: &[Record]) -> Option<Header<'_>> {
    let mut best: Option<Header> = None;
    let mut fields_left = SEARCHED_FIELDS_MAX;
    for record in records.iter().filter(|record| !record.has_at_sign()) {
        let header = Header::of(record, fields_left);
        fields_left = fields_left.saturating_sub(record.fields.len());
        if header.rank() > best.as_ref().map(Header::rank).unwrap_or_default() {
            best = Some(header);
        }
    }
    best
}
