//! Scaling groups: identical instances whose number the cluster maintains. `change` has the owner's
//! commands, `plan` decides what happens next, `step` carries that out, and `autoscale` follows a
//! CPU target.
//!
//! ```text
//!  starting ◄─► warming ─► healthy ◄─► unhealthy
//!     └────────────┴──────────┴─► leaving ─┴─► deleted
//! ```

pub mod autoscale;
pub mod change;
mod member;
pub mod plan;
pub mod step;

use minicbor::{Decode, Encode};
use nube_types::{
    ImageId, InstanceId, Labels, LoadBalancerId, Mib, Name, NetworkId, ProjectId, ScalingGroupId,
    SecurityGroupId, SshKeyId, SubnetId, TimestampMs,
};

use crate::compute::placement::HostNeeds;
use crate::outcome::{Kind, Refusal};
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::state::State;
use crate::table::Record;

/// After this many failed attempts in a row, a group launches nothing until its owner changes it.
pub const FAILURES_MAX: u32 = 6;

/// What members are launched with. See `LaunchInstances` for the fields.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Template {
    #[n(0)]
    pub instance_type: String,
    #[n(1)]
    pub image: ImageId,
    /// Keys that no longer exist are skipped.
    #[n(2)]
    pub ssh_keys: Vec<SshKeyId>,
    #[cbor(n(3), with = "minicbor::bytes")]
    pub user_data_sealed: Vec<u8>,
    #[n(4)]
    pub labels: Labels,
    #[n(5)]
    pub needs: HostNeeds,
    #[n(6)]
    pub network: NetworkId,
    #[n(7)]
    pub subnet: Option<SubnetId>,
    #[n(8)]
    pub security_groups: Vec<SecurityGroupId>,
    #[n(9)]
    pub disk: Option<Mib>,
    /// `None` if all have their defaults, as in cluster version 1.
    #[n(10)]
    pub extras: Option<Box<Extras>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Extras {
    #[n(0)]
    pub behavior: Option<crate::compute::instance::behavior::Behavior>,
    #[n(1)]
    pub public_address: Option<bool>,
    #[n(2)]
    pub new_volumes: Vec<crate::storage::volume::bound::NewVolume>,
    #[n(3)]
    pub root_disk_labels: Labels,
    #[n(4)]
    pub port_labels: Labels,
    /// If there are any, a member takes the first that has its host's zone or none.
    #[n(5)]
    pub places: Vec<(Option<String>, Option<SubnetId>)>,
    #[n(6)]
    pub sleep_policy: Option<nube_types::sleep::Policy>,
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub without_public_ipv6: bool,
}

impl Extras {
    pub fn allows(&self, zone: &str) -> bool {
        self.places.is_empty() || self.place(zone).is_some()
    }

    fn place(&self, zone: &str) -> Option<&(Option<String>, Option<SubnetId>)> {
        self.places.iter().find(|(place_zone, _)| {
            place_zone
                .as_ref()
                .is_none_or(|place_zone| place_zone == zone)
        })
    }
}

impl Template {
    pub fn extras(&self) -> Extras {
        self.extras.as_deref().cloned().unwrap_or_default()
    }

    pub fn subnets(&self) -> impl Iterator<Item = SubnetId> {
        let places = self.extras.iter().flat_map(|extras| &extras.places);
        places.filter_map(|(_, subnet)| *subnet).chain(self.subnet)
    }

    /// Returns a digest of the parts whose change replaces members. After a rollback, members that
    /// were not replaced are current again.
    pub fn digest(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.image.0.to_be_bytes());
        hasher.update(self.instance_type.as_bytes());
        // The zero byte separates two fields of variable length.
        hasher.update(&[0]);
        hasher.update(&self.user_data_sealed);
        let mut bytes = [0; 8];
        hasher.finalize_xof().fill(&mut bytes);
        u64::from_be_bytes(bytes)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Policy {
    #[n(0)]
    pub min: u32,
    #[n(1)]
    pub max: u32,
    /// Average use of the members' vCPUs; 0 if only the owner sets the size.
    #[n(2)]
    pub cpu_target_percent: u32,
    /// The time between a change of the size and the next automatic one.
    #[n(3)]
    pub cooldown_s: u32,
    /// A new member counts once it has been healthy this long.
    #[n(4)]
    pub warmup_s: u32,
    /// A new member that is not healthy this long after its launch has failed.
    #[n(5)]
    pub grace_s: u32,
    /// The time that a leaving member gets for its open connections.
    #[n(6)]
    pub drain_s: u32,
    /// A new member serves only after its guest has accepted a connection on this port.
    #[n(7)]
    pub ready_port: Option<u16>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            min: 0,
            max: 10,
            cpu_target_percent: 0,
            cooldown_s: 120,
            warmup_s: 30,
            grace_s: 300,
            drain_s: 30,
            ready_port: None,
        }
    }
}

/// Members by phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counts {
    /// Starting or warming.
    #[n(0)]
    pub starting: u32,
    #[n(1)]
    pub healthy: u32,
    #[n(2)]
    pub unhealthy: u32,
    #[n(3)]
    pub leaving: u32,
    /// The members from an earlier template, in any phase.
    #[n(4)]
    pub outdated: u32,
}

/// Why the last launch fell short. No text is stored, because it would become part of the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Obstacle {
    #[n(0)]
    NoHost,
    #[n(1)]
    NoAddress,
    #[n(2)]
    Quota,
    /// Another refusal, such as for a budget or a retired type. [`step::admit`] has the details.
    #[n(3)]
    Refused,
}

impl From<Refusal> for Obstacle {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoAddress => Self::NoAddress,
            Refusal::QuotaExceeded { .. } => Self::Quota,
            _ => Self::Refused,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ScalingGroup {
    #[n(0)]
    pub id: ScalingGroupId,
    #[n(1)]
    pub project: ProjectId,
    /// The name is unique in the project. Members' names start with it.
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub template: Template,
    /// Members are its targets, and its health check decides their health.
    #[n(4)]
    pub load_balancer: Option<LoadBalancerId>,
    #[n(5)]
    pub policy: Policy,
    #[n(6)]
    pub desired: u32,
    /// When `desired` last changed.
    #[n(7)]
    pub scaled_at: TimestampMs,
    /// The counts as of the last step.
    #[n(8)]
    pub counts: Counts,
    #[n(9)]
    pub obstacle: Option<Obstacle>,
    /// Attempts whose new members failed, since one last became healthy.
    #[n(10)]
    pub failures: u32,
    /// The last failed member's name and reason.
    #[n(11)]
    pub last_failure: String,
    /// Nothing is launched before this time. Its change is not a new revision.
    #[n(12)]
    pub retry_at: TimestampMs,
    #[n(13)]
    pub created_at: TimestampMs,
    #[n(14)]
    pub revision: u64,
    /// Steps in close succession that replaced a member soon after its warm-up.
    #[n(15)]
    pub crashes: u32,
    /// When `failures` or `crashes` last grew.
    #[n(16)]
    pub failed_at: TimestampMs,
}

owned_resource!(ScalingGroup, ScalingGroupId, refers: references);

fn references(group: &ScalingGroup) -> Vec<Reference> {
    let template = &group.template;
    let subnets = template.subnets();
    let groups = template.security_groups.iter();
    let mut references = vec![
        // The owner of a shared image cannot see the group. A snapshot has its image's digits.
        OnDelete::Guards.reference_to(Kind::Image, template.image.0),
        OnDelete::Guards.reference_to(Kind::Snapshot, template.image.0),
        OnDelete::Blocks.reference_to(Kind::Network, template.network.0),
    ];
    references.extend(subnets.map(|id| OnDelete::Blocks.reference_to(Kind::Subnet, id.0)));
    references.extend(groups.map(|id| OnDelete::Blocks.reference_to(Kind::SecurityGroup, id.0)));
    references.extend(
        group
            .load_balancer
            .map(|id| OnDelete::Blocks.reference_to(Kind::LoadBalancer, id.0)),
    );
    let keys = template.ssh_keys.iter();
    references.extend(keys.map(|id| OnDelete::Outlives.reference_to(Kind::SshKey, id.0)));
    references
}

impl ScalingGroup {
    /// Returns whether it has the desired number of members, all healthy and current.
    pub fn is_steady(&self) -> bool {
        let healthy = self.desired;
        self.counts
            == Counts {
                healthy,
                ..Counts::default()
            }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Phase {
    #[n(0)]
    Starting,
    /// Healthy, but not yet for the warm-up time.
    #[n(1)]
    Warming,
    #[n(2)]
    Healthy,
    #[n(3)]
    Unhealthy,
    /// It gets no new connections, and is deleted after the drain time.
    #[n(4)]
    Leaving,
}

/// Exists until the instance's deletion is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct GroupMember {
    #[n(0)]
    pub group: ScalingGroupId,
    #[n(1)]
    pub instance: InstanceId,
    /// See [`Template::digest`].
    #[n(2)]
    pub template: u64,
    #[n(3)]
    pub phase: Phase,
    /// When it entered the phase.
    #[n(4)]
    pub since: TimestampMs,
    /// When its last move ended, or its group got a load balancer. It then has the grace time again.
    #[n(5)]
    pub moved_at: Option<TimestampMs>,
    /// Its guest has accepted a connection on the ready port.
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub has_answered: bool,
}

impl Record for GroupMember {
    type Key = (ScalingGroupId, InstanceId);

    fn key(&self) -> Self::Key {
        (self.group, self.instance)
    }
}

/// Returns a project's groups in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &ScalingGroup> {
    let groups = state.scaling_groups.iter();
    groups.filter(move |group| group.project == project)
}

/// Returns a group's members in id order.
pub fn members(state: &State, group: ScalingGroupId) -> impl Iterator<Item = &GroupMember> {
    let members = state.group_members.range_from((group, InstanceId(0)));
    members.take_while(move |member| member.group == group)
}

impl GroupMember {
    /// Returns the port on which its guest has yet to answer.
    pub fn awaited_port(&self, group: &ScalingGroup) -> Option<u16> {
        group
            .policy
            .ready_port
            .filter(|_| self.phase == Phase::Starting && !self.has_answered)
    }
}

/// Records that a member's guest has answered on the ready port.
pub(crate) fn confirm_member(
    state: &mut State,
    group: ScalingGroupId,
    instance: InstanceId,
) -> Result<crate::Outcome, Refusal> {
    state
        .group_members
        .update(&(group, instance), |member| member.has_answered = true);
    Ok(crate::Outcome::Done)
}

pub fn count(state: &State, group: &ScalingGroup) -> Counts {
    let mut counts = Counts::default();
    let current = group.template.digest();
    for member in members(state, group.id) {
        counts.outdated += u32::from(member.template != current);
        let counter = match member.phase {
            Phase::Starting if plan::is_held(state, member.instance) => &mut counts.unhealthy,
            Phase::Starting | Phase::Warming => &mut counts.starting,
            Phase::Healthy => &mut counts.healthy,
            Phase::Unhealthy => &mut counts.unhealthy,
            Phase::Leaving => &mut counts.leaving,
        };
        *counter += 1;
    }
    counts
}

/// Counts the members again, and stores the group.
fn store(state: &mut State, mut group: ScalingGroup) {
    group.counts = count(state, &group);
    if group.is_steady() {
        // The cause of earlier failures may have been an outage that is over.
        group.failures = 0;
        group.obstacle = None;
        group.last_failure.clear();
    }
    // A change of `retry_at` alone is no new revision.
    let before = state
        .scaling_groups
        .get(&group.id)
        .map(|before| ScalingGroup {
            retry_at: group.retry_at,
            ..before.clone()
        });
    if before.as_ref() != Some(&group) {
        group.revision = state.index;
    }
    state.scaling_groups.put(group);
}
