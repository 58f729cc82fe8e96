//! Login sessions: their expiry, and the bounded record of logouts.

use crate::fixture;
use nube_state::cluster::version;
use nube_state::identity::session::{ENDED_PER_KEY_MAX, EndedSessions, Session, TTL_MS};
use nube_state::{AccessRole, Command, Outcome, Refusal};
use nube_types::{AccessKeyId, TimestampMs};

use crate::fixture::{ALICE, TestCluster, request};

const KEY: AccessKeyId = AccessKeyId(1);

fn with_key(ttl_ms: Option<u64>) -> TestCluster {
    let (mut cluster, role) = (TestCluster::with_nodes(&[]), AccessRole::Operator);
    cluster.done(fixture::principal(ALICE, "alice"));
    cluster.done(fixture::role(ALICE, None, Some(role)));
    cluster.done(fixture::access_key(KEY, ALICE, None, role, ttl_ms));
    cluster
}

fn log_in(cluster: &TestCluster, id: u64) -> Session {
    let key = cluster.state.access_keys.get(&KEY).expect("created");
    Session::new(&cluster.state, key, id)
}

#[test]
fn a_session_lasts_twelve_hours_and_never_outlives_its_key() {
    for (key_ms, session_ms) in [
        (None, TTL_MS),
        (Some(2 * TTL_MS), TTL_MS),
        (Some(60_000), 60_000),
    ] {
        let mut cluster = with_key(key_ms);
        let session = log_in(&cluster, 1);
        cluster.state.time.0 += session_ms - 1;
        assert!(session.is_open(&cluster.state, KEY));
        cluster.state.time.0 += 1;
        assert!(!session.is_open(&cluster.state, KEY));
    }
}

#[test]
fn a_logout_ends_one_session_is_audited_and_is_forgotten_at_its_expiry() {
    let mut cluster = with_key(None);
    let (ended, other) = (log_in(&cluster, 1), log_in(&cluster, 2));
    let logout = Command::EndSession(KEY, ended);
    assert_eq!(version::needed(&logout), version::SESSIONS);
    assert_eq!(cluster.apply(Some(request(1, 1)), logout), Outcome::Done);
    let event = cluster.state.events.iter().next_back().expect("audited");
    assert_eq!(event.action, "access_key.logout");
    cluster.pass(TTL_MS / 2);
    assert!(!ended.is_open(&cluster.state, KEY) && other.is_open(&cluster.state, KEY));
    cluster.pass(TTL_MS / 2);
    assert!(cluster.state.ended_sessions.is_empty() && !ended.is_open(&cluster.state, KEY));
}

#[test]
fn too_many_logouts_end_the_oldest_sessions_and_reopen_none() {
    let mut cluster = with_key(None);
    let mut next = |id| {
        cluster.pass(1_000);
        log_in(&cluster, id)
    };
    let oldest = next(0);
    let ended: Vec<_> = (1..).take(ENDED_PER_KEY_MAX + 1).map(&mut next).collect();
    let newest = next(1_000);
    for session in ended.iter().rev() {
        assert!(oldest.is_open(&cluster.state, KEY));
        cluster.done(Command::EndSession(KEY, *session));
    }
    let kept = cluster.state.ended_sessions.get(&KEY).expect("recorded");
    assert_eq!(kept.sessions.len(), ENDED_PER_KEY_MAX);
    while cluster.state.time < newest.expires_at {
        assert!(!oldest.is_open(&cluster.state, KEY) && newest.is_open(&cluster.state, KEY));
        assert!(
            !ended
                .iter()
                .any(|session| session.is_open(&cluster.state, KEY))
        );
        let left_ms = newest.expires_at.0 - cluster.state.time.0;
        cluster.pass(left_ms.div_ceil(2));
    }
    assert!(cluster.state.ended_sessions.is_empty());
}

#[test]
fn logouts_are_deleted_with_their_key() {
    for delete in [
        Command::DeleteAccessKey(KEY),
        Command::DeletePrincipal(ALICE),
    ] {
        let mut cluster = with_key(None);
        let logout = Command::EndSession(KEY, log_in(&cluster, 1));
        cluster.done(logout.clone());
        cluster.done(delete);
        assert!(cluster.state.ended_sessions.is_empty());
        let late = cluster.apply(None, logout);
        assert!(matches!(late, Outcome::Refused(Refusal::NotFound { .. })));
    }
}

#[test]
fn ended_sessions_have_their_bytes() {
    let session = |id| Session {
        id,
        issued: 4,
        expires_at: TimestampMs(5),
    };
    let ended = EndedSessions {
        key: KEY,
        sessions: vec![session(2)],
        up_to: Some(session(3)),
    };
    let bytes = minicbor::to_vec(ended).expect("encodes");
    assert_eq!(bytes, [0x83, 1, 0x81, 0x83, 2, 4, 5, 0x83, 3, 4, 5]);
}
