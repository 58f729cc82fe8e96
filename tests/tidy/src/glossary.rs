//! Rejects words for which the field has a standard term, in Rust, protobuf and Markdown files.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::finding::Finding;
use crate::tree::TextFile;

/// The forms of each word, and the term to use.
const REJECTED: &[(&str, &str)] = &[
    ("moment moments", "boot snapshot, or time"),
    ("wish wishes wished", "desired state"),
    ("keeper keepers", "container shim"),
    ("nursery", "fork server"),
    ("attendant", "helper process"),
    ("workshop", "snapshot builder"),
    ("cell cells", "cluster"),
    ("figures", "metrics, or benchmark results"),
    ("museum", "mutation tests"),
    ("law laws", "invariant"),
    ("story stories", "scenario"),
    ("judge judges judged", "checker"),
    ("noun nouns", "resource"),
    ("greeting", "handshake"),
    ("knock knocks", "probe"),
    ("door doors", "endpoint"),
    ("shelf", "cache"),
    ("mend mends mended", "fix"),
    ("anew", "again"),
    ("he him his whoever", "you, or the caller"),
    ("stranger strangers", "an untrusted source"),
];

/// Names and stored texts that releases have published, and names from other libraries.
const EXEMPT: &[&str] = &[
    "--cell",
    "cell_role",
    "CALLER_CELL_",
    "CELL_OPERATOR",
    "CELL_ADMIN",
    "CellOperator",
    "CellAdmin",
    "\"cell\"",
    "`cell`",
    "nube.cell",
    "nube/cell",
    ".moment",
    "\"mend\"",
    "\"figures\"",
    "once_cell",
    "{Cell,",
    "nube-moment",
    "nube/moment",
    "\"moment\"",
    "`moment`",
    "\"moments\"",
    "`moments`",
    "\"moment-",
    "knock = ",
    "knock:",
    ".knock",
    "`knock`",
    "placed anew on",
    "makes it anew",
    "std::cell::Cell",
    "std::cell",
    "RefCell",
    "OnceCell",
    "Cell<",
    "Cell::",
];

/// This list, and the files that are about the cells of a table.
const EXEMPT_FILES: &[&str] = &[
    "tests/tidy/src/glossary.rs",
    "cli/src/output/table.rs",
    "deploy/xtask/src/bench/report.rs",
];

pub fn check(file: &TextFile) -> Vec<Finding> {
    let is_checked = [".rs", ".proto", ".md"]
        .iter()
        .any(|end| file.path.ends_with(end));
    if !is_checked || EXEMPT_FILES.contains(&file.path.as_str()) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    // Line 0 is the file's name.
    for (at, line) in [file.path.as_str()]
        .into_iter()
        .chain(file.text.lines())
        .enumerate()
    {
        for (word, term) in rejected(line) {
            findings.push(Finding::new(
                &file.path,
                at,
                "glossary",
                format!("`{word}`"),
                format!("write {term}"),
            ));
        }
    }
    findings
}

fn rejected(line: &str) -> Vec<(String, &'static str)> {
    static TERMS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
        let forms = |&(forms, term): &(&'static str, _)| forms.split(' ').map(move |it| (it, term));
        REJECTED.iter().flat_map(forms).collect()
    });
    let find = |text: &str| -> Vec<_> {
        let term = |word: String| TERMS.get(word.as_str()).map(|term| (word, *term));
        words(text).into_iter().filter_map(term).collect()
    };
    if find(line).is_empty() {
        return Vec::new();
    }
    find(
        &EXEMPT
            .iter()
            .fold(line.to_owned(), |line, name| line.replace(name, " ")),
    )
}

/// In lower case. `CamelCase` and `snake_case` are two words each. Digits are part of a word,
/// so that encoded data has none.
fn words(text: &str) -> Vec<String> {
    let is_data = |token: &&str| token.len() > 40 && !token.contains('_');
    let mut words = Vec::new();
    for token in text
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|token| !is_data(token))
    {
        let mut spaced = String::new();
        let mut before = ' ';
        for c in token.chars() {
            if c.is_uppercase() && before.is_lowercase() {
                spaced.push('_');
            }
            spaced.push(c.to_ascii_lowercase());
            before = c;
        }
        words.extend(spaced.split('_').map(str::to_owned));
    }
    words
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn words_are_found_in_prose_and_identifiers() {
        for line in [
            "// A kept moment.",
            "struct HostWish;",
            "fn keeper_of()",
            "const LAW: u8",
        ] {
            assert_eq!(rejected(line).len(), 1, "{line}");
        }
        for line in [
            "cancelled; the history",
            "pass --cell",
            "message.cell_role",
            "RefCell<u8>",
        ] {
            assert_eq!(rejected(line), [], "{line}");
        }
    }
}
