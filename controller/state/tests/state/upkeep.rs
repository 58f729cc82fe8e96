//! Problems and their bulletins, maintenance, the start order and the cluster's backup schedule. The
//! invariants and the bill are checked after each entry.

use nube_state::billing::invoice::numbering;
use nube_state::cluster::backup_schedule::{self, Attempt, Plan};
use nube_state::cluster::member::{NewMember, RegisterMembers};
use nube_state::cluster::problem::{self, Announced, ChangeProblems, Finding, Severity};
use nube_state::cluster::{operation, version};
use nube_state::command::{EvacuateNode, Observed};
use nube_state::compute::instance::start_order;
use nube_state::{Command, HostFailurePolicy, InstanceState, State, codec};
use nube_types::limits::{
    HEAD_START_MS, PROBLEM_BEGINS_MS, PROBLEM_ENDS_MS, PROBLEM_RELAPSE_MS, PROBLEMS_MAX,
    START_TURN_MS_MAX,
};
use nube_types::{InstanceId, NodeId, OperationId};

use crate::fixture::{self, recorded, settings};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, MINUTE_MS, SPARE, VM};

const DATABASE: InstanceId = InstanceId(91);

fn find(cloud: &mut Cloud, names: impl IntoIterator<Item = String>) {
    let finding = |name| Finding {
        name,
        severity: Severity::Failure,
        cause: "down".to_owned(),
        affected: "shop/web".to_owned(),
        next_step: "look at it".to_owned(),
        commands: vec!["dmesg".to_owned()],
    };
    let findings = names.into_iter().map(finding).collect();
    cloud.done(Command::ChangeProblems(
        None,
        ChangeProblems::Found(findings),
    ));
}

fn set_down(cloud: &mut Cloud, is_down: bool) {
    let names = vec!["host h1".to_owned()];
    match is_down {
        true => find(cloud, names),
        false => cloud.done(Command::ChangeProblems(None, ChangeProblems::Ended(names))),
    }
}

/// Lets time pass as the leader does, and returns whether a bulletin came of it.
fn is_reported_after(cloud: &mut Cloud, ms: u64) -> bool {
    cloud.pass(ms);
    let announced = |cloud: &Cloud| {
        let problems = cloud.state().problems.iter();
        Vec::from_iter(problems.map(|problem| problem.announced))
    };
    let before = announced(cloud);
    if !problem::due(cloud.state()).is_empty() {
        cloud.done(Command::ChangeProblems(None, ChangeProblems::Announce));
    }
    let after = announced(cloud);
    after != before && !after.is_empty()
}

#[test]
fn a_blip_is_not_reported_and_is_forgotten() {
    let cloud = &mut Cloud::new();
    set_down(cloud, true);
    assert!(!is_reported_after(cloud, PROBLEM_BEGINS_MS / 2));
    set_down(cloud, false);
    assert!(!is_reported_after(cloud, PROBLEM_BEGINS_MS));
    assert!(cloud.state().problems.is_empty());
}

#[test]
fn a_flapping_host_causes_three_bulletins_and_a_fourth_once_it_is_stable() {
    let cloud = &mut Cloud::new();
    let mut bulletins = 0;
    for _ in 0..20 {
        set_down(cloud, true);
        bulletins += u32::from(is_reported_after(cloud, PROBLEM_BEGINS_MS));
        set_down(cloud, false);
        bulletins += u32::from(is_reported_after(cloud, PROBLEM_ENDS_MS));
    }
    assert_eq!(bulletins, 3);
    assert!(is_reported_after(cloud, PROBLEM_RELAPSE_MS));
}

#[test]
fn many_problems_share_one_bulletin_and_their_number_is_limited() {
    let cloud = &mut Cloud::new();
    set_down(cloud, true);
    cloud.pass(PROBLEM_BEGINS_MS);
    find(
        cloud,
        (0..2 * PROBLEMS_MAX).map(|number| format!("check {number}")),
    );
    assert_eq!(problem::open(cloud.state(), None).count(), PROBLEMS_MAX);
    assert!(is_reported_after(cloud, 0));
    let is_reported =
        |problem: &problem::Problem| problem.announced == Announced::Beginning(Severity::Failure);
    assert!(cloud.state().problems.iter().all(is_reported));
    assert!(!is_reported_after(cloud, PROBLEM_RELAPSE_MS));
}

fn begin_maintenance(cloud: &mut Cloud) {
    let first_operation = OperationId(cloud.new_id() << 16);
    cloud.done(Command::BeginMaintenance(EvacuateNode {
        node: HOME,
        first_operation,
        is_cold: false,
        staying: Vec::new(),
    }));
}

fn end_maintenance(cloud: &mut Cloud) -> Command {
    Command::EndMaintenance(HOME, OperationId(cloud.new_id() << 16))
}

#[test]
fn a_second_roll_waits_until_the_first_has_ended_or_vanished() {
    let cloud = &mut Cloud::new();
    cloud.done(fixture::raise_version(4));
    let almost_expired_ms = nube_state::cluster::roll::CLAIM_MS - 1;
    for _renewal in 0..2 {
        cloud.done(Command::ClaimRoll(1));
        cloud.pass(almost_expired_ms);
        cloud.refuses(Command::ClaimRoll(2), "another roll");
    }
    cloud.pass(1);
    cloud.done(Command::ClaimRoll(2));
    cloud.done(Command::ReleaseRoll(1));
    cloud.refuses(Command::ClaimRoll(1), "another roll");
    cloud.done(Command::ReleaseRoll(2));
    cloud.done(Command::ClaimRoll(1));
}

#[test]
fn a_maintenance_ends_only_when_its_host_can_take_work() {
    let cloud = &mut Cloud::new();
    begin_maintenance(cloud);
    begin_maintenance(cloud);
    let end = end_maintenance(cloud);
    cloud.silence(HOME);
    cloud.refuses(end.clone(), "does not answer");
    cloud.connect(HOME);
    cloud.done(Command::SetNodeImpairment(
        HOME,
        Some("its disk is full".to_owned()),
    ));
    cloud.refuses(end.clone(), "its disk is full");
    cloud.done(Command::SetNodeImpairment(HOME, None));
    cloud.done(end.clone());
    assert!(!cloud.host(HOME).drained);

    cloud.done(Command::SetNodeDrained(HOME, true));
    begin_maintenance(cloud);
    cloud.done(end);
    assert!(cloud.host(HOME).drained, "it was drained before");
}

#[test]
fn a_maintenance_does_not_end_while_its_moves_run() {
    let cloud = &mut Cloud::new();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    begin_maintenance(cloud);
    assert_eq!(operation::running(cloud.state()).count(), 1);
    let end = end_maintenance(cloud);
    cloud.refuses(end, "still being emptied");
}

fn report_dead(cloud: &mut Cloud, id: InstanceId, node: NodeId) {
    let instance = cloud.instance(id);
    let dead = Observed {
        epoch: instance.epoch,
        found_dead: true,
        ..fixture::observed(id, InstanceState::Stopped, instance.generation)
    };
    cloud.report(node, vec![dead], false);
}

/// [`VM`] was found dead, and [`DATABASE`] on another host has a higher priority.
fn after_a_power_cut() -> Cloud {
    let mut cloud = Cloud::new();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.launch(DATABASE, SPARE, HostFailurePolicy::Keep);
    cloud.refuses(
        settings::update(DATABASE, |update| update.start_priority = Some(101)),
        "0 to 100",
    );
    cloud.done(settings::update(DATABASE, |update| {
        update.start_priority = Some(10)
    }));
    cloud.pass(10 * MINUTE_MS);
    cloud.cluster.now_ms += MINUTE_MS;
    report_dead(&mut cloud, VM, HOME);
    cloud
}

#[test]
fn an_instance_waits_for_a_higher_priority_on_a_host_that_returns_later() {
    let cloud = &mut after_a_power_cut();
    assert_eq!(start_order::due(cloud.state()), []);
    report_dead(cloud, DATABASE, SPARE);
    assert_eq!(cloud.instance(DATABASE).queued_since, None);
    cloud.report_instances(SPARE);
    cloud.pass(HEAD_START_MS - 1_000);
    assert_eq!(start_order::due(cloud.state()), []);
    cloud.pass(1_000);
    assert_eq!(start_order::due(cloud.state()), [VM]);
}

#[test]
fn an_instance_does_not_wait_for_a_lost_host_forever() {
    let cloud = &mut after_a_power_cut();
    cloud.silence(SPARE);
    cloud.pass(START_TURN_MS_MAX / 2);
    assert_eq!(start_order::due(cloud.state()), []);
    cloud.pass(START_TURN_MS_MAX / 2);
    assert_eq!(start_order::due(cloud.state()), [VM]);
}

fn record_backup(cloud: &mut Cloud, problem: &str) {
    let state = cloud.state();
    let revision = backup_schedule::current(state)
        .expect("a schedule")
        .revision;
    let attempt = Attempt {
        started_at: state.time,
        next_invoice: numbering::next(state),
        problem: problem.to_owned(),
    };
    cloud.done(Command::RecordClusterBackup(revision, attempt));
}

fn schedule_backups(cloud: &mut Cloud) {
    let plan = Plan {
        is_encrypted: false,
        target: "/backups".to_owned(),
        s3: None,
        every_s: 3600,
        keep: 2,
    };
    cloud.done(Command::SetClusterBackupSchedule(Some(Box::new(plan))));
}

#[test]
fn a_failed_cluster_backup_is_tried_again_before_the_next_is_due() {
    let cloud = &mut Cloud::new();
    let is_due = |cloud: &Cloud| {
        backup_schedule::current(cloud.state())
            .expect("set")
            .is_due(cloud.state())
    };
    schedule_backups(cloud);
    assert!(is_due(cloud));
    for (problem, minutes) in [("", 60), ("it is full", 10)] {
        record_backup(cloud, problem);
        cloud.pass((minutes - 1) * MINUTE_MS);
        assert!(!is_due(cloud), "{problem}");
        cloud.pass(MINUTE_MS);
        assert!(is_due(cloud), "{problem}");
    }
}

/// Uses each of the commands 171 to 178.
fn scenario() -> Cloud {
    let mut cloud = after_a_power_cut();
    cloud.done(Command::ReleaseStarts(vec![VM]));
    cloud.settle();
    set_down(&mut cloud, true);
    assert!(is_reported_after(&mut cloud, PROBLEM_BEGINS_MS));
    set_down(&mut cloud, false);
    let end = end_maintenance(&mut cloud);
    cloud.done(end);
    begin_maintenance(&mut cloud);
    cloud.done(Command::SetNodeImpairment(
        SPARE,
        Some("its disk is full".to_owned()),
    ));
    let member = |id, address: &str| NewMember {
        id,
        address: address.to_owned(),
        agent_address: None,
    };
    cloud.done(Command::RegisterMembers(RegisterMembers {
        members: vec![member(1, "c1:7101"), member(2, "c2:7101")],
    }));
    cloud.refuses(
        Command::SetMemberAddress(member(1, "c2:7101")),
        "member 2 has",
    );
    cloud.done(Command::SetMemberAddress(member(1, "c3:7101")));
    schedule_backups(&mut cloud);
    record_backup(&mut cloud, "");
    cloud
}

pub fn maintained_state() -> State {
    scenario().cluster.state
}

#[test]
fn the_commands_of_upkeep_are_recorded_and_need_version_3() {
    let cloud = scenario();
    recorded::record("version_3_upkeep", &cloud.log);
    for number in 171..=178 {
        let command = cloud.log.iter().find(|command| command.number() == number);
        assert_eq!(command.map(version::needed), Some(version::V3), "{number}");
    }
    let launch = settings::launch(VM, |options| options.start_priority = Some(1));
    let update = settings::update(VM, |update| update.start_priority = Some(0));
    assert_eq!([&launch, &update].map(version::needed), [version::V3; 2]);
    let read = codec::decode_snapshot(&codec::encode_snapshot(cloud.state())).expect("own bytes");
    assert_eq!(
        codec::replica_hash(&read),
        codec::replica_hash(cloud.state())
    );
}
