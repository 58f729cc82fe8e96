//! Random histories of one cluster: owners that change and repeat their requests, agents that lie,
//! lag and restart, and a leader whose clock jumps. All invariants hold after every entry. At the
//! end, two replicas, a snapshot from the middle, the store's rows and the bill all agree.

#![expect(
    clippy::disallowed_methods,
    reason = "the number of cases is asked for"
)]

mod closure;
mod groups;
mod memory;
mod networks;
mod room;
mod routes;
mod settings;
mod storage;

use crate::fixture;
use std::collections::BTreeMap;

use nube_billing::{UsageInterval, verify};
use nube_state::billing::budget::Action;
use nube_state::cluster::ca;
use nube_state::cluster::hash_check::CheckStateHash;
use nube_state::cluster::{clock, operation};
use nube_state::command::{Command, Envelope, NewInstance, Observed, PowerAction};
use nube_state::storage::image::DeleteImageVersions;
use nube_state::storage::restore::recovery;
use nube_state::{
    AccessRole, HostFailurePolicy, InstanceStage, InstanceState, Isolation, JoinRole, Network,
    Outcome, Quota, State, apply, codec, invariant,
};
use nube_types::limits::STOPPING_DEADLINE_MS;
use nube_types::{
    AccessKeyId, ImageId, InstanceId, Labels, Mib, Nanos, NodeId, PlacementEpoch, PrincipalId,
    ProjectId, SshKeyId, TimestampMs,
};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use crate::fixture::{BEGIN_MS, IMAGE, KEY, NETWORK, TestCluster, billing};

// Few of each, so that commands collide.
const NODES: std::ops::Range<u64> = 1..3;
const INSTANCES: std::ops::Range<u64> = 1..9;

fn node() -> impl Strategy<Value = NodeId> {
    NODES.prop_map(NodeId)
}

fn instance() -> impl Strategy<Value = InstanceId> {
    INSTANCES.prop_map(InstanceId)
}

/// Mostly near the start of the scenario, sometimes an extreme value.
fn instant() -> impl Strategy<Value = TimestampMs> {
    prop_oneof![
        8 => (0..4_000_000_u64).prop_map(|ms| TimestampMs(BEGIN_MS + ms)),
        1 => Just(TimestampMs(0)),
        1 => Just(TimestampMs(u64::MAX)),
    ]
}

fn state() -> impl Strategy<Value = InstanceState> {
    prop_oneof![
        1 => Just(InstanceState::Pending),
        2 => Just(InstanceState::Starting),
        6 => Just(InstanceState::Running),
        1 => Just(InstanceState::Stopping),
        3 => Just(InstanceState::Stopped),
        1 => Just(InstanceState::Deleting),
        3 => Just(InstanceState::Deleted),
        2 => Just(InstanceState::Failed),
    ]
}

fn observed() -> impl Strategy<Value = Observed> {
    let applied = prop_oneof![4 => 0..6_u64, 5 => Just(99), 1 => Just(u64::MAX)];
    let epoch = prop_oneof![9 => Just(1_u32), 3 => Just(2), 1 => Just(3)];
    let parts = (
        instance(),
        state(),
        applied,
        epoch,
        prop::bool::weighted(0.2),
        any::<u64>(),
        prop_oneof![3 => Just(InstanceStage::Boot), 1 => Just(InstanceStage::Paused)],
    );
    parts.prop_map(
        |(instance, state, applied_generation, epoch, found_dead, reboot_count, stage)| Observed {
            instance,
            epoch: PlacementEpoch(epoch),
            applied_generation,
            state,
            stage,
            reason: "ä".repeat(400),
            found_dead,
            reboot_count,
            failed_generation: None,
        },
    )
}

fn report() -> impl Strategy<Value = Command> {
    let epoch = prop_oneof![8 => Just(1_u64), 3 => Just(2), 1 => Just(u64::MAX)];
    // Zero: the next one (see `history`). Others are late, repeated or absurd.
    let sequence = prop_oneof![8 => Just(0_u64), 1 => 1..80_u64, 1 => any::<u64>()];
    let seen = prop::collection::vec(observed(), 0..9);
    let parts = (node(), epoch, sequence, prop::bool::weighted(0.2), seen);
    parts.prop_map(|(node, epoch, sequence, full, seen)| {
        let mut report = fixture::report(node, epoch, sequence, seen);
        report.full = full;
        report.unknown = vec!["tap".to_owned(); 30];
        Command::ReportInstances(report)
    })
}

fn hello() -> impl Strategy<Value = Command> {
    let epoch = prop_oneof![4 => Just(1_u64), 3 => Just(2), 1 => Just(0), 1 => Just(3)];
    let memory =
        prop_oneof![6 => Just(1024_u64), 2 => Just(200), 1 => Just(0), 1 => Just(u64::MAX)];
    let vcpus = prop_oneof![6 => Just((2_u32, 400_u32)), 1 => Just((0, 0)), 1 => Just((u32::MAX, u32::MAX))];
    let parts = (node(), epoch, memory, vcpus, 0..3_usize, 0..6_u8);
    parts.prop_map(|(id, epoch, memory, (vcpus, overcommit), noise, claim)| {
        let mut facts = fixture::facts(id, epoch);
        // Hosts claim what others have, or one key twice.
        facts.overlay_address = (claim > 0).then_some(u32::from(claim / 2));
        facts.overlay_key = (claim > 1).then_some([claim; 32]);
        facts.overlay_key_next = (claim > 2).then(|| [claim - u8::from(claim < 5); 32]);
        facts.memory = Mib(memory);
        (facts.vcpus, facts.vcpu_overcommit_percent) = (vcpus, overcommit);
        facts.zone = "é".repeat(700 * noise);
        facts.drivers = vec!["d".repeat(900); 40 * noise];
        facts.unknown = vec!["u".repeat(900); 40 * noise];
        if noise == 2 {
            facts.labels = Labels::from([("bad key".to_owned(), String::new())]);
        }
        Command::RegisterNode(facts)
    })
}

fn new_instance() -> impl Strategy<Value = NewInstance> {
    // Mostly a unique name.
    let text = prop::option::weighted(0.3, INSTANCES);
    (instance(), text, node()).prop_map(|(id, text, node)| {
        let text = format!("web-{}", text.unwrap_or(id.0));
        fixture::new_instance(id, &text, node)
    })
}

fn launch() -> impl Strategy<Value = Command> {
    let size = prop_oneof![
        16 => Just("n1.micro"),
        4 => Just("n1.small"),
        1 => Just("c1.micro"),
        1 => Just("n1.none"),
    ];
    let news = prop_oneof![
        30 => prop::collection::vec(new_instance(), 1..2),
        9 => prop::collection::vec(new_instance(), 2..4),
        1 => prop::collection::vec(new_instance(), 0..150),
    ];
    let keys = prop_oneof![20 => Just(1_usize), 1 => Just(17)];
    let (keep, place) = (any::<bool>(), networks::place());
    let image = prop_oneof![6 => Just(1_u64), 1 => Just(2)];
    // Seldom by a project that has no image of its own.
    let elsewhere = prop::bool::weighted(0.05);
    let parts = (news, size, image, keys, keep, place, elsewhere);
    (parts, settings::options()).prop_map(|(parts, options)| {
        let (news, size, image, keys, keep, place, is_elsewhere) = parts;
        let mut command = fixture::launch(news);
        command.options = options;
        place.apply(&mut command);
        if !keep {
            command.on_host_failure = HostFailurePolicy::Replace;
        }
        command.instance_type = size.to_owned();
        command.image = if image == 1 { IMAGE } else { ImageId(image) };
        command.ssh_keys = vec![KEY; keys];
        if is_elsewhere {
            (command.project, command.network, command.subnet) = (ProjectId(2), None, None);
            command.ssh_keys.clear();
            command.security_groups.clear();
        }
        Command::LaunchInstances(command)
    })
}

fn action() -> impl Strategy<Value = Command> {
    let action = prop_oneof![
        3 => Just(PowerAction::Start),
        3 => Just(PowerAction::Stop),
        2 => Just(PowerAction::Reboot),
        2 => Just(PowerAction::Delete),
    ];
    (instance(), action, any::<bool>())
        .prop_map(|(id, action, force)| fixture::action(id, action, force))
}

/// Creates, changes and deletes projects, principals, roles and keys.
fn tenancy() -> impl Strategy<Value = Command> {
    let project = || (1..4_u64).prop_map(ProjectId);
    let person = || (1..3_u64).prop_map(PrincipalId);
    let place = || prop::option::of((1..4_u64).prop_map(ProjectId));
    let role = || {
        use AccessRole::{Admin, Member, Operator, Viewer};
        prop::sample::select(vec![Viewer, Member, Operator, Admin])
    };
    let quota = (0..9_u64).prop_map(|instances| Quota {
        instances,
        ..Quota::UNLIMITED
    });
    prop_oneof![
        3 => project().prop_map(|id| fixture::project(id, &format!("p{}", id.0), None)),
        2 => (project(), quota).prop_map(|(id, quota)| Command::SetProjectQuota(id, quota)),
        1 => (project(), prop::bool::weighted(0.8), any::<bool>()).prop_map(|(id, any, binding)| {
            let min = if any { Isolation::None } else { Isolation::Hardware };
            fixture::isolation(id, min, binding)
        }),
        2 => project().prop_map(Command::DeleteProject),
        2 => person().prop_map(|id| fixture::principal(id, &format!("u{}", id.0))),
        3 => (person(), place(), prop::option::weighted(0.8, role()))
            .prop_map(|(who, place, role)| fixture::role(who, place, role)),
        1 => person().prop_map(Command::DeletePrincipal),
        3 => (1..4_u64, person(), place(), role(), prop::option::of(1..4_u64))
            .prop_map(|(id, who, place, role, maker)| {
                let id = AccessKeyId(id);
                let mut command = fixture::access_key(id, who, place, role, Some(60_000));
                if let Command::CreateAccessKey(command) = &mut command {
                    command.made_with = maker.map(AccessKeyId);
                }
                command
            }),
        1 => (1..4_u64).prop_map(|id| Command::DeleteAccessKey(AccessKeyId(id))),
        1 => (1..4_u64).prop_map(|id| Command::ConfirmAccessKey(AccessKeyId(id))),
        1 => node().prop_map(|id| fixture::labels(id, &[("a", "b")], &["c"])),
    ]
}

/// Events that follow from an entry, and are not its audit record.
const CONSEQUENCES: [&str; 31] = [
    "backup.damaged",
    "backup.repaired",
    "backup.suspect",
    "budget.threshold",
    "child.end",
    "child.limit",
    "credit.exhausted",
    "disk.found",
    "disk.missing",
    "disk.rolled_back",
    "exam.begin",
    "exam.end",
    "image.withdrawn",
    "instance.expire",
    "instance.restored",
    "invoice.close",
    "invoice.issue",
    "node.data_fault",
    "operation.cancelled",
    "operation.failed",
    "operation.succeeded",
    "published_name.certificate",
    "published_name.failed",
    "published_name.lost",
    "scaling_group.failure",
    "scaling_group.replace",
    "scaling_group.scale",
    "volume.displaced",
    "volume.restored",
    "webhook.failed",
    "project.secrets_leaked",
];

/// No authenticated client sends it, so a request id adds no audit record.
fn is_internal(command: &Command) -> bool {
    matches!(
        command,
        Command::InitCluster(_)
            | Command::ChangeProblems(..)
            | Command::SetNodeImpairment(..)
            | Command::ReleaseStarts(_)
            | Command::ReleaseRoll(_)
            | Command::RecordClusterBackup(..)
            | Command::Tick(_)
            | Command::RegisterNode(_)
            | Command::SetNodeReachable(_)
            | Command::ReportInstances(_)
            | Command::RegisterMembers(_)
            | Command::CheckStateHash(_)
            | Command::RedeemJoinToken(_)
            | Command::FenceNode(_)
            | Command::ReplaceInstance(_)
            | Command::ReportTraffic(_)
            | Command::ReportTargetHealth(_)
            | Command::ReportKeys(_)
            | Command::EnforceBudget(_)
            | Command::AdvanceChild(_)
            | Command::ReviewHold(_)
            | Command::BeginCollections(..)
            | Command::AdvanceCoursework(_)
            | Command::RecordHandout(_)
            | Command::AdvanceTimetable(..)
            | Command::SealMonth(_)
            | Command::IssueInvoices(_)
            | Command::ArchiveRows(_)
            | Command::RecordDelivery(_)
            | Command::StepScalingGroup(_)
            | Command::AutoscaleGroup(_)
            | Command::RecordOrder(_)
            | Command::RecordProxyAccount(..)
            | Command::RecordNameCheck(_)
            | Command::ConfirmMember(..)
            | Command::LogIn(_)
            | Command::RefuseLogin(_)
            | Command::ReportTask(..)
            | Command::SurveyLinks(_)
            | Command::ReportSleep(_)
            | Command::ChangeRoom(_)
            | Command::ChangeCa(
                ca::ChangeCa::ConfirmControllers(_) | ca::ChangeCa::ConfirmHost { .. }
            )
    ) || storage::is_internal(command)
}

/// C19: nothing is added beyond a quota, and every mutation that
/// took effect left exactly one audit record.
fn quota_and_audit_hold(
    before: &State,
    after: &State,
    envelope: &Envelope,
    outcome: &Outcome,
) -> Result<(), TestCaseError> {
    for project in after.projects.iter() {
        let (was, is) = (
            before.project_use(project.id),
            after.project_use(project.id),
        );
        let grew = is.instances > was.instances;
        prop_assert!(!grew || is.instances <= project.quota.instances);
    }
    let known = envelope
        .request
        .and_then(|r| before.requests.get(&(r.project, r.id)));
    let effective = known.is_none() && !matches!(outcome, Outcome::Refused(_));
    let written: Vec<_> = after
        .events
        .iter()
        .filter(|event| event.index == after.index)
        .collect();
    let audits = written
        .iter()
        .filter(|event| !event.action.ends_with(".state"))
        .filter(|event| !CONSEQUENCES.contains(&event.action.as_str()))
        .count();
    let claim = before.cluster.and_then(|cluster| cluster.roll);
    let renews_roll = matches!(envelope.command, Command::ClaimRoll(_))
        && claim.is_some_and(|claim| claim.until > after.time);
    let internal = is_internal(&envelope.command) || renews_roll;
    // A join has no request id, and is audited once.
    let spent = |state: &State| {
        state
            .join_tokens
            .iter()
            .filter(|t| t.spent.is_some())
            .count()
    };
    let further = match envelope.command {
        Command::RedeemJoinToken(_) => spent(after) - spent(before),
        // The user, the role and the key or the first login.
        Command::OnboardProject(_) | Command::LogIn(_) if effective => 3,
        Command::RecordOrder(_) | Command::RefuseLogin(_) if effective => 1,
        // The last step of a closure deletes the project and its people.
        Command::Tick(_) => {
            let count = |state: &State| state.projects.len() + state.principals.len();
            count(before) - count(after)
        }
        // From cluster version 3, another seller sends buyers back for approval.
        Command::SetSeller(_) => {
            let actions = written.iter().map(|event| event.action.as_str());
            let requests = actions.filter(|action| *action == "invoice.buyer_request");
            requests.count()
        }
        _ => 0,
    };
    let expected = further + usize::from(effective && envelope.request.is_some() && !internal);
    prop_assert_eq!(audits, expected, "{:?}", written);
    prop_assert!(effective || written.is_empty());
    Ok(())
}

/// Few secrets, keys and names, so that joins collide.
fn membership() -> impl Strategy<Value = Command> {
    let role = prop_oneof![Just(JoinRole::Agent), Just(JoinRole::Controller)];
    let address = prop_oneof![
        4 => Just(None),
        4 => Just(Some("c9:7000")),
        1 => Just(Some("no address")),
    ];
    let ids = prop::collection::vec(0..6_u64, 0..5);
    let text = prop_oneof![Just("n1"), Just("n2"), Just("n7"), Just("spare")];
    prop_oneof![
        3 => (0..4_u8, role, text).prop_map(|(secret, role, text)| {
            fixture::join_token(secret, role, text)
        }),
        3 => (0..4_u8, 0..3_u8, address)
            .prop_map(|(secret, key, address)| fixture::redeem(secret, key, address)),
        1 => ids.clone().prop_map(|ids| fixture::members(&ids)),
        1 => (0..9_u64, ids.clone(), ids)
            .prop_map(|(id, voters, silent)| fixture::remove_member(id, &voters, &silent)),
    ]
}

/// Loses and fences hosts and replaces their instances. Most of these commands are refused.
fn loss() -> impl Strategy<Value = Command> {
    prop_oneof![
        3 => (node(), 1..4_u64).prop_map(|(node, epoch)| fixture::fence(node, epoch)),
        5 => (instance(), node(), 1..4_u32, node())
            .prop_map(|(id, from, epoch, to)| fixture::replace(id, from, epoch, to)),
        2 => (node(), instant()).prop_map(|(node, at)| fixture::reachable(node, false, at)),
    ]
}

/// The commands that a leader would propose for a lost host.
fn lost_host() -> impl Strategy<Value = Vec<Command>> {
    (node(), 1..3_u64, 1..3_u32).prop_map(|(lost, fence, epoch)| {
        let other = NodeId(NODES.start + NODES.end - 1 - lost.0);
        let mut all = vec![
            fixture::node(other, 2),
            Command::SetNodeDrained(other, false),
            fixture::reachable(lost, false, TimestampMs(BEGIN_MS)),
            fixture::fence(lost, fence),
        ];
        let replace = |id| fixture::replace(InstanceId(id), lost, epoch, other);
        all.extend(INSTANCES.map(replace));
        all
    })
}

/// Creates, restores and deletes snapshots of instances that may not exist.
fn snapshots() -> impl Strategy<Value = Command> {
    let id = || 5..8_u64;
    prop_oneof![
        3 => (id(), instance())
            .prop_map(|(id, whose)| fixture::snapshot(id, &format!("s{id}"), whose)),
        3 => id().prop_map(fixture::restore),
        1 => id().prop_map(fixture::delete_snapshot),
    ]
}

/// Registers, offers and deletes versions of an image.
fn images() -> impl Strategy<Value = Command> {
    let id = || (1..4_u64).prop_map(ImageId);
    let with = prop::option::of(prop::sample::select(vec!["p1", "p2", "p3"]));
    prop_oneof![
        3 => (id(), 12..15_u8).prop_map(|(id, version)| {
            let mut image = fixture::image(id, "other");
            image.version = version.to_string();
            Command::RegisterImage(image)
        }),
        4 => (id(), with, prop::bool::weighted(0.7))
            .prop_map(|(id, with, offered)| fixture::offer(id, with, offered)),
        1 => (2..4_u64).prop_map(ImageId).prop_map(|image| {
            let project = fixture::PROJECT;
            Command::DeleteImageVersions(DeleteImageVersions { project, image })
        }),
    ]
}

/// Every billing command, and limits that a few instances reach.
fn money() -> impl Strategy<Value = Command> {
    let action = prop::sample::select(vec![Action::Warn, Action::Refuse, Action::Stop]);
    let percent = || prop::option::of(90..300_u32);
    prop_oneof![
        12 => prop::sample::select(billing::all()),
        2 => (0..200_000_000_i64, action)
            .prop_map(|(monthly, action)| billing::budget(Nanos(monthly), &[(100, action)])),
        3 => Just(Command::EnforceBudget(fixture::PROJECT)),
        1 => (-5..20_i64, any::<bool>())
            .prop_map(|(amount, granted)| billing::credit(billing::cents(amount), granted)),
        1 => (node(), percent(), percent())
            .prop_map(|(node, vcpus, disk)| billing::overcommit(node, vcpus, disk)),
    ]
}

/// Rarely picks id 1, so that the image and key that launches need are rarely deleted.
fn mostly_two() -> impl Strategy<Value = u64> {
    prop_oneof![9 => Just(2_u64), 1 => Just(1)]
}

fn command() -> impl Strategy<Value = Command> {
    let sizes = vec!["n1.micro", "n1.small", "n1.large", "c1.small", "n1.none"];
    let size = prop::option::of(prop::sample::select(sizes));
    let recorded = fixture::recorded::all();
    let often = u32::try_from(recorded.len()).expect("not that many");
    let disk = prop::option::of(prop_oneof![9 => 1_000..6_000_u64, 1 => any::<u64>()]);
    prop_oneof![
        4 => loss(),
        2 => membership(),
        8 => report(),
        6 => action(),
        5 => launch(),
        2 => hello(),
        2 => (node(), instant()).prop_map(|(node, at)| fixture::tick_seen(node, at)),
        2 => Just(fixture::tick()),
        2 => (node(), any::<bool>(), instant())
            .prop_map(|(node, up, at)| fixture::reachable(node, up, at)),
        1 => (node(), any::<bool>()).prop_map(|(node, so)| Command::SetNodeDrained(node, so)),
        // A removed host accepts nothing more, so most histories keep theirs.
        1 => (node(), 0..12_u8).prop_map(|(node, so)| match so {
            0 => fixture::remove_node(node, true),
            _ => Command::SetNodeDrained(node, false),
        }),
        often => prop::sample::select(recorded),
        1 => (1..3_u64).prop_map(|id| Command::RegisterImage(fixture::image(ImageId(id), "other"))),
        1 => mostly_two().prop_map(|id| Command::DeleteImage(fixture::PROJECT, ImageId(id))),
        1 => (1..3_u64).prop_map(|id| fixture::ssh_key(SshKeyId(id), "bob", "BBBB")),
        1 => mostly_two().prop_map(|id| Command::DeleteSshKey(fixture::PROJECT, SshKeyId(id))),
        1 => Just(fixture::init()),
        1 => (0..3_u64, any::<u8>()).prop_map(|(n, hash)| {
            let (index, hash) = (n * 1_000, [hash; 32]);
            Command::CheckStateHash(CheckStateHash { index, hash })
        }),
        9 => tenancy(),
        3 => snapshots(),
        3 => images(),
        2 => (instance(), size, disk).prop_map(|(id, size, disk)| fixture::resize(id, size, disk)),
        1 => instance().prop_map(fixture::exec),
        1 => (0..5_u32).prop_map(fixture::raise_version),
        1 => prop::option::of(any::<u64>()).prop_map(fixture::revoke_operators),
        20 => networks::command(),
        8 => money(),
        12 => settings::command(),
        6 => groups::command(),
        3 => storage::command(),
        8 => routes::command(),
        3 => room::command(),
    ]
}

/// A clock that mostly advances, and sometimes goes back or jumps.
fn step() -> impl Strategy<Value = i64> {
    prop_oneof![
        10 => 0..3_000_i64,
        3 => 0..100_000_i64,
        2 => -200_000..0_i64,
        1 => Just(3_600_000),
        1 => prop_oneof![3 => Just(25 * 3_600_000_i64), 1 => Just(240 * 3_600_000_i64)],
    ]
}

fn history() -> impl Strategy<Value = Vec<Envelope>> {
    let request = prop::option::weighted(0.3, (0..30_u8, 0..2_u8));
    let commands = prop_oneof![
        60 => command().prop_map(|one| vec![one]),
        2 => lost_host(),
        2 => settings::sequence(),
        1 => groups::sequence(),
        1 => storage::sequence(),
        1 => storage::restores(),
        1 => routes::sequence(),
        1 => room::sequence(),
        1 => memory::sequence(),
        1 => Just(crate::rotation::after_leak(NodeId(1))),
        1 => Just(fixture::recorded::by_version()[1].clone()),
        1 => Just(billing::settings()),
        1 => Just([billing::closing(), billing::corrections()].concat()),
    ];
    let entry = (step(), request, commands);
    let each = |(step, request, commands): (i64, Option<(u8, u8)>, Vec<Command>)| {
        let each = commands.into_iter().enumerate();
        // Only the first command gets the request id.
        each.map(move |(n, command)| (step, request.filter(|_| n == 0), command))
            .collect::<Vec<_>>()
    };
    prop::collection::vec(entry, 1..120).prop_map(move |entries| {
        let mut now = i64::try_from(BEGIN_MS).expect("the start time fits");
        let mut sequence = 0;
        let (mut latest, mut revoked_at, mut created_at) = (BEGIN_MS, 0, 0);
        let envelope = |(step, request, mut command): (i64, Option<(u8, u8)>, Command)| {
            now += step;
            sequence += 1;
            if let Command::ReportInstances(report) = &mut command
                && report.sequence == 0
            {
                report.sequence = sequence;
            }
            let request = request.map(|(id, parameters)| fixture::request(id, parameters));
            let at = TimestampMs(u64::try_from(now).expect("after 1970"));
            latest = latest.max(at.0);
            match &mut command {
                Command::RevokeSshKey(_) => revoked_at = latest,
                Command::CreateScalingGroup(_) => created_at = latest,
                Command::AutoscaleGroup(autoscale) => autoscale.scaled_at = TimestampMs(created_at),
                Command::ReportKeys(report) => {
                    for result in report
                        .results
                        .iter_mut()
                        .filter(|result| result.version == 0)
                    {
                        result.version = revoked_at;
                    }
                }
                _ => {}
            }
            Envelope {
                source: None,
                request,
                at,
                actor: "operator/admin".to_owned(),
                command,
            }
        };
        entries.into_iter().flat_map(each).map(envelope).collect()
    })
}

fn begun() -> State {
    let mut cluster = TestCluster::with_nodes(&NODES.map(NodeId).collect::<Vec<_>>());
    networks::furnish(&mut cluster);
    let mut state = cluster.state;
    // Eleven addresses, so that allocation wraps around.
    let small = state
        .networks
        .get(&NETWORK)
        .expect("made at the start")
        .clone();
    state.networks.put(Network {
        prefix_length: 28,
        ..small
    });
    state
}

/// Applies entries through the codec, without checking invariants.
fn replay(mut state: State, entries: &[Envelope]) -> State {
    for envelope in entries {
        let bytes = codec::encode_envelope(envelope);
        let read = codec::decode_envelope(&bytes).expect("own bytes are read back");
        assert_eq!(&read, envelope);
        let index = state.index + 1;
        apply(&mut state, index, &read);
    }
    state
}

fn bill_is_clean(state: &State) -> Result<(), TestCaseError> {
    let transitions: Vec<_> = state.transitions.iter().cloned().collect();
    let ledger: Vec<_> = state.usage.iter().cloned().collect();
    let verified = verify(&transitions, &ledger, &state.prices, state.time);
    prop_assert!(verified.is_clean(), "{:?}", verified.findings);
    Ok(())
}

fn bounded(state: &State) -> Result<(), TestCaseError> {
    for node in state.nodes.iter() {
        prop_assert!(node.facts.zone.len() <= 500 && node.facts.drivers.len() <= 16);
        prop_assert!(node.facts.unknown.len() <= 20);
        let texts = node.facts.drivers.iter().chain(&node.facts.unknown);
        prop_assert!(texts.map(String::len).all(|length| length <= 500));
    }
    prop_assert!(
        state
            .instances
            .iter()
            .all(|instance| instance.reason.len() <= 500)
    );
    Ok(())
}

/// An agent affects only instances placed on its host. Capacity is released only by that host's
/// report or by its removal.
fn agents_keep_to_themselves(
    before: &State,
    after: &State,
    command: &Command,
) -> Result<(), TestCaseError> {
    let reporter = match command {
        Command::ReportInstances(report) => Some(report.node),
        Command::ReportKeys(report) => Some(report.node),
        // These reports must not change any instance.
        Command::ReportTraffic(_) | Command::ReportTargetHealth(_) => Some(NodeId(u64::MAX)),
        _ => None,
    };
    for instance in before.instances.iter() {
        let now = after.instances.get(&instance.id);
        if reporter.is_some_and(|node| node != instance.node) {
            prop_assert_eq!(now, Some(instance));
        }
        let given_back = instance.keeps_place() && !now.is_some_and(|now| now.keeps_place());
        let host = after.nodes.get(&instance.node);
        let is_gone = host.is_some_and(|host| host.trust.gone);
        prop_assert!(!given_back || is_gone || reporter == Some(instance.node));
    }
    Ok(())
}

/// C1: an instance gets a new placement only by a replacement, a move or, on the same host, by a
/// snapshot restore or a rebuild. It changes its host only by a replacement from a fenced one, or
/// by the report of a move's target. A restore gives it a new placement on the same host, unless
/// that is lost. An eviction ends only by the old host's report or its removal.
fn hosts_change_by_replacement_or_move(
    before: &State,
    after: &State,
    command: &Command,
) -> Result<(), TestCaseError> {
    let is_gone = |node| after.nodes.get(&node).is_some_and(|host| host.trust.gone);
    for instance in before.instances.iter() {
        let Some(now) = after.instances.get(&instance.id) else {
            continue;
        };
        if (now.node, now.epoch) == (instance.node, instance.epoch) {
            continue;
        }
        if matches!(command, Command::AdoptInstance(c) if c.id == instance.id) {
            continue;
        }
        // A host can know a later placement than an old copy of the state does.
        let is_reported = matches!(command, Command::ReportInstances(c) if c.node == instance.node);
        if is_reported && now.node == instance.node {
            prop_assert!(now.epoch > instance.epoch);
            continue;
        }
        if matches!(command, Command::BeginRestore(_)) {
            let is_lost = recovery::is_lost(before, instance);
            prop_assert_eq!(now.node != instance.node, is_lost);
            prop_assert_eq!(now.epoch.0, instance.epoch.0 + 1);
            prop_assert_eq!(now.address, instance.address);
            continue;
        }
        let is_new_disk = matches!(
            command,
            Command::RestoreSnapshot(..)
                | Command::ResumeSnapshots(_)
                | Command::RebuildInstance(_)
                | Command::ChangeLab(_)
        );
        if now.node == instance.node && is_new_disk {
            prop_assert_eq!(now.epoch.0, instance.epoch.0 + 1);
            continue;
        }
        let replaced = matches!(command, Command::ReplaceInstance(c) if c.instance == instance.id);
        let from = before.nodes.get(&instance.node);
        let is_fenced = from.is_some_and(|node| node.fenced && !node.reachable);
        prop_assert!(replaced && is_fenced || storage::has_received(before, command, now));
        prop_assert_eq!(now.epoch.0, instance.epoch.0 + 1);
        prop_assert_eq!(now.address, instance.address);
        let owed = after.evictions.get(&(instance.id, instance.node));
        let expected = (!is_gone(instance.node)).then_some(instance.epoch);
        prop_assert_eq!(owed.map(|owed| owed.epoch), expected);
    }
    for owed in before.evictions.iter() {
        let gone = after.evictions.get(&(owed.instance, owed.node)).is_none();
        let told = matches!(command, Command::ReportInstances(c) if c.node == owed.node);
        prop_assert!(!gone || told || is_gone(owed.node));
    }
    Ok(())
}

/// Refused and repeated requests have no effect, and time and the ledger never go back.
fn effect_is_fair(
    before: &State,
    after: &State,
    envelope: &Envelope,
    outcome: &Outcome,
) -> Result<(), TestCaseError> {
    let known = envelope
        .request
        .and_then(|r| before.requests.get(&(r.project, r.id)));
    // A gap in time is noted whatever the entry says.
    let is_gap = clock::unconfirmed_since(before) != clock::unconfirmed_since(after);
    if !is_gap && (known.is_some() || matches!(outcome, Outcome::Refused(_))) {
        prop_assert_eq!(codec::state_hash(before), codec::state_hash(after));
    }
    if let (Some(known), Some(request)) = (known, envelope.request) {
        let same = known.request.parameters == request.parameters;
        prop_assert_eq!(same, &known.outcome == outcome);
    }
    prop_assert!(after.time >= before.time && after.time >= envelope.at);
    // The ledger only grows, and a closed run is never overwritten.
    for interval in before.usage.iter() {
        let kept = after.usage.get(&(interval.subject, interval.run));
        prop_assert!(interval.is_open() && kept.is_some() || kept == Some(interval));
    }
    for transition in before.transitions.iter() {
        let key = (transition.index, transition.subject);
        prop_assert_eq!(after.transitions.get(&key), Some(transition));
    }
    Ok(())
}

/// Ticks alone end every delete within its deadline.
fn deletes_end(mut state: State) -> Result<(), TestCaseError> {
    let deadline = TimestampMs(state.time.0 + STOPPING_DEADLINE_MS);
    let ids: Vec<_> = state.instances.iter().map(|i| (i.id, i.project)).collect();
    for (id, project) in ids {
        let Command::ChangeInstance(mut command) = fixture::action(id, PowerAction::Delete, false)
        else {
            unreachable!("a power action");
        };
        command.project = project;
        let now = state.time;
        let unprotect = fixture::settings::update(id, |update| {
            (update.project, update.protected) = (project, Some(false));
        });
        step_on(&mut state, now, unprotect);
        let awaited =
            operation::running(&state).filter(|operation| operation.instance() == Some(id));
        for id in awaited.map(|operation| operation.id).collect::<Vec<_>>() {
            step_on(&mut state, now, Command::CancelOperation(project, id));
        }
        step_on(&mut state, now, Command::ChangeInstance(command));
    }
    step_on(&mut state, deadline, fixture::tick());
    let living = state
        .instances
        .iter()
        .find(|i| i.state != InstanceState::Deleted);
    prop_assert!(living.is_none(), "{living:?}");
    let running =
        |interval: &UsageInterval| interval.is_open() && interval.subject.instance().is_some();
    prop_assert!(!state.usage.iter().any(running));
    prop_assert!(state.target_health.is_empty());
    prop_assert_eq!(invariant::broken(&state), Vec::<String>::new());
    bill_is_clean(&state)
}

fn step_on(state: &mut State, at: TimestampMs, command: Command) {
    let index = state.index + 1;
    apply(
        state,
        index,
        &Envelope {
            source: None,
            request: None,
            at,
            actor: String::new(),
            command,
        },
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(
        std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(96)
    ))]

    #[test]
    #[ignore = "CI"]
    fn every_history_keeps_every_invariant(history in history(), cut in any::<prop::sample::Index>()) {
        let first = begun();
        let cut = cut.index(history.len());
        let mut state = first.clone();
        let mut rows: BTreeMap<Vec<u8>, Vec<u8>> = codec::rows(&state).collect();
        state.take_changes();
        let mut middle = codec::encode_snapshot(&state);
        for (position, envelope) in history.iter().enumerate() {
            if position == cut {
                middle = codec::encode_snapshot(&state);
            }
            let before = state.clone();
            let index = state.index + 1;
            let outcome = apply(&mut state, index, envelope);
            let broken = invariant::broken(&state);
            prop_assert!(broken.is_empty(), "after {:?}: {:#?}", envelope, broken);
            agents_keep_to_themselves(&before, &state, &envelope.command)?;
            hosts_change_by_replacement_or_move(&before, &state, &envelope.command)?;
            effect_is_fair(&before, &state, envelope, &outcome)?;
            networks::every_host_is_notified(&before, &state)?;
            networks::traffic_only_grows(&before, &state)?;
            quota_and_audit_hold(&before, &state, envelope, &outcome)?;
            for change in state.take_changes() {
                match change.value {
                    Some(value) => rows.insert(change.key, value),
                    None => rows.remove(&change.key),
                };
            }
        }
        bounded(&state)?;
        bill_is_clean(&state)?;
        let (hash, snapshot) = (codec::state_hash(&state), codec::encode_snapshot(&state));

        let twin = replay(first, &history);
        prop_assert_eq!(codec::state_hash(&twin), hash);
        prop_assert!(codec::encode_snapshot(&twin) == snapshot, "replicas differ");

        let middle = codec::decode_snapshot(&middle).expect("own snapshots are read back");
        let rest = replay(middle, &history[cut..]);
        prop_assert!(codec::encode_snapshot(&rest) == snapshot, "snapshot and rest differ");

        let kept: BTreeMap<_, _> = codec::rows(&state).collect();
        prop_assert!(kept == rows, "the store's rows differ from the state's");
        rows.insert(codec::META_KEY.to_vec(), codec::encode_meta(&state));
        let stored = codec::decode_rows(rows.iter().rev()).expect("own rows are read back");
        prop_assert_eq!(codec::state_hash(&stored), hash);
        prop_assert!(codec::encode_snapshot(&stored) == snapshot, "the store differs");

        closure::deletes_whatever_a_project_holds(state.clone())?;
        deletes_end(state)?;
    }
}

/// A strategy whose commands are all refused finds nothing.
#[test]
#[ignore = "CI"]
fn every_command_takes_effect_somewhere() {
    let mut runner = TestRunner::deterministic();
    let mut effects: BTreeMap<u64, (u32, u32)> = BTreeMap::new();
    for _ in 0..360 {
        let tree = history().new_tree(&mut runner).expect("a history");
        let mut state = begun();
        for envelope in tree.current() {
            let index = state.index + 1;
            let before = codec::replica_hash(&state);
            apply(&mut state, index, &envelope);
            let (all, done) = effects
                .entry(networks::number(&envelope.command))
                .or_default();
            *all += 1;
            *done += u32::from(codec::replica_hash(&state) != before);
        }
    }
    // Keys are suspended only in restored clusters; `tenancy.rs` confirms one there.
    let confirm = networks::number(&Command::ConfirmAccessKey(AccessKeyId(1)));
    for number in (28..=codec::COMMAND_MAX).filter(|number| *number != confirm) {
        let (all, done) = effects.get(&number).copied().unwrap_or_default();
        assert!(
            done >= 5 && done * 50 >= all,
            "{number}: {done} of {all}; {effects:?}"
        );
    }
}
