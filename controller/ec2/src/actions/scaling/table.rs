//! The list of Auto Scaling's actions, with how each differs from AWS's.

use crate::actions::{Action, Work, actions, scaling, scaling_policy};

actions! {
    "autoscaling":
    CreateAutoScalingGroup scaling::create "From a launch template, with the health check `EC2`. \
        Only the first subnet of each zone is used.";
    UpdateAutoScalingGroup scaling::update;
    SetDesiredCapacity scaling::update;
    DescribeAutoScalingGroups scaling::describe "Includes the groups of `cloudctl`.";
    DescribeScalingActivities scaling::activities "Only why a group cannot launch now.";
    DeleteAutoScalingGroup scaling::delete;
    CreateOrUpdateTags scaling::tag "Of one group.";
    DeleteTags scaling::tag;
    PutScalingPolicy scaling_policy::put "One for each group, which tracks \
        `ASGAverageCPUUtilization` at a whole number from 1 to 90.";
    DescribePolicies scaling_policy::describe;
    DeletePolicy scaling_policy::delete;
}
