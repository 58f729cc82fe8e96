//! A field that is added to a released command must have a cluster version.
//!
//! An older controller ignores a field that it does not know, and its state then differs from the
//! others'. So every field and variant that such a command can contain is either in the list of
//! released ones, or is in the list of new ones and named in `version.rs`. Types are matched by their
//! names alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::finding::Finding;
use crate::rust_text::production_lines;
use crate::tree::TextFile;

/// The cluster version of the last release.
const RELEASED_VERSION: u32 = 3;
const RELEASED: &str = "tests/tidy/logged-fields.txt";
const NEW: &str = "tests/tidy/new-logged-fields.txt";
const COMMANDS: &str = "controller/state/src/command.rs";
const VERSIONS: &str = "controller/state/src/cluster/version.rs";
const FOLDERS: [&str; 3] = [
    "controller/state/src/",
    "controller/billing/src/",
    "proto/shared/types/src/",
];

/// A numbered field of a struct, or a numbered variant of an enum.
struct Member<'a> {
    name: &'a str,
    path: &'a str,
    line: usize,
    /// The words of its declaration, among which are the types that it contains.
    words: Vec<&'a str>,
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .filter(|word| !word.is_empty())
}

fn members_by_type(files: &[TextFile]) -> BTreeMap<&str, Vec<Member<'_>>> {
    let mut types = BTreeMap::<_, Vec<_>>::new();
    let is_stored = |file: &&TextFile| FOLDERS.iter().any(|folder| file.path.starts_with(folder));
    for file in files.iter().filter(is_stored) {
        let mut current_type = "";
        let mut is_numbered = false;
        for (line, text) in (1..).zip(file.text.lines().take(production_lines(&file.text))) {
            let text = text.trim();
            let is_number = text.starts_with("#[n(") || text.starts_with("#[cbor(n(");
            if text.starts_with("//") || (text.starts_with("#[") && text.ends_with(")]")) {
                is_numbered |= is_number;
                continue;
            }
            let words = Vec::from_iter(
                words(text).skip_while(|word| ["pub", "crate", "super"].contains(word)),
            );
            match words[..] {
                ["struct" | "enum", name, ..] => current_type = name,
                [name, ..] if is_numbered => types.entry(current_type).or_default().push(Member {
                    name,
                    path: &file.path,
                    line,
                    words,
                }),
                _ => {}
            }
            is_numbered = false;
        }
    }
    types
}

/// Returns the words in the declarations of the commands that have been released.
fn released_commands(list: &str) -> Vec<&str> {
    let declarations = list.lines().filter_map(|line| {
        let declaration = line.split("=>").next()?;
        let mut words = words(declaration);
        words.next()?.parse::<u32>().ok()?;
        let since: u32 = match words.next()? {
            "since" => words.next()?.parse().ok()?,
            _ => 0,
        };
        (since <= RELEASED_VERSION).then_some(declaration)
    });
    declarations.flat_map(words).collect()
}

/// Parses lines of the form `Type: member member` into pairs of a type and a member.
fn listed_members(list: &str) -> BTreeSet<(&str, &str)> {
    list.lines()
        .filter_map(|line| line.split_once(": "))
        .flat_map(|(owner, members)| members.split(' ').map(move |member| (owner, member)))
        .collect()
}

pub fn check(files: &[TextFile]) -> Vec<Finding> {
    let text_of = |path| {
        files
            .iter()
            .find(|file| file.path == path)
            .map_or("", |file| &file.text)
    };
    let released = listed_members(text_of(RELEASED));
    let new = listed_members(text_of(NEW));
    let code = text_of(VERSIONS)
        .lines()
        .filter(|text| !text.trim().starts_with("//"));
    let versioned: BTreeSet<&str> = code.flat_map(words).collect();

    let mut types = members_by_type(files);
    let mut pending = released_commands(text_of(COMMANDS));
    let mut findings = Vec::new();
    while let Some(owner) = pending.pop() {
        for member in types.remove(owner).unwrap_or_default() {
            if released.contains(&(owner, member.name)) {
                pending.extend(member.words.into_iter().skip(1));
            } else if !new.contains(&(owner, member.name)) || !versioned.contains(member.name) {
                findings.push(Finding::new(
                    member.path,
                    member.line,
                    "cluster version",
                    format!("`{owner}.{}` can be in a command of a release", member.name),
                    "give it its version in `version::needed`, and add it to \
                     tests/tidy/new-logged-fields.txt; once it is released, or if no released \
                     command contains it, list it in tests/tidy/logged-fields.txt instead",
                ));
            }
        }
    }
    findings
}
