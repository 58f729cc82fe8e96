//! Random commands for gateways, route tables, networks without a first subnet, and their rules.

use nube_state::network::security_group::Only;
use nube_state::{Command, Kind, SecurityRule};
use nube_types::{GatewayId, NetworkId, RouteTableId, SubnetId};
use proptest::prelude::*;
use proptest::sample::select;

use crate::fixture::{PROJECT, networks as net, routes};

/// The ids that the network strategies use.
fn network() -> impl Strategy<Value = NetworkId> {
    select(vec![1_u64, 20, 20, 21]).prop_map(NetworkId)
}

fn subnet() -> impl Strategy<Value = SubnetId> {
    select(vec![1_u64, 20, 21, 30, 31]).prop_map(SubnetId)
}

/// Networks have a gateway and a main table with their own digits.
fn gateway() -> impl Strategy<Value = GatewayId> {
    select(vec![1_u64, 20, 21, 70, 70]).prop_map(GatewayId)
}

fn table() -> impl Strategy<Value = RouteTableId> {
    select(vec![1_u64, 20, 21, 71, 71]).prop_map(RouteTableId)
}

fn rule() -> impl Strategy<Value = SecurityRule> {
    let only = select(vec![
        Only::Number(50),
        Only::IcmpType(8, None),
        Only::IcmpType(3, Some(4)),
    ]);
    let peer = prop::option::weighted(0.3, select(vec![21_u64, 40, 41]));
    (1..6_u64, only, peer).prop_map(|(id, only, group)| {
        let mut rule = routes::rule(id, only);
        rule.peer = group.map_or(rule.peer, net::from_group);
        rule
    })
}

fn rules() -> impl Strategy<Value = Command> {
    let parts = (
        select(vec![1_u64, 21, 40, 41]),
        prop::option::weighted(0.3, 1..6_u64),
        prop::option::weighted(0.3, rule()),
        prop::collection::vec(rule(), 0..3),
    );
    parts.prop_map(|(group, remove, replace, add)| {
        routes::change_rules(group, remove.as_slice(), Vec::from_iter(replace), add)
    })
}

/// With its labels, without any, or with those of a kind that it does not create.
fn create() -> impl Strategy<Value = Command> {
    let made = prop_oneof![
        Just((routes::network(21), Kind::SecurityGroup)),
        Just((routes::twin(), Kind::SshKey)),
        network().prop_map(|id| (routes::group(41, id.0), Kind::SecurityGroup)),
        gateway().prop_map(|id| (Command::CreateGateway(PROJECT, id), Kind::Gateway)),
        (table(), network())
            .prop_map(|(id, of)| (Command::CreateRouteTable(PROJECT, id, of), Kind::RouteTable)),
    ];
    (made, 0..5_u8).prop_map(|((command, kind), how)| match how {
        0 => routes::labeled(command, &[kind, Kind::Volume]),
        1 | 2 => routes::labeled(command, &[kind]),
        _ => command,
    })
}

pub fn command() -> impl Strategy<Value = Command> {
    let size = prop::option::of(select(vec!["n1.micro", "n1.none"]));
    prop_oneof![
        8 => create(),
        3 => rules(),
        2 => (subnet(), any::<bool>())
            .prop_map(|(id, on)| Command::SetSubnetPublicAddresses(PROJECT, id, on)),
        4 => (gateway(), prop::option::of(network()))
            .prop_map(|(id, to)| Command::AttachGateway(PROJECT, id, to)),
        1 => gateway().prop_map(|id| Command::DeleteGateway(PROJECT, id)),
        3 => (table(), prop::option::of(gateway()))
            .prop_map(|(id, via)| Command::SetDefaultRoute(PROJECT, id, via)),
        3 => (subnet(), prop::option::weighted(0.8, table()))
            .prop_map(|(id, table)| Command::SetSubnetRouteTable(PROJECT, id, table)),
        1 => table().prop_map(|id| Command::DeleteRouteTable(PROJECT, id)),
        1 => size.prop_map(|size| routes::alias("t3.micro", size)),
    ]
}

/// Commands that seldom follow each other by chance.
pub fn sequence() -> impl Strategy<Value = Vec<Command>> {
    prop_oneof![
        Just(routes::scenario()),
        Just(vec![
            routes::network(21),
            net::subnet(21, 31, "near", net::range("10.0.1.0/28")),
            Command::CreateGateway(PROJECT, GatewayId(70)),
            Command::AttachGateway(PROJECT, GatewayId(70), Some(NetworkId(21))),
        ]),
    ]
}
