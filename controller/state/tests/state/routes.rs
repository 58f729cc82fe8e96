//! Gateways, route tables, networks' own groups, ephemeral addresses, labels at creation, type
//! aliases and duplicate SSH keys.

use crate::fixture;
use nube_billing::{Subject, verify};
use nube_state::command::{LaunchInstances, PowerAction};
use nube_state::compute::instance_type;
use nube_state::network::security_group::{self, Only, Protocol};
use nube_state::network::{address, gateway, route_table};
use nube_state::{Command, Envelope, Kind, Outcome, Refusal, codec, label};
use nube_types::{
    AddressId, GatewayId, InstanceId, NetworkId, RouteTableId, SecurityGroupId, SubnetId,
};

use crate::fixture::routes::{self, GATEWAY, GROUP, SUBNET, TABLE, VM, VPC};
use crate::fixture::{KEY, NETWORK, OTHER, PROJECT, TestCluster, at_ms, networks as net, settings};

fn after(commands: Vec<Command>) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[]);
    for command in commands {
        cluster.done(command);
    }
    cluster
}

fn built() -> TestCluster {
    after([routes::ground(), routes::building()].concat())
}

fn launch(ids: &[u64], public_address: Option<bool>) -> Command {
    Command::LaunchInstances(routes::launch(ids, public_address))
}

impl TestCluster {
    /// The command must change nothing, and its refusal must have this text.
    pub fn refuses(&mut self, command: Command, text: &str) {
        let before = codec::state_hash(&self.state);
        let Outcome::Refused(refusal) = self.apply(None, command.clone()) else {
            panic!("{command:?} took effect");
        };
        let told = format!("{refusal}; {refusal:?}");
        assert!(told.contains(text), "{told}");
        assert_eq!(codec::state_hash(&self.state), before, "{command:?}");
    }

    fn has_internet(&self, network: NetworkId, subnet: SubnetId) -> bool {
        let network = self.state.networks.get(&network).expect("created");
        route_table::of_subnet(&self.state, network, subnet).has_internet(&self.state)
    }

    fn public_address(&self, instance: u64) -> Option<AddressId> {
        address::of_instance(&self.state, InstanceId(instance)).map(|address| address.id)
    }
}

#[test]
fn the_scenario_leaves_nothing_behind() {
    let state = after(routes::scenario()).state;
    assert!(state.gateways.is_empty() && state.route_tables.is_empty());
    assert!(state.security_groups.is_empty() && state.addresses.is_empty());
    assert!(state.labels.is_empty());
}

#[test]
fn a_subnet_has_internet_while_its_table_routes_to_the_attached_gateway() {
    let mut cluster = after(routes::ground());
    let route = |via| Command::SetDefaultRoute(PROJECT, TABLE, via);
    let attach = |to| Command::AttachGateway(PROJECT, GATEWAY, to);
    let associate = |table| Command::SetSubnetRouteTable(PROJECT, SUBNET, table);
    cluster.done(Command::CreateGateway(PROJECT, GATEWAY));
    cluster.done(Command::CreateRouteTable(PROJECT, TABLE, VPC));
    cluster.refuses(route(Some(GATEWAY)), "attach it first");
    for (command, expected) in [
        (attach(Some(VPC)), false),
        (route(Some(GATEWAY)), false),
        (associate(Some(TABLE)), true),
        (attach(None), false),
        // The network's own gateway is not the route's.
        (net::gateway(VPC.0, true), false),
        (net::gateway(VPC.0, false), false),
        (attach(Some(VPC)), true),
        (associate(None), false),
        (associate(Some(TABLE)), true),
        (route(None), false),
    ] {
        cluster.done(command.clone());
        assert_eq!(cluster.has_internet(VPC, SUBNET), expected, "{command:?}");
    }
}

#[test]
fn a_default_network_uses_whichever_gateway_is_attached() {
    let mut cluster = after(routes::ground());
    let (own, first) = (GatewayId(NETWORK.0), SubnetId(NETWORK.0));
    let attach = |id, to| Command::AttachGateway(PROJECT, id, to);
    assert!(cluster.has_internet(NETWORK, first) && cluster.state.gateways.is_empty());
    cluster.done(Command::CreateGateway(PROJECT, GATEWAY));
    cluster.refuses(attach(GATEWAY, Some(NETWORK)), "detach it first");
    cluster.done(attach(own, None));
    assert!(!cluster.has_internet(NETWORK, first));
    cluster.refuses(attach(own, Some(VPC)), "belongs to network");
    cluster.done(attach(GATEWAY, Some(NETWORK)));
    assert!(cluster.has_internet(NETWORK, first));
    cluster.done(net::gateway(NETWORK.0, false));
    let all = gateway::of_project(&cluster.state, PROJECT);
    let all: Vec<_> = all
        .iter()
        .map(|gateway| (gateway.id, gateway.network))
        .collect();
    assert_eq!(all, [(own, None), (GATEWAY, None)]);
}

#[test]
fn gateways_and_tables_in_use_or_of_others_are_refused() {
    let mut cluster = built();
    cluster.done(fixture::project(OTHER, "other", None));
    let (main, first) = (RouteTableId(VPC.0), SubnetId(NETWORK.0));
    for (command, text) in [
        (Command::DeleteGateway(PROJECT, GATEWAY), "detach it first"),
        (
            Command::AttachGateway(PROJECT, GATEWAY, Some(NETWORK)),
            "detach it first",
        ),
        (Command::DeleteRouteTable(PROJECT, TABLE), "disassociate"),
        (Command::DeleteRouteTable(PROJECT, main), "main table"),
        (
            Command::SetSubnetRouteTable(PROJECT, first, Some(TABLE)),
            "another network",
        ),
        (Command::CreateGateway(PROJECT, GatewayId(VPC.0)), "IdTaken"),
        (Command::AttachGateway(OTHER, GATEWAY, None), "NotFound"),
        (Command::SetDefaultRoute(OTHER, TABLE, None), "NotFound"),
        (
            Command::SetSubnetRouteTable(OTHER, SUBNET, None),
            "NotFound",
        ),
        (
            Command::SetSubnetPublicAddresses(OTHER, SUBNET, false),
            "NotFound",
        ),
        (
            net::subnet(VPC.0, 131, "far", net::range("10.1.0.0/24")),
            "not in the network's range",
        ),
    ] {
        cluster.refuses(command, text);
    }
}

#[test]
fn a_network_without_a_first_subnet_has_its_own_default_group() {
    let mut cluster = built();
    let own = [SecurityGroupId(VPC.0)];
    assert_eq!(cluster.instance(VM).security_groups, own);
    cluster.done(net::set_groups(VM, &[GROUP.0]));
    cluster.done(net::set_groups(VM, &[]));
    assert_eq!(cluster.instance(VM).security_groups, own);
    cluster.refuses(net::delete_group(VPC.0), "as long as that network");
    let elsewhere = LaunchInstances {
        network: None,
        security_groups: vec![GROUP],
        ..routes::launch(&[1], None)
    };
    cluster.refuses(Command::LaunchInstances(elsewhere), "another network");
    let naming = net::rule(9, Protocol::Any, (0, 0), net::from_group(VPC.0));
    cluster.refuses(net::add_rule(PROJECT.0, naming), "another network");
}

#[test]
fn a_launch_gets_all_the_addresses_that_it_or_its_subnet_asks_for_or_nothing() {
    let mut cluster = after(routes::ground());
    cluster.refuses(launch(&[1, 2, 3], None), "NoElasticAddress");
    cluster.done(launch(&[1], None));
    cluster.done(launch(&[2], Some(false)));
    cluster.done(Command::SetSubnetPublicAddresses(PROJECT, SUBNET, false));
    cluster.done(launch(&[3], None));
    cluster.done(launch(&[4], Some(true)));
    let given = [1, 2, 3, 4].map(|id| cluster.public_address(id));
    assert_eq!(given, [Some(AddressId(1)), None, None, Some(AddressId(4))]);
}

#[test]
fn an_ephemeral_address_is_billed_until_it_leaves_its_instance() {
    for (end, then) in [
        (fixture::action(VM, PowerAction::Delete, true), None),
        (net::release(VM.0), None),
        (net::associate(50, VM, false), Some(AddressId(50))),
    ] {
        let mut cluster = built();
        cluster.done(net::address(50, "www"));
        cluster.done(launch(&[1], Some(false)));
        cluster.refuses(net::disassociate(VM.0), "release it instead");
        let moved = net::associate(VM.0, InstanceId(1), true);
        cluster.refuses(moved, "release it instead");
        cluster.now_ms += 5_000;
        cluster.done(end);
        assert_eq!(cluster.public_address(VM.0), then);
        let state = &cluster.state;
        assert!(state.addresses.get(&AddressId(VM.0)).is_none());
        let run = state.usage.get(&(Subject::Address(AddressId(VM.0)), 1));
        let span = run.map(|run| (run.start, run.end));
        assert_eq!(span, Some((at_ms(0), Some(at_ms(5_000)))));
        let transitions: Vec<_> = state.transitions.iter().cloned().collect();
        let ledger: Vec<_> = state.usage.iter().cloned().collect();
        let verified = verify(&transitions, &ledger, &state.prices, state.time);
        assert!(verified.is_clean(), "{:?}", verified.findings);
    }
}

#[test]
fn a_labeled_command_takes_effect_with_all_its_labels_or_not_at_all() {
    let mut cluster = after(routes::ground());
    let both = |kinds: &[Kind]| routes::labeled(launch(&[1, 2], None), kinds);
    cluster.refuses(both(&[Kind::Instance, Kind::Gateway]), "NotFound");
    let kinds = [Kind::Instance, Kind::RootDisk, Kind::Port, Kind::Address];
    let outcome = cluster.apply(Some(fixture::request(1, 1)), both(&kinds));
    let ids = vec![InstanceId(1), InstanceId(2)];
    assert_eq!(outcome, Outcome::Instances(ids));
    for (kind, id) in kinds.into_iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
        assert_eq!(label::labels_of(&cluster.state, kind, id), &routes::team());
    }
    let events = cluster.state.events.iter();
    assert_eq!(
        events
            .filter(|event| event.action == "instance.launch")
            .count(),
        1
    );
}

#[test]
fn a_labeled_command_in_another_is_not_decoded() {
    let decodes = |command: &Command| {
        let bytes = codec::encode_envelope(&Envelope {
            request: None,
            at: at_ms(0),
            actor: String::new(),
            command: command.clone(),
            source: None,
        });
        codec::decode_envelope(&bytes).is_ok()
    };
    let once = routes::labeled(Command::CreateGateway(PROJECT, GATEWAY), &[Kind::Gateway]);
    assert!(decodes(&once));
    assert!(!decodes(&routes::labeled(once, &[Kind::Gateway])));
}

#[test]
fn rules_change_together_or_not_at_all() {
    let mut cluster = built();
    let rule = |id, number| routes::rule(id, Only::Number(number));
    let change = |replace, add| routes::change_rules(GROUP.0, &[1_282], replace, add);
    cluster.refuses(change(vec![rule(7, 51)], vec![]), "NotFound");
    cluster.refuses(
        change(vec![rule(1_281, 51)], vec![rule(7, 51)]),
        "DuplicateRule",
    );
    let Command::ChangeSecurityRules(mut wrong) = change(vec![], vec![rule(7, 51)]) else {
        unreachable!("a change of rules");
    };
    wrong.add[0].1 = settings::labels(&[("team", "\n")]);
    cluster.refuses(Command::ChangeSecurityRules(wrong), "control characters");
    // The removed rule's traffic is no duplicate.
    cluster.done(change(vec![rule(1_281, 51)], vec![rule(7, 50)]));
    let state = &cluster.state;
    let group = security_group::find(state, PROJECT, GROUP).expect("created");
    assert_eq!(group.rules[1..], [rule(1_281, 51), rule(7, 50)]);
    assert_eq!(
        label::labels_of(state, Kind::SecurityRule, 7),
        &routes::team()
    );
    assert!(label::labels_of(state, Kind::SecurityRule, 1_282).is_empty());
}

#[test]
fn an_alias_stands_for_a_type_and_is_never_the_name_of_one() {
    let mut cluster = built();
    let meant =
        |cluster: &TestCluster| instance_type::unalias(&cluster.state, "t3.micro".to_owned());
    assert_eq!(meant(&cluster), "n1.micro");
    cluster.refuses(
        routes::alias("n1.small", Some("n1.micro")),
        "name of a type",
    );
    cluster.refuses(
        routes::alias("micro", Some("n1.micro")),
        "a family and a size",
    );
    cluster.refuses(routes::alias("t2.micro", Some("t3.micro")), "NotFound");
    let size = cluster.state.instance_types.get(&"n1.micro".to_owned());
    let mut size = size.expect("a default type").clone();
    size.name = "t3.micro".to_owned();
    cluster.refuses(Command::CreateInstanceType(size, 1), "is an alias");
    cluster.done(routes::alias("t3.micro", None));
    assert_eq!(meant(&cluster), "t3.micro");
}

#[test]
fn a_revocation_removes_a_key_under_all_its_names() {
    let mut cluster = built();
    let plain = fixture::ssh_key(nube_types::SshKeyId(9), "third", "AAAA");
    let outcome = cluster.apply(None, plain);
    assert!(matches!(
        outcome,
        Outcome::Refused(Refusal::DuplicateSshKey { .. })
    ));
    cluster.done(Command::LaunchInstances(LaunchInstances {
        ssh_keys: vec![routes::TWIN],
        ..routes::launch(&[1], Some(false))
    }));
    cluster.done(settings::revoke(KEY, "AAAA"));
    assert!(cluster.state.ssh_keys.is_empty());
    for id in [VM, InstanceId(1)] {
        assert!(cluster.instance(id).authorized_keys.is_empty(), "{id}");
    }
}

#[test]
fn user_data_changes_only_while_the_instance_is_stopped() {
    let update = settings::update(VM, |update| update.user_data_sealed = Some(vec![8; 5]));
    built().refuses(update.clone(), "stop it");
    let mut until: Vec<_> = routes::scenario()
        .into_iter()
        .take_while(|command| *command != update)
        .collect();
    until.push(update);
    assert_eq!(after(until).instance(VM).user_data_sealed, [8; 5]);
}
