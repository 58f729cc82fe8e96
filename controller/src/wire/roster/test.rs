//! Tests of rosters as spreadsheets, learning platforms and mail programs write them.

use std::io::{Cursor, Write};

use zip::write::{SimpleFileOptions, ZipWriter};

use super::{BYTES_MAX, Choices, ROWS_MAX, Roster};

const CLEAN: &str = "Name,Email,Team\nZoë Šimek,z@x.org,Red\nBo Li,b@x.org,Red\n";
const PEOPLE: [&str; 2] = ["z@x.org|Zoë Šimek|Red", "b@x.org|Bo Li|Red"];

fn parse(bytes: &[u8]) -> Result<Roster, String> {
    super::parse(bytes, &Choices::default())
}

fn people(file: impl AsRef<[u8]>) -> Vec<String> {
    let rows = parse(file.as_ref()).expect("a roster").rows;
    rows.iter()
        .map(|row| format!("{}|{}|{}", row.email, row.name, row.team))
        .collect()
}

#[track_caller]
fn assert_refused(file: impl AsRef<[u8]>, expected: &str) {
    let message = parse(file.as_ref()).expect_err("a refusal");
    assert!(message.contains(expected), "{message}");
}

fn workbook(shared_strings: &str, sheets: &[&str]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default();
    archive
        .start_file("xl/sharedStrings.xml", options)
        .expect("a new entry");
    write!(archive, "<sst>{shared_strings}</sst>").expect("a write");
    for (index, rows) in sheets.iter().enumerate() {
        archive
            .start_file(format!("xl/worksheets/sheet{index}.xml"), options)
            .expect("a new entry");
        write!(
            archive,
            "<worksheet><sheetData>{rows}</sheetData></worksheet>"
        )
        .expect("a write");
    }
    archive.finish().expect("an archive").into_inner()
}

#[test]
fn other_layouts_give_the_same_people() {
    for file in [
        CLEAN,
        &CLEAN.replace(',', ";"),
        &CLEAN.replace(',', "\t").replace('\n', "\r"),
        &CLEAN.replace('\n', ",,\r\n\r\n,,\r\n"),
        &CLEAN.replace('ë', "e\u{308}\u{202e}"),
        &CLEAN.replace("b@x.org,Red", " B@X.org\u{a0},RED"),
        &CLEAN.replace("Email", "Contact"),
        &CLEAN.replacen("Red", "Ｒｅｄ.", 1),
        &CLEAN.repeat(2),
        &format!("\u{feff}sep=:\n{}", CLEAN.replace(',', ":")),
        &format!("Networks; autumn\nGroup:,7\n\n{CLEAN}"),
        "Nom;Prénom;Courriel;Équipe\nŠimek;Zoë;z@x.org;Red\nLi;Bo;b@x.org;red",
        "First name,Last name,Email address,Groups\nZoë,Šimek,z@x.org,Red\nBo,Li,b@x.org,Red",
        "Student,SIS Login ID,group_name\n  Points Possible,,\nZoë Šimek,z@x.org,Red\n\
         Bo Li,b@x.org,Red\n\"Student, Test\",4fe1,",
    ] {
        assert_eq!(people(file), PEOPLE, "{file}");
    }
}

#[test]
fn other_encodings_give_the_same_people() {
    for text in [CLEAN, &format!("\u{feff}{CLEAN}")] {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = text.encode_utf16().flat_map(to_bytes).collect();
            assert_eq!(people(file), PEOPLE);
        }
    }
    assert_eq!(
        people(b"Name,Email,Team\nZo\xeb \x8aimek,z@x.org,Red\nBo Li,b@x.org,Red"),
        PEOPLE
    );
}

#[test]
fn a_placeholder_is_not_a_team() {
    assert_eq!(
        people("Email,Team\na@b,-\nc@d,N/A\ne@f,C#\ng@h,C"),
        ["a@b||", "c@d||", "e@f||C#", "g@h||C"]
    );
}

#[test]
fn pasted_addresses_keep_their_names() {
    assert_eq!(
        people("Ann <a@b>, c@d e@f; \"Li, Bo\" <g@h>,\nDoe, Cy <i@j>; k@l\nDi Wu\tm@n"),
        [
            "a@b|Ann|",
            "c@d||",
            "e@f||",
            "g@h|Li, Bo|",
            "i@j|Doe Cy|",
            "k@l||",
            "m@n|Di Wu|"
        ]
    );
}

#[test]
fn a_refusal_names_the_row_as_a_spreadsheet_does() {
    assert_refused(
        "Name,Email\r\n\r\n\"A\nB\",a@b\r\n\r\nBo,\r\n",
        "row 5: `Bo` has no",
    );
    assert_refused("sep=;\nEmail\nbo.x.org", "row 2: `bo.x.org`");
    assert_refused("bo.gmail.com\na@b", "row 1: `bo.gmail.com`");
    assert_refused("a@b, bo, c@d", "row 1: `bo`");
    assert_refused(
        "Email,Name\na@b,\"Ann\nc@d,Cy",
        "row 2: `Ann c@d,Cy` continues",
    );
    assert_refused("a@b\nEmail\nf@g", "row 1: `a@b` is above");
    assert_refused(
        "Email,Team\na@b,1\na@b,2",
        "row 3: `a@b` is in the team `2`",
    );
    assert_refused("Email,Name,Team\na@b,Li, Bo,Red", "row 2: `Red`");
    assert_refused("Name,Home,Work\nA,a@b,c@d", "both `Home` and `Work`");
    assert_refused(format!("{} <a@b>", "n".repeat(101)), "shorten");
}

#[test]
fn whatever_is_left_out_gets_a_note() {
    for (file, expected) in [
        ("a@b\nA@b", "one person: `a@b` in row 2"),
        ("Email,Tutor\na@b,c@d", "ignored: `c@d` in row 2"),
        ("Ask t@u\nEmail\na@b", "skipped: `Ask t@u` in row 1"),
        ("a@b, bo.x.org", "name: `bo.x.org` in row 1"),
        (
            "Email,Role\na@b,S\nc@d,Tutor\ne@f,S",
            "rows: `Tutor` in row 3",
        ),
        (CLEAN, "column: `Team` in row 1"),
    ] {
        let notes = parse(file.as_bytes()).expect("a roster").notes.concat();
        assert!(notes.ends_with(expected), "{notes}");
    }
}

#[test]
fn empty_large_and_binary_files_are_refused() {
    let addresses = |count| {
        (0..count)
            .map(|number| format!("s{number}@x\n"))
            .collect::<String>()
    };
    assert_eq!(people(addresses(ROWS_MAX)).len(), ROWS_MAX);
    assert_refused(addresses(ROWS_MAX + 1), "more than 1000 rows");
    assert_refused("a@b\n".repeat(5 * ROWS_MAX) + "c@d", "more than 1000 rows");
    assert_refused(vec![b' '; BYTES_MAX + 1], "larger than 1 MiB");
    assert_refused("", "names nobody");
    assert_refused("Name,Email\n", "names nobody");
    assert_refused(b"\xd0\xcf\x11\xe0\0\0", "save it as CSV");
}

const STRINGS: &str = "<si><t>Email</t></si><si/>\
    <si><r><t>A &amp; </t></r><r><t>Zo&#235;</t></r><rPh><t>zoe</t></rPh></si>";
const SHEET: &str = r#"<row r="2"><c r="B2" t="s"><v>0</v></c>
    <c r="D2" t="inlineStr"><is><t>Name</t></is></c></row><row/>
    <row><c/><c t="str"><f>X1</f><v>a@b</v></c><c r="D4" t="s"><v>2</v></c></row>"#;

#[test]
fn the_one_sheet_with_addresses_is_read() {
    assert_eq!(people(workbook(STRINGS, &["", SHEET])), ["a@b|A & Zoë|"]);
    assert_refused(workbook(STRINGS, &[SHEET, SHEET]), "several sheets");
}

#[test]
fn a_small_workbook_cannot_take_much_memory() {
    assert_refused(workbook(&" ".repeat(20 << 20), &[SHEET]), "more than 8 MiB");
    let long_string = format!("<si><t>{}</t></si>", "a".repeat(10_000));
    let copies = format!("<row>{}</row>", r#"<c t="s"><v>0</v></c>"#.repeat(10_000));
    assert_refused(workbook(&long_string, &[&copies]), "more than 8 MiB");
    let corner = format!(r#"{SHEET}<row r="1048576"><c r="XFD1048576"><v>1</v></c></row>"#);
    assert_refused(workbook(STRINGS, &[&corner]), "row 1048576: `1`");
}

#[test]
fn a_damaged_workbook_is_refused_or_gives_the_same_people() {
    let file = workbook(STRINGS, &[SHEET]);
    let expected = parse(&file);
    for index in 0..file.len() {
        let mut damaged = file.clone();
        *damaged.get_mut(index).expect("a byte") ^= 0xff;
        let result = parse(&damaged);
        assert!(result.is_err() || result == expected, "byte {index}");
    }
}

fn notes(file: &str) -> String {
    parse(file.as_bytes()).expect("a roster").notes.join("\n")
}

#[test]
fn people_without_a_group_share_no_server_unnoticed() {
    let none = "keiner Funktion oder Gruppe zugeordnet";
    let file = format!("E-Mail;Gruppe\na@x.org;{none}\nb@x.org;{none}\n");
    assert_eq!(people(file), ["a@x.org||", "b@x.org||"]);

    let rest = String::from_iter((0..6).map(|number| format!("s{number}@x.org;Sans groupe\n")));
    let file = format!("Email;Team\na@x.org;Red\nb@x.org;Red\n{rest}");
    assert!(notes(&file).contains("far larger than the others"));
    assert!(!notes(CLEAN).contains("far larger"));
    assert!(notes("Email;Groups\na@x.org;Exam A, Team 3\n").contains("has a comma"));
}

#[test]
fn gradebooks_are_read_with_notes() {
    let classroom =
        "Last Name,First Name,Email Address,Quiz\nDate,,,5 Jan\nPoints,,,10\nLi,Bo,b@x.org,7\n";
    assert_eq!(people(classroom), ["b@x.org|Bo Li|"]);
    assert!(notes("Student,SIS Login ID\nBo Li,b@x.org\n").contains("`SIS Login ID`"));
}

#[test]
fn the_teacher_chooses_columns_and_a_domain() {
    let read = |file: &str, email_column: &str, team_column: &str| {
        let choices = Choices {
            email_column: email_column.to_owned(),
            team_column: team_column.to_owned(),
            domain: "@x.org".to_owned(),
        };
        let rows = super::parse(file.as_bytes(), &choices)?.rows.into_iter();
        Ok::<_, String>(
            Vec::from_iter(rows.map(|row| format!("{}|{}", row.email, row.team))).join(" "),
        )
    };
    let file = "Login,Group,Lab\nann,A,1\nbo@y.org,A,2\n";
    assert_eq!(
        read(file, " login", ""),
        Ok("ann@x.org|A bo@y.org|A".to_owned())
    );
    assert_eq!(
        read(file, "Login", "Lab"),
        Ok("ann@x.org|1 bo@y.org|2".to_owned())
    );
    assert_eq!(
        read(file, "Login", "None"),
        Ok("ann@x.org| bo@y.org|".to_owned())
    );
    assert_eq!(
        read("ann\nbo\n", "", ""),
        Ok("ann@x.org| bo@x.org|".to_owned())
    );
    let refusal = read(file, "User", "").expect_err("no such column");
    assert!(
        refusal.contains("column of addresses is missing"),
        "{refusal}"
    );
    assert!(
        refusal.contains("the first row is `Login, Group, Lab`"),
        "{refusal}"
    );
}

#[test]
fn only_the_participants_of_an_attendance_report_are_read() {
    let report = "1. Summary\nMeeting title\tLinux\n\n2. Participants\nName\tEmail\tGruppen\n\
                  Ann\tann@example.edu\tKeine Gruppen\n\n3. In-Meeting Activities\n\
                  Name\tDuration\tEmail\nAnn\t5m\tann@example.edu\n";
    let roster = super::parse(report.as_bytes(), &super::Choices::default()).expect("a roster");
    let people = Vec::from_iter(
        roster
            .rows
            .iter()
            .map(|row| (row.email.as_str(), row.team.as_str())),
    );
    assert_eq!(people, [("ann@example.edu", "")]);
}
