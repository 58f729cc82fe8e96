//! Commands about instances, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{
    ImageId, InstanceId, Labels, Mib, Name, NetworkId, NodeId, PlacementEpoch, ProjectId,
    SecurityGroupId, SshKeyId, SubnetId, TimestampMs,
};

use crate::cluster::event::Note;
use crate::{Explanation, HostFailurePolicy, HostNeeds, InstanceStage, InstanceState, Kind, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LaunchInstances {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance_type: String,
    #[n(2)]
    pub image: ImageId,
    #[n(3)]
    pub ssh_keys: Vec<SshKeyId>,
    /// The proposer encrypts it, so that the log never holds it in plain text.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub user_data_sealed: Vec<u8>,
    #[n(5)]
    pub labels: Labels,
    /// Their hosts are chosen by the scheduler and checked again on apply.
    #[n(6)]
    pub instances: Vec<NewInstance>,
    /// Refuse if `State::placement_revision` is newer than this.
    #[n(7)]
    pub if_revision: Option<u64>,
    #[n(8)]
    pub on_host_failure: HostFailurePolicy,
    /// The owner's placement constraints.
    #[n(9)]
    pub needs: HostNeeds,
    /// `None` for the default network.
    #[n(10)]
    pub network: Option<NetworkId>,
    /// `None`: any subnet of the network.
    #[n(11)]
    pub subnet: Option<SubnetId>,
    /// IPv4 address, for a single instance only; `None` for the next free one.
    #[n(12)]
    pub address: Option<u32>,
    /// An empty list stands for the default group.
    #[n(13)]
    pub security_groups: Vec<SecurityGroupId>,
    /// The name by which the caller referred to the image, if not by id. It may have been resolved
    /// on an older state. If it now resolves to another image, such as a newer version, the launch
    /// is refused and the proposer resolves it again.
    #[n(14)]
    pub image_named: Option<String>,
    /// `None` if all have their defaults, as in cluster version 0.
    #[n(15)]
    pub options: Option<LaunchOptions>,
    /// The ports to expose on each instance.
    #[n(16)]
    pub expose: Option<Vec<crate::network::exposed_port::Service>>,
    /// The volumes to create for each instance.
    #[n(17)]
    pub new_volumes: Option<Vec<crate::storage::volume::bound::NewVolume>>,
    #[n(18)]
    pub sleep_policy: Option<nube_types::sleep::Policy>,
    /// Each instance gets a further interface on each of these.
    #[n(19)]
    pub segments: Option<Vec<nube_types::SegmentId>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct LaunchOptions {
    /// The disk has at least this size.
    #[n(0)]
    pub disk: Option<Mib>,
    #[n(1)]
    pub protected: bool,
    #[n(2)]
    pub expires_at: Option<TimestampMs>,
    /// Each instance gets an ephemeral address. `None` lets its subnet decide.
    #[n(3)]
    pub public_address: Option<bool>,
    /// `None` for the image's.
    #[n(4)]
    pub devices: Option<nube_types::hardware::Devices>,
    /// Even if its subnet gives one.
    #[cbor(n(5), skip_if = "std::ops::Not::not")]
    pub without_public_ipv6: bool,
    #[n(6)]
    pub behavior: Option<super::behavior::Behavior>,
    /// The delay of the policy `Restore`, or `None` for the default.
    #[n(7)]
    pub restore_delay_s: Option<u32>,
    #[n(8)]
    pub start_priority: Option<u32>,
    /// Each instance gets a published name for this port.
    #[n(9)]
    pub published_port: Option<u16>,
    /// The name of `published_port` requires a login.
    #[cbor(n(10), skip_if = "std::ops::Not::not")]
    pub publishes_with_login: bool,
    /// The routed interface leads only to the host. It needs `segments`.
    #[cbor(n(11), skip_if = "std::ops::Not::not")]
    pub is_confined: bool,
    /// Outside the hours of its class it stays stopped, also if those are not binding.
    #[cbor(n(12), skip_if = "std::ops::Not::not")]
    pub awaits_lesson: bool,
    /// The instances resume the memory of their image.
    #[cbor(n(13), skip_if = "std::ops::Not::not")]
    pub resumes_memory: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewInstance {
    /// The proposer generates the id.
    #[n(0)]
    pub id: InstanceId,
    /// The name is unique among the project's undeleted instances.
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub node: NodeId,
    /// Derived by the proposer from the cluster secret and the id; the private
    /// half is never in the log.
    #[n(3)]
    pub ssh_host_public_key: String,
    #[n(4)]
    pub explanation: Option<Explanation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeInstance {
    /// Another project's instance is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub action: PowerAction,
    /// Skip the graceful shutdown.
    #[n(3)]
    pub force: bool,
    /// The caller used a name, which may have been resolved on an older state. An instance that was
    /// deleted since is refused, because the name may now refer to another one.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub by_name: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum PowerAction {
    /// Allowed unless deleted.
    #[n(0)]
    Start,
    /// Allowed unless deleted.
    #[n(1)]
    Stop,
    /// Allowed while running.
    #[n(2)]
    Reboot,
    /// Allowed unless the instance is protected.
    #[n(3)]
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportInstances {
    /// Only instances placed on this node are affected.
    #[n(0)]
    pub node: NodeId,
    /// The epoch increases with each start of the agent.
    #[n(1)]
    pub agent_epoch: u64,
    /// The sequence increases with each report in that epoch.
    #[n(2)]
    pub sequence: u64,
    /// Instances that are not listed do not exist on the host.
    #[n(3)]
    pub full: bool,
    #[n(4)]
    pub observed: Vec<Observed>,
    /// Objects on the host that the agent cannot account for.
    #[n(5)]
    pub unknown: Vec<String>,
}

/// An agent's observation of one instance.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Observed {
    #[n(0)]
    pub instance: InstanceId,
    /// Reports about another placement are ignored.
    #[n(1)]
    pub epoch: PlacementEpoch,
    /// The newest generation that the host has applied.
    #[n(2)]
    pub applied_generation: u64,
    #[n(3)]
    pub state: InstanceState,
    #[n(4)]
    pub stage: InstanceStage,
    #[n(5)]
    pub reason: String,
    /// It exited while no agent was running.
    #[n(6)]
    pub found_dead: bool,
    /// Reboots completed.
    #[n(7)]
    pub reboot_count: u64,
    /// The generation that the host has given up on. From cluster version 2.
    #[n(8)]
    pub failed_generation: Option<u64>,
}

pub(crate) fn note_launch(_: &State, command: &LaunchInstances) -> Option<Note> {
    let first = command.instances.first()?;
    let detail = format!("{} × {}", command.instances.len(), command.instance_type);
    let note = Note::new("instance.launch", Kind::Instance, first.id, &first.name);
    Some(note.in_project(command.project).detail(detail))
}

pub(crate) fn note_change(state: &State, command: &ChangeInstance) -> Note {
    let action = match command.action {
        PowerAction::Start => "instance.start",
        PowerAction::Stop => "instance.stop",
        PowerAction::Reboot => "instance.reboot",
        PowerAction::Delete => "instance.delete",
    };
    Note::of_instance(action, state, command.project, command.instance).detail(if command.force {
        "forced"
    } else {
        ""
    })
}
