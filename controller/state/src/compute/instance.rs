//! The instance record and its states. `launch` creates instances, `power` changes their desired
//! state, `observe` applies agents' reports, `resize`, `update`, `keys` and `rebuild` change them,
//! and `lifecycle` enforces deadlines and finishes deletes. `admission` says what a busy one admits.
//!
//! ```text
//!            launch
//!              │            report            report
//!              ▼
//!           pending ──────► starting ──────► running ──┐ stop, power-off
//!              ▲                │  │            │       ▼
//!              │ start          │  └─► failed ◄─┘    stopping ──► stopped
//!              └────────────────┴──────────┴────────────┴────────────┘
//!   any state ── delete ──► deleting ── report, or host unreachable ──► deleted
//! ```

pub mod admission;
pub mod behavior;
pub(crate) mod command;
pub mod keys;
pub mod launch;
pub mod lifecycle;
pub mod media;
pub mod observe;
pub mod pinned;
pub mod power;
pub mod rebuild;
pub mod resize;
pub mod sleep;
pub mod start_order;
mod state;
mod store;
pub mod update;

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use minicbor::{Decode, Encode};
use nube_types::hardware::Hardware;
use nube_types::net::{self, PublicPrefix};
use nube_types::{
    ImageId, InstanceId, Labels, Mib, Name, NetworkId, NodeId, PlacementEpoch, ProjectId,
    ScalingGroupId, SecurityGroupId, SshKeyId, TimestampMs,
};

use crate::compute::instance_type::InstanceType;
use crate::compute::placement::HostNeeds;
use crate::identity::project::ProjectUse;
use crate::network::uplink::Entry;
use crate::outcome::{Kind, Refusal};
use crate::reason::Reason;
use crate::reference::{OnDelete, Reference};
use crate::resource;
use crate::resource::owned_resource;
use crate::state::State;
pub use state::{DesiredState, InstanceStage, InstanceState};
pub(crate) use store::store;

/// What happens to an instance whose host is lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum HostFailurePolicy {
    /// It waits for its host, and for its disk there.
    #[default]
    #[n(0)]
    Keep,
    /// It runs only under a lease. Once that has certainly expired, it starts on another host with
    /// a new disk.
    #[n(1)]
    Replace,
    /// It runs only under a lease as long as its delay. Once that has certainly expired, it is
    /// restored from its newest backup on another host.
    #[n(2)]
    Restore,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Instance {
    #[n(0)]
    pub id: InstanceId,
    #[n(1)]
    pub project: ProjectId,
    /// The name is unique among the project's undeleted instances. It is also the guest's host
    /// name.
    #[n(2)]
    pub name: Name,
    /// The type's name is also the resource name in the price book.
    #[n(3)]
    pub instance_type: String,
    #[n(4)]
    pub image: ImageId,
    #[n(5)]
    pub desired: DesiredState,
    #[n(6)]
    pub state: InstanceState,
    #[n(7)]
    pub stage: InstanceStage,
    /// Human-readable reason for the state.
    #[n(8)]
    pub reason: String,
    #[n(9)]
    pub vcpus: u32,
    #[n(10)]
    pub memory: Mib,
    /// The disk is at least as large as that of its type, unless a resize has kept it.
    #[n(11)]
    pub disk: Mib,
    #[n(12)]
    pub node: NodeId,
    /// The epoch increases with each placement.
    #[n(13)]
    pub epoch: PlacementEpoch,
    #[n(14)]
    pub network: NetworkId,
    /// IPv4 address in `network`.
    #[n(15)]
    pub address: u32,
    /// The address comes from a counter, so it is never used twice.
    #[cbor(n(16), with = "minicbor::bytes")]
    pub mac: [u8; 6],
    /// The id of each of `authorized_keys`.
    #[n(17)]
    pub ssh_keys: Vec<SshKeyId>,
    /// OpenSSH lines: guests keep keys that are deleted later.
    #[n(18)]
    pub authorized_keys: Vec<String>,
    /// The guest's SSH host key, known before it boots.
    #[n(19)]
    pub ssh_host_public_key: String,
    /// The user-data is encrypted, and is decrypted only for its host.
    #[cbor(n(20), with = "minicbor::bytes")]
    pub user_data_sealed: Vec<u8>,
    #[n(21)]
    pub labels: Labels,
    #[n(22)]
    pub created_at: TimestampMs,
    /// When `state` last changed; deadlines count from here.
    #[n(23)]
    pub state_changed_at: TimestampMs,
    /// The generation increases with each change of the desired state.
    #[n(24)]
    pub generation: u64,
    /// The newest generation that the host has applied.
    #[n(25)]
    pub applied_generation: u64,
    /// Reboots requested so far.
    #[n(26)]
    pub reboot_count: u64,
    /// Skip the graceful shutdown for the current generation.
    #[n(27)]
    pub force: bool,
    /// Billed runs so far; the newest may be open.
    #[n(28)]
    pub runs: u32,
    /// Deleted, and the host has not confirmed that nothing is left: address
    /// and capacity stay reserved.
    #[n(29)]
    pub host_owes_cleanup: bool,
    /// Log index of the last change.
    #[n(30)]
    pub revision: u64,
    /// Login user of the image.
    #[n(31)]
    pub user: String,
    #[n(32)]
    pub on_host_failure: HostFailurePolicy,
    /// The owner's placement constraints, which apply again when it is replaced.
    #[n(33)]
    pub needs: HostNeeds,
    /// The groups are in id order. An empty list stands for the project's default group.
    #[n(34)]
    pub security_groups: Vec<SecurityGroupId>,
    /// The type that takes effect at the next start or reboot.
    #[n(35)]
    pub next_type: Option<InstanceType>,
    /// It cannot be deleted or rebuilt.
    #[cbor(n(36), skip_if = "std::ops::Not::not")]
    pub protected: bool,
    /// It is deleted at this time. Never set on a protected or deleted instance.
    #[n(37)]
    pub expires_at: Option<TimestampMs>,
    /// `None` while the guest needs only the keys of its launch.
    #[n(38)]
    pub key_changes: Option<Box<keys::KeyChanges>>,
    /// The group that launched it. A deleted instance may outlive the group.
    #[n(39)]
    pub scaling_group: Option<ScalingGroupId>,
    /// `None` for version 1 and for containers.
    #[n(40)]
    pub hardware: Option<Hardware>,
    /// The size of its image on its host. `None` if its disk predates cluster version 2.
    #[n(41)]
    pub pinned: Option<Mib>,
    /// Once it is set, it stays, so that the host also learns of an ejected disc.
    #[n(42)]
    pub media: Option<Box<media::Media>>,
    /// How often a Windows VM has got a new disk. `None` for 0.
    #[n(43)]
    pub disk_generation: Option<u32>,
    /// The MTU is fixed at the launch, because guests write it into their configuration. `None`
    /// stands for 1370.
    #[n(44)]
    pub mtu: Option<u32>,
    /// Takes the place of its unique local address. Fixed at the launch.
    #[n(45)]
    pub public_ipv6: Option<Ipv6Addr>,
    #[n(46)]
    pub behavior: Option<behavior::Behavior>,
    /// Its last start after a stop.
    #[n(47)]
    pub started_at: Option<TimestampMs>,
    /// Once it is set, it stays, because the host's journal continues from it.
    #[n(48)]
    pub sleep: Option<Box<sleep::Sleep>>,
    /// It is set exactly for the policy [`HostFailurePolicy::Restore`].
    #[n(49)]
    pub failover: Option<crate::storage::restore::recovery::Failover>,
    #[n(50)]
    pub restored: Option<crate::storage::restore::Restored>,
    /// The default, 0, is stored as `None`. See [`start_order`].
    #[n(51)]
    pub start_priority: Option<u32>,
    /// The time since which its start has waited for instances with a higher priority.
    #[n(52)]
    pub queued_since: Option<TimestampMs>,
    /// The value is `None` until a host has made this placement's own disk.
    #[n(53)]
    pub own_disk: Option<crate::storage::loss::OwnDisk>,
    /// It was meant to run when a missing disk stopped it, so it starts when the disk is back.
    #[cbor(n(54), skip_if = "std::ops::Not::not")]
    pub ran_until_loss: bool,
    /// The owner's limit for a shutdown. See [`Instance::stop_grace_ms`].
    #[n(55)]
    pub stop_timeout_s: Option<u32>,
    /// Its further interfaces, and its place in a lab.
    #[n(56)]
    pub wiring: Option<Box<crate::network::segment::wiring::Wiring>>,
    /// The value is `None` for an instance that keeps its room.
    #[n(57)]
    pub room: Option<Box<crate::compute::room::Room>>,
    /// Its disk has not run yet, so its first start may resume the
    /// [memory](crate::storage::snapshot::memory) of its image.
    #[cbor(n(58), skip_if = "std::ops::Not::not")]
    pub resumes_memory: bool,
}

owned_resource!(Instance, InstanceId, by_name: by_name, takes: takes, refers: references);

fn references(instance: &Instance) -> Vec<Reference> {
    let mut references = Vec::new();
    if instance.state != InstanceState::Deleted {
        let images = BTreeSet::from_iter(instance.images().map(|(id, _)| id.0));
        references.extend(
            images
                .into_iter()
                .map(|id| OnDelete::Blocks.reference_to(Kind::Image, id)),
        );
        let backup = instance.pending_backup();
        references.extend(backup.map(|id| OnDelete::Blocks.reference_to(Kind::Backup, id.0)));
    }
    // A deleted instance keeps its port until its host has removed it.
    if instance.keeps_place() {
        references.push(OnDelete::Blocks.reference_to(Kind::Network, instance.network.0));
        let groups = instance.security_groups.iter();
        references
            .extend(groups.map(|id| OnDelete::Blocks.reference_to(Kind::SecurityGroup, id.0)));
    }
    let group = instance
        .scaling_group
        .filter(|_| instance.desired != DesiredState::Deleted);
    references.extend(group.map(|id| OnDelete::Ends.reference_to(Kind::ScalingGroup, id.0)));
    if instance.desired != DesiredState::Deleted {
        let segments = BTreeSet::from_iter(
            instance
                .interfaces()
                .iter()
                .map(|interface| interface.segment.0),
        );
        references.extend(
            segments
                .into_iter()
                .map(|id| OnDelete::Blocks.reference_to(Kind::Segment, id)),
        );
        references.extend(
            instance
                .member()
                .map(|member| OnDelete::Blocks.reference_to(Kind::Lab, member.lab.0)),
        );
    }
    let keys = instance.ssh_keys.iter();
    references.extend(keys.map(|id| OnDelete::Outlives.reference_to(Kind::SshKey, id.0)));
    references
}

/// A deleted instance that awaits cleanup uses no quota, but still holds an address in the
/// project's network.
fn takes(instance: &Instance) -> Option<ProjectUse> {
    let reserved = instance.reserved();
    let used = match instance.state {
        InstanceState::Deleted => ProjectUse::default(),
        _ => ProjectUse {
            instances: 1,
            vcpus: reserved.vcpus.into(),
            memory_mib: reserved.memory.0,
            disk_mib: reserved.disk.0,
            devices: reserved.device_count(),
        },
    };
    instance.keeps_place().then_some(used)
}

impl Instance {
    pub fn mtu(&self) -> u32 {
        self.mtu.unwrap_or(nube_types::limits::GUEST_MTU)
    }

    pub fn ipv6(&self) -> Ipv6Addr {
        self.public_ipv6
            .unwrap_or(net::address_v6(self.network, self.address.into()))
    }

    /// Returns the public prefix through which its IPv6 traffic enters, if it has a public address.
    pub(crate) fn entry(&self) -> Option<Entry> {
        self.public_ipv6
            .map(|address| Entry::Prefix(PublicPrefix::containing(address)))
    }

    pub fn hardware(&self) -> Hardware {
        self.hardware.unwrap_or_default()
    }

    /// Sets the hardware. Version 1 is stored as earlier releases store it.
    pub(crate) fn set_hardware(&mut self, hardware: Hardware) {
        self.hardware = (hardware != Hardware::default()).then_some(hardware);
    }

    /// Returns whether its disks matter when its host is lost, unlike those of a replaceable one.
    pub fn keeps_disks(&self) -> bool {
        self.on_host_failure != HostFailurePolicy::Replace
    }

    /// Returns how long the guest has to shut down. A limit of its project gives no extra time,
    /// because that would not be billed.
    pub fn stop_grace_ms(&self) -> u64 {
        match self.stop_timeout_s {
            Some(seconds) if !Reason::parse(&self.reason).is_limit() => u64::from(seconds) * 1000,
            _ => nube_types::limits::STOP_GRACE_MS,
        }
    }

    /// Returns whether its capacity and address are still reserved.
    pub fn keeps_place(&self) -> bool {
        self.state != InstanceState::Deleted || self.host_owes_cleanup
    }

    /// Returns whether its last billed run is open.
    pub fn is_metered(&self, state: &State) -> bool {
        state
            .usage
            .get(&(self.id.into(), self.runs))
            .is_some_and(nube_billing::UsageInterval::is_open)
    }

    pub fn is_paused(&self) -> bool {
        self.state == InstanceState::Running && self.stage == InstanceStage::Paused
    }
}

pub fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Instance> {
    let id = state.derived.names.get(&(project, Name::new(name).ok()?))?;
    state.instances.get(id)
}

/// Returns the project's instance with this id, unless its deletion was requested.
pub(crate) fn living(
    state: &State,
    project: ProjectId,
    id: InstanceId,
) -> Result<&Instance, Refusal> {
    let instance: &Instance = resource::owned(state, project, &id)?;
    if instance.desired == DesiredState::Deleted {
        return Err(resource::absent::<Instance>(&id));
    }
    Ok(instance)
}
