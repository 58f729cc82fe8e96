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

/// `None` if the group has no policy.
fn name(it: &ScalingGroup) -> Option<String> {
    (it.policy?.cpu_target_percent() > 0).then(|| tags::attribute(&it.labels, NAME, "cpu"))
}

fn arn(call: &Call<'_>, it: &ScalingGroup) -> Option<String> {
    let group = scaling::arn(call, "scalingPolicy", it);
    Some(format!("{group}:policyName/{}", name(it)?))
}

fn is_named(call: &Call<'_>, it: &ScalingGroup, text: &str) -> bool {
    [name(it), arn(call, it)].contains(&Some(text.to_owned()))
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
    let (params, group) = (&call.params, scaling::chosen(call).await?);
    let (wanted, target) = (
        params.required("PolicyName")?,
        params.below("TargetTrackingConfiguration"),
    );
    params.only(&[("Enabled", "true"), ("Cooldown", "0")])?;
    target.only(&[("DisableScaleIn", "false")])?;
    let kinds = (
        params.text("PolicyType"),
        target.text("PredefinedMetricSpecification.PredefinedMetricType"),
    );
    let percent = target
        .text("TargetValue")
        .and_then(|it| it.strip_suffix(".0").unwrap_or(it).parse().ok());
    let ((Some(KIND), Some(METRIC)), Some(percent @ 1..=90)) = (kinds, percent) else {
        return Err(Fault::unsupported(format!(
            "Nube has only {KIND} of {METRIC}, at a whole number from 1 to 90"
        )));
    };
    if let Some(other) = name(&group).filter(|it| it != wanted) {
        return Err(Fault::unsupported(format!(
            "A group has one policy in Nube; delete '{other}' first"
        )));
    }
    let warmup = params.number("EstimatedInstanceWarmup")?.or(Some(0));
    let now = set(call, group, Some(wanted), percent, warmup).await?;
    Ok(xml! { PolicyARN: arn(call, &now), Alarms: EMPTY })
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let [names, kinds] =
        ["PolicyNames.member", "PolicyTypes.member"].map(|it| call.params.list(it));
    let is_wanted = |it: &ScalingGroup| {
        name(it).is_some()
            && (kinds.is_empty() || kinds.contains(&KIND))
            && (names.is_empty() || names.iter().any(|text| is_named(call, it, text)))
    };
    let (groups, next) = scaling::page(call, is_wanted).await?;
    let show = |it: &ScalingGroup| {
        let policy = it.policy.unwrap_or_default();
        xml! {
            AutoScalingGroupName: scaling::name(it),
            PolicyName: name(it),
            PolicyARN: arn(call, it),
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
    let found = scaling::page(call, |it| is_named(call, it, text))
        .await?
        .0
        .pop();
    let group = found.ok_or_else(|| scaling::not_found("Policy", text))?;
    set(call, group, None, 0, None).await?;
    Ok(Xml::Absent)
}
