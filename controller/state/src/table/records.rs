//! The ordered map behind a table.
//!
//! The compiler makes a copy of `imbl`'s B-tree for each pair of key and value types, and each copy
//! is about 12,000 lines of LLVM code. So the map has plain keys and hides the type of its records,
//! which lets most tables share one copy.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use imbl::OrdMap;
use nube_types::KeyBytes;

use super::Record;

pub type PlainKey<R> = <<R as Record>::Key as KeyBytes>::Plain;

const ONE_TYPE: &str = "`insert` takes records of only one type";

#[derive(Clone)]
pub struct Records<R: Record> {
    map: OrdMap<PlainKey<R>, AnyRecord>,
    record_type: PhantomData<R>,
}

#[derive(Clone)]
struct AnyRecord(Arc<dyn Any + Send + Sync>);

impl AnyRecord {
    fn as_record<R: Record>(&self) -> &R {
        self.0.downcast_ref().expect(ONE_TYPE)
    }

    fn into_record<R: Record>(self) -> Arc<R> {
        self.0.downcast().expect(ONE_TYPE)
    }
}

/// Compares identities, because the contents have no known type here.
impl PartialEq for AnyRecord {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<R: Record> Records<R> {
    pub fn new() -> Self {
        Self {
            map: OrdMap::new(),
            record_type: PhantomData,
        }
    }

    pub fn get(&self, key: &PlainKey<R>) -> Option<&R> {
        self.map.get(key).map(AnyRecord::as_record)
    }

    /// Returns the record that had the same key.
    pub fn insert(&mut self, record: R) -> Option<Arc<R>> {
        let key = record.key().plain();
        let replaced = self.map.insert(key, AnyRecord(Arc::new(record)));
        replaced.map(AnyRecord::into_record)
    }

    pub fn remove(&mut self, key: &PlainKey<R>) -> Option<Arc<R>> {
        self.map.remove(key).map(AnyRecord::into_record)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &R> {
        self.map.values().map(AnyRecord::as_record)
    }

    pub fn range_from(&self, key: PlainKey<R>) -> impl Iterator<Item = &R> {
        self.map.range(key..).map(|(_, record)| record.as_record())
    }

    pub fn last_up_to(&self, key: &PlainKey<R>) -> Option<&R> {
        self.map.get_prev(key).map(|(_, record)| record.as_record())
    }

    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Returns the keys that only one of the two has, or whose records are not equal.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = R::Key>
    where
        R: Eq,
    {
        super::differences(&self.map, &other.map).filter_map(|key| {
            let own_record = self.get(key);
            let other_record = other.get(key);
            let record = own_record.or(other_record)?;
            (own_record != other_record).then(|| record.key())
        })
    }
}

impl<R: Record + fmt::Debug> fmt::Debug for Records<R> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}
