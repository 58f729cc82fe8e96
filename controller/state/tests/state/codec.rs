//! Stored encodings must stay readable and stable. `tests/golden/*.hex` holds each one, and
//! `UPDATE_EXPECT=1 cargo test` rewrites them. A changed line breaks upgrades unless `FORMAT` was
//! raised. Damaged bytes are refused without a panic.

use crate::fixture;
use std::collections::BTreeSet;
use std::path::Path;

use nube_state::cluster::hash_check::CheckStateHash;
use nube_state::cluster::join_token::{CreateJoinToken, Joined, RedeemJoinToken};
use nube_state::cluster::member::{NewMember, RegisterMembers, RemoveMember};
use nube_state::cluster::trust::Ceiling;
use nube_state::command::{InitCluster, LaunchInstances, NodeSeen, PowerAction, Tick};
use nube_state::compute::eviction::ReplaceInstance;
use nube_state::network::security_group::Protocol;
use nube_state::{
    Accelerator, AccessRole, CodecError, Command, Envelope, FORMAT, HostFailurePolicy, HostNeeds,
    InstanceState, Isolation, JoinRole, Kind, Outcome, Quota, Refusal, State, codec,
};
use nube_types::{
    AccessKeyId, AddressId, InstanceId, LoadBalancerId, Mib, NetworkId, NodeId, PlacementEpoch,
    SecurityGroupId, SubnetId,
};

use crate::fixture::{
    ALICE, IMAGE, KEY, OTHER, PROJECT, TestCluster, action, at_ms, groups, launch_one,
    networks as net, observed, request, routes, settings, storage,
};

const NODE: NodeId = NodeId(1);

/// One command of each kind: those listed here, and those that other tests record.
fn commands() -> Vec<(&'static str, Command)> {
    let recorded = fixture::recorded::all().into_iter();
    let recorded = recorded.map(|command| ("recorded", command));
    listed().into_iter().chain(recorded).collect()
}

fn listed() -> Vec<(&'static str, Command)> {
    let mut report = fixture::report(NODE, 3, 4, Vec::new());
    let mut seen = observed(InstanceId(5), InstanceState::Stopped, 6);
    (seen.reason, seen.found_dead, seen.reboot_count) = ("why".to_owned(), true, 2);
    (report.full, report.observed, report.unknown) = (true, vec![seen], vec!["tap".to_owned()]);
    let all = vec![
        fixture::init(),
        Command::Tick(Tick {
            seen: vec![NodeSeen {
                node: NODE,
                at: at_ms(9),
            }],
        }),
        fixture::ssh_key(KEY, "alice", "AAAA"),
        Command::DeleteSshKey(PROJECT, KEY),
        Command::RegisterImage(fixture::image(IMAGE, "debian")),
        Command::DeleteImage(PROJECT, IMAGE),
        fixture::node(NODE, 3),
        fixture::reachable(NODE, false, at_ms(9)),
        Command::SetNodeDrained(NODE, true),
        launch_one(InstanceId(5), NODE),
        action(InstanceId(5), PowerAction::Reboot, true),
        Command::ReportInstances(report),
        fixture::project(OTHER, "other", Some(Quota::DEFAULT)),
        Command::SetProjectQuota(OTHER, Quota::UNLIMITED),
        Command::DeleteProject(OTHER),
        fixture::principal(ALICE, "alice"),
        fixture::role(ALICE, Some(OTHER), Some(AccessRole::Member)),
        Command::DeletePrincipal(ALICE),
        fixture::access_key(
            AccessKeyId(1),
            ALICE,
            Some(OTHER),
            AccessRole::Viewer,
            Some(5),
        ),
        Command::DeleteAccessKey(AccessKeyId(1)),
        fixture::labels(NODE, &[("rack", "r2")], &["row"]),
        Command::CreateJoinToken(CreateJoinToken {
            hash: [8; 32],
            role: JoinRole::Agent,
            name: fixture::name("host-1"),
            ceiling: Ceiling {
                memory: Some(Mib(4_096)),
                isolation: Some(Isolation::None),
                ..Ceiling::default()
            },
        }),
        Command::RedeemJoinToken(RedeemJoinToken {
            hash: [8; 32],
            public_key_hash: [9; 32],
            address: Some("10.0.0.9:7000".to_owned()),
            node: NODE,
        }),
        Command::RegisterMembers(RegisterMembers {
            members: vec![NewMember {
                id: 1,
                address: "c1:7000".to_owned(),
                agent_address: Some("10.0.0.1:7000".to_owned()),
            }],
        }),
        Command::RemoveMember(RemoveMember {
            id: 1,
            voters: vec![1, 2, 3],
            silent: vec![3],
        }),
        fixture::launch_replaceable(InstanceId(5), NODE),
        needy(),
        fixture::fence(NODE, 3),
        Command::ReplaceInstance(ReplaceInstance {
            instance: InstanceId(5),
            from: NODE,
            epoch: PlacementEpoch(2),
            to: NodeId(2),
            explanation: Some(fixture::explanation(NodeId(2))),
        }),
        Command::CheckStateHash(CheckStateHash {
            index: 1_000,
            hash: [6; 32],
        }),
    ];
    let all = all.into_iter().chain(about_networks());
    let all = all.chain(fixture::billing::all()).chain(settings::all());
    let all = all.chain(groups::all()).chain(storage::all());
    let all = all.chain([Command::RegisterImage(storage::layered())]);
    let all = all.chain([fixture::end_session(AccessKeyId(1), 2, at_ms(1_234))]);
    let named = |command: Command| {
        let name = match &command {
            Command::InitCluster(_) => "init_cluster",
            Command::Tick(_) => "tick",
            Command::ImportSshKey(_) => "import_ssh_key",
            Command::DeleteSshKey(..) => "delete_ssh_key",
            Command::RegisterImage(_) => "register_image",
            Command::DeleteImage(..) => "delete_image",
            Command::RegisterNode(_) => "register_node",
            Command::SetNodeReachable(_) => "set_node_reachable",
            Command::SetNodeDrained(..) => "set_node_drained",
            Command::LaunchInstances(c) if c.options.is_some() => "launch_options",
            Command::LaunchInstances(c) if c.network.is_some() => "launch_in_network",
            Command::LaunchInstances(c) if c.needs != HostNeeds::default() => "launch_needs",
            Command::LaunchInstances(c) if c.on_host_failure == HostFailurePolicy::Replace => {
                "launch_replaceable"
            }
            Command::LaunchInstances(_) => "launch_instances",
            Command::ChangeInstance(_) => "change_instance",
            Command::ReportInstances(_) => "report_instances",
            Command::CreateProject(_) => "create_project",
            Command::SetProjectQuota(..) => "set_project_quota",
            Command::SetProjectIsolation(_) => "set_project_isolation",
            Command::DeleteProject(_) => "delete_project",
            Command::CreatePrincipal(_) => "create_principal",
            Command::SetRole(_) => "set_role",
            Command::DeletePrincipal(_) => "delete_principal",
            Command::CreateAccessKey(_) => "create_access_key",
            Command::DeleteAccessKey(_) => "delete_access_key",
            Command::ConfirmAccessKey(_) => "confirm_access_key",
            Command::SetNodeLabels(_) => "set_node_labels",
            Command::CreateJoinToken(_) => "create_join_token",
            Command::RedeemJoinToken(_) => "redeem_join_token",
            Command::RegisterMembers(_) => "register_members",
            Command::RemoveMember(_) => "remove_member",
            Command::FenceNode(_) => "fence_node",
            Command::ReplaceInstance(_) => "replace_instance",
            Command::CheckStateHash(_) => "check_state_hash",
            Command::CreateNetwork(_) => "create_network",
            Command::SetInternetGateway(..) => "set_internet_gateway",
            Command::DeleteNetwork(..) => "delete_network",
            Command::CreateSubnet(_) => "create_subnet",
            Command::DeleteSubnet(..) => "delete_subnet",
            Command::CreateSecurityGroup(_) => "create_security_group",
            Command::AddSecurityRule(_) => "add_security_rule",
            Command::RemoveSecurityRule(..) => "remove_security_rule",
            Command::SetInstanceSecurityGroups(..) => "set_instance_security_groups",
            Command::DeleteSecurityGroup(..) => "delete_security_group",
            Command::AddAddressPool(_) => "add_address_pool",
            Command::RemoveAddressPool(_) => "remove_address_pool",
            Command::AllocateAddress(_) => "allocate_address",
            Command::AssociateAddress(_) => "associate_address",
            Command::DisassociateAddress(..) => "disassociate_address",
            Command::ReleaseAddress(..) => "release_address",
            Command::CreateLoadBalancer(_) => "create_load_balancer",
            Command::SetTargetDraining(_) => "set_target_draining",
            Command::DeleteLoadBalancer(..) => "delete_load_balancer",
            Command::ReportTraffic(_) => "report_traffic",
            Command::ReportTargetHealth(_) => "report_target_health",
            Command::RemoveNode(_) => "remove_node",
            Command::CreateSnapshot(_) => "create_snapshot",
            Command::RestoreSnapshot(..) => "restore_snapshot",
            Command::DeleteSnapshot(..) => "delete_snapshot",
            Command::ResizeInstance(_) => "resize_instance",
            Command::NoteExec(_) => "note_exec",
            Command::SetLabels(_) => "set_labels",
            Command::UpdateInstance(_) => "update_instance",
            Command::RebuildInstance(_) => "rebuild_instance",
            Command::RevokeSshKey(_) => "revoke_ssh_key",
            Command::ReportKeys(_) => "report_keys",
            Command::OnboardProject(_) => "onboard_project",
            Command::CreateScalingGroup(_) => "create_scaling_group",
            Command::UpdateScalingGroup(_) => "update_scaling_group",
            Command::DeleteScalingGroup(..) => "delete_scaling_group",
            Command::StepScalingGroup(_) => "step_scaling_group",
            Command::AutoscaleGroup(_) => "autoscale_group",
            Command::EndSession(..) => "end_session",
            other if other.number() >= 96 => "storage",
            other if other.number() >= 62 => "billing",
            other => panic!("{other:?} has no name here"),
        };
        (name, command)
    };
    let routes = routes::scenario()
        .into_iter()
        .map(|command| ("routes", command));
    all.map(named).chain(routes).collect()
}

/// In order of command number, with their optional fields set.
fn about_networks() -> Vec<Command> {
    let instance = InstanceId(5);
    let mut balancer = net::balancer(60, "front");
    balancer.elastic_address = Some(AddressId(50));
    let from_all = net::from_range("::/0");
    let mut facts = fixture::facts(NODE, 3);
    facts.overlay_address = Some(0x0a00_0001);
    facts.overlay_key = Some([7; 32]);
    facts.overlay_key_next = Some([8; 32]);
    vec![
        Command::InitCluster(InitCluster {
            cluster_id: [7; 16],
            project: PROJECT,
            network: fixture::NETWORK,
            network_prices: true,
            defaults_of_0_4: false,
            defaults_of_0_5: false,
        }),
        Command::RegisterNode(facts),
        in_network(),
        net::network(20, "lab", net::range("10.9.0.0/24")),
        net::gateway(20, true),
        net::delete_network(20),
        net::subnet(20, 30, "far", net::range("172.16.0.0/28")),
        net::delete_subnet(30),
        net::group(40, "web"),
        net::add_rule(40, net::rule(1, Protocol::Tcp, (22, 80), from_all)),
        net::add_rule(40, net::rule(2, Protocol::Any, (0, 0), net::from_group(40))),
        net::remove_rule(40, 1),
        net::set_groups(instance, &[1, 40]),
        net::delete_group(40),
        Command::AddAddressPool(net::range("198.18.7.0/29")),
        Command::RemoveAddressPool(net::range("198.18.7.0/29")),
        net::address(50, "www"),
        net::associate(50, instance, true),
        net::disassociate(50),
        net::release(50),
        Command::CreateLoadBalancer(balancer),
        net::drain(60, instance, true),
        net::delete_balancer(60),
        net::traffic(NODE, vec![net::totals(instance, 2, u64::MAX, 7)]),
        net::health(NODE, vec![net::verdict(60, instance, 2, false)]),
        fixture::remove_node(NODE, true),
        fixture::snapshot(70, "before", instance),
        fixture::restore(70),
        fixture::delete_snapshot(70),
        Command::ConfirmAccessKey(AccessKeyId(1)),
        fixture::resize(instance, Some("n1.small"), Some(4_096)),
        fixture::exec(instance),
        fixture::isolation(OTHER, Isolation::Hardware, true),
    ]
}

fn in_network() -> Command {
    let new = fixture::new_instance(InstanceId(5), "web", NODE);
    Command::LaunchInstances(LaunchInstances {
        network: Some(NetworkId(20)),
        subnet: Some(SubnetId(30)),
        address: Some(0xac10_0007),
        security_groups: vec![SecurityGroupId(40)],
        ..fixture::launch(vec![new])
    })
}

/// A launch with placement constraints, whose preceding optional field keeps its default.
fn needy() -> Command {
    Command::LaunchInstances(LaunchInstances {
        needs: HostNeeds {
            zone: Some("a".to_owned()),
            accelerator: Some(Accelerator::Kvm),
            isolation: Some(Isolation::Hardware),
            pack: Some(true),
            cold: None,
        },
        ..fixture::launch(vec![fixture::new_instance(InstanceId(5), "web", NODE)])
    })
}

fn envelope(command: Command) -> Envelope {
    let actor = "operator/admin".to_owned();
    Envelope {
        source: Some("192.0.2.7".to_owned()),
        request: Some(request(1, 2)),
        at: at_ms(1_234),
        actor,
        command,
    }
}

/// A state with a row in every table.
fn full_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    for id in 1..=3 {
        cluster.now_ms += 1_000;
        cluster.apply(
            Some(request(7, 7 + u8::try_from(id).unwrap_or(0))),
            fixture::tick(),
        );
        cluster.done(launch_one(InstanceId(id), NODE));
        cluster.report(
            NODE,
            vec![observed(InstanceId(id), InstanceState::Running, 1)],
        );
    }
    cluster.now_ms += 90_500;
    cluster.done(fixture::snapshot(70, "before", InstanceId(3)));
    cluster.done(fixture::restore(70));
    cluster.done(fixture::resize(
        InstanceId(3),
        Some("n1.small"),
        Some(2_048),
    ));
    cluster.done(action(InstanceId(1), PowerAction::Stop, true));
    cluster.done(action(InstanceId(2), PowerAction::Delete, false));
    cluster.report(
        NODE,
        vec![observed(InstanceId(2), InstanceState::Deleted, 2)],
    );
    cluster.done(fixture::project(OTHER, "other", None));
    cluster.done(fixture::isolation(OTHER, Isolation::Hardware, true));
    cluster.done(fixture::principal(ALICE, "alice"));
    cluster.done(fixture::role(ALICE, Some(OTHER), Some(AccessRole::Admin)));
    let key = fixture::access_key(
        AccessKeyId(1),
        ALICE,
        Some(OTHER),
        AccessRole::Member,
        Some(60),
    );
    cluster.done(key);
    cluster.done(fixture::labels(NODE, &[("rack", "r2")], &[]));
    let mut explained = fixture::new_instance(InstanceId(4), "explained", NODE);
    explained.explanation = Some(fixture::explanation(NODE));
    cluster.done(Command::LaunchInstances(fixture::launch(vec![explained])));
    cluster.done(fixture::members(&[1, 2, 3]));
    cluster.done(fixture::join_token(1, JoinRole::Controller, "spare"));
    cluster.done(fixture::redeem(1, 1, Some("10.0.0.4:7000")));
    cluster.done(fixture::remove_member(1, &[1, 2, 3], &[]));
    let state = cluster.state;
    assert!(!state.projects.is_empty() && !state.principals.is_empty());
    assert!(!state.access_keys.is_empty() && !state.events.is_empty());
    assert!(!state.placements.is_empty() && !state.snapshots.is_empty());
    assert!(!state.join_tokens.is_empty() && state.members.len() == 4);
    let lengths = [
        state.ssh_keys.len(),
        state.images.len(),
        state.instance_types.len(),
    ];
    assert!(lengths.iter().all(|length| *length > 0) && !state.networks.is_empty());
    assert!(
        !state.released_addresses.is_empty()
            && !state.requests.is_empty()
            && !state.nodes.is_empty()
    );
    assert!(
        !state.instances.is_empty() && !state.usage.is_empty() && !state.transitions.is_empty()
    );
    state
}

/// A state in which hosts were lost.
fn lost_state() -> State {
    let other = NodeId(2);
    let mut cluster = TestCluster::with_nodes(&[NODE, other]);
    for id in 1..=2 {
        cluster.done(fixture::launch_replaceable(InstanceId(id), NODE));
    }
    cluster.done(needy());
    cluster.report(
        NODE,
        vec![observed(InstanceId(1), InstanceState::Running, 1)],
    );
    cluster.now_ms += 30_000;
    cluster.done(fixture::reachable(NODE, false, at_ms(5_000)));
    cluster.done(fixture::fence(NODE, 1));
    cluster.done(fixture::replace(InstanceId(1), NODE, 1, other));
    assert!(
        cluster.state.evictions.len() == 1 && cluster.state.nodes.iter().any(|node| node.fenced)
    );
    cluster.state
}

/// A state with a row in every network table.
fn networked_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    cluster.done(net::network(20, "lab", net::range("10.9.0.0/24")));
    cluster.done(net::subnet(20, 30, "far", net::range("172.16.0.0/28")));
    cluster.done(net::group(40, "web"));
    let from_all = net::from_range("::/0");
    cluster.done(net::add_rule(
        40,
        net::rule(1, Protocol::Tcp, (22, 80), from_all),
    ));
    cluster.done(net::add_rule(
        PROJECT.0,
        net::rule(9, Protocol::Icmp, (0, 0), net::from_group(40)),
    ));
    cluster.done(in_network());
    cluster.done(Command::AddAddressPool(net::range("198.18.7.0/29")));
    for (id, name) in [(50, "www"), (51, "spare"), (52, "front")] {
        cluster.done(net::address(id, name));
    }
    cluster.done(net::associate(50, InstanceId(5), false));
    let mut balancer = net::balancer(60, "front");
    (balancer.network, balancer.elastic_address) = (NetworkId(20), Some(AddressId(52)));
    cluster.done(Command::CreateLoadBalancer(balancer));
    cluster.done(net::drain(60, InstanceId(5), true));
    cluster.done(net::health(
        NODE,
        vec![net::verdict(60, InstanceId(5), 1, false)],
    ));
    cluster.done(net::traffic(
        NODE,
        vec![net::totals(InstanceId(5), 1, 9, 7)],
    ));
    cluster.done(net::release(51));
    cluster.done(net::gateway(20, false));
    let state = cluster.state;
    let lengths = [
        state.subnets.len(),
        state.security_groups.len(),
        state.address_pools.len(),
        state.addresses.len(),
        state.load_balancers.len(),
        state.target_health.len(),
        state.traffic_counters.len(),
        state.traffic_usage.len(),
    ];
    assert_eq!(lengths, [1, 2, 1, 2, 1, 1, 1, 1]);
    state
}

/// A state with a row in every billing table.
fn billed_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    let released = [
        fixture::raise_version(1),
        Command::AddAddressPool(net::range("198.18.7.0/29")),
        net::address(50, "www"),
        net::release(50),
    ];
    for command in released.into_iter().chain(fixture::billing::settings()) {
        cluster.done(command);
    }
    cluster.pass(10 * 86_400_000);
    for command in fixture::billing::closing() {
        cluster.done(command);
    }
    let state = cluster.state;
    let lengths = [
        state.price_versions.len(),
        state.books.len(),
        state.accounts.len(),
        state.invoices.len(),
        state.descriptions.len(),
        state.archives.len(),
        state.webhooks.len(),
        state.deliveries.len(),
    ];
    assert_eq!(lengths, [1, 1, 1, 1, 1, 2, 1, 2]);
    state
}

/// A state with labels, earlier labels, a revoked key, and a protected and an expiring instance.
fn edited_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    let (first, second) = (InstanceId(1), InstanceId(2));
    let result = settings::key_result(first, 1, at_ms(0).0 + 1, "why");
    for command in [
        settings::launch(first, |options| options.protected = true),
        settings::launch(second, |options| options.expires_at = Some(at_ms(9))),
        settings::relabel(Kind::Image, IMAGE.0, "db"),
        settings::relabel(Kind::Image, IMAGE.0, "ops"),
        settings::revoke(KEY, "AAAA"),
        settings::report_keys(NODE, vec![result]),
    ] {
        cluster.done(command);
    }
    let changes = cluster.instance(first).key_changes.as_ref();
    assert_eq!(changes.map(|changes| changes.revocations), Some(1));
    let state = cluster.state;
    let lengths = [
        state.labels.len(),
        state.past_labels.len(),
        state.revoked_keys.len(),
    ];
    assert_eq!(lengths, [1, 2, 1]);
    state
}

/// A state with a scaling group that has one member and is blocked by the quota.
fn grouped_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    let quota = Quota {
        instances: 1,
        ..Quota::UNLIMITED
    };
    cluster.done(Command::SetProjectQuota(PROJECT, quota));
    cluster.done(groups::create(2, |_| ()));
    for id in [1, 2] {
        cluster.done(groups::step(&groups::template(), &[(id, NODE.0)], false));
    }
    let state = cluster.state;
    assert!(
        state
            .scaling_groups
            .iter()
            .any(|group| group.obstacle.is_some())
    );
    assert_eq!(state.group_members.len(), 1);
    state
}

/// A state with a volume, a backup, its schedule, and a move that has switched.
fn stored_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[]);
    for command in storage::scenario() {
        if cluster.state.remnants.is_empty() {
            cluster.done(command);
        }
    }
    let state = cluster.state;
    let lengths = [
        state.volumes.len(),
        state.remnants.len(),
        state.backups.len(),
        state.backup_schedules.len(),
        state.operations.len(),
    ];
    assert_eq!(lengths, [1, 1, 1, 1, 3]);
    state
}

/// A state with a gateway, a route table, a network's own groups, an ephemeral address and an alias.
fn routed_state() -> State {
    let mut cluster = TestCluster::with_nodes(&[]);
    // Of a first subnet.
    let public = Command::SetSubnetPublicAddresses(PROJECT, SubnetId(fixture::NETWORK.0), true);
    for command in [routes::ground(), routes::building(), vec![public]].concat() {
        cluster.done(command);
    }
    let state = cluster.state;
    assert_eq!((state.gateways.len(), state.route_tables.len()), (1, 1));
    state
}

fn route_refusals() -> impl Iterator<Item = Refusal> {
    let kinds = [Kind::Gateway, Kind::RouteTable, Kind::RootDisk, Kind::Port];
    let blocked = kinds.map(|kind| Refusal::Blocked {
        kind,
        id: "web".to_owned(),
        why: "what".to_owned(),
    });
    let duplicate = Refusal::DuplicateRule("what".to_owned());
    blocked.into_iter().chain([duplicate])
}

fn site_refusals() -> impl Iterator<Item = Refusal> {
    let absent = [Kind::Site, Kind::Mail].map(|kind| Refusal::NotFound {
        kind,
        reference: "what".to_owned(),
    });
    let refused = Refusal::LoginRefused("what".to_owned());
    [Refusal::LinkInvalid, refused].into_iter().chain(absent)
}

fn storage_refusals() -> [Refusal; 3] {
    [Kind::Volume, Kind::Backup, Kind::Operation].map(|kind| Refusal::Conflict {
        kind,
        name: fixture::name("web"),
        why: "what".to_owned(),
    })
}

fn edit_refusals() -> [Refusal; 3] {
    [
        Refusal::Protected(fixture::name("web")),
        Refusal::LastKey(fixture::name("web")),
        Refusal::ResourceChanged {
            kind: Kind::Instance,
            asked: 4,
            changed: 5,
        },
    ]
}

fn billing_refusals() -> impl Iterator<Item = Refusal> {
    let limit = Refusal::SpendingLimit {
        project: "web".to_owned(),
        why: "what".to_owned(),
    };
    let absent = [Kind::Price, Kind::Invoice, Kind::Webhook].map(|kind| Refusal::NotFound {
        kind,
        reference: "what".to_owned(),
    });
    [limit].into_iter().chain(absent)
}

fn outcomes() -> Vec<Outcome> {
    let what = || "what".to_owned();
    let name = || fixture::name("web");
    let refusals = vec![
        Refusal::NotFound {
            kind: Kind::Instance,
            reference: what(),
        },
        Refusal::NameTaken {
            kind: Kind::Image,
            name: name(),
        },
        Refusal::DuplicateSshKey {
            name: name(),
            fingerprint: what(),
        },
        Refusal::RequestIdReused,
        Refusal::LimitReached {
            what: what(),
            limit: 4,
        },
        Refusal::StalePlacement {
            node: NODE,
            why: what(),
        },
        Refusal::InUse {
            kind: Kind::Node,
            name: name(),
            count: 2,
            users: None,
        },
        Refusal::WrongState {
            name: name(),
            state: what(),
            advice: what(),
        },
        Refusal::Invalid {
            field: what(),
            rule: what(),
        },
        Refusal::NoAddress,
        Refusal::Initialisation(what()),
        Refusal::IdTaken(what()),
        Refusal::QuotaExceeded {
            resource: what(),
            limit: 4,
            used: 3,
            asked: 2,
        },
        Refusal::RevisionChanged {
            asked: 4,
            changed: 5,
        },
        Refusal::NotEmpty {
            kind: Kind::Project,
            name: name(),
            what: what(),
            count: 2,
        },
        Refusal::RoleMissing {
            name: name(),
            role: what(),
        },
        Refusal::TokenRefused,
        Refusal::QuorumAtRisk(what()),
        Refusal::Fence {
            node: NODE,
            why: what(),
        },
        Refusal::NotFound {
            kind: Kind::Member,
            reference: what(),
        },
        Refusal::AddressInUse {
            address: what(),
            why: what(),
        },
        Refusal::NoElasticAddress,
        Refusal::NoRoom {
            name: name(),
            why: what(),
        },
        Refusal::SharesKernel {
            project: name(),
            min: what(),
        },
    ];
    let kinds = [
        Kind::Network,
        Kind::Subnet,
        Kind::SecurityGroup,
        Kind::SecurityRule,
        Kind::Address,
        Kind::AddressPool,
        Kind::LoadBalancer,
        Kind::Snapshot,
    ];
    let of_kind = |kind| Refusal::NotFound {
        kind,
        reference: what(),
    };
    let refusals = refusals.into_iter().chain(kinds.map(of_kind));
    let kept = vec![
        Outcome::Done,
        Outcome::Instances(vec![InstanceId(1), InstanceId(2)]),
        Outcome::SshKey(KEY),
        Outcome::Image(IMAGE),
        Outcome::Project(OTHER),
        Outcome::Principal(ALICE),
        Outcome::AccessKey(AccessKeyId(1)),
        Outcome::JoinToken(at_ms(600_000)),
        Outcome::Joined(Joined::Agent {
            node: NODE,
            name: name(),
            agent_epoch: 3,
        }),
        Outcome::Joined(Joined::Controller {
            member: 4,
            name: name(),
        }),
        Outcome::Network(NetworkId(20)),
        Outcome::Subnet(SubnetId(30)),
        Outcome::SecurityGroup(SecurityGroupId(40)),
        Outcome::Address(AddressId(50)),
        Outcome::LoadBalancer(LoadBalancerId(60)),
        Outcome::Made(70),
    ];
    kept.into_iter()
        .chain(refusals.chain(billing_refusals()).map(Outcome::Refused))
        .chain(edit_refusals().map(Outcome::Refused))
        .chain([Outcome::Refused(of_kind(Kind::ScalingGroup))])
        .chain(storage_refusals().map(Outcome::Refused))
        .chain(route_refusals().map(Outcome::Refused))
        .chain(site_refusals().map(Outcome::Refused))
        .collect()
}

fn golden(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    nube_golden::check(path, text);
}

fn with_hash(name: &str, bytes: &[u8]) -> String {
    format!(
        "{name} blake3={}\n{}\n",
        blake3::hash(bytes),
        hex::encode(bytes)
    )
}

#[test]
fn every_command_has_its_bytes() {
    let mut text = String::new();
    for (name, command) in listed() {
        let envelope = envelope(command);
        let bytes = codec::encode_envelope(&envelope);
        assert_eq!(codec::decode_envelope(&bytes).as_ref(), Ok(&envelope));
        text.push_str(&with_hash(name, &bytes));
    }
    golden("envelopes.hex", &text);
}

#[test]
fn every_outcome_has_its_bytes() {
    let mut text = String::new();
    for outcome in outcomes() {
        let bytes = codec::encode_outcome(&outcome);
        assert_eq!(codec::decode_outcome(&bytes).as_ref(), Ok(&outcome));
        // A field that is newer than the file adds no bytes while it is unset.
        let name = format!("{outcome:?}").replace(", users: None", "");
        text.push_str(&with_hash(&name, &bytes));
    }
    golden("outcomes.hex", &text);
}

#[test]
fn a_snapshot_has_its_bytes() {
    let state = full_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::state_hash(&read), codec::state_hash(&state));
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden("snapshot.hex", &(hash + &with_hash("snapshot", &bytes)));
}

#[test]
fn a_snapshot_with_lost_hosts_has_its_bytes() {
    let state = lost_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    assert_eq!(read.node_use(NODE), state.node_use(NODE));
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_lost.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
    // Evictions are part of the state hash.
    let mut forgetful = state.clone();
    forgetful.evictions = nube_state::Table::default();
    assert_ne!(codec::state_hash(&forgetful), codec::state_hash(&state));
}

#[test]
fn a_snapshot_with_networks_has_its_bytes() {
    let state = networked_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    assert_eq!(read.derived.network, state.derived.network);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_networks.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
    // Each of these tables is part of the state hash.
    let whole = codec::state_hash(&state);
    let without: [fn(&mut State); 8] = [
        |state| state.subnets = nube_state::Table::default(),
        |state| state.security_groups = nube_state::Table::default(),
        |state| state.address_pools = nube_state::Table::default(),
        |state| state.addresses = nube_state::Table::default(),
        |state| state.load_balancers = nube_state::Table::default(),
        |state| state.target_health = nube_state::Table::default(),
        |state| state.traffic_counters = nube_state::Table::default(),
        |state| state.traffic_usage = nube_state::Table::default(),
    ];
    for (number, forget) in without.into_iter().enumerate() {
        let mut forgetful = state.clone();
        forget(&mut forgetful);
        assert_ne!(codec::state_hash(&forgetful), whole, "table {number}");
    }
}

#[test]
fn a_snapshot_with_invoices_has_its_bytes() {
    let state = billed_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    assert_eq!(read.prices, state.prices);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_billing.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

#[test]
fn a_snapshot_with_edits_has_its_bytes() {
    let state = edited_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    assert_eq!(read.derived.expiring, state.derived.expiring);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_edits.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

#[test]
fn a_snapshot_with_a_scaling_group_has_its_bytes() {
    let state = grouped_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_groups.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

#[test]
fn a_snapshot_with_volumes_has_its_bytes() {
    let state = stored_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    assert_eq!(read.derived.storage, state.derived.storage);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_storage.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

#[test]
fn a_snapshot_with_restores_has_its_bytes() {
    let state = crate::storage::restore::recovered_state();
    let bytes = codec::encode_snapshot(&state);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_restores.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

#[test]
fn a_snapshot_with_problems_has_its_bytes() {
    let state = crate::upkeep::maintained_state();
    let bytes = codec::encode_snapshot(&state);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_upkeep.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

#[test]
fn a_snapshot_with_routes_has_its_bytes() {
    let state = routed_state();
    let bytes = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
    assert_eq!(read.derived.network, state.derived.network);
    let hash = format!("state {}\n", hex::encode(codec::state_hash(&state)));
    golden(
        "snapshot_routes.hex",
        &(hash + &with_hash("snapshot", &bytes)),
    );
}

/// A state has one encoding: tables are never written empty or out of order.
#[test]
fn only_tables_with_records_are_written_and_in_order() {
    let bytes = codec::encode_snapshot(&State::default());
    let no_tables = 0xa0;
    assert_eq!(bytes.last(), Some(&no_tables));
    let with_tables = |rest: &[u8]| [&bytes[..bytes.len() - 1], rest].concat();
    let empty = codec::decode_snapshot(&with_tables(&[0xa1, 0x01, 0x80]));
    assert!(matches!(empty, Err(CodecError::Malformed { .. })));
    let unknown = codec::decode_snapshot(&with_tables(&[0xa1, 0x18, 0xfe, 0x80]));
    assert_requires_newer(&unknown.expect_err("a table more"));
    let mut state = networked_state();
    state.subnets = nube_state::Table::default();
    let shorter = codec::encode_snapshot(&state);
    let read = codec::decode_snapshot(&shorter).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), shorter);
}

#[test]
fn an_empty_state_is_a_snapshot_too() {
    let bytes = codec::encode_snapshot(&State::default());
    let read = codec::decode_snapshot(&bytes).expect("own bytes");
    assert_eq!(codec::encode_snapshot(&read), bytes);
}

#[test]
fn other_formats_are_refused() {
    let entry = codec::encode_envelope(&envelope(fixture::tick()));
    let snapshot = codec::encode_snapshot(&full_state());
    let outcome = codec::encode_outcome(&Outcome::Done);
    for found in (0..=u8::MAX).filter(|format| *format != FORMAT) {
        let other = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            bytes[0] = found;
            bytes
        };
        let refused = CodecError::Format { found };
        assert_eq!(
            codec::decode_envelope(&other(&entry)).err(),
            Some(refused.clone())
        );
        assert_eq!(
            codec::decode_outcome(&other(&outcome)).err(),
            Some(refused.clone())
        );
        assert_eq!(
            codec::decode_snapshot(&other(&snapshot)).err(),
            Some(refused)
        );
    }
    let empty = Some(CodecError::Format { found: 0 });
    assert_eq!(codec::decode_envelope(&[]).err(), empty);
    assert_eq!(codec::decode_snapshot(&[]).err(), empty);
}

fn left_over(what: &'static str) -> CodecError {
    let cause = "bytes are left over".to_owned();
    CodecError::Malformed { what, cause }
}

#[test]
fn cut_or_longer_bytes_are_refused() {
    for (name, command) in commands() {
        let mut bytes = codec::encode_envelope(&envelope(command));
        for length in 0..bytes.len() {
            assert!(
                codec::decode_envelope(&bytes[..length]).is_err(),
                "{name} cut at {length}"
            );
        }
        bytes.push(0);
        assert_eq!(
            codec::decode_envelope(&bytes).err(),
            Some(left_over("command")),
            "{name} with a byte more"
        );
    }
    for state in [full_state(), lost_state(), networked_state()] {
        let mut bytes = codec::encode_snapshot(&state);
        for length in 0..bytes.len() {
            assert!(
                codec::decode_snapshot(&bytes[..length]).is_err(),
                "snapshot cut at {length}"
            );
        }
        bytes.push(0);
        let error = codec::decode_snapshot(&bytes).expect_err("a byte more");
        assert!(
            error.to_string().contains("after the last table"),
            "{error}"
        );
    }
    let mut bytes = codec::encode_outcome(&Outcome::Done);
    bytes.push(0);
    assert_eq!(
        codec::decode_outcome(&bytes).err(),
        Some(left_over("outcome"))
    );
}

/// Copies of the bytes with one bit flipped or one byte inverted, at every position.
fn damaged(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
    let masks = (0..8).map(|bit| 1_u8 << bit).chain([0xff]);
    let with = |position: usize, mask: u8| {
        let mut bytes = bytes.to_vec();
        bytes[position] ^= mask;
        bytes
    };
    (0..bytes.len()).flat_map(move |position| {
        masks
            .clone()
            .map(move |mask| with(position, mask))
            .collect::<Vec<_>>()
    })
}

#[test]
fn damaged_entries_are_refused_or_are_other_entries_but_never_a_panic() {
    for (name, command) in commands() {
        let whole = envelope(command);
        for bytes in damaged(&codec::encode_envelope(&whole)) {
            if let Ok(read) = codec::decode_envelope(&bytes) {
                assert_ne!(read, whole, "{name} has two encodings");
            }
        }
    }
}

#[test]
#[ignore = "CI"]
fn damaged_snapshots_never_panic() {
    for state in [
        full_state(),
        lost_state(),
        networked_state(),
        billed_state(),
        edited_state(),
        grouped_state(),
        stored_state(),
        routed_state(),
        crate::storage::restore::recovered_state(),
    ] {
        no_damage_panics(&state);
    }
}

fn no_damage_panics(state: &State) {
    let identity = |state: &State| (state.index, codec::replica_hash(state));
    let intact = identity(state);
    for bytes in damaged(&codec::encode_snapshot(state)) {
        if let Ok(read) = codec::decode_snapshot(&bytes)
            && identity(&read) == intact
        {
            let is_canonical = codec::encode_snapshot(&read) == bytes;
            assert!(!is_canonical, "the replicas' hash misses a change");
        }
    }
}

#[test]
fn the_state_hash_omits_the_cluster_identity() {
    let (mut state, hash) = (full_state(), codec::state_hash(&full_state()));
    state.cluster.as_mut().expect("initialised").id = [0xee; 16];
    state.members = nube_state::Table::default();
    state.join_tokens = nube_state::Table::default();
    assert_eq!(codec::state_hash(&state), hash, "a restored cluster");
    state.cluster.as_mut().expect("initialised").created_at.0 += 1;
    assert_ne!(codec::state_hash(&state), hash, "another history");
}

#[test]
fn rows_are_bound_to_their_keys_and_to_singletons() {
    for state in [
        full_state(),
        lost_state(),
        networked_state(),
        billed_state(),
        edited_state(),
        grouped_state(),
        stored_state(),
        routed_state(),
        crate::storage::restore::recovered_state(),
    ] {
        rows_are_bound(&state);
    }
}

fn rows_are_bound(state: &State) {
    let mut rows: Vec<_> = codec::rows(state).collect();
    let error = codec::decode_rows(rows.clone().into_iter()).expect_err("only tables");
    assert!(error.to_string().contains("no singletons"), "{error}");
    rows.push((codec::META_KEY.to_vec(), codec::encode_meta(state)));
    let read = codec::decode_rows(rows.clone().into_iter()).expect("own rows");
    assert_eq!(codec::encode_snapshot(&read), codec::encode_snapshot(state));

    let mut misdirected = rows.clone();
    let (first, second) = (misdirected[0].0.clone(), misdirected[1].0.clone());
    (misdirected[0].0, misdirected[1].0) = (second, first);
    let error = codec::decode_rows(misdirected.into_iter()).expect_err("swapped keys");
    assert!(error.to_string().contains("malformed store row"), "{error}");

    let mut longer = rows.clone();
    longer[0].1.push(0);
    assert_eq!(
        codec::decode_rows(longer.into_iter()).err(),
        Some(left_over("store row"))
    );

    rows.push((vec![99, 1], vec![0]));
    let error = codec::decode_rows(rows.into_iter()).expect_err("a newer version");
    assert!(
        error.to_string().contains("table 99 is not known"),
        "{error}"
    );
}

#[test]
fn a_field_of_a_newer_version_stops_the_reader() {
    // A tick with an extra field, as a newer version would write it. CBOR decoders skip unknown
    // fields, and replicas must not.
    let mut tick = envelope(fixture::tick());
    tick.source = None;
    let bytes = codec::encode_envelope(&tick);
    let tick_of_one_field = [0x81, 0x80];
    assert!(
        bytes.ends_with(&tick_of_one_field),
        "{}",
        hex::encode(&bytes)
    );
    let mut newer = bytes[..bytes.len() - 2].to_vec();
    newer.extend([0x82, 0x80, 0x05]);
    let refused = codec::decode_envelope(&newer).expect_err("a field more");
    assert!(matches!(refused, CodecError::Newer { .. }), "{refused:?}");
    assert_requires_newer(&refused);
}

/// A8: the error must state that a newer version is needed.
fn assert_requires_newer(error: &CodecError) {
    let text = error.to_string();
    assert!(text.contains(env!("CARGO_PKG_VERSION")), "{text}");
    assert!(text.contains("newer"), "{text}");
}

#[test]
fn every_command_is_decoded_in_a_quarter_of_a_threads_stack() {
    let encode = |(_, command)| codec::encode_envelope(&envelope(command));
    let entries = Vec::from_iter(commands().into_iter().map(encode));
    let decode_all = move || {
        entries
            .iter()
            .all(|bytes| codec::decode_envelope(bytes).is_ok())
    };
    let thread = std::thread::Builder::new().stack_size(512 << 10);
    let decoding = thread.spawn(decode_all).expect("a thread");
    assert!(decoding.join().expect("no panic"));
}

#[test]
fn a_command_of_a_newer_version_stops_the_reader_by_its_number() {
    let number = |(_, command): (_, Command)| {
        let mut bytes = Vec::new();
        minicbor::encode(&command, &mut bytes).expect("encodes");
        let mut decoder = minicbor::Decoder::new(&bytes);
        decoder.array().expect("a command");
        decoder.u64().expect("its number")
    };
    let numbers: BTreeSet<u64> = commands().into_iter().map(number).collect();
    assert_eq!(numbers, (0..=codec::COMMAND_MAX).collect(), "one of each");
    let mut tick = envelope(fixture::tick());
    tick.source = None;
    let bytes = codec::encode_envelope(&tick);
    let tick_is_number_one = [0x82, 0x01, 0x81, 0x81, 0x80];
    assert!(
        bytes.ends_with(&tick_is_number_one),
        "{}",
        hex::encode(&bytes)
    );
    for number in [
        u8::try_from(codec::COMMAND_MAX + 1).expect("small"),
        250,
        u8::MAX,
    ] {
        let mut other = bytes[..bytes.len() - tick_is_number_one.len()].to_vec();
        other.extend([0x82, 0x18, number, 0x81, 0x80]);
        let refused = codec::decode_envelope(&other).expect_err("an unknown command");
        assert!(matches!(refused, CodecError::Newer { .. }), "{refused:?}");
        assert_requires_newer(&refused);
        assert!(refused.to_string().contains(&format!("command {number} ")));
    }
}

#[test]
fn a_snapshot_of_a_newer_version_stops_the_reader() {
    let bytes = codec::encode_snapshot(&State::default());
    let mut longer = bytes.clone();
    longer.push(0x80);
    assert_requires_newer(&codec::decode_snapshot(&longer).expect_err("something more"));
    // An extra singleton: the array of eight becomes one of nine.
    let eight = bytes
        .iter()
        .position(|byte| *byte == 0x88)
        .expect("singletons");
    let meta_ends = bytes.len() - 1;
    let mut wider = bytes.clone();
    wider[eight] = 0x89;
    wider.insert(meta_ends, 0x05);
    assert_requires_newer(&codec::decode_snapshot(&wider).expect_err("a singleton more"));
    let mut other = bytes;
    other[0] = FORMAT + 1;
    assert_requires_newer(&codec::decode_snapshot(&other).expect_err("a format more"));
}
