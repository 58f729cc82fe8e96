//! Rejects words for which the field has a standard term, in every text file that is written by
//! hand. Some further words are rejected only in the names of Rust functions and types.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::finding::Finding;
use crate::rust_text::RustText;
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

/// These are fine in prose, but do not name an operation.
const REJECTED_IN_FUNCTIONS: &[&str] = &[
    "tell", "tells", "told", "telling", "say", "says", "said", "saying", "hear", "hears", "heard",
];

/// Metaphors that do not describe what a type holds.
const REJECTED_IN_TYPES: &[&str] = &["town", "lobby", "lasting", "complaints", "luck"];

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
    "/moment/raw",
    "nube-guest moment",
    "\"$helper\" moment",
    "moment SEED_DIRECTORY",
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

/// The licence, this list, and the files that are about the cells of a table.
const EXEMPT_FILES: &[&str] = &[
    "LICENSE",
    "tests/tidy/src/glossary.rs",
    "cli/src/output/table.rs",
    "deploy/xtask/src/bench/report.rs",
];

/// Directories of recorded output and test inputs.
const DATA_DIRECTORIES: &[&str] = &["golden", "corpus", "proptest-regressions"];

pub fn check(file: &TextFile) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !is_generated(&file.path) && !EXEMPT_FILES.contains(&file.path.as_str()) {
        findings.extend(check_words(file));
    }
    if file.path.ends_with(".rs") {
        findings.extend(check_names(file));
    }
    findings
}

/// Whether a release, a test or a tool wrote the file, so that it must not be edited.
fn is_generated(path: &str) -> bool {
    let has_suffix = |suffixes: &[&str]| suffixes.iter().any(|suffix| path.ends_with(suffix));
    if has_suffix(&[".rs", ".proto", ".md"]) {
        return false;
    }
    let is_from_release = path
        .strip_prefix("tests/releases/")
        .is_some_and(|rest| rest.contains('/'));
    is_from_release
        || has_suffix(&[".snap", ".lock"])
        || path.split('/').any(|part| DATA_DIRECTORIES.contains(&part))
}

fn check_words(file: &TextFile) -> Vec<Finding> {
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

/// Checks the names that a Rust file declares.
fn check_names(file: &TextFile) -> Vec<Finding> {
    let code = RustText::of(&file.text).code;
    let mut findings = Vec::new();
    for (at, line) in code.lines().enumerate() {
        let tokens: Vec<&str> = line.split_whitespace().collect();
        for pair in tokens.windows(2) {
            let (banned, advice) = match pair[0] {
                "fn" => (
                    REJECTED_IN_FUNCTIONS,
                    "name the operation, such as send, print, parse or report",
                ),
                "struct" | "enum" | "union" | "trait" | "type" => {
                    (REJECTED_IN_TYPES, "name what the type is")
                }
                _ => continue,
            };
            let mut parts = pair[1].split(|c: char| !c.is_alphanumeric() && c != '_');
            let name = parts.next().unwrap_or_default();
            let is_banned = |word: &String| banned.contains(&word.as_str());
            if words(name).iter().any(is_banned) {
                let what = format!("`{name}`");
                findings.push(Finding::new(&file.path, at + 1, "glossary", what, advice));
            }
        }
    }
    findings
}

fn rejected(line: &str) -> Vec<(String, &'static str)> {
    static TERMS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
        let forms =
            |&(forms, term): &(&'static str, _)| forms.split(' ').map(move |form| (form, term));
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
        .filter(|token| !token.is_empty() && !is_data(token))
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

    /// The line of each finding.
    fn lines(path: &str, text: &str) -> Vec<usize> {
        let file = TextFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        check(&file).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn scripts_and_configuration_are_checked() {
        for path in [
            "deploy/quickstart",
            "deploy/images/micro/helper/seed.c",
            "deploy/images/micro/rootfs/etc/inittab",
            "deploy/systemd/cloud-agent.service",
            "deploy/needs.txt",
            "tests/ec2/create.yml",
            "tests/ec2/tenant.py",
            "tests/releases/Cargo.toml",
            "tests/releases/src/lib.rs",
            "deploy/jobs.sh",
        ] {
            assert_eq!(lines(path, "\n# A kept moment.\n"), [2], "{path}");
        }
        assert_eq!(lines("helper/moment.c", ""), [0]);
    }

    #[test]
    fn generated_files_are_skipped() {
        for path in [
            "Cargo.lock",
            "agent/tests/golden/disk_boot_kvm.txt",
            "cli/src/snapshots/status.snap",
            "tests/fuzz/corpus/config/seed-00",
            "tests/releases/042676a/interface.txt",
        ] {
            assert!(lines(path, "a cell\n").is_empty(), "{path}");
        }
    }

    #[test]
    fn only_the_names_of_the_guest_protocol_are_exempt() {
        for line in [
            "read -r text <$fw_cfg/moment/raw",
            "nube-guest moment $fw_cfg $seed",
            "ExecStart=/usr/lib/nube/moment",
            "Wants=nube-moment.service",
        ] {
            assert_eq!(rejected(line), [], "{line}");
            assert_eq!(rejected(&format!("{line} # a moment")).len(), 1, "{line}");
        }
    }

    #[test]
    fn function_and_type_names_are_checked() {
        for line in [
            "fn tell() {}",
            "pub(crate) async fn tell_hosts<T>(to: T) {}",
            "fn a_slow_follower_of_the_console_skips_and_is_told() {}",
            "pub struct Town {",
            "struct Luck(u64);",
            "enum TestLobby<T> {",
            "type Complaints = Vec<u8>;",
        ] {
            assert_eq!(lines("a.rs", line), [1], "{line}");
            assert!(lines("a.md", line).is_empty(), "{line}");
        }
        for line in [
            "fn essay(said: u8, hearth: fn(told: u8)) {}",
            "// fn tell() in struct Town",
            "let text = \"a fn say() {}\";",
            "struct Township;",
        ] {
            assert!(lines("a.rs", line).is_empty(), "{line}");
        }
    }
}
