//! Elastic Load Balancing, version 2, on Nube's load balancers.
//!
//! ```text
//! target group (stored) ◄── listener or its rule (a label) ──► load balancer
//!       ▲                                                         │
//!       └── a label of each registered instance ◄── selects ──────┘
//! ```
//!
//! A load balancer has one set of targets, so all of its listeners forward to one target group. It
//! takes its target labels, target port and health check from that group, after every change.

mod arn;
mod attribute;
pub mod balancer;
mod listener;
mod listener_action;
mod rule;
mod tag;
pub mod target;
pub mod target_group;

use crate::actions::{Action, Work, actions};
use crate::call::Call;
use crate::fault::Result;
use crate::xml::{Xml, members};

/// The name for which requests are signed.
pub const SERVICE: &str = "elasticloadbalancing";
const NAME_BYTES_MAX: usize = 32;

actions! {
    "elasticloadbalancing":
    CreateLoadBalancer balancer::create "`application` or `network`, for IPv4. Both forward \
        connections, so targets get no `X-Forwarded-*` headers. Its one address is in the first \
        subnet. The DNS name is that address, unless the operator has set a domain.";
    DescribeLoadBalancers balancer::describe "Only those that this API has created.";
    SetSecurityGroups balancer::set_groups "With groups, a network load balancer hides its clients' addresses.";
    SetSubnets balancer::set_subnets "The first subnet of its creation must stay.";
    DescribeCapacityReservation balancer::capacity "There is none.";
    DescribeLoadBalancerAttributes attribute::describe_balancer;
    ModifyLoadBalancerAttributes attribute::modify_balancer "Deletion protection, which `cloudctl` \
        ignores. Any idle timeout and either cross-zone setting read back: idle connections stay \
        open, and all zones are used. Others take only AWS's default.";
    DeleteLoadBalancer balancer::delete;
    CreateTargetGroup target_group::create "Of instances, for `HTTP`, `TCP`, `UDP` or `TCP_UDP`, with \
        a check by `HTTP` or `TCP`. Targets are chosen at random, and never while they are unhealthy.";
    DescribeTargetGroups target_group::describe;
    ModifyTargetGroup target_group::modify;
    DescribeTargetGroupAttributes attribute::describe_target_group;
    ModifyTargetGroupAttributes attribute::modify_target_group "The deregistration delay, which \
        applies to the members of Auto Scaling groups. Others take only the value that holds.";
    DeleteTargetGroup target_group::delete "Refused while an Auto Scaling group has it.";
    RegisterTargets target::register "Only with the target group's port.";
    DeregisterTargets target::deregister "Cuts the target's connections at once.";
    DescribeTargetHealth target::health;
    CreateListener listener::create "All listeners of a load balancer forward to the same target \
        group. A fixed response is never sent: the port stays closed until the listener has its rule.";
    DescribeListeners listener::describe;
    ModifyListener listener::modify;
    DescribeListenerAttributes attribute::describe_listener "There are none.";
    DeleteListener listener::delete;
    CreateRule rule::create "One for each listener, which forwards the path pattern `*` or `/*`.";
    DescribeRules rule::describe;
    ModifyRule rule::modify;
    SetRulePriorities rule::set_priorities;
    DeleteRule rule::delete;
    AddTags tag::change;
    RemoveTags tag::change;
    DescribeTags tag::describe;
}

/// Reads `Name`, which becomes part of an ARN.
fn requested_name<'a>(call: &Call<'a>) -> Result<&'a str> {
    let name = call.params.required("Name")?;
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_plain || name.len() > NAME_BYTES_MAX || name.starts_with('-') || name.ends_with('-') {
        let rule = format!(
            "at most {NAME_BYTES_MAX} letters, digits and hyphens, with no hyphen at an end"
        );
        return Err(call.params.invalid("Name", &rule));
    }
    Ok(name)
}

/// Returns the requested page of a list that is called `set`. Its items are ordered by `key`.
fn page(call: &Call<'_>, set: &'static str, key: &str, mut items: Vec<Xml>) -> Result<Xml> {
    let from = call.params.text("Marker").unwrap_or_default();
    let size = call
        .params
        .number("PageSize")?
        .map_or(usize::MAX, std::num::NonZeroUsize::get);
    items.retain(|item| item.get(key).text() >= from);
    items.sort_by(|one, other| one.get(key).text().cmp(other.get(key).text()));
    let next = items.get(size).map(|item| item.get(key).clone());
    items.truncate(size);
    Ok(Xml::Fields(vec![
        (set, members(items)),
        ("NextMarker", next.into()),
    ]))
}
