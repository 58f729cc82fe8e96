//! The scaling policy of a group, which is its CPU target.

use nube_proto::v1::{self, ScalingGroup};

use super::scaling;
use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::tags;
use crate::xml::{EMPTY, Xml, members};

const NAME: &str = "aws:policy";
const KIND: &str = "TargetTrackingScaling";
const METRIC: &str = "ASGAverageCPUUtilization";

/// Returns the name of the group's policy, or `None` if it has no policy.
fn name(group: &ScalingGroup) -> Option<String> {
    (group.policy?.cpu_target_percent() > 0).then(|| tags::attribute(&group.labels, NAME, "cpu"))
}

fn arn(call: &Call<'_>, group: &ScalingGroup) -> Option<String> {
    let prefix = scaling::arn(call, "scalingPolicy", group);
    Some(format!("{prefix}:policyName/{}", name(group)?))
}

fn is_named(call: &Call<'_>, group: &ScalingGroup, text: &str) -> bool {
    [name(group), arn(call, group)].contains(&Some(text.to_owned()))
}

async fn set(
    call: &Call<'_>,
    group: ScalingGroup,
    name: Option<&str>,
    percent: u32,
    warmup_seconds: Option<u32>,
) -> Result<ScalingGroup> {
    let policy = v1::ScalingPolicy {
        cpu_target_percent: Some(percent),
        warmup_seconds,
        ..Default::default()
    };
    call.change(v1::UpdateScalingGroupRequest {
        scaling_group: group.id,
        policy: Some(policy),
        labels: tags::attributes(&[(NAME, name)]),
        ..Default::default()
    })
    .await
}

pub async fn put(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let group = scaling::requested(call).await?;
    let wanted = params.required("PolicyName")?;
    let target = params.below("TargetTrackingConfiguration");
    params.allow_only(&[("Enabled", "true"), ("Cooldown", "0")])?;
    target.allow_only(&[("DisableScaleIn", "false")])?;
    let kinds = (
        params.text("PolicyType"),
        target.text("PredefinedMetricSpecification.PredefinedMetricType"),
    );
    let percent = target
        .text("TargetValue")
        .and_then(|text| text.strip_suffix(".0").unwrap_or(text).parse().ok());
    let ((Some(KIND), Some(METRIC)), Some(percent @ 1..=90)) = (kinds, percent) else {
        return Err(Fault::unsupported(format!(
            "Nube has only {KIND} of {METRIC}, at a whole number from 1 to 90"
        )));
    };
    if let Some(other) = name(&group).filter(|name| name != wanted) {
        return Err(Fault::unsupported(format!(
            "A group has one policy in Nube; delete '{other}' first"
        )));
    }
    let warmup = params.number("EstimatedInstanceWarmup")?.or(Some(0));
    let updated = set(call, group, Some(wanted), percent, warmup).await?;
    Ok(xml! { PolicyARN: arn(call, &updated), Alarms: EMPTY })
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let [names, kinds] =
        ["PolicyNames.member", "PolicyTypes.member"].map(|name| call.params.list(name));
    let is_wanted = |group: &ScalingGroup| {
        name(group).is_some()
            && (kinds.is_empty() || kinds.contains(&KIND))
            && (names.is_empty() || names.iter().any(|text| is_named(call, group, text)))
    };
    let (groups, next) = scaling::page(call, is_wanted).await?;
    let show = |group: &ScalingGroup| {
        let policy = group.policy.unwrap_or_default();
        xml! {
            AutoScalingGroupName: scaling::name(group),
            PolicyName: name(group),
            PolicyARN: arn(call, group),
            PolicyType: KIND,
            Enabled: true,
            EstimatedInstanceWarmup: policy.warmup_seconds,
            StepAdjustments: EMPTY,
            Alarms: EMPTY,
            TargetTrackingConfiguration: xml! {
                PredefinedMetricSpecification: xml! { PredefinedMetricType: METRIC },
                TargetValue: policy.cpu_target_percent,
                DisableScaleIn: false,
            },
        }
    };
    Ok(xml! { ScalingPolicies: members(groups.iter().map(show)), NextToken: next })
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let text = call.params.required("PolicyName")?;
    if !text.starts_with("arn:") {
        call.params.required("AutoScalingGroupName")?;
    }
    let (mut groups, _) = scaling::page(call, |group| is_named(call, group, text)).await?;
    let group = groups
        .pop()
        .ok_or_else(|| scaling::not_found("Policy", text))?;
    set(call, group, None, 0, None).await?;
    Ok(Xml::Absent)
}
