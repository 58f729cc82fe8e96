//! Test fixtures: fixed ids, plausible commands, and `TestCluster`, which applies entries one by
//! one and checks every invariant after each.

pub mod billing;
pub mod class;
mod cluster;
pub mod groups;
pub mod lab;
pub mod memory;
pub mod networks;
pub mod recorded;
pub mod room;
pub mod routes;
pub mod settings;
pub mod site;
pub mod storage;

use nube_state::change_log::Scope;
use nube_state::cluster::join_token::{CreateJoinToken, RedeemJoinToken};
use nube_state::cluster::member::{NewMember, RegisterMembers, RemoveMember};
use nube_state::cluster::trust::{Ceiling, RemoveNode};
use nube_state::command::{
    ChangeInstance, CreateAccessKey, CreatePrincipal, CreateProject, ImportSshKey, InitCluster,
    LaunchInstances, NewInstance, NodeSeen, Observed, PowerAction, RegisterImage, ReportInstances,
    SetNodeLabels, SetNodeReachable, SetProjectIsolation, SetRole, Tick,
};
use nube_state::compute::eviction::{FenceNode, ReplaceInstance};
use nube_state::compute::exec::NoteExec;
use nube_state::compute::instance::resize::ResizeInstance;
use nube_state::storage::image::OfferImage;
use nube_state::storage::snapshot::CreateSnapshot;
use nube_state::storage::upload::NoteUpload;
use nube_state::{
    Accelerator, AccessRole, Blob, Command, DiskFormat, Envelope, Explanation, HostFailurePolicy,
    HostNeeds, HostVerdict, Instance, InstanceStage, InstanceState, Isolation, JoinRole, NodeFacts,
    Outcome, PrincipalKind, Quota, Request, State, apply, invariant,
};
use nube_types::{
    AccessKeyId, ImageId, InstanceId, Labels, Mib, Name, NetworkId, NodeId, PlacementEpoch,
    PrincipalId, ProjectId, RequestId, SnapshotId, SshKeyId, TimestampMs,
};

#[allow(unused_imports)]
pub use cluster::{raise_version, revoke_operators};

/// The default project.
pub const PROJECT: ProjectId = ProjectId(1);
pub const NETWORK: NetworkId = NetworkId(1);
pub const IMAGE: ImageId = ImageId(1);
pub const KEY: SshKeyId = SshKeyId(1);
/// When scenarios start: 2026-11-22 00:00:00 UTC.
pub const BEGIN_MS: u64 = 20_779 * 86_400_000;

pub fn name(text: &str) -> Name {
    Name::new(text).expect("tests use valid names")
}

/// The time `ms` after the start of a scenario.
pub fn at_ms(ms: u64) -> TimestampMs {
    TimestampMs(BEGIN_MS + ms)
}

pub fn init() -> Command {
    let (project, network) = (PROJECT, NETWORK);
    Command::InitCluster(InitCluster {
        cluster_id: [7; 16],
        project,
        network,
        network_prices: false,
        defaults_of_0_4: false,
        defaults_of_0_5: false,
    })
}

pub fn tick() -> Command {
    Command::Tick(Tick { seen: Vec::new() })
}

pub fn tick_seen(node: NodeId, at: TimestampMs) -> Command {
    Command::Tick(Tick {
        seen: vec![NodeSeen { node, at }],
    })
}

pub fn ssh_key(id: SshKeyId, text: &str, material: &str) -> Command {
    Command::ImportSshKey(ImportSshKey {
        added_by: None,
        project: PROJECT,
        id,
        name: name(text),
        public_key: format!("ssh-ed25519 {material} {text}"),
        fingerprint: format!("SHA256:{material}"),
        algorithm: "ssh-ed25519".to_owned(),
        allow_duplicate: false,
    })
}

pub fn image(id: ImageId, text: &str) -> RegisterImage {
    RegisterImage {
        project: PROJECT,
        id,
        name: name(text),
        version: "13".to_owned(),
        architecture: "x86_64".to_owned(),
        user: "debian".to_owned(),
        disk: Blob {
            sha256: [1; 32],
            size_bytes: 300 << 20,
        },
        disk_format: DiskFormat::Qcow2,
        virtual_size_bytes: 900 << 20,
        kernel: Some(Blob {
            sha256: [2; 32],
            size_bytes: 9 << 20,
        }),
        initrd: None,
        cmdline: "console=ttyS0".to_owned(),
        memory_min: Mib(64),
        disk_min: Mib(512),
        datasource: nube_state::Datasource::Seed,
        clones_of: None,
        firmware: nube_state::Firmware::Bios,
        exposed_ports: Vec::new(),
        hints: None,
        layer: None,
        disk_use: nube_state::DiskUse::Unknown,
        boot: None,
        memory: None,
    }
}

/// Shares an image with a project, or publishes it. Withdrawing applies to all versions.
pub fn offer(id: ImageId, with: Option<&str>, offered: bool) -> Command {
    Command::OfferImage(OfferImage {
        to_children: false,
        project: PROJECT,
        image: id,
        with: with.map(name),
        offered,
        all_versions: !offered,
    })
}

pub fn facts(id: NodeId, agent_epoch: u64) -> NodeFacts {
    NodeFacts {
        id,
        name: name(&format!("n{}", id.0)),
        zone: "a".to_owned(),
        agent_epoch,
        boot_id: "boot".to_owned(),
        agent_version: "0.1.0".to_owned(),
        hypervisor_version: "10.0".to_owned(),
        kernel_version: "6.12".to_owned(),
        vcpus: 2,
        vcpu_overcommit_percent: 400,
        memory: Mib(1024),
        disk: Mib(16 * 1024),
        accelerator: Accelerator::Tcg,
        accelerator_reason: "no /dev/kvm".to_owned(),
        isolation: Isolation::None,
        drivers: vec!["qemu".to_owned()],
        labels: Labels::from([("rack".to_owned(), "r1".to_owned())]),
        unknown: Vec::new(),
        overlay_address: None,
        overlay_key: None,
        overlay_key_next: None,
        abilities: None,
    }
}

pub fn node(id: NodeId, agent_epoch: u64) -> Command {
    Command::RegisterNode(facts(id, agent_epoch))
}

pub fn reachable(node: NodeId, reachable: bool, last_seen: TimestampMs) -> Command {
    Command::SetNodeReachable(SetNodeReachable {
        node,
        reachable,
        last_seen,
    })
}

pub fn new_instance(id: InstanceId, text: &str, node: NodeId) -> NewInstance {
    let ssh_host_public_key = format!("ssh-ed25519 host-{:x}", id.0);
    NewInstance {
        explanation: None,
        id,
        name: name(text),
        node,
        ssh_host_public_key,
    }
}

pub fn launch(instances: Vec<NewInstance>) -> LaunchInstances {
    LaunchInstances {
        if_revision: None,
        project: PROJECT,
        instance_type: "n1.micro".to_owned(),
        image: IMAGE,
        ssh_keys: vec![KEY],
        user_data_sealed: vec![9; 5],
        labels: Labels::from([("team".to_owned(), "web".to_owned())]),
        instances,
        on_host_failure: HostFailurePolicy::Keep,
        needs: HostNeeds::default(),
        network: None,
        subnet: None,
        address: None,
        security_groups: Vec::new(),
        image_named: None,
        options: None,
        expose: None,
        new_volumes: None,
        sleep_policy: None,
        segments: None,
    }
}

/// As [`launch_one`], for an instance that may be replaced.
pub fn launch_replaceable(id: InstanceId, node: NodeId) -> Command {
    let text = format!("web-{}", id.0);
    Command::LaunchInstances(LaunchInstances {
        on_host_failure: HostFailurePolicy::Replace,
        ..launch(vec![new_instance(id, &text, node)])
    })
}

pub fn fence(node: NodeId, fence_epoch: u64) -> Command {
    Command::FenceNode(FenceNode { node, fence_epoch })
}

pub fn replace(instance: InstanceId, from: NodeId, epoch: u32, to: NodeId) -> Command {
    Command::ReplaceInstance(ReplaceInstance {
        instance,
        from,
        epoch: PlacementEpoch(epoch),
        to,
        explanation: None,
    })
}

pub fn launch_one(id: InstanceId, node: NodeId) -> Command {
    let text = format!("web-{}", id.0);
    Command::LaunchInstances(launch(vec![new_instance(id, &text, node)]))
}

pub fn action(instance: InstanceId, action: PowerAction, force: bool) -> Command {
    Command::ChangeInstance(ChangeInstance {
        project: PROJECT,
        instance,
        action,
        force,
        by_name: false,
    })
}

pub fn observed(instance: InstanceId, state: InstanceState, applied_generation: u64) -> Observed {
    Observed {
        instance,
        epoch: PlacementEpoch(1),
        applied_generation,
        state,
        stage: InstanceStage::None,
        reason: String::new(),
        found_dead: false,
        reboot_count: 0,
        failed_generation: None,
    }
}

pub fn report(
    node: NodeId,
    agent_epoch: u64,
    sequence: u64,
    seen: Vec<Observed>,
) -> ReportInstances {
    ReportInstances {
        node,
        agent_epoch,
        sequence,
        full: false,
        observed: seen,
        unknown: Vec::new(),
    }
}

pub fn remove_node(node: NodeId, force: bool) -> Command {
    Command::RemoveNode(RemoveNode { node, force })
}

/// An upload by the default project.
pub fn upload(file: u8, size_bytes: u64, stored: bool) -> Command {
    let sha256 = [file; 32];
    Command::NoteUpload(NoteUpload {
        project: PROJECT,
        file: Blob { sha256, size_bytes },
        stored,
    })
}

pub fn join_token(secret: u8, role: JoinRole, text: &str) -> Command {
    Command::CreateJoinToken(CreateJoinToken {
        hash: [secret; 32],
        role,
        name: name(text),
        ceiling: Ceiling::default(),
    })
}

/// Redeems a token with this key: as a controller if there is an address, else as a host.
pub fn redeem(secret: u8, key: u8, address: Option<&str>) -> Command {
    Command::RedeemJoinToken(RedeemJoinToken {
        hash: [secret; 32],
        public_key_hash: [key; 32],
        address: address.map(str::to_owned),
        node: NodeId(100 + u64::from(key)),
    })
}

pub fn members(ids: &[u64]) -> Command {
    let member = |id: &u64| NewMember {
        id: *id,
        address: format!("c{id}:7000"),
        agent_address: None,
    };
    Command::RegisterMembers(RegisterMembers {
        members: ids.iter().map(member).collect(),
    })
}

pub fn remove_member(id: u64, voters: &[u64], silent: &[u64]) -> Command {
    Command::RemoveMember(RemoveMember {
        id,
        voters: voters.to_vec(),
        silent: silent.to_vec(),
    })
}

pub fn request(id: u8, parameters: u8) -> Request {
    Request {
        project: PROJECT,
        id: RequestId([id; 16]),
        parameters: [parameters; 16],
    }
}

pub fn snapshot(id: u64, text: &str, instance: InstanceId) -> Command {
    Command::CreateSnapshot(CreateSnapshot {
        name: name(text),
        instance,
        image: image(ImageId(id), &format!("snapshot-{id}")),
    })
}

/// `disk` is in MiB.
pub fn resize(instance: InstanceId, size: Option<&str>, disk: Option<u64>) -> Command {
    Command::ResizeInstance(ResizeInstance {
        project: PROJECT,
        instance,
        instance_type: size.map(str::to_owned),
        disk: disk.map(Mib),
        keeps_disk: false,
    })
}

pub fn exec(instance: InstanceId) -> Command {
    Command::NoteExec(NoteExec {
        project: PROJECT,
        instance,
        program: "sh".to_owned(),
    })
}

pub fn restore(id: u64) -> Command {
    Command::RestoreSnapshot(PROJECT, SnapshotId(id))
}

pub fn delete_snapshot(id: u64) -> Command {
    Command::DeleteSnapshot(PROJECT, SnapshotId(id))
}

/// A second tenant.
pub const OTHER: ProjectId = ProjectId(2);
pub const ALICE: PrincipalId = PrincipalId(1);

pub fn project(id: ProjectId, text: &str, quota: Option<Quota>) -> Command {
    Command::CreateProject(CreateProject {
        id,
        name: name(text),
        network: NetworkId(id.0),
        quota,
    })
}

pub fn isolation(project: ProjectId, min: Isolation, binding: bool) -> Command {
    Command::SetProjectIsolation(SetProjectIsolation {
        project,
        min,
        binding,
    })
}

pub fn principal(id: PrincipalId, text: &str) -> Command {
    Command::CreatePrincipal(CreatePrincipal {
        id,
        name: name(text),
        kind: PrincipalKind::User,
    })
}

pub fn role(
    principal: PrincipalId,
    project: Option<ProjectId>,
    role: Option<AccessRole>,
) -> Command {
    Command::SetRole(SetRole {
        principal,
        project,
        role,
    })
}

pub fn access_key(
    id: AccessKeyId,
    principal: PrincipalId,
    project: Option<ProjectId>,
    role: AccessRole,
    ttl_ms: Option<u64>,
) -> Command {
    Command::CreateAccessKey(CreateAccessKey {
        id,
        principal,
        project,
        role,
        secret_hash: [5; 32],
        ttl_ms,
        made_with: None,
    })
}

/// The logout of a session that was issued at log index `id`.
pub fn end_session(key: AccessKeyId, id: u64, expires_at: TimestampMs) -> Command {
    let session = nube_state::identity::session::Session {
        id,
        issued: id,
        expires_at,
    };
    Command::EndSession(key, session)
}

pub fn labels(node: NodeId, set: &[(&str, &str)], remove: &[&str]) -> Command {
    let set = set.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    Command::SetNodeLabels(SetNodeLabels {
        node,
        set: set.collect(),
        remove: remove.iter().map(|key| (*key).to_owned()).collect(),
    })
}

/// A plausible explanation from the scheduler.
pub fn explanation(node: NodeId) -> Explanation {
    let verdict = |node, score, word: &str| HostVerdict {
        node,
        score,
        refused_for: word.to_owned(),
        reason: format!("{word} of {node}"),
    };
    Explanation {
        revision: 4,
        pack: false,
        hosts: vec![verdict(node, 12, ""), verdict(NodeId(9), 0, "memory")],
        hosts_total: 2,
        hosts_fitting: 1,
    }
}

/// A state and the clock of its leader.
#[derive(Debug, Clone, Default)]
pub struct TestCluster {
    pub state: State,
    pub now_ms: u64,
    sequence: u64,
}

impl TestCluster {
    #[track_caller]
    pub fn refused(&mut self, command: Command) -> nube_state::Refusal {
        let before = nube_state::codec::state_hash(&self.state);
        let Outcome::Refused(refusal) = self.apply(None, command.clone()) else {
            panic!("{command:?} was accepted");
        };
        assert_eq!(
            nube_state::codec::state_hash(&self.state),
            before,
            "{command:?}"
        );
        refusal
    }

    /// Initialised, with an image, a key and these nodes (agent epoch 1).
    pub fn with_nodes(nodes: &[NodeId]) -> Self {
        Self::founded_by(vec![init()], nodes)
    }

    /// Like [`Self::with_nodes`], with other commands that create [`PROJECT`].
    pub fn founded_by(founding: Vec<Command>, nodes: &[NodeId]) -> Self {
        let mut cluster = Self::default();
        for command in founding {
            cluster.done(command);
        }
        cluster.done(Command::RegisterImage(image(IMAGE, "debian")));
        cluster.done(ssh_key(KEY, "alice", "AAAA"));
        for id in nodes {
            cluster.done(node(*id, 1));
        }
        cluster
    }

    pub fn apply(&mut self, request: Option<Request>, command: Command) -> Outcome {
        let at = at_ms(self.now_ms);
        let envelope = Envelope {
            source: None,
            request,
            at,
            actor: "operator/admin".to_owned(),
            command,
        };
        let index = self.state.index + 1;
        let outcome = apply(&mut self.state, index, &envelope);
        let broken = invariant::broken(&self.state);
        assert!(
            broken.is_empty(),
            "after entry {index} {envelope:?}: {broken:#?}"
        );
        outcome
    }

    /// Applies a command that must not be refused.
    pub fn done(&mut self, command: Command) -> Outcome {
        let outcome = self.apply(None, command.clone());
        assert!(
            !matches!(outcome, Outcome::Refused(_)),
            "{command:?}: {outcome:?}"
        );
        outcome
    }

    /// The next report of agent epoch 1.
    pub fn report(&mut self, node: NodeId, seen: Vec<Observed>) {
        self.sequence += 1;
        self.done(Command::ReportInstances(report(
            node,
            1,
            self.sequence,
            seen,
        )));
    }

    /// Advances the clock and applies a tick.
    pub fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.done(tick());
    }

    pub fn instance(&self, id: InstanceId) -> &Instance {
        self.state
            .instances
            .get(&id)
            .expect("the scenario keeps this instance")
    }
}

/// Whether the last entry has changed one of the host's networks.
pub fn has_network_news(state: &State, node: NodeId) -> bool {
    let mut networks = nube_state::network::network::of_node(state, node).into_iter();
    let changes = &state.derived.changes;
    networks.any(|id| changes.may_have_changed(Scope::Network(id), state.index - 1))
}
