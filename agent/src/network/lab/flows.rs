//! Steady UDP flows while their translations change.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use nube_proto::agent::v1::DesiredNetwork;

use super::guest::uninterrupted;
use super::wire::{self, range, rule};
use super::{ELASTIC, Lab, WORLD};
use crate::host::namespace::Namespace;

const BALANCER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 200);

fn network(lab: &mut Lab) -> &mut DesiredNetwork {
    lab.desired_list.get_mut(&3).expect("network")
}

async fn bind(namespace: &Namespace, port: u16) -> UdpSocket {
    let bound = namespace.run(move || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)));
    let socket = bound.await.expect("bound");
    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .expect("set");
    socket
}

/// Sends a request and its answer. Returns the address that the server has seen.
#[track_caller]
fn ask(client: &UdpSocket, to: (Ipv4Addr, u16), server: &UdpSocket) -> IpAddr {
    client.send_to(b"request", to).expect("sent");
    let (_, source) =
        uninterrupted(|| server.recv_from(&mut [0; 16])).expect("the request arrives");
    server.send_to(b"answer", source).expect("sent");
    uninterrupted(|| client.recv_from(&mut [0; 16])).expect("the answer arrives");
    source.ip()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn udp_flows_follow_a_balancer_and_an_elastic_address() {
    let mut lab = Lab::new(&[3]).await;
    let everyone = rule(true, "any", (0, 0), range("0.0.0.0/0"));
    network(&mut lab).security_groups[0].rules.push(everyone);
    let first = lab.guest(3, 0, 11, &[1]).await;
    let second = lab.guest(3, 0, 12, &[1]).await;
    let client = lab.guest(3, 1, 13, &[1]).await;
    let servers = [
        bind(&first.namespace, 8080).await,
        bind(&second.namespace, 8080).await,
    ];

    let inside = bind(&client.namespace, 4000).await;
    for (targets, answering) in [
        (vec![(first.instance, true)], 0),
        (vec![(first.instance, false), (second.instance, true)], 1),
        (vec![(first.instance, true)], 0),
    ] {
        let mut balancer = wire::balancer(&targets);
        balancer.listeners[0].protocol = "udp".to_owned();
        network(&mut lab).load_balancers = vec![balancer];
        lab.sync_networks().await;
        ask(&inside, (BALANCER, 80), &servers[answering]);
    }

    let outside = bind(&lab.outside, 4000).await;
    let world = lab
        .outside
        .run(|| UdpSocket::bind((WORLD, 9000)))
        .await
        .expect("bound");
    world
        .set_read_timeout(Some(Duration::from_secs(10)))
        .expect("set");
    let sender = bind(&first.namespace, 4001).await;
    let host = lab.hosts[0].overlay;
    assert_eq!(ask(&sender, (WORLD, 9000), &world), host);
    for (holder, server, source) in [(&first, &servers[0], ELASTIC), (&second, &servers[1], host)] {
        network(&mut lab).addresses = vec![wire::elastic(ELASTIC, host, holder.instance)];
        lab.sync_networks().await;
        ask(&outside, (ELASTIC, 8080), server);
        assert_eq!(ask(&sender, (WORLD, 9000), &world), source);
    }
}
