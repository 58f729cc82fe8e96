//! The names that spreadsheets and learning platforms give to a roster's columns.

use std::collections::BTreeSet;

use unicode_normalization::UnicodeNormalization;

use super::Record;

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
}

/// The spellings are in lower case, without accents, spaces and punctuation.
const SPELLINGS: [(Heading, &str); 6] = [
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

impl Header<'_> {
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

/// Returns the first of the rows that look most like a header.
pub(super) fn find_header(records: &[Record]) -> Option<Header<'_>> {
    let mut best: Option<Header> = None;
    let mut fields_left = SEARCHED_FIELDS_MAX;
    for record in records.iter().filter(|record| !record.has_at_sign()) {
        let fields = record.fields.iter().take(fields_left);
        fields_left -= fields.len();
        let headings = fields.filter_map(|(column, field)| Some((recognize(field)?, *column)));
        let header = Header {
            record,
            headings: headings.collect(),
        };
        if header.rank() > best.as_ref().map(Header::rank).unwrap_or_default() {
            best = Some(header);
        }
    }
    best
}
