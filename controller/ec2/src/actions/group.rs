//! Security groups. The default VPC has those that belong to no network.

use nube_proto::v1;

use super::{rule, vpc};
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{GROUP, VPC, digits, native_name};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, some};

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
.of("GroupId", &GROUP)
.with_names("GroupName", "groupName", "InvalidGroup.NotFound");

pub async fn groups(call: &Call<'_>) -> Result<Vec<v1::SecurityGroup>> {
    call.all(v1::ListSecurityGroupsRequest::default()).await
}

fn is_default(group: &v1::SecurityGroup) -> bool {
    group.is_default || digits(&group.id) == digits(&group.network_id)
}

pub fn name(group: &v1::SecurityGroup) -> String {
    match is_default(group) {
        true => "default".to_owned(),
        false => tags::attribute(&group.labels, tags::NAME, &group.name),
    }
}

/// The group with this name in a network. An empty id stands for the default VPC.
pub fn named<'a>(
    groups: &'a [v1::SecurityGroup],
    network: &str,
    wanted: &str,
) -> Result<&'a v1::SecurityGroup> {
    let found = groups
        .iter()
        .find(|it| it.network_id == network && name(it) == wanted);
    found.ok_or_else(|| GROUP.absent(wanted))
}

/// The group that the request names by `GroupId` or `GroupName`.
pub fn chosen<'a>(
    call: &Call<'_>,
    groups: &'a [v1::SecurityGroup],
) -> Result<&'a v1::SecurityGroup> {
    match (
        call.params.optional_id("GroupId", &GROUP)?,
        call.params.text("GroupName"),
    ) {
        (Some(id), _) => GROUP.find(groups, &id, |it| &it.id),
        (None, Some(wanted)) => named(groups, "", wanted),
        (None, None) => Err(call.params.missing("GroupId")),
    }
}

pub async fn all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let default = vpc::default(call).await?;
    let show = |group: &v1::SecurityGroup| {
        let usual = if is_default(group) {
            "default VPC security group"
        } else {
            ""
        };
        xml! {
            groupId: &group.id,
            groupName: name(group),
            groupDescription: some(&group.description).unwrap_or_else(|| usual.to_owned()),
            securityGroupArn: call.arn("security-group", &group.id),
            ownerId: &call.account,
            vpcId: VPC.of(some(&group.network_id).as_ref().unwrap_or(&default)),
            ipPermissions: rule::permissions(call, group, v1::TrafficDirection::Ingress),
            ipPermissionsEgress: rule::permissions(call, group, v1::TrafficDirection::Egress),
            tagSet: tags::show(&group.labels).unless_empty(),
        }
    };
    let (mut groups, ids) = (groups(call).await?, call.params.list("GroupId"));
    // A name means a group of the default VPC.
    if !call.params.list("GroupName").is_empty() {
        groups.retain(|it| {
            ["", &default].contains(&it.network_id.as_str()) || ids.contains(&it.id.as_str())
        });
    }
    Ok(groups.iter().map(show).collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let text = params.required_line("GroupName")?;
    if text == "default" || text.starts_with("sg-") {
        return Err(params.invalid(
            "GroupName",
            "`default` and names that start with sg- are reserved",
        ));
    }
    let description = params.required("GroupDescription")?.to_owned();
    let (network, default) = (
        params.optional_id("VpcId", &VPC)?,
        vpc::default(call).await?,
    );
    let network = network.filter(|it| *it != default).unwrap_or_default();
    let name = native_name(text, &network);
    let labels = tags::of_new(call, &GROUP, &[tags::given_name(text, &name)])?;
    let made = call
        .change(v1::CreateSecurityGroupRequest {
            name,
            network,
            description,
            labels,
            ..Default::default()
        })
        .await;
    let made = made
        .on("NAME_TAKEN", "InvalidGroup.Duplicate")
        .on("LIMIT_REACHED", "SecurityGroupLimitExceeded")?;
    // In EC2, revoking the egress rule for 0.0.0.0/0 leaves none.
    if let Some(rule) = made.rules.iter().find(|it| it.cidr == "::/0") {
        rule::apply(call, &made, vec![rule.id.clone()], Vec::new(), Vec::new()).await?;
    }
    let arn = call.arn("security-group", &made.id);
    Ok(done()
        .and(xml! { groupId: made.id, securityGroupArn: arn, tagSet: tags::show(&made.labels) }))
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let id = chosen(call, &groups(call).await?)?.id.clone();
    call.change(v1::DeleteSecurityGroupRequest {
        security_group: id.clone(),
        ..Default::default()
    })
    .await
    .on("security_group", "CannotDelete")
    .on("CONFLICT", "DependencyViolation")?;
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
