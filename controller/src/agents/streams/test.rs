//! Tests of the size of changes, of resuming and of pacing. The simulator checks their content.

use nube_state::{Command, codec};
use nube_types::TimestampMs;

use super::*;
use crate::fixture::{ClusterFixture, NETWORK};

const HERE: NodeId = NodeId(1);

fn cluster() -> ClusterFixture {
    let mut cluster = ClusterFixture::new();
    for number in 0..10 {
        cluster.launch(&format!("web-{number}"), 1 + number % 2, NETWORK, &[]);
    }
    cluster
}

fn resumed(state: &State, revision: u64, networks_digest: u64) -> NetworkStream {
    let resume = Resume {
        networks_revision: Some(revision),
        networks: vec![NETWORK.0],
        networks_digest,
        ..Resume::default()
    };
    NetworkStream::new(state, HERE, Some(&resume))
}

fn networks(stream: &mut NetworkStream, state: &State, cache: &Cache) -> Option<NetworkChanges> {
    stream.next(state, cache).map(|message| match message {
        Down::NetworkChanges(changes) => changes,
        other => panic!("{other:?}"),
    })
}

fn ids(changes: &NetworkChanges) -> Vec<u64> {
    let records = changes.networks.iter().flat_map(|network| &network.records);
    records.map(|record| record.id).collect()
}

fn digest(changes: &NetworkChanges) -> u64 {
    let records = changes.networks.iter().flat_map(|network| &network.records);
    records
        .map(|record| record.checksum)
        .fold(0, u64::wrapping_add)
}

#[test]
fn a_launch_sends_one_port_and_one_instance_also_from_a_new_leader() {
    let (mut cluster, secret) = (cluster(), Secret::new([1; 32]));
    let had = cluster.state.index;
    let new = cluster.launch("new", 1, NETWORK, &[]);
    let (_, address) = cluster.address();
    cluster.associate(address, new);
    let state = &cluster.state;
    let changes = networks(&mut resumed(state, had, 0), state, &Cache::default());
    let changes = changes.expect("news");
    assert_eq!((changes.since, ids(&changes)), (had, vec![new.0]));
    let mut stream = DesiredStream::new(state, HERE, Some(had));
    let Some(Down::Desired(desired)) = stream.next(state, &secret) else {
        panic!("no news");
    };
    assert_eq!((desired.since, desired.instances.len()), (had, 1));
    assert_eq!(stream.next(state, &secret), None);
    let mut other = DesiredStream::new(state, NodeId(2), Some(had));
    assert_eq!(other.next(state, &secret), None);
}

#[test]
fn a_host_gets_the_changes_that_other_sessions_brought_to_the_cache() {
    let (mut cluster, cache) = (cluster(), Cache::default());
    let island = cluster.network("island", true);
    cluster.launch("lone", 1, island, &[]);
    let [mut early, mut late] = [(); 2].map(|()| resumed(&cluster.state, 0, 0));
    let next =
        |stream: &mut _, state: &_| networks(stream, state, &cache).map(|changes| ids(&changes));
    next(&mut early, &cluster.state);
    next(&mut late, &cluster.state);
    let mut launched = Vec::new();
    for (name, network) in [("a", NETWORK), ("b", island)] {
        let id = cluster.launch(name, 1, network, &[]).0;
        assert_eq!(next(&mut early, &cluster.state), Some(vec![id]));
        launched.push(id);
    }
    let got = next(&mut late, &cluster.state).expect("news");
    assert_eq!(BTreeSet::from_iter(got), BTreeSet::from_iter(launched));
    assert_eq!(next(&mut late, &cluster.state), None);
}

#[test]
fn a_restarted_leader_sends_a_snapshot_only_if_the_digests_differ() {
    let mut cluster = cluster();
    let state = &cluster.state;
    let first = networks(&mut resumed(state, 0, 0), state, &Cache::default()).expect("all");
    assert_eq!((first.since, ids(&first).len()), (0, 11));
    cluster.done(Command::SetNodeDrained(HERE, true));
    let state = &codec::decode_snapshot(&codec::encode_snapshot(&cluster.state)).expect("read");
    for (digest, expected) in [(digest(&first), (first.revision, 0)), (7, (0, 11))] {
        let mut stream = resumed(state, first.revision, digest);
        let changes = networks(&mut stream, state, &Cache::default()).expect("an answer");
        assert_eq!((changes.since, ids(&changes).len()), expected);
    }
}

#[test]
fn the_digest_comes_from_the_tables_and_reveals_a_change_that_was_not_noted() {
    let (mut state, cache) = (cluster().state, Cache::default());
    let mut stream = resumed(&state, 0, 0);
    let first = networks(&mut stream, &state, &cache).expect("all");
    let mut next_digest = |state: &mut State| {
        assert_eq!(networks(&mut stream, state, &cache), None);
        state.index += 1;
        state.time = TimestampMs(state.time.0 + DIGEST_EVERY_MS);
        networks(&mut stream, state, &cache).and_then(|changes| changes.digest)
    };
    assert_eq!(next_digest(&mut state), Some(digest(&first)));
    let id = state.instances.iter().next().expect("one").id;
    state
        .instances
        .update(&id, |instance| instance.mac = [2; 6]);
    assert!(next_digest(&mut state).is_some_and(|sent| sent != digest(&first)));
}

#[test]
fn a_snapshot_waits_for_the_next_second_after_large_ones() {
    let (mut state, cache) = (cluster().state, Cache::default());
    assert!(cache.networks(&state, |shared| shared.admits(1_000_000)));
    let mut stream = resumed(&state, 0, 0);
    assert_eq!(networks(&mut stream, &state, &cache), None);
    state.index += 1;
    state.time = TimestampMs(state.time.0 + 1_000);
    assert!(networks(&mut stream, &state, &cache).is_some());
}
