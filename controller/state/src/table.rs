//! An ordered table of records that is cheap to clone and hashed incrementally.
//!
//! Each write updates the record, the table's digest, the project's usage, the index of references
//! and the list of changes for the store, so that they cannot drift apart. The digest is a sum of
//! record hashes, so equal contents give equal digests regardless of their history.

mod records;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use minicbor::{Decode, Encode};
use nube_types::{KeyBytes, ProjectId};

use self::records::{PlainKey, Records};
use crate::identity::project::ProjectUse;
use crate::reference::{OnDelete, Reference, Referrer, Target};
use crate::state::State;

/// Implemented by the list in `tables.rs`.
pub trait Listed: Sized {
    /// Identifies the table in the store and in snapshots. Never reused.
    const TABLE: u8;
    fn table(state: &State) -> &Table<Self>
    where
        Self: Record;
    fn table_mut(state: &mut State) -> &mut Table<Self>
    where
        Self: Record;
    /// The project that may watch it.
    fn owner(&self) -> Option<ProjectId> {
        None
    }
}

pub trait Record:
    Listed + Clone + Send + Sync + 'static + Encode<()> + for<'b> Decode<'b, ()>
{
    type Key: Ord + Clone + KeyBytes;
    const LABELS: Option<crate::label::Access> = None;
    /// Returns the key, which must not change while the record exists.
    fn key(&self) -> Self::Key;
    /// The record's quota usage. Any `Some`, even an empty one, prevents the project's deletion.
    fn takes(&self) -> Option<ProjectUse> {
        None
    }
    /// The resources that it refers to.
    fn references(&self) -> Vec<Reference> {
        Vec::new()
    }
    /// Names the record in refusals. A record that has [`Self::references`] must implement it.
    fn referrer(&self) -> Referrer {
        Referrer::default()
    }
}

/// One project's usage in one table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Taken {
    pub records: u64,
    pub used: ProjectUse,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key in the store.
    pub key: Vec<u8>,
    /// The new record; `None` if it was removed.
    pub value: Option<Vec<u8>>,
    /// The removed record, so that watchers can determine its owner.
    pub removed: Option<Vec<u8>>,
    /// The project that may watch it.
    pub owner: Option<ProjectId>,
}

/// Records of one kind. `clone` is O(1) once the changes were taken.
#[derive(Debug, Clone)]
pub struct Table<R: Record> {
    records: Records<R>,
    digest: [u64; 4],
    taken: OrdMap<ProjectId, Taken>,
    /// The records that may block the delete of each resource.
    users: OrdMap<Target, OrdSet<PlainKey<R>>>,
    changes: Vec<Change>,
}

impl<R: Record> Default for Table<R> {
    fn default() -> Self {
        Self {
            records: Records::new(),
            digest: [0; 4],
            taken: OrdMap::new(),
            users: OrdMap::new(),
            changes: Vec::new(),
        }
    }
}

impl<R: Record> Table<R> {
    pub fn get(&self, key: &R::Key) -> Option<&R> {
        self.records.get(&key.plain())
    }

    pub fn put(&mut self, record: R) {
        let key = record.key();
        let store_key = store_key::<R>(&key);
        let bytes = encode(&record);
        let owner = record.owner();
        let takes = record.takes();
        let blocked = blocked_by(&record);
        let old = self.records.insert(record);
        let was_blocked = old.as_deref().map(blocked_by).unwrap_or_default();
        self.index_users(&key.plain(), &was_blocked, &blocked);
        if let Some(old) = old {
            self.subtract_from_digest(&store_key, &encode(old.as_ref()));
            self.subtract_usage(old.as_ref());
        }
        if let (Some(owner), Some(takes)) = (owner, takes) {
            let taken = self.taken.entry(owner).or_default();
            taken.records += 1;
            taken.used = taken.used.plus(takes);
        }
        self.add_to_digest(&store_key, &bytes);
        self.changes.push(Change {
            key: store_key,
            value: Some(bytes),
            removed: None,
            owner,
        });
    }

    pub fn remove(&mut self, key: &R::Key) {
        if let Some(old) = self.records.remove(&key.plain()) {
            self.index_users(&key.plain(), &blocked_by(old.as_ref()), &[]);
            let store_key = store_key::<R>(key);
            let bytes = encode(old.as_ref());
            self.subtract_from_digest(&store_key, &bytes);
            self.subtract_usage(old.as_ref());
            self.changes.push(Change {
                key: store_key,
                value: None,
                removed: Some(bytes),
                owner: old.owner(),
            });
        }
    }

    /// Changes a record in place. Returns false if it does not exist.
    pub fn update(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) -> bool {
        let Some(mut record) = self.get(key).cloned() else {
            return false;
        };
        change(&mut record);
        self.put(record);
        true
    }

    /// Returns all records in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &R> {
        self.records.iter()
    }

    /// Records from a key on, in key order.
    pub fn range_from(&self, key: R::Key) -> impl Iterator<Item = &R> {
        self.records.range_from(key.plain())
    }

    /// The last record whose key is at most `key`.
    pub fn last_up_to(&self, key: R::Key) -> Option<&R> {
        self.records.last_up_to(&key.plain())
    }

    /// Returns every record as the store keeps it, in key order.
    pub fn rows(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.iter()
            .map(|record| (store_key::<R>(&record.key()), encode(record)))
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn digest(&self) -> [u64; 4] {
        self.digest
    }

    pub fn taken(&self, project: ProjectId) -> Taken {
        self.taken.get(&project).copied().unwrap_or_default()
    }

    /// The keys whose records differ in another version of this table. Shared parts are skipped.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = R::Key>
    where
        R: Eq,
    {
        self.records.differences(&other.records)
    }

    /// Moves the noted changes out, oldest first.
    pub fn take_changes(&mut self, into: &mut Vec<Change>) {
        into.append(&mut self.changes);
    }

    /// Returns the records that block or guard the target, in key order.
    pub(crate) fn blocking(&self, target: Target) -> impl Iterator<Item = &R> {
        let keys = self.users.get(&target).into_iter().flatten();
        keys.filter_map(|key| self.records.get(key))
    }

    /// Names the records that block or guard the target.
    pub(crate) fn users(&self, target: Target) -> impl Iterator<Item = (Referrer, OnDelete)> {
        self.blocking(target).filter_map(move |record| {
            let mut references = record.references().into_iter();
            let blocking =
                references.find(|reference| reference.target == target && reference.may_block())?;
            Some((record.referrer(), blocking.on_delete))
        })
    }

    /// Updates the index of users for a record whose blocked targets change from `before` to
    /// `after`.
    fn index_users(&mut self, key: &PlainKey<R>, before: &[Target], after: &[Target]) {
        for target in before.iter().filter(|target| !after.contains(target)) {
            let users = self.users.entry(*target).or_default();
            users.remove(key);
            if users.is_empty() {
                self.users.remove(target);
            }
        }
        for target in after.iter().filter(|target| !before.contains(target)) {
            self.users.entry(*target).or_default().insert(key.clone());
        }
    }

    fn subtract_usage(&mut self, old: &R) {
        let (Some(owner), Some(takes)) = (old.owner(), old.takes()) else {
            return;
        };
        let mut taken = self.taken(owner);
        taken.records -= 1;
        taken.used = taken.used.minus(takes);
        match taken.records {
            0 => self.taken.remove(&owner),
            _ => self.taken.insert(owner, taken),
        };
    }

    fn add_to_digest(&mut self, key: &[u8], value: &[u8]) {
        for (lane, word) in self.digest.iter_mut().zip(record_hash(key, value)) {
            *lane = lane.wrapping_add(word);
        }
    }

    fn subtract_from_digest(&mut self, key: &[u8], value: &[u8]) {
        for (lane, word) in self.digest.iter_mut().zip(record_hash(key, value)) {
            *lane = lane.wrapping_sub(word);
        }
    }
}

/// The keys that only one of two maps has, or whose values differ.
pub fn differences<'a, K: Ord, V: PartialEq>(
    one: &'a OrdMap<K, V>,
    other: &'a OrdMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    one.diff(other).map(|item| match item {
        DiffItem::Add(key, _)
        | DiffItem::Remove(key, _)
        | DiffItem::Update { new: (key, _), .. } => key,
    })
}

/// Counts a key up or down. Returns whether that was its first or its last.
pub(crate) fn tally<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: K, is_added: bool) -> bool {
    let before = counts.get(&key).copied().unwrap_or_default();
    let after = before.saturating_add_signed(if is_added { 1 } else { -1 });
    match after {
        0 => counts.remove(&key),
        _ => counts.insert(key, after),
    };
    before.min(after) == 0
}

fn blocked_by(record: &impl Record) -> Vec<Target> {
    let references = record.references().into_iter().filter(Reference::may_block);
    references.map(|reference| reference.target).collect()
}

fn encode<R: Record>(record: &R) -> Vec<u8> {
    minicbor::to_vec(record).expect("encoding into memory has no way to fail")
}

/// Returns where the store keeps a record.
pub(crate) fn store_key<R: Record>(key: &R::Key) -> Vec<u8> {
    let mut bytes = vec![R::TABLE];
    key.append_to(&mut bytes);
    bytes
}

/// Returns a record's BLAKE3 hash as four numbers, which a table's digest sums separately.
pub(crate) fn record_hash(key: &[u8], value: &[u8]) -> [u64; 4] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(key.len() as u64).to_be_bytes());
    hasher.update(key);
    hasher.update(value);
    let hash = hasher.finalize();
    let bytes = hash.as_bytes();
    std::array::from_fn(|lane| {
        let mut word = [0; 8];
        word.copy_from_slice(&bytes[lane * 8..lane * 8 + 8]);
        u64::from_be_bytes(word)
    })
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::compute::instance_type::InstanceType;
    use nube_types::Mib;

    fn size(name: &str, vcpus: u32) -> InstanceType {
        InstanceType {
            name: name.to_owned(),
            vcpus,
            memory: Mib(1),
            disk: Mib(1),
            for_containers: false,
            disk_limits: None,
            without_nesting: false,
            bandwidth_mbit: None,
            devices: None,
            releases_memory: false,
        }
    }

    #[test]
    fn equal_contents_have_equal_digests_whatever_the_history() {
        let mut a = Table::default();
        a.put(size("a", 1));
        a.put(size("b", 2));
        let mut b = Table::default();
        b.put(size("b", 9));
        b.put(size("gone", 1));
        b.put(size("a", 1));
        b.remove(&"gone".to_owned());
        assert_ne!(a.digest(), b.digest());
        b.update(&"b".to_owned(), |size| size.vcpus = 2);
        assert_eq!(a.digest(), b.digest());
    }

    #[test]
    fn differences_are_the_keys_whose_records_are_not_equal() {
        let mut before = Table::default();
        for name in ["changed", "kept", "removed", "rewritten"] {
            before.put(size(name, 1));
        }
        let mut after = before.clone();
        after.put(size("added", 1));
        after.put(size("changed", 2));
        after.remove(&"removed".to_owned());
        after.put(size("rewritten", 1));
        let keys: Vec<String> = before.differences(&after).collect();
        assert_eq!(keys, ["added", "changed", "removed"]);
    }

    #[test]
    fn every_change_is_noted_once() {
        let mut table = Table::default();
        table.put(size("a", 1));
        table.remove(&"a".to_owned());
        table.remove(&"a".to_owned());
        let mut changes = Vec::new();
        table.take_changes(&mut changes);
        assert_eq!(changes.len(), 2);
        assert!(changes[0].value.is_some() && changes[1].removed.is_some());
        assert_eq!(table.digest(), [0; 4]);
    }
}
