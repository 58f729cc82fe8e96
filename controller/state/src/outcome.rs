//! The results of commands. A refusal is a normal result: `apply` decides it, it is the same on
//! every replica, and it has no effect.

use minicbor::{Decode, Encode};
use nube_types::{
    AccessKeyId, AddressId, ImageId, InstanceId, LoadBalancerId, Name, NetworkId, NodeId,
    PrincipalId, ProjectId, SecurityGroupId, SshKeyId, SubnetId, TimestampMs,
};

use crate::cluster::join_token::Joined;

pub use nube_types::Kind;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    #[n(0)]
    Done,
    /// The instances that were created or changed, in request order.
    #[n(1)]
    Instances(#[n(0)] Vec<InstanceId>),
    #[n(2)]
    SshKey(#[n(0)] SshKeyId),
    #[n(3)]
    Image(#[n(0)] ImageId),
    /// Nothing was changed.
    #[n(4)]
    Refused(#[n(0)] Refusal),
    #[n(5)]
    Project(#[n(0)] ProjectId),
    #[n(6)]
    Principal(#[n(0)] PrincipalId),
    #[n(7)]
    AccessKey(#[n(0)] AccessKeyId),
    /// The expiry time of a new join token.
    #[n(10)]
    JoinToken(#[n(0)] TimestampMs),
    /// The identity of a host or controller that joined.
    #[n(11)]
    Joined(#[n(0)] Joined),
    #[n(12)]
    Network(#[n(0)] NetworkId),
    #[n(13)]
    Subnet(#[n(0)] SubnetId),
    #[n(14)]
    SecurityGroup(#[n(0)] SecurityGroupId),
    #[n(15)]
    Address(#[n(0)] AddressId),
    #[n(16)]
    LoadBalancer(#[n(0)] LoadBalancerId),
    /// The digits of a new resource's id, so that new resources need no variant of their own.
    #[n(17)]
    Made(#[n(0)] u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// It does not exist, or belongs to another project.
    #[n(0)]
    #[error("{kind} `{reference}` not found")]
    NotFound {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        reference: String,
    },
    #[n(1)]
    #[error("{kind} `{name}` exists already")]
    NameTaken {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        name: Name,
    },
    /// The same key material is registered.
    #[n(2)]
    #[error("this key is registered already as `{name}` ({fingerprint})")]
    DuplicateSshKey {
        #[n(0)]
        name: Name,
        #[n(1)]
        fingerprint: String,
    },
    #[n(3)]
    #[error("this request id was used before with other parameters; use a new one")]
    RequestIdReused,
    /// A limit of the cluster or the project.
    #[n(4)]
    #[error("limit reached: at most {limit} {what}")]
    LimitReached {
        #[n(0)]
        what: String,
        #[n(1)]
        limit: u64,
    },
    /// The chosen host no longer fits, so the proposer schedules again. Never shown to clients.
    #[n(5)]
    #[error("node {node} no longer fits: {why}")]
    StalePlacement {
        #[n(0)]
        node: NodeId,
        #[n(1)]
        why: String,
    },
    #[n(6)]
    #[error("{kind} `{name}` is used by {}; delete them first", instances(*count, users.as_deref()))]
    InUse {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        name: Name,
        #[n(2)]
        count: u64,
        /// `None` from a leader of an earlier release.
        #[n(3)]
        users: Option<String>,
    },
    /// The action is not allowed in the instance's state.
    #[n(7)]
    #[error("instance `{name}` is {state}; {advice}")]
    WrongState {
        #[n(0)]
        name: Name,
        #[n(1)]
        state: String,
        #[n(2)]
        advice: String,
    },
    #[n(8)]
    #[error("{field}: {rule}")]
    Invalid {
        #[n(0)]
        field: String,
        #[n(1)]
        rule: String,
    },
    #[n(9)]
    #[error("the network has no free address")]
    NoAddress,
    /// The cluster has no first entry yet, or has one already.
    #[n(10)]
    #[error("the cluster is {0}")]
    Initialisation(#[n(0)] String),
    /// A generated id collided, so the proposer generates another.
    #[n(11)]
    #[error("id {0} exists")]
    IdTaken(#[n(0)] String),
    #[n(12)]
    #[error(
        "quota of {resource} exceeded: {asked} asked for, {used} of {limit} used; \
         delete only what you can spare, or ask for more: a cluster admin grants it with \
         `cloudctl project quota`, and a teacher with `cloudctl child update`"
    )]
    QuotaExceeded {
        #[n(0)]
        resource: String,
        #[n(1)]
        limit: u64,
        #[n(2)]
        used: u64,
        #[n(3)]
        asked: u64,
    },
    /// The preview is out of date.
    #[n(13)]
    #[error("revision {asked} is out of date: hosts, quota or instances changed at {changed}")]
    RevisionChanged {
        #[n(0)]
        asked: u64,
        #[n(1)]
        changed: u64,
    },
    #[n(14)]
    #[error("{kind} `{name}` still has {count} {what}; delete them first")]
    NotEmpty {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        name: Name,
        /// What is left.
        #[n(2)]
        what: String,
        /// How many.
        #[n(3)]
        count: u64,
    },
    /// A key may not have more permissions than its principal.
    #[n(15)]
    #[error("principal `{name}` has no role `{role}` there; give it the role first")]
    RoleMissing {
        #[n(0)]
        name: Name,
        #[n(1)]
        role: String,
    },
    /// Unknown, expired, redeemed by another key, or for another role. The caller is not told
    /// which.
    #[n(20)]
    #[error("the join token is not valid")]
    TokenRefused,
    /// The command conflicts with the host being reachable, fenced or removed.
    #[n(22)]
    #[error("node {node}: {why}")]
    Fence {
        #[n(0)]
        node: NodeId,
        #[n(1)]
        why: String,
    },
    /// The address is allocated or associated, or the target already has one.
    #[n(23)]
    #[error("address {address} {why}")]
    AddressInUse {
        /// The address, such as `198.18.7.5`.
        #[n(0)]
        address: String,
        /// What uses it, and what to do.
        #[n(1)]
        why: String,
    },
    #[n(24)]
    #[error("the cluster has no free elastic address; an operator can add a range")]
    NoElasticAddress,
    /// The instance cannot leave its disk, and its host is full.
    #[n(25)]
    #[error("the host of instance `{name}` has insufficient capacity: {why}")]
    NoRoom {
        #[n(0)]
        name: Name,
        /// The missing capacity, with numbers.
        #[n(1)]
        why: String,
    },
    /// The project requires stronger isolation than containers provide.
    #[n(26)]
    #[error(
        "project `{project}` takes no containers: it asks for `{min}` isolation at least, and a \
         container shares its host's kernel"
    )]
    SharesKernel {
        #[n(0)]
        project: Name,
        /// For example `hardware`.
        #[n(1)]
        min: String,
    },
    /// A name now refers to another resource, or a budget has changed since the proposer read it. The
    /// proposer builds the command again. Never shown to clients.
    #[n(27)]
    #[error("{kind} `{reference}` changed after its name was resolved")]
    StaleName {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        reference: String,
    },
    /// Used by instances that the owner can neither see nor delete.
    #[n(28)]
    #[error(
        "{kind} `{name}` is used by {count} instances of other projects: stop offering it, and \
         delete it when they are gone"
    )]
    UsedElsewhere {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        name: Name,
        #[n(2)]
        count: u64,
    },
    /// A budget or the prepaid balance allows nothing that adds to the bill.
    #[n(29)]
    #[error("project `{project}` can start or create nothing: {why}")]
    SpendingLimit {
        #[n(0)]
        project: String,
        #[n(1)]
        why: String,
    },
    #[n(30)]
    #[error("instance `{0}` has delete protection")]
    Protected(#[n(0)] Name),
    #[n(31)]
    #[error("instance `{0}` would have no SSH key left")]
    LastKey(#[n(0)] Name),
    /// The condition of an edit does not hold.
    #[n(32)]
    #[error("the {kind} was changed at revision {changed}, after {asked}; read it again")]
    ResourceChanged {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        asked: u64,
        #[n(2)]
        changed: u64,
    },
    /// The resource's state or kind does not allow the action.
    #[n(33)]
    #[error("{kind} `{name}` {why}")]
    Conflict {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        name: Name,
        /// Continues the sentence, and gives the next step.
        #[n(2)]
        why: String,
    },
    /// Like [`Self::Conflict`], for resources without a name.
    #[n(34)]
    #[error("{kind} `{id}` {why}")]
    Blocked {
        #[n(0)]
        kind: Kind,
        #[n(1)]
        id: String,
        #[n(2)]
        why: String,
    },
    #[n(35)]
    #[error("the group already has the rule `{0}`")]
    DuplicateRule(#[n(0)] String),
    #[n(36)]
    #[error("this link was used already or has expired; ask for a new one")]
    LinkInvalid,
    #[n(37)]
    #[error("{0}")]
    LoginRefused(#[n(0)] String),
    /// The remaining voters would have no reachable quorum.
    #[n(21)]
    #[error("{0}")]
    QuorumAtRisk(#[n(0)] String),
    /// The text is the time at which the other roll's claim expires.
    #[n(38)]
    #[error(
        "another roll of this cluster is running; wait for its end. If it was interrupted, resume \
         it where it ran, or wait until {0}"
    )]
    RollRunning(#[n(0)] String),
    /// The replacement of the CA or of the cluster secret does not allow this now.
    #[n(39)]
    #[error("{0}")]
    Rotation(#[n(0)] String),
}

fn instances(count: u64, names: Option<&str>) -> String {
    let kind = if count == 1 { "instance" } else { "instances" };
    let names = names.map(|names| format!(" ({names})")).unwrap_or_default();
    format!("{count} {kind}{names}")
}

impl Refusal {
    pub fn conflict(kind: Kind, name: &Name, why: impl Into<String>) -> Self {
        Self::Conflict {
            kind,
            name: name.clone(),
            why: why.into(),
        }
    }

    /// Returns the kind and the name of the resource that the refusal is about, if it names one.
    pub fn subject(&self) -> Option<(Kind, &Name)> {
        match self {
            Self::NameTaken { kind, name }
            | Self::InUse { kind, name, .. }
            | Self::NotEmpty { kind, name, .. }
            | Self::UsedElsewhere { kind, name, .. }
            | Self::Conflict { kind, name, .. } => Some((*kind, name)),
            Self::WrongState { name, .. }
            | Self::NoRoom { name, .. }
            | Self::Protected(name)
            | Self::LastKey(name) => Some((Kind::Instance, name)),
            _ => None,
        }
    }

    pub fn blocked(kind: Kind, id: impl ToString, why: impl Into<String>) -> Self {
        Self::Blocked {
            kind,
            id: id.to_string(),
            why: why.into(),
        }
    }

    pub(crate) fn not_found(kind: Kind, id: impl ToString) -> Self {
        let reference = id.to_string();
        Self::NotFound { kind, reference }
    }

    pub(crate) fn invalid(field: &str, rule: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.to_owned(),
            rule: rule.into(),
        }
    }
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
