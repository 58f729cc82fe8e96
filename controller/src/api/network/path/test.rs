//! Tests that each stage can block a path and that permitted paths pass.

use nube_state::network::security_group::{self, Peer};
use nube_state::{Command, InstanceState};
use nube_types::{InstanceId, NodeId};

use super::*;
use crate::fixture::{ClusterFixture, NETWORK, PROJECT};

fn ask(from: &str, to: &str, packet: &str) -> v1::ExplainPathRequest {
    let (protocol, port) = packet.split_once(' ').unwrap_or((packet, "0"));
    v1::ExplainPathRequest {
        from: from.to_owned(),
        to: to.to_owned(),
        protocol: protocol.to_owned(),
        port: port.parse().expect("a port"),
    }
}

fn explained(cluster: &ClusterFixture, from: &str, to: &str, packet: &str) -> v1::PathExplanation {
    explain(&cluster.state, PROJECT, &ask(from, to, packet)).expect("an answer")
}

/// `yes`, or `no` with the blocking stage.
fn verdict(cluster: &ClusterFixture, from: &str, to: &str, packet: &str) -> String {
    let answer = explained(cluster, from, to, packet);
    let last = answer.steps.last().expect("a step");
    assert_eq!(answer.passes, last.passes, "{answer:?}");
    let before = &answer.steps[..answer.steps.len() - 1];
    assert!(before.iter().all(|step| step.passes), "{answer:?}");
    match answer.passes {
        true => "yes".to_owned(),
        false => format!("no: {}", last.stage),
    }
}

fn everywhere() -> Peer {
    Peer::Range("0.0.0.0/0".parse().expect("a range"))
}

/// Two instances in the default group, on different hosts.
fn pair() -> (ClusterFixture, InstanceId, InstanceId) {
    let mut cluster = ClusterFixture::new();
    let web = cluster.launch("web", 1, NETWORK, &[]);
    let db = cluster.launch("db", 2, NETWORK, &[]);
    (cluster, web, db)
}

#[test]
fn neighbours_of_the_default_group_reach_each_other_and_the_stages_are_named() {
    let (cluster, _, db) = pair();
    let answer = explained(&cluster, "web", "db", "tcp 5432");
    let stages: Vec<&str> = answer
        .steps
        .iter()
        .map(|step| step.stage.as_str())
        .collect();
    let expected = [
        "source",
        "egress rules of web",
        "route",
        "ingress rules of db",
        "state",
    ];
    assert_eq!(stages, expected);
    assert!(answer.passes);
    assert!(
        answer.summary.starts_with("tcp 5432 from web reaches db"),
        "{}",
        answer.summary
    );
    assert!(
        answer.steps[1].detail.starts_with("sgr-"),
        "{}",
        answer.steps[1].detail
    );
    for packet in ["icmp", "udp 53", "tcp 22"] {
        assert_eq!(verdict(&cluster, "db", "web", packet), "yes");
    }
    let v6 = nube_types::net::address_v6(NETWORK, cluster.instance(db).address.into());
    assert_eq!(verdict(&cluster, "web", &v6.to_string(), "tcp 22"), "yes");
}

#[test]
fn ingress_rules_decide_by_port_group_and_range() {
    let (mut cluster, ..) = pair();
    let closed = cluster.group("closed");
    cluster.launch("vault", 2, NETWORK, &[closed]);
    assert_eq!(
        verdict(&cluster, "web", "vault", "tcp 443"),
        "no: ingress rules of vault"
    );
    let answer = explained(&cluster, "web", "vault", "tcp 443");
    let advice = "`cloudctl security-group add-rule closed --ingress --protocol tcp --port 443 \
                  --from 10.0.0.4` would let it pass";
    assert!(answer.summary.ends_with(advice), "{}", answer.summary);
    let default = security_group::default_id(PROJECT);
    cluster.launch("both", 1, NETWORK, &[default, closed]);
    let summary = explained(&cluster, "vault", "both", "tcp 443").summary;
    assert!(summary.contains("add-rule closed --ingress"), "{summary}");
    cluster.allow(closed, (400, 500), Peer::Group(default));
    assert_eq!(verdict(&cluster, "web", "vault", "tcp 443"), "yes");
    assert_eq!(
        verdict(&cluster, "web", "vault", "tcp 501"),
        "no: ingress rules of vault"
    );
    assert_eq!(
        verdict(&cluster, "web", "vault", "udp 443"),
        "no: ingress rules of vault"
    );
    let refusals = &explained(&cluster, "web", "vault", "tcp 501").steps[3].detail;
    assert!(refusals.contains("another port"), "{refusals}");
}

#[test]
fn networks_are_apart_and_gateways_lead_out() {
    let (mut cluster, ..) = pair();
    let island = cluster.network("island", true);
    cluster.launch("lone", 1, island, &[]);
    assert_eq!(verdict(&cluster, "web", "lone", "tcp 22"), "no: route");
    assert_eq!(verdict(&cluster, "web", "internet", "tcp 443"), "yes");
    assert_eq!(verdict(&cluster, "web", "192.0.2.7", "udp 53"), "yes");
    assert_eq!(
        verdict(&cluster, "lone", "internet", "tcp 443"),
        "no: internet gateway"
    );
    cluster.done(Command::SetInternetGateway(PROJECT, island, true));
    assert_eq!(verdict(&cluster, "lone", "internet", "tcp 443"), "yes");
}

#[test]
fn what_comes_from_outside_needs_an_address_and_a_rule() {
    let (mut cluster, web, _) = pair();
    assert_eq!(
        verdict(&cluster, "internet", "web", "tcp 80"),
        "no: elastic address"
    );
    let (public, id) = cluster.address();
    let public = public.to_string();
    assert_eq!(
        verdict(&cluster, "internet", &public, "tcp 80"),
        "no: elastic address"
    );
    cluster.associate(id, web);
    for to in ["web", public.as_str()] {
        assert_eq!(
            verdict(&cluster, "internet", to, "tcp 80"),
            "no: ingress rules of web"
        );
    }
    assert_eq!(
        verdict(&cluster, "db", &public, "tcp 80"),
        "yes",
        "hairpin NAT"
    );
    let open = security_group::default_id(PROJECT);
    cluster.allow(open, (80, 80), everywhere());
    for to in ["web", public.as_str()] {
        assert_eq!(verdict(&cluster, "internet", to, "tcp 80"), "yes");
        assert_eq!(verdict(&cluster, "192.0.2.7", to, "tcp 80"), "yes");
    }
    assert_eq!(verdict(&cluster, "db", &public, "tcp 80"), "yes");
    cluster.done(Command::SetInternetGateway(PROJECT, NETWORK, false));
    assert_eq!(
        verdict(&cluster, "internet", "web", "tcp 80"),
        "no: internet gateway"
    );
}

#[test]
fn a_masqueraded_packet_matches_a_rule_for_its_host() {
    let (mut cluster, web, _) = pair();
    let other = cluster.network("other", false);
    cluster.launch("near", 1, other, &[]);
    cluster.launch("far", 2, other, &[]);
    let (public, id) = cluster.address();
    cluster.associate(id, web);
    let (public, blocked) = (public.to_string(), "no: ingress rules of web");
    let hosts = Peer::Range("10.213.0.0/24".parse().expect("a range"));
    let answer = explained(&cluster, "far", &public, "tcp 80");
    assert!(!answer.passes && !format!("{answer:?}").contains("10.213."));
    cluster.allow(security_group::default_id(PROJECT), (80, 80), hosts);
    for (from, expected) in [("far", "yes"), ("near", blocked), ("internet", blocked)] {
        assert_eq!(verdict(&cluster, from, &public, "tcp 80"), expected);
    }
}

#[test]
fn a_load_balancer_needs_a_listener_and_a_healthy_target() {
    let (mut cluster, web, _) = pair();
    let (public, id) = cluster.address();
    let balancer = cluster.balancer("web", Some(id));
    let private = cluster
        .state
        .load_balancers
        .get(&balancer)
        .expect("made")
        .address;
    let private = std::net::Ipv4Addr::from_bits(private).to_string();
    let ends = [("internet", public.to_string()), ("db", private)];
    for (from, to) in &ends {
        assert_eq!(verdict(&cluster, from, to, "tcp 80"), "no: load balancer");
    }
    cluster.checked(balancer, web, true);
    for (from, to) in &ends {
        assert_eq!(verdict(&cluster, from, to, "tcp 80"), "yes");
        assert_eq!(verdict(&cluster, from, to, "tcp 8080"), "no: load balancer");
        assert_eq!(verdict(&cluster, from, to, "udp 80"), "no: load balancer");
    }
    let networks = &mut cluster.state.networks;
    networks.update(&NETWORK, |network| network.acl = Some(Default::default()));
    for ((from, to), expected) in ends.iter().zip(["no: network ACL", "yes"]) {
        assert_eq!(verdict(&cluster, from, to, "tcp 80"), expected);
    }
    cluster.checked(balancer, web, false);
    for (from, to) in &ends {
        assert_eq!(verdict(&cluster, from, to, "tcp 80"), "no: load balancer");
    }
}

#[test]
fn every_target_of_a_load_balancer_is_checked() {
    // Each target in turn is the one on the other host.
    for client in [1, 2] {
        let (mut cluster, web, db) = pair();
        cluster.launch("client", client, NETWORK, &[]);
        let labels = cluster
            .state
            .instances
            .get(&web)
            .expect("made")
            .labels
            .clone();
        cluster
            .state
            .instances
            .update(&db, |instance| instance.labels.clone_from(&labels));
        let balancer = cluster.balancer("web", None);
        cluster.checked(balancer, web, true);
        cluster.checked(balancer, db, true);
        let front = cluster.state.load_balancers.get(&balancer).expect("made");
        let front = std::net::Ipv4Addr::from_bits(front.address).to_string();
        assert_eq!(verdict(&cluster, "client", &front, "tcp 80"), "yes");
        let nodes = &mut cluster.state.nodes;
        nodes.update(&NodeId(2), |node| node.facts.overlay_address = None);
        assert_eq!(verdict(&cluster, "client", &front, "tcp 80"), "no: route");
        let summary = explained(&cluster, "client", &front, "tcp 80").summary;
        assert!(summary.contains("blocked for 1 of 2 targets"), "{summary}");
    }
}

#[test]
fn what_does_not_run_neither_sends_nor_answers() {
    let (mut cluster, web, _) = pair();
    cluster.seen(web, InstanceState::Failed);
    assert_eq!(verdict(&cluster, "web", "db", "icmp"), "no: source");
    assert_eq!(verdict(&cluster, "db", "web", "icmp"), "no: state");
    let (mut cluster, ..) = pair();
    cluster
        .state
        .nodes
        .update(&NodeId(2), |node| node.reachable = false);
    assert_eq!(verdict(&cluster, "web", "db", "icmp"), "no: state");
    cluster
        .state
        .nodes
        .update(&NodeId(2), |node| node.facts.overlay_address = None);
    assert_eq!(verdict(&cluster, "web", "db", "icmp"), "no: route");
}

#[test]
fn cloud_and_unassigned_addresses_are_distinguished() {
    let (cluster, ..) = pair();
    for (to, answer) in [
        ("169.254.169.254", "yes"),
        ("169.254.169.253", "yes"),
        ("fd00:ec2::254", "yes"),
        ("169.254.1.1", "no: route"),
        ("100.64.0.9", "no: route"),
        ("10.0.0.99", "no: route"),
        ("fd11::1", "no: route"),
        ("2001:db8::1", "no: public IPv6"),
    ] {
        assert_eq!(verdict(&cluster, "web", to, "tcp 80"), answer, "{to}");
    }
    assert_eq!(
        verdict(&cluster, "internet", "192.0.2.1", "tcp 80"),
        "no: elastic address"
    );
}

#[test]
fn questions_that_make_no_sense_are_refused_by_field() {
    let (cluster, ..) = pair();
    for (from, to, packet, field) in [
        ("web", "web", "tcp 80", "to: the same"),
        ("internet", "internet", "tcp 80", "to: `from` is"),
        ("web", "db", "tcp 0", "port: 0 is not"),
        ("web", "db", "tcp 65536", "port: 65536 is not"),
        ("web", "db", "icmp 8", "port: icmp has no"),
        ("web", "db", "any", "protocol: tcp"),
        ("", "db", "icmp", "from: an instance"),
        ("web", "", "icmp", "to: an instance"),
        ("web", "d\"b';\n", "icmp", "to: an instance"),
        ("nobody", "db", "icmp", "instance `nobody` not found"),
        ("10.0.0.77", "db", "icmp", "instance `10.0.0.77` not found"),
    ] {
        let error = explain(&cluster.state, PROJECT, &ask(from, to, packet));
        let text = error.expect_err(field).message().to_owned();
        assert!(text.starts_with(field), "{field} | {text}");
    }
}
