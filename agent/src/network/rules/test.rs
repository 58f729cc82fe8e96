//! Tests that rules and plans are deterministic and contain what the spec asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use nube_types::net::{TRANSIT, transit_address};
use nube_types::{InstanceId, Name, NetworkId, PlacementEpoch, SecurityGroupId, SecurityRuleId};

use super::super::plan::{Way, plan};
use super::super::spec::{
    ElasticSpec, ElasticTarget, NetworkPortSpec, NetworkSpec, Peer, Protocol, RuleSpec, SubnetSpec,
};
use super::Policy;
use crate::guest::PortSpec;
use crate::network::published::Served;
use crate::network::spec::outside::Proxied;
use crate::network::tenant::tap_name;
use crate::network::update::Installed;

const OWN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const FAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const ONE: InstanceId = InstanceId(1);
const TWO: InstanceId = InstanceId(2);
const GROUP: SecurityGroupId = SecurityGroupId(7);

fn port(last: u8, host: Ipv4Addr) -> NetworkPortSpec {
    NetworkPortSpec {
        wake_sources: Vec::new(),
        name: Name::new(&format!("g{last}")).expect("a name"),
        address: Ipv4Addr::new(10, 0, 0, last),
        address_v6: None,
        mac: [2, 0, 0, 0, 0, last],
        host: Some(host),
        epoch: PlacementEpoch(1),
        local: host == OWN,
        groups: vec![GROUP],
        image: None,
        bandwidth_mbit: 0,
        metadata_hop_limit: 0,
        metadata_without_token: false,
        cables: Vec::new(),
    }
}

fn spec() -> NetworkSpec {
    let rule = |number, ingress| RuleSpec {
        id: SecurityRuleId(number),
        ingress,
        protocol: Protocol::Tcp,
        ports: Some((80, 90)),
        peer: Peer::Group(GROUP),
    };
    NetworkSpec {
        restrict_dns: false,
        is_cut_off: false,
        id: NetworkId(1),
        number: 1,
        name: Name::new("lab").expect("a name"),
        internet_gateway: true,
        mtu: 1450,
        subnets: vec![SubnetSpec {
            range: "10.0.0.0/24".parse().expect("a range"),
            gateway: Ipv4Addr::new(10, 0, 0, 1),
            id: None,
            private: false,
        }],
        ports: [(ONE, port(11, OWN)), (TWO, port(12, FAR))]
            .into_iter()
            .collect(),
        groups: BTreeMap::from([(GROUP, vec![rule(1, true), rule(2, false)])]),
        elastic: BTreeMap::new(),
        load_balancers: BTreeMap::new(),
        project: None,
        outside: Default::default(),
    }
}

fn rendered(spec: &NetworkSpec) -> (String, String) {
    let guests = BTreeSet::from([ONE]);
    let policy = Policy {
        spec,
        overlay: Some(OWN),
        guests: &guests,
    };
    let table = Installed::new(&policy, OWN).1;
    (table.marks().concat(), format!("{:?}", table.commands()))
}

#[test]
fn equal_policies_are_equal_tables_and_others_are_not() {
    let (mark, _) = rendered(&spec());
    assert_eq!(rendered(&spec()).0, mark);
    let changes: [fn(&mut NetworkSpec); 6] = [
        |spec| spec.internet_gateway = false,
        |spec| spec.subnets[0].private = true,
        |spec| spec.groups.get_mut(&GROUP).expect("group").truncate(1),
        |spec| spec.ports.get_mut(&TWO).expect("port").address = Ipv4Addr::new(10, 0, 0, 13),
        |spec| spec.ports.get_mut(&ONE).expect("port").local = false,
        |spec| {
            let target = ElasticTarget::Instance(ONE);
            let elastic = ElasticSpec {
                target,
                announced: true,
            };
            spec.elastic.insert(Ipv4Addr::new(203, 0, 113, 5), elastic);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut spec = spec();
        change(&mut spec);
        assert_ne!(rendered(&spec).0, mark, "change {number}");
    }
    // No rule contains a name, so renaming does not cause flows to be evaluated again.
    let mut renamed = spec();
    renamed.name = Name::new("other").expect("a name");
    assert_eq!(rendered(&renamed).0, mark);
    assert!(!rendered(&spec()).1.contains("lab"));
}

/// A table that is replaced gets a new generation, so no flow leads to the address's next port.
#[test]
fn the_table_differs_when_a_remote_port_has_left_its_address() {
    let mut before = spec();
    // Without rules that name the group, no set has the port's address.
    before.groups.get_mut(&GROUP).expect("group").clear();
    let (mark, commands) = rendered(&before);
    assert!(!commands.contains("10.0.0.12"), "{commands}");
    let mut deleted = before.clone();
    deleted.ports.remove(&TWO);
    assert_ne!(rendered(&deleted).0, mark);
    let mut moved_here = before;
    moved_here.ports.insert(TWO, port(12, OWN));
    assert_ne!(rendered(&moved_here).0, mark);
}

#[test]
fn each_address_comes_from_its_own_host() {
    let spec = spec();
    let guests = BTreeSet::from([ONE]);
    let of = |overlay| {
        let policy = Policy {
            spec: &spec,
            overlay,
            guests: &guests,
        };
        Installed::new(&policy, OWN)
            .2
            .map(|table| format!("{:?}", table.commands()))
    };
    let text = of(Some(OWN)).expect("a table");
    assert!(text.contains("06:4e:c0:00:02:02") && text.contains("10.0.0.12"));
    assert!(
        !text.contains("10.0.0.11"),
        "what is here comes from nowhere else"
    );
    assert_eq!(of(None), None);
}

#[test]
fn a_plan_has_a_way_to_each_port() {
    let spec = spec();
    let near = PortSpec {
        is_eth0: false,
        network: NetworkId(1),
        network_number: 1,
        address: Ipv4Addr::new(10, 0, 0, 11),
        prefix_length: 24,
        gateway: Ipv4Addr::new(10, 0, 0, 1),
        mac: [2, 0, 0, 0, 0, 11],
        mtu: 1450,
        address_v6: None,
        network_name: "lab".to_owned(),
        is_confined: false,
    };
    let guests = BTreeMap::from([(ONE, near)]);
    let uplink = Ipv4Addr::new(169, 254, 64, 1);
    let made = plan(Some(&spec), Some(OWN), &guests, uplink);
    let way = |address: [u8; 4], length| made.routes.get(&(Ipv4Addr::from(address).into(), length));
    assert_eq!(way([10, 0, 0, 11], 32), Some(&Way::Link(tap_name(ONE))));
    let far = Way::Via(transit_address(FAR).into(), "vx0".to_owned());
    assert_eq!(way([10, 0, 0, 12], 32), Some(&far));
    assert_eq!(way([10, 0, 0, 0], 24), Some(&Way::Unreachable));
    assert_eq!(way(TRANSIT.address().octets(), 10), Some(&Way::Unreachable));
    assert_eq!(
        way([0; 4], 0),
        Some(&Way::Via(uplink.into(), "up0".to_owned()))
    );
    assert_eq!(made.forwards.len(), 1);
    // Without a policy: the guest is reached by its host, and that is all.
    let bare = plan(None, Some(OWN), &guests, uplink);
    assert_eq!(bare.routes.len(), 1);
    // The guest has moved and its tap is still here: the route leads to its new host.
    let mut moved = spec.clone();
    moved.ports.insert(ONE, port(11, FAR));
    let made = plan(Some(&moved), Some(OWN), &guests, uplink);
    assert_eq!(
        made.routes.get(&(Ipv4Addr::new(10, 0, 0, 11).into(), 32)),
        Some(&far)
    );
}

#[test]
fn the_acl_decides_which_family_of_clients_a_name_lets_in() {
    let ranges = ["0.0.0.0/0", "::/0"].map(|text| text.parse().expect("a range"));
    let mut spec = spec();
    let rules = spec.groups.get_mut(&GROUP).expect("a group");
    *rules = Vec::from_iter(ranges.map(|range| RuleSpec {
        peer: Peer::Range(range),
        ..rules[0]
    }));
    spec.outside.ways.proxy = Some(OWN);
    spec.outside.names = vec![Proxied {
        name: "web.example.org".to_owned(),
        target: ElasticTarget::Instance(ONE),
        port: 80,
        is_down: false,
        is_secure: false,
        certificate_version: 0,
        options: Default::default(),
        revision: 0,
        is_awake: false,
    }];
    for (denied, expected) in [(vec![], &ranges[..]), (vec![(false, true)], &ranges[..1])] {
        spec.outside.denied = denied;
        let mut served = Served::default();
        served.update(&spec, Some(OWN), Ipv4Addr::new(169, 254, 64, 1));
        assert_eq!(
            served.sites["web.example.org"].backends[0].allowed,
            expected
        );
    }
}

#[test]
fn a_segment_reaches_and_admits_only_hosts_that_have_an_interface_on_it() {
    use crate::network::guests::Guest;
    use crate::network::segment::plan::Plan;
    use crate::network::spec::cable::Cable;

    let plug = |spec: &mut NetworkSpec, instance, segment, is_unplugged| {
        spec.ports.get_mut(&instance).expect("port").cables = vec![Cable {
            segment,
            is_unplugged,
        }];
    };
    let guest = Guest {
        spec: crate::reconciler::plan::test::spec(ONE, 1).into(),
        asked: std::sync::Arc::default(),
        started_ms: None,
        interfaces_made: 1,
    };
    let guests = BTreeMap::from([(ONE, guest)]);
    let tunnels = |spec: &NetworkSpec| {
        let plan = Plan::new(spec, Some(OWN), &guests);
        Vec::from_iter(
            plan.tunnels()
                .map(|(segment, hosts)| (segment, hosts.clone())),
        )
    };
    let mut spec = spec();
    plug(&mut spec, ONE, 7, false);
    plug(&mut spec, TWO, 7, false);
    assert_eq!(tunnels(&spec), [(7, BTreeSet::from([FAR]))]);
    plug(&mut spec, TWO, 8, false);
    assert_eq!(tunnels(&spec), []);

    plug(&mut spec, ONE, 8, true);
    assert_eq!(
        Plan::new(&spec, Some(OWN), &guests),
        Plan::default(),
        "unplugged"
    );
    plug(&mut spec, ONE, 8, false);
    spec.ports.get_mut(&ONE).expect("port").local = false;
    assert_eq!(
        Plan::new(&spec, Some(OWN), &guests),
        Plan::default(),
        "moved away"
    );
}
