//! The networks that the leader wants on this host. Of a change, only its own records are
//! validated. No I/O.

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
    /// By number. An invalid network keeps its previous spec.
    specs: BTreeMap<u32, NetworkSpec>,
    /// By the network's id.
    checked: BTreeMap<u64, Checked>,
    /// How many records name each host, with its address and keys.
    hosts: BTreeMap<(String, Bytes, Bytes), u32>,
}

#[derive(Debug)]
struct Checked {
    number: u32,
    /// The addresses of the spec's ports. `None` if the records are invalid, and differ from it.
    taken: Option<BTreeSet<Ipv4Addr>>,
}

/// What a change means besides the specs.
#[derive(Debug, Default)]
pub struct News {
    /// Ports that have come to this host.
    pub local: BTreeSet<InstanceId>,
    pub of_hosts: bool,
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
        let all = self.hosts.keys().cloned();
        all.map(|(address, key, key_next)| OverlayHost {
            address,
            key,
            key_next,
        })
        .collect()
    }

    pub fn snapshot(&self) -> NetworkChanges {
        self.records.snapshot()
    }

    pub fn apply(&mut self, changes: &NetworkChanges, news: &mut News) {
        // A copy, because a slice would keep its whole message in memory.
        let dropped = self
            .records
            .apply(changes, |it| Bytes::copy_from_slice(&it.part));
        let added = changes.networks.iter().flat_map(|it| &it.records);
        added.for_each(|it| news.of_hosts |= self.count_hosts(&it.part, true));
        dropped
            .iter()
            .for_each(|it| news.of_hosts |= self.count_hosts(it, false));
        let records = self.records.networks();
        for (_, gone) in self
            .checked
            .extract_if(.., |id, _| !records.contains_key(id))
        {
            self.specs.remove(&gone.number);
        }
        for change in &changes.networks {
            if let Err(reason) = self.check(change, news) {
                tracing::error!(reason, "ignored an invalid network from the leader");
            }
        }
    }

    /// Returns whether a host has come or gone.
    fn count_hosts(&mut self, part: &[u8], is_added: bool) -> bool {
        let mut has_changed = false;
        // `check` reports a part that cannot be decoded.
        for host in NetworkPart::decode(part).unwrap_or_default().hosts {
            let key = (host.address, host.key, host.key_next);
            let before = self.hosts.remove(&key).unwrap_or_default();
            let after = before.saturating_add_signed(if is_added { 1 } else { -1 });
            self.hosts.extend((after > 0).then_some((key, after)));
            has_changed |= before.min(after) == 0;
        }
        has_changed
    }

    fn check(&mut self, change: &NetworkChange, news: &mut News) -> Result<(), String> {
        let Some(records) = self.records.networks().get(&change.network) else {
            return Ok(());
        };
        let checked = self.checked.get_mut(&change.network);
        let (number, taken) = checked.map(|it| (it.number, it.taken.take())).unzip();
        let known = number.and_then(|number| self.specs.get(&number));
        let (base, taken) = known
            .zip(taken.flatten())
            .filter(|_| !change.replaces)
            .unzip();
        let ids: BTreeSet<u64> = match base {
            Some(_) => change
                .records
                .iter()
                .map(|it| it.id)
                .chain([SETTINGS])
                .collect(),
            None => records.keys().copied().collect(),
        };
        let parts = ids.iter().filter_map(|id| records.get(id));
        let parts: Result<Vec<_>, _> = parts.map(|it| NetworkPart::decode(&it[..])).collect();
        let wire = assemble(parts.map_err(|error| error.to_string())?, self.node);
        let wire = wire.ok_or("its settings are missing")?;
        let local = wire.ports.iter().filter(|it| it.local);
        let local = local.filter_map(|it| it.instance_id.parse().ok());
        let was_local = |id: &InstanceId| {
            known
                .and_then(|it| it.ports.get(id))
                .is_some_and(|it| it.local)
        };
        news.local.extend(local.filter(|id| !was_local(id)));
        let mut taken = taken.unwrap_or_default();
        let spec = spec::network(
            &wire,
            base,
            &ids.into_iter().map(InstanceId).collect(),
            &mut taken,
        )?;
        let (number, taken) = (spec.number, Some(taken));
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
            desired.apply(&change([(SETTINGS, settings())]), &mut News::default());
            for step in steps {
                let (before, hosts, mut news) = (desired.specs.clone(), desired.hosts(), News::default());
                let parts = step.into_iter().map(|(id, it)| (id, it.map(|it| port(id, it)).unwrap_or_default()));
                desired.apply(&change(parts), &mut news);
                let mut fresh = Desired::new(OWN);
                fresh.apply(&desired.snapshot(), &mut News::default());
                prop_assert_eq!(&desired.specs, if fresh.specs.is_empty() { &before } else { &fresh.specs });
                prop_assert_eq!(desired.hosts(), fresh.hosts());
                prop_assert_eq!(news.of_hosts, hosts != fresh.hosts());
            }
        }
    }
}
