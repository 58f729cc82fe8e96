//! Tests that networks are isolated, and that a host cannot send as another host's guest.

use std::net::Ipv4Addr;
use std::time::Duration;

use nube_types::net::transit_address;

use super::guest::dial;
use super::{Lab, wire};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn networks_with_equal_ranges_never_meet() {
    let mut lab = Lab::new(&[3, 4]).await;
    let mut guests = Vec::new();
    for number in [3, 4] {
        for (host, last) in [(0, 11), (1, 12)] {
            guests.push(lab.guest(number, host, last, &[1]).await);
        }
    }
    // Each finds its own neighbour under the same address.
    for pair in guests.chunks(2) {
        let (one, two) = (&pair[0], &pair[1]);
        let listener = two.listen(7000).await;
        drop(one.connect(two.v4(), 7000).await);
        assert_eq!(listener.accept().1, one.v4());
    }
    // The other network's guest is unreachable.
    let other = guests[3].listen(7001).await;
    guests[0].fails(guests[3].v4(), 7001).await;
    guests[0].fails(guests[3].v6(), 7001).await;
    assert!(!other.is_called());
    // So are transit addresses, the host itself and the uplinks.
    let host = lab.hosts[0].overlay;
    let far = transit_address(lab.hosts[1].overlay);
    for closed in [
        host,
        transit_address(host),
        far,
        Ipv4Addr::new(169, 254, 64, 13),
    ] {
        guests[0].fails(closed.into(), 22).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_host_that_lost_a_guest_sends_as_it_in_vain() {
    let mut lab = Lab::new(&[3]).await;
    let moved = lab.guest(3, 0, 11, &[1]).await;
    let peer = lab.guest(3, 1, 12, &[1]).await;
    // The old host stays one of the network's hosts, which is why its frames come in.
    let stays = lab.guest(3, 0, 13, &[1]).await;
    let listener = peer.listen(7000).await;
    for address in [peer.v4(), peer.v6()] {
        drop(moved.connect(address, 7000).await);
        let _ = listener.accept();
    }
    // The guest has moved, and its old host does not know yet.
    let elsewhere = lab.outside_address.to_string();
    lab.desired_list.get_mut(&3).expect("network").ports[0].host_address = elsewhere;
    lab.sync_host(1).await;
    let inside = lab.hosts[1].inside(3);
    for (address, fenced) in [(peer.v4(), 1), (peer.v6(), 2)] {
        let error = moved.fails(address, 7000).await;
        let counted = lab
            .counter(&inside, "netdev", "nube_overlay", "fenced")
            .await;
        assert!(counted >= fenced, "{address}: {error}, {counted} frames");
    }
    assert!(!listener.is_called());
    drop(stays.connect(peer.v4(), 7000).await);
    let _ = listener.accept();
    // Move it back: only the current placement counts.
    let host = lab.hosts[0].overlay.to_string();
    lab.desired_list.get_mut(&3).expect("network").ports[0].host_address = host;
    lab.sync_networks().await;
    drop(moved.connect(peer.v4(), 7000).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_port_without_a_policy_passes_nothing_but_its_hosts_tunnel() {
    let mut lab = Lab::new(&[3]).await;
    let known = lab.guest(3, 0, 11, &[1]).await;
    let _listener = known.listen(7000).await;
    let unknown = lab.guest(3, 0, 12, &[1]).await;
    lab.desired_list
        .get_mut(&3)
        .expect("network")
        .ports
        .truncate(1);
    lab.sync_networks().await;
    unknown.fails(known.v4(), 7000).await;
    let listener = unknown.listen(22).await;
    known.fails(unknown.v4(), 22).await;
    assert!(!listener.is_called());
    let inside = lab.hosts[0].inside(3);
    let tunnel = dial(&inside, unknown.v4(), 22, Duration::from_secs(10)).await;
    drop(tunnel.expect("the agent's own way"));
    let _ = wire::instance(3, 12);
}
