//! Adding, removing and revoking the SSH keys of existing instances.

use nube_state::change_log::Scope;
use nube_state::command::{LaunchInstances, PowerAction};
use nube_state::compute::instance::keys::{self, KeyChanges, KeyState};
use nube_state::{Command, Refusal};
use nube_types::{ImageId, InstanceId, NodeId, SshKeyId};

use super::{NODE, VM, cloud};
use crate::fixture::settings::{key_result, report_keys, revoke, update};
use crate::fixture::{self, IMAGE, KEY, PROJECT, TestCluster, at_ms, name, ssh_key};

const BOB: SshKeyId = SshKeyId(2);

/// A running instance with Alice's key. Bob's key is imported.
fn running() -> TestCluster {
    let mut cluster = cloud();
    cluster.done(ssh_key(BOB, "bob", "BBBB"));
    cluster.run(VM);
    set_agent(&mut cluster, "0.2.0");
    cluster
}

fn set_agent(cluster: &mut TestCluster, version: &str) {
    let set = |node: &mut nube_state::Node| version.clone_into(&mut node.facts.agent_version);
    cluster.state.nodes.update(&NODE, set);
}

fn add(key: SshKeyId) -> Command {
    update(VM, |update| update.add_keys = vec![key])
}

fn changes(cluster: &TestCluster) -> &KeyChanges {
    let changes = cluster.instance(VM).key_changes.as_deref();
    changes.expect("its keys were changed")
}

fn key_state(cluster: &TestCluster) -> Option<KeyState<'_>> {
    keys::state_of(&cluster.state, cluster.instance(VM))
}

/// The host reports on the newest version.
fn report(cluster: &mut TestCluster, problem: &str) {
    let result = key_result(VM, 1, changes(cluster).version, problem);
    cluster.done(report_keys(NODE, vec![result]));
}

#[test]
fn the_last_key_is_removed_only_by_force() {
    let mut cluster = running();
    let remove = |key, force| {
        update(VM, |update| {
            (update.remove_keys, update.force) = (vec![key], force)
        })
    };
    let refusal = cluster.refused(remove(KEY, false));
    assert_eq!(refusal, Refusal::LastKey(name("web-1")));
    cluster.done(update(VM, |update| {
        (update.remove_keys, update.add_keys) = (vec![KEY], vec![BOB]);
    }));
    assert_eq!(
        cluster.instance(VM).authorized_keys,
        ["ssh-ed25519 BBBB bob"]
    );
    cluster.done(remove(BOB, true));
    assert!(cluster.instance(VM).authorized_keys.is_empty());
    // Versions are unique within one millisecond.
    let now = at_ms(0).0;
    let removed = [("AAAA".to_owned(), now), ("BBBB".to_owned(), now + 2)];
    assert_eq!(changes(&cluster).removed, removed);
}

#[test]
fn the_key_state_follows_the_reports_the_instance_and_its_host() {
    let mut cluster = running();
    assert_eq!(key_state(&cluster), Some(KeyState::Current));
    cluster.done(add(BOB));
    let state = &cluster.state;
    assert!(
        state
            .derived
            .changes
            .may_have_changed(Scope::Node(NODE), state.index - 1)
    );
    assert_eq!(key_state(&cluster), Some(KeyState::Pending));
    set_agent(&mut cluster, "0.1.0");
    let too_old = KeyState::Failed("its host's agent is older than 0.2.0");
    assert_eq!(key_state(&cluster), Some(too_old));
    set_agent(&mut cluster, "0.2.0");
    report(&mut cluster, "disk full");
    assert_eq!(key_state(&cluster), Some(KeyState::Failed("disk full")));
    cluster.power(VM, PowerAction::Stop);
    assert_eq!(key_state(&cluster), Some(KeyState::AtNextStart));
    cluster.power(VM, PowerAction::Start);
    report(&mut cluster, "");
    assert_eq!(key_state(&cluster), Some(KeyState::Current));
    cluster.done(revoke(BOB, "BBBB"));
    cluster.done(fixture::reachable(NODE, false, at_ms(0)));
    let unreachable = KeyState::Failed("its host is unreachable");
    assert_eq!(key_state(&cluster), Some(unreachable));
    cluster.done(fixture::action(VM, PowerAction::Delete, false));
    assert_eq!(key_state(&cluster), None);
}

#[test]
fn reports_of_another_host_placement_or_version_are_ignored() {
    let mut cluster = running();
    let other = NodeId(2);
    cluster.done(fixture::node(other, 1));
    cluster.done(add(BOB));
    let (before, now) = (cluster.instance(VM).clone(), changes(&cluster).version);
    for (node, epoch, version) in [
        (other, 1, now),
        (NODE, 2, now),
        (NODE, 1, now - 1),
        (NODE, 1, now + 1),
    ] {
        cluster.done(report_keys(node, vec![key_result(VM, epoch, version, "")]));
        assert_eq!(cluster.instance(VM), &before);
    }
    report(&mut cluster, "");
    assert_eq!(key_state(&cluster), Some(KeyState::Current));
}

#[test]
fn a_deleted_key_is_revoked_and_tunnels_end_after_the_report() {
    let mut cluster = running();
    cluster.done(Command::DeleteSshKey(PROJECT, KEY));
    assert_eq!(cluster.instance(VM).ssh_keys, [KEY]);
    cluster.done(revoke(KEY, "AAAA"));
    assert!(cluster.instance(VM).authorized_keys.is_empty());
    assert_eq!(keys::revoked(&cluster.state, PROJECT), ["AAAA"]);
    assert_eq!(changes(&cluster).revocations, 0);
    for (problem, revocations) in [("disk full", 1), ("timed out", 1), ("", 2), ("", 2)] {
        report(&mut cluster, problem);
        assert_eq!(changes(&cluster).revocations, revocations, "{problem}");
    }
}

#[test]
fn a_revocation_checks_every_guest_but_ends_tunnels_only_where_the_key_was() {
    let mut cluster = running();
    cluster.done(revoke(BOB, "BBBB"));
    assert!(cluster.state.ssh_keys.get(&BOB).is_none());
    assert_eq!(key_state(&cluster), Some(KeyState::Pending));
    report(&mut cluster, "");
    cluster.done(update(VM, |update| {
        (update.remove_keys, update.force) = (vec![KEY], true)
    }));
    report(&mut cluster, "");
    assert_eq!(changes(&cluster).revocations, 0);
    cluster.done(revoke(KEY, "AAAA"));
    report(&mut cluster, "");
    assert_eq!(changes(&cluster).revocations, 1);
}

#[test]
fn a_key_that_is_imported_again_is_the_same_key_and_no_longer_revoked() {
    let mut cluster = running();
    let (second, third) = (SshKeyId(3), SshKeyId(4));
    cluster.done(Command::DeleteSshKey(PROJECT, KEY));
    cluster.done(ssh_key(second, "laptop", "AAAA"));
    cluster.done(add(second));
    assert_eq!(cluster.instance(VM).ssh_keys, [second]);
    assert_eq!(cluster.instance(VM).key_changes, None);
    cluster.done(revoke(second, "AAAA"));
    assert!(matches!(
        cluster.refused(add(second)),
        Refusal::NotFound { .. }
    ));
    cluster.done(ssh_key(third, "again", "AAAA"));
    assert!(keys::revoked(&cluster.state, PROJECT).is_empty());
    cluster.done(add(third));
    assert_eq!(
        cluster.instance(VM).authorized_keys,
        ["ssh-ed25519 AAAA again"]
    );
}

#[test]
fn after_a_revocation_launches_from_uploaded_and_copied_disks_are_checked() {
    let mut cluster = running();
    cluster.done(fixture::snapshot(70, "before", VM));
    cluster.done(revoke(BOB, "BBBB"));
    for (id, image) in [(2, IMAGE), (3, ImageId(70))] {
        let new = fixture::new_instance(InstanceId(id), &format!("web-{id}"), NODE);
        cluster.done(Command::LaunchInstances(LaunchInstances {
            image,
            ..fixture::launch(vec![new])
        }));
        let instance = cluster.instance(InstanceId(id));
        assert!(instance.key_changes.is_some());
    }
}
