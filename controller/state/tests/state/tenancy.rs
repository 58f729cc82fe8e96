//! Tenancy: projects and quotas, principals and roles, access keys, and audit records.

use crate::fixture;
use nube_state::command::{CreateAccessKey, PowerAction};
use nube_state::identity::{access_key, project};
use nube_state::{
    AccessRole, Command, DiskFormat, InstanceState, Isolation, Outcome, Quota, Refusal, codec,
};
use nube_types::{AccessKeyId, ImageId, InstanceId, NodeId, PrincipalId};

use crate::fixture::{ALICE, OTHER, PROJECT, TestCluster, launch, new_instance, request};

const NODE: NodeId = NodeId(1);

fn ten_instances() -> Quota {
    Quota {
        instances: 10,
        ..Quota::UNLIMITED
    }
}

fn refusal(outcome: Outcome) -> Refusal {
    match outcome {
        Outcome::Refused(refusal) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

fn launch_as(id: u64) -> Command {
    let new = new_instance(InstanceId(id), &format!("vm-{id}"), NODE);
    let mut command = launch(vec![new]);
    command.instance_type = "n1.nano".to_owned();
    Command::LaunchInstances(command)
}

/// A node with more capacity than any quota here.
fn roomy() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[]);
    let mut facts = fixture::facts(NODE, 1);
    (facts.vcpus, facts.memory.0, facts.disk.0) = (64, 1 << 20, 1 << 24);
    cluster.done(Command::RegisterNode(facts));
    cluster
}

fn with_type(cluster: &TestCluster) -> String {
    let types = cluster.state.instance_types.iter();
    let smallest = types.filter(|t| !t.for_containers).min_by_key(|t| t.memory);
    smallest.expect("there are types").name.clone()
}

#[test]
fn the_quota_admits_exactly_its_limit() {
    let mut cluster = roomy();
    cluster.done(Command::SetProjectQuota(PROJECT, ten_instances()));
    let size = with_type(&cluster);
    let mut made = 0;
    for id in 1..=100 {
        let Command::LaunchInstances(mut command) = launch_as(id) else {
            unreachable!("it is a launch");
        };
        command.instance_type.clone_from(&size);
        match cluster.apply(None, Command::LaunchInstances(command)) {
            Outcome::Instances(_) => made += 1,
            other => assert!(
                matches!(
                    refusal(other.clone()),
                    Refusal::QuotaExceeded {
                        limit: 10,
                        used: 10,
                        asked: 1,
                        ..
                    }
                ),
                "{other:?}"
            ),
        }
    }
    assert_eq!(made, 10);
    // The quota is released when the delete finishes.
    cluster.done(fixture::action(InstanceId(1), PowerAction::Delete, false));
    assert_eq!(cluster.state.project_use(PROJECT).instances, 10);
    let gone = fixture::observed(InstanceId(1), InstanceState::Deleted, 2);
    cluster.report(NODE, vec![gone]);
    assert_eq!(cluster.state.project_use(PROJECT).instances, 9);
}

#[test]
fn a_lowered_quota_takes_nothing_away_and_lets_nothing_in() {
    let mut cluster = roomy();
    let size = with_type(&cluster);
    let place = |cluster: &mut TestCluster, id: u64| {
        let new = new_instance(InstanceId(id), &format!("vm-{id}"), NODE);
        let mut command = launch(vec![new]);
        command.instance_type.clone_from(&size);
        cluster.apply(None, Command::LaunchInstances(command))
    };
    place(&mut cluster, 1);
    place(&mut cluster, 2);
    let one = Quota {
        vcpus: 1,
        ..Quota::UNLIMITED
    };
    cluster.done(Command::SetProjectQuota(PROJECT, one));
    assert!(cluster.state.instances.len() == 2);
    let refused = refusal(place(&mut cluster, 3));
    assert!(matches!(refused, Refusal::QuotaExceeded { ref resource, .. } if resource == "vcpus"));
}

#[test]
fn a_project_and_the_cluster_can_refuse_what_shares_its_host_s_kernel() {
    let mut cluster = roomy();
    let mut image = fixture::image(ImageId(9), "box");
    image.disk_format = DiskFormat::Rootfs;
    cluster.done(Command::RegisterImage(image));
    let mut count = 0;
    let mut place = |cluster: &mut TestCluster, size: &str, image: ImageId| {
        count += 1;
        let new = new_instance(InstanceId(count), &format!("vm-{count}"), NODE);
        let mut command = launch(vec![new]);
        (command.instance_type, command.image) = (size.to_owned(), image);
        cluster.apply(None, Command::LaunchInstances(command))
    };
    let (container, machine) = (("c1.micro", ImageId(9)), ("n1.micro", fixture::IMAGE));
    for (binding, min) in [(false, Isolation::Hardware), (true, Isolation::Hardware)] {
        assert!(matches!(
            place(&mut cluster, container.0, container.1),
            Outcome::Instances(_)
        ));
        cluster.done(fixture::isolation(PROJECT, min, binding));
        let refused = refusal(place(&mut cluster, container.0, container.1));
        assert!(matches!(refused, Refusal::SharesKernel { .. }));
        // This host only emulates VMs.
        let refused = refusal(place(&mut cluster, machine.0, machine.1));
        assert!(matches!(refused, Refusal::StalePlacement { .. }));
        // Clearing one minimum does not clear the other.
        cluster.done(fixture::isolation(PROJECT, Isolation::None, !binding));
        refusal(place(&mut cluster, container.0, container.1));
        cluster.done(fixture::isolation(PROJECT, Isolation::None, binding));
    }
    cluster.done(fixture::isolation(PROJECT, Isolation::SharedKernel, false));
    assert!(matches!(
        place(&mut cluster, container.0, container.1),
        Outcome::Instances(_)
    ));
    refusal(place(&mut cluster, machine.0, machine.1));
}

#[test]
fn keys_and_images_are_counted_too() {
    let mut cluster = TestCluster::with_nodes(&[]);
    let none = Quota {
        ssh_keys: 1,
        images: 1,
        ..Quota::UNLIMITED
    };
    cluster.done(Command::SetProjectQuota(PROJECT, none));
    let key = fixture::ssh_key(nube_types::SshKeyId(9), "second", "CCCC");
    assert!(matches!(
        refusal(cluster.apply(None, key)),
        Refusal::QuotaExceeded { .. }
    ));
    let image = fixture::image(nube_types::ImageId(9), "second");
    let image = cluster.apply(None, Command::RegisterImage(image));
    assert!(matches!(refusal(image), Refusal::QuotaExceeded { .. }));
}

#[test]
fn a_project_ends_only_when_it_is_empty_and_takes_its_roles_and_keys_along() {
    let mut cluster = roomy();
    cluster.done(fixture::project(OTHER, "other", None));
    assert!(matches!(
        refusal(cluster.apply(
            None,
            fixture::project(nube_types::ProjectId(3), "other", None)
        )),
        Refusal::NameTaken { .. }
    ));
    cluster.done(fixture::principal(ALICE, "alice"));
    cluster.done(fixture::role(ALICE, Some(OTHER), Some(AccessRole::Admin)));
    let key = AccessKeyId(1);
    cluster.done(fixture::access_key(
        key,
        ALICE,
        Some(OTHER),
        AccessRole::Member,
        None,
    ));
    assert!(matches!(
        refusal(cluster.apply(None, Command::DeleteProject(PROJECT))),
        Refusal::Invalid { .. }
    ));
    let mut image = fixture::image(nube_types::ImageId(7), "theirs");
    image.project = OTHER;
    cluster.done(Command::RegisterImage(image));
    assert!(matches!(
        refusal(cluster.apply(None, Command::DeleteProject(OTHER))),
        Refusal::NotEmpty { count: 1, .. }
    ));
    cluster.done(Command::DeleteImage(OTHER, nube_types::ImageId(7)));
    cluster.done(Command::DeleteProject(OTHER));
    assert!(project::by_name(&cluster.state, &fixture::name("other")).is_none());
    assert!(cluster.state.access_keys.is_empty());
    let alice = cluster.state.principals.get(&ALICE).expect("she stays");
    assert!(alice.roles.is_empty());
    let numbers: Vec<u32> = cluster.state.networks.iter().map(|n| n.number).collect();
    assert_eq!(numbers, [1]);
    cluster.done(fixture::project(OTHER, "again", None));
    let number = cluster.state.networks.get(&nube_types::NetworkId(2));
    assert_eq!(
        number.expect("its network").number,
        3,
        "numbers are not reused"
    );
}

#[test]
fn a_key_never_does_more_than_its_principal() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.done(fixture::project(OTHER, "other", None));
    cluster.done(fixture::principal(ALICE, "alice"));
    let key = |role| fixture::access_key(AccessKeyId(1), ALICE, Some(OTHER), role, Some(60_000));
    let refused = refusal(cluster.apply(None, key(AccessRole::Viewer)));
    assert!(matches!(refused, Refusal::RoleMissing { .. }));
    cluster.done(fixture::role(ALICE, Some(OTHER), Some(AccessRole::Member)));
    assert!(matches!(
        refusal(cluster.apply(None, key(AccessRole::Admin))),
        Refusal::RoleMissing { .. }
    ));
    cluster.done(key(AccessRole::Member));
    let permissions = |cluster: &TestCluster| {
        let key = cluster.state.access_keys.get(&AccessKeyId(1));
        access_key::permissions(&cluster.state, key.expect("it is kept"))
    };
    assert_eq!(permissions(&cluster), Some(AccessRole::Member));
    // Lowering the principal's role limits its keys at once.
    cluster.done(fixture::role(ALICE, Some(OTHER), Some(AccessRole::Viewer)));
    assert_eq!(permissions(&cluster), Some(AccessRole::Viewer));
    cluster.done(fixture::role(ALICE, Some(OTHER), None));
    assert_eq!(permissions(&cluster), None);
    // A cluster admin is an admin everywhere, but the key's role still limits it.
    cluster.done(fixture::role(ALICE, None, Some(AccessRole::Admin)));
    assert_eq!(permissions(&cluster), Some(AccessRole::Member));
    cluster.pass(60_000);
    assert_eq!(permissions(&cluster), None, "it has expired");
}

/// Otherwise a restore would reactivate a key that was deleted after the backup.
#[test]
fn restored_keys_are_suspended_until_confirmed() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.done(fixture::principal(ALICE, "alice"));
    cluster.done(fixture::role(ALICE, None, Some(AccessRole::Operator)));
    let key = |id| fixture::access_key(AccessKeyId(id), ALICE, None, AccessRole::Operator, None);
    cluster.done(key(1));
    cluster.done(key(2));
    let before = codec::state_hash(&cluster.state);
    let identity = cluster.state.cluster.as_mut().expect("initialised");
    identity.restored_at = Some(cluster.state.index);
    assert_eq!(
        codec::state_hash(&cluster.state),
        before,
        "the hash is unchanged"
    );
    let permissions = |cluster: &TestCluster, id| {
        let key = cluster.state.access_keys.get(&AccessKeyId(id));
        access_key::permissions(&cluster.state, key.expect("it is kept"))
    };
    assert_eq!(
        (permissions(&cluster, 1), permissions(&cluster, 2)),
        (None, None)
    );
    cluster.done(Command::ConfirmAccessKey(AccessKeyId(1)));
    cluster.done(key(3));
    assert_eq!(permissions(&cluster, 1), Some(AccessRole::Operator));
    assert_eq!(permissions(&cluster, 2), None);
    assert_eq!(
        permissions(&cluster, 3),
        Some(AccessRole::Operator),
        "a new one"
    );
}

#[test]
fn roles_are_valid_only_in_their_scopes() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.done(fixture::principal(ALICE, "alice"));
    for (place, role) in [
        (None, AccessRole::Viewer),
        (None, AccessRole::Member),
        (Some(PROJECT), AccessRole::Operator),
    ] {
        let refused = refusal(cluster.apply(None, fixture::role(ALICE, place, Some(role))));
        assert!(matches!(refused, Refusal::Invalid { .. }), "{refused:?}");
    }
    let nobody = fixture::role(PrincipalId(9), None, Some(AccessRole::Admin));
    assert!(matches!(
        refusal(cluster.apply(None, nobody)),
        Refusal::NotFound { .. }
    ));
}

#[test]
fn a_preview_holds_until_something_it_rests_on_changes() {
    let mut cluster = roomy();
    let size = with_type(&cluster);
    let seen = cluster.state.index;
    let ask = |id: u64, revision| {
        let new = new_instance(InstanceId(id), &format!("vm-{id}"), NODE);
        let mut command = launch(vec![new]);
        command.instance_type.clone_from(&size);
        command.if_revision = Some(revision);
        Command::LaunchInstances(command)
    };
    cluster.pass(5_000);
    cluster.done(ask(1, seen));
    let refused = refusal(cluster.apply(None, ask(2, seen)));
    assert!(
        matches!(refused, Refusal::RevisionChanged { .. }),
        "{refused:?}"
    );
    let seen = cluster.state.index;
    cluster.done(Command::SetNodeDrained(NODE, true));
    cluster.done(Command::SetNodeDrained(NODE, false));
    assert!(matches!(
        refusal(cluster.apply(None, ask(3, seen))),
        Refusal::RevisionChanged { .. }
    ));
}

#[test]
fn events_record_actor_and_reason_in_order() {
    let mut cluster = roomy();
    let size = with_type(&cluster);
    let new = new_instance(InstanceId(1), "web", NODE);
    let mut command = launch(vec![new]);
    command.instance_type = size;
    cluster.apply(Some(request(1, 1)), Command::LaunchInstances(command));
    let mut failed = fixture::observed(InstanceId(1), InstanceState::Failed, 1);
    failed.reason = "no disk".to_owned();
    cluster.report(NODE, vec![failed]);
    cluster.apply(Some(request(2, 1)), fixture::exec(InstanceId(1)));
    let told: Vec<String> = cluster
        .state
        .events
        .iter()
        .filter(|event| event.name == "web")
        .map(|event| format!("{} {} {}", event.actor, event.action, event.detail))
        .collect();
    assert_eq!(told.len(), 4, "{told:?}");
    assert!(
        told[0].starts_with("operator/admin instance.launch 1 ×"),
        "{told:?}"
    );
    assert_eq!(told[1], "operator/admin instance.state placed on n1");
    assert!(told[2].ends_with("pending → failed: no disk"), "{told:?}");
    assert_eq!(told[3], "operator/admin instance.exec sh");
    assert!(matches!(
        refusal(cluster.apply(Some(request(3, 1)), fixture::exec(InstanceId(9)))),
        Refusal::NotFound { .. }
    ));
}

#[test]
fn a_projects_instances_are_read_from_any_id_on_and_no_other_projects() {
    let mut cluster = roomy();
    cluster.done(fixture::project(OTHER, "other", None));
    for id in [5, 1, 3, u64::MAX] {
        let new = new_instance(InstanceId(id), &format!("vm-{}", id % 9), NODE);
        cluster.done(Command::LaunchInstances(launch(vec![new])));
    }
    let ids = |project, after: Option<u64>| -> Vec<u64> {
        let of = cluster.state.instances_of(project, after.map(InstanceId));
        of.map(|instance| instance.id.0).collect()
    };
    assert_eq!(ids(PROJECT, None), [1, 3, 5, u64::MAX]);
    assert_eq!(ids(PROJECT, Some(3)), [5, u64::MAX]);
    assert_eq!(ids(PROJECT, Some(u64::MAX)), [] as [u64; 0]);
    assert_eq!(ids(OTHER, None), [] as [u64; 0]);
}

#[test]
fn a_key_ends_with_the_one_it_was_made_with_and_no_later() {
    let mut cluster = TestCluster::with_nodes(&[]);
    let alice = PrincipalId(1);
    cluster.done(fixture::principal(alice, "alice"));
    cluster.done(fixture::role(
        alice,
        Some(PROJECT),
        Some(AccessRole::Member),
    ));
    let key = |id: u64, ttl_ms, made_with: Option<u64>| {
        let place = Some(PROJECT);
        let id = AccessKeyId(id);
        match fixture::access_key(id, alice, place, AccessRole::Viewer, ttl_ms) {
            Command::CreateAccessKey(command) => Command::CreateAccessKey(CreateAccessKey {
                made_with: made_with.map(AccessKeyId),
                ..command
            }),
            other => other,
        }
    };
    let end = |cluster: &TestCluster, id| {
        let key = cluster.state.access_keys.get(&AccessKeyId(id));
        key.expect("it is there").expires_at
    };
    cluster.done(key(1, Some(60_000), None));
    cluster.done(key(2, None, Some(1)));
    cluster.done(key(3, Some(90_000), Some(2)));
    cluster.done(key(4, Some(1_000), Some(2)));
    cluster.done(key(5, None, None));
    assert_eq!(end(&cluster, 2), end(&cluster, 1));
    assert_eq!(end(&cluster, 3), end(&cluster, 1));
    assert!(end(&cluster, 4) < end(&cluster, 1));
    cluster.done(Command::DeleteAccessKey(AccessKeyId(1)));
    let left: Vec<u64> = cluster
        .state
        .access_keys
        .iter()
        .map(|key| key.id.0)
        .collect();
    assert_eq!(left, [5]);
    let orphan = refusal(cluster.apply(None, key(6, None, Some(1))));
    assert!(matches!(orphan, Refusal::NotFound { .. }), "{orphan:?}");
}
