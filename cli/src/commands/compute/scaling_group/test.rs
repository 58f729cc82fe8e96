//! Golden texts of scaling groups and their members.

use nube_proto::v1::{ScalingGroupMember, ScalingMemberState, ScalingTemplate};

use super::*;
use crate::golden::{details, list_at};
use crate::output::table::{Style, list};

const NOW_MS: u64 = 1_790_000_000_000;

fn web() -> ScalingGroup {
    ScalingGroup {
        id: "asg-00000000000000aa".into(),
        name: "web".into(),
        desired: 3,
        policy: Some(ScalingPolicy {
            ready_port: None,
            min: Some(2),
            max: Some(10),
            cpu_target_percent: Some(60),
            cooldown_seconds: Some(120),
            warmup_seconds: Some(30),
            grace_seconds: Some(300),
            drain_seconds: Some(30),
        }),
        template: Some(ScalingTemplate {
            image_id: "img-00000000000000aa".into(),
            image_name: "shop@2".into(),
            instance_type: "n1.small".into(),
            has_user_data: true,
            labels: [("app".to_owned(), "web".to_owned())].into(),
            network_id: "net-00000000000000aa".into(),
            ..ScalingTemplate::default()
        }),
        load_balancer_id: "lb-00000000000000aa".into(),
        state: ScalingGroupState::Steady.into(),
        healthy: 3,
        scaled_at_ms: NOW_MS,
        created_at_ms: NOW_MS - 86_400_000,
        ..ScalingGroup::default()
    }
}

#[test]
fn groups_are_golden() {
    let blocked = ScalingGroup {
        name: "workers".into(),
        policy: web().policy.map(|policy| ScalingPolicy {
            cpu_target_percent: Some(0),
            ..policy
        }),
        load_balancer_id: String::new(),
        state: ScalingGroupState::Blocked.into(),
        problem: "no host can take a n1.small".into(),
        healthy: 1,
        unhealthy: 1,
        outdated: 2,
        ..web()
    };
    let text = [
        list::<ScalingGroup>(Style::default(), &[]),
        list(Style::default(), &[web(), blocked.clone()]),
        details(&web()),
        details(&blocked),
    ];
    crate::golden::check_narrow("scaling_group", &text.join("\n"));
}

#[test]
fn members_are_golden() {
    let member = |n: u64, state: ScalingMemberState, reason: &str| ScalingGroupMember {
        instance_id: format!("i-{n:016x}"),
        instance_name: format!("web-{n:08x}"),
        state: state.into(),
        reason: reason.to_owned(),
        since_ms: NOW_MS - n * 20_000,
        outdated: state == ScalingMemberState::Leaving,
        zone: "a".into(),
    };
    let all = [
        member(1, ScalingMemberState::Starting, "no health check result"),
        member(2, ScalingMemberState::Warming, ""),
        member(3, ScalingMemberState::Healthy, ""),
        member(4, ScalingMemberState::Unhealthy, "its host is unreachable"),
        member(5, ScalingMemberState::Leaving, ""),
    ];
    let text = [
        list_at::<ScalingGroupMember>(Style::default(), &[], NOW_MS),
        list_at(Style::default(), &all, NOW_MS),
    ];
    crate::golden::check_narrow("scaling_group_members", &text.join("\n"));
}
