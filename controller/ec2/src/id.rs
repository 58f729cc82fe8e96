//! EC2's ids. They have the digits of Nube's, with EC2's prefixes.

use crate::fault::{Fault, Result, shown};

#[derive(PartialEq, Eq)]
pub struct Kind {
    /// As in a tag specification.
    pub name: &'static str,
    pub prefix: &'static str,
    /// The API's kind, for labels.
    pub native: &'static str,
    native_prefix: &'static str,
    absent: &'static str,
    malformed: &'static str,
}

macro_rules! kinds {
    ($($constant:ident $name:literal $prefix:literal = $native:literal $native_prefix:literal,
        $absent:literal $malformed:literal;)*) => {
        $(pub const $constant: Kind = Kind {
            name: $name,
            prefix: $prefix,
            native: $native,
            native_prefix: $native_prefix,
            absent: match $absent.as_bytes() {
                b"NatGateway" => "NatGatewayNotFound",
                _ => concat!("Invalid", $absent, ".NotFound"),
            },
            malformed: concat!("Invalid", $malformed, ".Malformed"),
        };)*
        pub const KINDS: &[Kind] = &[$($constant),*];
    };
}

kinds! {
    INSTANCE "instance" "i-" = "instance" "i-", "InstanceID" "InstanceID";
    IMAGE "image" "ami-" = "image" "img-", "AMIID" "AMIID";
    KEY_PAIR "key-pair" "key-" = "ssh_key" "key-", "KeyPair" "KeyPairId";
    VPC "vpc" "vpc-" = "network" "net-", "VpcID" "VpcID";
    SUBNET "subnet" "subnet-" = "subnet" "subnet-", "SubnetID" "SubnetID";
    GATEWAY "internet-gateway" "igw-" = "gateway" "igw-", "InternetGatewayID" "InternetGatewayId";
    ROUTE_TABLE "route-table" "rtb-" = "route_table" "rtb-", "RouteTableID" "RouteTableId";
    GROUP "security-group" "sg-" = "security_group" "sg-", "Group" "GroupId";
    RULE "security-group-rule" "sgr-" = "security_rule" "sgr-",
        "SecurityGroupRuleId" "SecurityGroupRuleId";
    INTERFACE "network-interface" "eni-" = "port" "i-", "NetworkInterfaceID" "NetworkInterfaceId";
    ADDRESS "elastic-ip" "eipalloc-" = "address" "addr-", "AllocationID" "AllocationID";
    VOLUME "volume" "vol-" = "volume" "vol-", "Volume" "VolumeID";
    SNAPSHOT "snapshot" "snap-" = "backup" "bak-", "Snapshot" "SnapshotID";
    ACL "network-acl" "acl-" = "network_acl" "net-", "NetworkAclID" "NetworkAclId";
    NAT "natgateway" "nat-" = "nat_gateway" "nat-", "NatGateway" "NatGatewayID";
    PREFIX_LIST "prefix-list" "pl-" = "prefix_list" "pl-", "PrefixListID" "PrefixListId";
    TEMPLATE "launch-template" "lt-" = "launch_template" "lt-", "LaunchTemplateId" "LaunchTemplateId";
}

/// The part after the prefix.
pub fn digits(id: &str) -> &str {
    id.rsplit('-').next().unwrap_or_default()
}

impl Kind {
    /// The id of this kind with the digits of another id.
    pub fn of(&self, id: &str) -> String {
        [self.prefix, digits(id)].concat()
    }

    /// The API's id. It is never a name, so that an id cannot select a resource by its name.
    pub fn parse(&self, id: &str) -> Result<String> {
        let is_hex = |it: &&str| it.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        match id.strip_prefix(self.prefix).filter(is_hex) {
            Some(digits) if digits.len() == 16 => Ok([self.native_prefix, digits].concat()),
            // AWS's own lengths.
            Some(digits) if matches!(digits.len(), 8 | 17) => Err(self.absent(id)),
            _ => {
                let (id, prefix) = (shown(id), self.prefix);
                let message = format!("Invalid id: \"{id}\" (expecting \"{prefix}...\")");
                Err(Fault::new(self.malformed, message))
            }
        }
    }

    /// The item with this id, or the error that EC2 has for an absent one of this kind.
    pub fn find<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        id: &str,
        id_of: fn(&T) -> &String,
    ) -> Result<T> {
        let found = items.into_iter().find(|it| id_of(it) == id);
        found.ok_or_else(|| self.absent(id))
    }

    pub fn absent(&self, id: &str) -> Fault {
        let message = format!("The {} '{}' does not exist", self.name, shown(id));
        Fault::new(self.absent, message)
    }
}

/// EC2's id for one of the API.
pub fn translated(id: &str) -> Option<String> {
    let kind = KINDS.iter().find(|it| {
        id.strip_prefix(it.native_prefix)
            .is_some_and(|it| it.len() == 16)
    });
    kind.map(|it| it.of(id))
}

/// The error for a resource that the API did not find.
pub fn absent(kind: &str, reference: &str) -> Option<Fault> {
    let kind = kind.replace(' ', "_");
    let kind = KINDS.iter().find(|it| it.native == kind)?;
    Some(match reference.starts_with(kind.native_prefix) {
        true => kind.absent(&kind.of(reference)),
        false => kind.absent(reference),
    })
}

/// A name for the API that stands for EC2's free text. Equal texts in one scope give equal names,
/// so that the API refuses a duplicate.
pub fn native_name(text: &str, scope: &str) -> String {
    let looks_like_id = digits(text).len() == 16;
    if scope.is_empty() && !looks_like_id && nube_types::Name::general(text).is_ok() {
        return text.to_owned();
    }
    let words = text.split(|it: char| !it.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|it| !it.is_empty()).collect();
    let stem = if words.is_empty() {
        "ec2".to_owned()
    } else {
        words.join("-")
    };
    let hash = blake3::hash(format!("{scope}/{text}").as_bytes()).to_hex();
    format!("{stem:.50}.{:.10}", hash.as_str())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn any_text_gets_a_valid_name_of_its_own() {
        let long = "x".repeat(255);
        let texts = ["web", "a b", "a-b ", "é", "key-0123456789abcdef", &long];
        let names = texts
            .iter()
            .flat_map(|it| [native_name(it, ""), native_name(it, "net")]);
        let names: std::collections::BTreeSet<_> = names.collect();
        assert_eq!(names.len(), texts.len() * 2);
        assert!(names.contains("web") && !names.contains("key-0123456789abcdef"));
        assert!(names.iter().all(|it| nube_types::Name::general(it).is_ok()));
    }
}
