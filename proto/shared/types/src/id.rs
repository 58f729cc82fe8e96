//! The kinds of resources, and their typed ids. An id has 64 random bits and is printed with a prefix
//! for its kind, as in `i-00c0ffee00c0ffee`. The controller that proposes a new object generates it.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};

macro_rules! kinds {
    ($($number:tt: $kind:ident $word:literal;)*) => {
        /// The kind of resource that a refusal, an event or a change is about.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
        #[cbor(index_only)]
        pub enum Kind {
            $(#[doc = concat!("As `", $word, "`.")] #[n($number)] $kind,)*
        }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// As it is stored.
            pub fn number(self) -> u32 {
                match self {
                    $(Self::$kind => $number,)*
                }
            }

            /// Its name in the API.
            pub fn word(self) -> &'static str {
                match self {
                    $(Self::$kind => $word,)*
                }
            }
        }
    };
}

// Numbers are never reused.
kinds! {
    0: Instance "instance";
    1: Image "image";
    2: InstanceType "instance_type";
    3: SshKey "ssh_key";
    4: Node "node";
    5: Project "project";
    6: Principal "principal";
    7: AccessKey "access_key";
    8: Network "network";
    9: Subnet "subnet";
    10: SecurityGroup "security_group";
    11: SecurityRule "security_rule";
    12: Address "address";
    13: AddressPool "address_pool";
    14: LoadBalancer "load_balancer";
    15: Event "event";
    16: Member "member";
    17: Snapshot "snapshot";
    18: Price "price";
    19: Invoice "invoice";
    20: Webhook "webhook";
    21: ScalingGroup "scaling_group";
    22: Volume "volume";
    23: Backup "backup";
    24: Operation "operation";
    25: Gateway "gateway";
    26: RouteTable "route_table";
    27: RootDisk "root_disk";
    28: Port "port";
    29: Site "site";
    30: Mail "mail";
    31: ExposedPort "exposed_port";
    32: Uplink "uplink";
    33: NatGateway "nat_gateway";
    34: PrefixList "prefix_list";
    35: LaunchTemplate "launch_template";
    36: NetworkAcl "network_acl";
    37: PublishedName "published_name";
    38: Segment "segment";
    39: Lab "lab";
}

impl Kind {
    /// The kinds that can have labels.
    pub const LABELED: [Self; 24] = [
        Self::Instance,
        Self::Image,
        Self::Snapshot,
        Self::SshKey,
        Self::Network,
        Self::Subnet,
        Self::SecurityGroup,
        Self::Address,
        Self::LoadBalancer,
        Self::ScalingGroup,
        Self::Project,
        Self::Volume,
        Self::Backup,
        Self::SecurityRule,
        Self::Gateway,
        Self::RouteTable,
        Self::ExposedPort,
        Self::RootDisk,
        Self::Port,
        Self::NatGateway,
        Self::PrefixList,
        Self::LaunchTemplate,
        Self::NetworkAcl,
        Self::PublishedName,
    ];

    /// Whether an AWS tool may have named a zone when it created such a resource with labels.
    pub fn takes_zone(self) -> bool {
        matches!(self, Self::Volume | Self::ScalingGroup)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.word().replace('_', " "))
    }
}

/// Why a text is not an id of the expected kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{value}` is not an id of the form {prefix}0123456789abcdef")]
pub struct ParseIdError {
    pub value: String,
    /// The prefix that this kind of id carries.
    pub prefix: &'static str,
}

/// Parses a prefix followed by exactly 16 lower-case hexadecimal digits.
fn parse_prefixed(text: &str, prefix: &'static str) -> Result<u64, ParseIdError> {
    let refuse = || ParseIdError {
        value: text.chars().take(40).collect(),
        prefix,
    };
    let digits = text.strip_prefix(prefix).ok_or_else(refuse)?;
    let canonical = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
    if digits.len() != 16 || !digits.bytes().all(canonical) {
        return Err(refuse());
    }
    u64::from_str_radix(digits, 16).map_err(|_| refuse())
}

macro_rules! typed_id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        #[cbor(transparent)]
        pub struct $name(#[n(0)] pub u64);

        impl $name {
            /// The text before the sixteen hexadecimal digits.
            pub const PREFIX: &'static str = $prefix;

            /// The sixteen digits alone, which are safe in names of devices, files and
            /// cgroups.
            pub fn hex(self) -> String {
                format!("{:016x}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{:016x}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl crate::KeyBytes for $name {
            type Plain = u64;

            fn plain(&self) -> Self::Plain {
                self.0
            }

            fn append_to(&self, bytes: &mut Vec<u8>) {
                self.0.append_to(bytes);
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse_prefixed(text, $prefix).map(Self)
            }
        }
    };
}

typed_id!(
    /// A tenant's project, which owns resources.
    ProjectId, "p-"
);
typed_id!(
    /// A virtual machine or system container.
    InstanceId, "i-"
);
typed_id!(
    /// A bootable image.
    ImageId, "img-"
);
typed_id!(
    /// A point-in-time copy of an instance's disk.
    SnapshotId, "snap-"
);
typed_id!(
    /// A disk that outlives instances.
    VolumeId,
    "vol-"
);
typed_id!(
    /// A copy of a disk in the object store.
    BackupId,
    "bak-"
);
typed_id!(
    /// Work that outlives its request.
    OperationId,
    "op-"
);
typed_id!(
    /// A set of identical instances whose size the cluster maintains.
    ScalingGroupId, "asg-"
);
typed_id!(
    /// A registered SSH public key.
    SshKeyId, "key-"
);
typed_id!(
    /// A compute host that runs an agent.
    NodeId, "n-"
);
typed_id!(
    /// A tenant network.
    NetworkId, "net-"
);
typed_id!(
    /// A range of addresses in a network.
    SubnetId, "subnet-"
);
typed_id!(
    /// A network's connection to the internet.
    GatewayId, "igw-"
);
typed_id!(
    /// The routes of some subnets.
    RouteTableId, "rtb-"
);
typed_id!(
    /// A public port that leads to an instance or a load balancer.
    ExposedPortId, "port-"
);
typed_id!(
    /// A DNS name under which the web reaches an instance or a load balancer.
    PublishedNameId, "name-"
);
typed_id!(
    /// A public address through which private subnets reach the internet.
    NatGatewayId, "nat-"
);
typed_id!(
    /// Plain Ethernet between the further interfaces of instances.
    SegmentId,
    "seg-"
);
typed_id!(
    /// Several servers with the segments between them.
    LabId,
    "lab-"
);
typed_id!(
    /// A named set of address ranges.
    PrefixListId, "pl-"
);
typed_id!(
    /// Stored parameters of EC2's `RunInstances`.
    LaunchTemplateId, "lt-"
);
typed_id!(
    /// A set of rules about the traffic of ports.
    SecurityGroupId, "sg-"
);
typed_id!(
    /// One rule of a security group.
    SecurityRuleId, "sgr-"
);
typed_id!(
    /// A public address that a project holds.
    AddressId, "addr-"
);
typed_id!(
    /// A load balancer.
    LoadBalancerId, "lb-"
);
typed_id!(
    /// A user or service.
    PrincipalId, "u-"
);
typed_id!(
    /// A principal's access key.
    AccessKeyId, "ak-"
);
typed_id!(
    /// A receiver of billing messages.
    WebhookId, "wh-"
);

impl ProjectId {
    /// The project's twelve-digit number as an AWS account.
    pub fn account(self) -> String {
        format!("{:012}", self.0 % 1_000_000_000_000)
    }
}

/// How often an instance has been placed on a host. An agent acts only for its own epoch, so a
/// fenced host can never affect the instance's new placement.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Encode,
    Decode,
    serde::Serialize,
    serde::Deserialize,
)]
#[cbor(transparent)]
#[serde(transparent)]
pub struct PlacementEpoch(#[n(0)] pub u32);

/// Identifies one mutation of a client. However often it is sent, it has one effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct RequestId(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 16]);

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn ids_print_and_parse_back() {
        let id = InstanceId(0x00c0_ffee);
        assert_eq!(id.to_string(), "i-0000000000c0ffee");
        assert_eq!("i-0000000000c0ffee".parse(), Ok(id));
        assert_eq!("n-0000000000c0ffee".parse(), Ok(NodeId(0x00c0_ffee)));
    }

    #[test]
    fn foreign_or_malformed_ids_are_refused() {
        for bad in [
            "",
            "i-",
            "i-123",
            "n-0000000000c0ffee",
            "i-0000000000C0FFEE",
            "i-+000000000c0ffee",
            "i-../../../etc/pas",
        ] {
            assert!(bad.parse::<InstanceId>().is_err(), "{bad}");
        }
    }
}
