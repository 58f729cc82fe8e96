//! The networks that the leader wants on this host. For a change, only the records that it contains
//! are validated. The module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use bytes::Bytes;
use nube_proto::agent::v1::{NetworkChange, NetworkChanges, NetworkPart, OverlayHost};
use nube_proto::networks::{SETTINGS, assemble};
use nube_types::{InstanceId, NodeId};
use prost::Message;

use super::mirror::Mirror;
use super::spec::{self, NetworkSpec};

#[derive(Debug)]
pub struct Desired {
    node: NodeId,
    records: Mirror<Bytes>,
    /// The specs by network number. An invalid network keeps its previous spec.
    specs: BTreeMap<u32, NetworkSpec>,
    /// What the last successful validation has found, by the network's ID.
    checked: BTreeMap<u64, Checked>,
    /// How many records name each host, with its address and keys.
    hosts: BTreeMap<(String, Bytes, Bytes), u32>,
}

#[derive(Debug)]
struct Checked {
    number: u32,
    /// The addresses of the spec's ports. This is `None` while the records are invalid.
    taken: Option<BTreeSet<Ipv4Addr>>,
}

/// What a change means besides the new specs.
#[derive(Debug, Default)]
pub struct Effects {
    /// The ports that have come to this host.
    pub arrived_ports: BTreeSet<InstanceId>,
    /// A host has come or gone, or has other keys.
    pub hosts_changed: bool,
}

impl Desired {
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            records: Mirror::default(),
            specs: BTreeMap::new(),
            checked: BTreeMap::new(),
            hosts: BTreeMap::new(),
        }
    }

    pub fn specs(&self) -> &BTreeMap<u32, NetworkSpec> {
        &self.specs
    }

    /// The hosts of all networks, including this one.
    pub fn hosts(&self) -> Vec<OverlayHost> {
        let hosts = self.hosts.keys().cloned();
        hosts
            .map(|(address, key, key_next)| OverlayHost {
                address,
                key,
                key_next,
            })
            .collect()
    }

    pub fn snapshot(&self) -> NetworkChanges {
        self.records.snapshot()
    }

    /// Applies the changes, and adds what follows from them to `effects`.
    pub fn apply(&mut self, changes: &NetworkChanges, effects: &mut Effects) {
        // The record is copied, because a slice would keep its whole message in memory.
        let dropped = self
            .records
            .apply(changes, |record| Bytes::copy_from_slice(&record.part));
        for record in changes.networks.iter().flat_map(|change| &change.records) {
            effects.hosts_changed |= self.count_hosts(&record.part, true);
        }
        for part in &dropped {
            effects.hosts_changed |= self.count_hosts(part, false);
        }
        let records = self.records.networks();
        for (_, removed) in self
            .checked
            .extract_if(.., |id, _| !records.contains_key(id))
        {
            self.specs.remove(&removed.number);
        }
        for change in &changes.networks {
            if let Err(reason) = self.check(change, effects) {
                tracing::error!(reason, "ignored an invalid network from the leader");
            }
        }
    }

    /// Counts a record's hosts as added or removed. Returns whether a host has come or gone.
    fn count_hosts(&mut self, part: &[u8], is_added: bool) -> bool {
        let mut has_changed = false;
        // `check` reports a part that cannot be decoded.
        for host in NetworkPart::decode(part).unwrap_or_default().hosts {
            let key = (host.address, host.key, host.key_next);
            let before = self.hosts.remove(&key).unwrap_or_default();
            let after = before.saturating_add_signed(if is_added { 1 } else { -1 });
            self.hosts.extend((after > 0).then_some((key, after)));
            has_changed |= before == 0 || after == 0;
        }
        has_changed
    }

    /// Validates one network after a change, and replaces its spec.
    fn check(&mut self, change: &NetworkChange, effects: &mut Effects) -> Result<(), String> {
        let Some(records) = self.records.networks().get(&change.network) else {
            return Ok(());
        };
        let checked = self.checked.get_mut(&change.network);
        // Taking the addresses out marks the network as invalid until this validation succeeds.
        let (number, taken) = checked
            .map(|checked| (checked.number, checked.taken.take()))
            .unzip();
        let previous = number.and_then(|number| self.specs.get(&number));
        // Unless there is a valid spec to build on, all records are validated.
        let (base, taken) = previous
            .zip(taken.flatten())
            .filter(|_| !change.replaces)
            .unzip();
        // An incremental validation needs only the changed records and the settings.
        let ids: BTreeSet<u64> = match base {
            Some(_) => change
                .records
                .iter()
                .map(|record| record.id)
                .chain([SETTINGS])
                .collect(),
            None => records.keys().copied().collect(),
        };
        let parts = ids.iter().filter_map(|id| records.get(id));
        let parts: Result<Vec<_>, _> = parts.map(|part| NetworkPart::decode(&part[..])).collect();
        let wire = assemble(parts.map_err(|error| error.to_string())?, self.node);
        let wire = wire.ok_or("its settings are missing")?;
        let local = wire.ports.iter().filter(|port| port.local);
        let local = local.filter_map(|port| port.instance_id.parse().ok());
        let was_local = |id: &InstanceId| {
            previous
                .and_then(|spec| spec.ports.get(id))
                .is_some_and(|port| port.local)
        };
        effects
            .arrived_ports
            .extend(local.filter(|id| !was_local(id)));
        let mut taken = taken.unwrap_or_default();
        let spec = spec::network(
            &wire,
            base,
            &ids.into_iter().map(InstanceId).collect(),
            &mut taken,
        )?;
        let number = spec.number;
        let taken = Some(taken);
        // The network's number may have changed.
        if let Some(before) = self
            .checked
            .insert(change.network, Checked { number, taken })
        {
            self.specs.remove(&before.number);
        }
        self.specs.insert(number, spec);
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use nube_proto::agent::v1::{
        DesiredNetwork, DesiredSecurityGroup, ElasticAddress, NetworkPort, NetworkRecord,
    };
    use nube_types::{NetworkId, SecurityGroupId};
    use proptest::prelude::*;

    use super::*;

    const OWN: NodeId = NodeId(1);

    fn settings() -> NetworkPart {
        let settings = DesiredNetwork {
            network_id: NetworkId(5).to_string(),
            number: 3,
            name: "net".to_owned(),
            mtu: 1_370,
            internet_gateway: true,
            security_groups: vec![DesiredSecurityGroup {
                security_group_id: SecurityGroupId(1).to_string(),
                rules: Vec::new(),
            }],
            ..DesiredNetwork::default()
        };
        NetworkPart {
            settings: Some(settings),
            ..NetworkPart::default()
        }
    }

    fn port(id: u64, (last, node, is_public): (u8, u64, bool)) -> NetworkPart {
        let instance_id = InstanceId(id).to_string();
        let elastic = is_public.then(|| ElasticAddress {
            address: format!("203.0.113.{id}"),
            instance_id: instance_id.clone(),
            announcer: node,
            ..ElasticAddress::default()
        });
        let host = OverlayHost {
            address: format!("192.0.2.{node}"),
            ..OverlayHost::default()
        };
        let port = NetworkPort {
            instance_id,
            name: format!("g{id}"),
            address: format!("10.0.0.{last}"),
            mac_address: "02:00:00:00:00:01".to_owned(),
            security_group_ids: vec![SecurityGroupId(1).to_string()],
            node,
            ..NetworkPort::default()
        };
        NetworkPart {
            settings: None,
            port: Some(port),
            addresses: Vec::from_iter(elastic),
            hosts: vec![host],
        }
    }

    fn change(parts: impl IntoIterator<Item = (u64, NetworkPart)>) -> NetworkChanges {
        let records = parts.into_iter().map(|(id, part)| NetworkRecord {
            id,
            checksum: 0,
            part: part.encode_to_vec().into(),
        });
        NetworkChanges {
            since: 1,
            networks: vec![NetworkChange {
                network: 5,
                replaces: false,
                records: records.collect(),
            }],
            ..NetworkChanges::default()
        }
    }

    proptest! {
        /// Two ports often get the same address, which makes the network invalid for a while.
        #[test]
        fn changes_lead_to_what_their_snapshot_does(steps in prop::collection::vec(
            prop::collection::btree_map(1..6_u64, prop::option::of((4..14_u8, 1..4_u64, any::<bool>())), 1..4),
            1..20,
        )) {
            let mut desired = Desired::new(OWN);
            desired.apply(&change([(SETTINGS, settings())]), &mut Effects::default());
            for step in steps {
                let before = desired.specs.clone();
                let hosts = desired.hosts();
                let mut effects = Effects::default();
                let parts = step.into_iter().map(|(id, placement)| {
                    (id, placement.map(|placement| port(id, placement)).unwrap_or_default())
                });
                desired.apply(&change(parts), &mut effects);
                let mut fresh = Desired::new(OWN);
                fresh.apply(&desired.snapshot(), &mut Effects::default());
                prop_assert_eq!(&desired.specs, if fresh.specs.is_empty() { &before } else { &fresh.specs });
                prop_assert_eq!(desired.hosts(), fresh.hosts());
                prop_assert_eq!(effects.hosts_changed, hosts != fresh.hosts());
            }
        }
    }
}
