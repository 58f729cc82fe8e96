//! Scaling groups. The tests act as the leader, which always offers more candidates than a step may
//! use, and as three hosts.

#[path = "groups/autoscale.rs"]
mod autoscale;
#[path = "groups/moves.rs"]
mod moves;
#[path = "groups/owner.rs"]
mod owner;

use std::collections::BTreeSet;

use nube_state::billing::budget::Action;
use nube_state::compute::scaling_group::{self, FAILURES_MAX, Obstacle, plan};
use nube_state::{Command, DesiredState, InstanceState, Quota, Refusal, ScalingGroup};
use nube_types::{ImageId, InstanceId, LoadBalancerId, NodeId, SubnetId};

use super::{UNIT, cloud};
use crate::fixture::billing::{budget, cents};
use crate::fixture::groups::{GROUP, create, scale, step, template, update};
use crate::fixture::{self, IMAGE, NETWORK, PROJECT, TestCluster, networks as net};

const NEWER: ImageId = ImageId(2);
/// Its instances fail to start.
const BAD: ImageId = ImageId(3);
const FRONT: LoadBalancerId = LoadBalancerId(60);

/// Hosts 1 and 2 are in one zone, and host 3 is in another.
fn hosts() -> TestCluster {
    let mut cluster = cloud();
    let mut far = fixture::facts(NodeId(3), 1);
    far.zone = "b".to_owned();
    for command in [
        fixture::node(NodeId(2), 1),
        Command::RegisterNode(far),
        Command::RegisterImage(fixture::image(NEWER, "newer")),
        Command::RegisterImage(fixture::image(BAD, "bad")),
        Command::SetProjectQuota(PROJECT, Quota::UNLIMITED),
    ] {
        cluster.done(command);
    }
    cluster
}

/// With a group whose members are healthy.
fn serving(size: u32, load_balancer: Option<LoadBalancerId>) -> TestCluster {
    let mut cluster = hosts();
    cluster.done(Command::CreateLoadBalancer(net::balancer(FRONT.0, "front")));
    cluster.done(create(size, |group| group.load_balancer = load_balancer));
    cluster.round(1);
    cluster.check_health(|_| true);
    cluster.round(1);
    assert_eq!(cluster.group().counts.healthy, size);
    cluster
}

fn quota(instances: u64) -> Command {
    let quota = Quota {
        instances,
        ..Quota::UNLIMITED
    };
    Command::SetProjectQuota(PROJECT, quota)
}

impl TestCluster {
    fn group(&self) -> &ScalingGroup {
        self.state.scaling_groups.get(&GROUP).expect("created")
    }

    /// The oldest first.
    fn members(&self) -> Vec<InstanceId> {
        let all = scaling_group::members(&self.state, GROUP);
        all.map(|member| member.instance).collect()
    }

    fn next_step(&self) -> Command {
        let mut nodes = [1, 2, 3];
        nodes.sort_by_key(|node| self.state.node_use(NodeId(*node)).memory.0);
        let ids = self.state.index * 100..;
        let candidates: Vec<_> = ids.zip(nodes.into_iter().cycle()).take(16).collect();
        step(&self.group().template, &candidates, false)
    }

    fn observe(&mut self, id: InstanceId, state: InstanceState) {
        let (node, generation) = (self.instance(id).node, self.instance(id).generation);
        self.report(node, vec![fixture::observed(id, state, generation)]);
    }

    /// The hosts finish every start and every delete.
    fn obey(&mut self) {
        let all = self.state.instances.iter();
        let all: Vec<_> = all
            .map(|instance| (instance.id, instance.state, instance.image))
            .collect();
        for (id, state, image) in all {
            match state {
                InstanceState::Deleting => self.observe(id, InstanceState::Deleted),
                InstanceState::Pending if image == BAD => self.observe(id, InstanceState::Failed),
                InstanceState::Pending => self.observe(id, InstanceState::Running),
                _ => {}
            }
        }
    }

    /// One step after this time, which the hosts then carry out.
    fn round(&mut self, seconds: u64) {
        self.now_ms += seconds * 1_000;
        self.done(self.next_step());
        self.obey();
    }

    fn check_health(&mut self, is_healthy: impl Fn(InstanceId) -> bool) {
        for node in [1, 2, 3].map(NodeId) {
            let all = self.state.instances_on(node);
            let verdicts =
                all.map(|instance| net::verdict(FRONT.0, instance.id, 1, is_healthy(instance.id)));
            let verdicts = verdicts.collect();
            self.done(net::health(node, verdicts));
        }
    }

    #[track_caller]
    fn blocked_by(&self) -> Refusal {
        assert!(self.group().obstacle.is_some());
        scaling_group::step::admit(&self.state, self.group(), 1).expect_err("refused")
    }
}

#[test]
fn a_group_reaches_its_size_after_the_warm_up() {
    let mut cluster = hosts();
    cluster.done(create(3, |group| group.policy.warmup_s = Some(30)));
    for (seconds, expected) in [(1, (3, 0)), (1, (3, 0)), (29, (3, 0)), (1, (0, 3))] {
        cluster.round(seconds);
        let counts = cluster.group().counts;
        assert_eq!((counts.starting, counts.healthy), expected);
    }
    let (state, group) = (&cluster.state, cluster.group());
    assert!(!plan::plan(state, group).is_due(state, group));
    assert_eq!(state.instances.len(), 3);
}

#[test]
fn a_repeated_or_stale_step_launches_nothing_extra() {
    let mut cluster = hosts();
    cluster.done(create(5, |_| ()));
    let first = cluster.next_step();
    cluster.done(scale(2));
    let second = cluster.next_step();
    for command in [first.clone(), first.clone(), second.clone()] {
        cluster.done(command);
        assert_eq!(cluster.state.instances.len(), 2);
    }
    // The ids of the first are taken, and the hosts of the second were chosen for another image.
    cluster.done(scale(4));
    cluster.done(first);
    cluster.done(update(|update| update.image = Some(NEWER)));
    cluster.done(second);
    assert_eq!(cluster.state.instances.len(), 2);
    assert_eq!(cluster.group().obstacle, None);
}

#[test]
fn scaling_in_keeps_the_spread_over_hosts_and_zones() {
    let mut cluster = hosts();
    cluster.done(create(6, |_| ()));
    let candidates = [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (6, 3)];
    cluster.done(step(&template(), &candidates, false));
    cluster.obey();
    cluster.done(scale(3));
    cluster.round(1);
    assert_eq!(cluster.members(), [1, 3, 5].map(InstanceId));
    cluster.done(scale(2));
    cluster.round(1);
    assert_eq!(cluster.members(), [1, 5].map(InstanceId));
}

#[test]
fn a_member_behind_a_load_balancer_drains_before_it_is_deleted() {
    let mut cluster = serving(2, Some(FRONT));
    let last = cluster.members()[1];
    cluster.done(scale(1));
    for seconds in [1, 29] {
        cluster.round(seconds);
        let balancer = cluster.state.load_balancers.get(&FRONT).expect("created");
        assert_eq!(balancer.draining, [last]);
        assert_eq!(cluster.instance(last).desired, DesiredState::Running);
    }
    cluster.round(1);
    assert_eq!(cluster.instance(last).state, InstanceState::Deleted);
    assert_eq!(cluster.members().len(), 1);
}

#[test]
fn an_unhealthy_member_is_deleted_only_after_its_replacement_is_healthy() {
    let mut cluster = serving(2, Some(FRONT));
    let sick = cluster.members()[0];
    cluster.check_health(|id| id != sick);
    for (seconds, members) in [(1, 2), (30, 3), (60, 3)] {
        cluster.round(seconds);
        assert_eq!(cluster.members().len(), members);
        assert_eq!(cluster.instance(sick).desired, DesiredState::Running);
    }
    cluster.check_health(|id| id != sick);
    cluster.round(1);
    assert_eq!(cluster.instance(sick).state, InstanceState::Deleted);
    assert_eq!(cluster.group().counts.healthy, 2);
    assert_eq!(cluster.events("scaling_group.replace"), 1);
}

#[test]
fn a_short_outage_replaces_nothing() {
    let mut cluster = serving(2, None);
    let before = cluster.members();
    for (is_up, seconds, healthy) in [(false, 1, 1), (false, 29, 1), (true, 1, 2), (true, 60, 2)] {
        let now = cluster.state.time;
        cluster.done(fixture::reachable(NodeId(1), is_up, now));
        cluster.round(seconds);
        assert_eq!(cluster.group().counts.healthy, healthy);
        assert_eq!(cluster.members(), before);
    }
}

#[test]
fn an_outage_of_all_members_destroys_none_of_them() {
    let mut cluster = serving(3, Some(FRONT));
    let before = cluster.members();
    cluster.check_health(|_| false);
    for _ in 0..60 {
        cluster.round(100);
        let members = cluster.members();
        assert!(members.starts_with(&before) && members.len() <= 6);
    }
    cluster.check_health(|_| true);
    cluster.round(1);
    assert_eq!(cluster.members(), before);
    assert_eq!(cluster.group().counts.healthy, 3);
}

#[test]
fn a_rollout_replaces_a_quarter_at_a_time() {
    let mut cluster = serving(8, None);
    cluster.done(update(|update| update.image = Some(NEWER)));
    for expected in [(2, 8), (2, 6), (2, 4), (2, 2), (0, 0)] {
        cluster.round(1);
        let counts = cluster.group().counts;
        assert_eq!((counts.starting, counts.outdated), expected);
        assert_eq!(counts.healthy, 8);
    }
    for id in cluster.members() {
        assert_eq!(cluster.instance(id).image, NEWER);
    }
}

#[test]
fn a_bad_image_backs_off_and_gives_up_and_a_rollback_replaces_nothing() {
    let mut cluster = serving(4, None);
    let before = cluster.members();
    cluster.done(update(|update| update.image = Some(BAD)));
    let mut seen: BTreeSet<_> = before.iter().copied().collect();
    let mut launches_s = Vec::new();
    for round in 0..150_u64 {
        cluster.round(5);
        let new = cluster.members().into_iter().filter(|id| seen.insert(*id));
        launches_s.extend(new.map(|_| round * 5));
        assert_eq!(cluster.group().counts.healthy, 4);
    }
    // Each failure is noticed after 5 s, and the pause doubles from 10 s.
    assert_eq!(launches_s, [0, 15, 40, 85, 170, 335]);
    assert_eq!(cluster.group().failures, FAILURES_MAX);
    assert_eq!(cluster.events("scaling_group.failure"), 6);
    cluster.done(update(|update| update.image = Some(IMAGE)));
    cluster.round(1);
    let group = cluster.group();
    assert_eq!((group.failures, group.counts.outdated), (0, 0));
    assert_eq!(cluster.members(), before);
}

#[test]
fn a_quota_admits_a_part_and_the_rest_follows_once_it_is_raised() {
    let mut cluster = hosts();
    cluster.done(quota(2));
    cluster.done(create(3, |_| ()));
    cluster.round(1);
    cluster.round(1);
    assert!(matches!(
        cluster.blocked_by(),
        Refusal::QuotaExceeded { .. }
    ));
    cluster.done(quota(3));
    for (seconds, members) in [(9, 2), (1, 3)] {
        cluster.round(seconds);
        assert_eq!(cluster.members().len(), members);
    }
    assert_eq!(cluster.group().obstacle, None);
}

#[test]
fn at_the_quota_a_failed_member_makes_room_for_its_replacement() {
    let mut cluster = serving(2, None);
    let before = cluster.members();
    cluster.done(quota(2));
    cluster.observe(before[0], InstanceState::Failed);
    for seconds in [1, 10, 10, 1] {
        cluster.round(seconds);
    }
    assert_eq!(cluster.members()[0], before[1]);
    assert_eq!(cluster.group().counts.healthy, 2);
    assert_eq!(cluster.group().obstacle, None);
}

#[test]
fn at_the_quota_an_outage_of_all_members_costs_one_batch() {
    let mut cluster = serving(8, Some(FRONT));
    let before = cluster.members();
    cluster.done(quota(8));
    cluster.check_health(|_| false);
    for _ in 0..200 {
        cluster.round(20);
    }
    assert_eq!(cluster.members(), before[2..]);
    assert_eq!(cluster.group().failures, FAILURES_MAX);
}

#[test]
#[ignore = "CI"]
fn members_that_crash_after_their_warm_up_are_replaced_ever_more_slowly() {
    let mut cluster = serving(1, None);
    let mut seen = BTreeSet::new();
    for _ in 0..360 {
        cluster.round(5);
        cluster.round(5);
        for id in cluster.members() {
            if cluster.group().is_steady() && seen.insert(id) {
                cluster.observe(id, InstanceState::Failed);
            }
        }
    }
    // Within an hour; the pause grows to 640 s.
    assert!((10..=15).contains(&seen.len()), "{}", seen.len());
}

#[test]
fn members_that_a_suspension_stops_have_neither_crashed_nor_failed() {
    let mut cluster = serving(2, None);
    cluster.state.cluster.as_mut().expect("initialised").version = Some(2);
    // The third member is still starting.
    cluster.done(scale(3));
    cluster.round(1);
    let stopped = cluster.members();
    cluster.done(Command::SuspendProject(PROJECT, Some("unpaid".to_owned())));
    for id in &stopped {
        cluster.observe(*id, InstanceState::Stopped);
    }
    cluster.round(1);
    assert_eq!(cluster.group().failures, 0);
    cluster.done(Command::SuspendProject(PROJECT, None));
    for _ in 0..5 {
        cluster.round(10);
    }
    let group = cluster.group();
    assert_eq!((group.counts.healthy, group.crashes), (3, 0));
    assert!(cluster.members().iter().all(|id| !stopped.contains(id)));
}

#[test]
fn a_spending_limit_blocks_new_members() {
    let mut cluster = hosts();
    cluster.done(budget(cents(100), &[(100, Action::Refuse)]));
    cluster.done(create(1, |group| {
        group.template.instance_type = UNIT.to_owned()
    }));
    cluster.round(1);
    cluster.at(2);
    assert_eq!(cluster.enforce(), 1);
    cluster.done(scale(2));
    cluster.round(1);
    assert!(matches!(
        cluster.blocked_by(),
        Refusal::SpendingLimit { .. }
    ));
    assert_eq!(cluster.members().len(), 1);
}

#[test]
fn a_small_subnet_is_filled_before_the_group_is_blocked() {
    let mut cluster = hosts();
    let range = net::range("172.16.0.0/28");
    cluster.done(net::subnet(NETWORK.0, 30, "small", range));
    cluster.done(create(16, |group| {
        group.template.subnet = Some(SubnetId(30))
    }));
    cluster.round(1);
    assert_eq!(cluster.group().obstacle, Some(Obstacle::NoAddress));
    assert_eq!(cluster.members().len(), 11);
}

#[test]
fn full_hosts_block_a_group_until_it_has_its_size() {
    let mut cluster = hosts();
    cluster.done(create(2, |_| ()));
    cluster.done(step(&template(), &[(1, 1)], true));
    assert_eq!(cluster.group().obstacle, Some(Obstacle::NoHost));
    cluster.round(10);
    assert_eq!(cluster.members().len(), 2);
    assert_eq!(cluster.group().obstacle, None);
}

#[test]
fn members_that_a_limit_has_stopped_start_again_with_their_disks() {
    let mut cluster = serving(2, None);
    cluster.done(fixture::raise_version(3));
    let members = cluster.members();
    cluster.done(Command::SuspendProject(PROJECT, Some("unpaid".to_owned())));
    for id in &members {
        cluster.observe(*id, InstanceState::Stopped);
    }
    cluster.round(3_600);
    cluster.round(3_600);
    assert_eq!(cluster.group().counts.healthy, 0);
    assert!(cluster.group().obstacle.is_some(), "it is shown as blocked");

    cluster.done(Command::SuspendProject(PROJECT, None));
    cluster.done(cluster.next_step());
    // The boot may take longer than a member may otherwise be unhealthy.
    cluster.now_ms += plan::UNHEALTHY_MS;
    cluster.round(1);
    cluster.round(1);
    assert_eq!(cluster.members(), members);
    assert_eq!(cluster.group().counts.healthy, 2);
    assert_eq!(cluster.group().obstacle, None);
}
