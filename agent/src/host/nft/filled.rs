//! A table with large sets. Their elements change one by one, and stay in the kernel while the
//! rules are replaced. An empty chain is named after the sum of the elements' hashes.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Standing, Table};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    pub set: String,
    pub value: Value,
}

impl Element {
    /// Returns an element of no set. It only counts in the sum, so a table without it differs.
    pub fn only_in_sum(value: Value) -> Self {
        Self {
            set: String::new(),
            value,
        }
    }

    fn is_in_a_set(&self) -> bool {
        !self.set.is_empty()
    }
}

#[derive(Debug)]
pub struct Filled {
    /// The table without the elements.
    rules: Table,
    sum: u64,
}

/// Sums the elements' hashes, so that the result can be updated one element at a time.
fn sum(elements: &[Element]) -> u64 {
    let hash = |element: &Element| {
        let bytes: [u8; 32] = Sha256::digest(format!("{} {}", element.set, element.value)).into();
        u64::from_be_bytes(*bytes.first_chunk().expect("32 bytes"))
    };
    elements.iter().map(hash).fold(0, u64::wrapping_add)
}

impl Filled {
    /// The second result is the whole table, which must be installed before any change.
    pub fn new(rules: Table, elements: &[Element]) -> (Self, Table) {
        let mut whole = rules.clone();
        let filled = Self {
            rules,
            sum: sum(elements),
        };
        whole.commands.extend(filled.elements("add", elements));
        whole
            .commands
            .push(filled.command("add", "chain", &filled.mark()));
        whole.marks.push(filled.mark());
        (filled, whole)
    }

    /// Returns whether the kernel has this table with these elements.
    pub fn is_in(&self, standing: &Standing) -> bool {
        standing.is(&self.rules) && standing.has_chain(&self.rules, &self.mark())
    }

    /// Whether these rules have the same large sets.
    pub fn fits(&self, rules: &Table) -> bool {
        self.rules.filled == rules.filled
    }

    /// Returns whether these are the current rules.
    pub fn has(&self, rules: &Table) -> bool {
        self.rules.marks == rules.marks
    }

    /// Returns the commands that replace everything but the large sets. The rules must fit.
    pub fn replace_rules(&mut self, rules: Table) -> Vec<Value> {
        let old = std::mem::replace(&mut self.rules, rules);
        let table = json!({ "family": old.family, "name": old.name });
        // Flushing a table removes its rules, but neither its chains nor the elements of its sets.
        let mut commands = vec![json!({ "flush": { "table": table } })];
        for kind in ["map", "set"] {
            let small = names(&old, kind).filter(|name| !old.filled.contains(*name));
            commands.extend(small.map(|name| self.command("flush", kind, name)));
        }
        let obsolete =
            names(&old, "chain").filter(|name| names(&self.rules, "chain").all(|new| new != *name));
        commands.extend(obsolete.map(|name| self.command("delete", "chain", name)));
        // Add everything of the new table, without the commands that recreate the table itself.
        let is_content =
            |command: &&Value| command["add"].is_object() && command["add"]["table"].is_null();
        commands.extend(self.rules.commands.iter().filter(is_content).cloned());
        commands
    }

    /// Returns the commands that lead to these rules, if they only have more elements in their small
    /// sets and maps, and more rules in `unordered_chain`. Otherwise it returns `None`, and keeps the
    /// current rules.
    pub fn extend_rules(&mut self, rules: &Table, unordered_chain: &str) -> Option<Vec<Value>> {
        let mut installed = self.rules.content().peekable();
        let mut commands = Vec::new();
        for command in rules.content() {
            if installed.next_if_eq(&command).is_some() {
                continue;
            }
            if command["add"]["rule"]["chain"] == unordered_chain {
                commands.push(command.clone());
                continue;
            }
            commands.extend(self.elements("add", &added_elements(installed.next()?, command)?));
        }
        if installed.next().is_some() {
            return None;
        }
        drop(installed);
        for mark in &self.rules.marks {
            commands.push(self.command("flush", "chain", mark));
            commands.push(self.command("delete", "chain", mark));
        }
        let is_mark = |command: &&Value| rules.is_mark(command);
        commands.extend(rules.commands.iter().filter(is_mark).cloned());
        self.rules = rules.clone();
        Some(commands)
    }

    /// Returns the commands that change elements.
    pub fn edit(&mut self, removed: &[Element], added: &[Element]) -> Vec<Value> {
        let mut commands = self.elements("delete", removed);
        commands.extend(self.elements("add", added));
        let old = self.mark();
        self.sum = self.sum.wrapping_sub(sum(removed)).wrapping_add(sum(added));
        if self.mark() != old {
            commands.push(self.command("delete", "chain", &old));
            commands.push(self.command("add", "chain", &self.mark()));
        }
        commands
    }

    fn mark(&self) -> String {
        format!("elements_{:016x}", self.sum)
    }

    fn command(&self, verb: &str, kind: &str, name: &str) -> Value {
        let Table {
            family,
            name: table,
            ..
        } = &self.rules;
        json!({ verb: { kind: { "family": family, "table": table, "name": name } } })
    }

    /// Returns one command for each set that these elements belong to.
    fn elements(&self, verb: &str, elements: &[Element]) -> Vec<Value> {
        let mut by_set = BTreeMap::<&str, Vec<Value>>::new();
        for element in elements.iter().filter(|element| element.is_in_a_set()) {
            by_set
                .entry(&element.set)
                .or_default()
                .push(element.value.clone());
        }
        let commands = by_set.into_iter().map(|(set, values)| {
            let mut command = self.command(verb, "element", set);
            command[verb]["element"]["elem"] = values.into();
            command
        });
        commands.collect()
    }
}

impl Table {
    /// Returns whether the command adds a chain with the content's hash, or that chain's rule.
    fn is_mark(&self, command: &Value) -> bool {
        let added = &command["add"];
        let adds =
            |mark: &String| added["chain"]["name"] == *mark || added["rule"]["chain"] == *mark;
        self.marks.iter().any(adds)
    }

    /// Returns the table's commands without those of its marks.
    fn content(&self) -> impl Iterator<Item = &Value> {
        self.commands
            .iter()
            .filter(|command| !self.is_mark(command))
    }
}

/// Compares two commands that add the same set or map. Returns the elements that only the new one
/// has, or `None` if they differ in any other way.
fn added_elements(old: &Value, new: &Value) -> Option<Vec<Element>> {
    let kind = ["set", "map"]
        .into_iter()
        .find(|kind| new["add"][kind].is_object())?;
    let split = |command: &Value| {
        let mut declaration = command["add"][kind].as_object()?.clone();
        let elements = declaration.remove("elem").unwrap_or_default();
        let elements = elements.as_array().into_iter().flatten();
        let by_text = BTreeMap::from_iter(elements.map(|value| (value.to_string(), value.clone())));
        Some((declaration, by_text))
    };
    let (old_declaration, old_elements) = split(old)?;
    let (declaration, mut elements) = split(new)?;
    let keeps_all = old_elements
        .keys()
        .all(|text| elements.remove(text).is_some());
    let set = declaration.get("name")?.as_str()?;
    let element = |value| Element {
        set: set.to_owned(),
        value,
    };
    (keeps_all && declaration == old_declaration)
        .then(|| elements.into_values().map(element).collect())
}

/// The names of a table's chains, sets or maps.
fn names<'a>(table: &'a Table, kind: &'a str) -> impl Iterator<Item = &'a str> {
    let commands = table.commands.iter();
    commands.filter_map(move |command| command["add"][kind]["name"].as_str())
}
