//! Security groups. The default VPC has those that belong to no network.

use nube_proto::v1;

use super::{rule, vpc};
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{GROUP, VPC, digits, native_name};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, non_empty};

pub const GROUPS: Listing = Listing::new(
    "securityGroupInfo",
    "groupId",
    "group-id group-name vpc-id owner-id description=groupDescription \
     ip-permission.protocol=ipPermissions.ipProtocol ip-permission.from-port=ipPermissions.fromPort \
     ip-permission.to-port=ipPermissions.toPort ip-permission.cidr=ipPermissions.ipRanges.cidrIp \
     ip-permission.group-id=ipPermissions.groups.groupId \
     ip-permission.ipv6-cidr=ipPermissions.ipv6Ranges.cidrIpv6 \
     ip-permission.prefix-list-id=ipPermissions.prefixListIds.prefixListId \
     egress.ip-permission.cidr=ipPermissionsEgress.ipRanges.cidrIp \
     egress.ip-permission.group-id=ipPermissionsEgress.groups.groupId",
)
.with_ids_and_tags("GroupId", &GROUP)
.with_names("GroupName", "groupName", "InvalidGroup.NotFound");

pub async fn groups(call: &Call<'_>) -> Result<Vec<v1::SecurityGroup>> {
    call.read_all(v1::ListSecurityGroupsRequest::default())
        .await
}

/// Returns whether this is the project's default group, or a network's, which has its digits.
fn is_default(group: &v1::SecurityGroup) -> bool {
    group.is_default || digits(&group.id) == digits(&group.network_id)
}

pub fn name(group: &v1::SecurityGroup) -> String {
    match is_default(group) {
        true => "default".to_owned(),
        false => tags::attribute(&group.labels, tags::NAME, &group.name),
    }
}

/// Returns the group with this name in a network. An empty id stands for the default VPC.
pub fn named<'a>(
    groups: &'a [v1::SecurityGroup],
    network: &str,
    wanted: &str,
) -> Result<&'a v1::SecurityGroup> {
    let group = groups
        .iter()
        .find(|group| group.network_id == network && name(group) == wanted);
    group.ok_or_else(|| GROUP.absent(wanted))
}

/// Returns the group that the request names by `GroupId` or `GroupName`.
pub fn requested<'a>(
    call: &Call<'_>,
    groups: &'a [v1::SecurityGroup],
) -> Result<&'a v1::SecurityGroup> {
    match (
        call.params.optional_id("GroupId", &GROUP)?,
        call.params.text("GroupName"),
    ) {
        (Some(id), _) => GROUP.find(groups, &id, |group| &group.id),
        (None, Some(wanted)) => named(groups, "", wanted),
        (None, None) => Err(call.params.missing("GroupId")),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let default = vpc::default(call).await?;
    let show = |group: &v1::SecurityGroup| {
        let fallback = if is_default(group) {
            "default VPC security group"
        } else {
            ""
        };
        xml! {
            groupId: &group.id,
            groupName: name(group),
            groupDescription: non_empty(&group.description).unwrap_or_else(|| fallback.to_owned()),
            securityGroupArn: call.arn("security-group", &group.id),
            ownerId: &call.account,
            vpcId: VPC.ec2_id(non_empty(&group.network_id).as_ref().unwrap_or(&default)),
            ipPermissions: rule::permissions(call, group, v1::TrafficDirection::Ingress),
            ipPermissionsEgress: rule::permissions(call, group, v1::TrafficDirection::Egress),
            tagSet: tags::show(&group.labels).unless_empty(),
        }
    };
    let mut groups = groups(call).await?;
    let ids = call.params.list("GroupId");
    // A request by name sees only the default VPC's groups, and those that it lists by id.
    if !call.params.list("GroupName").is_empty() {
        groups.retain(|group| {
            let is_in_default_vpc = group.network_id.is_empty() || group.network_id == default;
            is_in_default_vpc || ids.contains(&group.id.as_str())
        });
    }
    Ok(groups.iter().map(show).collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let given_name = params.required_line("GroupName")?;
    if given_name == "default" || given_name.starts_with("sg-") {
        return Err(params.invalid(
            "GroupName",
            "`default` and names that start with sg- are reserved",
        ));
    }
    let description = params.required("GroupDescription")?.to_owned();
    let network = params.optional_id("VpcId", &VPC)?;
    let default = vpc::default(call).await?;
    let network = network.filter(|id| *id != default).unwrap_or_default();
    let name = native_name(given_name, &network);
    let labels = tags::for_new(call, &GROUP, &[tags::given_name(given_name, &name)])?;
    let result = call
        .change(v1::CreateSecurityGroupRequest {
            name,
            network,
            description,
            labels,
            ..Default::default()
        })
        .await;
    let group = result
        .recode("NAME_TAKEN", "InvalidGroup.Duplicate")
        .recode("LIMIT_REACHED", "SecurityGroupLimitExceeded")?;
    // In EC2, revoking the egress rule for 0.0.0.0/0 leaves none, so the one for IPv6 is removed.
    if let Some(rule) = group.rules.iter().find(|rule| rule.cidr == "::/0") {
        rule::apply(call, &group, vec![rule.id.clone()], Vec::new(), Vec::new()).await?;
    }
    let arn = call.arn("security-group", &group.id);
    Ok(done()
        .and(xml! { groupId: group.id, securityGroupArn: arn, tagSet: tags::show(&group.labels) }))
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let id = requested(call, &groups(call).await?)?.id.clone();
    call.change(v1::DeleteSecurityGroupRequest {
        security_group: id.clone(),
        ..Default::default()
    })
    .await
    .recode("security_group", "CannotDelete")
    .recode("CONFLICT", "DependencyViolation")?;
    Ok(done().and(xml! { groupId: id }))
}

/// Replaces an instance's groups.
pub async fn assign(call: &Call<'_>, instance: String, security_groups: Vec<String>) -> Result<()> {
    call.change(v1::SetInstanceSecurityGroupsRequest {
        instance,
        security_groups,
        ..Default::default()
    })
    .await?;
    Ok(())
}

/// Checks that the groups with these ids belong to the network, and returns the ids. For an empty list,
/// it returns the id of the network's default group.
pub async fn in_network(call: &Call<'_>, network: &str, ids: Vec<String>) -> Result<Vec<String>> {
    let mut groups = groups(call).await?;
    groups.retain(|group| group.network_id.is_empty() || group.network_id == network);
    if ids.is_empty() {
        let default =
            named(&groups, network, "default").or_else(|_| named(&groups, "", "default"))?;
        return Ok(vec![default.id.clone()]);
    }
    for id in &ids {
        GROUP.find(&groups, id, |group| &group.id)?;
    }
    Ok(ids)
}
