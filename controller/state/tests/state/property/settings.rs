//! Random edits of labels, instances and SSH keys, onboarding and logouts.

use nube_state::command::{LaunchOptions, SetLabels};
use nube_state::{Command, HostFailurePolicy, Kind};
use nube_types::{AccessKeyId, ImageId, InstanceId, Mib, ProjectId, SshKeyId};
use proptest::prelude::*;

use super::{INSTANCES, instance, instant, node};
use crate::fixture::{self, settings};

/// Every kind with labels, with the ids that the other strategies use, and one kind without.
fn resource() -> impl Strategy<Value = (Kind, u64)> {
    let kinds: [(Kind, &[u64]); 16] = [
        (Kind::Instance, &[1, 1, 2, 2, 3, 4, 5]),
        (Kind::Image, &[1, 2, 3, 5]),
        (Kind::Snapshot, &[5, 6]),
        (Kind::SshKey, &[1, 2]),
        (Kind::Address, &[50, 51]),
        (Kind::Network, &[1, 2, 20, 21]),
        (Kind::Subnet, &[1, 2, 21, 30, 31]),
        (Kind::SecurityGroup, &[1, 2, 40, 41]),
        (Kind::LoadBalancer, &[60, 61]),
        (Kind::Project, &[1, 2]),
        (Kind::Gateway, &[20, 70]),
        (Kind::RouteTable, &[20, 71]),
        (Kind::SecurityRule, &[3, 4_001]),
        (Kind::RootDisk, &[1]),
        (Kind::Port, &[2]),
        (Kind::Node, &[1]),
    ];
    let mut all = Vec::new();
    for (kind, ids) in kinds {
        all.extend(ids.iter().map(|id| (kind, *id)));
    }
    prop::sample::select(all)
}

fn revision() -> impl Strategy<Value = Option<u64>> {
    prop::option::weighted(0.2, 0..100_u64)
}

fn labels() -> impl Strategy<Value = Command> {
    let team = prop::sample::select(vec!["web", "web", "db", "Łódź", "\n"]);
    let project = prop_oneof![5 => Just(1_u64), 1 => Just(2)];
    let parts = (resource(), prop::option::weighted(0.8, team), project);
    (parts, revision()).prop_map(|(((kind, id), team, project), if_revision)| {
        let edit = match team {
            Some(team) => settings::edit(kind, id, &[("team", team)], &[]),
            None => settings::edit(kind, id, &[], &["team"]),
        };
        Command::SetLabels(SetLabels {
            project: ProjectId(project),
            if_revision,
            ..edit
        })
    })
}

fn update() -> impl Strategy<Value = Command> {
    let keys = || prop::collection::vec((1..3_u64).prop_map(SshKeyId), 0..2);
    let parts = (
        instance(),
        prop::option::weighted(0.3, INSTANCES),
        prop::option::weighted(0.3, any::<bool>()),
        prop::option::weighted(0.3, instant()),
        prop::option::weighted(0.1, Just(vec![8_u8; 5])),
        (keys(), keys(), any::<bool>(), revision()),
    );
    let policies = vec![
        HostFailurePolicy::Keep,
        HostFailurePolicy::Replace,
        HostFailurePolicy::Restore,
    ];
    let policy = prop::option::weighted(0.15, prop::sample::select(policies));
    (parts, policy).prop_map(|(parts, policy)| {
        let (id, name, protected, expires_at, user_data, rest) = parts;
        settings::update(id, |update| {
            update.name = name.map(|number| fixture::name(&format!("web-{number}")));
            (update.protected, update.expires_at) = (protected, expires_at);
            update.user_data_sealed = user_data;
            update.on_host_failure = policy;
            (
                update.add_keys,
                update.remove_keys,
                update.force,
                update.if_revision,
            ) = rest;
        })
    })
}

/// Rarely the key that launches need.
fn revoke() -> impl Strategy<Value = Command> {
    prop_oneof![
        9 => Just(settings::revoke(SshKeyId(2), "BBBB")),
        1 => Just(settings::revoke(fixture::KEY, "AAAA")),
    ]
}

/// Version zero becomes the time of the latest revocation (see `history`).
fn report() -> impl Strategy<Value = Command> {
    let version = prop_oneof![6 => Just(0_u64), 1 => any::<u64>()];
    let epoch = prop_oneof![4 => Just(1_u32), 1 => Just(2)];
    (node(), epoch, version, 0..2_usize).prop_map(|(node, epoch, version, noise)| {
        let problem = "ö".repeat(300 * noise);
        let result = |id| settings::key_result(InstanceId(id), epoch, version, &problem);
        settings::report_keys(node, INSTANCES.map(result).collect())
    })
}

fn onboard() -> impl Strategy<Value = Command> {
    let maker = prop::option::weighted(0.2, (1..4_u64).prop_map(AccessKeyId));
    (2..5_u64, 1..5_u64, maker).prop_map(|(id, key, maker)| {
        settings::onboard(id, |onboarding| {
            (onboarding.key, onboarding.made_with) = (AccessKeyId(key), maker)
        })
    })
}

fn logout() -> impl Strategy<Value = Command> {
    (1..5_u64, 0..4_u64, instant())
        .prop_map(|(key, id, expires_at)| fixture::end_session(AccessKeyId(key), id, expires_at))
}

pub fn command() -> impl Strategy<Value = Command> {
    let image = prop::sample::select(vec![1_u64, 1, 1, 2, 5]).prop_map(ImageId);
    let user_data = prop::option::of(Just(vec![8_u8; 5]));
    prop_oneof![
        8 => labels(),
        5 => update(),
        2 => (instance(), image, user_data)
            .prop_map(|(id, image, user_data)| settings::rebuild(id, image, user_data)),
        1 => revoke(),
        1 => Just(fixture::ssh_key(fixture::KEY, "alice", "AAAA")),
        1 => report(),
        1 => onboard(),
        1 => logout(),
    ]
}

/// Commands that seldom follow each other by chance.
pub fn sequence() -> impl Strategy<Value = Vec<Command>> {
    prop_oneof![
        2 => prop::sample::select(settings::lifetimes())
            .prop_map(|lifetime| {
                let end = vec![Command::SetLabels(lifetime.label), lifetime.remove];
                [lifetime.create, end].concat()
            }),
        1 => (revoke(), report(), report()).prop_map(|(a, b, c)| vec![a, b, c]),
        1 => (onboard(), logout(), logout()).prop_map(|(a, b, c)| vec![a, b, c]),
    ]
}

pub fn options() -> impl Strategy<Value = Option<LaunchOptions>> {
    let disk = prop::option::of(prop_oneof![9 => 500..4_000_u64, 1 => any::<u64>()]);
    let parts = (disk, prop::bool::weighted(0.3), prop::option::of(instant()));
    let parts = (parts, prop::option::of(any::<bool>()));
    let options = parts.prop_map(
        |((disk, protected, expires_at), public_address)| LaunchOptions {
            published_port: None,
            publishes_with_login: false,
            is_confined: false,
            disk: disk.map(Mib),
            protected,
            expires_at,
            public_address,
            devices: None,
            without_public_ipv6: false,
            behavior: None,
            restore_delay_s: None,
            start_priority: protected.then_some(1),
            awaits_lesson: public_address == Some(false) && protected,
            resumes_memory: false,
        },
    );
    prop::option::weighted(0.2, options)
}
