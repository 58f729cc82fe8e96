//! Tests of the network configuration sent to hosts, on states built by applying commands.

use nube_state::Command;
use nube_state::change_log::Scope;
use nube_state::cluster::operation::moves::{MoveResult, Task};
use nube_state::cluster::trust::RemoveNode;
use nube_state::command::{CreateSubnet, MoveInstance, ReportStorage};
use nube_state::network::security_group::Peer;
use nube_types::ability::word;
use nube_types::{OperationId, RouteTableId, SubnetId};

use super::*;
use crate::fixture::{ClusterFixture, NETWORK, PROJECT, overlay};

const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);

fn desired_networks(cluster: &ClusterFixture, node: NodeId) -> DesiredNetworks {
    of_node(&cluster.state, node)
}

fn only(cluster: &ClusterFixture, node: NodeId) -> DesiredNetwork {
    let mut networks = desired_networks(cluster, node).networks;
    assert_eq!(networks.len(), 1);
    networks.remove(0)
}

#[test]
fn a_host_receives_all_ports_of_its_networks_and_no_other_network() {
    let mut cluster = ClusterFixture::new();
    assert!(desired_networks(&cluster, HERE).networks.is_empty());
    let island = cluster.network("island", true);
    cluster.launch("web", 1, NETWORK, &[]);
    cluster.launch("db", 2, NETWORK, &[]);
    cluster.launch("lone", 2, island, &[]);
    let here = only(&cluster, HERE);
    assert_eq!((here.network_id, here.number), (NETWORK.to_string(), 1));
    assert!(here.internet_gateway);
    let seen: Vec<(&str, bool, String)> = here
        .ports
        .iter()
        .map(|port| (port.name.as_str(), port.local, port.host_address.clone()))
        .collect();
    let (own, other) = (overlay(HERE).to_string(), overlay(THERE).to_string());
    assert_eq!(seen, [("web", true, own), ("db", false, other)]);
    let there = desired_networks(&cluster, THERE);
    let gateways: Vec<(&str, bool)> = there
        .networks
        .iter()
        .map(|network| (network.name.as_str(), network.internet_gateway))
        .collect();
    assert_eq!(gateways, [("default", true), ("island", false)]);
}

#[test]
fn a_private_subnet_turns_off_the_gateway_that_older_agents_know() {
    let mut cluster = ClusterFixture::new();
    cluster.launch("web", 1, NETWORK, &[]);
    let (subnet, table) = (SubnetId(900), RouteTableId(901));
    cluster.done(Command::CreateSubnet(CreateSubnet {
        project: PROJECT,
        network: NETWORK,
        id: subnet,
        name: crate::fixture::name("back"),
        range: "172.16.0.0/24".parse().expect("a range"),
        zone: None,
        public_addresses: false,
    }));
    let seen = |cluster: &ClusterFixture| {
        let network = only(cluster, HERE);
        let private: Vec<_> = network
            .subnets
            .iter()
            .map(|subnet| subnet.private)
            .collect();
        (network.internet_gateway, network.partial_gateway, private)
    };
    assert_eq!(seen(&cluster), (true, false, vec![false, false]));
    cluster.done(Command::CreateRouteTable(PROJECT, table, NETWORK));
    cluster.done(Command::SetSubnetRouteTable(PROJECT, subnet, Some(table)));
    assert_eq!(seen(&cluster), (false, true, vec![false, true]));
    cluster.done(Command::SetInternetGateway(PROJECT, NETWORK, false));
    assert_eq!(seen(&cluster), (false, false, vec![true, true]));
}

#[test]
fn groups_come_with_those_that_their_rules_name() {
    let mut cluster = ClusterFixture::new();
    let (front, middle, back, unused) = (
        cluster.group("front"),
        cluster.group("middle"),
        cluster.group("back"),
        cluster.group("unused"),
    );
    cluster.allow(front, (80, 80), Peer::Group(middle));
    cluster.allow(middle, (80, 80), Peer::Group(back));
    cluster.allow(unused, (80, 80), Peer::Group(front));
    cluster.launch("web", 1, NETWORK, &[front]);
    let mut groups: Vec<String> = only(&cluster, HERE)
        .security_groups
        .into_iter()
        .map(|group| group.security_group_id)
        .collect();
    groups.sort();
    assert_eq!(groups, [front, middle].map(|id| id.to_string()));
}

#[test]
fn one_host_answers_for_an_elastic_address() {
    let mut cluster = ClusterFixture::new();
    let web = cluster.launch("web", 1, NETWORK, &[]);
    let db = cluster.launch("db", 2, NETWORK, &[]);
    let (address, id) = cluster.address();
    assert!(
        only(&cluster, HERE).addresses.is_empty(),
        "it points nowhere"
    );
    cluster.associate(id, web);
    let (_, front) = cluster.address();
    let balancer = cluster.balancer("db", Some(front));
    cluster.checked(balancer, db, true);
    let announced = |node| -> Vec<(bool, bool)> {
        let addresses = only(&cluster, node).addresses;
        let mut seen: Vec<(bool, bool)> = addresses
            .iter()
            .map(|elastic| (elastic.instance_id.is_empty(), elastic.announced))
            .collect();
        seen.sort_unstable();
        seen
    };
    assert_eq!(announced(HERE), [(false, true), (true, false)]);
    assert_eq!(announced(THERE), [(false, false), (true, true)]);
    let sent = only(&cluster, HERE).addresses;
    assert!(
        sent.iter()
            .any(|elastic| elastic.address == address.to_string())
    );
    cluster.done(Command::SetInternetGateway(PROJECT, NETWORK, false));
    let addresses = only(&cluster, HERE).addresses;
    assert!(
        addresses.iter().all(|elastic| !elastic.announced),
        "no way in"
    );
}

#[test]
fn targets_take_new_connections_while_they_are_healthy() {
    let mut cluster = ClusterFixture::new();
    let web = cluster.launch("web", 1, NETWORK, &[]);
    let balancer = cluster.balancer("web", None);
    let takes = |cluster: &ClusterFixture| {
        let sent = only(cluster, HERE).load_balancers.remove(0);
        assert_eq!(sent.listeners[0].target_port, 8080);
        sent.targets.iter().map(|t| t.takes_new).collect::<Vec<_>>()
    };
    assert_eq!(takes(&cluster), [false]);
    cluster.checked(balancer, web, true);
    assert_eq!(takes(&cluster), [true]);
    let port = &only(&cluster, HERE).ports[0];
    assert_eq!(port.security_group_ids.len(), 1, "the default group");
    assert!(!port.ipv6_address.is_empty());
}

#[test]
fn hosts_of_a_network_receive_each_others_keys_until_one_is_removed() {
    let mut cluster = ClusterFixture::new();
    cluster.launch("web", 1, NETWORK, &[]);
    let keys = |cluster: &ClusterFixture, node| -> Vec<(String, u8)> {
        let hosts = desired_networks(cluster, node).hosts.into_iter();
        hosts.map(|host| (host.address, host.key[0])).collect()
    };
    let (own, other) = (overlay(HERE).to_string(), overlay(THERE).to_string());
    assert_eq!(keys(&cluster, HERE), [(own.clone(), 1)]);
    assert_eq!(keys(&cluster, THERE), [], "it has no port there");
    cluster.launch("db", 2, NETWORK, &[]);
    let both = [(own.clone(), 1), (other, 2)];
    assert_eq!(keys(&cluster, HERE), both);
    assert_eq!(keys(&cluster, THERE), both);
    let mut facts = crate::fixture::facts(THERE);
    facts.overlay_key_next = Some([9; 32]);
    cluster.done(Command::RegisterNode(facts));
    assert_eq!(
        desired_networks(&cluster, HERE).hosts[1].key_next,
        [9; 32].as_slice()
    );
    cluster.done(Command::RemoveNode(RemoveNode {
        node: THERE,
        force: true,
    }));
    assert_eq!(keys(&cluster, HERE), [(own, 1)]);
    let (state, scope) = (&cluster.state, Scope::Network(NETWORK));
    assert!(
        state
            .derived
            .changes
            .may_have_changed(scope, state.index - 1),
        "at once"
    );
}

#[test]
fn the_source_of_a_move_stays_a_peer_until_the_target_has_resumed_the_guest() {
    const MOVE: OperationId = OperationId(900);
    let register = |node, overlay_key_next| {
        let mut facts = crate::fixture::facts(node);
        facts.drivers.push(word::LOCAL_VOLUMES.to_owned());
        facts.overlay_key_next = overlay_key_next;
        Command::RegisterNode(facts)
    };
    let target_finishes = |task| {
        Command::ReportStorage(ReportStorage {
            node: THERE,
            volumes: Vec::new(),
            moves: vec![MoveResult {
                operation: MOVE,
                task,
                is_done: true,
                problem: String::new(),
                done_bytes: 0,
                total_bytes: 0,
            }],
        })
    };
    let peers = |cluster: &ClusterFixture| -> Vec<String> {
        let hosts = desired_networks(cluster, THERE).hosts.into_iter();
        hosts.map(|host| host.address).collect()
    };
    let has_new_settings = |cluster: &ClusterFixture| {
        let log = &cluster.state.derived.changes;
        log.items(Scope::Network(NETWORK), cluster.state.index - 1)
            .any(|item| item.is_none())
    };
    let [source, target] = [HERE, THERE].map(|node| overlay(node).to_string());
    let mut cluster = ClusterFixture::new();
    cluster.done(register(HERE, None));
    cluster.done(register(THERE, None));
    let instance = cluster.launch("web", 1, NETWORK, &[]);
    cluster.done(Command::MoveInstance(MoveInstance {
        operation: MOVE,
        project: PROJECT,
        instance,
        to: Some(THERE),
        is_cold: false,
        by_operator: true,
    }));
    cluster.done(Command::BeginMove(MOVE, THERE));

    cluster.done(target_finishes(Task::Receive));
    assert_eq!(cluster.instance(instance).node, THERE);
    assert_eq!(peers(&cluster), [source, target.clone()]);
    cluster.done(register(HERE, Some([9; 32])));
    assert!(has_new_settings(&cluster), "the source has a new key");

    cluster.done(target_finishes(Task::Finish));
    assert_eq!(peers(&cluster), [target]);
    assert!(has_new_settings(&cluster), "the source is no longer a peer");
}
