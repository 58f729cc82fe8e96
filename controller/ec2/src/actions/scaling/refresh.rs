//! Instance refreshes, which replace all members of a group in turn. A label remembers the last one.

use nube_proto::v1::{self, ScalingGroupState};

use super::{name, requested};
use crate::call::Call;
use crate::fault::Result;
use crate::tags;
use crate::xml::{Xml, members, non_empty};

/// The label with the id of a group's last refresh.
const LAST_ID: &str = "aws:refresh";

/// The values of AWS's options that describe every refresh here.
const FIXED: &[(&str, &str)] = &[
    ("Strategy", "Rolling"),
    ("Preferences.SkipMatching", "false"),
    ("Preferences.AutoRollback", "false"),
    ("Preferences.ScaleInProtectedInstances", "Ignore"),
    ("Preferences.StandbyInstances", "Ignore"),
];

pub async fn start(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let group = requested(call).await?;
    params.allow_only(FIXED)?;
    // A member leaves only after its replacement is healthy, which meets every minimum.
    params.number::<u8>("Preferences.MinHealthyPercentage")?;
    params.number::<u8>("Preferences.MaxHealthyPercentage")?;
    let warmup_seconds = params.number("Preferences.InstanceWarmup")?;
    let id = call.digits();
    call.change(v1::UpdateScalingGroupRequest {
        scaling_group: group.id,
        replace_members: true,
        policy: Some(v1::ScalingPolicy {
            warmup_seconds,
            ..Default::default()
        }),
        labels: tags::attributes(&[(LAST_ID, Some(&id))]),
        ..Default::default()
    })
    .await?;
    Ok(xml! { InstanceRefreshId: id })
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let group = requested(call).await?;
    let ids = call.params.list("InstanceRefreshIds.member");
    // One refresh fits any page.
    call.params.number::<u32>("MaxRecords")?;
    let last = group
        .labels
        .get(LAST_ID)
        .filter(|id| ids.is_empty() || ids.contains(&id.as_str()));
    let status = match group.state() {
        _ if group.outdated == 0 => "Successful",
        ScalingGroupState::GaveUp => "Failed",
        _ => "InProgress",
    };
    let remaining_percent = (100 * group.outdated)
        .checked_div(group.desired)
        .unwrap_or_default();
    let show = |id: &String| {
        xml! {
            InstanceRefreshId: id, AutoScalingGroupName: name(&group), Status: status, Strategy: "Rolling",
            Preferences: xml! {
                InstanceWarmup: group.policy.as_ref().and_then(|policy| policy.warmup_seconds),
                SkipMatching: false, AutoRollback: false,
                ScaleInProtectedInstances: "Ignore", StandbyInstances: "Ignore",
            },
            StatusReason: non_empty(&group.problem), InstancesToUpdate: group.outdated,
            PercentageComplete: 100_u32.saturating_sub(remaining_percent),
        }
    };
    Ok(xml! { InstanceRefreshes: members(last.map(show)) })
}
