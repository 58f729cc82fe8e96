//! Describes hosts and controllers.

use nube_proto::v1::{Cluster, Member, MemberRole, Node, NodeState};

use crate::health::Verdict;
use crate::text::{enum_word, gib_of, plural, time};

#[must_use]
pub fn state(node: &Node) -> (String, Verdict) {
    let word = enum_word(node.state().as_str_name(), "NODE_STATE");
    match node.state() {
        NodeState::Ready if node.drained => ("drained".into(), Verdict::Warn),
        NodeState::Ready if node.evictions > 0 => ("clearing".into(), Verdict::Warn),
        NodeState::Ready => (word, Verdict::Ok),
        _ if node.fenced && node.drained => ("fenced, drained".into(), Verdict::Fail),
        _ if node.fenced => ("fenced".into(), Verdict::Fail),
        _ if node.drained => (format!("{word}, drained"), Verdict::Fail),
        _ => (word, Verdict::Fail),
    }
}

/// The capacity in virtual CPUs, with overcommit.
#[must_use]
pub fn vcpus_max(node: &Node) -> u64 {
    u64::from(node.vcpus_total) * u64::from(node.vcpu_overcommit_percent.max(100)) / 100
}

/// Virtual CPUs in use, out of the capacity.
#[must_use]
pub fn vcpus(node: &Node) -> String {
    format!("{}/{}", node.vcpus_used, vcpus_max(node))
}

/// Names and values. A value may be empty.
#[must_use]
pub fn details(n: &Node) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    let mut add = |name, value: String| fields.push((name, value));
    add("name", n.name.clone());
    add("id", n.id.clone());
    add("zone", n.zone.clone());
    let drained = if n.drained { ", drained" } else { "" };
    let state = enum_word(n.state().as_str_name(), "NODE_STATE");
    let fenced = if n.fenced { ", fenced" } else { "" };
    add("state", format!("{state}{fenced}{drained}"));
    if n.evictions > 0 {
        let left = plural(n.evictions as usize, "instance");
        add("to evict", format!("{left} replaced on other hosts"));
    }
    if n.fence_epoch > 0 {
        add("declared lost", times(n.fence_epoch));
    }
    add("last seen", time(n.last_seen_at_ms));
    let cores = n.vcpus_total;
    let percent = n.vcpu_overcommit_percent;
    add(
        "vcpus",
        format!("{} used ({cores} cores at {percent} %)", vcpus(n)),
    );
    let gib = |used, total| format!("{} GiB used", gib_of(used, total));
    add("memory", gib(n.memory_mib_used, n.memory_mib_total));
    let overcommit = match n.disk_overcommit_percent {
        0..=100 => String::new(),
        percent => format!(" (at {percent} %)"),
    };
    add("disk", gib(n.disk_mib_used, n.disk_mib_total) + &overcommit);
    add("instances", n.instances.to_string());
    let why = match n.accelerator_reason.as_str() {
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    add("accelerator", format!("{}{why}", n.accelerator));
    let isolation = enum_word(n.isolation().as_str_name(), "ISOLATION_CLASS_OFFERED");
    add("isolation", isolation);
    add("drivers", n.drivers.join(", "));
    let labels: Vec<_> = n.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    add("labels", labels.join(","));
    add("agent", n.agent_version.clone());
    add("hypervisor", n.hypervisor_version.clone());
    add("kernel", n.kernel_version.clone());
    add("boot id", n.boot_id.clone());
    add("unknown", n.unknown_resources.join(", "));
    for problem in &n.problems {
        add("problem", problem.cause.clone());
    }
    add("revision", n.revision.to_string());
    fields
}

fn times(count: u64) -> String {
    match count {
        1 => "once".to_owned(),
        _ => format!("{count} times"),
    }
}

#[must_use]
pub fn controller_role(cluster: &Cluster, member: &Member) -> String {
    match member.role() {
        _ if member.id == cluster.leader_id && cluster.leader_id != 0 => "leader".to_owned(),
        _ if member.joining => "joining".to_owned(),
        _ if member.leaving => "leaving".to_owned(),
        // The responding controller's view of the others may be stale.
        MemberRole::Leader => "follower".to_owned(),
        role => enum_word(role.as_str_name(), "MEMBER_ROLE"),
    }
}
