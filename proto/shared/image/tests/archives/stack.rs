//! Random stacks of layers. Few names are used, so that entries often replace each other.
//!
//! The generator tracks what exists only to keep the layers valid; it predicts no result.

use std::collections::BTreeMap;

use tar::{Builder, EntryType, Header};

pub const ATTRIBUTE: &str = "user.note";
/// `a.b` and `a0` sort directly before and after the content of `a/`.
const NAMES: [&str; 4] = ["a", "a.b", "a0", "b"];

pub struct Entry {
    pub path: String,
    pub kind: EntryType,
    /// The content, or the target of a link.
    pub text: String,
    pub mode: u32,
    pub owner: (u64, u64),
    pub attribute: Option<String>,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {} {}", self.kind, self.path, self.text)
    }
}

pub fn archive(entries: &[Entry]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    let key = format!("SCHILY.xattr.{ATTRIBUTE}");
    for entry in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(entry.kind);
        header.set_mode(entry.mode);
        header.set_uid(entry.owner.0);
        header.set_gid(entry.owner.1);
        header.set_mtime(1_700_000_000);
        // As Docker writes it, a long path follows the attributes.
        let is_long = entry.path.len() > 100;
        let records = entry
            .attribute
            .iter()
            .map(|attribute| (&*key, attribute.as_bytes()));
        let records = records.chain(is_long.then_some(("path", entry.path.as_bytes())));
        let path = if is_long { "cut" } else { &entry.path };
        builder.append_pax_extensions(records).expect("added");
        let is_link = matches!(entry.kind, EntryType::Link | EntryType::Symlink);
        header.set_size(if is_link { 0 } else { entry.text.len() as u64 });
        let added = match is_link {
            true => builder.append_link(&mut header, path, &entry.text),
            false => builder.append_data(&mut header, path, entry.text.as_bytes()),
        };
        added.expect("added");
    }
    builder.into_inner().expect("finished")
}

pub fn generate(seed: u64, has_owners: bool) -> Vec<Vec<Entry>> {
    let mut stack = Stack {
        state: seed,
        has_owners,
        nodes: BTreeMap::new(),
        layer: 0,
    };
    let mut layers = vec![vec![stack.entry("kept".into(), EntryType::Directory, "")]];
    for layer in 1..=2 + stack.below(5) {
        stack.layer = layer;
        let count = 4 + stack.below(16);
        layers.push((0..count).filter_map(|_| stack.change()).collect());
    }
    layers
}

#[derive(Clone, PartialEq)]
enum Node {
    Directory,
    /// A symbolic link to this path, which was a directory.
    Alias(String),
    Other,
}

struct Stack {
    state: u64,
    has_owners: bool,
    /// By path without links, with the last layer that wrote at or below it.
    nodes: BTreeMap<String, (Node, usize)>,
    layer: usize,
}

fn join(parent: &str, name: &str) -> String {
    format!("{parent}/{name}").trim_start_matches('/').into()
}

fn is_below(path: &str, parent: &str) -> bool {
    parent.is_empty() || path.starts_with(&format!("{parent}/"))
}

impl Stack {
    /// SplitMix64, so that a seed means the same stack in every version.
    fn below(&mut self, end: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as usize % end
    }

    fn pick(&mut self, fits: impl Fn(&str, &Node) -> bool) -> Option<String> {
        let found = self
            .nodes
            .iter()
            .filter(|(path, (node, _))| fits(path, node));
        let mut found: Vec<_> = found.map(|(path, _)| path.clone()).collect();
        (!found.is_empty()).then(|| found.swap_remove(self.below(found.len())))
    }

    fn directory(&mut self) -> String {
        let found = self.pick(|_, node| *node == Node::Directory);
        found.filter(|_| self.below(4) > 0).unwrap_or_default()
    }

    fn entry(&mut self, path: String, kind: EntryType, text: &str) -> Entry {
        let mut id = || [0, 33, 1000, 70_000][self.below(4)] * u64::from(self.has_owners);
        let owner = (id(), id());
        let modes = match kind {
            EntryType::Directory => [0o755, 0o700, 0o1777],
            _ => [0o644, 0o600, 0o4755],
        };
        let can_have = matches!(kind, EntryType::Regular | EntryType::Directory);
        let attribute = format!("{}\n9 path=x\n", self.below(100));
        Entry {
            path,
            kind,
            text: text.to_owned(),
            mode: modes[self.below(3)],
            owner,
            attribute: (can_have && self.below(3) == 0).then_some(attribute),
        }
    }

    /// A directory, and how an entry names it: directly or through a symbolic link.
    fn parent(&mut self) -> (String, String) {
        let mut real = self.directory();
        let alias = self.pick(|_, node| *node == Node::Alias(real.clone()));
        let mut named = alias.unwrap_or(real.clone());
        // A directory without an entry of its own.
        if self.below(8) == 0 && !self.nodes.contains_key(&join(&real, "b")) {
            (real, named) = (join(&real, "b"), join(&named, "b"));
        }
        (real, named)
    }

    fn change(&mut self) -> Option<Entry> {
        let (parent, named) = self.parent();
        let name = match self.below(16) {
            0 => "n".repeat(101),
            number => NAMES[number % NAMES.len()].to_owned(),
        };
        let path = join(&parent, &name);
        let (kind, text, node) = match self.below(16) {
            0..5 => (EntryType::Directory, String::new(), Node::Directory),
            5..8 => (EntryType::Regular, self.state.to_string(), Node::Other),
            8..10 => {
                let target = self.directory();
                let up = "../".repeat(path.matches('/').count() + self.below(2));
                let text = [format!("/{target}"), format!("{up}./{target}")];
                let text = text[self.below(2)].clone();
                (EntryType::Symlink, text, Node::Alias(target))
            }
            10..13 => {
                let target = self.pick(|other, node| {
                    *node != Node::Directory && other != path && !is_below(other, &path)
                })?;
                (EntryType::Link, target, Node::Other)
            }
            13..15 => return self.whiteout((&parent, &named), Some(&name)),
            _ => return self.whiteout((&parent, &named), None),
        };
        if node != Node::Directory {
            self.nodes.retain(|other, _| !is_below(other, &path));
        }
        let parents = path.match_indices('/').map(|(at, _)| &path[..at]);
        let parents = parents.map(|parent| (parent.to_owned(), (Node::Directory, self.layer)));
        self.nodes.extend(parents);
        self.nodes.insert(path, (node, self.layer));
        Some(self.entry(join(&named, &name), kind, &text))
    }

    /// A whiteout for `name`, or without a name the opaque directory marker.
    fn whiteout(&mut self, (parent, named): (&str, &str), name: Option<&str>) -> Option<Entry> {
        // The root stays, for the volume in it.
        let is_allowed = self.nodes.contains_key(parent) || (parent.is_empty() && name.is_some());
        is_allowed.then_some(())?;
        let hidden = name.map(|name| join(parent, name));
        self.nodes.retain(|path, (_, layer)| {
            let is_hidden = match &hidden {
                Some(hidden) => path == hidden || is_below(path, hidden),
                None => is_below(path, parent),
            };
            !is_hidden || *layer == self.layer
        });
        let marker = format!(".wh.{}", name.unwrap_or(".wh..opq"));
        Some(self.entry(join(named, &marker), EntryType::Regular, ""))
    }
}
