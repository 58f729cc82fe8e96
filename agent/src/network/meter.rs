//! Meters guests' internet traffic for billing. Turns nftables counters into monotonic totals that
//! are stored on disk.
//!
//! A total belongs to one placement of an instance. It is stored with the last counter value and
//! the id of the table that it was read from, so that neither an agent restart nor a recreated
//! table repeats or loses bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nube_os::durable;
use nube_proto::agent::v1::{InstanceTraffic, TrafficReport};
use nube_types::{InstanceId, PlacementEpoch};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::rules::meter::{self as rules, Reading};
use crate::host::namespace::Namespace;
use crate::host::nft::{self, Standing};

/// How many more reports include an instance that has left, in case some are lost.
const REPORTS_AFTER_LEAVING: u8 = 10;
/// Beyond this, the oldest entries of departed instances are evicted.
const ENTRIES_MAX: usize = 16_384;

/// Maps a guest's address to its instance and placement.
pub type Owners = BTreeMap<Ipv4Addr, (InstanceId, PlacementEpoch)>;

/// One placement of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    instance: InstanceId,
    epoch: PlacementEpoch,
    bytes_out: u64,
    bytes_in: u64,
    /// Id of the nftables table that was read.
    life: String,
    /// Counter values at the last reading.
    read_out: u64,
    read_in: u64,
    /// Set once the instance has left: the number of reports that still include it.
    left: Option<u8>,
}

/// The totals of all guests of a host. No I/O.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Book {
    entries: Vec<Entry>,
}

impl Book {
    /// Adds what a guest's counters have grown by.
    fn enter(
        &mut self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        life: &str,
        counts: (u64, u64),
    ) {
        let at = self.position(instance, epoch);
        let entry = &mut self.entries[at];
        if entry.life != life {
            life.clone_into(&mut entry.life);
            entry.read_out = 0;
            entry.read_in = 0;
        }
        // A counter that decreased was reset.
        let growth = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        let (counted_out, counted_in) = counts;
        let added_out = growth(counted_out, entry.read_out);
        entry.bytes_out = entry.bytes_out.saturating_add(added_out);
        let added_in = growth(counted_in, entry.read_in);
        entry.bytes_in = entry.bytes_in.saturating_add(added_in);
        entry.read_out = counted_out;
        entry.read_in = counted_in;
        entry.left = None;
    }

    /// Finds or creates the entry of this placement. A new entry marks an earlier placement of the
    /// instance as left, and counts from that one's last reading.
    fn position(&mut self, instance: InstanceId, epoch: PlacementEpoch) -> usize {
        let is_same_placement = |entry: &Entry| entry.instance == instance && entry.epoch == epoch;
        if let Some(at) = self.entries.iter().position(is_same_placement) {
            return at;
        }
        let mut entry = Entry {
            instance,
            epoch,
            bytes_out: 0,
            bytes_in: 0,
            life: String::new(),
            read_out: 0,
            read_in: 0,
            left: None,
        };
        for earlier in self
            .entries
            .iter_mut()
            .filter(|entry| entry.instance == instance)
        {
            if earlier.left.is_none() {
                earlier.left = Some(REPORTS_AFTER_LEAVING);
                earlier.life.clone_into(&mut entry.life);
                entry.read_out = earlier.read_out;
                entry.read_in = earlier.read_in;
            }
        }
        if self.entries.len() >= ENTRIES_MAX
            && let Some(oldest) = self.entries.iter().position(|entry| entry.left.is_some())
        {
            self.entries.remove(oldest);
        }
        self.entries.push(entry);
        self.entries.len() - 1
    }

    /// Notes that the guest's counters were deleted and will restart at zero.
    fn reset(&mut self, instance: InstanceId) {
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| entry.instance == instance)
        {
            entry.read_out = 0;
            entry.read_in = 0;
        }
    }

    /// Marks the instance as departed, so that only a few more reports include it.
    fn leave(&mut self, instance: InstanceId) {
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| entry.instance == instance)
        {
            entry.left.get_or_insert(REPORTS_AFTER_LEAVING);
        }
    }

    /// All totals. Those of departed instances are included a few more times.
    fn report(&mut self) -> TrafficReport {
        let message = |entry: &Entry| InstanceTraffic {
            instance_id: entry.instance.to_string(),
            placement_epoch: entry.epoch.0,
            bytes_out: entry.bytes_out,
            bytes_in: entry.bytes_in,
        };
        let instances = self.entries.iter().map(message).collect();
        for entry in &mut self.entries {
            entry.left = entry.left.map(|reports| reports.saturating_sub(1));
        }
        self.entries.retain(|entry| entry.left != Some(0));
        TrafficReport { instances }
    }
}

#[derive(Debug, Default)]
struct Inner {
    book: Book,
    kept: Book,
    owners: BTreeMap<u32, Owners>,
    /// The addresses in each network's table, as last written.
    counted: BTreeMap<u32, BTreeSet<Ipv4Addr>>,
}

impl Inner {
    fn enter(&mut self, number: u32, reading: &Reading) {
        let owners = self.owners.get(&number);
        for (address, counts) in &reading.bytes {
            if let Some((instance, epoch)) = owners.and_then(|owners| owners.get(address)) {
                self.book.enter(*instance, *epoch, &reading.life, *counts);
            }
        }
    }
}

/// Connects the [`Book`] to its file and the nftables tables. Clones share state.
#[derive(Debug, Clone)]
pub struct Meter {
    path: PathBuf,
    /// Held from reading a table until the reading is entered. An older reading entered after a
    /// newer one would look like a counter reset, and be billed twice.
    turn: Arc<tokio::sync::Mutex<()>>,
    inner: Arc<Mutex<Inner>>,
    left: Arc<Notify>,
}

impl Meter {
    /// A damaged file is moved aside, and its unreported bytes are lost.
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let book = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice::<Book>(&bytes).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Book::default()),
            Err(error) => return Err(error),
        };
        if book.is_none() {
            tracing::error!(path = %path.display(), "unreadable traffic totals are moved aside");
            std::fs::rename(&path, path.with_extension("unreadable"))?;
        }
        let book = book.unwrap_or_default();
        let inner = Inner {
            kept: book.clone(),
            book,
            owners: BTreeMap::new(),
            counted: BTreeMap::new(),
        };
        Ok(Self {
            path,
            turn: Arc::default(),
            inner: Arc::new(Mutex::new(inner)),
            left: Arc::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the table of a network count for these guests.
    pub async fn ensure(
        &self,
        namespace: &Namespace,
        number: u32,
        owners: Owners,
    ) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        let wanted: BTreeSet<_> = owners.keys().copied().collect();
        let counted = self.lock().counted.remove(&number);
        if let Some(counted) = counted
            && wanted.len() > counted.len()
            && wanted.is_superset(&counted)
        {
            // The usual case: guests were only added, so no final count needs reading.
            let change = rules::addition(wanted.difference(&counted));
            // Refused if the table is not there.
            if namespace.run(move || nft::apply(&change)).await.is_ok() {
                let mut inner = self.lock();
                inner.owners.insert(number, owners);
                inner.counted.insert(number, wanted);
                return Ok(());
            }
        }
        // Read the counters first, because removing a guest from the table deletes its counts.
        let members = wanted.clone();
        let reading = namespace
            .run(move || {
                let reading = reading()?;
                if reading.life.is_empty() {
                    nft::apply(&rules::create(rand::random()))?;
                }
                if !reading.is_extended {
                    nft::apply(&rules::extension(reading.bytes.keys()))?;
                }
                if let Some(change) = rules::members(&reading, &members) {
                    nft::apply(&change)?;
                }
                Ok(reading)
            })
            .await?;
        let mut inner = self.lock();
        inner.counted.insert(number, wanted);
        inner.enter(number, &reading);
        let counted = reading.bytes.into_keys();
        let gone: Vec<_> = counted
            .filter(|address| !owners.contains_key(address))
            .collect();
        let previous_owners = inner.owners.insert(number, owners).unwrap_or_default();
        for (instance, _) in gone
            .iter()
            .filter_map(|address| previous_owners.get(address))
        {
            inner.book.reset(*instance);
        }
        Ok(())
    }

    /// Enters what the kernel has counted in a network.
    pub async fn read(&self, namespace: &Namespace, number: u32) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        let reading = namespace.run(reading).await?;
        self.lock().enter(number, &reading);
        Ok(())
    }

    /// Call before removing a guest's port. What cannot be read is not billed.
    pub async fn read_last(&self, namespace: &Namespace, number: u32, instance: InstanceId) {
        if let Err(error) = self.read(namespace, number).await {
            tracing::warn!(%instance, %error, "cannot read the traffic of a guest that leaves");
        }
        let mut inner = self.lock();
        inner.book.leave(instance);
        if let Some(owners) = inner.owners.get_mut(&number) {
            owners.retain(|_, (owner, _)| *owner != instance);
        }
        drop(inner);
        self.keep_or_log();
        self.left.notify_one();
    }

    /// Adds traffic that the kernel has not counted, if the instance is still on this host.
    pub fn add(&self, instance: InstanceId, bytes_out: u64, bytes_in: u64) {
        let mut inner = self.lock();
        let mut placements = inner.owners.values().flat_map(Owners::values);
        let Some(&(_, epoch)) = placements.find(|(owner, _)| *owner == instance) else {
            return;
        };
        let position = inner.book.position(instance, epoch);
        let entry = &mut inner.book.entries[position];
        entry.bytes_out = entry.bytes_out.saturating_add(bytes_out);
        entry.bytes_in = entry.bytes_in.saturating_add(bytes_in);
    }

    /// Returns when an instance has left since the last call.
    pub async fn left(&self) {
        self.left.notified().await;
    }

    pub fn report(&self) -> TrafficReport {
        self.lock().book.report()
    }

    /// Makes the book durable, unless nothing changed. Reported totals must not
    /// fall after a restart: call it before reporting.
    pub fn keep(&self) -> io::Result<()> {
        let mut inner = self.lock();
        if inner.kept == inner.book {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&inner.book)?;
        durable::replace(&self.path, &bytes, 0o600)?;
        inner.kept = inner.book.clone();
        Ok(())
    }

    fn keep_or_log(&self) {
        if let Err(error) = self.keep() {
            tracing::error!(%error, "cannot keep traffic totals");
        }
    }
}

/// Reads the counters of the current namespace. The reading is empty if there is no table.
fn reading() -> io::Result<Reading> {
    if !Standing::read()?.has("inet", rules::TABLE) {
        return Ok(Reading::default());
    }
    Ok(rules::read(&nft::query(&rules::list_query())?))
}

#[cfg(test)]
mod test {
    use super::*;

    const ONE: InstanceId = InstanceId(1);
    const FIRST: PlacementEpoch = PlacementEpoch(1);

    fn totals(book: &mut Book) -> Vec<(u32, u64, u64)> {
        let told = book.report().instances;
        told.iter()
            .map(|t| (t.placement_epoch, t.bytes_out, t.bytes_in))
            .collect()
    }

    #[test]
    fn totals_only_grow() {
        let mut book = Book::default();
        book.enter(ONE, FIRST, "a", (100, 10));
        book.enter(ONE, FIRST, "a", (150, 10));
        assert_eq!(totals(&mut book), [(1, 150, 10)]);
        // The same reading again adds nothing; another life of the table does.
        book.enter(ONE, FIRST, "a", (150, 10));
        book.enter(ONE, FIRST, "b", (160, 20));
        assert_eq!(totals(&mut book), [(1, 310, 30)]);
        book.reset(ONE);
        book.enter(ONE, FIRST, "b", (5, 5));
        assert_eq!(totals(&mut book), [(1, 315, 35)]);
    }

    #[test]
    fn a_new_placement_begins_at_nothing() {
        let mut book = Book::default();
        book.enter(ONE, FIRST, "a", (100, 10));
        book.enter(ONE, PlacementEpoch(2), "a", (130, 10));
        assert_eq!(totals(&mut book), [(1, 100, 10), (2, 30, 0)]);
    }

    #[test]
    fn a_removed_port_is_reported_several_times_and_then_dropped() {
        let mut book = Book::default();
        book.enter(ONE, FIRST, "a", (1, 1));
        book.leave(ONE);
        for _ in 0..REPORTS_AFTER_LEAVING {
            assert_eq!(totals(&mut book), [(1, 1, 1)]);
        }
        assert!(totals(&mut book).is_empty());
    }

    #[test]
    fn the_book_comes_back() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("traffic.json");
        let meter = Meter::open(path.clone()).expect("open");
        meter.lock().book.enter(ONE, FIRST, "a", (7, 8));
        meter.keep().expect("kept");
        let again = Meter::open(path).expect("open");
        assert_eq!(again.report(), meter.report());
    }
}
