//! Tests of the per-guest conntrack limit and of ranges that the operator has closed.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use nube_types::net::IpPrefix;

use super::guest::listen;
use super::{Lab, WORLD};
use crate::network::meter::Meter;
use crate::network::port::Networks;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_guest_has_a_conntrack_limit() {
    let mut lab = Lab::new(&[3]).await;
    let greedy = lab.guest(3, 0, 11, &[1]).await;
    let neighbour = lab.guest(3, 0, 12, &[1]).await;
    let far = lab.guest(3, 1, 13, &[1]).await;
    let inside = lab.hosts[0].inside(3);
    let to = far.port.address;
    // Each datagram goes to a new port and so creates a flow. The tap's queue is short, so pause
    // regularly to let it drain.
    let flood = move |pause_ms| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        for port in 1..u16::MAX {
            // ICMP errors for earlier datagrams surface here.
            let _ = socket.send_to(b"x", SocketAddr::new(to.into(), port));
            if port.is_multiple_of(200) {
                std::thread::sleep(Duration::from_millis(pause_ms));
            }
        }
        std::io::Result::Ok(())
    };
    let mut refused = 0;
    // On a busy host, flows would otherwise expire faster than they are made.
    let timeout = "/proc/sys/net/netfilter/nf_conntrack_udp_timeout";
    inside
        .run(move || std::fs::write(timeout, "3600"))
        .await
        .expect("set");
    // A busy host drops most of a round, so the next one is slower.
    for pause_ms in 1..=20 {
        let sent = greedy.namespace.run(move || flood(pause_ms)).await;
        sent.expect("sent");
        refused = lab.counter(&inside, "inet", "nube", "flows").await;
        if refused > 0 {
            break;
        }
    }
    assert!(refused > 0, "it had as many as it liked");
    // Other guests on the host are not affected.
    let listener = far.listen(7000).await;
    drop(neighbour.connect(far.v4(), 7000).await);
    assert_eq!(listener.accept().1, neighbour.v4());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_network_that_the_operator_closed_is_not_reached() {
    let mut lab = Lab::new(&[3]).await;
    let guest = lab.guest(3, 0, 11, &[1]).await;
    let server = listen(&lab.outside, 7000).await;
    let world = IpPrefix::around(WORLD, 24);
    for closed in [vec![], vec![world], vec![]] {
        // The agent starts again, with this list in its configuration.
        let is_open = closed.is_empty();
        let host = &mut lab.hosts[0];
        let meter = Meter::open(host.dir.path().join("traffic.json")).expect("a meter");
        let name = &lab._scratch.hosts[0].namespace;
        let networks = Networks::new(lab._scratch.node_of(0), Some(name), closed, meter);
        host.networks = Arc::new(networks);
        lab.restart(0);
        lab.sync_networks().await;
        if is_open {
            drop(guest.connect(WORLD.into(), 7000).await);
            let _ = server.accept();
        } else {
            guest.fails(WORLD.into(), 7000).await;
            assert!(!server.is_called());
        }
    }
}
