//! Network ACLs. A VPC has one, with its digits.

use nube_proto::v1;

use super::vpc;
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::{ACL, VPC, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, list};

pub const ACLS: Listing = Listing::new(
    "networkAclSet",
    "networkAclId",
    "network-acl-id vpc-id owner-id default association.subnet-id association.network-acl-id \
     association.association-id=association.networkAclAssociationId entry.cidr=entry.cidrBlock \
     entry.ipv6-cidr=entry.ipv6CidrBlock entry.egress entry.protocol entry.rule-action \
     entry.rule-number",
)
.with_ids_and_tags("NetworkAclId", &ACL);

/// The rule number of the final denial for IPv4. That for IPv6 is one higher.
const DENIAL: u32 = 32_767;

fn association_id(subnet: &v1::Subnet) -> String {
    format!("aclassoc-{}", digits(&subnet.id))
}

fn entry(entry: v1::AclEntry) -> Xml {
    xml! {
        ruleNumber: entry.number,
        protocol: "-1",
        ruleAction: if entry.number < DENIAL { "allow" } else { "deny" },
        egress: entry.egress,
        cidrBlock: (!entry.ipv6).then_some("0.0.0.0/0"),
        ipv6CidrBlock: entry.ipv6.then_some("::/0"),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let denial = |egress| {
        [false, true].map(|ipv6| v1::AclEntry {
            egress,
            number: DENIAL + u32::from(ipv6),
            ipv6,
        })
    };
    let show = |network: v1::Network| {
        let id = ACL.ec2_id(&network.id);
        let associations = network.subnets.iter().map(|subnet| {
            xml! {
                networkAclAssociationId: association_id(subnet),
                networkAclId: &id,
                subnetId: &subnet.id,
            }
        });
        let entries = network
            .acl
            .into_iter()
            .chain(denial(false))
            .chain(denial(true));
        xml! {
            networkAclId: &id,
            vpcId: VPC.ec2_id(&network.id),
            ownerId: &call.account,
            default: true,
            entrySet: list(entries.map(entry)),
            associationSet: list(associations),
            tagSet: tags::show(&network.acl_labels),
        }
    };
    Ok(vpc::networks(call).await?.into_iter().map(show).collect())
}

async fn requested(call: &Call<'_>) -> Result<v1::Network> {
    vpc::get(call, call.params.id("NetworkAclId", &ACL)?)
        .await
        .recode("NOT_FOUND", "InvalidNetworkAclID.NotFound")
}

/// Checks that the request's entry allows everything, and returns whether it is for IPv6.
fn is_for_ipv6(call: &Call<'_>) -> Result<bool> {
    let params = &call.params;
    let everything = [
        ("RuleAction", "allow"),
        ("Protocol", "-1|all"),
        ("CidrBlock", "0.0.0.0/0"),
        ("Ipv6CidrBlock", "::/0"),
        ("PortRange.From", "0"),
        ("PortRange.To", "0|65535"),
        ("Icmp.Type", "0|-1"),
        ("Icmp.Code", "0|-1"),
    ];
    let why = "An ACL's entries in Nube allow all protocols for 0.0.0.0/0 or ::/0; restrict \
               traffic with security groups";
    params
        .allow_only(&everything)
        .map_err(|_| Fault::unsupported(why))?;
    params.required("RuleAction")?;
    params.required("Protocol")?;
    match (params.text("CidrBlock"), params.text("Ipv6CidrBlock")) {
        (v4, v6) if v4.is_some() != v6.is_some() => Ok(v6.is_some()),
        _ => Err(Fault::combination("Give either CidrBlock or Ipv6CidrBlock")),
    }
}

/// Creates, replaces or deletes an entry, depending on the action.
pub async fn set(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let network = requested(call).await?;
    let remove = call.action.starts_with("Delete");
    let number = params.required_number("RuleNumber")?;
    let entry = v1::AclEntry {
        egress: params.is_true("Egress")?,
        number,
        ipv6: !remove && is_for_ipv6(call)?,
    };
    let exists = network
        .acl
        .iter()
        .any(|other| (other.egress, other.number) == (entry.egress, number));
    let is_creation = call.action.starts_with("Create");
    if is_creation && exists {
        let text = format!("The ACL has an entry {number} in this direction");
        return Err(Fault::new("NetworkAclEntryAlreadyExists", text));
    }
    if !is_creation && !exists {
        let text = format!("The ACL has no entry {number} in this direction");
        return Err(Fault::new("InvalidNetworkAclEntry.NotFound", text));
    }
    call.change(v1::SetAclEntryRequest {
        network: network.id,
        entry: Some(entry),
        remove,
        ..Default::default()
    })
    .await
    .recode("LIMIT_REACHED", "NetworkAclEntryLimitExceeded")?;
    Ok(done())
}

/// Changes nothing, because a VPC has one ACL. It only checks that the association is that ACL's.
pub async fn associate(call: &Call<'_>) -> Result<Xml> {
    let id = call.params.required("AssociationId")?;
    let network = requested(call).await?;
    match network
        .subnets
        .iter()
        .any(|subnet| association_id(subnet) == id)
    {
        true => Ok(xml! { newAssociationId: id.to_owned() }),
        false => Err(Fault::new(
            "InvalidAssociationID.NotFound",
            format!("This VPC has no association '{}'", shortened(id)),
        )),
    }
}
