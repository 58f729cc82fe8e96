//! Describes Auto Scaling groups, and why they cannot launch.

use std::collections::BTreeSet;

use nube_proto::v1::{self, ScalingGroup, ScalingGroupState, ScalingMemberState};

use super::super::{instance, vpc};
use super::{
    GRACE, STALE, TEMPLATE_NAME, VERSION, ZONES, balancing, groups, has_source,
    launch_configuration, launch_template, name, subnets, unpropagated,
};
use crate::actions::elb::target_group::{self, TargetGroup};
use crate::call::Call;
use crate::fault::Result;
use crate::id::digits;
use crate::tags;
use crate::xml::{EMPTY, Xml, members, non_empty, time};
use crate::zones::Zones;

/// Returns one page of the groups that pass a test, and the token of the next page.
pub async fn page(
    call: &Call<'_>,
    is_wanted: impl Fn(&ScalingGroup) -> bool,
) -> Result<(Vec<ScalingGroup>, Option<String>)> {
    let params = &call.params;
    let mut groups = match params.text("AutoScalingGroupName") {
        Some(only) => vec![super::named(call, only).await?],
        None => groups(call).await?,
    };
    let from = params.text("NextToken").unwrap_or_default();
    groups.retain(|group| group.id.as_str() >= from && is_wanted(group));
    let size = params
        .number("MaxRecords")?
        .map_or(usize::MAX, std::num::NonZeroUsize::get);
    let next = groups.get(size).map(|group| group.id.clone());
    groups.truncate(size);
    Ok((groups, next))
}

fn member(state: ScalingMemberState, instance: &v1::Instance, zones: &Zones) -> Xml {
    xml! {
        InstanceId: &instance.id,
        InstanceType: instance::type_name(instance),
        AvailabilityZone: zones.name(&instance.labels, &instance.zone),
        LifecycleState: match state {
            // As at AWS, a member is in service before it passes a load balancer's check.
            ScalingMemberState::Starting if instance.state() != v1::InstanceState::Running => "Pending",
            ScalingMemberState::Leaving => "Terminating",
            _ => "InService",
        },
        HealthStatus: if state == ScalingMemberState::Unhealthy { "Unhealthy" } else { "Healthy" },
        ProtectedFromScaleIn: false,
        LaunchTemplate: instance.labels.get("aws:ec2launchtemplate:id").map(|id| xml! {
            LaunchTemplateId: id,
            Version: instance.labels.get("aws:ec2launchtemplate:version"),
        }),
    }
}

/// Describes the group's members. `instances` must be sorted by id.
async fn instances(
    call: &Call<'_>,
    group: &ScalingGroup,
    zones: &Zones,
    instances: &[v1::Instance],
) -> Result<Xml> {
    let group_members = call
        .read_all(v1::ListScalingGroupMembersRequest {
            scaling_group: group.id.clone(),
            ..Default::default()
        })
        .await?;
    Ok(members(group_members.iter().filter_map(|group_member| {
        let index = instances
            .binary_search_by(|instance| instance.id.cmp(&group_member.instance_id))
            .ok()?;
        Some(member(group_member.state(), instances.get(index)?, zones))
    })))
}

/// Returns the group's zones and subnets. A group that names neither shows all listed zones.
fn places(group: &ScalingGroup, zones: &Zones, networks: &[v1::Network]) -> Xml {
    if let Some(given) = group.labels.get(ZONES).filter(|names| !names.is_empty()) {
        let names = given.split(',').map(str::to_owned);
        return xml! { AvailabilityZones: members(names), VPCZoneIdentifier: "" };
    }
    let ids = subnets(group);
    let subnets = networks
        .iter()
        .flat_map(|network| &network.subnets)
        .filter(|subnet| ids.contains(&subnet.id));
    let mut names =
        BTreeSet::from_iter(subnets.map(|subnet| zones.name(&subnet.labels, &subnet.zone)));
    if names.is_empty() {
        names.extend(zones.listed().cloned());
    }
    xml! { AvailabilityZones: members(names), VPCZoneIdentifier: ids.join(",") }
}

fn show(call: &Call<'_>, group: &ScalingGroup, target_groups: &[TargetGroup]) -> Xml {
    let arns = balancing::arns(call, group, target_groups);
    let sources = arns
        .iter()
        .map(|arn| xml! { Identifier: arn, Type: "elbv2" });
    let policy = group.policy.unwrap_or_default();
    let name = name(group);
    let labels = &group.labels;
    let tags = labels
        .iter()
        .filter(|(key, _)| tags::is_tag(key))
        .map(|(key, value)| {
            let propagates = has_source(group) && !labels.contains_key(&unpropagated(key));
            xml! {
                ResourceId: &name,
                ResourceType: "auto-scaling-group",
                Key: key,
                Value: value,
                PropagateAtLaunch: propagates,
            }
        });
    xml! {
        AutoScalingGroupName: &name,
        AutoScalingGroupARN: super::arn(call, "autoScalingGroup", group),
        LaunchConfigurationName: launch_configuration(group),
        LaunchTemplate: launch_template(group).map(|id| xml! {
            LaunchTemplateId: id,
            LaunchTemplateName: labels.get(TEMPLATE_NAME),
            Version: labels.get(VERSION),
        }),
        MinSize: policy.min,
        MaxSize: policy.max,
        DesiredCapacity: group.desired,
        DefaultCooldown: policy.cooldown_seconds,
        HealthCheckType: balancing::health_check_type(group),
        HealthCheckGracePeriod: tags::parsed(labels, GRACE).unwrap_or(0),
        CreatedTime: time(group.created_at_ms),
        Tags: members(tags),
        TerminationPolicies: members(["Default"]),
        AvailabilityZoneDistribution: xml! { CapacityDistributionStrategy: "balanced-best-effort" },
        NewInstancesProtectedFromScaleIn: false,
        CapacityRebalance: false,
        MaxInstanceLifetime: 0,
        LoadBalancerNames: EMPTY,
        TargetGroupARNs: members(&arns), TrafficSources: members(sources),

        SuspendedProcesses: EMPTY,
        EnabledMetrics: EMPTY,
    }
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let names = call.params.list("AutoScalingGroupNames.member");
    let (groups, next) = page(call, |group| {
        names.is_empty() || names.contains(&name(group).as_str())
    })
    .await?;
    let (target_groups, zones, networks, all_instances) = futures::try_join!(
        target_group::all(call),
        Zones::load(call),
        vpc::networks(call),
        instance::including(call, Vec::new())
    )?;
    let mut descriptions = Vec::new();
    for group in &groups {
        match instances(call, group, &zones, &all_instances).await {
            // The group was deleted after it was listed.
            Err(fault) if fault.is("NOT_FOUND") => {}
            result => descriptions.push(
                show(call, group, &target_groups)
                    .and(places(group, &zones, &networks))
                    .and(xml! { Instances: result? }),
            ),
        }
    }
    Ok(xml! { AutoScalingGroups: members(descriptions), NextToken: next })
}

fn problem(group: &ScalingGroup) -> Option<String> {
    match group.state() {
        ScalingGroupState::Blocked | ScalingGroupState::GaveUp => non_empty(&group.problem),
        _ => non_empty(group.labels.get(STALE)?),
    }
}

pub async fn activities(call: &Call<'_>) -> Result<Xml> {
    let (groups, next) = page(call, |group| problem(group).is_some()).await?;
    let show = |group: &ScalingGroup| {
        xml! {
            ActivityId: format!("{}-{}", digits(&group.id), group.revision),
            AutoScalingGroupName: name(group),
            Cause: format!("The desired capacity is {}", group.desired),
            StartTime: format!("{:.3}", jiff::Timestamp::now()),
            Description: "Launching a new instance",
            StatusCode: "Failed",
            StatusMessage: problem(group),
            Progress: 100,
        }
    };
    Ok(xml! { Activities: members(groups.iter().map(show)), NextToken: next })
}
