//! What the leader computes once for all of its sessions: the encoded records of networks, and the
//! list of likely images. It also paces snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nube_proto::agent::v1::{NetworkPart, NetworkRecord, WarmImages};
use nube_proto::networks::SETTINGS;
use nube_state::State;
use nube_state::change_log::{Item, Scope};
use nube_types::NetworkId;
use nube_types::limits::DIGEST_EVERY_MS;
use prost::Message;

use super::{desired, networks};

/// This many records are about 100 MB. The snapshot that passes the limit is still sent.
const SNAPSHOT_RECORDS_PER_SECOND: usize = 500_000;

#[derive(Default)]
pub struct Cache {
    networks: Mutex<Option<Networks>>,
    /// The digest of the images table, and the list that was built from it.
    warm: Mutex<([u64; 4], WarmImages)>,
}

pub(super) struct Networks {
    /// The newest state that a session has brought. Sessions with older views use it too, because
    /// the records cannot go back.
    pub state: State,
    pub encoded: Encoded,
    pub recent: Recent,
    /// The second of cluster time in which the last snapshot was requested.
    paced_second: u64,
    /// The number of records in the snapshots that were requested in that second.
    paced_records: usize,
}

/// Spares a session a search of the change log for each of its host's networks.
pub(super) struct Recent {
    /// For each network, a log index that is no earlier than its last change.
    changed_at: BTreeMap<NetworkId, u64>,
    /// The same bound for the networks that are not listed.
    begun: u64,
}

/// The encoded records of each network.
#[derive(Default)]
pub(super) struct Encoded {
    networks: BTreeMap<NetworkId, Network>,
}

#[derive(Default)]
pub(super) struct Network {
    /// The log index of the state that it equals.
    index: u64,
    records: BTreeMap<Item, NetworkRecord>,
    /// The sum of the records' checksums.
    pub digest: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    /// Runs `work` on this state or a newer one. It blocks the other sessions.
    pub(super) fn networks<T>(&self, state: &State, work: impl FnOnce(&mut Networks) -> T) -> T {
        let mut shared = lock(&self.networks);
        let shared = shared.get_or_insert_with(|| Networks {
            state: state.clone(),
            encoded: Encoded::default(),
            recent: Recent::at(state.index),
            paced_second: 0,
            paced_records: 0,
        });
        if shared.state.index < state.index {
            let log = &state.derived.changes;
            let is_new_period =
                shared.state.time.0 / DIGEST_EVERY_MS != state.time.0 / DIGEST_EVERY_MS;
            if is_new_period {
                // Digests then come from the tables, and reveal a change that the log has missed.
                shared.encoded = Encoded::default();
            }
            if is_new_period || !log.reaches(shared.state.index) {
                shared.recent = Recent::at(state.index);
            } else {
                for scope in log.scopes(shared.state.index) {
                    if let Scope::Network(id) = scope {
                        shared.recent.changed_at.insert(id, state.index);
                    }
                }
            }
            shared.state = state.clone();
        }
        work(shared)
    }

    pub(super) fn warm_images(&self, state: &State) -> WarmImages {
        let mut warm = lock(&self.warm);
        let (digest, list) = &mut *warm;
        if *digest != state.images.digest() {
            *list = desired::warm_images(state);
            *digest = state.images.digest();
        }
        list.clone()
    }

    /// Frees the memory on a controller that does not lead.
    pub(super) fn clear(&self) {
        *lock(&self.networks) = None;
    }
}

impl Networks {
    /// Counts a snapshot of this size, and returns whether it may be sent now.
    pub fn admits(&mut self, records: usize) -> bool {
        let second = self.state.time.seconds();
        let sent = if self.paced_second == second {
            self.paced_records
        } else {
            0
        };
        self.paced_second = second;
        self.paced_records = sent.saturating_add(records);
        sent < SNAPSHOT_RECORDS_PER_SECOND
    }
}

impl Recent {
    fn at(begun: u64) -> Self {
        let changed_at = BTreeMap::new();
        Self { changed_at, begun }
    }

    pub fn may_have_changed(&self, id: NetworkId, after: u64) -> bool {
        *self.changed_at.get(&id).unwrap_or(&self.begun) > after
    }
}

impl Encoded {
    /// Brings a network's records up to date with `state`, and returns them.
    pub fn get(&mut self, state: &State, id: NetworkId) -> &Network {
        let network = self.networks.entry(id).or_default();
        let log = &state.derived.changes;
        if network.index == 0 || !log.reaches(network.index) {
            *network = Network::default();
            for (item, part) in networks::parts(state, id) {
                network.put(item, Some(part));
            }
        } else if network.index < state.index {
            for item in BTreeSet::from_iter(log.items(Scope::Network(id), network.index)) {
                network.put(item, networks::part(state, id, item));
            }
        }
        network.index = state.index;
        network
    }
}

impl Network {
    /// Stores an item's record, or removes it for `None`, and keeps the digest up to date.
    fn put(&mut self, item: Item, part: Option<NetworkPart>) {
        let old = match part.map(|part| part.encode_to_vec()) {
            Some(part) => {
                let id = id_of(item);
                let checksum = checksum(&part);
                let part = part.into();
                self.digest = self.digest.wrapping_add(checksum);
                self.records
                    .insert(item, NetworkRecord { id, checksum, part })
            }
            None => self.records.remove(&item),
        };
        self.digest = self
            .digest
            .wrapping_sub(old.map_or(0, |record| record.checksum));
    }

    pub fn all(&self) -> Vec<NetworkRecord> {
        self.records.values().cloned().collect()
    }

    /// The item's record, or its removal.
    pub fn record(&self, item: Item) -> NetworkRecord {
        let removal = || NetworkRecord {
            id: id_of(item),
            ..NetworkRecord::default()
        };
        self.records.get(&item).map_or_else(removal, Clone::clone)
    }
}

fn id_of(item: Item) -> u64 {
    item.map_or(SETTINGS, |instance| instance.0)
}

/// Returns the first 64 bits of the BLAKE3 hash.
pub(super) fn checksum(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("32 bytes"))
}
