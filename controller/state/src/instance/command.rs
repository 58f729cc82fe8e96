//! Commands about instances, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{
    ImageId, InstanceId, Labels, Name, NetworkId, NodeId, PlacementEpoch, ProjectId,
    SecurityGroupId, SshKeyId, SubnetId,
};

use crate::event::Note;
use crate::{Explanation, HostFailurePolicy, HostNeeds, InstanceStage, InstanceState, Kind, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LaunchInstances {
    /// Owner and payer.
    #[n(0)]
    pub project: ProjectId,
    /// Name of the type.
    #[n(1)]
    pub instance_type: String,
    /// What they boot.
    #[n(2)]
    pub image: ImageId,
    /// Who may log in.
    #[n(3)]
    pub ssh_keys: Vec<SshKeyId>,
    /// Sealed by the proposer: the log never holds it in clear.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub user_data_sealed: Vec<u8>,
    /// Checked labels.
    #[n(5)]
    pub labels: Labels,
    /// Each with its host: chosen outside, checked again here.
    #[n(6)]
    pub instances: Vec<NewInstance>,
    /// Refuse when what placements rest on has changed since.
    #[n(7)]
    pub if_revision: Option<u64>,
    /// What becomes of them when their host is lost.
    #[n(8)]
    pub on_host_failure: HostFailurePolicy,
    /// What the owner asked of their hosts.
    #[n(9)]
    pub needs: HostNeeds,
    /// Where they get their ports; absent: the default network.
    #[n(10)]
    pub network: Option<NetworkId>,
    /// Absent: any subnet of the network.
    #[n(11)]
    pub subnet: Option<SubnetId>,
    /// IPv4 address of the only instance; absent: the next free one.
    #[n(12)]
    pub address: Option<u32>,
    /// None: the default group.
    #[n(13)]
    pub security_groups: Vec<SecurityGroupId>,
    /// What the caller called the image, unless by its id. It was looked up on a state that
    /// may have been older than this entry: if it means another image by now, as a newer
    /// version, the launch is refused and looks it up again.
    #[n(14)]
    pub image_named: Option<String>,
}

/// One instance to create.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewInstance {
    /// Drawn by the proposer.
    #[n(0)]
    pub id: InstanceId,
    /// Unique among the project's living instances.
    #[n(1)]
    pub name: Name,
    /// The scheduler's choice.
    #[n(2)]
    pub node: NodeId,
    /// Derived by the proposer from the cluster secret and the id; the private
    /// half is never in the log.
    #[n(3)]
    pub ssh_host_public_key: String,
    /// Why this host.
    #[n(4)]
    pub explanation: Option<Explanation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeInstance {
    /// Owner; another project's instance is absent.
    #[n(0)]
    pub project: ProjectId,
    /// Which.
    #[n(1)]
    pub instance: InstanceId,
    /// What is wished.
    #[n(2)]
    pub action: PowerAction,
    /// Skip the power button.
    #[n(3)]
    pub force: bool,
    /// The caller named it, and the name was looked up on a state that may have been
    /// older than this entry. One that was deleted since is refused, for its name may
    /// mean another instance by now.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub by_name: bool,
}

/// What an owner may wish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum PowerAction {
    /// Legal unless deleted.
    #[n(0)]
    Start,
    /// Legal unless deleted.
    #[n(1)]
    Stop,
    /// Legal while running.
    #[n(2)]
    Reboot,
    /// Always legal.
    #[n(3)]
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportInstances {
    /// Who reports; only what is placed there changes.
    #[n(0)]
    pub node: NodeId,
    /// Grows with each start of the agent.
    #[n(1)]
    pub agent_epoch: u64,
    /// Grows with each report of that epoch.
    #[n(2)]
    pub sequence: u64,
    /// Instances not listed do not exist there.
    #[n(3)]
    pub full: bool,
    /// What is seen.
    #[n(4)]
    pub observed: Vec<Observed>,
    /// Found on the host and explained by nothing.
    #[n(5)]
    pub unknown: Vec<String>,
}

/// What an agent sees of one instance.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Observed {
    /// Which.
    #[n(0)]
    pub instance: InstanceId,
    /// Of which placement; another one's report changes nothing.
    #[n(1)]
    pub epoch: PlacementEpoch,
    /// The newest fulfilled wish.
    #[n(2)]
    pub applied_generation: u64,
    /// What it is.
    #[n(3)]
    pub state: InstanceState,
    /// How far it has come.
    #[n(4)]
    pub stage: InstanceStage,
    /// For people.
    #[n(5)]
    pub reason: String,
    /// It ended while no agent watched.
    #[n(6)]
    pub found_dead: bool,
    /// Reboots fulfilled.
    #[n(7)]
    pub reboot_count: u64,
}

pub(crate) fn note_launch(_: &State, c: &LaunchInstances) -> Option<Note> {
    let first = c.instances.first()?;
    let detail = format!("{} × {}", c.instances.len(), c.instance_type);
    let note = Note::new("instance.launch", Kind::Instance, first.id, &first.name);
    Some(note.of(c.project).saying(detail))
}

pub(crate) fn note_change(state: &State, c: &ChangeInstance) -> Note {
    let action = match c.action {
        PowerAction::Start => "instance.start",
        PowerAction::Stop => "instance.stop",
        PowerAction::Reboot => "instance.reboot",
        PowerAction::Delete => "instance.delete",
    };
    Note::of_instance(action, state, c.project, c.instance).saying(if c.force {
        "forced"
    } else {
        ""
    })
}
