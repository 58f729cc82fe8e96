//! Tests of fencing and replacement plans, on states built by applying commands.

use nube_state::command::{
    ChangeInstance, InitCluster, LaunchInstances, NewInstance, PowerAction, RegisterImage,
    SetNodeReachable,
};
use nube_state::{
    Accelerator, Blob, Datasource, DiskFormat, DiskUse, Envelope, Firmware, HostNeeds, Isolation,
    NodeFacts, Outcome, apply,
};
use nube_types::ability::word;
use nube_types::{
    ImageId, InstanceId, Labels, Mib, Name, NetworkId, PlacementEpoch, ProjectId, TimestampMs,
};

use super::*;

const PROJECT: ProjectId = ProjectId(1);
const IMAGE: ImageId = ImageId(1);
const LOST: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

/// A cluster of two hosts, each with capacity for three small instances.
struct TestCluster {
    state: State,
    hosts: Hosts,
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

fn facts(id: NodeId, zone: &str) -> NodeFacts {
    NodeFacts {
        id,
        name: name(&format!("n{}", id.0)),
        zone: zone.to_owned(),
        agent_epoch: 1,
        boot_id: String::new(),
        agent_version: String::new(),
        hypervisor_version: String::new(),
        kernel_version: String::new(),
        vcpus: 8,
        vcpu_overcommit_percent: 100,
        memory: Mib(3 * 128),
        disk: Mib(64 * 1024),
        accelerator: Accelerator::Tcg,
        accelerator_reason: String::new(),
        isolation: Isolation::None,
        drivers: vec!["qemu".to_owned()],
        labels: Labels::new(),
        unknown: vec![],
        overlay_address: None,
        overlay_key: None,
        overlay_key_next: None,
        abilities: None,
    }
}

impl TestCluster {
    fn new() -> Self {
        let mut cluster = Self {
            state: State::default(),
            hosts: Hosts::default(),
        };
        cluster.done(Command::InitCluster(InitCluster {
            cluster_id: [1; 16],
            project: PROJECT,
            network: NetworkId(1),
            network_prices: false,
            defaults_of_0_4: false,
            defaults_of_0_5: false,
        }));
        cluster.done(Command::RegisterImage(RegisterImage {
            project: PROJECT,
            id: IMAGE,
            name: name("micro"),
            version: String::new(),
            architecture: "x86_64".to_owned(),
            user: "user".to_owned(),
            disk: Blob {
                sha256: [1; 32],
                size_bytes: 1,
            },
            disk_format: DiskFormat::Qcow2,
            virtual_size_bytes: 1,
            kernel: None,
            initrd: None,
            cmdline: String::new(),
            memory_min: Mib(1),
            disk_min: Mib(1),
            datasource: Datasource::Seed,
            clones_of: None,
            firmware: Firmware::Bios,
            exposed_ports: Vec::new(),
            hints: None,
            layer: None,
            disk_use: DiskUse::Unknown,
            boot: None,
            memory: None,
        }));
        cluster.done(Command::RegisterNode(facts(LOST, "a")));
        cluster.done(Command::RegisterNode(facts(OTHER, "b")));
        cluster
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let index = self.state.index + 1;
        let envelope = Envelope {
            source: None,
            request: None,
            at: TimestampMs(index),
            actor: String::new(),
            command,
        };
        apply(&mut self.state, index, &envelope)
    }

    fn done(&mut self, command: Command) {
        let outcome = self.apply(command.clone());
        let refused = matches!(outcome, Outcome::Refused(_));
        assert!(!refused, "{command:?}: {outcome:?}");
    }

    fn launch(&mut self, id: u64, node: NodeId, on_host_failure: HostFailurePolicy) {
        self.launch_in(id, node, on_host_failure, None);
    }

    fn launch_in(
        &mut self,
        id: u64,
        node: NodeId,
        on_host_failure: HostFailurePolicy,
        zone: Option<&str>,
    ) {
        self.done(Command::LaunchInstances(LaunchInstances {
            segments: None,
            project: PROJECT,
            instance_type: "n1.micro".to_owned(),
            image: IMAGE,
            ssh_keys: vec![],
            user_data_sealed: vec![],
            labels: Labels::new(),
            instances: vec![NewInstance {
                id: InstanceId(id),
                name: name(&format!("vm-{id}")),
                node,
                ssh_host_public_key: String::new(),
                explanation: None,
            }],
            if_revision: None,
            on_host_failure,
            needs: HostNeeds {
                zone: zone.map(str::to_owned),
                ..HostNeeds::default()
            },
            network: None,
            subnet: None,
            address: None,
            security_groups: vec![],
            image_named: None,
            options: None,
            expose: None,
            new_volumes: None,
            sleep_policy: None,
        }));
    }

    fn desired(&mut self, id: u64, desired: PowerAction) {
        self.done(Command::ChangeInstance(ChangeInstance {
            project: PROJECT,
            instance: InstanceId(id),
            action: desired,
            force: false,
            by_name: false,
        }));
    }

    fn silence(&mut self, node: NodeId) {
        self.done(Command::SetNodeReachable(SetNodeReachable {
            node,
            reachable: false,
            last_seen: TimestampMs(0),
        }));
    }

    /// The hosts that would be fenced if every lease were over.
    fn fences(&self) -> Vec<Command> {
        fences(&self.state, &mut |_, fence_epoch| Some(fence_epoch + 1))
    }

    fn lose(&mut self, node: NodeId) {
        self.silence(node);
        for command in self.fences() {
            self.done(command);
        }
    }

    /// Which instances would go where.
    fn moves(&self) -> Vec<(u64, NodeId)> {
        let commands = replacements(&self.state, &self.hosts, &|_| Vec::new());
        let place = |command| match command {
            Command::ReplaceInstance(c) => (c.instance.0, c.to),
            other => panic!("{other:?}"),
        };
        commands.into_iter().map(place).collect()
    }
}

#[test]
fn silent_hosts_are_fenced_for_what_may_be_replaced_and_wants_to_run() {
    use HostFailurePolicy::{Keep, Replace};
    let mut cluster = TestCluster::new();
    cluster.launch(1, LOST, Keep);
    cluster.launch(2, LOST, Replace);
    assert_eq!(cluster.fences(), [], "it answers");
    cluster.silence(LOST);
    cluster.silence(OTHER);
    let fence = Command::FenceNode(FenceNode {
        node: LOST,
        fence_epoch: 1,
    });
    assert_eq!(cluster.fences(), std::slice::from_ref(&fence));
    let mut asked = Vec::new();
    let waits = fences(&cluster.state, &mut |node, fence_epoch| {
        asked.push((node, fence_epoch));
        None
    });
    assert_eq!((waits, asked), (vec![], vec![(LOST, 0)]));
    cluster.desired(2, PowerAction::Stop);
    assert_eq!(cluster.fences(), [], "nothing runs, nothing is lost");
    cluster.desired(2, PowerAction::Start);
    cluster.done(fence);
    assert_eq!(cluster.fences(), [], "once is enough");
    cluster.desired(2, PowerAction::Delete);
    assert_eq!((cluster.fences(), cluster.moves()), (vec![], vec![]));
}

#[test]
fn each_new_place_counts_for_the_next_and_the_rest_waits() {
    use HostFailurePolicy::{Keep, Replace};
    let mut cluster = TestCluster::new();
    for id in 1..=3 {
        cluster.launch(id, LOST, Replace);
    }
    cluster.launch(4, OTHER, Keep);
    assert_eq!(cluster.moves(), [], "nothing is lost");
    cluster.lose(LOST);
    assert_eq!(cluster.moves(), [(1, OTHER), (2, OTHER)]);
    // A plan reserves nothing: the next round sees the same hosts.
    assert_eq!(cluster.moves(), [(1, OTHER), (2, OTHER)]);
    for command in replacements(&cluster.state, &cluster.hosts, &|_| Vec::new()) {
        cluster.done(command);
    }
    let waits = cluster
        .state
        .instances
        .get(&InstanceId(3))
        .expect("it waits");
    assert!(waits.reason.contains("lost"), "{}", waits.reason);
    assert_eq!(cluster.moves(), []);
    let moved = cluster
        .state
        .instances
        .get(&InstanceId(1))
        .expect("it moved");
    assert_eq!((moved.node, moved.epoch), (OTHER, PlacementEpoch(2)));
    let why = cluster.state.placements.get(&moved.id).expect("explained");
    assert_eq!(why.explanation.hosts[0].node, OTHER);
    // Another host lets the last instance move.
    cluster.done(Command::RegisterNode(facts(NodeId(3), "b")));
    assert_eq!(cluster.moves(), [(3, NodeId(3))]);
}

#[test]
fn what_the_owner_asked_of_the_host_is_asked_again() {
    let mut cluster = TestCluster::new();
    cluster.launch_in(1, LOST, HostFailurePolicy::Replace, Some("a"));
    cluster.lose(LOST);
    assert_eq!(cluster.moves(), [], "the other host is in another zone");
    cluster.done(Command::RegisterNode(facts(NodeId(3), "a")));
    assert_eq!(cluster.moves(), [(1, NodeId(3))]);
}

#[test]
fn a_host_that_has_to_clean_up_takes_nothing_in() {
    let mut cluster = TestCluster::new();
    cluster.launch(1, LOST, HostFailurePolicy::Replace);
    cluster.lose(LOST);
    for command in replacements(&cluster.state, &cluster.hosts, &|_| Vec::new()) {
        cluster.done(command);
    }
    cluster.done(Command::RegisterNode(NodeFacts {
        agent_epoch: 2,
        ..facts(LOST, "a")
    }));
    cluster.lose(OTHER);
    assert_eq!(cluster.moves(), [], "its first host still has the old disk");
}

#[test]
fn an_avoided_host_takes_a_replacement_only_if_no_other_fits() {
    let (mut cluster, third) = (TestCluster::new(), NodeId(3));
    cluster.done(Command::RegisterNode(facts(third, "c")));
    cluster.launch(1, LOST, HostFailurePolicy::Replace);
    cluster.lose(LOST);
    let target = |avoid: &[NodeId]| {
        let commands = replacements(&cluster.state, &cluster.hosts, &|_| avoid.to_vec());
        match &commands[..] {
            [Command::ReplaceInstance(command)] => command.to,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(target(&[OTHER]), third);
    assert_eq!(target(&[third]), OTHER);
    assert_eq!(target(&[OTHER, third]), target(&[]));
}

#[test]
fn the_desired_state_marks_vms_that_require_kvm() {
    let mut cluster = TestCluster::new();
    cluster.launch(1, OTHER, HostFailurePolicy::Keep);
    for (accelerator, isolation, required) in [
        (None, None, false),
        (Some(Accelerator::Tcg), Some(Isolation::None), false),
        (Some(Accelerator::Kvm), None, true),
        (None, Some(Isolation::Hardware), true),
    ] {
        let launched = cluster.state.instances.get(&InstanceId(1));
        let mut instance = launched.expect("launched").clone();
        (instance.needs.accelerator, instance.needs.isolation) = (accelerator, isolation);
        cluster.state.instances.put(instance);
        let secret = crate::auth::secret::Secret::new([1; 32]);
        let keys = &mut crate::agents::desired::HostKeys::new();
        let desired = crate::agents::desired::of_node(&cluster.state, &secret, keys, OTHER);
        let spec = desired.instances[0].spec.as_ref().expect("it should run");
        assert_eq!(spec.requires_kvm, required, "{accelerator:?} {isolation:?}");
    }
}

#[test]
fn a_host_that_cannot_serve_the_network_is_not_chosen() {
    let mut cluster = TestCluster::new();
    cluster.launch(1, LOST, HostFailurePolicy::Replace);
    cluster.lose(LOST);
    assert_eq!(cluster.moves(), [(1, OTHER)]);
    cluster.state.uplink.put(uplink::Uplink {
        guest_mtu: Some(1_300),
        ..Default::default()
    });
    assert_eq!(cluster.moves(), [], "its agent is too old");
    let mut current = facts(NodeId(3), "b");
    current.drivers.push(word::HARDWARE_2.to_owned());
    cluster.done(Command::RegisterNode(current));
    assert_eq!(cluster.moves(), [(1, NodeId(3))]);
}
