//! A host's copy of the records of its networks. The module does no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use nube_proto::agent::v1::{
    DesiredNetworks, NetworkChange, NetworkChanges, NetworkPart, NetworkRecord,
};
use nube_proto::networks::SETTINGS;
use nube_types::NetworkId;
use prost::Message;

/// What is kept of each record, by network and id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mirror<V>(BTreeMap<u64, BTreeMap<u64, V>>);

impl<V> Mirror<V> {
    /// Applies the changes, and returns what they have replaced or removed. `keep` gives the value
    /// to store for a record.
    pub fn apply(
        &mut self,
        changes: &NetworkChanges,
        mut keep: impl FnMut(&NetworkRecord) -> V,
    ) -> Vec<V> {
        let mut dropped = Vec::new();
        // Changes since revision 0 are a snapshot, which replaces everything.
        if changes.since == 0 {
            let networks = std::mem::take(&mut self.0).into_values();
            dropped.extend(networks.flat_map(BTreeMap::into_values));
        }
        for change in &changes.networks {
            let records = self.0.entry(change.network).or_default();
            if change.replaces {
                dropped.extend(std::mem::take(records).into_values());
            }
            for record in &change.records {
                // An empty record is a deletion.
                dropped.extend(match record.part.is_empty() {
                    true => records.remove(&record.id),
                    false => records.insert(record.id, keep(record)),
                });
            }
            if records.is_empty() {
                self.0.remove(&change.network);
            }
        }
        dropped
    }

    pub fn networks(&self) -> &BTreeMap<u64, BTreeMap<u64, V>> {
        &self.0
    }
}

impl Mirror<Bytes> {
    /// Returns the message that gives another mirror these records, without their checksums.
    pub fn snapshot(&self) -> NetworkChanges {
        let networks = self.0.iter().map(|(network, records)| {
            let records = records.iter().map(|(id, part)| record(*id, part.clone()));
            replacement(*network, records.collect())
        });
        NetworkChanges {
            networks: networks.collect(),
            ..NetworkChanges::default()
        }
    }
}

/// Converts the complete message of 0.2.0. Each network is one record.
pub fn from_complete(mut complete: DesiredNetworks) -> NetworkChanges {
    let networks = complete.networks.into_iter().map(|settings| {
        let id = settings.network_id.parse::<NetworkId>();
        let key = id.map_or(settings.number.into(), |id| id.0);
        let part = NetworkPart {
            settings: Some(settings),
            hosts: std::mem::take(&mut complete.hosts),
            ..NetworkPart::default()
        };
        replacement(key, vec![record(SETTINGS, part.encode_to_vec().into())])
    });
    NetworkChanges {
        revision: complete.revision,
        networks: networks.collect(),
        ..NetworkChanges::default()
    }
}

fn record(id: u64, part: Bytes) -> NetworkRecord {
    let checksum = 0;
    NetworkRecord { id, checksum, part }
}

fn replacement(network: u64, records: Vec<NetworkRecord>) -> NetworkChange {
    NetworkChange {
        network,
        replaces: true,
        records,
    }
}
