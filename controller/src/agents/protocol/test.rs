//! Tests of `AgentSession` with simulated consensus and clock. Outputs are compared as strings.

use std::collections::BTreeMap;

use nube_proto::agent::v1::{self as agent, Heartbeat, Hello};
use nube_state::command::{
    InitCluster, InstanceTraffic, ReportTargetHealth, ReportTraffic, TargetVerdict,
};
use nube_state::{Envelope, Kind, Refusal, apply};
use nube_types::{InstanceId, LoadBalancerId, NetworkId, PlacementEpoch, ProjectId, TimestampMs};

use super::*;
use crate::fixture::{self, ClusterFixture};
use crate::sessions::lease::Leases;

const NODE: NodeId = NodeId(1);

/// A cluster with one host and one session.
struct Cloud {
    state: State,
    leads: bool,
    term: u64,
    now_ms: u64,
    leases: Leases,
    cache: Cache,
    agent_session: AgentSession,
}

fn hello(agent_epoch: u64) -> AgentMessage {
    up(Up::Hello(Hello {
        node_id: NODE.to_string(),
        node_name: "node-1".to_owned(),
        zone: "z".to_owned(),
        agent_epoch,
        vcpus: 4,
        vcpu_overcommit_percent: 100,
        labels: BTreeMap::new().into_iter().collect(),
        ..Hello::default()
    }))
}

fn beat(sequence: u64) -> AgentMessage {
    up(Up::Heartbeat(Heartbeat {
        sequence,
        data: None,
    }))
}

fn report(sequence: u64) -> AgentMessage {
    up(Up::Report(Report {
        agent_epoch: 1,
        sequence,
        ..Report::default()
    }))
}

fn up(message: Up) -> AgentMessage {
    AgentMessage {
        message: Some(message),
    }
}

/// A short description of an output, for assertions.
fn word(output: &Output) -> String {
    match output {
        Output::Down(Down::Leadership(l)) => format!("leadership {} {}", l.leader, l.term),
        Output::Down(Down::Desired(_)) => "desired".to_owned(),
        Output::Down(Down::Networks(_)) => "networks".to_owned(),
        Output::Down(Down::NetworkChanges(_)) => "network changes".to_owned(),
        Output::Down(Down::ReportAck(ack)) => format!("report ack {}", ack.sequence),
        Output::Down(Down::HeartbeatAck(ack)) => match &ack.lease {
            Some(lease) => format!("beat ack {} fence {}", ack.sequence, lease.fence_epoch),
            None => format!("beat ack {}", ack.sequence),
        },
        Output::Down(Down::OpenStream(_)) => "stream".to_owned(),
        Output::Down(Down::WarmImages(_)) => "warm images".to_owned(),
        Output::Down(Down::RenewNow(_)) => "renew".to_owned(),
        Output::Down(Down::Proxy(_)) => "proxy".to_owned(),
        Output::Heard { is_known: true } => "heard".to_owned(),
        Output::Heard { is_known: false } => "heard new".to_owned(),
        Output::Propose(command) => match command.as_ref() {
            Command::RegisterNode(_) => "register".to_owned(),
            Command::ReportInstances(r) => format!("report {}", r.sequence),
            Command::ReportTraffic(r) => format!("traffic {}", r.instances.len()),
            Command::ReportTargetHealth(r) => format!("health {}", r.targets.len()),
            other => format!("{other:?}"),
        },
        Output::Confirm => "confirm".to_owned(),
        Output::End(status) => format!("end {:?}", status.code()),
    }
}

impl Cloud {
    fn new(leads: bool) -> Self {
        let mut cloud = Self {
            state: State::default(),
            leads,
            term: 3,
            now_ms: 0,
            leases: Leases::default(),
            cache: Cache::default(),
            agent_session: AgentSession::new(NODE, 7, Secret::new([1; 32])),
        };
        cloud.apply(Command::InitCluster(InitCluster {
            cluster_id: [1; 16],
            project: ProjectId(1),
            network: NetworkId(1),
            network_prices: false,
            defaults_of_0_4: false,
            defaults_of_0_5: false,
        }));
        cloud
    }

    /// A cluster whose host is registered and has received its desired state.
    fn settled() -> Self {
        let mut cloud = Self::new(true);
        cloud.look();
        cloud.receive(hello(1));
        cloud.commit();
        cloud
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let envelope = Envelope {
            source: None,
            request: None,
            at: TimestampMs(1_000),
            actor: String::new(),
            command,
        };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &envelope)
    }

    fn handle(&mut self, input: Input<'_>) -> Vec<String> {
        let controller_view = ControllerView {
            state: &self.state,
            cache: &self.cache,
            leader_ready: self.leads,
            term: self.term,
        };
        self.agent_session
            .handle(controller_view, input)
            .iter()
            .map(word)
            .collect()
    }

    /// An entry that changes the host's desired state.
    fn change(&mut self) {
        self.state.index += 1;
        let (index, scope) = (self.state.index, nube_state::change_log::Scope::Node(NODE));
        self.state.derived.changes.note(index, scope, None);
    }

    fn look(&mut self) -> Vec<String> {
        self.handle(Input::LeaderView)
    }

    fn receive(&mut self, message: AgentMessage) -> Vec<String> {
        self.handle(Input::Up(Box::new(message)))
    }

    /// Commits the registration of the facts from the last `Hello`.
    fn commit(&mut self) -> Vec<String> {
        let facts = self.agent_session.facts.clone().expect("a hello");
        let outcome = self.apply(Command::RegisterNode(facts));
        self.handle(Input::Proposed(Proposed::Applied(outcome)))
    }

    fn done(&mut self) -> Vec<String> {
        self.handle(Input::Proposed(Proposed::Applied(Outcome::Done)))
    }

    fn confirmed(&mut self, confirmed: bool) -> Vec<String> {
        let mut leases = std::mem::take(&mut self.leases);
        let input = Input::Confirmed {
            confirmed,
            leases: &mut leases,
            now_ms: self.now_ms,
        };
        let words = self.handle(input);
        self.leases = leases;
        words
    }
}

#[test]
fn leadership_and_desired_state_are_sent_once_per_change() {
    let mut cloud = Cloud::new(false);
    assert_eq!(cloud.look(), ["leadership false 3"]);
    assert_eq!(cloud.look(), [""; 0]);
    assert_eq!(cloud.receive(hello(1)), ["heard new"]);
    (cloud.leads, cloud.term) = (true, 4);
    assert_eq!(cloud.look(), ["leadership true 4", "register"]);
    assert_eq!(cloud.look(), [""; 0], "one proposal at a time");
    assert_eq!(cloud.commit(), ["networks", "desired"]);
    assert_eq!(cloud.look(), [""; 0]);
    cloud.change();
    assert_eq!(cloud.look(), ["desired"]);
    cloud.term = 5;
    let words = cloud.look();
    assert_eq!(words, ["leadership true 5", "networks", "desired"]);
}

#[test]
fn an_agent_that_accepts_changes_gets_no_list_and_no_lease_before_it_resumes() {
    let mut cloud = Cloud::settled();
    (cloud.agent_session.accepts_changes, cloud.term) = (true, 4);
    assert_eq!(cloud.look(), ["leadership true 4"]);
    cloud.receive(beat(1));
    assert_eq!(cloud.confirmed(true), ["beat ack 1"]);
    cloud.receive(report(1));
    assert_eq!(cloud.done(), [""; 0], "it may act on an acknowledgement");
    let resume = up(Up::Resume(Resume {
        desired_revision: Some(cloud.state.index),
        networks_revision: Some(cloud.state.index),
        ..Resume::default()
    }));
    assert_eq!(cloud.receive(resume), ["heard"], "it lacks nothing");
    cloud.receive(beat(2));
    assert_eq!(cloud.confirmed(true), ["beat ack 2 fence 0"]);
    cloud.change();
    assert_eq!(cloud.look(), ["desired"]);
}

#[test]
fn an_empty_cluster_has_no_leader_yet() {
    let mut cloud = Cloud::new(true);
    cloud.state = State::default();
    assert_eq!(cloud.look(), ["leadership false 3"]);
    assert_eq!(cloud.receive(hello(1)), ["heard new"]);
}

#[test]
fn changed_facts_are_registered_and_older_agents_are_rejected() {
    let mut cloud = Cloud::settled();
    assert_eq!(cloud.receive(hello(1)), ["heard"], "nothing new");
    assert_eq!(cloud.receive(hello(2)), ["heard new", "register"]);
    cloud.commit();
    assert_eq!(cloud.receive(hello(1)), ["end FailedPrecondition"]);
}

#[test]
fn only_a_message_proves_a_silent_host_alive() {
    let mut cloud = Cloud::settled();
    cloud
        .state
        .nodes
        .update(&NODE, |node| node.reachable = false);
    assert_eq!(cloud.look(), [""; 0]);
    assert_eq!(cloud.receive(beat(1)), ["confirm", "heard", "register"]);
}

#[test]
fn reports_are_acknowledged_after_their_commit_one_at_a_time() {
    let mut cloud = Cloud::settled();
    assert_eq!(cloud.receive(report(1)), ["heard", "report 1"]);
    // Of the reports that arrive meanwhile, only the newest is proposed.
    assert_eq!(cloud.receive(report(2)), ["heard"]);
    assert_eq!(cloud.receive(report(3)), ["heard"]);
    assert_eq!(cloud.done(), ["report ack 1", "report 3"]);
    assert_eq!(cloud.handle(Input::Proposed(Proposed::Lost)), [""; 0]);
    assert_eq!(cloud.receive(report(3)), ["heard", "report 3"]);
    assert_eq!(cloud.receive(report(3)), ["heard"]);
    assert_eq!(cloud.done(), ["report ack 3"], "and not its repetition");
}

#[test]
fn reports_wait_for_the_registration_and_are_not_taken_by_followers() {
    let mut cloud = Cloud::settled();
    assert_eq!(cloud.receive(hello(2)), ["heard new", "register"]);
    assert_eq!(cloud.receive(report(1)), ["heard new"]);
    assert_eq!(cloud.commit(), ["report 1"]);
    cloud.leads = false;
    cloud.done();
    assert_eq!(cloud.receive(report(2)), ["heard"]);
    cloud.leads = true;
    let words = cloud.look();
    assert!(!words.contains(&"report 2".to_owned()), "{words:?}");
}

#[test]
fn a_refusal_ends_the_session() {
    let mut cloud = Cloud::settled();
    cloud.receive(report(1));
    let refusal = Refusal::NotFound {
        kind: Kind::Node,
        reference: String::new(),
    };
    let refused = Proposed::Applied(refusal.into());
    let words = cloud.handle(Input::Proposed(refused));
    assert_eq!(words, ["end FailedPrecondition"]);
}

#[test]
fn the_first_message_must_be_hello() {
    let traffic = up(Up::Traffic(TrafficReport::default()));
    for message in [beat(1), report(1), traffic, AgentMessage { message: None }] {
        let mut cloud = Cloud::new(true);
        cloud.look();
        assert_eq!(cloud.receive(message), ["end InvalidArgument"]);
    }
}

#[test]
fn a_lease_needs_a_confirmation_that_began_after_the_heartbeat() {
    let mut cloud = Cloud::settled();
    assert_eq!(cloud.receive(beat(1)), ["confirm", "heard"]);
    // These two arrive after the ReadIndex started, so it does not cover them. Only the newer one
    // needs another confirmation.
    assert_eq!(cloud.receive(beat(2)), ["heard"]);
    assert_eq!(cloud.receive(beat(3)), ["beat ack 2", "heard"]);
    assert_eq!(cloud.confirmed(true), ["beat ack 1 fence 0", "confirm"]);
    assert_eq!(cloud.confirmed(true), ["beat ack 3 fence 0"]);
    assert_eq!(cloud.confirmed(true), [""; 0]);
}

#[test]
fn a_heartbeat_gets_no_lease_without_confirmed_leadership() {
    let mut cloud = Cloud::settled();
    cloud.receive(beat(1));
    assert_eq!(cloud.confirmed(false), ["beat ack 1"]);
    // Another member led in between and answered the read.
    cloud.receive(beat(2));
    cloud.term = 4;
    let words = cloud.confirmed(true);
    let expected = ["leadership true 4", "networks", "desired", "beat ack 2"];
    assert_eq!(words, expected);
    cloud.receive(beat(3));
    cloud.leads = false;
    let words = cloud.confirmed(true);
    assert_eq!(words, ["leadership false 4", "beat ack 3"]);
    assert_eq!(cloud.receive(beat(4)), ["beat ack 4", "heard"]);
}

#[test]
fn a_lease_never_passes_the_list_it_belongs_to() {
    let mut cloud = Cloud::settled();
    cloud.receive(beat(1));
    cloud.change();
    assert_eq!(cloud.confirmed(true), ["desired", "beat ack 1 fence 0"]);
    // The new facts are not committed yet, so the desired state was not sent.
    cloud.receive(beat(2));
    cloud.receive(hello(2));
    cloud.change();
    assert_eq!(cloud.confirmed(true), ["beat ack 2"]);
}

#[test]
fn a_host_that_is_committed_silent_gets_no_lease() {
    let mut cloud = Cloud::settled();
    cloud.receive(beat(1));
    let reachable = false;
    cloud
        .state
        .nodes
        .update(&NODE, |node| node.reachable = reachable);
    assert_eq!(cloud.confirmed(true), ["beat ack 1"]);
    assert_eq!(cloud.receive(beat(2)), ["confirm", "heard", "register"]);
    cloud.commit();
    assert_eq!(cloud.confirmed(true), ["beat ack 2 fence 0"]);
}

#[test]
fn a_host_under_a_pending_fence_gets_no_lease() {
    let mut cloud = Cloud::settled();
    cloud.leases.lead(Some(cloud.term), 0);
    cloud.now_ms = nube_types::limits::LEASE_WAIT_MS;
    let fence = cloud.leases.begin_fence(NODE, cloud.term, 0, cloud.now_ms);
    assert_eq!(fence, Some(1));
    cloud.receive(beat(1));
    assert_eq!(cloud.confirmed(true), ["beat ack 1"]);
}

/// The session of a host with one instance, `web`, which is a load balancer target.
fn serving() -> (Cloud, InstanceId, LoadBalancerId) {
    let mut cluster = ClusterFixture::new();
    let web = cluster.launch("web", 1, fixture::NETWORK, &[]);
    let balancer = cluster.balancer("web", None);
    let mut cloud = Cloud {
        state: cluster.state,
        ..Cloud::new(true)
    };
    let facts = fixture::facts(NODE);
    cloud.agent_session.facts = Some(facts);
    assert_eq!(cloud.look(), ["leadership true 3", "networks", "desired"]);
    (cloud, web, balancer)
}

fn traffic(instance: InstanceId, placement_epoch: u32, bytes_out: u64) -> AgentMessage {
    up(Up::Traffic(TrafficReport {
        instances: vec![agent::InstanceTraffic {
            instance_id: instance.to_string(),
            placement_epoch,
            bytes_out,
            bytes_in: 0,
        }],
    }))
}

fn health(balancer: LoadBalancerId, instance: InstanceId, healthy: bool) -> AgentMessage {
    up(Up::Health(HealthReport {
        targets: vec![agent::TargetHealth {
            load_balancer_id: balancer.to_string(),
            instance_id: instance.to_string(),
            placement_epoch: 1,
            healthy,
            reason: "x".repeat(1_000),
        }],
    }))
}

#[test]
fn totals_become_an_entry_only_when_they_grew() {
    let (mut cloud, web, _) = serving();
    assert_eq!(cloud.receive(traffic(web, 1, 0)), ["heard"]);
    assert_eq!(
        cloud.receive(traffic(web, 2, 9)),
        ["heard"],
        "not its placement"
    );
    assert_eq!(cloud.receive(traffic(InstanceId(7), 1, 9)), ["heard"]);
    assert_eq!(cloud.receive(traffic(web, 1, 9)), ["heard", "traffic 1"]);
    // Only the newest report waits for the proposal in flight.
    assert_eq!(cloud.receive(traffic(web, 1, 9)), ["heard"]);
    assert_eq!(cloud.receive(traffic(web, 1, 12)), ["heard"]);
    assert_eq!(cloud.receive(report(9_999)), ["heard"]);
    cloud.apply(Command::ReportTraffic(ReportTraffic {
        node: NODE,
        instances: vec![InstanceTraffic {
            instance: web,
            epoch: PlacementEpoch(1),
            bytes_out: 9,
            bytes_in: 0,
        }],
    }));
    assert_eq!(cloud.done(), ["report 9999"], "reports come first");
    assert_eq!(cloud.done(), ["report ack 9999", "traffic 1"]);
    // After a lost proposal the agent resends the totals.
    assert_eq!(cloud.handle(Input::Proposed(Proposed::Lost)), [""; 0]);
    assert_eq!(
        cloud.receive(traffic(web, 1, 9)),
        ["heard"],
        "known already"
    );
    assert_eq!(cloud.receive(traffic(web, 1, 12)), ["heard", "traffic 1"]);
}

#[test]
fn verdicts_become_an_entry_only_when_they_turned() {
    let (mut cloud, web, balancer) = serving();
    let none = || up(Up::Health(HealthReport::default()));
    assert_eq!(cloud.receive(none()), ["heard"], "none known, none said");
    assert_eq!(
        cloud.receive(health(balancer, web, true)),
        ["heard", "health 1"]
    );
    let reason = "x".repeat(100);
    let verdict = |healthy| TargetVerdict {
        load_balancer: balancer,
        instance: web,
        epoch: PlacementEpoch(1),
        healthy,
        reason: reason.clone(),
    };
    cloud.apply(Command::ReportTargetHealth(ReportTargetHealth {
        node: NODE,
        targets: vec![verdict(true)],
    }));
    assert_eq!(cloud.done(), ["networks"], "its hosts hear of it");
    assert_eq!(cloud.receive(health(balancer, web, true)), ["heard"]);
    assert_eq!(
        cloud.receive(health(balancer, web, false)),
        ["heard", "health 1"]
    );
    assert_eq!(cloud.done(), [""; 0]);
    let strange = LoadBalancerId(99);
    assert_eq!(
        cloud.receive(health(strange, web, true)),
        ["heard", "health 1"],
        "what was known is not said any more"
    );
}

#[test]
fn reports_of_networks_are_bounded_and_not_taken_by_followers() {
    let (mut cloud, web, balancer) = serving();
    let malformed = up(Up::Traffic(TrafficReport {
        instances: vec![agent::InstanceTraffic {
            instance_id: "../x".to_owned(),
            ..agent::InstanceTraffic::default()
        }],
    }));
    assert_eq!(cloud.receive(malformed), ["heard", "end InvalidArgument"]);
    let (mut cloud, ..) = serving();
    let many = up(Up::Health(HealthReport {
        targets: vec![agent::TargetHealth::default(); 10_001],
    }));
    assert_eq!(cloud.receive(many), ["heard", "end InvalidArgument"]);
    let (mut cloud, ..) = serving();
    cloud.leads = false;
    cloud.receive(traffic(web, 1, 9));
    cloud.receive(health(balancer, web, true));
    cloud.leads = true;
    let words = cloud.look();
    assert_eq!(
        words,
        ["leadership true 3", "networks", "desired"],
        "they come again by themselves"
    );
}
