//! The file system that results from applying layers in order, as the OCI image specification
//! defines it. It holds names only, each with the number of the tar entry that made it.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::ops::{Bound, RangeBounds};
use std::os::unix::ffi::OsStrExt;

use super::budget::Names;
use crate::archive::PATH_BYTES_MAX;
use crate::error::{Error, Result};

/// An entry `.wh.NAME` deletes `NAME` of the lower layers.
const WHITEOUT: &[u8] = b".wh.";
/// An entry of this name deletes all that the lower layers have in its directory.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Symbolic links followed in one path; Linux gives ELOOP after as many.
const SYMLINKS_MAX: u32 = 40;
/// The entry number of a directory that only its content implies.
const IMPLIED: u32 = 0;

pub enum Change<'a> {
    Directory,
    File,
    Symlink(&'a [u8]),
    HardLink(Vec<u8>),
    /// Hides what was there, and is left out: containers get their devices from the host.
    Device,
}

#[derive(Default)]
pub struct Tree {
    /// Every parent of a path is a directory in here.
    nodes: BTreeMap<Box<[u8]>, Node>,
    layer: u32,
    /// Entries of all layers are numbered from 1.
    entries: u32,
}

#[derive(Clone)]
struct Node {
    kind: Kind,
    entry: u32,
    /// The entry with the content; another one for a hard link.
    content: u32,
    /// The last layer that wrote it or something below it. Whiteouts spare their own layer.
    layer: u32,
}

#[derive(Clone, PartialEq, Eq)]
enum Kind {
    Directory,
    File,
    Symlink(Box<[u8]>),
    Device,
}

impl Tree {
    pub fn start_layer(&mut self) {
        self.layer += 1;
    }

    /// Applies the next entry. `path` is normalized.
    pub fn apply(&mut self, path: &[u8], change: Change<'_>, budget: &mut Names) -> Result<()> {
        self.entries += 1;
        budget.spend(0)?;
        let (parent, name) = split(path);
        let parent = self.resolve(parent)?;
        if name == OPAQUE {
            self.remove_below(&parent, self.layer);
        } else if let Some(name) = name.strip_prefix(WHITEOUT) {
            if !name.is_empty() {
                self.remove(&join(&parent, name), self.layer);
            }
        } else if !name.is_empty() {
            let node = self.node(path, change)?;
            let path = join(&parent, name);
            let target = match &node.kind {
                Kind::Symlink(target) => target.len(),
                _ => 0,
            };
            budget.spend_bytes(path.len() + target)?;
            self.make_directories(&parent, budget)?;
            if node.kind != Kind::Directory {
                // Anything but a directory replaces the whole subtree, of this layer too.
                self.remove_below(&path, u32::MAX);
            }
            self.nodes.insert(path.into(), node);
        }
        Ok(())
    }

    fn node(&self, path: &[u8], change: Change<'_>) -> Result<Node> {
        let entry = self.entries;
        let layer = self.layer;
        let (kind, content) = match change {
            Change::Directory => (Kind::Directory, entry),
            Change::File => (Kind::File, entry),
            Change::Device => (Kind::Device, entry),
            Change::Symlink(target) => (Kind::Symlink(target.into()), entry),
            Change::HardLink(target) => {
                let (parent, name) = split(&target);
                let target_node = self.nodes.get(&join(&self.resolve(parent)?, name)[..]);
                let target_node = target_node.filter(|node| node.kind != Kind::Directory);
                let target_node = target_node.ok_or_else(|| {
                    let path = display_path(path);
                    let target = display_path(&target);
                    Error::failed(format!(
                        "`{path}` is a hard link to `{target}`, which is not a file"
                    ))
                })?;
                (target_node.kind.clone(), target_node.content)
            }
        };
        Ok(Node {
            kind,
            entry,
            content,
            layer,
        })
    }

    /// Creates a directory unless something is there, as Docker does for a volume.
    pub fn ensure_directory(&mut self, path: &[u8]) -> Result<()> {
        let path = self.resolve(path)?;
        let is_no_directory = |ancestor: &[u8]| {
            self.nodes
                .get(ancestor)
                .is_some_and(|node| node.kind != Kind::Directory)
        };
        if ancestors(&path).any(is_no_directory) {
            return Ok(());
        }
        self.make_directories(&path, &mut Names::new())
    }

    /// Creates the directory and its parents, and marks them as written by the current layer.
    fn make_directories(&mut self, path: &[u8], budget: &mut Names) -> Result<()> {
        let layer = self.layer;
        for path in ancestors(path) {
            match self
                .nodes
                .get_mut(path)
                .filter(|node| node.kind == Kind::Directory)
            {
                // The parents of a marked directory are marked already.
                Some(node) if node.layer == layer => break,
                Some(node) => node.layer = layer,
                None => {
                    budget.spend(path.len())?;
                    let node = Node {
                        kind: Kind::Directory,
                        entry: IMPLIED,
                        content: IMPLIED,
                        layer,
                    };
                    self.nodes.insert(path.into(), node);
                }
            }
        }
        Ok(())
    }

    /// Follows symbolic links in a path as the container would: they cannot leave the root.
    fn resolve(&self, path: &[u8]) -> Result<Vec<u8>> {
        if self
            .nodes
            .get(path)
            .is_some_and(|node| node.kind == Kind::Directory)
        {
            return Ok(path.to_vec());
        }
        // This is a stack, with the next component on top.
        let mut rest: Vec<&[u8]> = path.rsplit(|byte| *byte == b'/').collect();
        let mut resolved = Vec::new();
        let mut links = 0;
        while let Some(name) = rest.pop() {
            if links > SYMLINKS_MAX || resolved.len() > PATH_BYTES_MAX {
                let text = format!(
                    "`{}` leads through too many symbolic links",
                    display_path(path)
                );
                return Err(Error::failed(text));
            }
            let next = match name {
                b"" | b"." => continue,
                b".." => split(&resolved).0.to_vec(),
                name => join(&resolved, name),
            };
            match self.nodes.get(&next[..]).map(|node| &node.kind) {
                Some(Kind::Symlink(target)) => {
                    links += 1;
                    rest.extend(target.rsplit(|byte| *byte == b'/'));
                    if target.starts_with(b"/") {
                        resolved.clear();
                    }
                }
                _ => resolved = next,
            }
        }
        Ok(resolved)
    }

    /// Removes what layers before `layer` have put at and below a path.
    fn remove(&mut self, path: &[u8], layer: u32) {
        if self.nodes.get(path).is_some_and(|node| node.layer < layer) {
            self.nodes.remove(path);
        }
        self.remove_below(path, layer);
    }

    fn remove_below(&mut self, path: &[u8], layer: u32) {
        let removed = self
            .nodes
            .extract_if(below(path), |_, node| node.layer < layer);
        removed.for_each(drop);
    }

    /// Decides which entries are copied, to which paths, and which of them become hard links.
    pub fn plan(&self) -> Plan<'_> {
        let nodes = self.nodes.iter().map(|(path, node)| (&**path, node));
        let nodes = nodes.filter(|(_, node)| node.kind != Kind::Device && node.entry != IMPLIED);
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_unstable_by_key(|(_, node)| (node.content, node.entry));
        let mut places = Vec::with_capacity(nodes.len());
        let mut links = HashMap::new();
        // Of the names of one file, the oldest that remains gets the content.
        for names in nodes.chunk_by(|(_, left), (_, right)| left.content == right.content) {
            let (first, node) = names[0];
            places.push((node.content, first));
            for (path, node) in &names[1..] {
                places.push((node.entry, path));
                links.insert(node.entry, first);
            }
        }
        places.sort_unstable_by_key(|(entry, _)| std::cmp::Reverse(*entry));
        Plan {
            tree: self,
            places,
            links,
            entries: 0,
        }
    }
}

/// What becomes of each entry of the layers.
pub struct Plan<'a> {
    tree: &'a Tree,
    /// The number and path of each entry that is copied, the last entry first.
    places: Vec<(u32, &'a [u8])>,
    /// The link target of each entry that becomes a hard link.
    links: HashMap<u32, &'a [u8]>,
    entries: u32,
}

impl<'a> Plan<'a> {
    /// The path of the next entry, and the path that it is a hard link to. `None`: it is hidden.
    pub fn next_entry(&mut self) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        self.entries += 1;
        let (entry, path) = self.places.pop_if(|(entry, _)| *entry == self.entries)?;
        Some((path, self.links.get(&entry).copied()))
    }

    /// Directories that no entry creates, not even as a parent.
    pub fn empty_directories(&self) -> impl Iterator<Item = &'a OsStr> + use<'a> {
        let nodes = &self.tree.nodes;
        let is_empty = |path| {
            nodes
                .range(below(path))
                .all(|(_, node)| node.kind == Kind::Device)
        };
        let implied = nodes.iter().filter(|(_, node)| node.entry == IMPLIED);
        let empty = implied.filter(move |(path, _)| is_empty(path));
        empty.map(|(path, _)| OsStr::from_bytes(path))
    }
}

/// The keys below a directory. `0` is the character after `/`.
fn below(path: &[u8]) -> impl RangeBounds<Box<[u8]>> + use<> {
    let with = |last: &[u8]| [path, last].concat().into_boxed_slice();
    match path {
        [] => (Bound::Unbounded, Bound::Unbounded),
        _ => (Bound::Included(with(b"/")), Bound::Excluded(with(b"0"))),
    }
}

/// The path and its parents, without the root.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let paths = std::iter::successors(Some(path), |path| Some(split(path).0));
    paths.take_while(|path| !path.is_empty())
}

/// Splits a path into its parent and its last component.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(at) => (&path[..at], &path[at + 1..]),
        None => (&[], path),
    }
}

fn join(parent: &[u8], name: &[u8]) -> Vec<u8> {
    match parent {
        [] => name.to_vec(),
        _ => [parent, b"/", name].concat(),
    }
}

fn display_path(path: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(path)
}
