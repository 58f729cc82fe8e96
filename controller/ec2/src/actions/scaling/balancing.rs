//! The target groups of Auto Scaling groups. Members are launched with the labels that register
//! them. With the health check `ELB`, the group also has the load balancer that forwards to them.

use nube_proto::v1::{self, ScalingGroup};
use nube_types::Labels;

use super::{groups, name, requested, template_update};
use crate::actions::elb::target_group::{self, TargetGroup};
use crate::actions::elb::{balancer, target};
use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::tags;
use crate::xml::{Xml, members};

/// The label with the ids of a group's target groups.
const TARGET_GROUPS: &str = "aws:target-groups";
/// More ids would not fit the label.
const TARGET_GROUPS_MAX: usize = 10;
const HEALTH_CHECK: &str = "aws:health-check";

fn target_group_ids(group: &ScalingGroup) -> Vec<String> {
    let listed = tags::attribute(&group.labels, TARGET_GROUPS, "");
    listed.split_terminator(',').map(str::to_owned).collect()
}

fn attached<'a>(
    group: &ScalingGroup,
    all: &'a [TargetGroup],
) -> impl Iterator<Item = &'a TargetGroup> + Clone + use<'a> {
    let ids = target_group_ids(group);
    all.iter()
        .filter(move |target_group| ids.contains(target_group.id()))
}

pub fn health_check_type(group: &ScalingGroup) -> String {
    tags::attribute(&group.labels, HEALTH_CHECK, "EC2")
}

/// Returns the labels that register a member with the group's target groups.
pub fn member_labels(group: &ScalingGroup) -> Labels {
    target_group_ids(group)
        .iter()
        .map(|id| target_group::registration(id))
        .collect()
}

pub fn arns(call: &Call<'_>, group: &ScalingGroup, all: &[TargetGroup]) -> Vec<String> {
    attached(group, all)
        .map(|target_group| target_group.arn(call))
        .collect()
}

/// Returns the name of a group that has this target group.
pub async fn user(call: &Call<'_>, target_group: &String) -> Result<Option<String>> {
    let groups = groups(call).await?;
    Ok(groups
        .iter()
        .find(|group| target_group_ids(group).contains(target_group))
        .map(name))
}

/// Reads `HealthCheckType`, and returns its label if it is given.
pub fn read_health_check(call: &Call<'_>) -> Result<Labels> {
    call.params.allow_only(&[("HealthCheckType", "EC2|ELB")])?;
    let kind = call
        .params
        .text("HealthCheckType")
        .map(str::to_ascii_uppercase);
    Ok(tags::attributes(&[(HEALTH_CHECK, kind.as_deref())]))
}

async fn requested_target_groups(call: &Call<'_>) -> Result<Vec<TargetGroup>> {
    let arns = call.params.list("TargetGroupARNs.member");
    if arns.is_empty() {
        return Ok(Vec::new());
    }
    let all = target_group::all(call).await?;
    let find = |arn| {
        target_group::by_arn(&all, arn)
            .cloned()
            .map_err(|fault| Fault::new("ValidationError", fault.message))
    };
    arns.into_iter().map(find).collect()
}

fn label(mut ids: Vec<String>) -> Result<Labels> {
    ids.sort();
    ids.dedup();
    match ids.len() <= TARGET_GROUPS_MAX {
        true => Ok(tags::attributes(&[(TARGET_GROUPS, Some(&ids.join(",")))])),
        false => Err(Fault::new(
            "LimitExceeded",
            format!("A group has at most {TARGET_GROUPS_MAX} target groups"),
        )),
    }
}

/// Reads the target groups of a new group, and returns their label.
pub async fn read_target_groups(call: &Call<'_>) -> Result<Labels> {
    let target_groups = requested_target_groups(call).await?;
    match target_groups.is_empty() {
        true => Ok(Labels::new()),
        false => label(
            target_groups
                .iter()
                .map(|target_group| target_group.id().clone())
                .collect(),
        ),
    }
}

/// Updates the load balancer and the drain time of each scaling group from its target groups. The
/// load balancer with the id `leaving` is detached from all groups.
///
/// Groups and listeners are created at the same time. Both call this after their own change, so the
/// later one finds the other.
pub async fn follow(call: &Call<'_>, leaving: Option<&str>) -> Result<()> {
    call.check_all_read()?;
    let mut groups = groups(call).await?;
    groups.retain(|group| group.labels.contains_key(TARGET_GROUPS));
    if groups.is_empty() {
        return Ok(());
    }
    let (balancers, all) = futures::try_join!(balancer::all(call), target_group::all(call))?;
    for group in groups {
        let own = attached(&group, &all);
        let network_id = group.template.as_ref().map(|template| &template.network_id);
        let checker = balancers.iter().find(|balancer| {
            health_check_type(&group) == "ELB"
                && Some(balancer.native.id.as_str()) != leaving
                && Some(&balancer.native.network_id) == network_id
                && own
                    .clone()
                    .any(|target_group| balancer.target_group() == Some(target_group.id()))
        });
        let load_balancer = checker
            .map(|balancer| balancer.native.id.clone())
            .unwrap_or_default();
        let drain_seconds = own.map(TargetGroup::delay_seconds).max().or(Some(0));
        if load_balancer == group.load_balancer_id
            && drain_seconds == group.policy.unwrap_or_default().drain_seconds
        {
            continue;
        }
        let request = v1::UpdateScalingGroupRequest {
            scaling_group: group.id,
            load_balancer: Some(load_balancer),
            policy: Some(v1::ScalingPolicy {
                drain_seconds,
                ..Default::default()
            }),
            ..Default::default()
        };
        match call.change(request).await {
            // The group or the load balancer was deleted meanwhile.
            Err(fault) if fault.is("NOT_FOUND") => {}
            other => drop(other?),
        }
    }
    Ok(())
}

/// Attaches or detaches target groups, depending on the action.
pub async fn change(call: &Call<'_>) -> Result<Xml> {
    let is_attached = call.action.starts_with("Attach");
    let mut group = requested(call).await?;
    let named = requested_target_groups(call).await?;
    if named.is_empty() {
        return Err(call.params.missing("TargetGroupARNs"));
    }
    let mut ids = target_group_ids(&group);
    ids.retain(|id| named.iter().all(|target_group| target_group.id() != id));
    ids.extend(
        named
            .iter()
            .filter(|_| is_attached)
            .map(|target_group| target_group.id().clone()),
    );
    let labels = label(ids)?;
    group.labels.extend(labels.clone());
    // The template changes before the members are listed, so that no member misses the change. A detach
    // also drops the load balancer, which would otherwise add its labels to the template again.
    let load_balancer = (!is_attached).then(String::new);
    call.change(v1::UpdateScalingGroupRequest {
        labels,
        load_balancer,
        ..template_update(call, &group).await?
    })
    .await?;
    let request = v1::ListScalingGroupMembersRequest {
        scaling_group: group.id,
        ..Default::default()
    };
    let instances = Vec::from_iter(
        call.read_all(request)
            .await?
            .into_iter()
            .map(|member| member.instance_id),
    );
    for target_group in &named {
        target::set_registered(call, target_group.id(), &instances, is_attached).await?;
    }
    follow(call, None).await?;
    Ok(Xml::Absent)
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let group = requested(call).await?;
    // A group has so few target groups that the response is never split into pages.
    call.params.number::<u32>("MaxRecords")?;
    let show = |arn| xml! { LoadBalancerTargetGroupARN: arn, State: "Added" };
    let arns = arns(call, &group, &target_group::all(call).await?);
    Ok(xml! { LoadBalancerTargetGroups: members(arns.into_iter().map(show)) })
}
