//! Health checks of nodes and instances. Performs no I/O.

use nube_proto::v1::{
    DesiredState, HostProblem, Instance, InstanceState, IsolationClassOffered, Node, NodeState,
};
use nube_types::limits::{
    MAINTENANCE_MS, ROOM_WAIT_LONG_MS, STARTING_DEADLINE_MS, STOPPING_DEADLINE_MS, TICK_MS,
};

use super::{Check, Verdict, named};
use crate::instance::is_paused;
use crate::room;
use crate::text::{age, enum_word, plural, time};

const AREA: &str = "load";
pub(super) const LESSONS: &str = "room for lessons";
/// Allocating more than this share of all memory gives a warning.
const MEMORY_PERCENT_MAX: u64 = 90;

#[derive(Debug, Clone, Default)]
pub struct Load {
    /// The cluster's replicated time at the listing.
    pub now_ms: u64,
    pub nodes: Vec<Node>,
    pub instances: Vec<Instance>,
    /// The names of projects by their ids.
    pub projects: std::collections::BTreeMap<String, String>,
}

pub fn check(load: &Load) -> Vec<Check> {
    let mut checks = vec![reachable(load)];
    checks.extend(load.nodes.iter().filter_map(|node| absence(load, node)));
    checks.extend(host_problems(load));
    checks.extend(capacity(load));
    checks.extend(unknown(load));
    checks.push(isolation(load));
    checks.push(stuck(load));
    checks.extend(failed(load));
    checks.extend(long_waits(load));
    checks
}

/// Returns the checks that are problems. It leaves out those that sum up others, or describe a lasting
/// choice such as emulation. `load` may omit the instances that are plainly running or stopped.
pub fn problems(load: &Load) -> Vec<Check> {
    let mut checks = check(load);
    let is_summary = |check: &Check| ["nodes", "isolation"].contains(&check.name.as_str());
    checks.retain(|check| check.verdict != Verdict::Ok && !is_summary(check));
    checks
}

/// Returns whether the host is in a maintenance during which it may be down.
pub fn is_excused(node: &Node, now_ms: u64) -> bool {
    node.maintenance_since_ms != 0
        && now_ms.saturating_sub(node.maintenance_since_ms) < MAINTENANCE_MS
}

/// Returns the instances as `PROJECT/NAME`.
fn servers<'a>(load: &Load, instances: impl Iterator<Item = &'a Instance>) -> String {
    let with_project = |instance: &Instance| {
        let project = load.projects.get(&instance.project_id);
        format!(
            "{}/{}",
            project.unwrap_or(&instance.project_id),
            instance.name
        )
    };
    let mut names: Vec<String> = instances.map(with_project).collect();
    names.sort();
    named(names.iter().map(String::as_str))
}

/// Returns a check for a host that is down, or that was forgotten in its maintenance.
fn absence(load: &Load, node: &Node) -> Option<Check> {
    let host = &node.name;
    let name = format!("host {host}");
    let stranded = || {
        load.instances.iter().filter(|instance| {
            instance.node_id == node.id && instance.desired_state() == DesiredState::Running
        })
    };
    // Not even a maintenance excuses this, because the host will not come back by itself.
    if !node.data_problem.is_empty() {
        let found = format!("{}, so it starts nothing", node.data_problem);
        let todo = format!(
            "mount its data disk, and it continues; if that data is lost, `cloudctl node recover \
             {host}` restores its servers from their backups"
        );
        return Some(Check::fail(AREA, name, found, todo).affecting(servers(load, stranded())));
    }
    // A host that has got a join token and never started has no agent to miss.
    if is_excused(node, load.now_ms) || node.agent_version.is_empty() {
        return None;
    }
    if node.state() == NodeState::Ready {
        let found = format!("in maintenance since {}", time(node.maintenance_since_ms));
        let todo = format!("`cloudctl node maintain {host} --done` brings its servers back");
        return (node.maintenance_since_ms != 0).then(|| Check::warn(AREA, name, found, todo));
    }
    let found = format!("down: no heartbeat since {}", time(node.last_seen_at_ms));
    let todo = format!(
        "look at the host, its network and its agent; if it is lost, switch it off and run \
         `cloudctl node recover {host}`"
    );
    Some(Check::fail(AREA, name, found, todo).affecting(servers(load, stranded())))
}

/// Replaces [`check`] while there is no leader.
pub fn unchecked() -> Check {
    let todo = "bring the controllers back first";
    Check::warn(AREA, "nodes, instances", "not checked: no leader", todo)
}

/// Checks that all nodes are ready, and names those that are not.
fn reachable(load: &Load) -> Check {
    let name = "nodes";
    let ready = |node: &&Node| node.state() == NodeState::Ready;
    let count = load.nodes.iter().filter(ready).count();
    let silent = load.nodes.iter().filter(|node| !ready(node));
    let found = format!("{count} of {} ready", load.nodes.len());
    if count == load.nodes.len() && count > 0 {
        let drained = load.nodes.iter().filter(|node| node.drained).count();
        let drained = match drained {
            0 => String::new(),
            drained => format!(", {drained} drained"),
        };
        return Check::ok(AREA, name, found + &drained);
    }
    if load.nodes.is_empty() {
        let todo = "join a host: nothing can be launched";
        return Check::fail(AREA, name, "none", todo);
    }
    let since = |node: &Node| {
        let seen = age(node.last_seen_at_ms, load.now_ms);
        format!("{} silent for {seen}", node.name)
    };
    let silent: Vec<String> = silent.map(since).collect();
    let found = format!("{found}: {}", named(silent.iter().map(String::as_str)));
    let todo = "look at the host, its network and its agent; guests there are left alone";
    match count {
        0 => Check::fail(AREA, name, found, todo),
        _ => Check::warn(AREA, name, found, todo),
    }
}

fn host_problems(load: &Load) -> impl Iterator<Item = Check> {
    load.nodes.iter().flat_map(|node| {
        let name = |problem: &HostProblem| format!("{}: {}", node.name, problem.check);
        node.problems
            .iter()
            .map(move |problem| Check::problem(AREA, name(problem), problem))
    })
}

/// Checks for failed and paused instances. A failed one is only a warning, since its image may be
/// at fault. A paused one means that its host has a problem.
fn failed(load: &Load) -> Vec<Check> {
    // Returns the matching instances' names alone and with their projects, and the first's reason.
    let list = |matches: fn(&Instance) -> bool| {
        let matching = load.instances.iter().filter(|instance| matches(instance));
        let first = matching.clone().next()?;
        let project = load
            .projects
            .get(&first.project_id)
            .unwrap_or(&first.project_id);
        let reason = format!("with `--project {project}`: {}", first.reason);
        let names = named(matching.clone().map(|instance| instance.name.as_str()));
        Some((names, servers(load, matching), reason))
    };
    let failed = list(|instance| instance.state() == InstanceState::Failed).map(
        |(names, affected, reason)| {
            let todo = format!("{reason} (`cloudctl why NAME` has the rest)");
            Check::warn(AREA, "failed instances", names, todo).affecting(affected)
        },
    );
    let paused = list(is_paused).map(|(names, affected, _)| {
        let todo = "free disk space on their hosts; they resume by themselves";
        Check::fail(AREA, "paused instances", names, todo).affecting(affected)
    });
    failed.into_iter().chain(paused).collect()
}

/// Warns of instances that have long waited for memory or a device.
fn long_waits(load: &Load) -> Option<Check> {
    let since_ms = |instance: &Instance| {
        instance
            .room
            .as_ref()
            .map_or(0, |room| room.waiting_since_ms)
    };
    let is_long = |instance: &&Instance| {
        room::is_waiting(instance)
            && load.now_ms.saturating_sub(since_ms(instance)) >= ROOM_WAIT_LONG_MS
    };
    let waiting = load.instances.iter().filter(is_long);
    let first = waiting.clone().min_by_key(|instance| since_ms(instance))?;
    let found = format!(
        "{} in the queue, the first since {}",
        plural(waiting.clone().count(), "server"),
        time(since_ms(first))
    );
    let todo =
        "add a host or a device, or stop unused servers; `cloudctl show` says what each waits for";
    Some(Check::warn(AREA, "waits for room", found, todo).affecting(servers(load, waiting)))
}

/// Warns that this many servers will not fit when these classes meet.
pub fn lessons_without_room(count: u64, classes: &[String]) -> Check {
    let found = format!(
        "no room for {} in a lesson of the coming week",
        plural(count as usize, "server")
    );
    let todo = "add a host, move a lesson, or delete servers that keep their memory";
    Check::warn(AREA, LESSONS, found, todo).affecting(named(classes.iter().map(String::as_str)))
}

/// Checks that memory is left and that no host is oversubscribed. The scheduler never
/// oversubscribes a host, so that only happens when its capacity shrinks or a guest is adopted.
fn capacity(load: &Load) -> Option<Check> {
    let is_oversold = |node: &&Node| {
        let vcpus_max = u64::from(node.vcpus_total) * u64::from(node.vcpu_overcommit_percent) / 100;
        let memory_percent = u64::from(node.sleeping_overcommit_percent.max(100));
        let memory_mib_max = node.memory_mib_total.saturating_mul(memory_percent) / 100;
        u64::from(node.vcpus_used) > vcpus_max
            || node.memory_mib_used > memory_mib_max
            || node.disk_mib_used > node.disk_mib_total
    };
    let oversold: Vec<&str> = load
        .nodes
        .iter()
        .filter(is_oversold)
        .map(|node| node.name.as_str())
        .collect();
    let used: u64 = load.nodes.iter().map(|node| node.memory_mib_used).sum();
    let total: u64 = load.nodes.iter().map(|node| node.memory_mib_total).sum();
    let percent = (used * 100).checked_div(total)?;
    if !oversold.is_empty() {
        let found = format!("oversold: {}", named(oversold.into_iter()));
        let todo = "move or stop guests of these hosts: they promise more than they have";
        return Some(Check::fail(AREA, "room", found, todo));
    }
    let found = format!("{percent} % of the memory is allocated");
    Some(match percent > MEMORY_PERCENT_MAX {
        true => Check::warn(
            AREA,
            "room",
            found,
            "add a host before launches are refused",
        ),
        false => Check::ok(AREA, "room", found),
    })
}

/// Warns about resources on the hosts that their agents do not recognize.
fn unknown(load: &Load) -> Option<Check> {
    let affected = load
        .nodes
        .iter()
        .filter(|node| !node.unknown_resources.is_empty());
    let lines: Vec<String> = affected
        .map(|node| format!("{}: {}", node.name, node.unknown_resources.join("; ")))
        .collect();
    let todo = "the agent leaves them alone: inspect the host and remove what is not needed";
    let found = named(lines.iter().map(String::as_str));
    (!lines.is_empty()).then(|| Check::warn(AREA, "unknown things", found, todo))
}

fn isolation(load: &Load) -> Check {
    let name = "isolation";
    let is_unisolated = |node: &&Node| node.isolation() == IsolationClassOffered::None;
    let unisolated: Vec<&Node> = load.nodes.iter().filter(is_unisolated).collect();
    let Some(first) = unisolated.first() else {
        return Check::ok(AREA, name, "guests are isolated by hardware");
    };
    let names = named(unisolated.iter().map(|node| node.name.as_str()));
    let found = format!("none on {names}: {}", first.accelerator_reason);
    Check::warn(AREA, name, found, "keep hostile tenants off these hosts")
}

fn deadline_ms(instance: &Instance) -> Option<u64> {
    match instance.state() {
        _ if room::is_waiting(instance) => None,
        InstanceState::Pending | InstanceState::Starting => Some(STARTING_DEADLINE_MS),
        InstanceState::Stopping | InstanceState::Deleting => {
            Some(STOPPING_DEADLINE_MS + u64::from(instance.stop_timeout_seconds) * 1000)
        }
        _ => None,
    }
}

/// Warns about instances that have been starting or stopping for longer than their deadline.
fn stuck(load: &Load) -> Check {
    let name = "instances";
    // Deadlines are enforced on ticks, so allow for a late one.
    let late = |instance: &&Instance| {
        let since = load.now_ms.saturating_sub(instance.state_changed_at_ms);
        deadline_ms(instance).is_some_and(|limit| since > limit + 2 * TICK_MS)
    };
    let text = |instance: &Instance| {
        let state = enum_word(instance.state().as_str_name(), "INSTANCE_STATE");
        let since = age(instance.state_changed_at_ms, load.now_ms);
        let host = match instance.node_reachable {
            true => "",
            false => " on a silent host",
        };
        format!("{} {state} for {since}{host}", instance.name)
    };
    let stuck: Vec<String> = load.instances.iter().filter(late).map(text).collect();
    let total = plural(load.instances.len(), "instance");
    if stuck.is_empty() {
        return Check::ok(AREA, name, format!("{total}, none stuck"));
    }
    let found = format!(
        "{} stuck: {}",
        stuck.len(),
        named(stuck.iter().map(String::as_str))
    );
    let todo = "bring their hosts back, or delete them: deletion always completes";
    Check::warn(AREA, name, found, todo)
}
