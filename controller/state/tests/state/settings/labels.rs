//! Editing the labels of every kind of resource.

use nube_state::command::SetLabels;
use nube_state::network::load_balancer;
use nube_state::{Command, Kind, Refusal, label};
use nube_types::{Labels, LoadBalancerId};

use super::{NODE, VM, cloud};
use crate::fixture::settings::{self, edit, labels, relabel};
use crate::fixture::{self, KEY, NETWORK, OTHER, PROJECT, TestCluster, networks as net};

/// Labels the resource, which must refuse another project and an outdated revision.
fn label_once(cluster: &mut TestCluster, command: &SetLabels) {
    let (kind, id) = (command.kind, command.id);
    let found = label::find(&cluster.state, command.project, kind, id);
    let asked = found.expect("it exists").revision;
    let conditional = SetLabels {
        if_revision: Some(asked),
        ..command.clone()
    };
    let foreign = cluster.refused(Command::SetLabels(SetLabels {
        project: OTHER,
        ..command.clone()
    }));
    assert!(matches!(foreign, Refusal::NotFound { .. }), "{foreign:?}");
    cluster.done(Command::SetLabels(conditional.clone()));
    let changed = cluster.state.index;
    assert_eq!(label::labels_of(&cluster.state, kind, id), &command.set);
    assert_eq!(
        cluster.refused(Command::SetLabels(conditional)),
        Refusal::ResourceChanged {
            kind,
            asked,
            changed
        }
    );
}

#[test]
fn every_kind_has_labels_until_it_is_removed() {
    let mut cluster = cloud();
    cluster.done(fixture::project(OTHER, "other", None));
    cluster.run(VM);
    label_once(
        &mut cluster,
        &edit(Kind::Instance, 1, &[("team", "db")], &[]),
    );
    for lifetime in settings::lifetimes() {
        for command in lifetime.create {
            cluster.done(command);
        }
        label_once(&mut cluster, &lifetime.label);
        assert_eq!(cluster.state.labels.len(), 1);
        cluster.done(lifetime.remove);
        assert!(cluster.state.labels.is_empty(), "{:?}", lifetime.label);
    }
}

#[test]
fn default_resources_with_the_same_digits_have_separate_labels() {
    assert_eq!((PROJECT.0, NETWORK.0), (1, 1));
    let mut cluster = cloud();
    let kinds = [
        Kind::Project,
        Kind::Network,
        Kind::Subnet,
        Kind::SecurityGroup,
    ];
    for kind in kinds {
        cluster.done(relabel(kind, 1, kind.word()));
    }
    for kind in kinds {
        let own = labels(&[("team", kind.word())]);
        assert_eq!(label::labels_of(&cluster.state, kind, 1), &own);
        cluster.done(Command::SetLabels(edit(kind, 1, &[], &["team"])));
    }
    assert!(cluster.state.labels.is_empty());
}

#[test]
fn concurrent_edits_merge_and_an_edit_without_effect_keeps_the_revision() {
    let mut cluster = cloud();
    cluster.run(VM);
    let change = |set, remove| Command::SetLabels(edit(Kind::Instance, VM.0, set, remove));
    cluster.done(change(&[("env", "prod")], &[]));
    cluster.done(change(&[("owner", "bob")], &["team", "absent"]));
    let revision = cluster.state.index;
    cluster.done(change(&[("env", "prod")], &["team"]));
    let instance = cluster.instance(VM);
    assert_eq!(
        instance.labels,
        labels(&[("env", "prod"), ("owner", "bob")])
    );
    assert_eq!(instance.revision, revision);
    assert_eq!(cluster.state.past_labels.len(), 2);
}

#[test]
fn the_limits_apply_to_the_merged_labels() {
    let mut cluster = cloud();
    let set = |set: Labels| {
        Command::SetLabels(SetLabels {
            set,
            ..edit(Kind::SshKey, KEY.0, &[], &[])
        })
    };
    let one = |key: &str, value: &str| set(labels(&[(key, value)]));
    let many = |value: String| set((0..49).map(|n| (format!("k{n}"), value.clone())).collect());
    cluster.invalid(one("", "x"), "labels", "1 to 128 characters");
    cluster.invalid(one(&"ä".repeat(129), "x"), "labels", "1 to 128 characters");
    cluster.invalid(one("a", &"ä".repeat(257)), "labels", "longer than 256");
    cluster.invalid(one("a", "x\ny"), "labels", "control characters");
    cluster.invalid(many("€".repeat(256)), "labels", "more than 32768");
    cluster.invalid(relabel(Kind::Node, NODE.0, "db"), "kind", "has no labels");
    cluster.done(one(&"ä".repeat(128), &"ä".repeat(256)));
    cluster.done(many(String::new()));
    cluster.invalid(one("more", ""), "labels", "51 labels");
    let swap = edit(Kind::SshKey, KEY.0, &[("more", "")], &["k0"]);
    cluster.done(Command::SetLabels(swap));
    assert_eq!(
        label::labels_of(&cluster.state, Kind::SshKey, KEY.0).len(),
        50
    );
}

#[test]
fn the_targets_of_a_load_balancer_follow_the_labels() {
    let targets = |cluster: &TestCluster| -> Vec<&'static str> {
        let state = &cluster.state;
        assert!(crate::fixture::has_network_news(state, NODE));
        let balancer = state.load_balancers.get(&LoadBalancerId(60));
        let all = load_balancer::targets(state, balancer.expect("created"));
        all.iter().map(|target| target.state).collect()
    };
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.done(Command::CreateLoadBalancer(net::balancer(60, "front")));
    cluster.done(net::health(NODE, vec![net::verdict(60, VM, 1, true)]));
    cluster.done(net::drain(60, VM, true));
    assert_eq!(targets(&cluster), ["draining"]);
    cluster.done(relabel(Kind::Instance, VM.0, "db"));
    assert!(targets(&cluster).is_empty());
    // Neither the drain nor the health check result returns.
    cluster.done(relabel(Kind::Instance, VM.0, "web"));
    assert_eq!(targets(&cluster), ["unknown"]);
}
