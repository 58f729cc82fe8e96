//! Describes Auto Scaling groups, and why they cannot launch.

use std::collections::BTreeSet;

use nube_proto::v1::{self, ScalingGroup, ScalingGroupState, ScalingMemberState};

use super::super::{instance, vpc};
use super::{
    GRACE, STALE, TEMPLATE, TEMPLATE_NAME, VERSION, ZONES, groups, name, subnets, unpropagated,
};
use crate::call::Call;
use crate::fault::Result;
use crate::id::digits;
use crate::tags;
use crate::xml::{EMPTY, Xml, members, some, time};
use crate::zones::Zones;

/// One page of the groups that pass a test, and the next token.
pub async fn page(
    call: &Call<'_>,
    is_wanted: impl Fn(&ScalingGroup) -> bool,
) -> Result<(Vec<ScalingGroup>, Option<String>)> {
    let params = &call.params;
    let mut all = match params.text("AutoScalingGroupName") {
        Some(only) => vec![super::named(call, only).await?],
        None => groups(call).await?,
    };
    let from = params.text("NextToken").unwrap_or_default();
    all.retain(|it| it.id.as_str() >= from && is_wanted(it));
    let size = params
        .number("MaxRecords")?
        .map_or(usize::MAX, std::num::NonZeroUsize::get);
    let next = all.get(size).map(|it| it.id.clone());
    all.truncate(size);
    Ok((all, next))
}

fn member(state: ScalingMemberState, it: &v1::Instance, zones: &Zones) -> Xml {
    xml! {
        InstanceId: &it.id,
        InstanceType: instance::type_name(it),
        AvailabilityZone: zones.name(&it.labels, &it.zone),
        LifecycleState: match state {
            ScalingMemberState::Starting => "Pending",
            ScalingMemberState::Leaving => "Terminating",
            _ => "InService",
        },
        HealthStatus: if state == ScalingMemberState::Unhealthy { "Unhealthy" } else { "Healthy" },
        ProtectedFromScaleIn: false,
        LaunchTemplate: it.labels.get("aws:ec2launchtemplate:id").map(|id| xml! {
            LaunchTemplateId: id,
            Version: it.labels.get("aws:ec2launchtemplate:version"),
        }),
    }
}

async fn instances(
    call: &Call<'_>,
    group: &ScalingGroup,
    zones: &Zones,
    all: &[v1::Instance],
) -> Result<Xml> {
    let found = call
        .all(v1::ListScalingGroupMembersRequest {
            scaling_group: group.id.clone(),
            ..Default::default()
        })
        .await?;
    Ok(members(found.iter().filter_map(|own| {
        let it = all.get(
            all.binary_search_by(|it| it.id.cmp(&own.instance_id))
                .ok()?,
        )?;
        Some(member(own.state(), it, zones))
    })))
}

fn places(it: &ScalingGroup, zones: &Zones, networks: &[v1::Network]) -> Xml {
    if let Some(given) = it.labels.get(ZONES).filter(|it| !it.is_empty()) {
        let names = given.split(',').map(str::to_owned);
        return xml! { AvailabilityZones: members(names), VPCZoneIdentifier: "" };
    }
    let ids = subnets(it);
    let own = networks
        .iter()
        .flat_map(|it| &it.subnets)
        .filter(|it| ids.contains(&it.id));
    let mut names = BTreeSet::from_iter(own.map(|it| zones.name(&it.labels, &it.zone)));
    if names.is_empty() {
        names.extend(zones.listed().cloned());
    }
    xml! { AvailabilityZones: members(names), VPCZoneIdentifier: ids.join(",") }
}

fn show(call: &Call<'_>, it: &ScalingGroup) -> Xml {
    let (policy, name, labels) = (it.policy.unwrap_or_default(), name(it), &it.labels);
    let tags = labels
        .iter()
        .filter(|it| tags::is_tag(it.0))
        .map(|(key, value)| {
            let propagates =
                labels.contains_key(TEMPLATE) && !labels.contains_key(&unpropagated(key));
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
        AutoScalingGroupARN: super::arn(call, "autoScalingGroup", it),
        LaunchTemplate: labels.get(TEMPLATE).map(|id| xml! {
            LaunchTemplateId: id,
            LaunchTemplateName: labels.get(TEMPLATE_NAME),
            Version: labels.get(VERSION),
        }),
        MinSize: policy.min,
        MaxSize: policy.max,
        DesiredCapacity: it.desired,
        DefaultCooldown: policy.cooldown_seconds,
        HealthCheckType: "EC2",
        HealthCheckGracePeriod: tags::parsed(labels, GRACE).unwrap_or(0),
        CreatedTime: time(it.created_at_ms),
        Tags: members(tags),
        TerminationPolicies: members(["Default"]),
        AvailabilityZoneDistribution: xml! { CapacityDistributionStrategy: "balanced-best-effort" },
        NewInstancesProtectedFromScaleIn: false,
        CapacityRebalance: false,
        MaxInstanceLifetime: 0,
        LoadBalancerNames: EMPTY,
        TargetGroupARNs: EMPTY,
        TrafficSources: EMPTY,
        SuspendedProcesses: EMPTY,
        EnabledMetrics: EMPTY,
    }
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let names = call.params.list("AutoScalingGroupNames.member");
    let (groups, next) = page(call, |it| {
        names.is_empty() || names.contains(&name(it).as_str())
    })
    .await?;
    let (zones, networks, all) = futures::try_join!(
        Zones::of(call),
        vpc::networks(call),
        instance::including(call, Vec::new())
    )?;
    let mut shown = Vec::new();
    for it in &groups {
        match instances(call, it, &zones, &all).await {
            Err(fault) if fault.is("NOT_FOUND") => {}
            found => shown.push(
                show(call, it)
                    .and(places(it, &zones, &networks))
                    .and(xml! { Instances: found? }),
            ),
        }
    }
    Ok(xml! { AutoScalingGroups: members(shown), NextToken: next })
}

fn problem(it: &ScalingGroup) -> Option<String> {
    match it.state() {
        ScalingGroupState::Blocked | ScalingGroupState::GaveUp => some(&it.problem),
        _ => some(it.labels.get(STALE)?),
    }
}

pub async fn activities(call: &Call<'_>) -> Result<Xml> {
    let (groups, next) = page(call, |it| problem(it).is_some()).await?;
    let show = |it: &ScalingGroup| {
        xml! {
            ActivityId: format!("{}-{}", digits(&it.id), it.revision),
            AutoScalingGroupName: name(it),
            Cause: format!("The desired capacity is {}", it.desired),
            StartTime: format!("{:.3}", jiff::Timestamp::now()),
            Description: "Launching a new instance",
            StatusCode: "Failed",
            StatusMessage: problem(it),
            Progress: 100,
        }
    };
    Ok(xml! { Activities: members(groups.iter().map(show)), NextToken: next })
}
