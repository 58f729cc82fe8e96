//! The rules of security groups, alone and as permissions, which join those of equal ports.

use nube_proto::v1;
use nube_proto::v1::{SecurityGroup, SecurityRule, TrafficDirection};

use super::{group, prefix_list};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{GROUP, PREFIX_LIST, RULE};
use crate::listing::Listing;
use crate::params::Params;
use crate::tags;
use crate::xml::{Xml, done, list, non_empty};

pub const RULES: Listing = Listing::new(
    "securityGroupRuleSet",
    "securityGroupRuleId",
    "group-id security-group-rule-id",
)
.with_ids_and_tags("SecurityGroupRuleId", &RULE);

fn is_v6(rule: &SecurityRule) -> bool {
    rule.cidr.contains(':') || rule.prefix_list_ipv6
}

/// Returns EC2's protocol, and its two numbers: ports, or an ICMP type and code.
fn traffic(rule: &SecurityRule) -> (String, Option<(i64, i64)>) {
    let icmp = [rule.icmp_type, rule.icmp_code].map(|number| number.map_or(-1, i64::from));
    let (protocol, numbers) = match rule.protocol.as_str() {
        "any" => ("-1", None),
        "icmpv4" => ("icmp", Some(icmp.into())),
        "icmp" => (
            if is_v6(rule) { "icmpv6" } else { "icmp" },
            Some(icmp.into()),
        ),
        name @ ("tcp" | "udp") if rule.port_max == 0 => (name, Some((0, 65_535))),
        name @ ("tcp" | "udp") => (name, Some((rule.port_min.into(), rule.port_max.into()))),
        number => (number, None),
    };
    (protocol.to_owned(), numbers)
}

/// Returns whether two rules allow the same traffic, whatever their ids and descriptions are.
fn is_equivalent(a: &SecurityRule, b: &SecurityRule) -> bool {
    (a.direction, &a.cidr, &a.group) == (b.direction, &b.cidr, &b.group)
        && a.prefix_list == b.prefix_list
        && traffic(a) == traffic(b)
}

/// Returns the group's permissions: one for each protocol and port range, with all its peers.
/// They are in the order of their oldest rules.
pub fn permissions(call: &Call<'_>, group: &SecurityGroup, direction: TrafficDirection) -> Xml {
    let mut joined: Vec<(_, Vec<&SecurityRule>)> = Vec::new();
    for rule in group
        .rules
        .iter()
        .filter(|rule| rule.direction() == direction)
    {
        let allowed = traffic(rule);
        match joined.iter_mut().find(|(other, _)| *other == allowed) {
            Some((_, rules)) => rules.push(rule),
            None => joined.push((allowed, vec![rule])),
        }
    }
    list(joined.into_iter().map(|((protocol, numbers), rules)| {
        let [mut v4, mut v6, mut groups, mut lists] = [const { Vec::new() }; 4];
        for rule in rules {
            let (peers, peer) = match rule.cidr.as_str() {
                "" if rule.group.is_empty() => {
                    (&mut lists, xml! { prefixListId: &rule.prefix_list })
                }
                "" => (
                    &mut groups,
                    xml! { userId: &call.account, groupId: &rule.group },
                ),
                _ if is_v6(rule) => (&mut v6, xml! { cidrIpv6: &rule.cidr }),
                _ => (&mut v4, xml! { cidrIp: &rule.cidr }),
            };
            peers.push(peer.and(xml! { description: non_empty(&rule.description) }));
        }
        xml! {
            ipProtocol: protocol,
            fromPort: numbers.map(|(from, _)| from),
            toPort: numbers.map(|(_, to)| to),
            groups: list(groups),
            ipRanges: list(v4),
            ipv6Ranges: list(v6),
            prefixListIds: list(lists),
        }
    }))
}

fn show(call: &Call<'_>, group: &SecurityGroup, rule: &SecurityRule) -> Xml {
    let peer = non_empty(&rule.group).map(|id| xml! { groupId: id, userId: &call.account });
    basic_fields(group, rule).and(xml! {
        securityGroupRuleArn: call.arn("security-group-rule", &rule.id),
        groupOwnerId: &call.account,
        referencedGroupInfo: peer,
        tagSet: tags::show(&rule.labels),
    })
}

fn basic_fields(group: &SecurityGroup, rule: &SecurityRule) -> Xml {
    let (protocol, numbers) = traffic(rule);
    let (from, to) = numbers.unwrap_or((-1, -1));
    xml! {
        securityGroupRuleId: &rule.id,
        groupId: &group.id,
        isEgress: rule.direction() == TrafficDirection::Egress,
        ipProtocol: protocol,
        fromPort: from,
        toPort: to,
        cidrIpv4: non_empty(&rule.cidr).filter(|_| !is_v6(rule)),
        cidrIpv6: non_empty(&rule.cidr).filter(|_| is_v6(rule)),
        prefixListId: non_empty(&rule.prefix_list),
        description: non_empty(&rule.description),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let groups = group::groups(call).await?;
    let mut rules = Vec::new();
    for group in &groups {
        // A group has its rules in the order of their creation.
        rules.extend(group.rules.iter().enumerate().map(|(position, rule)| {
            show(call, group, rule).and(xml! { _order: format!("{} {position:05} ", group.id) })
        }));
    }
    Ok(rules)
}

/// Completes a rule that has its peer with `IpProtocol`, `FromPort` and `ToPort`.
fn with_traffic(params: &Params<'_>, mut rule: SecurityRule) -> Result<SecurityRule> {
    let from = params.number::<i64>("FromPort")?;
    let to = params.number::<i64>("ToPort")?;
    let protocol = params.required("IpProtocol")?.to_ascii_lowercase();
    // The API's `icmp` is the ICMP of the peer's family. The other family's has its own name, which
    // is `icmpv4` with an IPv6 peer, and the protocol number 58 with an IPv4 peer.
    rule.protocol = match protocol.as_str() {
        "-1" | "all" => "any".to_owned(),
        "6" => "tcp".to_owned(),
        "17" => "udp".to_owned(),
        "1" | "icmp" if is_v6(&rule) => "icmpv4".to_owned(),
        "1" => "icmp".to_owned(),
        "58" | "icmpv6" if is_v6(&rule) => "icmp".to_owned(),
        "icmpv6" => "58".to_owned(),
        _ => protocol,
    };
    // EC2 writes -1 for any number.
    let number = |name, value: Option<i64>| {
        let value = value
            .filter(|number| *number != -1)
            .map(u32::try_from)
            .transpose();
        value.map_err(|_| params.invalid(name, "-1 or more"))
    };
    let numbers = (number("FromPort", from)?, number("ToPort", to)?);
    match (rule.protocol.as_str(), numbers) {
        ("icmp" | "icmpv4", _) => (rule.icmp_type, rule.icmp_code) = numbers,
        // The API has no ports for the whole range.
        ("tcp" | "udp", (Some(0), Some(65_535))) => {}
        ("tcp" | "udp", (Some(0), Some(_))) => {
            return Err(Fault::unsupported(
                "Nube has port 0 only in the range 0 to 65535; start at 1",
            ));
        }
        ("tcp" | "udp", (Some(from), Some(to))) => {
            rule.port_min = from;
            rule.port_max = to;
        }
        ("tcp" | "udp", _) => {
            return Err(params.invalid("FromPort", "tcp and udp need both ports, 0 to 65535"));
        }
        _ => {}
    }
    Ok(rule)
}

/// Returns a rule that has only the range in `name` and a description, if the range is given.
fn range_rule(params: &Params<'_>, name: &str) -> Result<Option<SecurityRule>> {
    let Some(range) = params.range(name)? else {
        return Ok(None);
    };
    let rule = SecurityRule {
        cidr: range,
        ..Default::default()
    };
    with_description(params, rule).map(Some)
}

/// Like [`range_rule`], for `PrefixListId`.
fn prefix_list_rule(params: &Params<'_>, lists: &[v1::PrefixList]) -> Result<Option<SecurityRule>> {
    let Some(prefix_list) = params.optional_id("PrefixListId", &PREFIX_LIST)? else {
        return Ok(None);
    };
    let prefix_list_ipv6 = lists.iter().any(|list| list.id == prefix_list && list.ipv6);
    let rule = SecurityRule {
        prefix_list,
        prefix_list_ipv6,
        ..Default::default()
    };
    with_description(params, rule).map(Some)
}

fn group_rule(group: String) -> SecurityRule {
    SecurityRule {
        group,
        ..Default::default()
    }
}

fn with_description(params: &Params<'_>, rule: SecurityRule) -> Result<SecurityRule> {
    let description = params.line_or_empty("Description")?;
    Ok(SecurityRule {
        description,
        ..rule
    })
}

/// Returns the rules of the request's permissions, in the direction of its action.
async fn requested_rules(
    call: &Call<'_>,
    groups: &[SecurityGroup],
    target: &SecurityGroup,
) -> Result<Vec<SecurityRule>> {
    let by_name = |name| Ok::<_, Fault>(group::named(groups, &target.network_id, name)?.id.clone());
    let lists = prefix_list::lists(call).await?;
    let mut rules = Vec::new();
    // The oldest form has one permission at the top level.
    for params in call
        .params
        .structures("IpPermissions")
        .into_iter()
        .chain([call.params.clone()])
    {
        let mut peers = Vec::from_iter(range_rule(&params, "CidrIp")?);
        for (set, name) in [("IpRanges", "CidrIp"), ("Ipv6Ranges", "CidrIpv6")] {
            for peer in params.structures(set) {
                peers.push(range_rule(&peer, name)?.ok_or_else(|| peer.missing(name))?);
            }
        }
        for peer in params.structures("PrefixListIds") {
            peers.push(
                prefix_list_rule(&peer, &lists)?.ok_or_else(|| peer.missing("PrefixListId"))?,
            );
        }
        if let Some(name) = params.text("SourceSecurityGroupName") {
            peers.push(group_rule(by_name(name)?));
        }
        for peer in params.structures("Groups") {
            peer.allow_only(&[("UserId", &call.account)])?;
            let group = match (peer.optional_id("GroupId", &GROUP)?, peer.text("GroupName")) {
                (Some(id), _) => id,
                (None, name) => by_name(name.ok_or_else(|| peer.missing("GroupId"))?)?,
            };
            peers.push(with_description(&peer, group_rule(group))?);
        }
        // Each peer becomes one rule with the permission's protocol and ports.
        for mut rule in peers {
            rule.set_direction(match call.action.ends_with("Egress") {
                true => TrafficDirection::Egress,
                false => TrafficDirection::Ingress,
            });
            rules.push(with_traffic(&params, rule)?);
        }
    }
    Ok(rules)
}

/// Removes, replaces and adds rules in one mutation, and returns the changed group.
pub async fn apply(
    call: &Call<'_>,
    group: &SecurityGroup,
    remove: Vec<String>,
    replace: Vec<SecurityRule>,
    add: Vec<SecurityRule>,
) -> Result<SecurityGroup> {
    call.check_all_read()?;
    if remove.is_empty() && replace.is_empty() && add.is_empty() {
        return Err(call.params.missing("IpPermissions"));
    }
    let security_group = group.id.clone();
    call.change(v1::ChangeSecurityRulesRequest {
        security_group,
        remove,
        replace,
        add,
        ..Default::default()
    })
    .await
    .recode("LIMIT_REACHED", "RulesPerSecurityGroupLimitExceeded")
}

fn find_equivalent<'a>(group: &'a SecurityGroup, rule: &SecurityRule) -> Result<&'a SecurityRule> {
    let existing = group.rules.iter().find(|other| is_equivalent(other, rule));
    let text = "The specified rule does not exist in this security group.";
    existing.ok_or_else(|| Fault::new("InvalidPermission.NotFound", text))
}

fn with_id<'a>(group: &'a SecurityGroup, params: &Params<'_>) -> Result<&'a SecurityRule> {
    let id = params.id("SecurityGroupRuleId", &RULE)?;
    RULE.find(&group.rules, &id, |rule| &rule.id)
}

pub async fn authorize(call: &Call<'_>) -> Result<Xml> {
    let groups = group::groups(call).await?;
    let target = group::requested(call, &groups)?;
    let labels = tags::for_new(call, &RULE, &[])?;
    let mut add = requested_rules(call, &groups, target).await?;
    add.iter_mut()
        .for_each(|rule| rule.labels.clone_from(&labels));
    let group = apply(call, target, Vec::new(), Vec::new(), add.clone()).await?;
    let added = add
        .iter()
        .filter_map(|rule| find_equivalent(&group, rule).ok());
    let added = list(added.map(|rule| show(call, &group, rule)));
    Ok(done().and(xml! { securityGroupRuleSet: added }))
}

pub async fn revoke(call: &Call<'_>) -> Result<Xml> {
    let groups = group::groups(call).await?;
    let target = group::requested(call, &groups)?;
    let mut remove = call.params.ids("SecurityGroupRuleId", &RULE)?;
    for rule in requested_rules(call, &groups, target).await? {
        remove.push(find_equivalent(target, &rule)?.id.clone());
    }
    let revoked = target.rules.iter().filter(|rule| remove.contains(&rule.id));
    let revoked = list(revoked.map(|rule| {
        basic_fields(target, rule).and(xml! { referencedGroupId: non_empty(&rule.group) })
    }));
    apply(call, target, remove, Vec::new(), Vec::new()).await?;
    Ok(done().and(xml! { revokedSecurityGroupRuleSet: revoked }))
}

pub async fn update_descriptions(call: &Call<'_>) -> Result<Xml> {
    let groups = group::groups(call).await?;
    let target = group::requested(call, &groups)?;
    let mut replace = Vec::new();
    for rule in requested_rules(call, &groups, target).await? {
        let id = find_equivalent(target, &rule)?.id.clone();
        replace.push(SecurityRule { id, ..rule });
    }
    for params in call.params.structures("SecurityGroupRuleDescription") {
        replace.push(with_description(
            &params,
            with_id(target, &params)?.clone(),
        )?);
    }
    apply(call, target, Vec::new(), replace, Vec::new()).await?;
    Ok(done())
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let groups = group::groups(call).await?;
    let target = group::requested(call, &groups)?;
    let mut replace = Vec::new();
    let lists = prefix_list::lists(call).await?;
    for update in call.params.structures("SecurityGroupRule") {
        let before = with_id(target, &update)?;
        let params = update.below("SecurityGroupRule");
        let group = params.optional_id("ReferencedGroupId", &GROUP)?;
        let group = group
            .map(|id| with_description(&params, group_rule(id)))
            .transpose()?;
        let mut peers = [
            range_rule(&params, "CidrIpv4")?,
            range_rule(&params, "CidrIpv6")?,
            prefix_list_rule(&params, &lists)?,
            group,
        ]
        .into_iter()
        .flatten();
        let (Some(rule), None) = (peers.next(), peers.next()) else {
            return Err(params.invalid("CidrIpv4", "a rule has one range, group or prefix list"));
        };
        let rule = SecurityRule {
            id: before.id.clone(),
            direction: before.direction,
            ..rule
        };
        replace.push(with_traffic(&params, rule)?);
    }
    apply(call, target, Vec::new(), replace, Vec::new()).await?;
    Ok(done())
}
