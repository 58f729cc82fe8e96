//! A test fixture with two hosts and an image. Its state is built by applying commands.

use std::net::Ipv4Addr;

use nube_state::cluster::node::device::{self, Identity, Sighting};
use nube_state::cluster::version::RaiseClusterVersion;
use nube_state::command::{
    AddSecurityRule, AllocateAddress, AssociateAddress, CreateLoadBalancer, CreateNetwork,
    CreateSecurityGroup, InitCluster, LaunchInstances, NewInstance, Observed, RegisterImage,
    ReportInstances, ReportTargetHealth, TargetVerdict,
};
use nube_state::compute::instance_type::{self, Devices};
use nube_state::compute::room::grant::{self, Grant};
use nube_state::network::load_balancer::{HealthCheck, Listener};
use nube_state::network::security_group::{Direction, Peer, Protocol};
use nube_state::{
    Accelerator, Blob, Command, Datasource, DiskFormat, DiskUse, Envelope, Firmware,
    HostFailurePolicy, HostNeeds, Instance, InstanceStage, InstanceState, InstanceType, Isolation,
    NodeFacts, Outcome, SecurityRule, State, apply,
};
use nube_types::ability::word;
use nube_types::{
    AddressId, ImageId, InstanceId, Labels, LoadBalancerId, Mib, Name, NetworkId, NodeId,
    OperationId, PlacementEpoch, ProjectId, SecurityGroupId, SecurityRuleId, TimestampMs,
};

pub const PROJECT: ProjectId = ProjectId(1);
pub const NETWORK: NetworkId = NetworkId(1);
/// The host of [`ClusterFixture::with_cards`].
pub const CARD_HOST: NodeId = NodeId(3);
const IMAGE: ImageId = ImageId(1);

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Facts as `agents::facts` would derive them from a `Hello`.
pub fn facts(id: NodeId) -> NodeFacts {
    NodeFacts {
        id,
        name: name(&format!("node-{}", id.0)),
        zone: "z".to_owned(),
        agent_epoch: 1,
        boot_id: String::new(),
        agent_version: String::new(),
        hypervisor_version: String::new(),
        kernel_version: String::new(),
        vcpus: 64,
        vcpu_overcommit_percent: 100,
        memory: Mib(64 * 1024),
        disk: Mib(640 * 1024),
        accelerator: Accelerator::Tcg,
        accelerator_reason: String::new(),
        isolation: Isolation::None,
        drivers: vec!["qemu".to_owned()],
        labels: Labels::new(),
        unknown: vec![],
        overlay_address: Some(overlay(id).to_bits()),
        overlay_key: Some([u8::try_from(id.0).expect("small"); 32]),
        overlay_key_next: None,
        abilities: None,
    }
}

/// The node's overlay address.
pub fn overlay(node: NodeId) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a_d5_00_00 + u32::try_from(node.0).expect("small"))
}

pub struct ClusterFixture {
    pub state: State,
    drawn: u64,
}

impl ClusterFixture {
    pub fn new() -> Self {
        let mut cluster = Self {
            state: State::default(),
            drawn: 1_000,
        };
        cluster.done(Command::InitCluster(InitCluster {
            cluster_id: [1; 16],
            project: PROJECT,
            network: NETWORK,
            network_prices: true,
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
        cluster.done(Command::RegisterNode(facts(NodeId(1))));
        cluster.done(Command::RegisterNode(facts(NodeId(2))));
        cluster
    }

    /// Adds a host with two cards, and types that take one or both of them for turns of this length.
    pub fn with_cards(turn_s: Option<u32>) -> Self {
        let mut cluster = Self::new();
        cluster.raise_version(4);
        let mut host = facts(CARD_HOST);
        let drivers = [word::LOCAL_VOLUMES, word::HARDWARE_2, word::HARDWARE_3];
        host.drivers.extend(drivers.map(str::to_owned));
        cluster.done(Command::RegisterNode(host));
        for rank in 0..2 {
            let identity = Identity {
                model: "10de:2204:0:0".to_owned(),
                serial: String::new(),
                rank,
                alike: 2,
            };
            let sighting = Sighting {
                address: format!("0000:0{rank}:00.0"),
                obstacle: String::new(),
                advice: String::new(),
            };
            let offer = device::Change::Offer(name("gpu"), identity, sighting);
            cluster.done(Command::ChangeDevice(CARD_HOST, offer));
        }
        for count in 1..=2 {
            let devices = Devices {
                name: name("gpu"),
                count,
                turn_s,
                idle_s: None,
            };
            let size = InstanceType {
                name: format!("g1.x{count}"),
                releases_memory: true,
                devices: Some(Box::new(devices)),
                ..instance_type::default_types().remove(0)
            };
            cluster.done(Command::CreateInstanceType(size, 3_000_000));
        }
        cluster
    }

    /// Launches a VM that waits for this many cards.
    pub fn queue_for_cards(&mut self, called: &str, count: u32) -> InstanceId {
        self.request_launch(called, &format!("g1.x{count}"), CARD_HOST, NETWORK, &[])
    }

    /// Launches a VM that runs with one card.
    pub fn run_with_card(&mut self, called: &str) -> InstanceId {
        let instance = self.queue_for_cards(called, 1);
        let granted = Grant {
            instance,
            host: CARD_HOST,
            operation: OperationId(self.draw()),
        };
        self.done(Command::ChangeRoom(grant::Change::Grant(vec![granted])));
        self.seen(instance, InstanceState::Running);
        instance
    }

    pub fn apply(&mut self, command: Command) -> Outcome {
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

    pub fn done(&mut self, command: Command) {
        let outcome = self.apply(command.clone());
        let refused = matches!(outcome, Outcome::Refused(_));
        assert!(!refused, "{command:?}: {outcome:?}");
    }

    pub fn raise_version(&mut self, version: u32) {
        self.done(Command::RaiseClusterVersion(RaiseClusterVersion {
            version,
        }));
    }

    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    pub fn network(&mut self, called: &str, isolated: bool) -> NetworkId {
        let id = NetworkId(self.draw());
        self.done(Command::CreateNetwork(CreateNetwork {
            project: PROJECT,
            id,
            name: name(called),
            range: "10.9.0.0/24".parse().expect("a range"),
            isolated,
            without_subnet: false,
            restrict_dns: false,
        }));
        id
    }

    /// A running instance.
    pub fn launch(
        &mut self,
        called: &str,
        node: u64,
        network: NetworkId,
        groups: &[SecurityGroupId],
    ) -> InstanceId {
        let id = self.request_launch(called, "n1.micro", NodeId(node), network, groups);
        self.seen(id, InstanceState::Running);
        id
    }

    fn request_launch(
        &mut self,
        called: &str,
        size: &str,
        node: NodeId,
        network: NetworkId,
        groups: &[SecurityGroupId],
    ) -> InstanceId {
        let id = InstanceId(self.draw());
        self.done(Command::LaunchInstances(LaunchInstances {
            segments: None,
            project: PROJECT,
            instance_type: size.to_owned(),
            image: IMAGE,
            ssh_keys: vec![],
            user_data_sealed: vec![],
            labels: Labels::from([("app".to_owned(), called.to_owned())]),
            instances: vec![NewInstance {
                id,
                name: name(called),
                node,
                ssh_host_public_key: String::new(),
                explanation: None,
            }],
            if_revision: None,
            on_host_failure: HostFailurePolicy::Keep,
            needs: HostNeeds::default(),
            network: Some(network),
            subnet: None,
            address: None,
            security_groups: groups.to_vec(),
            image_named: None,
            options: None,
            expose: None,
            new_volumes: None,
            sleep_policy: None,
        }));
        id
    }

    /// Applies a host's report of the instance's state.
    pub fn seen(&mut self, id: InstanceId, state: InstanceState) {
        let instance = self.instance(id).clone();
        let sequence = self.draw();
        self.done(Command::ReportInstances(ReportInstances {
            node: instance.node,
            agent_epoch: 1,
            sequence,
            full: false,
            observed: vec![Observed {
                instance: id,
                epoch: PlacementEpoch(1),
                applied_generation: instance.generation,
                state,
                stage: InstanceStage::Running,
                reason: String::new(),
                found_dead: false,
                reboot_count: 0,
                failed_generation: None,
            }],
            unknown: vec![],
        }));
    }

    pub fn instance(&self, id: InstanceId) -> &Instance {
        self.state.instances.get(&id).expect("launched")
    }

    pub fn group(&mut self, called: &str) -> SecurityGroupId {
        let id = SecurityGroupId(self.draw());
        let rules = (SecurityRuleId(self.draw()), SecurityRuleId(self.draw()));
        self.done(Command::CreateSecurityGroup(CreateSecurityGroup {
            project: PROJECT,
            id,
            name: name(called),
            rules,
            description: None,
            network: None,
        }));
        id
    }

    /// Adds a TCP ingress rule.
    pub fn allow(&mut self, group: SecurityGroupId, ports: (u16, u16), peer: Peer) {
        let id = SecurityRuleId(self.draw());
        self.done(Command::AddSecurityRule(AddSecurityRule {
            project: PROJECT,
            group,
            rule: SecurityRule {
                id,
                direction: Direction::Ingress,
                protocol: Protocol::Tcp,
                port_min: ports.0,
                port_max: ports.1,
                peer,
                description: None,
                only: None,
            },
        }));
    }

    /// An elastic address `198.18.0.N`, and its id.
    pub fn address(&mut self) -> (Ipv4Addr, AddressId) {
        let range = "198.18.0.0/24".parse().expect("a range");
        self.done(Command::AddAddressPool(range));
        let id = AddressId(self.draw());
        self.done(Command::AllocateAddress(AllocateAddress {
            project: PROJECT,
            id,
            name: name(&format!("ip-{}", id.0)),
        }));
        let held = self.state.addresses.get(&id).expect("allocated");
        (Ipv4Addr::from_bits(held.address), id)
    }

    pub fn associate(&mut self, address: AddressId, instance: InstanceId) {
        self.done(Command::AssociateAddress(AssociateAddress {
            project: PROJECT,
            address,
            instance,
            take: false,
        }));
    }

    /// Listens on TCP 80; targets are instances called `app`, at port 8080.
    pub fn balancer(&mut self, app: &str, elastic: Option<AddressId>) -> LoadBalancerId {
        let id = LoadBalancerId(self.draw());
        self.done(Command::CreateLoadBalancer(CreateLoadBalancer {
            subnet: None,
            allocates_address: false,
            options: Default::default(),
            project: PROJECT,
            id,
            name: name("front"),
            network: NETWORK,
            listeners: vec![Listener {
                protocol: Protocol::Tcp,
                port: 80,
                target_port: 8080,
            }],
            target_labels: Labels::from([("app".to_owned(), app.to_owned())]),
            health_check: HealthCheck {
                port: 8080,
                interval_ms: 1_000,
                threshold: 2,
            },
            elastic_address: elastic,
        }));
        id
    }

    pub fn checked(&mut self, balancer: LoadBalancerId, instance: InstanceId, healthy: bool) {
        let node = self.instance(instance).node;
        self.done(Command::ReportTargetHealth(ReportTargetHealth {
            node,
            targets: vec![TargetVerdict {
                load_balancer: balancer,
                instance,
                epoch: PlacementEpoch(1),
                healthy,
                reason: String::new(),
            }],
        }));
    }
}
